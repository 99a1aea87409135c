"""`zapfs fsck`: what it finds on a running, a stopped, a killed and a damaged store."""

import json
import os
import subprocess
from pathlib import Path

import pytest

from tests.support.cluster.local_cluster import client, running
from tests.support.disk_server import server_with
from tests.support.server import ROOT, ZAPFS, Server, clean_environment
from tests.support.storage.chunk_stores import flip
from tests.support.waiting import eventually

BODY = os.urandom(300_000)


def filled(server: Server) -> None:
    s3 = server.client()
    s3.create_bucket(Bucket="checked")
    s3.put_object(Bucket="checked", Key="inline", Body=b"small")
    s3.put_object(Bucket="checked", Key="chunk", Body=BODY)


def test_a_whole_store_is_clean_while_it_runs_after_a_stop_and_after_a_kill(own_server):
    server = own_server()
    filled(server)
    for end in (None, server.stop, server.kill):
        if end is not None:
            end()
        done = server.fsck()
        assert done.returncode == 0, done.stdout + done.stderr
        assert done.stdout.startswith(f"2 objects of {len(BODY) + 5} bytes, 1 chunks")
        if end == server.stop:
            server.start()
    server.start()
    assert server.client().get_object(Bucket="checked", Key="chunk")["Body"].read() == BODY


def test_a_damaged_object_is_named_with_exit_code_1_and_healed_by_its_bytes_sent_again(own_server):
    server = own_server()
    filled(server)
    server.stop()
    [segment] = [p for p in (server.data_dir / "chunks").rglob("*.seg") if BODY[:64] in p.read_bytes()]
    data = bytearray(segment.read_bytes())
    data[data.index(BODY[:64]) + 1_000] ^= 1
    segment.write_bytes(data)
    done = server.fsck()
    assert done.returncode == 1
    assert "object 'chunk' in bucket checked, version null" in done.stdout
    assert "unreadable objects: 1" in done.stdout
    server.start()
    assert eventually(lambda: "unreadable object versions: 1" in server.admin("status"))
    assert server.raw().call("PUT", "/checked/good", b"readable").status == 200
    assert server.raw().call("PUT", "/checked/good", headers={"x-amz-copy-source": "checked/chunk"}).status == 503
    assert server.raw().call("GET", "/checked/good").body == b"readable"
    assert server.raw().call("GET", "/checked/inline").body == b"small"
    assert server.raw().call("GET", "/checked/chunk").status == 503
    assert server.raw().call("PUT", "/checked/again", BODY).status == 200
    for key in ("chunk", "again"):
        assert server.raw().call("GET", f"/checked/{key}").body == BODY, "bytes sent again heal what shares them"
    assert server.fsck().returncode == 0
    assert eventually(lambda: "unreadable" not in server.admin("status"))
    server.stop()
    assert server.fsck().returncode == 0


def test_scrub_of_a_server_with_one_disk_reports_damage(own_server):
    server = own_server()
    filled(server)
    server.stop()
    damage_segments(server.data_dir / "chunks" / "device-0")
    (server.data_dir / "scrub").unlink(missing_ok=True)
    server.start()
    assert eventually(lambda: "unreadable object versions: 1" in server.admin("status"), interval_s=1)


def test_a_directory_that_is_no_store_is_refused_with_exit_code_1(tmp_path):
    (tmp_path / "data").mkdir()
    done = Server(tmp_path / "data", dev=True).fsck()
    assert done.returncode == 1
    assert "not a ZapFS data directory" in done.stderr


def damage_segments(disk: Path) -> None:
    """Flip one bit in the first fragment of each segment."""
    segments = list((disk / "segments").glob("*.seg"))
    assert segments
    for segment in segments:
        flip(segment, 2 * 4_096 + 5)


def test_a_server_repairs_the_fragments_that_fsck_found_damaged(tmp_path):
    with server_with(tmp_path, "a", "b", "c", "d") as server:
        server.admin("cluster", "scrub", "--pause")
        filled(server)
        assert eventually(lambda: server.fsck().returncode == 0)  # the last fragment is written after the response
        for disk in "abcd":  # two of them have parity fragments, which a read of the object does not use
            damage_segments(tmp_path / disk)
            done = server.fsck()
            assert done.returncode == 1
            assert "fragments of readable chunks: 1." in done.stdout, done.stdout
            assert eventually(lambda: server.fsck().returncode == 0), disk
        assert server.client().get_object(Bucket="checked", Key="chunk")["Body"].read() == BODY
        server.admin("cluster", "repair", "--pause")
        assert "repair is paused" in server.admin("status")


@pytest.mark.cluster
def test_a_cluster_repairs_the_fragments_that_fsck_found_damaged(tmp_path):
    root = tmp_path / "cluster"

    def zapfs(*words: str, **environment: str) -> "subprocess.CompletedProcess[str]":
        env = clean_environment(**environment)
        return subprocess.run([*ZAPFS, *words], cwd=ROOT, env=env, capture_output=True, text=True, check=False)

    def fsck() -> "subprocess.CompletedProcess[str]":
        return zapfs("fsck", "--config", str(root / "gateway-1.toml"))

    with running(root, "--hosts", "3"):
        kept = json.loads((root / "cluster.json").read_text())
        keys = {"ZAPFS_ACCESS_KEY": kept["access_key"], "ZAPFS_SECRET_KEY": kept["secret_key"]}
        manager = f"127.0.0.1:{kept['ports']['manager-1.admin_bind']}"
        assert zapfs("admin", "cluster", "scrub", "--pause", "--endpoint", manager, **keys).returncode == 0
        assert client(root).call("PUT", "/checked").status == 200
        assert client(root).call("PUT", "/checked/chunk", BODY).status == 200
        assert eventually(lambda: fsck().returncode == 0), fsck().stdout
        damage_segments(root / "devices" / "file-2-1")
        done = fsck()
        assert done.returncode == 1
        assert "fragments of readable chunks: 1." in done.stdout, done.stdout + done.stderr
        assert eventually(lambda: fsck().returncode == 0)
