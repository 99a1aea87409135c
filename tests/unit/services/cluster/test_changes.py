"""Capacity checks, blocked moves, cancellations and moved disks, on hosts of unequal sizes."""

import os
from contextlib import closing
from dataclasses import replace
from functools import partial

import pytest

from app.adapters.cluster.local import StateFileWriter
from app.cli.admin.layout_progress import conversion_outcome, drain_outcome
from app.cli.admin.spec import RequestRefused
from app.cli.output import WorkFailed, format_rehearsal, format_status
from app.core.cluster.commands import (
    FoundCluster,
    GroupsMoved,
    RaiseFormats,
    RegisterNode,
    RetireProfiles,
    SetDeviceState,
)
from app.core.cluster.state import FORMATS
from app.core.errors import CommandRefused
from app.core.health import codes
from app.core.limits import MIB
from app.core.placement.cluster_map import DRAINING, IN, OUT, DeviceReport, NodeHealth, NodeReport, RedundancyCounts
from app.operations.node.credentials import command_submitter
from app.services.cluster.admin import ClusterStatus
from app.services.cluster.changes import ClusterChanges, DeviceSelection
from app.services.cluster.rehearsal import Rehearsal
from app.services.context import ClockAndIds


class Hosts:
    """Host fN has device N. 90 MiB are stored as three copies. Sizes are in MiB."""

    def __init__(self, writer):
        self.writer, self.down, self.conditions = writer, set(), {}
        self.used = {1: 90, 2: 60, 3: 60, 4: 60}
        self.commands = command_submitter(writer, ClockAndIds(lambda: 1, lambda: os.urandom(16)))
        self.submit(FoundCluster, "c" * 32, 64)
        self.submit(RaiseFormats, FORMATS)
        self.changes, self.rehearsal = ClusterChanges(self.commands, self), Rehearsal(self.commands, self)
        self.status = ClusterStatus(writer, self, lambda: 1)
        self.add(400, 80, 80, 80)

    @property
    def placement(self):
        return self.writer.state().placement

    def submit(self, kind, *fields):
        self.commands.submit(lambda command_id: kind(command_id, *fields))

    def register(self, size):
        number = self.placement.numbered + 1
        self.submit(RegisterNode, f"f{number}", f"127.0.0.1:{number}", "zone", {f"{number:032x}": size * MIB}, 1)

    def add(self, *sizes):
        for size in sizes:
            self.register(size)
        self.changes.add(DeviceSelection(waiting=True))

    def health(self):
        placement, found = self.placement, {}
        ledger = {str(number): RedundancyCounts(full=10 * (number == 1)) for number in placement.profiles}
        for number, device in placement.devices.items():
            name, size, used = f"f{number}", device.capacity_bytes, self.used.get(number, 0)
            devices = (DeviceReport(number, "up", size, size - used * MIB, used),)
            report = NodeReport(name, "file", 1, placement.current.epoch, "", devices, ledger)
            found[name] = NodeHealth(
                name, number not in self.down, 1, replace(report, conditions=self.conditions.get(name, ()))
            )
        return found

    def complete(self, count=None):
        for width, groups in self.placement.pending.items():
            self.submit(GroupsMoved, self.placement.current.epoch, width, tuple(groups)[:count])

    def blocked(self):
        return {one.subject: one.remedy for one in self.status.conditions() if one.code == "move_blocked"}

    def send(self, _method, path, _body):
        if path == "/v1/buckets":
            raise RequestRefused("AccessDenied")
        return {"devices": self.status.devices()} if path.endswith("devices") else self.status.summary()


@pytest.fixture
def hosts(tmp_path):
    with closing(StateFileWriter(tmp_path, create=True)) as writer:
        yield Hosts(writer)


@pytest.fixture
def stuck(hosts):
    hosts.changes.drain(DeviceSelection((2,), force=True))
    hosts.status.summary()
    hosts.complete(20)
    hosts.used |= {2: 20, 3: 80, 4: 80}
    return hosts


def test_drain_or_replacement_that_fits_only_in_total_is_refused(hosts):
    hosts.register(10)
    before = hosts.placement
    with pytest.raises(CommandRefused, match="device 3 of f3 would be 112 % full"):
        hosts.changes.drain(DeviceSelection((2,)))
    with pytest.raises(CommandRefused, match="does not fit"):
        hosts.changes.replace(DeviceSelection((2,)), (5,))
    assert hosts.placement == before
    preview = hosts.rehearsal.devices(lambda changes: changes.drain(DeviceSelection((2,), force=True)))
    assert "fullest 75 % now, 112 % afterwards (device 3 of f3)" in format_rehearsal(preview)


def test_full_device_can_be_replaced_by_one_of_the_same_size(hosts):
    hosts.used = {1: 118, 2: 79, 3: 79, 4: 79}
    hosts.register(80)
    assert hosts.changes.replace(DeviceSelection((2,)), (5,))["effects"] == []


def test_removal_of_a_dead_device_warns_that_its_data_cannot_be_rebuilt(hosts):
    hosts.down = {2}
    assert "would be 112 % full" in hosts.changes.remove(DeviceSelection((2,)))["effects"][-1]


def test_usable_capacity_is_bounded_by_the_fullest_device(hosts):
    gauges = {name: value for name, (_, value) in hosts.status.gauges().items()}
    assert gauges["zapfs_cluster_usable_bytes"] == pytest.approx(108 * MIB, rel=0.02)  # each device loses a chunk
    assert gauges["zapfs_cluster_usable_free_bytes"] == pytest.approx(18 * MIB, rel=0.05)
    assert gauges["zapfs_cluster_fullest_device_ratio"] == 0.75
    assert "the fullest device (2) is 75 % full" in "\n".join(format_status(hosts.status.summary()))


def test_blocked_move_names_its_devices_and_has_no_eta(stuck):
    assert stuck.blocked().keys() == {"f3/device-3", "f4/device-4"}
    assert "`zapfs admin cluster cancel-change`" in stuck.blocked()["f3/device-3"]
    assert stuck.status.summary()["transition"]["eta_s"] is None
    stuck.down = {2}
    assert "`zapfs admin cluster remove-devices f2`" in stuck.blocked()["f2/device-2"]


@pytest.mark.parametrize("way", ["cancel", "undo", "add"])
def test_change_does_not_queue_behind_a_blocked_move(stuck, way):
    epoch = stuck.placement.current.epoch
    undo = partial(stuck.changes.add, DeviceSelection((2,)))
    {"cancel": stuck.changes.cancel, "undo": undo, "add": partial(stuck.add, 400)}[way]()
    assert (stuck.placement.current.epoch, stuck.placement.staged) == (epoch + 1, False)
    assert stuck.placement.devices[2].state == (DRAINING if way == "add" else IN)
    assert not stuck.blocked()


def test_cancelled_addition_is_drained_and_cannot_be_removed_before(hosts):
    hosts.add(400)
    assert hosts.changes.cancel()["draining"] == [5]
    with pytest.raises(CommandRefused, match="wait until it is drained"):
        hosts.changes.remove(DeviceSelection((5,)))
    with pytest.raises(CommandRefused, match="no drain, addition or conversion"):
        hosts.changes.cancel()
    hosts.complete()
    assert hosts.changes.remove(DeviceSelection((5,)))["removed"] == [5]


def test_wait_for_a_drain_succeeds_only_when_the_device_is_empty(stuck):
    outcome = partial(drain_outcome, stuck.send, {"draining": [2]})
    stuck.complete()
    assert outcome()[1] == "20 fragments remaining"
    stuck.used[2] = 0
    assert outcome() is None
    stuck.submit(SetDeviceState, (2,), OUT, True)
    with pytest.raises(WorkFailed, match="device 2 was marked out"):
        outcome()


def test_conversion_must_fit_and_fails_the_wait_when_it_is_stopped(hosts):
    for options, refusal in (({"copies": 4}, "does not fit"), ({"data": 4, "parity": 2}, "needs 6 devices")):
        with pytest.raises(CommandRefused, match=refusal):
            hosts.changes.put_profile("STANDARD", options | {"convert": True})
    coded = {"data": 2, "parity": 1, "convert": True}
    assert hosts.rehearsal.profile("STANDARD", coded)["space"]["fullest_percent_after"] == 37
    outcome = partial(conversion_outcome, hosts.send, {"conversion": {"storage_class": "STANDARD"}})
    for stop in (hosts.changes.cancel, partial(hosts.changes.put_profile, "STANDARD", {"copies": 2})):
        hosts.changes.put_profile("STANDARD", coded)
        assert "running" in outcome()[1]
        stop()
        with pytest.raises(WorkFailed, match="incomplete"):
            outcome()


def test_preview_of_a_conversion_shows_existing_objects_that_no_sweep_has_counted(hosts):
    hosts.changes.put_profile("STANDARD", {"copies": 2})
    preview = hosts.rehearsal.profile("STANDARD", {"copies": 1, "convert": True})
    stored = [one for one in preview["redundancy"] if one["objects"] == "stored"]
    assert [(one["hosts_may_fail"], one["hosts_may_fail_after"]) for one in stored] == [(2, 0), (1, 0)]
    assert any(one.startswith("existing objects") and one.endswith("instead of 2") for one in preview["effects"])
    assert "back up the control state" in preview["effects"][-1]


def test_guard_and_preview_show_the_same_harm_until_the_profile_is_retired(hosts):
    for copies in (1, 3):
        hosts.changes.put_profile("STANDARD", {"copies": copies})
    hosts.down = {2}
    (harm,) = hosts.rehearsal.devices(lambda changes: changes.remove(DeviceSelection((2,), lost=True)))["harm"]
    with pytest.raises(CommandRefused) as refusal:
        hosts.changes.remove(DeviceSelection((2,)))
    assert harm["explanation"] in refusal.value.message
    hosts.submit(RetireProfiles, (1, 2), True)
    assert hosts.placement.retired == (2,)
    assert hosts.changes.remove(DeviceSelection((2,)))["out"] == [2]
    hosts.changes.put_profile("STANDARD", {"copies": 1})
    assert hosts.placement.retired == ()


def test_disk_changes_its_host_unless_it_is_a_copy(hosts):
    hosts.conditions["f3"] = (codes.FOREIGN_DEVICE(subject="f3/device-2"),)
    with pytest.raises(CommandRefused, match="f3 has a copy"):
        hosts.changes.add(DeviceSelection(nodes=("f3",)))
    hosts.down = {2}
    assert hosts.changes.add(DeviceSelection(nodes=("f3",)))["added"] == [2]
    assert hosts.placement.devices[2].node_id == "f3"
    assert "f2" not in hosts.placement.nodes


def test_full_devices_that_wait_for_each_other_are_all_named(stuck):
    stuck.changes.cancel()
    stuck.used |= {1: 10, 2: 80}
    assert stuck.blocked().keys() == {"f2/device-2", "f3/device-3", "f4/device-4"}


def test_cancellation_also_returns_completed_groups_to_their_devices(stuck):
    original = stuck.placement.previous.maps
    stuck.changes.cancel()
    assert stuck.placement.current.maps == original


def test_drain_that_would_stop_uploads_is_refused(hosts):
    hosts.changes.put_profile("STANDARD", {"copies": 3})
    with pytest.raises(CommandRefused, match="uploads of STANDARD need 2 devices, and 1 would remain"):
        hosts.changes.drain(DeviceSelection((2, 3, 4)))


def test_remedy_does_not_cancel_the_addition_of_capacity(stuck):
    stuck.add(1)
    assert stuck.blocked()
    assert not any("cancel-change" in remedy for remedy in stuck.blocked().values())


def test_drain_of_a_host_can_be_repeated_to_wait_for_it(stuck):
    before = stuck.placement
    assert stuck.changes.drain(DeviceSelection(nodes=("f2",)))["draining"] == [2]
    assert stuck.placement == before
