"""Bucket migration from Garage, and from SeaweedFS before and after its version listing was changed."""

import os
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from datetime import UTC, datetime, timedelta
from typing import Any, NamedTuple

import boto3
import pytest
from botocore.config import Config
from botocore.exceptions import ClientError

from app.cli.admin.client import RequestRefused
from app.core.limits import MIB
from tests.bench import stores
from tests.support.fetched import fetch_from_conda_forge
from tests.support.remotes.migrating import Operator, upload_parts
from tests.support.server import Server

GARAGE = "garage ==2.2.0"
SEAWEEDFS = ("seaweedfs ==4.09", "seaweedfs ==4.18")
pytestmark = pytest.mark.timeout(600)


class Source(NamedTuple):
    """An S3 server to migrate from. `name`: of its remote, and the prefix of its buckets."""

    name: str
    url: str
    s3: Any


@pytest.fixture(scope="module")
def operator(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Operator]:
    with Server(tmp_path_factory.mktemp("target") / "data", dev=True) as server:
        yield Operator(server, seconds=240)


@contextmanager
def running(package: str, operator: Operator, directories: pytest.TempPathFactory) -> Iterator[Source]:
    """Garage gets its default region."""
    program, name = package.split()[0], package.replace(" ==", "-").replace(".", "-")
    kind = next(each for each in stores.KINDS if each.name.lower() == program)
    region = "garage" if program == "garage" else "us-east-1"
    peer = stores.Peer(directories.mktemp(name))
    url = f"http://127.0.0.1:{peer.s3_port}"
    keys = {"aws_access_key_id": stores.KEYS.access_key, "aws_secret_access_key": stores.KEYS.secret_key}
    client = boto3.client("s3", endpoint_url=url, region_name=region, config=Config(max_pool_connections=8), **keys)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(stores, "PATH", f"{fetch_from_conda_forge(package) / 'bin'}:{stores.PATH}")
        patch.setattr(stores, "GARAGE", stores.GARAGE.replace("us-east-1", region))
        try:
            kind.start(peer)
            peer.until(lambda: peer.raw().call("GET", "/").status in (200, 400))  # 400: signed for another region
            operator.add_remote(name, url, stores.KEYS, region)
            yield Source(name, url, client)
        finally:
            peer.close()


@pytest.fixture(scope="module", params=[GARAGE, *SEAWEEDFS])
def source(
    request: pytest.FixtureRequest, operator: Operator, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Source]:
    with running(request.param, operator, tmp_path_factory) as started:
        yield started


def only(*packages: str) -> Any:
    return pytest.mark.parametrize("source", packages, indirect=True)


def test_objects_parts_and_deletions_are_migrated(source: Source, operator: Operator) -> None:
    name = f"{source.name}-plain"
    data = {key: key.encode() for key in ("dir/f", "dir-x", "gone", "mine", "ü &+%/x", "z")}
    source.s3.create_bucket(Bucket=name)
    for key, body in data.items():
        source.s3.put_object(Bucket=name, Key=key, Body=body, Metadata={"n": "1"}, ChecksumAlgorithm="SHA256")
    parts = {1: os.urandom(5 * MIB + 10), 2: os.urandom(5 * MIB + 700), 3: bytes(100)}
    data["parts"] = upload_parts(source.s3, name, "parts", parts, ChecksumAlgorithm="CRC32")
    operator.start(name, source.name, paused=True)
    assert operator.keys(name) == sorted(data)
    for key in ("dir", "/z", "dir/absent"):
        with pytest.raises(ClientError, match="NoSuchKey"):
            operator.read(name, key)
    operator.s3.put_bucket_versioning(Bucket=name, VersioningConfiguration={"Status": "Enabled"})
    assert (operator.keys(name), operator.read(name, "z")) == (sorted(data), b"z")
    data["mine"] = b"written locally"
    operator.s3.put_object(Bucket=name, Key="mine", Body=data["mine"])
    assert operator.next_pass(name)["failures"] == []
    assert operator.verify(name) == []
    source.s3.delete_object(Bucket=name, Key="gone")
    del data["gone"]
    operator.finish(name)
    assert {key: operator.read(name, key) for key in operator.keys(name)} == data
    assert (
        operator.s3.head_object(Bucket=name, Key="parts")["ETag"]
        == source.s3.head_object(Bucket=name, Key="parts")["ETag"]
    )


@only(GARAGE)
def test_a_remote_with_another_region_is_rejected_with_the_right_one(source: Source, operator: Operator) -> None:
    with pytest.raises(RequestRefused, match="--region garage"):
        operator.add_remote("wrong-region", source.url, stores.KEYS)


@only(*SEAWEEDFS)
def test_delete_markers_and_versions_across_pages_keep_their_order(source: Source, operator: Operator) -> None:
    name = f"{source.name}-versions"
    source.s3.create_bucket(Bucket=name)
    source.s3.put_bucket_versioning(Bucket=name, VersioningConfiguration={"Status": "Enabled"})
    source.s3.put_object(Bucket=name, Key="deleted", Body=b"deleted")
    source.s3.delete_object(Bucket=name, Key="deleted")
    with ThreadPoolExecutor(8) as pool:
        list(pool.map(lambda number: source.s3.put_object(Bucket=name, Key=f"k{number:03}", Body=b""), range(993)))
    for number in range(10):
        source.s3.put_object(Bucket=name, Key="z", Body=b"%d" % number)
    operator.start(name, source.name, paused=True)
    assert (operator.next_pass(name)["failures"], operator.verify(name)) == ([], [])
    operator.finish(name)
    with pytest.raises(ClientError, match="NoSuchKey"):
        operator.read(name, "deleted")
    versions = operator.s3.list_object_versions(Bucket=name, Prefix="z")["Versions"]
    assert [int(operator.read(name, "z", VersionId=each["VersionId"])) for each in versions] == [*range(10)][::-1]
    assert len(operator.keys(name)) == 994


@only(*SEAWEEDFS)
def test_locks_and_tags_are_migrated(source: Source, operator: Operator) -> None:
    name, until = f"{source.name}-locks", datetime.now(UTC).replace(microsecond=0) + timedelta(days=1)
    lock = {"ObjectLockMode": "COMPLIANCE", "ObjectLockRetainUntilDate": until, "ObjectLockLegalHoldStatus": "ON"}
    source.s3.create_bucket(Bucket=name, ObjectLockEnabledForBucket=True)
    source.s3.put_object(Bucket=name, Key="locked", Body=b"locked", Tagging="a=b", **lock)
    source.s3.put_object(Bucket=name, Key="free", Body=b"free")
    operator.start(name, source.name, paused=True)
    assert (operator.next_pass(name)["failures"], operator.verify(name)) == ([], [])
    operator.finish(name)
    head = operator.s3.head_object(Bucket=name, Key="locked")
    assert {field: head[field] for field in lock} == lock
    assert operator.s3.get_object_tagging(Bucket=name, Key="locked")["TagSet"] == [{"Key": "a", "Value": "b"}]
