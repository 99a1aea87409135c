"""The order of a key's versions agrees with their times, whatever the clock of their writer says."""

import pytest

from app.core.model import Content, Part, Version, Versioning
from app.ports.metadata import Append, Commit, Completion, MetadataStore
from tests.support.metadata_values import BUCKET, marker, new_id, part, upload, version
from tests.support.version_stacks import K, announcer, fresh, put, stack, switch

AHEAD_MS = 60_000  # the writes of these helpers are dated 5 or 6


def dated(modified_ms: int) -> Commit:
    commit = fresh()
    return commit._replace(version=commit.version._replace(modified_ms=modified_ms))


def put_announced(store: MetadataStore) -> Version:
    return store.commit(fresh()._replace(announce=announcer(b"written ")))


def complete(store: MetadataStore) -> Version:
    begun = upload(K)
    store.upload_create(begun)
    only = part(begun.upload_id, 1)
    store.part_commit(only)
    return store.complete_upload(Completion(version(K, begun.upload_id, 4)._replace(version_id=new_id()), [only.part]))


def rename_onto(store: MetadataStore) -> Version:
    put(store, key=b"source")
    return store.commit(fresh()._replace(moved_from=(b"source", None)))


@pytest.mark.parametrize("versioning", Versioning)
@pytest.mark.parametrize("write", [put, put_announced, complete, rename_onto])
def test_write_is_not_older_than_its_predecessor(store, versioning, write):
    switch(store, versioning)
    store.commit(dated(AHEAD_MS))
    assert write(store).modified_ms == store.current(BUCKET, K).modified_ms == AHEAD_MS


def test_delete_markers_pass_the_time_on(enabled):
    enabled.commit(dated(AHEAD_MS))
    enabled.commit(fresh(key=b"target")._replace(moved_from=(K, None)))
    enabled.delete_current(BUCKET, K, marker(K))
    put(enabled)
    assert [(each.delete_marker, each.modified_ms) for each in stack(enabled)] == [
        (is_marker, AHEAD_MS) for is_marker in (False, True, True, False)
    ]


def test_append_does_not_make_an_object_older(store):
    store.commit(dated(AHEAD_MS))
    content = Content(new_id(), 1, b"x")
    added = Part(b"", 0, content.ref_id, 1, "p" * 32, 9, None)
    grown = store.append(Append(BUCKET, K, added, content, lambda old: old._replace(size=5, modified_ms=9)))
    assert grown.modified_ms == store.current(BUCKET, K).modified_ms == AHEAD_MS


def test_time_of_a_wrong_clock_is_not_passed_on(enabled):
    enabled.commit(dated(86_400_000))
    assert enabled.commit(dated(7)).modified_ms == 7


def test_version_of_another_store_keeps_its_time(enabled):
    newest = enabled.commit(dated(AHEAD_MS))
    commit = dated(7)
    enabled.commit(commit._replace(version=commit.version._replace(seq=newest.seq + 1), placed=True))
    assert enabled.current(BUCKET, K).modified_ms == 7
