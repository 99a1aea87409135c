"""Compaction copies data only for a gain, and yields to clients."""

import random
from contextlib import ExitStack
from unittest.mock import Mock, patch

import pytest

from app.adapters.storage import compaction, disk_budget, replay
from app.adapters.storage.deletion import MERGE_LOCK_BYTE
from app.adapters.storage.device_files import DeviceFiles
from app.adapters.storage.device_state import OPEN, read_state
from app.adapters.storage.index_counts import SegmentCounts
from app.adapters.storage.index_layers import IndexLayers
from app.adapters.storage.merge_policy import MergePolicy
from app.adapters.storage.system_calls import try_lock_byte_shared
from app.core.errors import Full
from app.core.limits import KIB, MIB, SEGMENT_BYTES_MAX
from app.runtime import disk_space
from tests.support.storage.chunk_stores import device_at, name_of, opened, read_all

pytestmark = pytest.mark.real_disk

DATA = memoryview(bytes(252 * KIB))  # its record has 256 KiB


@pytest.fixture
def space_is_low(monkeypatch):
    monkeypatch.setattr(DeviceFiles, "is_space_low", mock := Mock(return_value=False))
    return mock


def with_live_share(root, kept, of):
    """Two sealed segments of 8 MiB."""
    device = device_at(root, segment_bytes_max=8 * MIB + 4 * KIB)
    with opened(device) as store:
        assert not any(store.put_many([(name_of(number), DATA) for number in range(64)]))
        assert all(store.delete_many([name_of(number).blob_id for number in range(64) if number % of >= kept]))
    return device


def merges(device, store):
    before = device.segment_ids()
    while store.maintain():
        pass
    return device.segment_ids() != before


@pytest.mark.parametrize("is_low", [False, True])
def test_segments_whose_dead_records_are_holes_are_not_merged(tmp_path, space_is_low, is_low):
    device, space_is_low.return_value = with_live_share(tmp_path, 1, 4), is_low
    with opened(device) as store:
        assert not merges(device, store)


@pytest.mark.parametrize(("kept", "needs_low_space"), [(1, False), (3, True)])
def test_space_returns_without_hole_punching(tmp_path, monkeypatch, space_is_low, kept, needs_low_space):
    monkeypatch.setattr(disk_space, "punch", lambda *_: False)
    device = with_live_share(tmp_path, kept, 4)
    with opened(device) as store:
        assert merges(device, store) != needs_low_space
        space_is_low.return_value = True
        assert merges(device, store) == needs_low_space
        assert store.stats().bytes_allocated == pytest.approx(kept * 4 * MIB, rel=0.02)


@pytest.mark.parametrize(("has_clients", "is_low"), [(True, False), (True, True), (False, False)])
def test_merge_yields_to_clients_unless_space_is_low(tmp_path, monkeypatch, space_is_low, has_clients, is_low):
    monkeypatch.setattr(disk_space, "punch", lambda *_: False)
    monkeypatch.setattr(compaction, "_PORTION_BYTES", MIB)
    monkeypatch.setattr(disk_budget, "_sleep", rests := Mock())
    monkeypatch.setattr(disk_budget.DiskBudget, "_has_clients", lambda _: has_clients)
    device, space_is_low.return_value = with_live_share(tmp_path, 1, 4), is_low
    with opened(device) as store:
        assert merges(device, store)
    assert rests.call_count >= 4 if has_clients and not is_low else not rests.called


@pytest.mark.parametrize(("free_mib", "is_merged"), [(40, True), (10, False), (0, True)])
def test_merge_on_btrfs_leaves_half_of_the_free_space_until_the_disk_is_full(
    tmp_path, monkeypatch, space_is_low, free_mib, is_merged
):
    """The two segments have 6 MiB of live records."""
    device = with_live_share(tmp_path, 3, 8)
    space_is_low.return_value = True
    with opened(device) as store:
        monkeypatch.setattr(DeviceFiles, "is_btrfs", lambda _: True)
        monkeypatch.setattr(DeviceFiles, "free_bytes", lambda _: free_mib * MIB)
        before = set(device.segment_ids())
        merges(device, store)
        assert len(device.segment_ids()) == (1 if is_merged else len(before))


@pytest.mark.parametrize("obstacle", ["full disk", "deletion"])
def test_sources_of_an_unfinished_merge_are_left_alone_until_its_commit(tmp_path, monkeypatch, space_is_low, obstacle):
    monkeypatch.setattr(disk_space, "punch", lambda *_: False)
    device = with_live_share(tmp_path, 1, 32)
    sources = set(device.segment_ids())
    with opened(device) as store:
        with monkeypatch.context() as patched, ExitStack() as deletion:
            failing = (IndexLayers, "save") if obstacle == "full disk" else (replay, "drop_replaced")
            with patch.object(*failing, Mock(side_effect=Full("injected"))) as failure, pytest.raises(Full):
                store.maintain()
            if obstacle == "full disk":
                patched.setattr(*failing, failure)
            else:
                [copy] = set(device.segment_ids()) - sources
                assert try_lock_byte_shared(deletion.enter_context(device.open_for_update(copy)), MERGE_LOCK_BYTE)
            assert [store.maintain() for _ in range(3)] == [0, 0, 0]
            assert (read_state(device).word, sources <= set(device.segment_ids())) == (OPEN, True)
        store.maintain()
        assert sources.isdisjoint(device.segment_ids())
        assert [read_all(store, name_of(number).blob_id) for number in (0, 32)] == [DATA, DATA]


def test_long_churn_keeps_writes_and_files_bounded():
    """Each day, 10 % of 64 GiB in records of 8 MiB are replaced at random."""
    dice, policy, size = random.Random(1), MergePolicy(SEGMENT_BYTES_MAX, 1 << 40), 8 * MIB
    files, written, copied = [(32, 32)] * 256, 0, 0  # live and all records
    for _ in range(200):
        files = [(sum(dice.random() > 0.1 for _ in range(live)), total) for live, total in files]
        new = 256 - sum(live for live, _ in files) // 32
        files, written = [file for file in files if file[0]] + [(32, 32)] * new, written + 32 * new
        counts = [SegmentCounts(live, 0, live * size, live * size, total * size, True) for live, total in files]
        for group in policy.groups(dict(enumerate(counts))):
            moved = sum(files[number][0] for number in group)
            copied += moved
            for number in group:
                files[number] = (0, 0)
            files.append((moved, moved))
    assert 0 < copied < written / 16
    assert len(files) < 4 * 256
