"""Bucket migration from a real MinIO."""

import json
import os
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from typing import Any

import pytest
from botocore.exceptions import ClientError

from app.cli.admin.client import RequestRefused
from app.core.limits import MIB
from tests.support.minio.minio_server import ALIAS, KMS_KEY, ROOT_KEYS, MinioServer
from tests.support.remotes.migrating import Operator, upload_parts
from tests.support.server import Server
from tests.support.waiting import eventually
from tests.support.wire.signer import Credentials

SECRET = b"a text that must not reach the disk unencrypted"
UNTIL = datetime.now(UTC).replace(microsecond=0) + timedelta(days=1)


@pytest.fixture(scope="module")
def minio(tmp_path_factory: pytest.TempPathFactory) -> Iterator[MinioServer]:
    with MinioServer(tmp_path_factory.mktemp("minio")) as started:
        yield started


@pytest.fixture(scope="module")
def old(minio: MinioServer) -> Any:
    return minio.client()


@pytest.fixture(scope="module")
def operator(minio: MinioServer, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Operator]:
    with Server(tmp_path_factory.mktemp("target") / "data", dev=True) as server:
        made = Operator(server)
        made.add_remote("old", minio.endpoint, ROOT_KEYS)
        yield made


def test_encryption_checksums_and_unequal_parts_are_kept(old: Any, operator: Operator) -> None:
    name, data = "attributes", {"plain": b"plain", "sse": SECRET * 999, "kms": SECRET}
    kms = {"ServerSideEncryption": "aws:kms", "SSEKMSKeyId": KMS_KEY}
    parts = {1: os.urandom(6 * MIB), 2: os.urandom(5 * MIB + 1), 3: b"end"}
    old.create_bucket(Bucket=name)
    old.put_object(Bucket=name, Key="plain", Body=data["plain"], ChecksumAlgorithm="SHA256", Tagging="a=b")
    old.put_object(Bucket=name, Key="sse", Body=data["sse"], ServerSideEncryption="AES256")
    old.put_object(Bucket=name, Key="kms", Body=data["kms"], **kms)
    data["parts"] = upload_parts(old, name, "parts", parts, ChecksumAlgorithm="SHA256")
    data["gaps"] = upload_parts(
        old, name, "gaps", dict(zip((1, 3, 7), parts.values(), strict=True)), ChecksumAlgorithm="CRC32"
    )
    data["sse-parts"] = upload_parts(
        old, name, "sse-parts", parts, ChecksumAlgorithm="CRC32", ServerSideEncryption="AES256"
    )
    data["kms-parts"] = upload_parts(old, name, "kms-parts", parts, ChecksumAlgorithm="CRC32", **kms)
    data["empty"] = upload_parts(old, name, "empty", {1: b""}, ChecksumAlgorithm="CRC32")
    operator.start(name, paused=True)
    assert operator.s3.head_object(Bucket=name, Key="parts", PartNumber=2)["ContentLength"] == 5 * MIB + 1
    assert operator.s3.head_object(Bucket=name, Key="kms")["ServerSideEncryption"] == "AES256"
    assert operator.next_pass(name)["failures"] == []
    assert operator.verify(name) == []
    for key, body in data.items():
        theirs, ours = (each.head_object(Bucket=name, Key=key, ChecksumMode="ENABLED") for each in (old, operator.s3))
        compared = ("ETag", "ChecksumSHA256", "ChecksumCRC32")
        assert [ours.get(field) for field in compared] == [theirs.get(field) for field in compared], key
        assert ("ServerSideEncryption" in ours, operator.read(name, key)) == ("ServerSideEncryption" in theirs, body)
    files = (path for path in (operator.server.data_dir / "chunks").rglob("*") if path.is_file())
    assert not any(SECRET in path.read_bytes() for path in files if path.suffix != ".mdb")


def test_locks_that_the_key_may_not_read_fail_visibly(minio: MinioServer, old: Any, operator: Operator) -> None:
    name, keys = "locked", Credentials("reader", "secret-of-the-reader")
    old.create_bucket(Bucket=name, ObjectLockEnabledForBucket=True)
    lock = {"ObjectLockMode": "COMPLIANCE", "ObjectLockRetainUntilDate": UNTIL, "ObjectLockLegalHoldStatus": "ON"}
    version = old.put_object(Bucket=name, Key="held", Body=b"held", **lock)["VersionId"]
    old.put_object(Bucket=name, Key="later", Body=b"later")

    def deny(*actions: str) -> None:
        effects = (("Allow", ["s3:Get*", "s3:List*"]), ("Deny", list(actions)))
        statements = [{"Effect": effect, "Action": each, "Resource": ["arn:aws:s3:::*"]} for effect, each in effects]
        (minio.directory / "policy.json").write_text(json.dumps({"Version": "2012-10-17", "Statement": statements}))
        minio.mc("admin", "policy", "create", ALIAS, "reader", "policy.json")

    deny("s3:GetBucketObjectLockConfiguration")
    minio.mc("admin", "user", "add", ALIAS, keys.access_key, keys.secret_key)
    minio.mc("admin", "policy", "attach", ALIAS, "reader", "--user", keys.access_key)
    operator.add_remote("reader", minio.endpoint, keys)
    with pytest.raises(RequestRefused, match="s3:GetBucketObjectLockConfiguration"):
        operator.start(name, "reader")
    deny("s3:GetObjectRetention", "s3:GetObjectLegalHold")
    assert "s3:GetObjectRetention" in operator.start(name, "reader", paused=True)[0]
    assert [failure["key"] for failure in operator.next_pass(name)["failures"]] == ["held", "later"]
    with pytest.raises(ClientError, match=r"ServiceUnavailable.*s3:GetObjectRetention"):
        operator.s3.delete_object(Bucket=name, Key="held", VersionId=version)
    deny("s3:PutObject")
    assert operator.next_pass(name)["failed"] == 0
    old.put_object_legal_hold(Bucket=name, Key="later", LegalHold={"Status": "ON"})
    report = operator.cli("migrate", "verify", name)
    assert (report.returncode, "legal hold only at the source" in report.stdout) == (1, True), report
    operator.finish(name)
    head = operator.s3.head_object(Bucket=name, Key="held")
    assert {field: head[field] for field in lock} == lock
    assert operator.s3.get_object_legal_hold(Bucket=name, Key="later")["LegalHold"]["Status"] == "ON"
    report = operator.cli("migrate", "verify", name)
    assert (report.returncode, "Everything was migrated." in report.stdout) == (0, True), report


def test_keys_that_minio_normalizes_or_hides_and_versioning_enabled_later(old: Any, operator: Operator) -> None:
    name = "quirks"
    old.create_bucket(Bucket=name)
    for key in ("o", "t/part-0", "t", "u/part-0", "v", "w/part-0", "w"):
        old.put_object(Bucket=name, Key=key, Body=key.encode())
    operator.start(name, paused=True)
    for key in ("/o", "a//b", "a/../b", "absent/key"):
        with pytest.raises(ClientError, match="NoSuchKey"):
            operator.read(name, key)
    assert operator.read(name, "t/part-0") == b"t/part-0"
    operator.s3.put_object(Bucket=name, Key="o", Body=b"mine")
    operator.s3.delete_object(Bucket=name, Key="o", VersionId="null")
    operator.next_pass(name)
    assert "w/part-0" not in operator.keys(name)
    old.delete_object(Bucket=name, Key="w")  # as the manual advises
    old.put_object(Bucket=name, Key="u", Body=b"hides u/part-0")
    old.put_bucket_versioning(Bucket=name, VersioningConfiguration={"Status": "Enabled"})
    versions = [old.put_object(Bucket=name, Key="v", Body=b"%d" % number)["VersionId"] for number in range(3)]
    operator.finish(name)
    assert operator.keys(name) == ["t", "t/part-0", "u", "u/part-0", "v", "w/part-0"]
    assert [operator.read(name, "v", VersionId=each) for each in ("null", *versions)] == [b"v", b"0", b"1", b"2"]


def test_extensions_of_minio_are_translated_or_named(minio: MinioServer, old: Any, operator: Operator) -> None:
    name = "settings"
    path = f"{ALIAS}/{name}"
    old.create_bucket(Bucket=name)
    minio.mc("version", "enable", path, "--excluded-prefixes", "tmp/")
    minio.mc("quota", "set", path, "--size", "1GiB")
    minio.mc("ilm", "rule", "add", path, "--expire-days", "3", "--expire-all-object-versions")
    minio.mc("ilm", "rule", "add", path, "--noncurrent-expire-newer", "3")
    minio.mc("ilm", "rule", "add", path, "--expire-days", "9", "--prefix", "a/", "--tags", "a=b")
    assert "set minio_compatibility" in operator.start(name, dry_run=True)[-1]
    notes = "\n".join(operator.start(name))
    for text in ("excludes prefixes", "only the current version", "after one day", f"--bytes {1 << 30}"):
        assert text in notes
    assert len(operator.s3.get_bucket_lifecycle_configuration(Bucket=name)["Rules"]) == 3
    assert [line.partition(":")[0] for line in operator.verify(name)] == ["quota"]
    operator.server.admin("limit", "set", "bucket", name, "--bytes", str(1 << 30))
    assert operator.verify(name) == []


def test_a_source_that_loses_its_objects_and_then_its_bucket_deletes_nothing(old: Any, operator: Operator) -> None:
    name, keys = "lost", [f"k{number}" for number in range(6)]
    old.create_bucket(Bucket=name)
    for key in keys:
        old.put_object(Bucket=name, Key=key, Body=b"x")
    operator.start(name, paused=True)
    operator.next_pass(name)
    old.delete_objects(Bucket=name, Delete={"Objects": [{"Key": key} for key in keys[1:]]})
    assert (operator.next_pass(name)["failed"], len(operator.verify(name))) == (5, 5)
    old.delete_object(Bucket=name, Key=keys[0])
    old.delete_bucket(Bucket=name)
    operator.request("POST", f"/v1/migrations/{name}/resume")
    assert eventually(lambda: "NoSuchBucket" in operator.status(name)["problem"])
    metric = f'zapfs_migration_buckets_stalled{{migration="{name}",reason="source_error"}} 1.0'
    assert eventually(lambda: metric in operator.server.admin_get("/metrics")[1])
    with pytest.raises(RequestRefused, match="NoSuchBucket"):
        operator.finish(name)
    operator.finish(name, force=True)
    assert operator.keys(name) == keys
    assert "Traceback" not in operator.server.log_path.read_text()
