"""Recovery of an index that is too large to verify at each start."""

import errno
import os
import shutil
import threading
import time
from contextlib import ExitStack, closing
from dataclasses import replace
from pathlib import Path
from unittest.mock import Mock

import lmdb
import pytest

from app.adapters.storage import (
    cold_index,
    contents,
    deletion,
    index_check,
    index_rebuild,
    index_watch,
    recovery,
    reopening,
    segments,
    system_calls,
)
from app.adapters.storage.device import IsolatedDevice
from app.adapters.storage.device_files import DeviceFiles
from app.adapters.storage.index import Index
from app.adapters.storage.index_layers import IndexLayers
from app.adapters.storage.only_device import OnlyDevice
from app.adapters.storage.recovery import RecoveryInterrupted, recover
from app.core.errors import Full, Unavailable
from app.operations.storage import parallel_recovery
from app.operations.storage.local_devices import index_conditions
from app.ports.storage import DEVICE_UP
from app.runtime.tasks import ThreadPool
from tests.support.storage.chunk_stores import device_at, drop_contents, name_of, opened, recovered_blobs
from tests.support.waiting import eventually

DATA = b"x" * 100


def put(store, numbers):
    assert not any(store.put_many([(name_of(number), memoryview(DATA)) for number in numbers]))


def blobs(numbers):
    return {name_of(number).blob_id: DATA for number in numbers}


def filled(root, count=40, **options):
    """A device with ten records in each segment."""
    device = device_at(root, segment_bytes_max=21 * 4096, small_index_bytes=0, **options)
    with opened(device) as store:
        put(store, range(count))
    return device


def rebooted_copy(device, root):
    """The device as a power failure would leave it now."""
    shutil.copytree(device.root, root)
    return replace(device, root=root)


@pytest.fixture
def counted(monkeypatch):
    def count(owner, name):
        monkeypatch.setattr(owner, name, mock := Mock(wraps=getattr(owner, name)))
        return mock

    return count


def test_start_and_idle_maintenance_cost_the_same_at_ten_times_the_size(tmp_path, counted, monkeypatch):
    monkeypatch.setattr(DeviceFiles, "is_space_low", lambda _: False)  # otherwise a full test disk causes a merge
    calls = [counted(os, name) for name in ("pread", "open", "stat")]
    walks, costs = counted(index_check, "walk_index"), []
    for count in (40, 400):
        device = filled(tmp_path / f"{count}", count)
        with opened(device) as store:
            put(store, range(count, count + 15))
            assert store.delete(name_of(0).blob_id)
            failed = rebooted_copy(device, tmp_path / f"failed-{count}")
        before = sum(one.call_count for one in calls)
        for each in (device, failed):
            with opened(each) as store:
                assert (store.maintain(), store.stats().blobs) == (0, count + 14)
        costs.append(sum(one.call_count for one in calls) - before)
    assert (costs[0], walks.call_count) == (costs[1], 0)


@pytest.mark.parametrize("unsynced", ["stale", "zeroed"])
def test_unsynced_changes_are_not_trusted_after_a_disk_was_reconnected(tmp_path, unsynced):
    device = filled(tmp_path / "device")
    with opened(device) as store:
        stale = (device.index / "recent.mdb").read_bytes()
        put(store, range(40, 65))
        assert all(store.delete_many(list(blobs(range(5)))))
        failed = rebooted_copy(device, tmp_path / "failed")
    (failed.index / "recent.mdb").write_bytes(stale if unsynced == "stale" else bytes(len(stale)))
    with pytest.raises(Unavailable, match="needs recovery"):
        recovery.join_device(failed)
    assert not recover(failed).rebuilt
    with opened(failed, recovering=False) as store:
        assert [name.blob_id for name in store.names()] == list(blobs(range(5, 65)))


def test_recovery_ignores_the_segment_locks_of_a_killed_process_that_cannot_end(tmp_path):
    device = filled(tmp_path / "device")
    with opened(device) as store:
        put(store, range(40, 55))
        assert store.delete(name_of(0).blob_id)
        failed = rebooted_copy(device, tmp_path / "failed")
    with ExitStack() as killed:
        for segment_id in failed.segment_ids():
            fd = killed.enter_context(failed.open_for_update(segment_id))
            assert system_calls.try_lock_file(fd)
            assert system_calls.try_lock_byte(fd, deletion.MERGE_LOCK_BYTE)
            contents.exclude_deletions(failed, fd)
        assert recovered_blobs(failed)[1] == blobs(range(1, 55))


def test_index_of_a_killed_release_0_3_0_is_rebuilt_also_without_a_reboot(tmp_path):
    device = filled(tmp_path)
    (tmp_path / "state").write_text(Path("/proc/sys/kernel/random/boot_id").read_text())
    assert recover(device).rebuilt


def test_writeback_error_of_the_index_leads_to_a_recovery_without_a_rebuild(tmp_path, monkeypatch, counted):
    device = filled(tmp_path)
    rebuilds = counted(index_rebuild, "rebuild")
    with closing(ThreadPool(2)) as offload, closing(OnlyDevice(device, offload)) as only:
        only.put(name_of(40), memoryview(DATA))
        errors = [errno.EIO]
        monkeypatch.setattr(index_watch, "writeback_error", lambda _: errors.pop() if errors else 0)
        with pytest.raises(Unavailable, match=r"lost writes.*Input/output error"):
            only.poll(time.monotonic)
        with pytest.raises(Unavailable, match="needs recovery"):
            recovery.join_device(device)
        assert eventually(lambda: only.poll(time.monotonic) or not only.problem, 30)
        assert ([name.blob_id for name in only.names()], rebuilds.call_count) == (list(blobs(range(41))), 0)


def test_writes_start_checkpoints(tmp_path):
    with opened(device_at(tmp_path)) as store:
        for first in range(0, 1_200, 200):
            put(store, range(first, first + 200))
        store._checkpoints.close()
        assert store._index.unsaved() < 500


def test_interrupted_rebuild_resumes_and_reads_no_record_header(tmp_path, monkeypatch, counted):
    device, seen = filled(tmp_path), set()
    monkeypatch.setattr(index_rebuild, "_RUN_SEGMENTS", 1)
    monkeypatch.setattr(index_rebuild, "_LOAD_ROWS", 15)
    shutil.rmtree(device.index)
    headers, heads = counted(segments, "decode_record_head"), counted(segments, "read_head")

    def interrupt_each_step(text):
        if text not in seen:
            seen.add(text)
            raise RecoveryInterrupted

    for _ in range(4 + 3 + 1):  # segments, transactions, digests
        with pytest.raises(RecoveryInterrupted):
            recover(device, progress=interrupt_each_step)
        with pytest.raises(Unavailable, match="needs recovery"):
            recovery.join_device(device)
    recover(device, progress=interrupt_each_step)
    assert (headers.call_count, heads.call_count) == (0, 4)
    assert recovered_blobs(device)[1] == blobs(range(40))


@pytest.mark.parametrize("lost", ["pending", "segment"])
def test_maintenance_finds_files_that_were_lost_with_a_power_failure(tmp_path, lost):
    device = filled(tmp_path / "device")
    with opened(device) as store:
        put(store, range(40, 65))
        failed = rebooted_copy(device, tmp_path / "failed")
        first = store._index.get(name_of(0).blob_id).segment_id
    for path in failed.pending.iterdir() if lost == "pending" else [failed.path(first)]:
        os.unlink(path)
    with opened(failed) as store:
        store.maintain()
        assert (store.stats().blobs, store._index.is_suspect) == (65, lost == "segment")


def test_outdated_index_is_rebuilt(tmp_path):
    device = filled(tmp_path / "device")
    older = (device.index / "data.mdb").read_bytes()
    with opened(device) as store:
        put(store, range(40, 60))
        store.maintain()
        failed = rebooted_copy(device, tmp_path / "failed")
    (failed.index / "data.mdb").write_bytes(older)
    report, found = recovered_blobs(failed)
    assert (report.index_damage, found) == ("it does not match the journal of the device", blobs(range(60)))


def test_index_on_another_disk_is_rebuilt_after_the_device_was_restored(tmp_path):
    device = filled(tmp_path / "device", indexes=tmp_path)
    shutil.copytree(device.root, tmp_path / "backup", symlinks=True)
    with opened(device) as store:
        assert store.delete(name_of(3).blob_id)
    shutil.rmtree(device.root)
    (tmp_path / "backup").rename(device.root)
    assert recovered_blobs(device)[1] == blobs(range(40))


def test_full_index_dir_stops_writes_but_not_deletions_and_is_reported(tmp_path, monkeypatch):
    with opened(filled(tmp_path / "device", indexes=tmp_path)) as store:
        monkeypatch.setattr(os, "statvfs", lambda _: os.statvfs_result([0] * 10))
        with pytest.raises(Full, match="index_dir"):
            store.put(name_of(50), memoryview(DATA))
        assert (store.stats().bytes_free, store.delete(name_of(0).blob_id)) == (0, True)
        [condition] = index_conditions(Mock(index_dir=tmp_path, disk_reserve_bytes=1))
        assert (condition.code, condition.subject) == ("disk_full", "index_dir")


def test_damaged_end_of_the_indexed_part_does_not_truncate_a_segment(tmp_path):
    device = filled(tmp_path / "device", 0)
    with opened(device) as store:
        put(store, range(3))
        store.maintain()
        failed = rebooted_copy(device, tmp_path / "failed")
    with lmdb.open(str(failed.index), max_dbs=4) as env, env.begin(env.open_db(b"segments"), write=True) as txn:
        [(key, value)] = txn.cursor()
        txn.put(key, value[:32] + (6 * 4096).to_bytes(8) + value[40:])
    assert recovered_blobs(failed)[1] == blobs(range(3))


def test_deletions_without_space_for_a_checkpoint_survive_a_power_failure(tmp_path, monkeypatch):
    device = filled(tmp_path / "device", 300)
    with opened(device) as store, monkeypatch.context() as patched:
        patched.setattr(IndexLayers, "save", Mock(side_effect=Full("injected")))
        assert all(store.delete_many(list(blobs(range(290)))))
        failed = rebooted_copy(device, tmp_path / "failed")
    with opened(failed) as store:
        assert list(store.names()) == [name_of(number) for number in range(290, 300)]


def test_index_is_verified_once_after_a_crash(tmp_path, counted):
    device, walks = filled(tmp_path / "device", crash_log=tmp_path / "crashes"), counted(index_check, "walk_index")
    for log, expected in (("", 0), ("Bus error", 1), ("Bus error", 1)):
        device.crash_log.write_text(log)
        with opened(device, recovering=False):
            assert walks.call_count == expected


def test_released_index_is_converted_by_maintenance(tmp_path, counted):
    device = filled(tmp_path)
    with opened(device) as store:
        assert all(store.delete_many(list(blobs(range(10)))))
        digests = store.group_digests([(b"\0\0", None)])
    with lmdb.open(str(device.index), max_dbs=4) as env, env.begin(write=True) as txn:
        txn.put(b"digest", txn.get(b"totals")[-8:])
        assert all(txn.delete(key) for key in (b"totals", b"tokens", b"digested"))
        for name in (b"groups", b"sparse"):
            txn.drop(env.open_db(name, txn))
        counts = txn.cursor(env.open_db(b"segments", txn))
        counts.putmulti([(key, value[:24]) for key, value in counts])
    drop_contents(device)
    (tmp_path / "journal").unlink()
    (tmp_path / "state").write_text("clean")
    heads = counted(segments, "read_head")
    with opened(device) as store:
        assert (heads.call_count, store.stats().blobs) == (0, 30)
        assert store.maintain()
        assert (store.stats().segments, store.group_digests([(b"\0\0", None)])) == (3, digests)


def test_tables_of_contents_are_ignored_after_a_rollback(tmp_path):
    device = filled(tmp_path)
    with closing(Index(device)) as index:
        place = index.get(name_of(0).blob_id)
    with device.open_for_update(place.segment_id) as fd:
        deletion.mark_dead(fd, segments.read_head(fd), [(name_of(0).blob_id, place)])
    (tmp_path / "state").write_text("rebuilding")
    with opened(device) as store:
        assert store.has_many(list(blobs(range(2)))) == [False, True]


def test_index_moves_to_another_disk_and_is_rebuilt_if_that_disk_is_lost(tmp_path):
    plain, warnings = filled(tmp_path / "device"), []
    for name in ("old", "ssd"):
        (tmp_path / name).mkdir()
        device = replace(plain, indexes=tmp_path / name)
        assert not recover(device).rebuilt
    assert not recover(plain).rebuilt
    assert (device.index.readlink().parent, os.listdir(tmp_path / "old")) == (tmp_path / "ssd", [])
    shutil.rmtree(tmp_path / "ssd")
    assert recover(device, warnings.append).rebuilt
    assert "is unavailable and is rebuilt" in warnings[0]
    assert recovered_blobs(device)[1] == blobs(range(40))


@pytest.mark.parametrize("has_setting", [True, False])
def test_copy_of_a_device_never_uses_the_index_of_the_original(tmp_path, has_setting):
    device = filled(tmp_path / "device", indexes=tmp_path)
    shutil.copytree(device.root, tmp_path / "copy", symlinks=True)
    with opened(replace(device, root=tmp_path / "copy", indexes=tmp_path if has_setting else None)) as store:
        assert all(store.delete_many(list(blobs(range(40)))))
    report, found = recovered_blobs(device)
    assert (report.rebuilt, found) == (False, blobs(range(40)))


@pytest.mark.parametrize(("enough", "expected"), [(1, "interrupted"), (2, "ready")])
def test_start_waits_only_for_enough_devices(monkeypatch, enough, expected):
    monkeypatch.setattr(parallel_recovery, "_WAIT_S", 0)

    def prepare(path, progress):
        try:
            if path == "slow":
                eventually(lambda: progress("rebuilding") or enough == 2, 30)
        except RecoveryInterrupted:
            return "interrupted"
        return "ready"

    assert parallel_recovery.recover_all(["slow", "fast"], prepare, enough, print) == {
        "slow": expected,
        "fast": "ready",
    }


def test_device_reports_the_progress_of_a_background_rebuild(tmp_path, monkeypatch):
    marker = recovery.prepare_device(device_at(tmp_path), "cluster", "node")
    files, resume, load = filled(tmp_path), threading.Event(), index_rebuild._load
    shutil.rmtree(files.index)
    monkeypatch.setattr(recovery, "_PROGRESS_S", 0)
    monkeypatch.setattr(reopening, "_WAIT_S", 0.01)
    monkeypatch.setattr("app.core.limits.DEVICE_RETRY_SECONDS", 0)
    monkeypatch.setattr(index_rebuild, "_load", lambda *arguments: resume.wait(60) and load(*arguments))
    with closing(IsolatedDevice(marker.device_id, files, ("cluster", "node"), time.monotonic)) as device:
        assert eventually(lambda: device.check_health() or "3 of 4 segments read" in device.health().why, 30)
        assert device.health().recovering
        resume.set()
        assert eventually(lambda: device.check_health() or device.health().status == DEVICE_UP, 30)
        assert device.stats().blobs == 40


def test_lookups_leave_the_event_loop_while_they_wait_for_the_disk(monkeypatch):
    now, in_thread = [0.0], Mock()
    monkeypatch.setattr(cold_index, "_major_faults", lambda: len(now))
    lookups = cold_index.IndexLookups(
        Mock(get=lambda _: now.append(now[-1] + 0.01) or "place"), in_thread, lambda: now[-1]
    )
    assert [lookups.get_cached(b"id") for _ in range(4)] == ["place"] * 3 + [None]
    assert lookups.get(b"id") is in_thread.return_value
    now.append(60.0)
    assert lookups.get(b"id") == "place"


def test_worker_that_waits_for_another_does_not_advise_stopping_it(tmp_path):
    device = filled(tmp_path)
    with (device.files / "lock").open() as lock, closing(ThreadPool(2)) as offload:
        assert system_calls.try_lock_file(lock.fileno())
        with pytest.raises(Unavailable, match="will be opened after another process"):
            reopening.StoreOpener(offload).open(device)
