"""The section of docs/reference/recovery.md about wrong digests, with a real server and version 2 of the AWS CLI."""

import shlex
import sqlite3
from contextlib import closing

import pytest
from botocore.exceptions import FlexibleChecksumError

from app.core.limits import MIB
from app.core.model import Checksum
from tests.support.backup.backups import server_at, zapfs
from tests.support.in_process_server import noise
from tests.support.shell import Shell
from tests.system.recovery_page import SCENARIOS

OBJECT = {"Bucket": "documents", "Key": "video.mp4"}
DATA = noise(8 * MIB) + b"compressible" * 100_000


def overwrite(server, column: str, value: str) -> None:
    with closing(sqlite3.connect(server.data_dir / "metadata" / "zapfs.db", isolation_level=None)) as database:
        for table in ("obj_head", "obj_version"):
            assert database.execute(f"UPDATE {table} SET {column} = ?", (value,)).rowcount == 1


def test_object_with_wrong_digests_is_reported_restored_and_rewritten(tmp_path):
    destination, restored = tmp_path / "backups", tmp_path / "restored"
    with server_at(tmp_path, "server", environment={"ZAPFS_COMPRESSION": "zstd"}) as server:
        client = server.client()
        client.create_bucket(Bucket="documents")
        client.put_object(**OBJECT, Body=DATA, ContentType="video/mp4", Metadata={"a": "b"}, Tagging="c=d")
        assert "inconsistent" not in zapfs(server, "fsck").stdout

        overwrite(server, "etag", "f" * 32)
        assert "its data is intact, but differs from the ETag" in zapfs(server, "fsck").stdout
        overwrite(server, "checksum", Checksum.of("CRC32", bytes(4)).text())
        assert "recovery.md#an-etag-or-checksum-is-wrong" in zapfs(server, "fsck", code=1).stdout
        with pytest.raises(FlexibleChecksumError, match="did not match"):
            client.get_object(**OBJECT)["Body"].read()

        zapfs(server, "backup", "create", destination)
        restore = "backup", "restore", destination, "--bucket", "documents", "--key", "video.mp4"
        assert "warning: documents/video.mp4" in zapfs(server, *restore, "--to-file", restored).stderr
        assert restored.read_bytes() == DATA
        client.delete_object(**OBJECT)
        assert "restored: video.mp4: Warning: its chunks are intact" in zapfs(server, *restore).stdout

        rewrite, check = map(shlex.split, SCENARIOS["digests"])
        Shell(server, tmp_path).aws_v2(*rewrite[1:])
        assert "inconsistent" not in zapfs(server, *check[1:]).stdout
        found = client.get_object(**OBJECT)
        assert (found["Body"].read() == DATA, found["ContentType"], found["Metadata"]) == (
            True,
            "video/mp4",
            {"a": "b"},
        )
        assert client.get_object_tagging(**OBJECT)["TagSet"] == [{"Key": "c", "Value": "d"}]
