"""When a file host has caught up, and how it replaces the devices that it no longer has."""

import os
from dataclasses import replace

import pytest

from app.core.cluster import ClusterState, apply
from app.core.cluster.commands import (
    FoundCluster,
    GroupsMoved,
    PutProfile,
    RaiseFormats,
    RegisterNode,
    SetDeviceState,
)
from app.core.cluster.state import FORMATS
from app.core.placement.cluster_map import (
    DRAINING,
    IN,
    OUT,
    STANDARD,
    WAITING,
    DeviceReport,
    NodeHealth,
    NodeReport,
    RedundancyCounts,
    replicated_profile,
)
from app.services.cluster.catch_up import SETTLE_SECONDS, CatchUp
from app.services.cluster.succession import succession_steps

FULL = RedundancyCounts(full=10)


class Hosts:
    """Host fN begins with device N. `present`: the device IDs of each host. `counts`: reported by the last host."""

    def __init__(self, count=3, copies=3, zones=1):
        self.zones = zones
        self.state = ClusterState()
        self.now = 0.0
        self.present = {}
        self.down = set()
        self.counts = FULL
        self.fragments = 10
        self.submit(FoundCluster, "c" * 32, 16)
        self.submit(RaiseFormats, FORMATS)
        for number in range(1, count + 1):
            self.new_volume(f"f{number}")
        self.submit(PutProfile, replicated_profile(0, STANDARD, copies))
        self.submit(SetDeviceState, tuple(self.placement.devices), IN)
        self.complete()
        self.catch_up = CatchUp("f1", lambda: self.now)

    @property
    def placement(self):
        return self.state.placement

    def submit(self, kind, *fields):
        self.state, outcome = apply(self.state, kind(os.urandom(8).hex(), *fields))
        assert not outcome.error, outcome

    def new_volume(self, name):
        self.present[name] = {os.urandom(16).hex()}
        zone = f"zone-{int(name[1:]) % self.zones}"
        self.submit(RegisterNode, name, f"{name}:1", zone, dict.fromkeys(self.present[name], 2**40), 1)

    def complete(self):
        for width, groups in self.placement.pending.items():
            self.submit(GroupsMoved, self.placement.current.epoch, width, tuple(groups))

    def health(self):
        found = {}
        for name, present in self.present.items():
            numbers = [number for number, device in self.placement.devices.items() if device.device_id in present]
            devices = tuple(DeviceReport(number, "up", 1, 1, self.fragments) for number in numbers)
            ledger = dict.fromkeys(map(str, self.placement.profiles), self.counts if name == "f3" else FULL)
            report = NodeReport(name, "file", 1, self.placement.current.epoch, "", devices, ledger)
            found[name] = NodeHealth(name, name not in self.down, 1, report)
        return found

    def obstacle_after(self, seconds=SETTLE_SECONDS + 2):
        for _ in range(seconds):
            self.now += 1
            self.catch_up.observe(self.placement, self.health())
        return self.catch_up.obstacle()

    def succeed(self, name="f1"):
        """Run the host's steps, and return the states of all devices."""
        for step in succession_steps(self.state, self.health(), name, self.present[name]):
            self.submit(step.command)
        return {
            number: "silent" if device.silent else device.state for number, device in self.placement.devices.items()
        }


def test_host_waits_until_sweeps_have_counted_the_writes_that_it_missed():
    hosts = Hosts()
    assert "heartbeat" in hosts.catch_up.obstacle()
    assert "recent writes" in hosts.obstacle_after(SETTLE_SECONDS - 1)
    assert hosts.obstacle_after(3) is None


def test_host_of_an_empty_cluster_does_not_wait():
    hosts = Hosts()
    hosts.fragments = 0
    assert hosts.obstacle_after(1) is None


@pytest.mark.parametrize(
    ("counts", "is_obstacle"),
    [
        (RedundancyCounts(unswept=1), True),
        (RedundancyCounts(reduced=1), True),
        (RedundancyCounts(reduced=1, hosts_survived=1, disks_survived=1), True),
        (RedundancyCounts(reduced=1, hosts_survived=1, disks_survived=2), True),
        (RedundancyCounts(critical=1, hosts_survived=0, disks_survived=0), True),
        (RedundancyCounts(lost=1, reduced=1, hosts_survived=0, disks_survived=0), True),
        (RedundancyCounts(lost=1, hosts_survived=0, disks_survived=0), False),
        (RedundancyCounts(reduced=1, hosts_survived=2, disks_survived=2), False),
    ],
)
def test_only_redundancy_that_can_be_restored_is_waited_for(counts, is_obstacle):
    hosts = Hosts()
    hosts.counts = counts
    assert bool(hosts.obstacle_after()) == is_obstacle


@pytest.mark.parametrize(("zones_survived", "is_obstacle"), [(None, True), (1, True), (2, False)])
def test_misplaced_fragments_must_tolerate_the_loss_of_as_many_zones(zones_survived, is_obstacle):
    hosts = Hosts(6, zones=3)
    hosts.counts = RedundancyCounts(reduced=1, hosts_survived=2, disks_survived=2, zones_survived=zones_survived)
    assert bool(hosts.obstacle_after()) == is_obstacle


@pytest.mark.parametrize("change", [{"epoch": 0}, {"ledger": {}}, {"devices": ()}])
def test_outdated_or_incomplete_report_of_another_host_is_an_obstacle(change):
    hosts = Hosts()
    hosts.fragments = 0
    health = hosts.health()
    health["f2"] = replace(health["f2"], report=replace(health["f2"].report, **change))
    hosts.catch_up.observe(hosts.placement, health)
    assert hosts.catch_up.obstacle()


def test_host_that_is_down_delays_only_those_that_have_not_caught_up():
    hosts = Hosts()
    hosts.down = {"f2"}
    assert "device 2 of f2" in hosts.obstacle_after()
    hosts.down = set()
    assert hosts.obstacle_after(1) is None
    hosts.down = {"f2"}
    assert hosts.obstacle_after() is None


def test_host_catches_up_again_after_it_was_cut_off():
    hosts = Hosts()
    assert hosts.obstacle_after() is None
    hosts.now += 11
    assert hosts.catch_up.obstacle()
    assert hosts.obstacle_after(5)
    assert hosts.obstacle_after() is None


@pytest.mark.parametrize("drained", [1, 4])
def test_drain_that_never_ends_is_no_obstacle(drained):
    hosts = Hosts(4)
    hosts.submit(SetDeviceState, (drained,), DRAINING)
    hosts.counts = RedundancyCounts(reduced=5, hosts_survived=2, disks_survived=2)
    assert hosts.obstacle_after() is None


def test_stopped_host_is_needed_until_it_is_drained():
    hosts = Hosts(4)
    hosts.submit(SetDeviceState, (4,), DRAINING)
    hosts.down = {"f4"}
    assert hosts.obstacle_after()
    hosts.complete()
    assert hosts.obstacle_after() is None


def test_new_volume_replaces_its_predecessor_and_catches_up_when_it_is_rebuilt():
    hosts = Hosts()
    hosts.new_volume("f1")
    assert "remove-devices 1" in hosts.obstacle_after()
    assert hosts.succeed() == {1: OUT, 2: IN, 3: IN, 4: IN}
    assert "being rebuilt" in hosts.obstacle_after()
    assert 1 in hosts.succeed()
    hosts.complete()
    assert hosts.succeed() == {2: IN, 3: IN, 4: IN}
    assert hosts.obstacle_after(1) is None


def test_new_host_neither_adds_itself_nor_counts_as_caught_up():
    hosts = Hosts()
    hosts.new_volume("f4")
    hosts.catch_up = CatchUp("f4", lambda: hosts.now)
    assert hosts.succeed("f4")[4] == WAITING
    assert "add-devices" in hosts.obstacle_after()


def test_device_with_the_only_copy_is_not_replaced():
    hosts = Hosts(copies=1)
    hosts.new_volume("f1")
    assert hosts.succeed() == {1: IN, 2: IN, 3: IN, 4: WAITING}


@pytest.mark.parametrize("counts", [RedundancyCounts(lost=1), RedundancyCounts(critical=1, unreadable=1)])
def test_device_is_not_replaced_while_it_may_have_chunks_that_are_missing(counts):
    hosts = Hosts()
    hosts.counts = counts
    hosts.new_volume("f1")
    assert hosts.succeed()[4] == WAITING


def test_device_is_not_replaced_while_the_other_hosts_are_unknown():
    hosts = Hosts()
    hosts.new_volume("f1")
    hosts.down = {"f2", "f3"}
    assert hosts.succeed()[4] == WAITING


def test_two_missing_devices_are_rebuilt_but_not_given_up():
    """A write is acknowledged with two copies, and the third host knows nothing of it."""
    hosts = Hosts()
    hosts.new_volume("f1")
    hosts.new_volume("f2")
    hosts.succeed("f1")
    hosts.succeed("f2")
    hosts.complete()
    assert hosts.succeed("f1") == hosts.succeed("f2") == {1: "silent", 2: "silent", 3: IN, 4: IN, 5: IN}
    assert hosts.obstacle_after() is None


def test_second_loss_during_a_rebuild_is_not_given_up():
    hosts = Hosts()
    hosts.new_volume("f1")
    hosts.succeed("f1")
    hosts.new_volume("f2")
    hosts.succeed("f2")
    hosts.complete()
    assert hosts.succeed("f1") == hosts.succeed("f2") == {1: OUT, 2: "silent", 3: IN, 4: IN, 5: IN}


def test_host_that_was_marked_out_returns_with_a_new_volume():
    hosts = Hosts()
    hosts.submit(SetDeviceState, (1,), OUT, True)
    hosts.complete()
    hosts.new_volume("f1")
    assert hosts.succeed() == {1: "silent", 2: IN, 3: IN, 4: IN}
    hosts.complete()
    assert hosts.succeed() == {2: IN, 3: IN, 4: IN}


def test_device_that_is_being_drained_gets_no_successor():
    hosts = Hosts(4)
    hosts.submit(SetDeviceState, (1,), DRAINING)
    hosts.new_volume("f1")
    assert hosts.succeed()[5] == WAITING


def test_configured_device_that_is_not_working_prevents_any_replacement():
    hosts = Hosts()
    hosts.new_volume("f1")
    hosts.present["f1"].add("e" * 32)
    assert hosts.succeed()[4] == WAITING
