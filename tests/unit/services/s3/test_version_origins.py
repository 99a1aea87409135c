"""Versions of other stores, put with their ids, times, ETags and locks."""

import os
from collections.abc import Iterator
from pathlib import Path

import pytest

from app.core.checksums import NOTHING_DECLARED
from app.core.errors import PlaceTaken
from app.core.model import Attributes, Versioning, VersionOrigin, VersionRef
from app.core.s3.headers import WriteOptions
from app.services.context import ObjectRef, UploadBody
from app.services.s3.buckets import NewBucket
from tests.support.in_process_server import BytesBody, InProcessServer


@pytest.fixture
def zapfs(tmp_path: Path) -> Iterator[InProcessServer]:
    made = InProcessServer(tmp_path)
    made.buckets.create(made.call(), "bucket", NewBucket())
    made.buckets.set_versioning(made.call(), "bucket", "", Versioning.ENABLED)
    yield made
    made.close()


def place(env: InProcessServer, data: bytes, origin: VersionOrigin) -> str:
    options = WriteOptions(Attributes(metadata={"a": "b"}), origin=origin)
    body = UploadBody(BytesBody(data), NOTHING_DECLARED)
    return env.objects.put(env.call(), ObjectRef("bucket", b"k"), options, body).response_version_id


@pytest.mark.parametrize("size", [10, 300_000, 20_000_000])
def test_placed_version_keeps_attributes_of_its_origin(zapfs: InProcessServer, size: int) -> None:
    data = os.urandom(size)
    newer, older = VersionOrigin(b"n" * 16, 2 << 50, 9_000), VersionOrigin(b"o" * 16, 1 << 50, 5_000, "abc-7")
    place(zapfs, b"newer", newer)
    place(zapfs, data, older)
    bucket_id = zapfs.store.bucket_get("bucket").bucket_id
    assert zapfs.get(b"k") == b"newer"
    found = zapfs.store.version(bucket_id, b"k", VersionRef(older.seq, older.version_id))
    assert (found.modified_ms, found.etag, found.size) == (5_000, "abc-7", size)
    blobs = zapfs.blob_count()
    with pytest.raises(PlaceTaken):
        place(zapfs, os.urandom(size), older)
    assert zapfs.blob_count() <= blobs + 3  # what several chunks left is collected later
    zapfs.check()
