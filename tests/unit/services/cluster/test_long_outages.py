"""Objects that are written while a host is down for longer than `node_out_after_s` regain their redundancy."""

import os
from dataclasses import replace

import pytest

from app.core.cluster.commands import PutProfile, SetDeviceState
from app.core.placement.cluster_map import (
    IN,
    OUT,
    STANDARD,
    DeviceReport,
    NodeReport,
    RedundancyCounts,
    erasure_coded_profile,
    replicated_profile,
)
from app.core.placement.machine_check import MachineCheck
from app.services.cluster.control_plane import HeartbeatRegistry, SilentNodeMonitor
from tests.support.cluster.simulated_machines import SimulatedCluster
from tests.support.cluster.zones import ZonedState

OUT_AFTER_S = 60


class Hosts(ZonedState):
    """With a leader that marks hosts out."""

    def __init__(self, zones: str, devices: int = 1) -> None:
        super().__init__()
        self.add(zones, devices)
        self.now_s = 0.0
        self.reports: dict[str, NodeReport] = {}  # of the hosts whose devices are not all up
        self.heartbeats = HeartbeatRegistry(int, lambda: self.now_s)
        self.monitor = SilentNodeMonitor(
            self.heartbeats, lambda: self.placement, self.submit, lambda: os.urandom(16), OUT_AFTER_S
        )
        self.monitor.step(leads=True)

    def outage(self, *down: str) -> list[str]:
        """Returns the leader's log."""
        lines = []
        for _ in range(3):
            self.now_s += OUT_AFTER_S
            for host in self.placement.nodes.keys() - down:
                devices = tuple(DeviceReport(number, "up", 1, 1, 1) for number in self.numbers_of(host))
                self.heartbeats.record(self.reports.get(host) or NodeReport(host, "file", 0, devices=devices))
            lines += self.monitor.step(leads=True)
        return lines

    def marked_out(self) -> set[str]:
        return {device.node_id for device in self.placement.devices.values() if device.state == OUT}


@pytest.mark.parametrize("devices", [1, 3])
def test_one_of_three_hosts_stays_in_the_layout_and_is_logged_once_for_each_outage(devices):
    hosts = Hosts("aaa", devices)
    before = hosts.placement
    for _ in range(2):
        (line,) = hosts.outage("a3")
        assert line.startswith("a3 has sent no heartbeat for 60 s: its devices stay in")
        assert hosts.outage() == []
    assert hosts.placement == before


def test_host_is_marked_out_once_another_can_take_its_copies():
    hosts = Hosts("aaa")
    hosts.outage("a3")
    hosts.add("a", 1).outage("a3")
    assert (hosts.marked_out(), hosts.standard.text) == ({"a3"}, "3 copies")


def test_second_of_four_hosts_stays_in_the_layout():
    hosts = Hosts("aaaa")
    hosts.outage("a4")
    hosts.settle()
    hosts.outage("a3", "a4")
    assert (hosts.marked_out(), hosts.standard.text) == ({"a4"}, "3 copies")


def test_host_stays_if_its_copies_would_only_be_doubled_on_the_other_disks():
    hosts = Hosts("abc")
    (line,) = hosts.outage("a1")
    assert (hosts.marked_out(), line.endswith("no more failures than they do now")) == (set(), True)


@pytest.mark.parametrize(("zones", "devices"), [("abc", 2), ("aaaaaa", 1)])
def test_host_is_marked_out_if_new_objects_keep_their_redundancy(zones, devices):
    hosts = Hosts(zones, devices)
    hosts.outage("a1")
    assert (hosts.marked_out(), hosts.standard.text) == ({"a1"}, "3 copies")


@pytest.mark.parametrize(("zones", "down"), [("aa", {"a2"}), ("aaa", {"a2", "a3"})])
def test_hosts_are_marked_out_if_uploads_would_fail(zones, down):
    hosts = Hosts(zones)
    hosts.outage(*down)
    assert (hosts.marked_out(), hosts.standard.quorum) == (down, 1)


@pytest.mark.parametrize(
    ("profile", "marked_out"),
    [
        (replicated_profile(0, STANDARD, 3), {"a3"}),
        (replicated_profile(0, "STANDARD_IA", 2), {"a3"}),
        (erasure_coded_profile(0, "STANDARD_IA", 4, 2), {"a3"}),
        (replicated_profile(0, "ONEZONE_IA", 1), set()),
    ],
)
def test_host_is_marked_out_if_an_operators_profile_gains_from_a_rebuild(profile, marked_out):
    hosts = Hosts("aaa", 3)
    hosts.apply(PutProfile, profile)
    hosts.outage("a3")
    assert hosts.marked_out() == marked_out


@pytest.mark.parametrize(("counts", "marked_out"), [({}, set()), ({"unswept": 1}, {"a3"}), ({"critical": 1}, {"a3"})])
def test_profile_without_chunks_is_no_reason_to_mark_a_host_out(counts, marked_out):
    hosts = Hosts("aaa")
    hosts.apply(PutProfile, replicated_profile(0, "STANDARD_IA", 2))
    ledger = {str(hosts.placement.classes["STANDARD_IA"]): RedundancyCounts(verified_ms=1, **counts)}
    for number, host in enumerate(("a1", "a2"), 1):
        hosts.reports[host] = NodeReport(host, "file", 0, devices=(DeviceReport(number, "up", 1, 1, 1),), ledger=ledger)
    hosts.outage("a3")
    assert hosts.marked_out() == marked_out


def test_host_is_marked_out_if_it_blocks_a_transition():
    hosts = Hosts("aaa", 2)
    hosts.apply(SetDeviceState, (1,), OUT)
    hosts.outage("a3")
    assert hosts.marked_out() == {"a1", "a3"}


@pytest.mark.parametrize(
    ("machine", "recovery", "marked_out"),
    [(MachineCheck(), "", {"a4"}), (MachineCheck(), "40 %", set()), (None, "", set())],
)
def test_machine_without_a_working_disk_is_marked_out_despite_its_heartbeats(machine, recovery, marked_out):
    hosts = Hosts("aaaa")
    hosts.reports["a4"] = NodeReport("a4", "file", 0, devices=(DeviceReport(4, "down", 0, 0, 0, 0, recovery),))
    hosts.reports["a4"] = replace(hosts.reports["a4"], machine=machine)
    lines = hosts.outage()
    assert hosts.marked_out() == marked_out
    assert [line.startswith("a4 has had no working disk for 60 s") for line in lines] == [True] * len(marked_out)
    hosts.reports.clear()
    hosts.outage()
    assert hosts.marked_out() == set()


class Machines(SimulatedCluster):
    """Three machines, whose devices have chunks of the profiles with the numbers in `stored`."""

    def __init__(self) -> None:
        self.stored: set[int] = set()
        super().__init__()
        self.grow()
        self.converts = False

    def heartbeats(self) -> None:
        super().heartbeats()
        ledger = {str(number): RedundancyCounts(full=1) for number in self.stored}
        for name, node in self.nodes.items():
            self.nodes[name] = replace(node, report=replace(node.report, ledger={**node.report.ledger, **ledger}))

    def write_while_marked_out(self) -> int:
        """Returns the number of the profile. The host has returned, and the data has not moved yet."""
        self.apply(SetDeviceState, (3,), OUT, True)
        number = self.standard.number
        self.stored.add(number)
        self.run()
        self.apply(SetDeviceState, (3,), IN)
        return number

    def warnings(self) -> list[tuple[str, str]]:
        self.heartbeats()
        found = (one for one in self.cluster_status.conditions() if one.code == "layout_degraded")
        return [(one.message, one.remedy) for one in found]


def test_objects_with_a_lowered_profile_are_reported_and_converted_once_after_the_return():
    cluster = Machines()
    (first,) = cluster.placement.conversions
    number = cluster.write_while_marked_out()
    cluster.step_leader()
    assert cluster.placement.conversions == (first,)
    ((message, remedy),) = cluster.warnings()
    assert (message.endswith("have 2 copies instead of 3 copies"), remedy.startswith("wait")) == (True, True)
    cluster.run()
    (second,) = cluster.placement.conversions
    assert (second.number > first.number, second.finished, cluster.placement.automatic) == (True, False, True)
    cluster.converts = True
    cluster.run()
    assert cluster.placement.conversions == (replace(second, finished=True),)
    assert (number in cluster.placement.retired, cluster.warnings()) == (True, [])


def test_each_outage_with_a_lowered_profile_is_followed_by_a_conversion():
    cluster = Machines()
    cluster.converts = True
    numbers = set()
    for _ in range(2):
        cluster.write_while_marked_out()
        cluster.run()
        numbers.add(cluster.placement.conversions[0].number)
    assert len(numbers) == 2


def test_cancelled_conversion_is_left_to_the_operator():
    cluster = Machines()
    cluster.write_while_marked_out()
    cluster.run()
    cluster.changes.cancel()
    cluster.step_leader()
    assert cluster.placement.conversions[0].problem == "it was cancelled"
    assert cluster.warnings()[0][1].startswith("run `zapfs admin cluster profile STANDARD 3 ")


def test_conversion_that_would_rewrite_other_objects_is_left_to_the_operator():
    cluster = Machines()
    cluster.stored.add(cluster.standard.number)
    before = cluster.placement.conversions[0].number
    cluster.write_while_marked_out()
    for _ in range(3):
        cluster.register("default", 1)
    cluster.add("").run()
    assert cluster.placement.conversions[0].number == before
    assert cluster.warnings()[0][1].startswith("run `zapfs admin cluster profile STANDARD 4+2 ")


def test_objects_of_a_profile_without_chunks_or_of_an_operator_are_not_converted():
    cluster = Machines()
    number = cluster.write_while_marked_out()
    before = cluster.placement.conversions[0].number
    cluster.stored.clear()
    cluster.run()
    cluster.stored.add(number)
    cluster.apply(PutProfile, cluster.standard)
    cluster.run()
    assert (cluster.placement.conversions[0].number, cluster.warnings()) == (before, [])
