"""The walk over all uploads, their marks and their expiry; and the count of a bucket's objects."""

import pytest

from app.core.errors import Missing
from app.core.model import Task, Versioning
from app.core.s3.incomplete_uploads import ACTIVE_UPLOADS
from app.ports.metadata import MetadataStore
from tests.support.metadata_values import BUCKET, inline, marker, part, upload
from tests.support.version_stacks import switch


def test_upload_expires_only_without_a_mark_and_with_the_same_parts(store: MetadataStore) -> None:
    first, second = sorted((upload(b"a"), upload(b"b")), key=lambda each: each.upload_id)
    store.upload_create(first)
    store.upload_create(second)
    (empty,) = store.uploads_walk(b"", 1)
    assert (empty.upload_id, empty.key, empty.parts, empty.used_ms) == (first.upload_id, first.key, 0, 3)
    for number in (1, 2):
        store.part_commit(part(first.upload_id, number))
    assert not store.upload_expire(empty)
    found, marked = store.uploads_walk(b"", 10)
    assert (found.parts, found.bytes) == (2, 8)

    mark = Task(second.upload_id + b"process", 5, b"")
    store.upload_mark(second.upload_id, mark)
    assert (store.upload_expire(found), store.upload_expire(marked)) == (True, False)
    assert store.uploads_walk(b"", 10) == [marked]
    assert store.bucket_usage(BUCKET).part_bytes == 0
    with pytest.raises(Missing):
        store.upload_mark(first.upload_id, Task(first.upload_id + b"process", 5, b""))

    assert store.tasks_due(ACTIVE_UPLOADS, 5, 10) == [mark]
    store.tasks_done(ACTIVE_UPLOADS, [mark.task_id])
    assert store.upload_expire(marked)


def test_objects_are_counted_in_windows_without_delete_markers(store: MetadataStore) -> None:
    switch(store, Versioning.ENABLED)
    for key in (b"a", b"a", b"b"):
        store.commit(inline(key))
        store.delete_current(BUCKET, key, marker(key))
    found, after = store.objects_count_step(BUCKET, None, 3)
    assert after is not None
    assert (found, store.objects_count_step(BUCKET, after, 4)) == (1, (2, None))
