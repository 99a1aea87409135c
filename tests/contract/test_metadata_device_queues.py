"""The promises about deletions that wait for devices, held against every MetadataStore."""

from app.core.device_queues import QueueTotal
from app.services.background.device_queues import DeviceBacklog, device_backlogs, queue_totals
from tests.support.metadata_values import BUCKET, chunked, drain, entry, marker, new_id


def queued(store, count):
    entries = [entry(str(number)) for number in range(count)]
    store.commit(chunked(b"k", *entries))
    store.delete_current(BUCKET, b"k", marker(b"k"))
    drain(store)
    return sorted(chunk.blob_id for chunk in entries)


def test_blob_leaves_the_queue_with_the_last_device_that_it_waits_for(store):
    blob_ids = queued(store, 700)
    store.deletions_defer({1: dict.fromkeys(blob_ids, 10), 12: dict.fromkeys(blob_ids[:5], 2)}, 50)
    assert store.blobs_due(2**60, 10) == []
    assert store.blobs_withdraw_step(2_000, 10) == 0
    assert sorted(store.deletions_waiting([*blob_ids, new_id()])) == blob_ids
    assert device_backlogs(store) == [DeviceBacklog(1, 700, 7_000, 50), DeviceBacklog(12, 5, 10, 50)]
    assert store.deletions_finish(1, blob_ids) == 695
    assert store.deletions_finish(12, blob_ids[:3]) == 3
    assert (queue_totals(store), store.gc_counts().blobs_waiting) == ({12: QueueTotal(2, 4)}, 2)


def test_repeated_steps_count_nothing_twice(store):
    blob_ids = queued(store, 3)
    for now_ms in (50, 60):
        store.deletions_defer({1: dict.fromkeys(blob_ids, 10)}, now_ms)
    assert [store.deletions_finish(1, blob_ids[:1]) for _ in range(2)] == [1, 0]
    assert device_backlogs(store) == [DeviceBacklog(1, 2, 20, 50)]


def test_blob_in_its_grace_period_is_not_dequeued_by_a_device(store):
    blob_ids = queued(store, 1)
    assert (store.deletions_waiting(blob_ids), store.deletions_finish(1, blob_ids)) == ([], 0)
    assert store.blobs_due(2**60, 10) == blob_ids
