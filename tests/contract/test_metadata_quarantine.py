"""The quarantine, and the checks before a queued blob is deleted, on every metadata store."""

from app.core import limits
from app.core.garbage_collection import ExpiredBlob, QuarantinedBlob, QuarantineTotals
from app.core.model import FoundBlob
from app.core.partitions import created_ms_of
from app.ports.metadata import MetadataStore
from tests.support.metadata_values import chunk, chunked, entry, new_id


def test_blobs_are_classified_by_rows_queue_and_quarantine(store: MetadataStore) -> None:
    live = entry("live")
    used = FoundBlob(live.blob_id, live.chunk_id, store.commit(chunked(b"k", live)).ref_id)
    new, queued, held = (FoundBlob(new_id(), chunk(name), new_id()) for name in ("new", "queued", "held"))
    store.blobs_queue_orphans([queued], 5)
    assert store.blobs_classify([used, new, queued]) == ([new], [])
    store.quarantine_put([QuarantinedBlob(used, 1), QuarantinedBlob(held, 1)], 5)
    assert store.blobs_classify([used, held]) == ([], [used.blob_id])


def test_quarantine_keeps_the_first_time_and_reports_the_chunk(store: MetadataStore) -> None:
    live = entry("live")
    store.commit(chunked(b"k", live))
    duplicate, alone = FoundBlob(new_id(), live.chunk_id, new_id()), FoundBlob(new_id(), chunk("alone"), new_id())
    store.quarantine_put([QuarantinedBlob(duplicate, 10)], 5)
    store.quarantine_put([QuarantinedBlob(duplicate, 10), QuarantinedBlob(alone, 20)], 7)
    assert store.quarantine_totals(0) == QuarantineTotals(2, 30, created_ms_of(duplicate.ref_id))
    assert store.quarantine_expired(6, 10) == [ExpiredBlob(duplicate, live.blob_id, True)]
    store.quarantine_extend([duplicate.blob_id], 9)
    assert store.quarantine_expired(8, 10) == [ExpiredBlob(alone, None, False)]
    store.quarantine_remove([duplicate.blob_id])
    assert store.quarantine_totals(7) == QuarantineTotals()


def test_only_blobs_dated_by_a_wrong_clock_are_withdrawn_from_a_sound_queue(store: MetadataStore) -> None:
    due, misdated = (FoundBlob(new_id(), chunk(name), new_id()) for name in ("due", "misdated"))
    store.blobs_queue_orphans([due], 5)
    store.blobs_queue_orphans([misdated], 2 * limits.BLOB_QUEUE_AHEAD_MS_MAX)
    assert [store.blobs_withdraw_step(5, 10) for _ in range(2)] == [1, 0]
    assert store.blobs_due(2**60, 10) == [due.blob_id]
