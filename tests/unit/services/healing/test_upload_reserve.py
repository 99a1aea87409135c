"""Background writes stop at the space that is reserved for uploads, and finish what full devices need."""

from collections import Counter
from dataclasses import replace
from functools import partial
from types import SimpleNamespace

import pytest

from app.core import limits
from app.core.cluster.commands import PutProfile, RaiseFormats, ReplaceDevices
from app.core.cluster.state import FORMATS
from app.core.placement.cluster_map import (
    DRAINING,
    IN,
    OUT,
    STANDARD,
    DeviceReport,
    Layout,
    NodeReport,
    Placement,
    erasure_coded_profile,
    group_of,
    replicated_profile,
)
from app.ports.storage import ChunkStoreStats
from app.services.healing.reserve import ReservingWriter, Target
from tests.model.healing_world import World
from tests.support.storage.healing import SETTLED_S, holds, homes, lose

TWO, THREE = (replicated_profile(0, STANDARD, copies) for copies in (2, 3))
CODED = erasure_coded_profile(0, STANDARD, 4, 2)
SIZE = 1_000  # in fragments
RESERVE = 22  # 2 %, and a chunk of two fragments
OVERSHOOT = 5  # by machines that write at the same time


class FullCluster(World):
    """Device n is on the machine `machines[n - 1]`, and has room for `limit[n]` fragments of these blobs. The rest of
    its SIZE holds other data. `calls`: of healing, by kind."""

    groups = 16

    def __init__(self, monkeypatch, machines, profile, blobs=0, arranged=()):
        self._machines, self._profile = machines, profile
        self.limit, self.calls = {}, Counter()
        super().__init__(1, calm=True)
        self.length = len(self.made(profile).fragments[0])
        monkeypatch.setattr(limits, "CHUNK_BYTES_MAX", 2 * self.length)
        if arranged:
            self.arrange(*arranged, pending=False)
        for _ in range(blobs):
            self.write()
        self.tick(SETTLED_S)
        self.watch = lambda what, device, fragment: self.calls.update([what])

    def found_at_random(self):
        self.length = 1
        self.command(RaiseFormats("", FORMATS))
        self.command(PutProfile("", self._profile))
        self.set_state(IN, *map(self.add_device, self._machines))

    def add_device(self, node_id):
        number = super().add_device(node_id)
        self.devices[number].stats = partial(self.stats_of, number)
        return number

    def zone(self, node_id, number):
        return "default"

    def free_of(self, number):
        return self.limit.get(number, SIZE) - len(self.devices[number].held_by_id)

    def leave_free(self, fragments, *numbers):
        self.limit |= {number: len(self.devices[number].held_by_id) + fragments for number in numbers or self.devices}

    def is_full(self, number):
        return self.free_of(number) <= 0

    def stats_of(self, number):
        used = (SIZE - self.free_of(number)) * self.length
        return ChunkStoreStats(1, used, used, SIZE * self.length - used, 1)

    def report(self, node_id):
        numbers = (number for number, device in self.truth.devices.items() if device.node_id == node_id)
        devices = (DeviceReport(n, "up", SIZE * self.length, self.free_of(n) * self.length, 1) for n in numbers)
        return NodeReport(node_id, "file", 0, self.truth.current.epoch, devices=tuple(devices))

    def arrange(self, *numbers, pending=True):
        """Begin an epoch in which every group has these homes."""
        truth, width = self.truth, self._profile.width
        current = Layout(truth.current.epoch + 1, {width: (numbers,) * self.groups})
        moving = {"previous": truth.current, "pending": {width: frozenset(range(self.groups))}} if pending else {}
        self.state = replace(self.state, placement=replace(truth, current=current, **moving))
        self.hear()

    def run(self, rounds, turns=("repair_queue", "compare", "repair", "rebalance")):
        for _ in range(rounds):
            self.tick(limits.HEAL_RETRY_SECONDS + 1)
            self.hear()
            self.heal(list(self.members.values()), turns)

    def least_free(self):
        return min(self.free_of(number) for number, device in self.truth.devices.items() if device.state == IN)

    def is_at_home(self):
        stored = sum(len(device.held_by_id) for device in self.devices.values() if self.counts(device))
        is_complete = all(holds(self, blob, place) for blob in self.live.values() for place in homes(self, blob))
        return is_complete and stored == len(self.live) * self._profile.width and not self.truth.pending


@pytest.fixture(params=["by group", "in disk order"])
def cluster(request, monkeypatch):
    if request.param == "in disk order":
        monkeypatch.setattr(limits, "BULK_FRAGMENTS_MIN", 1)
    return partial(FullCluster, monkeypatch)


@pytest.mark.parametrize("state", [OUT, DRAINING])
def test_removal_that_does_not_fit_stops_at_the_reserve_rests_and_resumes(cluster, state):
    world = cluster("aaaabbbbcccc", CODED, 200)
    world.leave_free(RESERVE + 10)
    world.set_state(state, 9, 10, 11, 12)
    world.run(20)
    assert RESERVE - OVERSHOOT <= world.least_free() <= RESERVE
    world.run(80)
    world.calls.clear()
    world.run(30, ("repair",))
    assert world.calls.pop("page", 0) <= 2 * world.groups * len(world.devices), "each group is listed at most twice"
    world.run(30, ("rebalance",))
    assert world.calls["digests"] <= 6 * len(world.devices)
    assert world.calls["whole"] + world.calls["read_bulk"] + world.calls["put"] == 0
    world.limit.clear()
    world.run(4)
    assert world.is_at_home()


def test_handoffs_never_use_the_reserve(cluster):
    world = cluster("abcd", THREE, 30, arranged=(1, 2, 3))
    world.devices[3].held_by_id.clear()
    world.leave_free(0)
    world.leave_free(RESERVE + 5, 4)
    world.run(4)
    assert RESERVE - OVERSHOOT <= world.free_of(4) <= RESERVE


def test_fragments_of_a_machine_that_stays_in_the_layout_are_not_rebuilt(cluster):
    world = cluster("aaaabbbbcccc", CODED, 30)
    world.members["c"].up = False
    world.members["a"].suspects.blobs += list(world.live)
    world.run(45)
    assert world.calls["put"] == 0


@pytest.mark.parametrize("free", [0, 10, 50])
def test_returning_machine_catches_up_until_it_is_as_full_as_the_others(cluster, free):
    world = cluster("aabbcc", THREE, 100)
    world.leave_free(free)
    for number in 5, 6:
        world.devices[number].held_by_id.clear()
    world.run(4)
    assert world.is_at_home()


def test_returning_machine_leaves_the_space_that_uploads_have_on_the_others(cluster):
    world = cluster("abc", THREE, 100)
    world.leave_free(0)
    world.leave_free(10, 2)
    world.devices[3].held_by_id.clear()
    world.run(4)
    assert 10 - OVERSHOOT <= world.free_of(3) <= 10


def test_replacement_of_a_disk_becomes_as_full_as_the_others(cluster):
    world = cluster("aaaaaa", CODED, 60)
    world.leave_free(0)
    new = world.add_device("a")
    world.limit[new] = 60
    assert not world.command(ReplaceDevices("", (new,), (), (1,))).error
    world.run(4)
    assert world.is_at_home()


def test_devices_that_a_rebuild_fills_do_not_follow_each_other_into_the_reserve(cluster):
    world = cluster("aaabbbccc", CODED, 200)
    world.leave_free(5)
    world.leave_free(RESERVE + 5, 1, 2, 4, 5)  # too few for an upload, until another one is freed
    world.set_state(OUT, 7, 8, 9)
    world.run(6, ("compare", "repair"))
    assert min(map(world.free_of, (1, 2, 4, 5))) >= RESERVE - OVERSHOOT


@pytest.mark.parametrize(("machines", "profile"), [("aabbcc", THREE), ("aaabbbccc", CODED)])
def test_added_disks_relieve_a_full_cluster(cluster, machines, profile):
    world = cluster(machines, profile, 150)
    world.leave_free(0)
    world.set_state(IN, *map(world.add_device, "abc"))
    world.run(12)
    assert world.is_at_home()


def test_move_may_make_its_target_as_full_as_its_source(cluster):
    world = cluster("abcde", TWO, 6, arranged=(1, 2))
    world.leave_free(0, 1)
    world.leave_free(RESERVE - 2, 3)
    world.arrange(3, 2)
    world.run(6)
    assert world.is_at_home()


def test_exchange_uses_the_reserve(cluster):
    world = cluster("abcd", TWO, 20, arranged=(1, 2))
    world.leave_free(2, 1, 2)
    world.arrange(2, 1)
    world.run(60)
    assert world.is_at_home()


def test_damaged_fragment_is_replaced_on_a_full_device(cluster):
    world = cluster("abcd", THREE, 1, arranged=(1, 2, 3))
    (blob,) = world.live.values()
    world.leave_free(0, 1)
    world.devices[1].rot(blob.name.blob_id)
    world.members["a"].suspects.blobs.append(blob.name.blob_id)
    world.run(1, ("repair_queue",))
    assert world.is_at_home()


def test_scarce_space_goes_to_the_weakest_objects(cluster):
    """None is critical. The weaker ones are in the last groups, and lack a second copy."""
    world = cluster("aaaaaaaa", replicated_profile(0, STANDARD, 4), 60, arranged=(1, 2, 3, 4))
    weak = [blob for blob in world.live.values() if group_of(blob.name.blob_id, world.groups) >= 12]
    world.devices[4].held_by_id.clear()
    for blob in weak:
        lose(world, blob, (2, 3))
    world.leave_free(RESERVE, 3, 5, 6, 7, 8)
    world.leave_free(RESERVE + len(weak), 4)
    world.run(1, ("compare",))
    world.run(3)
    assert weak
    assert set(world.devices[4].held_by_id) == {blob.named(3).blob_id for blob in weak}


def test_free_space_that_a_device_measured_before_the_writes_does_not_count(cluster):
    world = cluster("abc", THREE, 100)
    world.devices[3].held_by_id.clear()
    world.leave_free(RESERVE + 30, 3)
    outdated = world.stats_of(3).bytes_free
    world.devices[3].stats = lambda: replace(world.stats_of(3), bytes_free=outdated)
    world.hear = lambda: None
    for member in world.members.values():
        member.health = {name: replace(one, report=None) for name, one in member.health.items()}
    world.heal(list(world.members.values()), ("compare",))
    world.heal([world.members["a"]], ("repair",))
    assert RESERVE - 1 <= world.free_of(3) <= RESERVE + 1


def test_space_that_other_files_free_is_noticed_while_writes_are_tried():
    device, now = SimpleNamespace(free=15 << 30, put_bulk=lambda fragments: [None]), [0]
    device.stats = lambda: ChunkStoreStats(1, 985 << 30, 985 << 30, device.free, 1)
    writer = ReservingWriter(SimpleNamespace(placement=Placement, health=dict), lambda _: device, lambda: now[0])
    refused = []
    for now[0] in range(10):
        refused += filter(None, writer.put_bulk(Target(1), [(None, memoryview(b"x"))]))
        device.free = 1000 << 30
    assert len(refused) == 5
