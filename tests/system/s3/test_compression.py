"""The setting `compression` through the life of a server, and the savings that its status shows."""

import json
import random
from collections.abc import Callable
from pathlib import Path
from typing import Any

from tests.support.admin_api import ask
from tests.support.console_user import Person
from tests.support.server import Server
from tests.support.storage.chunk_stores import payload_of
from tests.support.waiting import wait_until

SIZE = 600_000
OLD, TEXT, SECRET = (payload_of(number, SIZE) for number in range(3))
NOISE = random.Random(1).randbytes(SIZE)
OBJECTS = {"old": OLD, "old-again": OLD, "text": TEXT, "text-again": TEXT, "noise": NOISE, "secret": SECRET}


def savings(server: Server) -> Any:
    return ask(server, "GET", "/v1/savings")[1]["savings"] or {}


def stored_bytes(server: Server) -> int:
    return int(ask(server, "GET", "/v1/gc")[1]["chunks"]["bytes_live"])


def assert_readable(server: Server) -> None:
    s3 = server.client()
    for key, data in OBJECTS.items():
        assert s3.get_object(Bucket="data", Key=key)["Body"].read() == data
        assert s3.get_object(Bucket="data", Key=key, Range="bytes=262000-263000")["Body"].read() == data[262000:263001]


def test_compressed_and_older_data_survive_a_backup_and_new_disks(
    own_server: Callable[..., Server], tmp_path: Path
) -> None:
    server = own_server(workers=1, environment={"ZAPFS_BUCKETS": "data"})
    server.client().put_object(Bucket="data", Key="old", Body=OLD)
    server.client().put_bucket_versioning(Bucket="data", VersioningConfiguration={"Status": "Enabled"})
    assert stored_bytes(server) == SIZE
    server.stop()

    server = own_server(workers=1, environment={"ZAPFS_BUCKETS": "data", "ZAPFS_COMPRESSION": "zstd"})
    s3 = server.client()
    assert s3.get_bucket_versioning(Bucket="data")["Status"] == "Enabled"
    for key in ("old-again", "text", "text-again", "noise"):
        s3.put_object(Bucket="data", Key=key, Body=OBJECTS[key])
    before = stored_bytes(server)
    s3.put_object(Bucket="data", Key="secret", Body=SECRET, ServerSideEncryption="AES256")
    encrypted = stored_bytes(server) - before
    assert encrypted > SIZE
    assert_readable(server)
    wait_until(lambda: savings(server).get("object_bytes") == 5 * SIZE + encrypted)
    measured = savings(server)
    assert measured["deduplication_bytes"] == 2 * SIZE
    assert measured["compression_bytes"] == 3 * SIZE - before > SIZE // 2
    assert "by deduplication and " in server.admin("status")
    assert "deduplication saves 1.1" in Person(server).get("live/storage").text
    assert "zapfs_deduplication_saved_bytes 1.2e+06" in server.admin_get("/metrics")[1]
    backup, restored = str(tmp_path / "backup"), str(tmp_path / "restored")
    master_key = ["--master-key-file", str(server.data_dir / "secrets" / "master.key")]
    for arguments in (["create", backup, "--dev"], ["restore", backup, "--data-dir", restored, *master_key]):
        done = server.launch_raw(["backup", *arguments], 110)
        assert done.returncode == 0, done.stderr
    server.stop()
    assert server.fsck().returncode == 0
    copy = own_server("restored", workers=1)
    assert_readable(copy)
    copy.stop()

    disks = {"ZAPFS_COMPRESSION": "zstd", "ZAPFS_DEVICES": f"{tmp_path}/a,{tmp_path}/b"}
    server = own_server(workers=1, environment=disks)
    assert_readable(server)
    profiles = json.loads(server.admin("cluster", "status", "--json"))["profiles"]
    assert [profile["compression"] for profile in profiles] == ["zstd"]
    wait_until(lambda: savings(server).get("compression_bytes", 0) > SIZE * 3 // 2, seconds=120)  # "old" has moved too
    assert not savings(server)["estimated"]
    assert_readable(server)
