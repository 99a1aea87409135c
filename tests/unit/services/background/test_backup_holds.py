"""Deleted blobs and tier objects are kept while a backup needs them, and no longer."""

import json
import sqlite3
from contextlib import closing

import gevent
import pytest

from app.core.backup_holds import Hold
from app.core.errors import CommandRefused, Conflict, Unavailable
from app.core.model import make_id
from app.core.placement.cluster_map import blob_id_for
from app.ports.storage import BlobName
from app.services.background import holds
from app.services.background.holds import BackupHold, HoldReason, blob_written_ms, drop_pruned, held_data, read_holds
from app.services.s3.buckets import NewBucket
from tests.support.in_process_server import InProcessServer, noise
from tests.support.remotes.memory_remote import MemoryRemote
from tests.support.remotes.tiered_server import Tiers
from tests.support.storage.memory_chunk_store import MemoryStore

SIZE, HOUR_S, DAY_S = 20_000, 3_600, 86_400
OLD = noise(SIZE)


@pytest.fixture
def zapfs(tmp_path):
    with closing(InProcessServer(tmp_path, MemoryStore(200 * SIZE))) as made:
        made.buckets.create(made.call(), "bucket", NewBucket())
        made.put(b"k", OLD)
        yield made


@pytest.fixture
def tiers(tmp_path):
    made = Tiers(tmp_path, MemoryRemote("cold", "frozen"))
    with closing(made.zapfs):
        made.put(OLD)
        made.work()
        yield made


def back_up(zapfs, place="/b", *, at_snapshot=bool, meanwhile=bool, needs_blobs=True, is_complete=True):
    created_ms = zapfs.now_ms
    hold = BackupHold(zapfs.store, zapfs.sources, Hold(place, place, created_ms, DAY_S, needs_blobs))
    with hold.writing():
        blob_ids = [row.blob_id for row in zapfs.store.chunks_walk(b"", 1_000)]
        at_snapshot()
        hold.snapshot_opened(blob_ids)
        meanwhile()
    hold.finish(is_complete=is_complete)
    zapfs.later(HOUR_S)
    return created_ms


def collect(zapfs, after_s=0):
    """The number of stored blobs, and the held bytes."""
    for seconds in (after_s, 10, 10):
        zapfs.later(seconds)
        zapfs.gc.run(hurry=True)
    return zapfs.blob_count(), zapfs.gc.status().held.stored_bytes


def test_only_data_of_the_newest_backup_is_held(zapfs):
    back_up(zapfs)
    zapfs.put(b"k", noise(SIZE, 2))
    zapfs.delete(b"k")
    assert collect(zapfs) == (1, SIZE)
    zapfs.check()
    back_up(zapfs, is_complete=False)
    assert collect(zapfs) == (1, SIZE)
    back_up(zapfs)
    assert (collect(zapfs), len(read_holds(zapfs.store)), zapfs.warnings) == ((0, 0), 1, [])


def test_deletion_during_the_first_backup_is_held(zapfs):
    back_up(zapfs, at_snapshot=lambda: (zapfs.delete(b"k"), collect(zapfs)))
    assert collect(zapfs) == (1, SIZE)


def test_failed_backup_and_other_destinations_do_not_end_a_hold(zapfs):
    def fail():
        zapfs.delete(b"k")
        collect(zapfs)
        raise Unavailable("outage")

    back_up(zapfs)
    back_up(zapfs, "/other")
    with pytest.raises(Unavailable):
        back_up(zapfs, at_snapshot=fail)
    back_up(zapfs, "/other")
    assert collect(zapfs) == (1, SIZE)
    back_up(zapfs)
    assert collect(zapfs) == (0, 0)


def test_replaced_blob_is_held(zapfs):
    back_up(zapfs)
    (old,), new_id = zapfs.chunks.names(), zapfs.sources.new_id()
    zapfs.chunks.put(BlobName(new_id, old.chunk_id, old.ref_id), memoryview(OLD))
    zapfs.store.chunk_replace(old.chunk_id, old.blob_id, new_id)
    assert collect(zapfs) == (2, SIZE)


def test_restored_database_reads_overwritten_data_and_still_holds_it(zapfs, tmp_path):
    (restored := tmp_path / "restored").mkdir()
    with closing(sqlite3.connect(tmp_path / "zapfs.db")) as db, closing(sqlite3.connect(restored / "zapfs.db")) as copy:
        back_up(zapfs, at_snapshot=lambda: db.backup(copy))
    zapfs.put(b"k", b"inline")
    collect(zapfs)
    with closing(InProcessServer(restored, zapfs.chunks)) as again:
        again.now_ms = zapfs.now_ms
        assert again.get(b"k") == OLD
        again.delete(b"k")
        assert {collect(again, 30) for _ in range(5)} == {(1, SIZE)}  # although the backup seems to have died
        back_up(again)
        assert collect(again) == (0, 0)


def test_overdue_hold_ends_after_a_chance_and_warns_until_the_next_backup(zapfs):
    back_up(zapfs)
    zapfs.delete(b"k")
    assert collect(zapfs, 40 * DAY_S) == (1, SIZE)
    assert collect(zapfs, HOUR_S) == (0, 0)
    (condition,) = zapfs.new_collector(zapfs.sources).conditions()
    assert "overdue" in condition.message
    zapfs.gc.resume()
    back_up(zapfs)
    assert zapfs.gc.status().warnings == []


def test_clock_jump_ends_no_hold(zapfs):
    back_up(zapfs)
    zapfs.delete(b"k")
    collect(zapfs)
    zapfs.clock_error_ms = 400 * DAY_S * 1000
    assert collect(zapfs, 400 * DAY_S) == collect(zapfs, DAY_S) == (1, SIZE)


def test_date_that_could_be_downtime_ends_no_hold(zapfs):
    back_up(zapfs)
    zapfs.delete(b"k")
    collect(zapfs)
    zapfs.clock_error_ms = 50 * DAY_S * 1000
    zapfs.boot_id = "second"
    assert collect(zapfs, 50 * DAY_S) == collect(zapfs, 2 * HOUR_S) == collect(zapfs, 2 * HOUR_S) == (1, SIZE)


def test_full_store_ends_the_hold_of_a_backup_only_after_it_has_finished(zapfs):
    def delete_and_collect():
        zapfs.delete(b"large")
        assert collect(zapfs) == collect(zapfs) == (2, 195 * SIZE)

    zapfs.put(b"large", noise(195 * SIZE, 2))
    back_up(zapfs)
    collect(zapfs)
    assert not held_data(zapfs.store).warning
    back_up(zapfs, meanwhile=delete_and_collect)
    collect(zapfs)
    assert zapfs.blob_count() == 1
    assert "free space" in held_data(zapfs.store).warning


def test_running_full_backup_holds_only_the_data_of_its_snapshot(zapfs):
    def churn():
        zapfs.now_ms += 1
        zapfs.put(b"k", noise(SIZE, 3))
        zapfs.delete(b"k")
        assert collect(zapfs) == (1, SIZE)
        assert [(hold.reason, hold.description, hold.stored_bytes) for hold in held_data(zapfs.store).holds] == [
            (HoldReason.RUNNING_BACKUP, "/b", SIZE)
        ]

    zapfs.put(b"deleted before", noise(SIZE, 2))
    zapfs.delete(b"deleted before")
    zapfs.gc.run()
    back_up(zapfs, meanwhile=churn, needs_blobs=False)
    assert (collect(zapfs), zapfs.store.notes_scan("backup/", "", 10)) == ((0, 0), [])


def test_release_that_is_dated_before_the_backup_is_held(zapfs):
    def release_slowly():
        zapfs.delete(b"k")
        zapfs.store.outbox_step(zapfs.now_ms - HOUR_S * 1000, 300_000, 256)
        assert collect(zapfs) == (1, SIZE)

    back_up(zapfs, meanwhile=release_slowly, needs_blobs=False)


@pytest.mark.parametrize("ahead_s", [400, 1_000, DAY_S])
def test_data_from_a_clock_that_was_ahead_is_held(zapfs, ahead_s):
    zapfs.later(ahead_s)
    zapfs.put(b"ahead", noise(SIZE, 2))
    zapfs.later(-ahead_s)
    back_up(zapfs)
    zapfs.delete(b"ahead")
    assert collect(zapfs, DAY_S - HOUR_S) == (2, SIZE)


@pytest.mark.parametrize("needs_blobs", [False, True])
def test_hold_of_a_silent_backup_expires_and_the_backup_fails(zapfs, needs_blobs):
    def stall():
        zapfs.delete(b"k")
        assert collect(zapfs) == collect(zapfs, HOUR_S) == (1, SIZE)  # one long gap may be an outage of the database
        assert [collect(zapfs, 30) for _ in range(2)][-1] == (0, 0)

    with pytest.raises(Conflict, match="released while it ran"):
        back_up(zapfs, meanwhile=stall, needs_blobs=needs_blobs)
    assert zapfs.store.notes_scan("backup/", "", 10) == []


def test_backup_that_expires_just_before_it_saves_its_hold_fails(zapfs, monkeypatch):
    save = BackupHold._save

    def expire_and_save(hold):
        while not hold._hold.is_running and read_holds(zapfs.store):
            collect(zapfs, 30)
        save(hold)

    monkeypatch.setattr(BackupHold, "_save", expire_and_save)
    with pytest.raises(Conflict, match="released while it ran"):
        back_up(zapfs)


def test_hold_of_a_living_backup_does_not_expire(zapfs, monkeypatch):
    def last_for_days():
        zapfs.delete(b"k")
        for _ in range(6):
            notes = zapfs.store.notes_scan("backup/hold/", "", 10)
            while zapfs.store.notes_scan("backup/hold/", "", 10) == notes:
                gevent.sleep(0.001)
            assert collect(zapfs, DAY_S // 2) == (1, SIZE)

    monkeypatch.setattr(holds, "_ALIVE_SECONDS", 0.001)
    with gevent.Timeout(60):
        back_up(zapfs, meanwhile=last_for_days)


def test_older_collector_obeys_a_running_full_backup_or_fails_it(zapfs):
    def end_for_space_as_0_4_0():
        ((name, document),) = zapfs.store.notes_scan("backup/hold/", "", 10)
        assert json.loads(document)["needs_blobs"]
        zapfs.store.note_put(f"{name}/released", b"1")

    with pytest.raises(Conflict, match="released while it ran"):
        back_up(zapfs, meanwhile=end_for_space_as_0_4_0, needs_blobs=False)


def test_hold_of_0_4_0_is_obeyed(zapfs):
    fields = {"destination": "/b", "place": "/b", "interval_s": DAY_S, "needs_blobs": True, "number": 0}
    fields |= dict.fromkeys(("created_ms", "opened_ms", "finished_ms"), zapfs.now_ms)
    document = json.dumps(fields | {"is_complete": True, "blobs_released": False})
    zapfs.store.note_put(f"backup/hold/{zapfs.now_ms * 1000}", document.encode())
    zapfs.later(HOUR_S)
    zapfs.put(b"k", noise(SIZE, 2))
    zapfs.delete(b"k")
    assert collect(zapfs) == (1, SIZE)
    assert [(hold.reason, hold.description) for hold in held_data(zapfs.store).holds] == [("retained_backup", "/b")]


def test_damaged_hold_keeps_everything(zapfs):
    zapfs.store.note_put(f"backup/hold/{zapfs.now_ms * 1000}", b"{")
    zapfs.delete(b"k")
    assert collect(zapfs) == (1, SIZE)


@pytest.mark.parametrize("profile", [0, 3])
def test_write_time_of_a_blob_is_never_overestimated(profile):
    written_ms = 1_800_000_000_000
    ids = [blob_id_for(profile, make_id(written_ms, group.to_bytes(10))) for group in range(1000)]
    assert max(map(blob_written_ms, ids)) == written_ms


def test_tier_object_is_held_until_its_last_backup_is_pruned(tiers):
    zapfs = tiers.zapfs
    first, _ = (back_up(zapfs, needs_blobs=False) for _ in range(2))
    tiers.put(noise(SIZE, 2))
    tiers.work()
    zapfs.delete(b"k")
    tiers.work()
    third = back_up(zapfs, needs_blobs=False)
    drop_pruned(zapfs.store, "/b", {first, third})
    tiers.work()
    assert ([data for *_, data in tiers.remote.objects()], held_data(zapfs.store).tiered_bytes) == ([OLD], SIZE)
    tiers.check()
    with pytest.raises(CommandRefused, match="--release-holds"):
        tiers.admin().remove("COLD")
    drop_pruned(zapfs.store, "/b", {third})
    tiers.work()
    assert (list(tiers.remote.objects()), held_data(zapfs.store).tiered_bytes, tiers.failures) == ([], 0, [])


def test_abandoned_destination_stops_holding_tier_objects(tiers):
    back_up(tiers.zapfs, needs_blobs=False)
    tiers.zapfs.delete(b"k")
    for days, remaining in ((34, 1), (2, 1), (1, 0)):
        tiers.zapfs.later(days * DAY_S)
        tiers.work()
        assert len(list(tiers.remote.objects())) == remaining
    assert "overdue" in held_data(tiers.zapfs.store).warning
