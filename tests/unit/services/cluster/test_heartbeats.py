"""The leader's memory of heartbeats, and what becomes of the devices of a node that is silent."""

from contextlib import suppress
from dataclasses import replace

import pytest

from app.core.cluster import ClusterState, Outcome, apply
from app.core.cluster.commands import FoundCluster, GroupsMoved, PutProfile, RegisterNode, SetDeviceState
from app.core.errors import Conflict, Corrupt, Full, Unavailable
from app.core.limits import CONTROL_NODES_MAX, HEARTBEAT_SECONDS_MAX
from app.core.placement.cluster_map import (
    DRAINING,
    IN,
    OUT,
    WAITING,
    DeviceReport,
    HealingProgress,
    NodeReport,
    RedundancyCounts,
    replicated_profile,
)
from app.services.cluster.control_plane import HeartbeatRegistry, SilentNodeMonitor
from app.services.cluster.last_copies import risk_of_loss


class Leader:
    """A founded cluster of two file hosts, a leader's memory and a clock set by hand."""

    def __init__(self, out_after_s: int = 60) -> None:
        self.now = 1_000.0
        self.reachable = True
        self.state = ClusterState()
        self._number = 0
        self.heartbeats = HeartbeatRegistry(lambda: int(self.now * 1000), lambda: self.now)
        self.silence = SilentNodeMonitor(
            self.heartbeats, lambda: self.state.placement, self.submit, self._new_id, out_after_s
        )
        self.submit(FoundCluster("found", "ab" * 16, 16))
        for number in (1, 2):
            devices = {f"{number:032x}": 2**40, f"{number + 16:032x}": 2**40}
            self.submit(RegisterNode(f"r{number}", f"file-{number}", f"127.0.0.1:{number}", "default", devices, 1))
        self.submit(SetDeviceState("in", tuple(self.state.placement.devices), IN))

    def submit(self, command) -> Outcome:
        if not self.reachable:
            raise Unavailable("no majority")
        self.state, outcome = apply(self.state, command)
        assert not outcome.error, outcome
        return outcome

    def _new_id(self) -> bytes:
        self._number += 1
        return self._number.to_bytes(16, "big")

    def beat(self, *node_ids: str) -> None:
        for node_id in node_ids:
            placement = self.state.placement
            devices = tuple(
                DeviceReport(n, "up", 1, 1, 1) for n, one in placement.devices.items() if one.node_id == node_id
            )
            ledger = {str(number): RedundancyCounts() for number in placement.profiles}
            self.heartbeats.record(NodeReport(node_id, "file", 0, placement.current.epoch, "", devices, ledger))

    def states(self, node_id: str) -> set[str]:
        return {one.state for one in self.state.placement.devices.values() if one.node_id == node_id}

    def later(self, seconds: float, *beating: str) -> list[str]:
        lines = []
        for _ in range(int(seconds)):
            self.now += 1
            self.beat(*beating)
            lines += self.silence.step(leads=True)
        return lines


@pytest.fixture
def env() -> Leader:
    made = Leader()
    made.silence.step(leads=True)
    return made


def test_a_node_is_up_while_its_heartbeats_come_and_down_after(env):
    env.beat("file-1")
    assert [(one.node_id, one.up, one.seen_ms) for one in env.heartbeats.health()] == [("file-1", True, 1_000_000)]
    env.now += HEARTBEAT_SECONDS_MAX + 0.1
    assert [(one.node_id, one.up) for one in env.heartbeats.health()] == [("file-1", False)]


def test_clock_step_marks_no_node_down():
    wall = [5_000]
    heartbeats = HeartbeatRegistry(lambda: wall[0], lambda: 1.0)
    heartbeats.record(NodeReport("file-1", "file", 0))
    wall[0] += 10**9
    assert heartbeats.health()[0].up
    assert heartbeats.silent_s("file-1") == 0


def test_devices_of_silent_node_are_marked_out_and_return_with_it(env):
    assert env.later(59, "file-1") == []
    (line,) = env.later(2, "file-1")
    assert line.startswith("file-2 has sent no heartbeat for 60 s")
    assert (env.states("file-1"), env.states("file-2")) == ({IN}, {OUT})
    assert env.later(1, "file-1", "file-2") == ["file-2 is reachable again: its devices are marked in"]
    assert env.states("file-2") == {IN}


def test_device_taken_out_by_operator_stays_out_after_heartbeat(env):
    numbers = tuple(n for n, one in env.state.placement.devices.items() if one.node_id == "file-2")
    env.submit(SetDeviceState("out", numbers, OUT))
    assert env.later(100, "file-1", "file-2") == []
    assert env.states("file-2") == {OUT}


def test_devices_that_were_draining_when_their_node_fell_silent_do_not_come_back(env):
    numbers = tuple(n for n, one in env.state.placement.devices.items() if one.node_id == "file-2")
    env.submit(SetDeviceState("drain", numbers[:1], DRAINING))
    env.later(61, "file-1")
    assert env.states("file-2") == {OUT}
    env.later(5, "file-1", "file-2")
    states = {number: env.state.placement.devices[number].state for number in numbers}
    assert states == {numbers[0]: OUT, numbers[1]: IN}


def test_draining_device_with_the_only_copy_is_not_given_up_and_comes_back(env):
    env.submit(PutProfile("single", replicated_profile(0, "ONEZONE_IA", 1)))
    while pending := env.state.placement.pending:
        width, groups = next(iter(pending.items()))
        env.submit(GroupsMoved(env._new_id().hex(), env.state.placement.current.epoch, width, tuple(groups)))
    env.submit(SetDeviceState("drain", (3, 4), DRAINING))
    env.later(61, "file-1")
    assert env.states("file-2") == {OUT}
    assert "ONEZONE_IA" in risk_of_loss(env.state.placement, {}, [env.state.placement.devices[3]], up={1, 2})
    env.later(5, "file-1", "file-2")
    assert env.states("file-2") == {IN}


def test_new_leader_restarts_timeouts_and_readmits_automatically_removed_devices(env):
    env.later(61, "file-1")
    assert env.states("file-2") == {OUT}
    successor = SilentNodeMonitor(env.heartbeats, lambda: env.state.placement, env.submit, lambda: b"new" * 6, 60)
    env.silence = successor
    env.now += 3_600
    assert successor.step(leads=True) == []
    assert env.states("file-1") == {IN}
    assert env.later(1, "file-1", "file-2") == ["file-2 is reachable again: its devices are marked in"]


def test_no_device_is_marked_out_by_follower_or_when_disabled():
    env = Leader(out_after_s=0)
    assert env.later(10_000) == []
    env = Leader()
    env.now += 10_000
    assert env.silence.step(leads=False) == []
    assert env.states("file-1") == {IN}


def test_proposal_without_majority_is_retried(env):
    env.reachable = False
    assert env.later(70, "file-1") == []
    env.reachable = True
    assert len(env.later(1, "file-1")) == 1


def test_no_device_is_marked_out_while_all_nodes_are_silent(env):
    assert env.later(600) == []
    assert env.states("file-1") == env.states("file-2") == {IN}


def test_waiting_devices_stay_waiting_when_nodes_are_silent(env):
    placement = env.state.placement
    devices = {number: replace(one, state=WAITING) for number, one in placement.devices.items()}
    env.state = replace(env.state, placement=replace(placement, devices=devices))
    assert env.later(100) == []


def test_no_more_nodes_are_remembered_than_a_cluster_may_have(env):
    for number in range(CONTROL_NODES_MAX):
        env.beat(f"n{number}")
    with pytest.raises(Full):
        env.beat("one-more")
    env.beat("n0")


def test_names_that_went_away_make_room_for_others(env):
    for number in range(CONTROL_NODES_MAX):
        env.beat(f"n{number}")
    env.now += HEARTBEAT_SECONDS_MAX + 1
    env.beat("one-more")
    assert env.heartbeats.has_heartbeat_within("one-more", 1)


def test_two_nodes_of_one_name_are_not_taken_for_one(env):
    report = NodeReport("file-1", "file", 0, address="10.0.0.1:8081")
    env.heartbeats.record(report)
    for other in (replace(report, address="10.0.0.9:8081"), replace(report, role="metadata")):
        with pytest.raises(Conflict, match=r"file-1 is up at 10\.0\.0\.1:8081"):
            env.heartbeats.record(other)
    env.heartbeats.record(report)
    env.now += HEARTBEAT_SECONDS_MAX + 1
    env.heartbeats.record(replace(report, address="10.0.0.9:8081"))  # one that moved was down meanwhile


@pytest.mark.parametrize(
    "absurd",
    [
        {"devices": (DeviceReport(1, "up", 1, 1, 1),) * 100_000},
        {"ledger": {str(number): RedundancyCounts() for number in range(1_000)}},
        {"work": (HealingProgress("repair", 1, 1),) * 1_000},
        {"address": "a" * 1_000_000},
        {"devices": (DeviceReport(1, "u" * 1_000_000, 1, 1, 1),)},
    ],
)
def test_a_report_no_node_could_make_is_not_handed_to_the_others(env, absurd):
    with pytest.raises(Corrupt, match="the report of file-1 exceeds the limits for one node"):
        env.heartbeats.record(NodeReport("file-1", "file", 0, **absurd))
    assert env.heartbeats.health() == []


ORIGINAL, COPY = "127.0.0.1:1", "127.0.0.1:9"


def contend(env: Leader, registry: HeartbeatRegistry, seconds: int, *addresses: str) -> set[str]:
    """Hosts named file-1 send heartbeats, and register when they are accepted. Returns the accepted addresses."""
    accepted = set()
    for address in addresses * seconds:
        env.now += 1 / len(addresses)
        with suppress(Conflict):
            registry.record(NodeReport("file-1", "file", 0, address=address))
            env.submit(RegisterNode(str(env.now), "file-1", address, "default", {}, 1))
            accepted.add(address)
    return accepted


def test_copy_of_a_host_takes_over_neither_after_an_election_nor_while_its_original_is_down(env):
    registry = HeartbeatRegistry(int, lambda: env.now, lambda: env.state.placement)
    assert contend(env, registry, 3, COPY, ORIGINAL) == {ORIGINAL}
    assert [one.code for one in registry.health()[0].report.conditions] == ["duplicate_host"]
    assert contend(env, registry, 100, COPY) == set()
    assert contend(env, registry, 15, ORIGINAL) == {ORIGINAL}
    assert registry.health()[0].report.conditions == ()


def test_host_may_change_its_address_and_a_displaced_one_is_reported_and_may_return(env):
    registry = HeartbeatRegistry(int, lambda: env.now, lambda: env.state.placement)
    contend(env, registry, 3, ORIGINAL)
    assert contend(env, registry, 12, COPY) == {COPY}
    assert contend(env, registry, 3, ORIGINAL, COPY) == {COPY}
    assert ORIGINAL in registry.health()[0].report.conditions[0].message
    assert contend(env, registry, 12, ORIGINAL) == {ORIGINAL}


def test_device_stays_out_if_its_host_returns_without_it():
    env = Leader()
    env.later(62, "file-2")
    env.heartbeats.record(NodeReport("file-1", "file", 0, devices=(DeviceReport(1, "up", 1, 1, 1),)))
    env.silence.step(leads=True)
    assert [env.state.placement.devices[number].state for number in (1, 2)] == [IN, OUT]
