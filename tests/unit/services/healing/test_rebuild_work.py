"""The work that a rebuild takes: calls of devices, syncs, bytes in memory and bytes a second."""

import os
from collections import Counter
from dataclasses import replace
from types import SimpleNamespace

import gevent
import pytest

from app.adapters.storage import codecs
from app.core import limits
from app.core.errors import Unavailable
from app.core.model import make_id
from app.core.placement.cluster_map import blob_id_for, erasure_coded_profile, fragment_id, replicated_profile
from app.core.placement.margins import margin_of
from app.ports.storage import BlobName
from app.services.context import ClockAndIds
from app.services.healing import group_walk, sweep_queue
from app.services.healing.redundancy import ClusterDeps, DataDeps, TimeDeps
from app.services.healing.scheduler import HealingDefaults, HealingScheduler
from roles.storage.node_devices import run_without_pause
from tests.model.healing_members import Inline, Memo, Reports
from tests.support.storage.chunk_stores import name_of, payload_of
from tests.support.storage.file_host import guarded_at
from tests.support.storage.memory_cluster import FaultyDevice, placement_of

NOW_MS = 1_800_000_000_000
CODED = erasure_coded_profile(1, "CODED", 2, 2)
COPIES = replicated_profile(1, "COPIES", 4)
NEW = 5


class Node:
    """One placement group on devices 1 to 4, in which the empty device 5 has just taken the place of device 1."""

    def __init__(self, profile=CODED, *, old_works=False, rate=0):
        self.profile = profile
        self.devices = {number: FaultyDevice(number) for number in range(1, 6)}
        before = placement_of(profile, 5, groups=1)
        self.placement = replace(
            before,
            devices={**before.devices, 1: replace(before.devices[1], state="draining" if old_works else "out")},
            current=replace(before.current, epoch=2, maps={4: ((NEW, 2, 3, 4),)}),
            previous=before.current,
            pending={4: frozenset({0})},
        )
        self.expected = {}
        self.reported = []
        self.now_s = 0.0
        self.is_confirmed = True
        self.healing = HealingScheduler(
            ClusterDeps(
                lambda: self.placement,
                lambda: frozenset(self.devices),
                dict,
                lambda: self.is_confirmed,
                self.reported.append,
                Reports(),
            ),
            DataDeps(self.devices.__getitem__, codecs.codec_for, Inline(), Memo(), Memo(), Memo()),
            TimeDeps(ClockAndIds(lambda: NOW_MS, lambda: bytes(16)), lambda: self.now_s, self.pause),
            HealingDefaults(bytes_per_s=rate, scrub_days=30),
        )

    def pause(self, seconds):
        until_s = self.now_s + seconds
        gevent.sleep(0)
        self.now_s = max(self.now_s, until_s)

    def write(self, lengths):
        """Write fragments, and record in `expected` those that belong on the new device."""
        for number, length in enumerate(lengths):
            chunk = payload_of(number, length)
            made = codecs.codec_for(2, 2).encode(chunk) if self.profile.erasure else [memoryview(chunk)] * 4
            blob_id = blob_id_for(1, make_id(NOW_MS - 10**7, number.to_bytes(10, "big")))
            for index, data in enumerate(made):
                self.devices[index + 1].store.put(BlobName(fragment_id(blob_id, index), bytes(32), bytes(16)), data)
            self.expected[blob_id] = bytes(made[0])

    def rebuild(self):
        self.healing.compare_turn()
        self.healing.repair_turn()

    def calls(self):
        return Counter(what for device in self.devices.values() for what, _, _ in device.calls)

    def held(self, number):
        device = self.devices[number]
        return {name.blob_id: bytes(device.read_fragment(name.blob_id)) for name in device.store.names()}

    def assert_rebuilt(self):
        assert self.held(NEW) == self.expected
        report = self.healing.ledger()["1"]
        assert (report.full, report.reduced, report.critical, report.lost) == (len(self.expected), 0, 0, 0)
        assert self.healing.work()[0].done == len(self.expected)
        assert self.reported


@pytest.mark.parametrize("profile", [CODED, COPIES], ids=["coded", "copies"])
@pytest.mark.parametrize("blobs", [300, 1_200])
def test_small_fragments_take_a_few_calls_for_each_batch(profile, blobs):
    node = Node(profile)
    node.write(1 + number * 7 % 500 for number in range(blobs))
    node.rebuild()
    calls = node.calls()
    assert calls.keys() == {"digests", "page", "read_small", "stats", "put_many", "verify_small"}
    assert calls.pop("digests") == 8
    assert calls.total() < blobs / 10
    node.assert_rebuilt()


def test_blobs_that_lack_the_same_fragment_are_judged_together_and_all_counted(monkeypatch):
    node, margins = Node(), []
    for module in (group_walk.__name__, margin_of.__module__):
        monkeypatch.setattr(f"{module}.margin_of", lambda *given: margins.append(given) or margin_of(*given))
    node.write([100] * 300)
    node.devices[2].store.delete_many([fragment_id(blob_id, 1) for blob_id in sorted(node.expected)[:7]])
    node.healing.compare_turn()
    report = node.healing.ledger()["1"]
    assert (report.full, report.reduced, report.critical, report.disks_survived) == (0, 293, 7, 0)
    assert len(margins) == 4  # for each of the two kinds, and two to decide whether the reduced ones need a search


def test_batches_are_bounded_in_bytes_and_leave_large_fragments_out(monkeypatch):
    monkeypatch.setattr(limits, "UPLOAD_RESERVE_PERCENT", 20)  # on a small device, it bounds each request too
    node = Node()
    node.write([2 * limits.SMALL_RANGE_BYTES_MAX] * 20 + [2 * limits.SMALL_RANGE_BYTES_MAX + 2, 10])
    node.rebuild()
    sizes = [length for what, _, length in node.devices[NEW].calls if what == "put_many"]
    assert len(sizes) == 2
    assert max(sizes) <= limits.SMALL_BATCH_BYTES_MAX
    assert node.calls()["put"] == 1
    node.assert_rebuilt()


def test_damaged_source_of_a_batch_is_replaced_by_another_source():
    node = Node()
    node.write([100] * 10)
    node.devices[2].rotten.add(fragment_id(min(node.expected), 1))
    node.rebuild()
    assert node.calls()["put"] == 1
    node.assert_rebuilt()


def test_fragment_that_is_not_read_back_intact_keeps_the_group_incomplete():
    node = Node()
    node.write([100] * 10)
    node.devices[NEW].rotten.add(min(node.expected))
    node.rebuild()
    report = node.healing.ledger()["1"]
    assert (report.full, report.reduced) == (9, 1)
    assert node.reported == []


@pytest.mark.parametrize("old_host", [2, NEW], ids=["source", "target"])
def test_host_without_batch_routes_is_asked_once_and_never_sent_a_batch(old_host):
    node, refused = Node(), []

    def refuse(fragment_ids, *_):
        refused.append(len(fragment_ids))
        raise Unavailable("404 no such path")

    device = node.devices[old_host]
    device.read_small = device.put_many = device.verify_small = refuse
    node.write([100] * 300)
    node.rebuild()
    assert refused == [1]
    node.assert_rebuilt()


@pytest.mark.parametrize("lengths", [[20_000] * 300, [600_000] * 10], ids=["small", "large"])
def test_reads_and_writes_together_reach_the_rate_limit_and_do_not_exceed_it(lengths):
    node = Node(rate=1_000_000)
    node.write(lengths)
    node.rebuild()
    assert node.now_s == pytest.approx(9.0, abs=0.05)  # two fragments are read for each one written
    node.assert_rebuilt()


def test_small_fragments_leave_a_working_device_in_batches_once_the_epoch_is_settled():
    node = Node(old_works=True)
    node.write([100] * 300)
    node.healing.rebalance_turn()
    assert node.calls()["delete"] == 0
    node.now_s += limits.HEAL_RETRY_SECONDS + limits.HEAL_EPOCH_SETTLE_SECONDS
    node.healing.rebalance_turn()
    node.rebuild()
    assert node.calls().total() < 60
    assert (node.held(1), node.held(NEW)) == ({}, node.expected)
    assert node.reported


def test_moved_fragment_is_kept_unless_it_was_read_intact_at_home_under_a_confirmed_placement():
    node = Node(old_works=True)
    node.write([100] * 10)
    node.devices[NEW].rotten.add(min(node.expected))
    for node.is_confirmed, kept in ((False, 10), (False, 10), (True, 1)):
        node.healing.rebalance_turn()
        node.now_s += limits.HEAL_RETRY_SECONDS + limits.HEAL_EPOCH_SETTLE_SECONDS
        assert len(node.held(1)) == kept
    assert min(node.expected) in node.held(1)
    node.rebuild()
    assert node.reported == []


def test_batch_takes_one_sync_and_is_read_back_from_the_disk_at_once(tmp_path, monkeypatch):
    syncs, dropped = [], []
    device = guarded_at(tmp_path, sync=syncs.append)
    device.put(name_of(0), memoryview(b"creates the segment"))
    syncs.clear()
    fragments = [(name_of(number), memoryview(b"x" * number)) for number in range(1, limits.SMALL_FRAGMENTS_MAX + 1)]
    device.put_many(fragments)
    assert len(syncs) == 1
    monkeypatch.setattr(os, "posix_fadvise", lambda fd, start, length, advice: dropped.append((length, advice)))
    assert device.verify_small([name.blob_id for name, _ in fragments]) == [len(data) for _, data in fragments]
    assert dropped == [(0, os.POSIX_FADV_RANDOM), (len(fragments) * 8192, os.POSIX_FADV_DONTNEED)]
    device.close()


def test_batches_of_a_device_leave_threads_to_clients(tmp_path, monkeypatch):
    device = guarded_at(tmp_path)
    device.put(name_of(1), memoryview(b"stored"))
    gate, pread = os.pipe(), os.preadv

    def slow_pread(fd, buffers, offset):
        if offset:
            os.read(gate[0], 1)
        return pread(fd, buffers, offset)

    monkeypatch.setattr(os, "preadv", slow_pread)
    batches = [gevent.spawn(device.read_small, [name_of(1).blob_id], 100) for _ in range(2 * limits.DEVICE_THREADS)]
    gevent.idle()
    try:
        device.put(name_of(2), memoryview(b"of a client"))
        assert not any(batch.ready() for batch in batches)
    finally:
        os.write(gate[1], bytes(len(batches)))
        gevent.joinall(batches)
        monkeypatch.undo()
        device.close()
        for fd in gate:
            os.close(fd)


def test_next_turn_begins_at_once_only_while_pages_are_left():
    steps, hurried, pages = [], [], iter([limits.HEAL_PAGES_MAX, limits.HEAL_PAGES_MAX - 1, 0])

    def run_every(name, interval_s, step):
        steps.append(step)
        return SimpleNamespace(run_now=lambda: hurried.append(name))

    run_without_pause(SimpleNamespace(run_every=run_every), "repair", lambda: next(pages))
    for _ in range(3):
        steps[0]()
        assert hurried == ["repair"]


def test_first_comparison_searches_the_groups_once(monkeypatch):
    node, searches = Node(COPIES), []
    node.write([100])
    node.placement = placement_of(COPIES, 5, groups=64)
    search = sweep_queue._due_for_comparison
    monkeypatch.setattr(sweep_queue, "_due_for_comparison", lambda *given: searches.append(1) or search(*given))
    while node.healing.compare_turn():
        pass
    assert node.healing.ledger()["1"].unswept == 0
    assert len(searches) < 8
