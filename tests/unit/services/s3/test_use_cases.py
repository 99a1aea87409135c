"""The use cases over the real metadata store and the memory chunk store, in one process, without a wire."""

import hashlib
from unittest.mock import Mock

import gevent
import pytest

from app.core import limits
from app.core.checksums import NOTHING_DECLARED, DeclaredChecksums
from app.core.errors import S3Error, Unavailable
from app.core.s3.headers import NO_WRITE_OPTIONS
from app.core.s3.inheritance import PUT
from app.core.s3.listing import ListingQuery
from app.core.s3.multipart import RequestedPart
from app.services.context import Caller, ObjectRef, UploadBody
from app.services.fsck import ConsistencyCheck
from app.services.s3.buckets import NewBucket
from app.services.s3.copy import CopyRequest
from app.services.s3.multipart import UploadTarget
from app.services.s3.objects import DeleteRequest, Publication, ReadSelection
from tests.support.in_process_server import MIB, OTHER, BytesBody, InProcessServer, noise
from tests.support.uploads import upload

SIZES = [0, 1, 5, 16 * 1024, 16 * 1024 + 1, 70_000, MIB, 8 * MIB - 1, 8 * MIB, 8 * MIB + 1, 20 * MIB + 3]


@pytest.mark.parametrize("size", SIZES)
def test_object_round_trips_with_md5_as_etag(zapfs: InProcessServer, size: int) -> None:
    data = noise(size)
    assert zapfs.put(b"key", data) == hashlib.md5(data).hexdigest()
    assert zapfs.get(b"key") == data
    zapfs.check()


@pytest.mark.parametrize("span", [(0, 1), (8 * MIB - 1, 2), (5, 16 * MIB), (20 * MIB, 3), (65_535, 2)])
def test_a_span_is_the_same_slice_of_the_object(zapfs: InProcessServer, span: tuple[int, int]) -> None:
    data = noise(20 * MIB + 3)
    zapfs.put(b"key", data)
    assert zapfs.get(b"key", span) == data[span[0] : span[0] + span[1]]


def test_equal_chunks_are_stored_once_and_leave_with_the_last_reference(zapfs: InProcessServer) -> None:
    data = noise(20 * MIB)
    zapfs.put(b"one", data)
    zapfs.put(b"two", data)
    zapfs.put(b"three", data[: 8 * MIB])
    assert zapfs.blob_count() == 3
    zapfs.delete(b"one")
    zapfs.delete(b"two")
    zapfs.gc.run()
    zapfs.later(400)
    zapfs.gc.run()
    assert zapfs.blob_count() == 1
    assert zapfs.get(b"three") == data[: 8 * MIB]
    zapfs.check()


def test_an_object_of_equal_chunks_refers_to_one_blob(zapfs: InProcessServer) -> None:
    zapfs.put(b"zeros", bytes(33 * MIB))
    assert zapfs.blob_count() == 2
    assert zapfs.get(b"zeros") == bytes(33 * MIB)


def test_a_blob_waits_for_its_grace_unless_in_a_hurry(zapfs: InProcessServer) -> None:
    zapfs.put(b"key", noise(MIB))
    zapfs.delete(b"key")
    zapfs.later(10)
    assert zapfs.gc.run().blobs_removed == 0
    zapfs.later(10)
    assert zapfs.gc.run(hurry=True).blobs_removed == 1


def test_a_read_under_way_keeps_its_blobs(zapfs: InProcessServer) -> None:
    data = noise(20 * MIB)
    zapfs.put(b"key", data)
    read = zapfs.objects.get(zapfs.call(), ObjectRef("bucket", b"key"), ReadSelection())
    zapfs.later(1)
    zapfs.delete(b"key")
    zapfs.gc.run()
    zapfs.later(4000)
    assert zapfs.gc.run(hurry=True).blobs_removed == 0
    assert read.pieces is not None
    assert b"".join(bytes(piece) for piece in read.pieces) == data  # type: ignore[arg-type]
    read.pieces.close()
    assert zapfs.gc.run().blobs_removed == 3


@pytest.mark.parametrize("size", [100, MIB, 20 * MIB])
def test_a_client_that_disconnects_leaves_no_version_and_no_blob(zapfs: InProcessServer, size: int) -> None:
    data = noise(size)
    with pytest.raises(S3Error, match="IncompleteBody"):
        zapfs.objects.put(
            zapfs.call(),
            ObjectRef("bucket", b"key"),
            NO_WRITE_OPTIONS,
            UploadBody(BytesBody(data, size - 1), NOTHING_DECLARED),
        )
    with pytest.raises(S3Error, match="NoSuchKey"):
        zapfs.get(b"key")
    zapfs.gc.run()
    zapfs.later(400)
    zapfs.gc.run()
    assert zapfs.blob_count() == 0
    counts = zapfs.store.gc_counts()
    assert (counts.intents, counts.outbox, counts.chunks, counts.chunk_references) == (0, 0, 0, 0)


@pytest.mark.parametrize("size", [100, MIB, 20 * MIB])
def test_a_wrong_digest_stores_nothing(zapfs: InProcessServer, size: int) -> None:
    with pytest.raises(S3Error, match="BadDigest"):
        zapfs.put(b"key", noise(size), DeclaredChecksums(content_md5=bytes(16)))
    with pytest.raises(S3Error, match="NoSuchKey"):
        zapfs.get(b"key")
    zapfs.gc.run()
    zapfs.later(400)
    zapfs.gc.run()
    assert zapfs.blob_count() == 0


def test_a_deduplicated_chunk_that_is_collected_meanwhile_is_uploaded_after_all(zapfs: InProcessServer) -> None:
    data = noise(MIB)
    zapfs.put(b"old", data)
    bucket, old = zapfs.objects.find(zapfs.call(), ObjectRef("bucket", b"old"), "s3:GetObject")
    with zapfs.blobs.write(zapfs.call(), BytesBody(data), {"MD5"}) as intake:
        zapfs.delete(b"old")
        zapfs.gc.run()
        zapfs.later(400)
        zapfs.gc.run()
        assert zapfs.blob_count() == 0
        version = old._replace(key=b"new", ref_id=intake.ref_id)
        zapfs.objects.commit(zapfs.call(), bucket, intake, version, Publication(PUT))
    assert zapfs.get(b"new") == data
    zapfs.check()


@pytest.mark.parametrize("size", [5, MIB, 20 * MIB])
def test_a_copy_moves_no_byte_and_outlives_its_source(zapfs: InProcessServer, size: int) -> None:
    data = noise(size)
    etag = zapfs.put(b"source", data)
    before = zapfs.blob_count()
    copy = CopyRequest(ObjectRef("bucket", b"source"), ReadSelection(), ObjectRef("bucket", b"copy"))
    assert zapfs.copying.copy(zapfs.call(), copy).version.etag == etag
    assert zapfs.blob_count() == before
    zapfs.delete(b"source")
    zapfs.gc.run()
    zapfs.later(400)
    zapfs.gc.run()
    assert zapfs.get(b"copy") == data
    zapfs.check()


def test_a_copy_with_a_new_checksum_reads_the_source(zapfs: InProcessServer) -> None:
    data = noise(20 * MIB)
    zapfs.put(b"source", data)
    copy = CopyRequest(
        ObjectRef("bucket", b"source"), ReadSelection(), ObjectRef("bucket", b"copy"), algorithm="SHA256"
    )
    checksum = zapfs.copying.copy(zapfs.call(), copy).version.checksum
    assert checksum is not None
    assert checksum.algorithm == "SHA256"
    assert zapfs.get(b"copy") == data


def test_a_copy_onto_itself_needs_a_change(zapfs: InProcessServer) -> None:
    zapfs.put(b"key", b"data")
    copy = CopyRequest(ObjectRef("bucket", b"key"), ReadSelection(), ObjectRef("bucket", b"key"))
    with pytest.raises(S3Error, match="InvalidRequest"):
        zapfs.copying.copy(zapfs.call(), copy)


def test_a_multipart_object_is_its_parts_in_order_and_copies_like_any_other(zapfs: InProcessServer) -> None:
    parts = [noise(5 * MIB, 1), noise(9 * MIB, 2), noise(100, 3)]
    target, requested = upload(zapfs, b"big", parts)
    version = zapfs.multipart.complete(zapfs.call(), target, requested, None).version
    digests = b"".join(hashlib.md5(part).digest() for part in parts)
    assert version.etag == f"{hashlib.md5(digests).hexdigest()}-3"
    whole = b"".join(parts)
    assert zapfs.get(b"big") == whole
    assert zapfs.get(b"big", (5 * MIB - 1, 9 * MIB + 5)) == whole[5 * MIB - 1 : 14 * MIB + 4]
    copy = CopyRequest(ObjectRef("bucket", b"big"), ReadSelection(), ObjectRef("bucket", b"copy"))
    zapfs.copying.copy(zapfs.call(), copy)
    zapfs.delete(b"big")
    zapfs.gc.run()
    zapfs.later(400)
    zapfs.gc.run()
    assert zapfs.get(b"copy") == whole
    zapfs.check()


def test_retried_completion_returns_same_result_and_abort_is_rejected(zapfs: InProcessServer) -> None:
    target, requested = upload(zapfs, b"big", [noise(5 * MIB), b"end"])
    first = zapfs.multipart.complete(zapfs.call(), target, requested, None)
    assert zapfs.multipart.complete(zapfs.call(), target, requested, None) == first
    with pytest.raises(S3Error, match="NoSuchUpload"):
        zapfs.multipart.complete(zapfs.call(), target, requested[:1], None)
    with pytest.raises(S3Error, match="NoSuchUpload"):
        zapfs.multipart.abort(zapfs.call(), target)


def test_retried_completion_is_not_acknowledged_while_commits_fail(zapfs: InProcessServer, monkeypatch) -> None:
    target, requested = upload(zapfs, b"key", [b"only"])
    zapfs.multipart.complete(zapfs.call(), target, requested, None)
    monkeypatch.setattr(zapfs.store._database, "change", Mock(side_effect=Unavailable("the log is not flushed")))
    with pytest.raises(Unavailable):
        zapfs.multipart.complete(zapfs.call(), target, requested, None)


def test_a_replaced_part_an_unused_part_and_an_aborted_upload_free_their_blobs(zapfs: InProcessServer) -> None:
    target, requested = upload(zapfs, b"big", [noise(5 * MIB, 1), noise(5 * MIB, 2), noise(5 * MIB, 3)])
    again = zapfs.multipart.upload_part(
        zapfs.call(), target, 1, UploadBody(BytesBody(noise(6 * MIB, 4)), NOTHING_DECLARED)
    ).part
    zapfs.multipart.complete(zapfs.call(), target, [RequestedPart(1, again.etag), requested[1]], None)
    aborted, _ = upload(zapfs, b"other", [noise(5 * MIB, 9)])
    zapfs.multipart.abort(zapfs.call(), aborted)
    for _ in range(2):
        zapfs.gc.run()
        zapfs.later(400)
    assert zapfs.blob_count() == 2
    assert zapfs.get(b"big") == noise(6 * MIB, 4) + noise(5 * MIB, 2)
    zapfs.check()


def test_a_part_copied_from_a_span_is_that_span(zapfs: InProcessServer) -> None:
    data = noise(20 * MIB)
    zapfs.put(b"source", data)
    target, _ = upload(zapfs, b"big", [])
    selection = ReadSelection(span=lambda size: (3, 9 * MIB))
    (part, _), _ = zapfs.multipart.copy_part(zapfs.call(), target, 1, ObjectRef("bucket", b"source"), selection)
    zapfs.multipart.complete(zapfs.call(), target, [RequestedPart(1, part.etag)], None)
    assert zapfs.get(b"big") == data[3 : 3 + 9 * MIB]


def test_uploads_of_one_key_are_listed_over_several_pages(zapfs: InProcessServer) -> None:
    made = [zapfs.multipart.create(zapfs.call(), ObjectRef("bucket", b"k"), NO_WRITE_OPTIONS, "", "") for _ in range(5)]
    other = zapfs.multipart.create(zapfs.call(), ObjectRef("bucket", b"l"), NO_WRITE_OPTIONS, "", "")
    first = zapfs.listing.uploads(zapfs.call(), "bucket", "", ListingQuery(keys_max=3))
    assert [each.upload_id for each in first.items] == [each.upload_id for each in made[:3]]
    assert first.is_truncated
    query = ListingQuery(after=b"k", keys_max=10)
    rest = zapfs.listing.uploads(zapfs.call(), "bucket", "", query, first.items[-1].upload_id)
    assert [each.upload_id for each in rest.items] == [each.upload_id for each in [*made[3:], other]]


def test_an_upload_belongs_to_its_key(zapfs: InProcessServer) -> None:
    target, _ = upload(zapfs, b"key", [])
    elsewhere = UploadTarget(ObjectRef("bucket", b"other"), target.upload_id)
    for wrong in (elsewhere, UploadTarget(ObjectRef("bucket", b"key"), "x" * 32), UploadTarget(target.object, "")):
        with pytest.raises(S3Error, match="NoSuchUpload"):
            zapfs.multipart.find(zapfs.call(), wrong, "s3:AbortMultipartUpload")


def test_only_the_owner_and_root_may_use_a_bucket(zapfs: InProcessServer) -> None:
    zapfs.put(b"key", b"data")
    with pytest.raises(S3Error, match="AccessDenied"):
        zapfs.objects.get(zapfs.call(OTHER), ObjectRef("bucket", b"key"), ReadSelection())
    root = Caller("000000000000", "c" * 64, "root", "RK", root=True)
    assert zapfs.objects.head(zapfs.call(root), ObjectRef("bucket", b"key"), ReadSelection()).version.size == 4
    with pytest.raises(S3Error, match="BucketAlreadyExists"):
        zapfs.buckets.create(zapfs.call(OTHER), "bucket", NewBucket())
    with pytest.raises(S3Error, match="BucketAlreadyOwnedByYou"):
        zapfs.buckets.create(zapfs.call(), "bucket", NewBucket())


def test_an_account_has_a_limit_of_buckets(zapfs: InProcessServer, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "BUCKETS_PER_ACCOUNT_MAX", 2)
    zapfs.buckets.create(zapfs.call(), "second", NewBucket())
    with pytest.raises(S3Error, match="TooManyBuckets"):
        zapfs.buckets.create(zapfs.call(), "third", NewBucket())
    with pytest.raises(S3Error, match="BucketAlreadyOwnedByYou"):
        zapfs.buckets.create(zapfs.call(), "second", NewBucket())
    zapfs.buckets.create(zapfs.call(OTHER), "third", NewBucket())
    zapfs.buckets.delete(zapfs.call(), "second")
    zapfs.buckets.create(zapfs.call(), "fourth", NewBucket())


def test_batch_delete_returns_results_in_order(zapfs: InProcessServer) -> None:
    keys = [b"k%03d" % number for number in range(200)]
    for key in keys[::2]:
        zapfs.put(key, b"x")

    def refuse(version: object) -> None:
        raise S3Error("PreconditionFailed")

    wishes = [DeleteRequest(ObjectRef("bucket", key), refuse if key == b"k100" else None) for key in keys]
    done = zapfs.deleting.delete_many(zapfs.call(), wishes)
    assert [each.target.key for each in done] == keys
    assert [each.target.key for each in done if each.error] == [b"k100"]
    assert [v.key for v in zapfs.listing.objects(zapfs.call(), "bucket", "", ListingQuery()).items] == [b"k100"]


@pytest.mark.system
def test_uploads_beyond_the_buffer_budget_wait_and_finish(zapfs: InProcessServer) -> None:
    bodies = [noise(17 * MIB, seed) for seed in range(8)]
    gevent.joinall(
        [gevent.spawn(zapfs.put, b"k%d" % number, body) for number, body in enumerate(bodies)], raise_error=True
    )
    for number, body in enumerate(bodies):
        assert zapfs.get(b"k%d" % number) == body


def test_a_check_names_a_lost_chunk_and_the_object_it_takes_along(zapfs: InProcessServer) -> None:
    zapfs.put(b"lost", noise(MIB, 1))
    zapfs.put(b"fine", noise(MIB, 2))
    lost = next(iter(zapfs.store.chunks_walk(b"", 10)))
    zapfs.chunks.delete(lost.blob_id)
    report = ConsistencyCheck(zapfs.store, zapfs.chunks, zapfs.sources, lambda line: None).run()
    assert report.unreadable == 1
    assert {finding.kind for finding in report.findings} == {"missing"}


def test_busy_store_for_one_key_does_not_fail_other_keys(zapfs: InProcessServer) -> None:
    zapfs.put(b"a", b"x")
    zapfs.put(b"b", b"x")

    def busy(version: object) -> None:
        raise Unavailable("busy")

    wishes = [DeleteRequest(ObjectRef("bucket", b"a"), busy), DeleteRequest(ObjectRef("bucket", b"b"))]
    first, second = zapfs.deleting.delete_many(zapfs.call(), wishes)
    assert first.error is not None
    assert (first.error.code, second.error) == ("ServiceUnavailable", None)
