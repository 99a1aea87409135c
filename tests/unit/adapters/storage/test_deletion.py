"""Batches of deletions: their cost, their errors, and what remains when one is interrupted."""

import errno
import os
import shutil
from contextlib import closing
from dataclasses import replace
from itertools import count
from unittest.mock import Mock, patch

import pytest

from app.adapters.storage import contents, deletion, journal, segments, shared_sync
from app.adapters.storage.device_files import DeviceFiles
from app.adapters.storage.disk_budget import DiskBudget
from app.adapters.storage.index_layers import IndexLayers
from app.adapters.storage.only_device import OnlyDevice
from app.adapters.storage.recovery import recover
from app.adapters.storage.segment_format import PAGE
from app.adapters.storage.store import SegmentStore
from app.core.errors import Full, Unavailable
from app.core.limits import DEVICE_CALL_SECONDS_MAX
from app.ports.storage import DiskPosition
from app.runtime import disk_space
from app.runtime.tasks import ThreadPool
from tests.support.storage.chunk_stores import (
    device_at,
    name_of,
    opened,
    payload_of,
    read_all,
    recovered_blobs,
    segment_files,
)
from tests.support.storage.file_host import guarded_at

pytestmark = pytest.mark.real_disk

LENGTH = 2 * PAGE
SEGMENT_BYTES = 13 * PAGE  # four records
EIO = OSError(errno.EIO, "injected")


def ids(numbers):
    return [name_of(number).blob_id for number in numbers]


def put(store, numbers):
    assert not any(store.put_many([(name_of(number), memoryview(payload_of(number, LENGTH))) for number in numbers]))


def filled(root, blobs, **options):
    device = device_at(root, **{"segment_bytes_max": SEGMENT_BYTES, "small_index_bytes": 0, **options})
    with opened(device) as store:
        put(store, range(blobs))
    return device


def present(device):
    with opened(device) as store:
        return [int.from_bytes(name.blob_id) for name in store.names()]


def present_after_rebuild(device):
    shutil.rmtree(device.index)
    return present(device)


def killed_copy(device, root):
    """The device as a kill would leave it now. The copy has no holes."""
    shutil.copytree(device.root, root)
    return replace(device, root=root)


@pytest.fixture
def syncfs(monkeypatch):
    monkeypatch.setattr(shared_sync, "_has_much_dirty_data", lambda: False)
    monkeypatch.setattr(disk_space, "file_system_magic", lambda _: disk_space.EXT4_MAGIC)
    monkeypatch.setattr(shared_sync, "sync_file_system", mock := Mock())
    return mock


def test_scattered_deletions_share_syncs_and_do_not_access_the_tables_of_contents(tmp_path, monkeypatch, syncfs):
    device = filled(tmp_path, 160, sync=Mock())
    with opened(device) as store, monkeypatch.context() as patched:
        device.sync.reset_mock()
        patched.setattr(os, "pread", reads := Mock(wraps=os.pread))
        patched.setattr(os, "pwritev", writes := Mock(wraps=os.pwritev))
        assert all(store.delete_many(ids(range(1, 160, 4))))
        assert (device.sync.call_count, syncfs.call_count, writes.call_count) == (2, 1, 0)
        assert {call.args[2] for call in reads.call_args_list} == {0, 4 * PAGE}
    monkeypatch.setattr(segments, "decode_record_head", Mock(side_effect=AssertionError("a header was read")))
    assert present_after_rebuild(device) == [number for number in range(160) if number % 4 != 1]


@pytest.mark.parametrize(("length", "most"), [(100 * 1024, 16), (LENGTH, 64)])
def test_dead_headers_are_flushed_in_portions_so_that_clients_do_not_wait_for_all(tmp_path, monkeypatch, length, most):
    flushed = [0]
    device = device_at(tmp_path, sync=lambda _: flushed.append(0))

    def count_header(*arguments):
        flushed[-1] += 1
        mark_dead(*arguments)

    mark_dead = deletion.mark_dead
    monkeypatch.setattr(deletion, "mark_dead", count_header)
    monkeypatch.setattr(disk_space, "punch", lambda *_: False)
    with opened(device) as store:
        store.put_many([(name_of(number), memoryview(payload_of(number, length))) for number in range(64)])
    with opened(device) as store:
        assert all(store.delete_many(ids(range(64))))
    assert sum(flushed) == 64
    assert most / 2 < max(flushed) <= most
    assert present_after_rebuild(device) == []


@pytest.mark.parametrize("obstacle", ["dirty data", "error of another file", "file system"])
def test_segments_are_synced_one_by_one_where_syncfs_is_unsuitable(tmp_path, monkeypatch, syncfs, obstacle):
    device = filled(tmp_path, 40, sync=Mock())
    monkeypatch.setattr(shared_sync, "_has_much_dirty_data", lambda: obstacle == "dirty data")
    syncfs.side_effect = EIO
    if obstacle == "file system":
        monkeypatch.setattr(disk_space, "file_system_magic", lambda _: 0)
    with opened(device) as store:
        device.sync.reset_mock()
        assert all(store.delete_many(ids(range(0, 40, 4))))
        assert (device.sync.call_count, syncfs.called) == (11, obstacle == "error of another file")


@pytest.mark.parametrize("is_space_low", [False, True])
def test_nearly_full_btrfs_is_committed_despite_dirty_data(tmp_path, monkeypatch, syncfs, is_space_low):
    monkeypatch.setattr(shared_sync, "_has_much_dirty_data", lambda: True)
    monkeypatch.setattr(disk_space, "file_system_magic", lambda _: disk_space.BTRFS_MAGIC)
    monkeypatch.setattr(DeviceFiles, "is_space_low", lambda _: is_space_low)
    with opened(filled(tmp_path, 4)) as store:
        assert (store.delete(name_of(0).blob_id), syncfs.called) == (True, is_space_low)


def test_error_that_syncfs_does_not_report_fails_the_batch(tmp_path, monkeypatch, syncfs):
    with opened(filled(tmp_path, 40)) as store:
        with monkeypatch.context() as patched:
            patched.setattr(shared_sync, "check_writeback", Mock(side_effect=EIO))
            with pytest.raises(Unavailable, match="Input/output error"):
                store.delete_many(ids(range(0, 40, 4)))
        assert store.stats().blobs == 40
        store.maintain()
        assert store.stats().blobs == 30


@pytest.mark.parametrize("rebuilds", [False, True])
@pytest.mark.parametrize("punched_pages", [0, 1, 3])
def test_interrupted_deletion_leaves_the_record_intact_or_absent(tmp_path, monkeypatch, punched_pages, rebuilds):
    device, punch = filled(tmp_path / "device", 4), disk_space.punch

    def punch_partly(fd, offset, length):
        punch(fd, offset + length - punched_pages * PAGE, punched_pages * PAGE)
        raise EIO

    with opened(device) as store, monkeypatch.context() as patched:
        patched.setattr(disk_space, "punch", punch_partly)
        with pytest.raises(Unavailable):
            store.delete(name_of(1).blob_id)
        killed = killed_copy(device, tmp_path / "killed")
    expected = [0, 2, 3] if punched_pages else [0, 1, 2, 3]
    for stopped in (device, killed):
        assert (present_after_rebuild if rebuilds else present)(stopped) == expected
        assert recovered_blobs(stopped)[1] == {name_of(n).blob_id: payload_of(n, LENGTH) for n in expected}


def test_journal_does_not_remove_a_blob_that_was_stored_again(tmp_path, monkeypatch):
    device = filled(tmp_path / "device", 8)
    with opened(device) as store:
        assert store.delete(name_of(1).blob_id)
        put(store, [1])
        monkeypatch.setattr(deletion, "sync_segments", Mock(side_effect=EIO))
        with pytest.raises(Unavailable):
            store.delete(name_of(5).blob_id)
        killed = killed_copy(device, tmp_path / "killed")
    with opened(killed) as store:
        assert read_all(store, name_of(1).blob_id) == payload_of(1, LENGTH)
    assert present(killed) == present_after_rebuild(killed) == [0, 1, 2, 3, 4, 6, 7]


def test_copy_without_holes_does_not_revive_deleted_blobs(tmp_path):
    device = filled(tmp_path, 4)
    with opened(device) as store:
        assert store.delete(name_of(1).blob_id)
    (path,) = segment_files(device)
    path.write_bytes(path.read_bytes())
    assert present_after_rebuild(device) == [0, 2, 3]


@pytest.mark.parametrize("reports_holes", [True, False])
def test_table_of_release_0_4_0_has_a_trailer_or_a_cleared_bit_after_a_deletion(tmp_path, monkeypatch, reports_holes):
    device = filled(tmp_path, 4)
    (path,) = segment_files(device)
    os.truncate(path, path.stat().st_size - contents._TRAILER_BYTES)
    if not reports_holes:
        monkeypatch.setattr(disk_space, "is_hole", lambda *_: False)
    with opened(device) as store:
        assert store.delete(name_of(1).blob_id)
    assert path.stat().st_size % 2 == reports_holes
    monkeypatch.setattr(segments, "decode_record_head", Mock(side_effect=AssertionError("a header was read")))
    assert present_after_rebuild(device) == [0, 2, 3]


@pytest.mark.parametrize("has_trailers", [False, True])
def test_deletions_on_zfs_never_ask_for_holes(tmp_path, monkeypatch, has_trailers):
    """OpenZFS commits its pool before it responds. Trailers were written by 0.5.0, or on another file system."""
    device = filled(tmp_path, 8) if has_trailers else None
    monkeypatch.setattr(disk_space, "file_system_magic", lambda _: disk_space.ZFS_MAGIC)
    device = device or filled(tmp_path, 8)
    assert {path.stat().st_size % 2 for path in segment_files(device)} == {has_trailers}
    with opened(device) as store, patch("os.lseek", wraps=os.lseek) as seek:
        assert store.delete_many(ids([1, 2, 5])) == [True] * 3
    assert not [call for call in seek.call_args_list if call.args[2] in (os.SEEK_DATA, os.SEEK_HOLE)]
    monkeypatch.setattr(segments, "decode_record_head", Mock(side_effect=AssertionError("a header was read")))
    assert present_after_rebuild(device) == [0, 3, 4, 6, 7]


@pytest.mark.parametrize("long_reads_fail", [False, True])
def test_listing_of_an_open_segment_on_zfs_never_asks_for_holes(tmp_path, monkeypatch, long_reads_fail):
    def read(fd, length, offset):
        if long_reads_fail and length > PAGE:
            raise EIO
        return pread(fd, length, offset)

    pread = os.pread
    monkeypatch.setattr(disk_space, "file_system_magic", lambda _: disk_space.ZFS_MAGIC)
    kept = [1, 3, 4, 32, 62]
    with opened(device_at(tmp_path)) as store:
        put(store, range(64))
        assert all(store.delete_many(ids(number for number in range(64) if number not in kept)))
        with patch("os.lseek", wraps=os.lseek) as seek, patch("os.pread", read):
            page = store.list_in_disk_order(DiskPosition(), 100)
    assert [fragment.name for fragment in page.fragments] == [name_of(number) for number in kept]
    assert not [call for call in seek.call_args_list if call.args[2] in (os.SEEK_DATA, os.SEEK_HOLE)]


def test_scrub_reports_a_live_record_that_has_become_a_hole(tmp_path):
    device = filled(tmp_path, 4)
    with opened(device) as store, segment_files(device)[0].open("r+b") as file:
        assert store.delete(name_of(0).blob_id)
        assert disk_space.punch(file.fileno(), 7 * PAGE, 3 * PAGE)
        damaged, position = [], DiskPosition()
        while position is not None:
            _, found, _, position = store.scrub(position, 3 * PAGE)
            damaged += found
    assert damaged == [name_of(2)]


@pytest.mark.parametrize("journal_grows", [True, False])
def test_kill_after_many_deletions_on_a_full_disk_needs_no_rebuild(tmp_path, monkeypatch, journal_grows):
    device = filled(tmp_path / "device", 800, segment_bytes_max=1 << 20)
    if not journal_grows:
        monkeypatch.setattr(journal, "_EXTENDED_ENTRIES_MAX", 0)
    with opened(device) as store, monkeypatch.context() as patched:
        patched.setattr(IndexLayers, "save", Mock(side_effect=Full("injected")))
        for first in range(0, 700, 100):
            assert all(store.delete_many(ids(range(first, first + 100))))
        killed = killed_copy(device, tmp_path / "killed")
    assert recover(killed).rebuilt != journal_grows
    assert present(killed) == list(range(700, 800))


@pytest.fixture
def batches(monkeypatch):
    """The positions of the blobs of each batch."""
    found, delete_many = [], SegmentStore.delete_many

    def record(store, blob_ids):
        found.append(store.positions(blob_ids))
        return delete_many(store, blob_ids)

    monkeypatch.setattr(deletion, "_BATCH_SEGMENTS_MAX", 3)
    monkeypatch.setattr(SegmentStore, "delete_many", record)
    return found


@pytest.mark.parametrize("is_space_low", [False, True])
@pytest.mark.parametrize("kind", ["one of several", "only"])
def test_bulk_deletion_runs_in_disk_order_and_yields_unless_space_is_low(
    tmp_path, monkeypatch, batches, kind, is_space_low
):
    monkeypatch.setattr(DeviceFiles, "is_space_low", lambda _: is_space_low)
    monkeypatch.setattr(DiskBudget, "run", budgeted := Mock(side_effect=lambda work: work()))
    guarded_at(tmp_path).close()
    files = filled(tmp_path, 36)
    with (
        closing(ThreadPool(2)) as offload,
        closing(OnlyDevice(files, offload) if kind == "only" else guarded_at(tmp_path)) as device,
    ):
        delete = device.delete_many if kind == "only" else device.delete_bulk
        assert all(delete(ids(range(2_000, 4_000))))
        assert batches == []
        assert all(delete(ids(sorted(range(2_000), key=lambda number: number % 7))))
        assert device.stats().blobs == 0
    positions = [position for batch in batches for position in batch]
    assert (positions, len(batches), budgeted.call_count) == (sorted(positions), 3, 0 if is_space_low else 3)


def test_bulk_deletion_defers_the_remaining_batches_after_its_deadline(tmp_path, batches):
    files = replace(filled(tmp_path, 36), clock=lambda: 2.0 * len(batches))
    with closing(ThreadPool(2)) as offload, closing(OnlyDevice(files, offload)) as device:
        deleted = device.delete_many(ids(range(36)))
        assert (sum(deleted), [not is_stored for is_stored in device.has_many(ids(range(36)))]) == (24, deleted)
        assert all(device.delete_many(ids(range(36))))


@pytest.mark.parametrize("slow_call", ["sync", "search for holes"])
def test_batch_on_a_slow_file_system_defers_segments_before_the_device_counts_as_down(tmp_path, monkeypatch, slow_call):
    """FUSE and network file systems hide ZFS, so each search for holes may wait for a commit of its pool."""
    syncs = Mock()
    searches = Mock(return_value=False)
    slow = syncs if slow_call == "sync" else searches
    device = replace(filled(tmp_path, 256), sync=syncs, clock=lambda: 0.25 * slow.call_count)
    monkeypatch.setattr(disk_space, "file_system_magic", lambda _: 0)
    monkeypatch.setattr(disk_space, "is_hole", searches)
    doomed = ids(range(0, 256, 4))
    with opened(device) as store:
        slow.reset_mock()
        deleted = store.delete_many(doomed)
        assert device.clock() < DEVICE_CALL_SECONDS_MAX / 2
        assert store.has_many(doomed) == [not is_gone for is_gone in deleted]
        with journal.locked_journal(device) as noted:
            assert (len(noted), noted.is_unfinished) == (sum(deleted), False)
        for _ in range(16):
            deleted = store.delete_many(doomed)
        assert all(deleted)
    assert present_after_rebuild(device) == [number for number in range(256) if number % 4]


def test_failing_batch_does_not_block_later_ones(tmp_path, monkeypatch, batches):
    files, calls, sync = filled(tmp_path, 36), count(), deletion.sync_segments

    def fail_first(device, fds):
        if not next(calls):
            raise EIO
        sync(device, fds)

    monkeypatch.setattr(deletion, "sync_segments", fail_first)
    with closing(ThreadPool(2)) as offload, closing(OnlyDevice(files, offload)) as device:
        assert sum(device.delete_many(ids(range(36)))) == 24
