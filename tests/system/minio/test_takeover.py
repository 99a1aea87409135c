"""Takes over volumes that a real MinIO has written."""

import re
import subprocess

from tests.support.minio.minio_server import ALIAS, RELEASES, MinioServer
from tests.support.minio.minio_volume import NO_KMS, files_of
from tests.support.minio.takeover import check_takeover, delete_minio_files, flip_bit, refusal, server_on
from tests.support.remotes.migrating import Operator
from tests.support.waiting import wait_until


def test_takeover_survives_a_kill_reports_damage_and_can_be_rolled_back(tmp_path):
    check_takeover(tmp_path, RELEASES[-1])


def test_unreadable_objects_and_a_lack_of_space_are_named_and_nothing_is_written(tmp_path):
    volume = tmp_path / "drive"
    with MinioServer(tmp_path, MINIO_COMPRESSION_ENABLE="on") as minio:
        s3 = minio.client()
        s3.create_bucket(Bucket="bucket")
        s3.put_object(Bucket="bucket", Key="secret", Body=b"x", ServerSideEncryption="AES256")
        for key in ("packed.txt", "short.zip", "rotten.zip"):
            s3.put_object(Bucket="bucket", Key=key, Body=bytes(300_000))
    next(volume.glob("bucket/short.zip/*/part.1")).write_bytes(b"x")
    flip_bit(volume / "bucket/rotten.zip/xl.meta", 60)
    before = files_of(volume)
    assert "ZAPFS_MINIO_TAKEOVER=true" in refusal(server_on(volume, ZAPFS_MINIO_TAKEOVER="false"))
    output = refusal(server_on(volume, ZAPFS_DISK_RESERVE_BYTES="1TiB"))
    for line in (
        "bucket/secret: it is encrypted",
        "bucket/packed.txt: it is compressed",
        "bucket/short.zip: part 1 has the wrong size",
        "bucket/rotten.zip: its metadata does not match its checksum",
        "config.json: it is encrypted",
        "not enough space",
        "zapfs admin migrate run",
    ):
        assert line in output
    assert (files_of(volume), (volume / ".zapfs").exists()) == (before, False)


def test_writes_after_a_rollback_are_neither_ignored_nor_deleted(tmp_path):
    with MinioServer(tmp_path, **NO_KMS) as minio:
        minio.mc("admin", "config", "set", ALIAS, "site", "region=us-east-1")
    with server_on(tmp_path / "drive") as server:
        assert "MinIO's setting site is not taken over" in server.admin("migrate", "status", "minio")
    with minio:
        minio.client().create_bucket(Bucket="later")
        minio.client().put_object(Bucket="later", Key="key", Body=b"only in MinIO")
    assert "the object 'later/key' was added" in refusal(server)
    assert "has changed since the takeover began" in delete_minio_files(server, "--force")[1]
    (tmp_path / "drive/.zapfs").rename(tmp_path / "first")
    with server:
        assert Operator(server).read("later", "key") == b"only in MinIO"
        wait_until(lambda: Operator(server).request("GET", "/v1/migrations/minio")["state"] == "finished")
    with minio:
        minio.client().create_multipart_upload(Bucket="later", Key="begun")
    code, output = delete_minio_files(server, "--force")
    assert (code, "multipart uploads" in output, "restart ZapFS" in output) == (1, True, True), output
    (tmp_path / "drive/.minio.sys").rename(tmp_path / "drive/.minio.sys.deleting")  # as after an interruption
    database = tmp_path / "drive/.zapfs/metadata/zapfs.db"
    database.rename(tmp_path / "database")
    assert ("database is missing" in delete_minio_files(server, "--force")[1], database.exists()) == (True, False)
    (tmp_path / "database").rename(database)
    assert (delete_minio_files(server)[0], files_of(tmp_path / "drive")) == (0, {})
    minio.start()
    minio.stop()
    assert "may be the only copy" in refusal(server)


def test_unfinished_copy_follows_versioning_and_a_moved_directory_serves_its_writes(tmp_path):
    with MinioServer(tmp_path, **NO_KMS) as minio:
        minio.client().create_bucket(Bucket="plain")
        for key in ("copied", "damaged"):
            minio.client().put_object(Bucket="plain", Key=key, Body=key.encode())
    flip_bit(tmp_path / "drive/plain/damaged/xl.meta", -1)  # keeps the takeover from finishing
    with server_on(tmp_path / "drive") as server:
        operator = Operator(server)
        wait_until(lambda: operator.request("GET", "/v1/migrations/minio")["buckets"][0]["passes"])
        operator.s3.put_object(Bucket="plain", Key="written", Body=b"in ZapFS")
    flip_bit(tmp_path / "drive/plain/damaged/xl.meta", -1)
    with minio:
        minio.client().put_bucket_versioning(Bucket="plain", VersioningConfiguration={"Status": "Enabled"})
        minio.client().put_object(Bucket="plain", Key="copied", Body=b"in MinIO")
        minio.client().put_object(Bucket="plain", Key="written", Body=b"in MinIO")
    code = re.search(r"_ACCEPT=(\w+)", refusal(server))[1]
    subprocess.run(["cp", "--archive", tmp_path / "drive/.zapfs", tmp_path / "first"], check=True)
    with server_on(tmp_path / "drive", ZAPFS_MINIO_TAKEOVER_ACCEPT=code) as server:
        operator = Operator(server)
        wait_until(lambda: operator.request("GET", "/v1/migrations/minio")["state"] == "finished")
        versions = operator.s3.list_object_versions(Bucket="plain")["Versions"]
        bodies = [operator.read("plain", each["Key"], VersionId=each["VersionId"]) for each in versions]
        assert bodies == [b"in MinIO", b"copied", b"damaged", b"in ZapFS", b"in MinIO"]
        assert operator.s3.get_bucket_versioning(Bucket="plain")["Status"] == "Enabled"
    with server_on(tmp_path / "first") as first:
        assert Operator(first).read("plain", "written") == b"in ZapFS"
