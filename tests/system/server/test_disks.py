"""A server with several disks: one is lost while it serves, is put back or replaced, and an older server gets disks."""

import hashlib
import json
import os
import subprocess
import tarfile
from pathlib import Path

import pytest
from botocore.config import Config
from botocore.exceptions import ClientError

from tests.support.archive import unpack_archive
from tests.support.disk_server import fill, read, remove_in_use, server_with, wait_for_sweep_after_failure
from tests.support.server import ROOT, Server, ServerFailed
from tests.support.storage.chunk_stores import flip
from tests.support.waiting import eventually

RELEASED = ROOT / "tests/released/4eb2e79"


def status(server: Server) -> dict[str, object]:
    found: dict[str, object] = json.loads(server.admin("status", "--json"))
    return found


def fragments(server: Server) -> int:
    """Pieces of objects on all disks."""
    devices = json.loads(server.admin("cluster", "devices", "--json"))["devices"]
    return sum(row["fragments"] or 0 for row in devices)


def test_any_disk_may_be_lost_and_is_caught_up_or_replaced(tmp_path):
    with server_with(tmp_path, "a", "b", "c", "d") as server:
        first = fill(server, "first")
        (tmp_path / "b").rename(tmp_path / "away")
        assert eventually(lambda: "b is down" in server.admin_get("/ready")[1])
        assert server.admin_get("/ready")[0] == 200
        assert read(server, "first", first) == first
        second = fill(server, "second")
        assert status(server)["redundancy"] in ("reduced", "unknown")
        assert "b is down" in server.admin_get("/ready")[1]

        (tmp_path / "away").rename(tmp_path / "b")
        assert eventually(lambda: status(server)["redundancy"] == "full", 120), server.admin("cluster", "status")
        assert eventually(lambda: fragments(server) == 4 * 2 * 3, 60)  # two buckets with three chunks, each in 4 pieces

        remove_in_use(tmp_path / "c")
        (tmp_path / "c").mkdir()
        assert eventually(lambda: "c is down" in server.admin_get("/ready")[1])
        server.admin("cluster", "repair", "--pause")
        server.admin("disk", "replace", str(tmp_path / "c"))
        assert status(server)["disks_may_fail"] < 2
        assert eventually(lambda: status(server)["may_fail_known"], 60)
        assert (status(server)["devices_may_fail"], status(server)["done_ms"]) == (1, None)
        server.admin("cluster", "repair", "--resume")
        assert eventually(lambda: status(server)["redundancy"] == "full", 180), server.admin("cluster", "status")
        remove_in_use(tmp_path / "a")
        remove_in_use(tmp_path / "d")
        assert read(server, "first", first) == first
        assert read(server, "second", second) == second
        remove_in_use(tmp_path / "b")
        assert eventually(lambda: status(server)["redundancy"] == "lost")


def test_fragments_that_a_deletion_missed_do_not_prevent_the_replacement_of_another_disk(tmp_path):
    with server_with(tmp_path, "a", "b", "c", "d") as server:
        deleted, kept = fill(server, "deleted"), fill(server, "kept")
        assert eventually(lambda: fragments(server) == 4 * 2 * 3)
        server.stop()
        subprocess.run(["cp", "-a", tmp_path / "d", tmp_path / "earlier"], check=True)
        server.start()
        for key in deleted:
            server.client().delete_object(Bucket="deleted", Key=key)
        assert eventually(lambda: server.admin("gc", "run") and fragments(server) == 4 * 3, 60)
        server.stop()
        remove_in_use(tmp_path / "d")
        (tmp_path / "earlier").rename(tmp_path / "d")
        server.start()
        assert eventually(lambda: fragments(server) == 4 * 3 + 3)

        remove_in_use(tmp_path / "c")
        (tmp_path / "c").mkdir()
        profiles = ("cluster", "status", "--json")
        assert eventually(lambda: json.loads(server.admin(*profiles))["profiles"][-1]["reduced"] == 3, 90)
        wait_for_sweep_after_failure(server)
        assert status(server)["redundancy"] == "reduced"
        server.admin("disk", "replace", str(tmp_path / "c"))
        assert read(server, "kept", kept) == kept


def test_status_and_fsck_follow_the_fragments_that_exist(tmp_path):
    def summary() -> tuple[object, ...]:
        found = status(server)
        return found["redundancy"], found["devices_may_fail"], found["done_ms"]

    with server_with(tmp_path, "a", "b", "c", "d") as server:
        server.client().create_bucket(Bucket="bucket")
        server.client().put_object(Bucket="bucket", Key="key", Body=os.urandom(70_000))
        assert eventually(lambda: summary() == ("full", 2, None), 30)
        found = status(server)
        assert found["disks_may_fail"] == min(2, found["metadata"]["losses_survived"])
        assert f"database      {tmp_path / 'data'}" in server.admin("status")
        server.stop()
        assert server.fsck().returncode == 0

        flip(next((tmp_path / "c/segments").iterdir()), 2 * 4_096 + 5)
        next((tmp_path / "d/segments").iterdir()).unlink()
        checked = server.fsck()
        kinds = sorted(line.split()[0] for line in checked.stdout.splitlines() if ": fragment " in line)
        assert (checked.returncode, kinds) == (1, ["corrupt", "missing"]), checked.stdout + checked.stderr
        assert "unreadable objects: 0" in checked.stdout

        for segment in tmp_path.glob("?/segments/*"):
            segment.unlink()
        server.start()
        assert eventually(lambda: summary() == ("lost", 0, None), 40)
        assert "unreadable object versions: 1" in server.admin_get("/ready")[1]
        with pytest.raises(ClientError, match=r"ServiceUnavailable.*the data is lost"):
            server.client(config=Config(retries={"total_max_attempts": 1})).get_object(Bucket="bucket", Key="key")


def test_disks_mounted_at_each_others_paths_are_identified_by_id(tmp_path):
    def rotate(*names: str) -> None:
        for old, new in zip(names, ("moving", *names), strict=False):
            (tmp_path / old).rename(tmp_path / new)
        (tmp_path / "moving").rename(tmp_path / names[-1])

    def working() -> dict[str, str]:
        return {Path(row["path"]).name: row["device_id"] for row in status(server)["disks"] if row["status"] == "up"}

    with server_with(tmp_path, "a", "b", "c", "d") as server:
        bodies = fill(server, "bucket")
        assert eventually(lambda: len(working()) == 4)
        a, b, c, d = map(working().get, "abcd")
        server.stop()
        rotate("a", "b", "c", "d")
        server.start()
        assert read(server, "bucket", bodies) == bodies
        assert eventually(lambda: working() == {"a": b, "b": c, "c": d, "d": a})
        rotate("b", "c")
        assert eventually(lambda: working() == {"a": b, "b": d, "c": c, "d": a}, 30), server.log_tail()
        assert read(server, "bucket", bodies) == bodies


def test_writes_continue_after_loss_of_one_of_two_disks(tmp_path):
    with server_with(tmp_path, "a", "b") as server:
        (tmp_path / "a").rename(tmp_path / "away")
        assert eventually(lambda: "a is down" in server.admin_get("/ready")[1])
        bodies = fill(server, "bucket")
        assert read(server, "bucket", bodies) == bodies
        assert "will be lost if one disk fails" in server.admin("status")
        with pytest.raises(ServerFailed, match="last working disk"):
            server.admin("disk", "remove", str(tmp_path / "b"))


def test_the_objects_of_a_released_server_move_to_its_new_disks(tmp_path):
    with tarfile.open(RELEASED / "data.tar.xz") as archive:
        unpack_archive(archive, tmp_path)
    expected = json.loads((RELEASED / "expected.json").read_text())["objects"]
    former = tmp_path / "data/chunks/device-0/segments"
    assert list(former.iterdir())

    def hashes(server: Server) -> dict[str, str]:
        s3, found = server.client(), {}
        for name in expected:
            bucket, _, key = name.partition("/")
            found[name] = hashlib.sha256(s3.get_object(Bucket=bucket, Key=key)["Body"].read()).hexdigest()
        return found

    with server_with(tmp_path, "a", "b") as server:
        assert hashes(server) == expected
        assert eventually(lambda: not list(former.iterdir()), 90)
        server.stop()
        assert server.fsck().returncode == 0
        server.start()
        assert hashes(server) == expected
        assert not former.exists()


def refusal(server: Server) -> str:
    """What a start says that is refused."""
    done = subprocess.run(
        server.command(), cwd=ROOT, env=server._environment(), capture_output=True, text=True, timeout=60, check=False
    )
    assert done.returncode == 2, done.stderr
    assert done.stderr.count("\n") == 1, done.stderr
    return done.stderr


def test_mistakes_are_refused_in_one_line_and_change_nothing(tmp_path):
    assert "is inside" in refusal(server_with(tmp_path, "a", "a/b"))
    with server_with(tmp_path, "a", "b") as server:
        server.stop()
    (tmp_path / "other").mkdir()
    (tmp_path / "a").rename(tmp_path / "other/a")
    assert "set data_dir to that directory" in refusal(server_with(tmp_path / "other", "a", "b"))
