"""Versions through the use cases: stacks, delete markers, null versions, locks, copies and uploads of them."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from app.core.checksums import NOTHING_DECLARED
from app.core.errors import S3Error
from app.core.model import NULL_VERSION_REF, Attributes, ObjectLock, Version, Versioning, VersionRef
from app.core.s3.acl import AclRequest
from app.core.s3.headers import NO_WRITE_OPTIONS, WriteOptions
from app.core.s3.listing import ListingQuery
from app.core.s3.multipart import RequestedPart
from app.core.s3.versions import parse_version_id, version_ref_of, version_text
from app.services.auth.acls import AclResolver, ObjectAcls
from app.services.auth.authentication import AccountDirectory
from app.services.context import ObjectRef, UploadBody
from app.services.s3.buckets import NewBucket
from app.services.s3.copy import CopyRequest, RenameRequest
from app.services.s3.multipart import UploadTarget
from app.services.s3.objects import DeleteRequest, DeleteResult, ReadSelection
from tests.support.in_process_server import MIB, BytesBody, noise
from tests.support.versioned_bucket import Versioned


@pytest.fixture
def zapfs(tmp_path: Path) -> Iterator[Versioned]:
    made = Versioned(tmp_path)
    yield made
    made.close()


def refusal(error: pytest.ExceptionInfo[S3Error]) -> tuple[str, dict[str, str]]:
    return error.value.code, error.value.headers


@pytest.mark.parametrize("size", [3, 70_000])
def test_every_version_keeps_its_bytes_under_its_own_id(zapfs: Versioned, size: int) -> None:
    bodies = [noise(size, seed) for seed in range(4)]
    places = zapfs.stack(b"k", *bodies)
    assert [zapfs.read(b"k", place) for place in places] == bodies
    assert zapfs.read(b"k") == bodies[-1]
    assert [parse_version_id(version_text(zapfs.head(b"k", place).version)) for place in places] == places
    zapfs.check()


@pytest.mark.parametrize(
    "text",
    [
        "",
        "abc",
        "NULL",
        "HPniJFCxqTsMuIH9KX8K8wEjNUgmABCD",
        "A" * 32,
        "_" * 32,
        "\u00fc" * 32,
        "a" * 1025,
        "a b",
        "a+/=",
    ],
)
def test_ids_of_other_stores_are_no_versions(text: str) -> None:
    with pytest.raises(S3Error) as caught:
        parse_version_id(text)
    assert caught.value.code == "InvalidArgument"


def test_a_list_under_a_delete_marker_is_neither_read_nor_changed(zapfs: Versioned) -> None:
    lists = ObjectAcls(zapfs.store, zapfs.guard, AclResolver(AccountDirectory(zapfs.accounts)))
    zapfs.put(b"k", b"x")
    marker = zapfs.delete(b"k").marker
    assert marker is not None
    hidden, named = ObjectRef("bucket", b"k"), ObjectRef("bucket", b"k", version_ref_of(marker))
    codes = []
    for target in (hidden, named):
        for deed in (lists.get, lambda call, target: lists.put(call, target, AclRequest)):
            with pytest.raises(S3Error) as caught:
                deed(zapfs.call(), target)
            assert caught.value.headers["x-amz-delete-marker"] == "true"
            codes.append(caught.value.code)
    assert codes == ["NoSuchKey", "MethodNotAllowed", "MethodNotAllowed", "MethodNotAllowed"]


def test_a_delete_puts_a_marker_on_top_and_removing_it_brings_the_object_back(zapfs: Versioned) -> None:
    (place,) = zapfs.stack(b"k", b"body")
    removal = zapfs.remove(b"k")
    assert removal.removed is None
    assert removal.marker is not None
    with pytest.raises(S3Error) as error:
        zapfs.read(b"k")
    marker = version_text(removal.marker)
    assert refusal(error) == ("NoSuchKey", {"x-amz-delete-marker": "true", "x-amz-version-id": marker})
    with pytest.raises(S3Error) as error:
        zapfs.head(b"k", version_ref_of(removal.marker))
    code, headers = refusal(error)
    assert (code, headers["Allow"], headers["x-amz-delete-marker"]) == ("MethodNotAllowed", "DELETE", "true")
    assert "Last-Modified" in headers
    assert zapfs.read(b"k", place) == b"body"
    undone = zapfs.remove(b"k", version_ref_of(removal.marker))
    assert undone.removed is not None
    assert undone.removed.delete_marker
    assert zapfs.read(b"k") == b"body"


def test_delete_of_missing_key_creates_marker(zapfs: Versioned) -> None:
    assert zapfs.remove(b"absent").marker is not None
    assert zapfs.listed() == [(b"absent", True, True)]


def test_an_absent_version_is_named_so_on_read_and_no_error_on_delete(zapfs: Versioned) -> None:
    (place,) = zapfs.stack(b"k", b"body")
    zapfs.remove(b"k", place)
    with pytest.raises(S3Error, match="NoSuchVersion"):
        zapfs.read(b"k", place)
    assert zapfs.remove(b"k", place) == DeleteResult(ObjectRef("bucket", b"k", place))
    with pytest.raises(S3Error, match="NoSuchVersion"):
        zapfs.read(b"k", NULL_VERSION_REF)


def test_suspended_bucket_overwrites_null_version_and_keeps_others(zapfs: Versioned) -> None:
    (old,) = zapfs.stack(b"k", b"old")
    zapfs.versioning(Versioning.SUSPENDED)
    for body in (b"one", b"two"):
        assert version_ref_of(zapfs.write(b"k", body)) == NULL_VERSION_REF
    assert zapfs.head(b"k").response_version_id == "null"
    assert zapfs.read(b"k", NULL_VERSION_REF) == b"two"
    assert zapfs.read(b"k", old) == b"old"
    assert zapfs.listed() == [(b"k", False, True), (b"k", False, False)]
    removal = zapfs.remove(b"k")
    assert removal.removed is not None
    assert removal.marker is not None
    assert version_ref_of(removal.marker) == NULL_VERSION_REF
    assert zapfs.listed() == [(b"k", True, True), (b"k", False, False)]
    zapfs.check()


def test_object_from_before_versioning_is_null_version(zapfs: Versioned) -> None:
    zapfs.buckets.create(zapfs.call(), "plain", NewBucket())
    target = ObjectRef("plain", b"k")
    stored = zapfs.objects.put(
        zapfs.call(), target, NO_WRITE_OPTIONS, UploadBody(BytesBody(b"first"), NOTHING_DECLARED)
    )
    assert stored.response_version_id == ""
    zapfs.buckets.set_versioning(zapfs.call(), "plain", "", Versioning.ENABLED)
    assert zapfs.objects.head(zapfs.call(), target, ReadSelection()).response_version_id == "null"
    stored = zapfs.objects.put(
        zapfs.call(), target, NO_WRITE_OPTIONS, UploadBody(BytesBody(b"second"), NOTHING_DECLARED)
    )
    assert len(stored.response_version_id) == 32
    first = zapfs.objects.head(zapfs.call(), target._replace(version=NULL_VERSION_REF), ReadSelection())
    assert first.version.size == 5


def test_versions_of_one_key_are_listed_over_pages_newest_first(zapfs: Versioned) -> None:
    places = zapfs.stack(b"k", *(b"%d" % number for number in range(7)))
    zapfs.stack(b"a", b"x")
    zapfs.stack(b"z", b"y")
    seen: list[VersionRef] = []
    latest: list[bool] = []
    after, marker = b"", ""
    while True:
        found = zapfs.listing.versions(zapfs.call(), "bucket", "", ListingQuery(after=after, keys_max=2), marker)
        seen += [version_ref_of(version) for version in found.page.items]
        latest += found.latest
        if found.page.last is None:
            break
        after, marker = found.page.last, version_text(found.page.items[-1])
    assert seen[1:8] == places[::-1]
    assert latest == [True, True, *[False] * 6, True]


def test_listing_resumes_after_deleted_version(zapfs: Versioned) -> None:
    places = zapfs.stack(b"k", b"1", b"2", b"3")
    marker = version_text(zapfs.head(b"k", places[1]).version)
    zapfs.remove(b"k", places[1])
    assert zapfs.listed(ListingQuery(after=b"k"), marker) == [(b"k", False, False)]
    assert zapfs.listed(ListingQuery(after=b"k")) == []
    assert zapfs.listed(ListingQuery(after=b"k"), "null") == []


def test_deep_stacks_fold_into_one_common_prefix(zapfs: Versioned) -> None:
    for key in (b"a/1", b"a/2", b"b"):
        zapfs.stack(key, *(b"%d" % number for number in range(15)))
    found = zapfs.listing.versions(zapfs.call(), "bucket", "", ListingQuery(delimiter=b"/", keys_max=3))
    assert found.page.prefixes == [b"a/"]
    assert [version.key for version in found.page.items] == [b"b", b"b"]


def test_a_key_that_follows_a_common_prefix_at_once_is_listed_from_its_newest_version(zapfs: Versioned) -> None:
    zapfs.stack(b"a/x", *(b"%d" % number for number in range(8)))
    newest = zapfs.stack(b"a0", *(b"%d" % number for number in range(100)))[-1]
    found = zapfs.listing.versions(zapfs.call(), "bucket", "", ListingQuery(delimiter=b"/"))
    assert version_ref_of(found.page.items[0]) == newest
    assert len(found.page.items) == 100


def locked(mode: str = "GOVERNANCE", hold: bool = False) -> WriteOptions:
    return WriteOptions(Attributes(), None, ObjectLock(mode, 1_800_000_100_000 if mode else 0, hold))


def lock_server(zapfs: Versioned) -> None:
    """A second bucket, whose versions may be locked, takes the first one's name in what follows."""
    zapfs.buckets.delete(zapfs.call(), "bucket")
    zapfs.buckets.create(zapfs.call(), "bucket", NewBucket(object_lock=True))


def test_locked_version_is_deletable_only_after_expiry_or_governance_bypass(zapfs: Versioned) -> None:
    lock_server(zapfs)
    governed = version_ref_of(zapfs.write(b"k", b"1", locked()))
    fixed = version_ref_of(zapfs.write(b"k", b"2", locked("COMPLIANCE")))
    held = version_ref_of(zapfs.write(b"k", b"3", locked("", hold=True)))
    for place in (governed, fixed, held):
        with pytest.raises(S3Error, match="AccessDenied"):
            zapfs.remove(b"k", place)
    for place in (fixed, held):
        with pytest.raises(S3Error, match="AccessDenied"):
            zapfs.remove(b"k", place, bypass=True)
    assert zapfs.remove(b"k", governed, bypass=True).removed is not None
    assert zapfs.remove(b"k").marker is not None  # a marker hides a locked version and takes nothing away
    zapfs.later(1_000)
    assert zapfs.remove(b"k", fixed).removed is not None
    with pytest.raises(S3Error, match="AccessDenied"):
        zapfs.remove(b"k", held)


def test_one_locked_version_among_many_deletions_is_an_error_of_its_own(zapfs: Versioned) -> None:
    lock_server(zapfs)
    locked_place = version_ref_of(zapfs.write(b"k", b"1", locked()))
    free = version_ref_of(zapfs.write(b"k", b"2"))
    wishes = [DeleteRequest(ObjectRef("bucket", b"k", place)) for place in (locked_place, free)]
    refused, done = zapfs.deleting.delete_many(zapfs.call(), wishes)
    assert refused.error is not None
    assert (refused.error.code, done.error) == ("AccessDenied", None)


def test_a_locked_object_is_not_renamed(zapfs: Versioned) -> None:
    lock_server(zapfs)
    zapfs.write(b"k", b"1", locked())
    with pytest.raises(S3Error, match="AccessDenied"):
        zapfs.renaming.rename(zapfs.call(), RenameRequest(ObjectRef("bucket", b"new"), b"k"))


def test_versioning_of_a_bucket_with_locks_cannot_be_suspended(zapfs: Versioned) -> None:
    lock_server(zapfs)
    with pytest.raises(S3Error, match="InvalidBucketState"):
        zapfs.versioning(Versioning.SUSPENDED)


@pytest.mark.parametrize("size", [5, MIB])
def test_an_old_version_is_copied_onto_its_own_key(zapfs: Versioned, size: int) -> None:
    bodies = [noise(size, 1), noise(size, 2)]
    places = zapfs.stack(b"k", *bodies)
    source = ObjectRef("bucket", b"k", places[0])
    copied = zapfs.copying.copy(zapfs.call(), CopyRequest(source, ReadSelection(), ObjectRef("bucket", b"k")))
    assert zapfs.read(b"k") == bodies[0]
    assert parse_version_id(copied.source_version_id) == places[0]
    assert len(zapfs.listed()) == 3
    zapfs.check()


def test_a_delete_marker_is_no_source_of_a_copy(zapfs: Versioned) -> None:
    zapfs.stack(b"k", b"1")
    marker = zapfs.remove(b"k").marker
    assert marker is not None
    target = ObjectRef("bucket", b"new")
    named = CopyRequest(ObjectRef("bucket", b"k", version_ref_of(marker)), ReadSelection(), target)
    with pytest.raises(S3Error, match="InvalidRequest"):
        zapfs.copying.copy(zapfs.call(), named)
    request = CopyRequest(ObjectRef("bucket", b"k"), ReadSelection(), target)
    with pytest.raises(S3Error, match="NoSuchKey"):
        zapfs.copying.copy(zapfs.call(), request)


def test_a_copy_keeps_tags_or_replaces_them_and_names_its_own_storage_class(zapfs: Versioned) -> None:
    zapfs.write(b"k", b"1", WriteOptions(Attributes({}, {"a": "b"}, "STANDARD_IA", {"t": "1"})))
    kept = zapfs.copying.copy(
        zapfs.call(), CopyRequest(ObjectRef("bucket", b"k"), ReadSelection(), ObjectRef("bucket", b"c"))
    )
    assert kept.version.attributes.tags == {"t": "1"}
    assert kept.version.attributes.metadata == {"a": "b"}
    assert kept.version.attributes.storage_class == "STANDARD"
    wanted = WriteOptions(Attributes(tags={"t": "2"}))
    request = CopyRequest(
        ObjectRef("bucket", b"k"), ReadSelection(), ObjectRef("bucket", b"c"), wanted, replaces_tags=True
    )
    replaced = zapfs.copying.copy(zapfs.call(), request)
    assert replaced.version.attributes.tags == {"t": "2"}
    assert replaced.version.attributes.metadata == {"a": "b"}


def test_an_unknown_storage_class_is_refused(zapfs: Versioned) -> None:
    with pytest.raises(S3Error, match="InvalidStorageClass"):
        zapfs.write(b"k", b"1", WriteOptions(Attributes(storage_class="FAST")))


def uploaded(zapfs: Versioned, key: bytes, body: bytes) -> tuple[UploadTarget, list[RequestedPart]]:
    made = zapfs.multipart.create(zapfs.call(), ObjectRef("bucket", key), NO_WRITE_OPTIONS, "", "")
    target = UploadTarget(ObjectRef("bucket", key), made.upload_id.hex())
    part = zapfs.multipart.upload_part(zapfs.call(), target, 1, UploadBody(BytesBody(body), NOTHING_DECLARED)).part
    return target, [RequestedPart(1, part.etag)]


def test_completed_uploads_stack_like_any_other_write(zapfs: Versioned) -> None:
    zapfs.stack(b"k", b"old")
    target, requested = uploaded(zapfs, b"k", b"upload")
    stored = zapfs.multipart.complete(zapfs.call(), target, requested, None)
    assert stored.response_version_id == version_text(stored.version)
    assert zapfs.read(b"k") == b"upload"
    assert len(zapfs.listed()) == 2
    zapfs.check()


def test_a_retried_completion_finds_its_version_under_newer_ones_and_a_marker(zapfs: Versioned) -> None:
    target, requested = uploaded(zapfs, b"k", b"upload")
    first = zapfs.multipart.complete(zapfs.call(), target, requested, None)
    zapfs.stack(b"k", b"newer", b"newest")
    zapfs.remove(b"k")
    assert zapfs.multipart.complete(zapfs.call(), target, requested, None) == first


def test_a_part_is_copied_from_an_old_version(zapfs: Versioned) -> None:
    old, _ = zapfs.stack(b"k", b"old bytes", b"new bytes")
    made = zapfs.multipart.create(zapfs.call(), ObjectRef("bucket", b"m"), NO_WRITE_OPTIONS, "", "")
    target = UploadTarget(ObjectRef("bucket", b"m"), made.upload_id.hex())
    (part, _), read = zapfs.multipart.copy_part(
        zapfs.call(), target, 1, ObjectRef("bucket", b"k", old), ReadSelection()
    )
    assert parse_version_id(read.response_version_id) == old
    zapfs.multipart.complete(zapfs.call(), target, [RequestedPart(1, part.etag)], None)
    assert zapfs.read(b"m") == b"old bytes"


def test_a_bucket_with_a_delete_marker_is_not_empty(zapfs: Versioned) -> None:
    zapfs.remove(b"k")
    with pytest.raises(S3Error, match="BucketNotEmpty"):
        zapfs.buckets.delete(zapfs.call(), "bucket")


def test_a_condition_on_a_version_is_decided_on_that_version(zapfs: Versioned) -> None:
    first, second = zapfs.stack(b"k", b"1", b"22")

    def only_small(version: Version | None) -> None:
        if version is None or version.size > 1:
            raise S3Error("PreconditionFailed")

    with pytest.raises(S3Error, match="PreconditionFailed"):
        zapfs.deleting.delete(zapfs.call(), DeleteRequest(ObjectRef("bucket", b"k", second), only_small))
    assert (
        zapfs.deleting.delete(zapfs.call(), DeleteRequest(ObjectRef("bucket", b"k", first), only_small)).removed
        is not None
    )
