"""`zapfs backup` with real servers: restores to other disk counts, interruptions, damage, retention and isolation."""

import base64
import json
import os
import random
import shutil
import signal
import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, NamedTuple

import pytest

from tests.bench import backup as measurement
from tests.support.admin_api import ask
from tests.support.backup.backups import (
    BUCKET,
    MIB,
    Objects,
    flip_bit,
    metric,
    put,
    read_everything,
    server_at,
    store_every_kind,
    zapfs,
    zapfs_json,
)
from tests.support.server import DEVELOPMENT, Server, clean_environment, temporary_directory
from tests.support.waiting import wait_until

pytestmark = pytest.mark.timeout(600)  # each test starts up to three servers and a dozen commands
URL_KEYS = {"ZAPFS_BACKUP_ACCESS_KEY": DEVELOPMENT.access_key, "ZAPFS_BACKUP_SECRET_KEY": DEVELOPMENT.secret_key}


class Original(NamedTuple):
    """A running server with one disk, and a backup of `objects`."""

    server: Server
    objects: Objects
    complete_upload: Callable[[Any], None]
    backup: Path
    output: str


@pytest.fixture(scope="module")
def original() -> Iterator[Original]:
    with temporary_directory() as root, server_at(root, "original") as server:
        objects, complete_upload = store_every_kind(server.client())
        output = zapfs(server, "backup", "create", root / "backup").stdout
        yield Original(server, objects, complete_upload, root / "backup", output)


def key_of(server: Server) -> Path:
    return server.data_dir / "secrets" / "master.key"


def restore(target: Server, destination: object, source: Server, *more: str, code: int = 0) -> Any:
    return zapfs(target, "backup", "restore", destination, "--master-key-file", key_of(source), *more, code=code)


def add_remote(server: Server, remote: Server, directory: Path) -> None:
    (directory / "secret").write_text(DEVELOPMENT.secret_key)
    keys = ["--access-key", DEVELOPMENT.access_key, "--secret-key-file", str(directory / "secret")]
    server.admin("remote", "add", "there", remote.endpoint, *keys)


def packs_of(directory: Path) -> list[Path]:
    return sorted(directory.glob("packs/*/*.pack"), key=lambda path: -path.stat().st_size)


def test_backup_is_restored_from_one_disk_to_four_and_through_s3_back_to_one(original, tmp_path):
    four = server_at(tmp_path, "four", 4)
    assert "lifecycle rules are paused" in restore(four, original.backup, original.server).stdout
    with four:
        assert read_everything(four) == original.objects
        assert "isolated" in zapfs(four, "backup", "create", original.backup, code=1).stderr
        assert '"lifecycle_paused": true' in four.admin("gc", "status", "--json")
        status = json.loads(four.admin("status", "--json"))
        assert len(status["warnings"]) == 2
        assert f"; {status['warnings'][1]}" in four.admin_get("/ready")[1]
        zapfs(four, "backup", "promote")
        (warning,) = json.loads(four.admin("status", "--json"))["warnings"]
        assert "makes no scheduled backups" in warning
        four.admin("cluster", "profile", "ONEZONE_IA", "1")
        objects = dict(original.objects)
        wait_until(lambda: "ONEZONE_IA" in four.admin("cluster", "profiles"))
        put(
            four.client(),
            objects,
            "other profile",
            objects[next(k for k in objects if k[0] == "one")],
            StorageClass="ONEZONE_IA",
        )
        original.server.client().create_bucket(Bucket="vault")
        add_remote(four, original.server, tmp_path)
        zapfs(four, "backup", "create", "remote:there/vault/four")
        assert "intact" in zapfs(four, "backup", "verify", "remote:there/vault/four/").stdout
        zapfs(four, "fsck")
        zapfs(four, "backup", "recovery-file", tmp_path / "recovery.toml", "remote:there/vault/four")
    zapfs(server_at(tmp_path, "one", environment=URL_KEYS), "backup", "list", f"{original.server.endpoint}/vault/four")
    one = server_at(tmp_path, "one", environment={"ZAPFS_REGIONS": "eu-west-1"})
    messages = zapfs(one, "backup", "restore", "--recovery-file", tmp_path / "recovery.toml").stderr
    assert "ONEZONE_IA" in messages
    assert "differ from those of the original: regions." in messages
    with one:
        assert read_everything(one) == objects
        original.complete_upload(one.client())
        assert "orphaned blobs: 0" in zapfs(one, "fsck").stdout


def test_backup_omits_master_key_and_advises_keeping_it(original):
    text = key_of(original.server).read_bytes().strip()
    for path in original.backup.rglob("*"):
        for secret in (text, base64.b64decode(text), DEVELOPMENT.secret_key.encode(), b"two chunks", BUCKET.encode()):
            assert path.is_dir() or secret not in path.read_bytes()
        assert path.stat().st_mode & 0o077 == 0
    assert str(key_of(original.server)) in original.output


def test_restore_without_the_master_key_or_into_a_server_changes_nothing(original, tmp_path):
    target = server_at(tmp_path, "new", 2)
    assert "--master-key-file" in zapfs(target, "backup", "restore", original.backup, code=1).stderr
    assert list(tmp_path.iterdir()) == []
    (tmp_path / "new-disk1").mkdir()
    (tmp_path / "new-disk1" / "device.json").write_text("{}")
    assert "new-disk1 is not empty" in restore(target, original.backup, original.server, code=1).stderr
    assert "is not empty" in restore(original.server, original.backup, original.server, code=1).stderr


def test_unusable_destinations_are_refused_with_the_cause(original, tmp_path):
    server = original.server

    def refusal(destination: object, code: int = 1) -> str:
        return zapfs(server, "backup", "create", destination, code=code).stderr

    (tmp_path / "notes.txt").write_text("of somebody else")
    assert "is not empty" in refusal(tmp_path)
    assert "does not exist" in refusal(tmp_path / "mount" / "zapfs")
    assert "which is part of the data to back up" in refusal(server.data_dir / "backups")
    assert "remote:NAME/BUCKET" in refusal("s3://bucket", code=2)
    zapfs(server, "backup", "create", tmp_path / "disk")
    (tmp_path / "disk").rename(tmp_path / "unmounted")
    (tmp_path / "disk").mkdir()
    assert "Mount its disk" in refusal(tmp_path / "disk")
    assert list((tmp_path / "disk").iterdir()) == []
    zapfs(server, "backup", "create", "--initialize", tmp_path / "disk")


def test_policy_can_limit_the_destinations_of_a_user(original, tmp_path):
    server, resource = original.server, f"arn:aws:zapfs:::server-backups{tmp_path}/allowed/*"
    statement = {"Effect": "Allow", "Action": "admin:CreateServerBackup", "Resource": resource}
    (tmp_path / "policy.json").write_text(json.dumps({"Version": "2012-10-17", "Statement": [statement]}))
    server.admin("user", "create", "ann")
    server.admin("user", "put-policy", "ann", "backups", str(tmp_path / "policy.json"))
    key = json.loads(server.admin("key", "create", "ann", "--json"))
    keys = {"ZAPFS_ACCESS_KEY": key["access_key"], "ZAPFS_SECRET_KEY": key["secret_key"]}
    ann = Server(server.data_dir, dev=True, environment=keys, admin_port=server.admin_port)
    (tmp_path / "allowed").mkdir()
    assert "AccessDenied" in zapfs(ann, "backup", "create", "--no-wait", tmp_path / "allowed/../other", code=1).stderr
    assert "was started" in zapfs(ann, "backup", "create", tmp_path / "allowed" / "here", code=1).stderr
    wait_until(lambda: not metric(server, "zapfs_server_backup_running"))
    assert len(list((tmp_path / "allowed" / "here" / "backups").iterdir())) == 1


def test_damage_is_found_listed_by_a_restore_and_repaired_by_the_next_backup(original, tmp_path):
    server, destination = original.server, tmp_path / "backup"
    first = zapfs_json(server, "backup", "create", destination)["result"]["name"]
    keyless = server_at(tmp_path, "keyless")
    assert "Not checked: whether the data can be decrypted" in zapfs(keyless, "backup", "verify", destination).stderr
    flip_bit(packs_of(destination)[0], 4 * MIB)  # only "two chunks" is that large
    assert "packs damaged: 1" in zapfs(keyless, "backup", "verify", destination, code=1).stdout
    assert "chunks missing or damaged: 1" in zapfs(server, "backup", "verify", destination, code=1).stdout
    partial = restore(server_at(tmp_path, "partial"), destination, server, code=1)
    assert "missing from the backup: 1\n  photos/two chunks" in partial.stdout
    assert zapfs_json(server, "backup", "create", destination)["result"]["copied_chunks"] == 1
    assert zapfs(server, "backup", "verify", destination, "--name", first).stdout == f"{first}: intact\n"


def test_interrupted_backup_and_restore_resume_and_deletions_meanwhile_lose_nothing(original, tmp_path):
    fast = ["--gc-grace-s", "0", "--gc-interval-s", "1"]
    destination, chance, objects = tmp_path / "backup", random.Random(2), Objects()
    server = server_at(tmp_path, "busy", 0, *fast, "--server-backup-bytes-per-s", "8MiB")
    with server:
        client = server.client()
        client.create_bucket(Bucket=BUCKET)
        for number in range(56):
            put(client, objects, f"object {number}", chance.randbytes(MIB))
        assert "another server" in zapfs(server, "backup", "create", original.backup, code=1).stderr
        zapfs(server, "backup", "create", "--no-wait", destination)
        wait_until(lambda: len(packs_of(destination)) > 1)  # the first one has the database
        server.kill()
        assert "no complete backup" in restore(server_at(tmp_path, "early"), destination, server, code=1).stderr
        server.arguments = [*server.arguments[:-1], "3MiB"]  # slow enough for garbage collection to overtake it
        client = server.start().client()
        zapfs(server, "backup", "create", "--no-wait", destination)
        wait_until(lambda: ask(server, "GET", "/v1/server-backups")[1]["jobs"][0]["phase"] == "copying object data")
        client.delete_objects(Bucket=BUCKET, Delete={"Objects": [{"Key": key} for key, _ in objects]})
        wait_until(lambda: not metric(server, "zapfs_server_backup_running"))
        job = zapfs_json(server, "backup", "status")["jobs"][0]
        assert (job["error"], job["result"]["chunks"]) == ("", 56)
        assert job["result"]["copied_chunks"] <= 40
        wait_until(lambda: metric(server, "zapfs_chunk_bytes_live") == 0)

    target = server_at(tmp_path, "new", 2)
    words = ["backup", "restore", str(destination), "--master-key-file", str(key_of(server))]
    environment = clean_environment(ZAPFS_DATA_DIR=str(target.data_dir), **target.environment)
    with subprocess.Popen([*target.zapfs, *words], env=environment, cwd=target.cwd, stderr=subprocess.DEVNULL) as run:
        wait_until(lambda: list(tmp_path.glob("new-disk0/segments/*.seg")))
        run.kill()
    assert run.returncode == -signal.SIGKILL
    assert "unfinished restore" in zapfs(target, "server", code=2).stderr
    (tmp_path / "new-disk1").rename(tmp_path / "unmounted")
    assert "mount its disk" in zapfs(target, *words, code=1).stderr
    (tmp_path / "unmounted").rename(tmp_path / "new-disk1")
    zapfs(target, *words)
    with target:
        assert read_everything(target) == objects


def test_schedule_prunes_expired_backups_and_reports_a_lost_destination(tmp_path):
    destination, chance, objects = tmp_path / "backup", random.Random(3), Objects()
    schedule = ["--server-backup-interval-s", "1", "--server-backup-keep", "2", "--server-backup-keep-days", "0"]
    schedule += ["--server-backup-min-age-s", "0"]
    where = {"ZAPFS_SERVER_BACKUP_TO": str(destination)}
    with server_at(tmp_path, "server", 0, *schedule, "--server-backup-keep-weeks", "0", environment=where) as server:
        client = server.client()
        client.create_bucket(Bucket=BUCKET)
        put(client, objects, "stays", chance.randbytes(50_000))
        client.put_object(Bucket=BUCKET, Key="goes", Body=chance.randbytes(4 * MIB))

        def size() -> int:
            return int(subprocess.run(["du", "-sb", destination], capture_output=True).stdout.split()[0])

        wait_until(lambda: destination.exists() and size() > 4 * MIB)
        client.delete_object(Bucket=BUCKET, Key="goes")
        wait_until(lambda: size() < MIB)
        assert metric(server, "zapfs_server_backup_age_seconds") < float("inf")
        destination.rename(tmp_path / "unmounted")
        wait_until(lambda: "Mount its disk" in server.admin("status"))
        assert str(destination) not in server.admin_get("/ready")[1]
        assert metric(server, "zapfs_server_backup_failed") == 1
    assert len(zapfs_json(server, "backup", "list", tmp_path / "unmounted")["backups"]) in (2, 3)
    zapfs(server, "backup", "verify", tmp_path / "unmounted")


def test_failure_and_damage_stay_reported_across_restarts_until_a_backup_succeeds(tmp_path):
    destination = tmp_path / "backup"
    with server_at(tmp_path, "server", environment={"ZAPFS_SERVER_BACKUP_TO": str(destination)}) as server:
        wait_until(lambda: metric(server, "zapfs_server_backup_age_seconds") < float("inf"))
        wait_until(lambda: not metric(server, "zapfs_server_backup_running"))
        server.client().create_bucket(Bucket=BUCKET)
        server.client().put_object(Bucket=BUCKET, Key="data", Body=random.Random(5).randbytes(MIB))
        zapfs(server, "backup", "create")
        destination.rename(tmp_path / "unmounted")
        zapfs(server, "backup", "create", code=1)
        (tmp_path / "unmounted").rename(destination)
        packs_of(destination)[0].unlink()
        zapfs(server, "backup", "verify", code=1)
        server.kill()
        server.start()
        assert "the last server backup failed" in server.admin("status")
        wait_until(lambda: "found damage" in server.admin("status"))
        assert metric(server, "zapfs_server_backup_failed") == 1
        zapfs(server, "backup", "create")
        zapfs(server, "backup", "verify")
        assert "backup" not in server.admin_get("/ready")[1]
        assert not (destination / "damage.json").exists()


def test_hung_destination_blocks_neither_cancel_nor_stop_nor_start(tmp_path):
    destination = tmp_path / "backup"
    destination.mkdir()
    os.mkfifo(destination / "zapfs-backups.json")  # opening it blocks

    def hang() -> None:
        ask(server, "POST", "/v1/server-backups", json.dumps({"destination": str(destination)}).encode())
        wait_until(lambda: metric(server, "zapfs_server_backup_running"))

    with server_at(tmp_path, "server") as server:
        hang()
        zapfs(server, "backup", "cancel")
        assert ask(server, "GET", "/v1/server-backups")[1]["jobs"][0]["error"] == "cancelled"
        hang()
        server.stop()
        server.start()
        (destination / "zapfs-backups.json").unlink()
        zapfs(server, "backup", "create", destination)


def test_restored_copy_leaves_the_tier_of_the_original_alone_until_it_is_promoted(original, tmp_path):
    remote, data = original.server.client(), random.Random(4).randbytes(50_000)
    remote.create_bucket(Bucket="cold")
    with server_at(tmp_path, "tiering") as server:
        add_remote(server, original.server, tmp_path)
        server.admin("tier", "add", "COLD", "--remote", "there", "--bucket", "cold")
        server.client().create_bucket(Bucket=BUCKET)
        server.client().put_object(Bucket=BUCKET, Key="old", Body=data, StorageClass="COLD")
        wait_until(lambda: metric(server, "zapfs_tier_moved_total") == 1)
        assert (
            "1 objects have their data only in a tier" in zapfs(server, "backup", "create", tmp_path / "backup").stdout
        )
        server.stop()  # ends its heartbeat
    drill = server_at(tmp_path, "drill")
    restore(drill, tmp_path / "backup", server)
    shutil.rmtree(server.data_dir)
    with drill:
        assert drill.client().get_object(Bucket=BUCKET, Key="old")["Body"].read() == data
        assert "lifecycle rules are paused" in drill.admin("status")
        drill.admin("gc", "resume")
        drill.client().delete_object(Bucket=BUCKET, Key="old")
        wait_until(lambda: metric(drill, "zapfs_gc_held_tiered_bytes") == len(data))
        drill.admin("gc", "resume", "--release-holds")  # now only the isolation protects the object
        wait_until(lambda: metric(drill, "zapfs_tier_failures_total"))
        assert remote.list_objects_v2(Bucket="cold")["KeyCount"] == 1
        assert "zapfs backup promote" in drill.admin_get("/ready")[1]
        assert "zapfs backup promote" in drill.admin("status")
        drill.admin("gc", "pause")
        refusal = zapfs(drill, "backup", "promote", code=1)
        assert f"deleted from tiers: 1\n  {BUCKET}/old" in refusal.stdout
        assert "add --allow deleted" in refusal.stderr
        zapfs(drill, "backup", "promote", "--allow", "deleted")
        assert "garbage collection is paused" in drill.admin_get("/ready")[1]  # not the pause of the restore
        assert zapfs_json(drill, "backup", "create", tmp_path / "backup")["result"]["name"].endswith("-2")


def test_backup_under_load_restores_equal_and_the_second_one_copies_only_changes(tmp_path):
    figures = measurement.measure(tmp_path, objects=200, total_bytes=10 * MIB, aws=measurement.AWS_OF_VENV)
    assert figures.second["copied_chunks"] == figures.changed_chunks > 0
    assert figures.compared >= 200
