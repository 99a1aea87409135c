"""RenameObject and appends through the use cases: nothing is moved, nothing is lost, nothing half done is seen."""

from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from unittest.mock import Mock

import pytest

from app.core.checksums import NOTHING_DECLARED
from app.core.errors import S3Error, Unavailable
from app.core.model import Attributes, Version
from app.core.s3.encryption import EncryptionRequest
from app.core.s3.headers import NO_WRITE_OPTIONS, WriteOptions
from app.core.s3.listing import ListingQuery
from app.services.context import ObjectRef, RequestFacts, UploadBody
from app.services.s3.buckets import NewBucket
from app.services.s3.copy import RenameRequest
from app.services.s3.objects import ReadSelection
from tests.support.identity.identities import refused, text
from tests.support.in_process_server import MIB, BytesBody, InProcessServer, noise
from tests.support.restarts import restarting_after
from tests.support.versioned_bucket import Versioned


@pytest.fixture
def zapfs(tmp_path: Path) -> Iterator[Versioned]:
    made = Versioned(tmp_path)
    yield made
    made.close()


@pytest.mark.parametrize("size", [0, 5, MIB, 20 * MIB])
def test_a_renamed_object_moves_no_byte_and_leaves_a_marker(zapfs: Versioned, size: int) -> None:
    body = noise(size)
    etag = zapfs.write(b"old", body).etag
    blobs = zapfs.blob_count()
    zapfs.renaming.rename(zapfs.call(), RenameRequest(ObjectRef("bucket", b"new"), b"old"))
    assert zapfs.head(b"new").version.etag == etag
    assert zapfs.read(b"new") == body
    assert zapfs.blob_count() == blobs
    assert (b"old", True, True) in zapfs.listed()
    zapfs.check()


def test_a_rename_in_a_bucket_without_versioning_leaves_nothing(zapfs: Versioned) -> None:
    zapfs.buckets.create(zapfs.call(), "plain", NewBucket())
    zapfs.objects.put(
        zapfs.call(), ObjectRef("plain", b"a"), NO_WRITE_OPTIONS, UploadBody(BytesBody(b"1"), NOTHING_DECLARED)
    )
    request = RenameRequest(ObjectRef("plain", b"b"), b"a", token="token-1")
    zapfs.renaming.rename(zapfs.call(), request)
    keys = [version.key for version in zapfs.listing.objects(zapfs.call(), "plain", "", ListingQuery()).items]
    assert keys == [b"b"]
    zapfs.renaming.rename(zapfs.call(), request)  # a client that lost the response
    with pytest.raises(S3Error, match="IdempotencyParameterMismatch"):
        zapfs.renaming.rename(zapfs.call(), request._replace(source_key=b"c"))
    with pytest.raises(S3Error, match="NoSuchKey"):
        zapfs.renaming.rename(zapfs.call(), request._replace(token="token-2"))


def grow(zapfs: InProcessServer, key: bytes, body: bytes, offset: int) -> Version:
    incoming = UploadBody(BytesBody(body), NOTHING_DECLARED)
    return zapfs.appends.append(zapfs.call(), ObjectRef("plain", key), NO_WRITE_OPTIONS, incoming, offset)


@pytest.mark.parametrize("sizes", [[0, 3, 4], [5, 20_000, 1], [MIB, MIB, 9 * MIB, 2]])
def test_append_extends_the_object(zapfs: Versioned, sizes: list[int]) -> None:
    zapfs.buckets.create(zapfs.call(), "plain", NewBucket())
    whole = b""
    etags = set()
    for seed, size in enumerate(sizes):
        added = noise(size, seed)
        version = grow(zapfs, b"log", added, len(whole))
        whole += added
        etags.add(version.etag)
        assert version.size == len(whole)
    assert len(etags) == len(sizes)
    read = zapfs.objects.get(zapfs.call(), ObjectRef("plain", b"log"), ReadSelection())
    assert read.pieces is not None
    assert b"".join(bytes(piece) for piece in read.pieces) == whole
    read.pieces.close()
    zapfs.check()


def test_an_append_anywhere_but_at_the_end_is_refused(zapfs: Versioned) -> None:
    zapfs.buckets.create(zapfs.call(), "plain", NewBucket())
    with pytest.raises(S3Error, match="InvalidWriteOffset"):
        grow(zapfs, b"log", b"x", 1)
    grow(zapfs, b"log", b"abc", 0)
    for offset in (0, 2, 4):
        with pytest.raises(S3Error, match="InvalidWriteOffset"):
            grow(zapfs, b"log", b"x", offset)


def test_an_object_of_a_bucket_with_versioning_does_not_grow(zapfs: Versioned) -> None:
    incoming = UploadBody(BytesBody(b"x"), NOTHING_DECLARED)
    with pytest.raises(S3Error, match="InvalidRequest"):
        zapfs.appends.append(zapfs.call(), ObjectRef("bucket", b"log"), NO_WRITE_OPTIONS, incoming, 0)


def test_append_during_rename_moves_with_object(zapfs: Versioned) -> None:
    zapfs.buckets.create(zapfs.call(), "plain", NewBucket())
    grow(zapfs, b"log", b"one", 0)
    grow(zapfs, b"log", b"two", 3)  # made of parts by now: one more part leaves their name as it is
    waiting = [b"three"]

    def append_meanwhile(_: Version | None) -> None:
        if waiting:
            grow(zapfs, b"log", waiting.pop(), 6)

    zapfs.renaming.rename(zapfs.call(), RenameRequest(ObjectRef("plain", b"kept"), b"log", append_meanwhile))
    read = zapfs.objects.get(zapfs.call(), ObjectRef("plain", b"kept"), ReadSelection())
    assert read.pieces is not None
    assert b"".join(bytes(piece) for piece in read.pieces) == b"onetwothree"
    read.pieces.close()
    zapfs.check()


@pytest.mark.parametrize("encryption", [None, EncryptionRequest({"x-amz-server-side-encryption": "AES256"})])
def test_tags_set_while_an_object_is_renamed_go_with_it(zapfs: Versioned, encryption: EncryptionRequest | None) -> None:
    written = zapfs.write(b"old", b"x", WriteOptions(encryption=encryption))
    waiting = [{"keep": "yes"}]

    def tag_meanwhile(_: Version | None) -> None:
        if waiting:
            tags = waiting.pop()
            zapfs.store.version_amend(
                written.bucket_id, b"old", None, lambda found: replace(found.attributes, tags=tags)
            )

    zapfs.renaming.rename(zapfs.call(), RenameRequest(ObjectRef("bucket", b"new"), b"old", tag_meanwhile))
    assert zapfs.head(b"new").version.attributes.tags == {"keep": "yes"}


def test_repeated_rename_does_not_move_new_object_at_source(zapfs: Versioned) -> None:
    request = RenameRequest(ObjectRef("bucket", b"new"), b"old", token="token-1")
    zapfs.write(b"old", b"first")
    zapfs.renaming.rename(zapfs.call(), request)
    zapfs.write(b"old", b"second")
    zapfs.renaming.rename(zapfs.call(), request)
    assert (zapfs.read(b"new"), zapfs.read(b"old")) == (b"first", b"second")


def test_repeated_rename_is_not_acknowledged_while_commits_fail(zapfs: Versioned, monkeypatch) -> None:
    request = RenameRequest(ObjectRef("bucket", b"new"), b"old", token="token-1")
    zapfs.write(b"old", b"first")
    zapfs.renaming.rename(zapfs.call(), request)
    monkeypatch.setattr(zapfs.store._database, "change", Mock(side_effect=Unavailable("the log is not flushed")))
    with pytest.raises(Unavailable):
        zapfs.renaming.rename(zapfs.call(), request)


def test_rename_is_authorized_by_the_attributes_of_its_result(zapfs: Versioned) -> None:
    kms = {"x-amz-server-side-encryption": "aws:kms"}
    zapfs.write(b"plain", b"1")
    zapfs.write(b"sealed", b"1", WriteOptions(encryption=EncryptionRequest(kms)))
    zapfs.write(b"tagged", b"1", WriteOptions(Attributes(tags={"a": "b"}), encryption=EncryptionRequest(kms)))
    denial = {"Effect": "Deny", "Principal": "*", "Resource": "arn:aws:s3:::bucket/vault/*"}
    unencrypted = {"StringNotEquals": {"s3:x-amz-server-side-encryption": "aws:kms"}}
    policy = text(
        {**denial, "Action": "s3:PutObject", "Condition": unencrypted}, {**denial, "Action": "s3:PutObjectTagging"}
    )
    bucket = zapfs.store.bucket_get("bucket")
    zapfs.store.bucket_amend(bucket.bucket_id, lambda _: replace(bucket, configs={"policy": policy.encode()}))

    def rename(key: bytes, headers: dict[str, str]) -> Version:
        call = zapfs.call()._replace(facts=RequestFacts(headers))
        return zapfs.renaming.rename(call, RenameRequest(ObjectRef("bucket", b"vault/" + key), key, token="t")).version

    assert refused(rename, b"plain", kms) == refused(rename, b"tagged", kms) == "AccessDenied"
    assert rename(b"sealed", {}).version_id == rename(b"sealed", {}).version_id


def test_repeated_rename_is_not_acknowledged_for_an_unconfirmed_result(zapfs: Versioned) -> None:
    request = RenameRequest(ObjectRef("bucket", b"new"), b"old", token="token-1")
    zapfs.write(b"old", b"first")
    zapfs.renaming.rename(zapfs.call(), request)
    with restarting_after(zapfs.store, "current"), pytest.raises(Unavailable, match="restarted"):
        zapfs.renaming.rename(zapfs.call(), request)
