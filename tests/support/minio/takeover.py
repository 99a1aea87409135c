"""The whole takeover of a small volume, for any release of MinIO."""

import os
from contextlib import closing
from pathlib import Path
from typing import Any

from botocore import UNSIGNED
from botocore.config import Config

from tests.support.minio import minio_volume
from tests.support.minio.minio_server import ROOT_KEYS, MinioServer
from tests.support.minio.minio_volume import (
    MIB,
    NO_KMS,
    USERS,
    described_versions,
    files_of,
    listed_versions,
    permissions,
)
from tests.support.remotes.migrating import Operator
from tests.support.server import Server
from tests.support.waiting import wait_until

_BUCKETS = ("plain", "versioned", "locked", "empty")


def server_on(volume: Path, **settings: str) -> Server:
    environment = {"ZAPFS_MINIO_TAKEOVER": "true", "ZAPFS_MINIO_COMPATIBILITY": "true", **settings}
    return Server(volume, 1, credentials=ROOT_KEYS, environment=environment)


def refusal(server: Server) -> str:
    """The output of a start that must fail."""
    done = server.launch_raw(server.command()[len(server.zapfs) :], 120)
    assert done.returncode in (1, 2), done
    assert "Traceback" not in done.stderr, done.stderr
    return done.stderr


def flip_bit(file: Path, at: int) -> None:
    content = bytearray(file.read_bytes())
    content[at] ^= 1
    file.write_bytes(content)


def delete_minio_files(server: Server, *options: str) -> tuple[int, str]:
    done = server.launch_raw(["migrate", "--delete-minio-files", *options], 120)
    return done.returncode, done.stdout + done.stderr


def _contents(server: Server | MinioServer, listed: dict[str, Any]) -> dict[str, Any]:
    s3 = server.client()
    return {
        **{f"listing of {name}": listed_versions(s3, name) for name in _BUCKETS},
        **{
            f"{name} {at}": one
            for name in _BUCKETS
            for at, one in enumerate(described_versions(s3, name, listed[name]))
        },
        **{name: permissions(server.client(keys)) for name, keys in USERS.items()},
        "anonymous": permissions(server.client(config=Config(signature_version=UNSIGNED))),
        "buckets": [each["Name"] for each in s3.list_buckets()["Buckets"]],
        "versioning": [s3.get_bucket_versioning(Bucket=name).get("Status") for name in _BUCKETS],
        "tags": s3.get_bucket_tagging(Bucket="plain")["TagSet"],
        "lifecycle": s3.get_bucket_lifecycle_configuration(Bucket="plain")["Rules"],
        "lock": s3.get_object_lock_configuration(Bucket="locked")["ObjectLockConfiguration"],
    }


def check_takeover(directory: Path, release: str) -> None:
    """Damaged objects keep the takeover from finishing, so that the writes and the kill happen during it."""
    volume, data = directory / "drive", os.urandom(MIB + 9)
    server = server_on(volume)
    with MinioServer(directory, release, **NO_KMS) as minio:
        minio_volume.fill(minio)
        old = minio.client()
        old.create_bucket(Bucket="worn")
        for key in ("a", "a/hidden", "replaced", "removed"):
            old.put_object(Bucket="worn", Key=key, Body=key.encode())
        minio_volume.upload_parts(old, "worn", "damaged", {1: data})
        old.create_multipart_upload(Bucket="worn", Key="incomplete")
        listed = {name: listed_versions(old, name) for name in _BUCKETS}
        original = _contents(minio, listed)
        assert "is running on" in refusal(server)
    # Older releases store this checksum of the object `parts`, but do not return it.
    expected = original | {"plain 9": original["plain 9"] | {"ChecksumCRC32": "GcgBrw==-2"}}
    (part,) = volume.glob("worn/damaged/*/part.1")
    for file in (part, volume / "worn/replaced/xl.meta", volume / "worn/removed/xl.meta"):
        flip_bit(file, -1)
    (volume / "worn/notes.txt").write_text("not an object")
    before = files_of(volume)

    with closing(server):
        operator = Operator(server.start())
        assert _contents(server, listed) == expected
        operator.s3.put_object(Bucket="worn", Key="replaced", Body=b"new")
        operator.s3.delete_object(Bucket="worn", Key="removed")
        wait_until(lambda: any(bucket["passes"] for bucket in _status(operator)["buckets"]))
        server.kill()
        operator = Operator(server.start())
        damage = [
            {"key": "damaged", "version": "", "reason": "MinIO's file cannot be read: block 2 of part 1 is damaged"}
        ]
        wait_until(lambda: _status(operator)["buckets"][-1]["failures"] == damage, describe=lambda: _status(operator))
        assert server.raw().call("GET", "/worn/damaged").status == 503
        assert operator.read("worn", "damaged", Range="bytes=5-99") == data[5:100]
        assert b'zapfs_migration_failed_keys{migration="minio"}' in operator.client.request_bytes("GET", "/metrics")
        wait_until(lambda: "is damaged" in server.log_tail())
        wait_until(lambda: b'code="takeover_stalled"' in operator.client.request_bytes("GET", "/metrics"))
        assert operator.keys("worn") == ["a", "a/hidden", "damaged", "replaced"]
        assert "has not finished" in delete_minio_files(server, "--force")[1]
        assert files_of(volume) == before
        endpoint = ["--endpoint", f"http://127.0.0.1:{server.admin_port}", "--data-dir", str(volume)]
        cancel = server.launch_raw(["admin", "migrate", "cancel", "minio", *endpoint], 120)
        assert (cancel.returncode, "drops the objects" in cancel.stderr) == (1, True), cancel
        backup = server.launch_raw(["backup", "create", str(directory / "backup"), *endpoint], 120)
        assert (backup.returncode, "minio had not copied" in backup.stderr) == (1, True), backup

        flip_bit(part, -1)
        operator.request("POST", "/v1/migrations/minio/resume")
        wait_until(lambda: _status(operator)["state"] == "finished", describe=lambda: _status(operator))
        assert operator.request("GET", "/v1/limits/bucket/plain")["bytes"] == 1 << 30
        assert server.raw().call("DELETE", f"/locked/held?versionId={listed['locked'][1][4]}").status == 403
        with minio:  # the rollback
            wait_until(lambda: not server.alive())
            assert "MinIO is using" in server.log_tail()
            assert _contents(minio, listed) == original

        server.environment = {"ZAPFS_MINIO_COMPATIBILITY": "true"}
        operator = Operator(server.start())
        code, output = delete_minio_files(server)
        assert (code, "multipart uploads" in output, "worn/notes.txt" in output) == (1, True, True), output
        code, output = delete_minio_files(server, "--force")
        assert (code, sorted(files_of(volume))) == (0, [f"{volume}/worn", f"{volume}/worn/notes.txt"]), output
        assert _contents(server, listed) == expected
        assert [operator.read("worn", key) for key in operator.keys("worn")] == [b"a", b"a/hidden", data, b"new"]


def _status(operator: Operator) -> Any:
    return operator.request("GET", "/v1/migrations/minio")
