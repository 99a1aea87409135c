"""The space report of a real database, as deleted objects pass through garbage collection."""

import time

import pytest

from app.adapters.metadata.store import SqliteStore
from app.core.errors import Unavailable
from app.core.garbage_collection import Pause, QuarantinedBlob
from app.core.model import FoundBlob, Task
from app.core.read_holds import CONTENT_HOLDS
from app.core.space.measurements import DeviceBlocks, FileSystemSpace, PendingSpace
from app.services.background.holds import DataHold, HeldData, HoldReason
from app.services.background.pauses import add_pause
from app.services.background.savings import SavingsMeter
from app.services.space import meter, queues
from app.services.space.meter import SpaceMeter, SpaceSources
from migrations.run import migrate_sqlite
from tests.support.metadata_values import BUCKET, bucket, chunk, chunked, drain, entry, inline, new_id

GRACE_MS = 300


class Rig:
    """A single disk on which every chunk of 1,000 bytes is compressed to 400."""

    def __init__(self, store):
        self.store = store
        self.now_ms = 1_000
        self.seconds = 0
        self.lookup_seconds = 0
        self.blobs = {}
        self.lookups = 0
        self.failure = None
        sources = SpaceSources(self._devices, str, list, bool, GRACE_MS, lambda: self.now_ms, lambda: self.seconds)
        savings = SavingsMeter(store, self._lengths, None, lambda: self.now_ms, time.monotonic)
        self.meter = SpaceMeter(store, savings, queues.QueueMeter(store, self._lengths, None, store.gc_counts), sources)

    def put(self, key, *names):
        entries = [entry(name, 1_000) for name in names]
        known = self.store.chunks_live([found.chunk_id for found in entries])
        self.blobs |= {found.blob_id: 400 for found in entries if found.chunk_id not in known}
        self.store.commit(chunked(key, *entries))

    def delete(self, key):
        self.store.commit(inline(key))

    def _lengths(self, blob_ids):
        self.lookups += len(blob_ids)
        return {blob_id: self.blobs[blob_id] for blob_id in blob_ids if blob_id in self.blobs}

    def _devices(self):
        self.seconds += self.lookup_seconds
        if self.failure:
            raise self.failure
        payload = sum(self.blobs.values())
        return {"disk": DeviceBlocks(FileSystemSpace("a", "a", payload, 0), payload)}

    def measure(self):
        report = self.meter.current()
        assert not report.summary.unexplained_bytes
        return report.summary.live_bytes, report.pending


@pytest.fixture
def rig(tmp_path):
    migrate_sqlite(tmp_path / "zapfs.db")
    store = SqliteStore(tmp_path / "zapfs.db")
    store.totals_count_step(1)
    store.bucket_create(bucket())
    made = Rig(store)
    made.put(b"kept", "a", "b")
    made.put(b"deleted", "c", "d", "e")
    yield made
    store.close()


def test_deleted_object_moves_from_live_data_through_the_grace_period_to_the_backlog(rig):
    assert rig.measure() == (2_000, ())
    rig.delete(b"deleted")
    assert rig.measure() == (800, (PendingSpace("backlog", 1_200, 1_000, estimated=True),))
    drain(rig.store, 1_000, GRACE_MS)
    assert rig.measure() == (800, (PendingSpace("grace_period", 1_200, 1_000),))
    rig.now_ms = 2_000
    assert rig.measure() == (800, (PendingSpace("backlog", 1_200, 1_300),))


def test_deleted_copy_frees_nothing_until_the_original_is_deleted_too(rig):
    rig.put(b"copy", "c", "d", "e")
    rig.delete(b"copy")
    assert rig.measure() == (2_000, ())
    rig.delete(b"deleted")
    assert rig.measure()[0] == 800


def test_deleted_object_that_a_large_read_holds_is_no_backlog(rig):
    ref_id = rig.store.current(BUCKET, b"deleted").ref_id
    rig.store.tasks_put(CONTENT_HOLDS, [Task(ref_id, 0, b"")])
    rig.delete(b"deleted")
    assert rig.measure() == (2_000, ())


def test_pause_is_named_as_the_reason(rig):
    add_pause(rig.store, Pause("copying the disks", 500))
    rig.delete(b"deleted")
    assert rig.measure() == (800, (PendingSpace("paused", 1_200, 500, "copying the disks", estimated=True),))


@pytest.mark.parametrize(("read_ms", "reason"), [(900, "older_gateway"), (9_000, "backlog")])
def test_backlog_belongs_to_an_older_gateway_whose_read_began_before_the_deletion(rig, monkeypatch, read_ms, reason):
    holds = [DataHold(HoldReason.OLDER_GATEWAY, "gateway-2", 0, read_ms)]
    monkeypatch.setattr(meter, "held_data", lambda _: HeldData(0, 0, "", holds))
    rig.delete(b"deleted")
    drain(rig.store, 1_000, GRACE_MS)
    rig.now_ms = 10_000
    assert [(part.reason, part.bytes) for part in rig.measure()[1]] == [(reason, 1_200)]


def test_deletions_that_wait_for_an_unreachable_device_name_it(rig):
    rig.delete(b"deleted")
    drain(rig.store, 1_000, GRACE_MS)
    due = rig.store.blobs_due(2_000, 10)
    rig.store.deletions_defer({7: dict.fromkeys(due, 400)}, 2_000)
    rig.blobs = {blob_id: size for blob_id, size in rig.blobs.items() if blob_id not in due}
    assert rig.measure() == (800, (PendingSpace("device", 1_200, 2_000, "7", estimated=True, counted=False),))


@pytest.mark.parametrize("read", ["outbox_sample", "blobs_measure", "notes_scan"])
def test_object_that_is_released_during_a_measurement_is_not_unexplained(rig, monkeypatch, read):
    original = getattr(rig.store, read)

    def read_then_release(*arguments):
        found = original(*arguments)
        drain(rig.store, 500, GRACE_MS)
        return found

    rig.measure()
    rig.delete(b"deleted")
    monkeypatch.setattr(rig.store, read, read_then_release)
    rig.measure()


def test_blob_without_a_row_is_unexplained_until_it_is_quarantined(rig):
    orphan = FoundBlob(new_id(), chunk("orphan"), new_id())
    rig.blobs[orphan.blob_id] = 700
    assert rig.meter.current().summary.unexplained_bytes == 700
    rig.store.quarantine_put([QuarantinedBlob(orphan, 700)], 900)
    rig.store.note_put("gc/quarantine", b"[1, 700, false]")
    assert rig.measure() == (2_000, (PendingSpace("quarantine", 700, 900),))


def test_long_queue_is_estimated_from_a_bounded_sample(rig, monkeypatch):
    monkeypatch.setattr(queues, "_COUNT_MAX", 50)
    monkeypatch.setattr(queues, "_PROBES_MAX", 10)
    rig.put(b"large", *map(str, range(200)))
    rig.delete(b"large")
    drain(rig.store, 1_000, GRACE_MS)
    assert rig.measure() == (2_000, (PendingSpace("grace_period", 80_000, 1_000, estimated=True),))
    assert rig.lookups <= 10 + 5


def test_measuring_an_idle_store_commits_nothing_and_looks_up_no_blob(rig):
    rig.delete(b"deleted")
    drain(rig.store, 1_000, GRACE_MS)
    first = rig.measure()
    before = rig.store.change_stamp(), rig.lookups
    assert rig.measure() == first
    assert (rig.store.change_stamp(), rig.lookups) == before


def test_failed_measurement_keeps_the_last_report_and_fails_the_task(rig):
    first = rig.meter.current()
    rig.failure = Unavailable("down")
    assert rig.meter.current() is first
    with pytest.raises(Unavailable):
        rig.meter.run()


def test_polling_the_status_does_not_repeat_a_slow_measurement_at_once(rig):
    rig.lookup_seconds = 4
    first = rig.meter.current()
    assert rig.meter.current() is first
    rig.seconds += 20
    assert rig.meter.current() is not first
