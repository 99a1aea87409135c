"""A device has synced every blob and deletion that it reports, and changes its files in a recoverable order."""

import os
import shutil
from contextlib import closing
from dataclasses import replace
from unittest.mock import Mock

import lmdb
import pytest

from app.adapters.storage import (
    compaction,
    deletion,
    index_location,
    index_rebuild,
    journal,
    recovery,
    replay,
    segments,
    shared_sync,
)
from app.adapters.storage.contents import ContentsFile
from app.adapters.storage.index import Index
from app.adapters.storage.journal import locked_journal
from app.adapters.storage.recovery import recover
from app.adapters.storage.segment_format import PAGE, RecordLocation
from app.core.callbacks import do_nothing
from app.core.errors import Conflict
from app.runtime import disk_space
from tests.support.storage.chunk_stores import device_at, drop_contents, name_of, opened, payload_of, records_end

LENGTH = 2 * PAGE
CONFIRMED = "index/confirmed"  # without it, a recovery accepts one more checkpoint
IN_USE = {"volatile": ["recent.mdb", CONFIRMED], "leftovers": ["pending/*"]}  # a recovery replays the recent changes
DELETING = IN_USE | {"volatile": ["journal", *IN_USE["volatile"]]}  # its mark of a finished batch may be lost
CLOSED = {"volatile": [CONFIRMED], "leftovers": ["pending/*", "runs"], "apart": [("index/*.mdb", "state")]}


def put(store, *numbers):
    assert not any(store.put_many([(name_of(number), memoryview(payload_of(number, LENGTH))) for number in numbers]))


def delete(store, *numbers):
    assert all(store.delete_many([name_of(number).blob_id for number in numbers]))


def place_of(device, number):
    with closing(Index(device)) as index:
        return index.get(name_of(number).blob_id)


@pytest.fixture
def device(tmp_path):
    """Five sealed segments of four blobs."""
    made = device_at(tmp_path / "device", segment_bytes_max=13 * PAGE, step_bytes=13 * PAGE, small_index_bytes=0)
    with opened(made) as store:
        put(store, *range(20))
    return made


@pytest.fixture
def without_holes(monkeypatch):
    monkeypatch.setattr(disk_space, "punch", lambda *_: False)


def test_new_device_is_durable(durable, tmp_path):
    device = device_at(tmp_path / "mount/device")
    with durable(
        *("recovery._create_directories", "index_location.place_index", "index_location.reserve_spare"),
        *("IndexRecovery.run", "device_state.mark_closed", "device_state.write_state"),
        **CLOSED,
    ):
        recover(device)
    with durable():
        recovery.claim_device(device, "cluster", "node")


def test_directory_that_an_operator_has_just_created_for_a_device_is_synced(durable, tmp_path):
    with durable(**CLOSED):
        (tmp_path / "device").mkdir()
        recover(device_at(tmp_path / "device"))


def test_put_is_durable(durable, device):
    with opened(device) as store:
        with durable("OpenSegment.__init__", "DeviceFiles.add_pending", **IN_USE, apart=[("pending/*", "segments/*")]):
            put(store, 20)
        with durable("SegmentWriter._commit", "OpenSegment.sync", **IN_USE):
            put(store, 21)
        with durable("contents.seal_file", **IN_USE):
            put(store, 22, 23, 24)


def test_refused_put_stays_dead(durable, device):
    with opened(device) as store, durable("SegmentWriter._add_to_index", **IN_USE), pytest.raises(Conflict):
        store.put(name_of(0), memoryview(b"other"))


def test_index_is_synced_before_the_device_is_marked_closed(durable, device):
    with durable("recovery.leave_device", "Index.sync", "IndexLayers.sync", **CLOSED), opened(device) as store:
        put(store, 20)


def test_checkpoint_of_the_index_is_durable(durable, device):
    with opened(device) as store:
        put(store, 20)
        with durable("DeviceJournal.write", **IN_USE, apart=[("data.mdb", "journal")]):
            store._index.checkpoint()


@pytest.mark.parametrize("numbers", [[0], [0, 4, 8, 12, 16]], ids=["one_segment", "shared_sync"])
@pytest.mark.parametrize("has_holes", [True, False])
def test_deletion_is_durable(durable, device, monkeypatch, request, numbers, has_holes):
    monkeypatch.setattr(shared_sync, "_has_much_dirty_data", lambda: False)
    monkeypatch.setattr(disk_space, "file_system_magic", lambda _: disk_space.EXT4_MAGIC)
    if not has_holes:
        request.getfixturevalue("without_holes")
    with (
        opened(device) as store,
        durable(
            "shared_sync._sync_file_system" if len(numbers) > 1 else "shared_sync.sync_segments",
            **DELETING,
            apart=[("journal", "segments/*")],
        ) as disk,
    ):
        delete(store, *numbers)
    assert name_of(0).blob_id in disk.versions(device.root / "journal")[-1]


def assert_records_change_before_the_table(disk, device, place):
    """Otherwise a rebuild would omit a blob that the index, or a scan of the segment, still finds."""
    end = records_end(path := device.segments / os.path.basename(device.path(place.segment_id)))
    first, *_, last = versions = disk.versions(path)
    assert first[end:] != last[end:]
    assert last[:end] + first[end:] in versions


@pytest.mark.usefixtures("without_holes")
def test_interrupted_deletion_is_durable(durable, device, monkeypatch):
    place = place_of(device, 0)
    with opened(device) as store, durable("deletion.finish_deletions", **DELETING) as disk:
        monkeypatch.setattr(deletion, "sync_segments", Mock(side_effect=KeyboardInterrupt))
        with pytest.raises(KeyboardInterrupt):
            deletion.delete_blobs(store._device, store._index, [name_of(0).blob_id])
        deletion.finish_abandoned(store._device, store._index)
    assert_records_change_before_the_table(disk, device, place)


def test_discarded_duplicate_is_durable(durable, device):
    place = place_of(device, 0)
    with durable("deletion.discard_duplicate") as disk:
        deletion.discard_duplicate(device, name_of(0).blob_id, place)
    assert_records_change_before_the_table(disk, device, place)


def test_discarded_table_of_contents_is_durable(durable, device):
    with device.open_for_update(device.segment_ids()[0]) as fd, durable("ContentsFile.discard"):
        head = segments.read_head(fd)
        ContentsFile(device, fd, head, segments.read_end(fd, head)).discard()


def test_journal_that_grows_or_overflows_is_durable(durable, device, monkeypatch):
    entries = [(bytes(16), RecordLocation(1, PAGE, 1))] * journal.DELETIONS_MAX
    with locked_journal(device) as locked:
        locked.add(entries)
        with durable("DeviceJournal._extend"):
            locked.add(entries)
        monkeypatch.setattr(journal, "_EXTENDED_ENTRIES_MAX", 0)
        with durable("DeviceJournal.add"):
            locked.add(entries)


@pytest.mark.usefixtures("without_holes")
def test_merge_is_durable(durable, device):
    sources = [place_of(device, number).segment_id for number in (0, 4)]
    order = [(f"{source:016x}.seg", other) for source in sources for other in ("data.mdb", "*.tmp")]
    with opened(device) as store:
        delete(store, 1, 2, 3, 5, 6, 7)
        with durable("DeviceFiles.delete_segments", **DELETING, apart=order):
            heads = [store._maintenance._head(source) for source in sources]
            assert compaction.merge(store._device, store._index, heads)
    assert not set(sources) & set(device.segment_ids())


def test_recovery_after_a_kill_is_durable(durable, device, tmp_path):
    with opened(device) as store:
        put(store, 20)
        shutil.copytree(device.root, tmp_path / "killed")
    killed = replace(device, root=tmp_path / "killed")
    with durable("replay._seal", "index_location.discard_recent", **CLOSED):
        assert not recover(killed).rebuilt


@pytest.mark.parametrize("is_sealed", [False, True])
def test_records_of_a_killed_writer_are_synced_before_they_are_indexed(durable, device, tmp_path, is_sealed):
    other = replace(device, root=tmp_path / "other")
    with opened(other) as store:
        put(store, 20)
        (source,) = other.segments.iterdir()
        data = source.read_bytes()
    path, segment_id = device.segments / source.name, int(source.stem, 16)
    path.touch()
    with (
        closing(Index(device)) as index,
        durable("replay._add_sealed" if is_sealed else "replay._seal", **IN_USE) as disk,
    ):
        path.write_bytes(source.read_bytes() if is_sealed else data)
        index.add = Mock(side_effect=lambda *_: [] if not disk.unsynced(["segments/*"]) else pytest.fail("unsynced"))
        replay.settle_segment(device, index, segment_id)
        assert index.add.called


def test_rebuild_is_durable(durable, device):
    drop_contents(device)
    (device.root / "state").write_text("damaged")
    with durable(
        *("IndexRecovery._discard_index", "index_location.empty_directory"),
        *("index_rebuild.rebuild", "index_rebuild._live_rows"),
        **CLOSED,
    ):
        assert recover(device).rebuilt


def test_state_says_that_a_rebuild_can_be_resumed_only_when_that_is_true(durable, device, monkeypatch):
    (device.root / "state").write_text("damaged")
    shutil.rmtree(device.pending)
    monkeypatch.setattr(index_rebuild, "rebuild", Mock(side_effect=KeyboardInterrupt))
    monkeypatch.setattr(Index, "__init__", Mock(side_effect=KeyboardInterrupt))
    with durable(apart=[("pending", "state"), ("index/*", "state")]), pytest.raises(KeyboardInterrupt):
        recover(device)


def test_adopted_index_of_an_earlier_release_is_durable(durable, device):
    with lmdb.open(str(device.index), max_dbs=4) as env, env.begin(write=True) as txn:
        txn.put(b"digest", txn.get(b"totals")[-8:])
        assert all(txn.delete(key) for key in (b"totals", b"tokens", b"digested"))
    for name in ("journal", "index/recent.mdb"):
        (device.root / name).unlink()
    (device.root / "state").write_text("clean")
    order = [("journal", "state"), ("data.mdb", "state")]
    with durable("IndexRecovery._adopt", **CLOSED | {"apart": order}):
        assert not recover(device).rebuilt


def test_index_moves_to_another_disk(durable, device, tmp_path):
    (tmp_path / "ssd").mkdir()
    moved = replace(device, indexes=tmp_path / "ssd")
    with durable("index_location._copy_index", apart=[("ssd/*", "device/index")], leftovers=[".zapfs-probe-*"]):
        index_location.place_index(moved, "id", pytest.fail, do_nothing)
    assert device.index.is_symlink()


def test_index_moves_off_a_full_disk_and_back(durable, device, tmp_path):
    (tmp_path / "data").mkdir()
    device = replace(device, overflow=tmp_path / "data/overflow")
    with durable("index_location.move_to_overflow", apart=[("overflow", "device/index")]):
        assert index_location.move_to_overflow(device, "id", do_nothing)
    with durable(leftovers=["overflow/*"]):
        index_location.place_index(device, "id", pytest.fail, do_nothing)
    assert not device.index.is_symlink()
