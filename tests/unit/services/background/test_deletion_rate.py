"""Garbage collection speeds up when space is short, and gateways help when the collector is behind."""

from contextlib import closing
from dataclasses import replace

import pytest

from app.core import limits
from app.core.errors import Full
from app.core.limits import GIB
from app.services.background.garbage_collection import GarbageCollector, GcSettings
from app.services.context import ClockAndIds
from app.services.s3.buckets import NewBucket
from tests.support.in_process_server import InProcessServer, noise


@pytest.fixture
def zapfs(tmp_path):
    with closing(InProcessServer(tmp_path)) as made:
        made.buckets.create(made.call(), "bucket", NewBucket())
        yield made


def put_and_delete(zapfs, count):
    for number in range(count):
        zapfs.put(b"key", noise(20_000, number))
    zapfs.delete(b"key")


def set_space(zapfs, monkeypatch, free, used):
    stats = zapfs.chunks.stats
    monkeypatch.setattr(zapfs.chunks, "stats", lambda: replace(stats(), bytes_free=free, bytes_allocated=used))


def other_gateway(zapfs, clock_error_ms=0, grace_ms=300_000):
    settings = GcSettings("other", grace_ms, 0, zapfs.new_clock_guard("other"), lambda *_: None)
    sources = ClockAndIds(lambda: zapfs.now_ms + clock_error_ms, zapfs.sources.new_id)
    return GarbageCollector(zapfs.store, zapfs.chunks, zapfs.reading.reads, sources, settings)


@pytest.mark.parametrize(
    ("free", "used", "is_low"),
    [
        (0, GIB, True),
        (2 * GIB, 8 * GIB, True),
        (3 * GIB, 7 * GIB, False),
        (63 * GIB, 20_000 * GIB, True),
        (65 * GIB, 20_000 * GIB, False),
    ],
)
def test_grace_period_is_skipped_only_when_space_is_short(zapfs, monkeypatch, free, used, is_low):
    set_space(zapfs, monkeypatch, free, used)
    assert not zapfs.gc.is_urgent()  # there is no garbage
    put_and_delete(zapfs, 3)
    assert zapfs.gc.is_urgent() == is_low
    assert zapfs.gc.run().blobs_removed == 0  # a read that has just begun may need them
    zapfs.later(20)
    assert zapfs.gc.run().blobs_removed == (3 if is_low else 0)


@pytest.mark.parametrize(("free", "removed"), [(6 * GIB, 0), (4 * GIB, 1)])
def test_longer_grace_period_is_kept_until_a_device_is_almost_full(zapfs, monkeypatch, free, removed):
    set_space(zapfs, monkeypatch, free, 100 * GIB - free)
    collector = other_gateway(zapfs, grace_ms=86_400_000)
    put_and_delete(zapfs, 1)
    collector.run()
    zapfs.later(20)
    assert collector.run().blobs_removed == removed


def test_lack_of_space_does_not_end_a_pause(zapfs, monkeypatch):
    set_space(zapfs, monkeypatch, 0, GIB)
    put_and_delete(zapfs, 1)
    zapfs.gc.run()
    zapfs.gc.pause("maintenance")
    zapfs.later(20)
    assert (zapfs.gc.run().blobs_removed, zapfs.gc.is_urgent(), zapfs.blob_count()) == (0, False, 1)


@pytest.fixture
def pauses(zapfs, monkeypatch):
    """The store has room for one blob. Each pause of an upload is recorded, and lets the collector run."""
    put = zapfs.chunks.put
    taken = []

    def put_if_empty(name, data):
        if zapfs.blob_count():
            raise Full("full")
        put(name, data)

    def pause(seconds):
        taken.append(seconds)
        zapfs.later(1)
        zapfs.gc.run()

    set_space(zapfs, monkeypatch, 0, GIB)
    monkeypatch.setattr(zapfs.chunks, "put", put_if_empty)
    monkeypatch.setattr(zapfs.chunks, "bytes_free", lambda: 0 if zapfs.blob_count() else GIB)
    zapfs.blobs.pause = pause
    zapfs.put(b"old", noise(20_000, 1))
    return taken


@pytest.mark.parametrize("size", [100, 20_000])
def test_upload_to_a_full_store_waits_for_deleted_data_to_be_collected(zapfs, pauses, size):
    zapfs.delete(b"old")
    zapfs.put(b"new", noise(size, 2))
    assert pauses
    assert zapfs.get(b"new") == noise(size, 2)


@pytest.mark.parametrize("obstacle", ["no garbage", "pause", "full database"])
def test_upload_fails_at_once_if_no_space_is_about_to_return(zapfs, pauses, obstacle):
    if obstacle != "no garbage":
        zapfs.delete(b"old")
    if obstacle == "pause":
        zapfs.gc.pause("maintenance")
    zapfs.store.is_disk_full = lambda: obstacle == "full database"
    with pytest.raises(Full):
        zapfs.put(b"new", noise(100, 2))
    assert pauses == []


def test_upload_does_not_wait_for_a_collector_that_never_runs(zapfs, pauses):
    zapfs.delete(b"old")
    zapfs.blobs.pause = pauses.append
    with pytest.raises(Full):
        zapfs.put(b"new", noise(20_000, 2))
    assert sum(pauses) == 15


def test_other_gateways_release_rows_only_while_the_collector_is_behind(zapfs, monkeypatch):
    monkeypatch.setattr(limits, "SWEEP_ROWS", 4)
    other = other_gateway(zapfs)
    zapfs.gc.run()
    put_and_delete(zapfs, 10)
    assert other.run().references_released == 0
    assert zapfs.gc.run(steps_max=1).references_released == 4
    report = other.run()
    assert (report.ran, report.references_released, zapfs.store.gc_counts().outbox) == (False, 16, 0)
    zapfs.gc.run()
    put_and_delete(zapfs, 1)
    assert other.run().references_released == 0


@pytest.mark.parametrize("clock_error_ms", [-3_600_000, -50_000, 50_000])
def test_helper_with_a_wrong_clock_does_not_shorten_the_grace_period(zapfs, monkeypatch, clock_error_ms):
    monkeypatch.setattr(limits, "SWEEP_ROWS", 4)
    put_and_delete(zapfs, 10)
    zapfs.gc.run(steps_max=1)
    other_gateway(zapfs, clock_error_ms).run()
    assert zapfs.store.blobs_due(zapfs.now_ms + 299_999, 100) == []
