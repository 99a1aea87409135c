"""The marks of buckets, the queue of changes and the writes of a follower, on every metadata store."""

from dataclasses import replace

import gevent
import pytest

from app.core.callbacks import do_nothing
from app.core.errors import Missing, ReadOnlySite
from app.core.model import Attributes, Usage, Versioning
from app.core.site_changes import MARK_CONFIG, QUEUE_PREFIX, RETIRED_MARK, UNKNOWN_MS, BucketMark, QueuedChange
from app.ports.sites import KeyWrite
from tests.support.metadata_values import BUCKET, FIRST_BUCKET, bucket, inline, marker
from tests.support.version_stacks import K, data_of, delete, fresh, put, remove, stack, switch

RECORDING = BucketMark("one", is_read_only=False, queue="q")
FOLLOWING = BucketMark("two", is_read_only=True, queue="q")
START = (-1, b"")


def mark_all(store, mark: BucketMark | None, *, is_source: bool = False) -> None:
    rows = store.sites()
    assert all(rows.mark_replace(seen, mark, is_source=is_source) for seen in rows.marks_other_than(mark))


def take_changes(store) -> list[tuple[bytes, tuple[int, ...]]]:
    rows = store.sites()
    changes = rows.changes("q", START, rows.newest_change_ms("q"), 100)
    store.tasks_done(QUEUE_PREFIX + "q", [change.change_id for change in changes])
    return sorted((change.key, change.seqs) for change in changes)


def copied(seq: int, data: bytes):
    commit = fresh(data)
    return commit.version._replace(seq=seq), commit.content


def test_a_bucket_without_a_mark_queues_nothing(store):
    put(store)
    delete(store)
    switch(store, Versioning.ENABLED)
    assert store.sites().queues() == set()


def test_only_the_first_mark_of_a_queue_asks_for_a_comparison(store):
    rows = store.sites()
    mark_all(store, RECORDING, is_source=True)
    mark_all(store, RECORDING._replace(stamp="other"), is_source=True)
    (change,) = rows.changes("q", START, UNKNOWN_MS, 10)
    assert change[1:] == (UNKNOWN_MS, BUCKET, b"", ())
    assert rows.queues() == {"q"}


def test_a_mark_that_has_changed_since_it_was_seen_is_not_replaced(store):
    rows = store.sites()
    (seen,) = rows.marks_other_than(RECORDING)
    mark_all(store, FOLLOWING)
    assert not rows.mark_replace(seen, RECORDING, is_source=True)
    assert rows.marks_other_than(FOLLOWING) == []


def test_every_change_of_a_key_is_queued_with_the_numbers_that_it_concerns(store):
    mark_all(store, RECORDING)
    put(store)
    assert take_changes(store) == [(K, (1,))]
    put(store)
    assert take_changes(store) == [(K, (2, 1))]
    delete(store)
    assert take_changes(store) == [(K, (2,))]
    switch(store, Versioning.ENABLED)
    version = put(store)
    delete(store)
    remove(store, version)
    assert take_changes(store) == [(b"", ()), (K, (1,)), (K, (1,)), (K, (2,))]


def test_concurrent_writes_are_each_queued_once(store):
    mark_all(store, RECORDING)
    keys = [b"%02d" % number for number in range(30)]
    gevent.joinall([gevent.spawn(put, store, b"data", key) for key in keys], raise_error=True)
    assert take_changes(store) == [(key, (1,)) for key in keys]


def test_every_change_of_a_bucket_is_queued_and_keeps_its_mark(store):
    mark_all(store, RECORDING)
    store.bucket_amend(BUCKET, lambda old: replace(old, configs={}))
    store.config_put(BUCKET, "metrics", "m", b"document", 10)
    assert store.sites().named_configs(BUCKET) == [("metrics", "m", b"document")]
    store.config_delete(BUCKET, "metrics", "m")
    store.bucket_delete(BUCKET)
    assert take_changes(store) == [(b"", ())] * 4
    assert store.sites().bucket(BUCKET) is None


def test_the_changes_of_all_shards_are_paged_by_time(store):
    rows = store.sites()
    store.bucket_create(bucket("first", FIRST_BUCKET))
    rows.changes_add("q", [QueuedChange(b"", made_ms, BUCKET, K, (made_ms,)) for made_ms in (1, 3, 4, 9)])
    rows.changes_add("q", [QueuedChange(b"", made_ms, FIRST_BUCKET, K, (made_ms,)) for made_ms in (2, 5)])
    first = rows.changes("q", START, 5, 3)
    second = rows.changes("q", (first[-1].made_ms, first[-1].change_id), 5, 3)
    assert [[change.made_ms for change in page] for page in (first, second)] == [[1, 2, 3], [4, 5]]
    assert (rows.newest_change_ms("q"), rows.newest_change_ms("other")) == (9, -1)
    assert rows.changes_skip("q", START, 4) is not None
    assert rows.changes_skip("q", START, 7) is None
    assert len(take_changes(store)) == 6
    assert rows.queues() == set()


def test_the_state_of_a_key_has_its_newest_version_and_the_absent_numbers(enabled):
    first, second, _, _ = (put(enabled, data) for data in (b"1", b"2", b"3", b"4"))
    remove(enabled, second)
    wanted = {(BUCKET, K): {first.seq, second.seq, 9}, (BUCKET, b"none"): {1}}
    state, empty = enabled.sites().key_states(wanted, with_data=True)
    assert [(version.seq, page.inline) for version, page in state.versions] == [(4, b"4"), (1, b"1")]
    assert state.absent == (2, 9)
    assert (empty.versions, empty.absent) == ((), (1,))


def test_a_read_only_mark_refuses_every_change(store):
    version = put(store)
    mark_all(store, FOLLOWING)
    for change in (
        lambda: put(store),
        lambda: delete(store),
        lambda: remove(store, version),
        lambda: switch(store, Versioning.ENABLED),
        lambda: store.config_put(BUCKET, "metrics", "m", b"document", 10),
        lambda: store.bucket_delete(BUCKET),
        lambda: store.sites().write(BUCKET, RECORDING, [KeyWrite(K, removed=[1])], do_nothing),
        lambda: store.sites().bucket_put(bucket(), None, RECORDING),
    ):
        with pytest.raises(ReadOnlySite):
            change()
    assert stack(store) == [version]


def test_a_follower_adds_amends_and_removes_versions_without_queueing_them(store):
    rows = store.sites()
    mark_all(store, FOLLOWING)
    added = [(marker(K)._replace(seq=5), None), copied(3, b"third"), copied(1, b"first")]
    rows.write(BUCKET, FOLLOWING, [KeyWrite(K, added)], do_nothing)
    with pytest.raises(Missing):
        store.current(BUCKET, K)
    tagged = stack(store)[1]._replace(attributes=Attributes(tags={"a": "b"}))
    removed = []
    rows.write(BUCKET, FOLLOWING, [KeyWrite(K, [copied(1, b"other")], [tagged], [4, 5])], removed.append)
    assert [version.seq for version in removed] == [1, 5]
    assert store.current(BUCKET, K) == tagged
    assert [data_of(store, version) for version in stack(store)] == [b"third", b"other"]
    assert rows.usage() == Usage(2, 10)
    assert rows.queues() == set()


def test_a_copied_null_version_replaces_one_with_a_higher_number(store):
    put(store)
    put(store)
    mark_all(store, FOLLOWING)
    commit = inline(K, b"written after a deletion")
    added = [(commit.version._replace(seq=1), commit.content)]
    store.sites().write(BUCKET, FOLLOWING, [KeyWrite(K, added)], do_nothing)
    assert stack(store) == [store.current(BUCKET, K)] == [added[0][0]]


def test_the_name_of_a_retired_bucket_can_be_given_to_one_in_another_partition(store):
    rows = store.sites()
    mark_all(store, FOLLOWING)
    successor = replace(bucket("bucket", FIRST_BUCKET), configs={MARK_CONFIG: FOLLOWING.encode()})
    assert store.bucket_get("bucket").bucket_id == BUCKET
    rows.bucket_put(replace(bucket("deleted-bucket"), configs={MARK_CONFIG: RETIRED_MARK.encode()}), [], FOLLOWING)
    rows.bucket_put(successor, [("metrics", "m", b"document")], FOLLOWING)
    assert store.bucket_get("bucket") == successor
    assert store.bucket_get("deleted-bucket").bucket_id == BUCKET
    assert [seen.bucket_id for seen in rows.marks_other_than(None)] == [FIRST_BUCKET]
    with pytest.raises(ReadOnlySite):
        rows.retired_delete(FIRST_BUCKET)
    rows.retired_delete(BUCKET)
    assert rows.bucket(BUCKET) is None
