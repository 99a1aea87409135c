"""Operations that share a source's chunks never replace a readable object with an unreadable one."""

from dataclasses import replace

import pytest

from app.core.errors import Corrupt, DataUnavailable, S3Error
from app.core.model import Versioning
from app.services.context import ObjectRef
from app.services.s3.copy import CopyRequest, RenameRequest
from app.services.s3.objects import ReadSelection
from tests.support.in_process_server import MIB, noise
from tests.support.job_server import SSE_S3

SHAPES = pytest.mark.parametrize(
    "data", [noise(100_000), noise(9 * MIB), [noise(5 * MIB), noise(100_000)]], ids=["chunk", "chunks", "parts"]
)


def copy(zapfs, source, key, **options):
    request = CopyRequest(ObjectRef("bucket", source), ReadSelection(), ObjectRef("bucket", key), **options)
    zapfs.zapfs.copying.copy(zapfs.call(), request)


def rename(zapfs, source, key):
    zapfs.zapfs.renaming.rename(zapfs.call(), RenameRequest(ObjectRef("bucket", key), source))


@SHAPES
@pytest.mark.parametrize("operation", [copy, rename])
def test_a_request_fails_and_keeps_the_destination(zapfs, operation, data):
    zapfs.put_damaged("damaged", data)
    zapfs.put("good")
    with pytest.raises((Corrupt, DataUnavailable)):
        operation(zapfs, b"damaged", b"good")
    assert zapfs.get("good") == b"good"


@SHAPES
@pytest.mark.parametrize("target", ["bucket", "other"])
@pytest.mark.parametrize("operation", ["copy", "move"])
def test_a_job_fails_the_key_and_keeps_the_destination(zapfs, operation, target, data):
    zapfs.put_damaged("from/key", data)
    zapfs.put("to/key", bucket=target)
    status = zapfs.run(operation, prefixes=("from/",), base="from/", to="to/", target_bucket=target, overwrite=True)
    assert status.counts == {"failed": 1}
    assert zapfs.get("to/key", target) == b"to/key"


@SHAPES
def test_a_restore_fails_the_key_and_keeps_its_object(zapfs, data):
    zapfs.put_damaged("key", data)
    zapfs.snapshot()
    zapfs.put("key")
    assert zapfs.run("restore", snapshot="before").counts == {"failed": 1}
    assert zapfs.get("key") == b"key"


def test_a_noncurrent_null_version_is_kept_while_versioning_is_suspended(zapfs):
    zapfs.put_damaged("damaged", noise(100_000))
    zapfs.put("good")
    zapfs.enable_versioning()
    zapfs.delete("good")
    zapfs.store.bucket_amend(zapfs.bucket().bucket_id, lambda bucket: replace(bucket, versioning=Versioning.SUSPENDED))
    with pytest.raises(DataUnavailable):
        copy(zapfs, b"damaged", b"good")


def test_nothing_is_read_for_a_free_key_a_change_of_metadata_or_a_failed_precondition(zapfs, monkeypatch):
    def refuse(_):
        raise S3Error("PreconditionFailed")

    zapfs.put("source", noise(100_000))
    monkeypatch.setattr(zapfs.zapfs.chunks, "open", lambda *_: pytest.fail("a chunk was read"))
    copy(zapfs, b"source", b"source", replaces_metadata=True)
    copy(zapfs, b"source", b"copy")
    rename(zapfs, b"copy", b"renamed")
    with pytest.raises(S3Error, match="PreconditionFailed"):
        copy(zapfs, b"source", b"renamed", check=refuse)
    assert zapfs.version("renamed").etag == zapfs.version("source").etag


def test_a_restore_replaces_an_equal_object_only_if_it_is_damaged(zapfs):
    data = noise(100_000)
    zapfs.put("key", data, SSE_S3)
    zapfs.snapshot()
    zapfs.put("key", data, SSE_S3)
    assert zapfs.run("restore", snapshot="before").counts == {"unchanged": 1}
    zapfs.lose_last_chunk(zapfs.version("key"))
    assert zapfs.run("restore", snapshot="before").counts == {"restored": 1}
    assert zapfs.get("key") == data
