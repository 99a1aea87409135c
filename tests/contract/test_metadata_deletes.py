"""Many deletes in one transaction come to what they would come to one by one."""

from collections.abc import Callable

import pytest

from app.core.errors import Conflict, Missing, S3Error
from app.core.model import NULL_VERSION_REF, Task, Usage, Version, Versioning, VersionRef
from app.core.s3.versions import version_ref_of
from app.ports.metadata import EVENT_QUEUE, AbortUpload, DeleteCurrent, DeleteVersion, MetadataStore
from tests.support.metadata_values import BUCKET, chunked, drain, entry, inline, marker, new_id, part, upload
from tests.support.version_stacks import switch

KEYS = [b"%02d" % number for number in range(12)]


def locked(found: Version | None) -> None:
    raise S3Error("AccessDenied")


def announcer(version: Version) -> dict[str, list[Task]]:
    return {EVENT_QUEUE: [Task(version.key, 0, b"")]}


def test_current_versions_are_deleted_unless_rejected(store: MetadataStore) -> None:
    for key in KEYS:
        store.commit(inline(key) if key < b"06" else chunked(key, entry(key.decode())))
    several = [DeleteCurrent(marker(key), announce=announcer) for key in KEYS]
    several[3] = several[3]._replace(check=locked)
    several[7] = several[7]._replace(replaced_check=locked)
    refusals = store.delete_many(BUCKET, several)
    assert [at for at, refusal in enumerate(refusals) if refusal is not None] == [3, 7]
    assert isinstance(refusals[3], S3Error)
    assert [one.key for one in store.currents_scan(BUCKET, b"", True, None, 100)] == [b"03", b"07"]
    assert store.bucket_usage(BUCKET) == store.bucket_recount(BUCKET) == Usage(2, 104, 0)
    assert [task.task_id for task in store.tasks_due(EVENT_QUEUE, 0, 100)] == [
        k for k in KEYS if k not in (b"03", b"07")
    ]
    drain(store)
    assert store.gc_counts().chunks == store.gc_counts().chunk_references == 1


def test_a_key_named_twice_is_found_as_the_first_left_it(store: MetadataStore) -> None:
    store.commit(inline(b"k"))
    seen: list[Version | None] = []
    twice = [DeleteCurrent(marker(b"k"), seen.append), DeleteCurrent(marker(b"k"), seen.append)]
    assert store.delete_many(BUCKET, twice) == [None, None]
    assert seen[-1] is None
    assert seen[0] is not None


@pytest.mark.parametrize("versioning", [Versioning.ENABLED, Versioning.SUSPENDED])
def test_batch_delete_leaves_same_versions_as_single_deletes(store: MetadataStore, versioning: Versioning) -> None:
    def stacked(prefix: bytes) -> list[tuple[bytes, VersionRef]]:
        """An object with a null version, two more and perhaps a marker."""
        placed = []
        for key in KEYS[:6]:
            for number in range(3):
                ask = inline(prefix + key, b"%d" % number)
                made = store.commit(ask._replace(version=ask.version._replace(version_id=new_id())))
                placed.append((made.key, version_ref_of(made)))
            if key > b"03":
                store.delete_current(BUCKET, prefix + key, marker(prefix + key))
        return placed

    def left(prefix: bytes) -> list[tuple[bytes, int, bool, int]]:
        found = store.versions_scan(BUCKET, prefix, None, prefix + b"~", 1_000)
        return [(one.key[1:], one.seq, one.delete_marker, one.size) for one in found]

    for prefix in (b"a", b"b"):
        store.commit(inline(prefix + b"00"))
    switch(store, Versioning.ENABLED)
    one_by_one, together = stacked(b"a"), stacked(b"b")
    switch(store, versioning)
    chosen: Callable[[int], bool] = lambda at: at % 3 != 1  # noqa: E731
    for at, (key, place) in enumerate(one_by_one):
        if chosen(at):
            store.delete_version(BUCKET, key, place)
    store.delete_version(BUCKET, b"a00", NULL_VERSION_REF)
    for key in KEYS[:3]:
        store.delete_current(BUCKET, b"a" + key, marker(b"a" + key))
    refusals = store.delete_many(
        BUCKET,
        [
            *(DeleteVersion(key, place) for at, (key, place) in enumerate(together) if chosen(at)),
            DeleteVersion(b"b00", NULL_VERSION_REF),
            *(DeleteCurrent(marker(b"b" + key)) for key in KEYS[:3]),
        ],
    )
    assert set(refusals) == {None}
    assert left(b"a") == left(b"b")
    assert store.bucket_usage(BUCKET) == store.bucket_recount(BUCKET)


def test_a_version_that_has_to_be_noncurrent_stays_where_it_is_not(enabled: MetadataStore) -> None:
    made = enabled.commit(inline(b"k"))
    (refusal,) = enabled.delete_many(BUCKET, [DeleteVersion(b"k", version_ref_of(made), noncurrent=True)])
    assert isinstance(refusal, Conflict)
    assert enabled.current(BUCKET, b"k") == made


def test_uploads_end_together(store: MetadataStore) -> None:
    begun = [upload(key) for key in KEYS]
    for one in begun:
        store.upload_create(one)
        store.part_commit(part(one.upload_id, 1))
    refusals = store.delete_many(BUCKET, [AbortUpload(one.upload_id) for one in (*begun, begun[0])])
    assert refusals[:-1] == [None] * len(begun)
    assert isinstance(refusals[-1], Missing)
    assert store.uploads_scan(BUCKET, b"", b"", None, 10) == []
    assert store.bucket_usage(BUCKET).part_bytes == 0


def test_each_delete_in_deleted_bucket_reports_missing(store: MetadataStore) -> None:
    refusals = store.delete_many(
        new_id(), [DeleteCurrent(marker(b"k", new_id())), DeleteVersion(b"k", NULL_VERSION_REF)]
    )
    assert [type(refusal) for refusal in refusals] == [Missing, Missing]
    assert store.delete_many(BUCKET, []) == []
