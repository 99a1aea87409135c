"""The usable space with unequal and failed disks, and the warnings of changes that do not add to it."""

import os
from collections import Counter
from dataclasses import replace
from random import Random

import pytest

from app.cli.output import format_rehearsal
from app.core.cluster.commands import PutProfile, RegisterNode
from app.core.errors import Full, Unavailable
from app.core.limits import GIB, MIB
from app.core.placement.capacity import Capacity
from app.core.placement.cluster_map import (
    STANDARD,
    DeviceReport,
    NodeHealth,
    NodeReport,
    RedundancyCounts,
    blob_id_for,
    erasure_coded_profile,
    replicated_profile,
)
from app.operations.node.credentials import command_submitter
from app.services.cluster.changes import DeviceSelection
from app.services.cluster.rehearsal import Rehearsal
from app.services.context import ClockAndIds
from app.services.placement.write_progress import WriteProgress
from tests.support.cluster.simulated_machines import SimulatedCluster
from tests.support.cluster.zones import ZonedState

CHUNK = 4 * MIB
TWO_AND_TWO = erasure_coded_profile(0, STANDARD, 2, 2)
FOUR_AND_TWO = erasure_coded_profile(0, STANDARD, 4, 2)
COPIES = replicated_profile(0, STANDARD, 3)


class Disks(ZonedState):
    """The hosts a1, a2 and a3, with four disks of 1 GiB each."""

    def __init__(self, profile):
        super().__init__(groups=64)
        self.used, self.down, self.random = Counter(), set(), Random(1)
        for _ in range(3):
            self.register("a", 4, GIB)
        self.apply(PutProfile, profile)
        self.add("")
        self.rehearsal = Rehearsal(command_submitter(self, ClockAndIds(lambda: 1, lambda: os.urandom(16))), self)

    def new_disk(self, host, size):
        node = self.placement.nodes[host]
        self.apply(RegisterNode, host, node.address, node.zone, {os.urandom(16).hex(): size}, 1)
        return self.placement.numbered

    def health(self):
        def device(number):
            size = self.placement.devices[number].capacity_bytes
            is_down = number in self.down
            return DeviceReport(number, *(("down", 0, 0) if is_down else ("up", size, size - self.used[number])), 0)

        ledger = {str(number): RedundancyCounts() for number in self.placement.profiles}
        report = NodeReport("", "file", 1, self.placement.current.epoch, ledger=ledger)
        return {
            host: NodeHealth(host, True, 1, replace(report, node_id=host, devices=devices))
            for host in self.placement.nodes
            for devices in [tuple(map(device, self.numbers_of(host)))]
        }

    def upload(self, chunks=1 << 30):
        """The bytes that the real write path accepts before its first refusal."""

        def is_up(number):
            return number not in self.down

        size = CHUNK // self.standard.needed
        for stored in range(chunks):
            blob_id = blob_id_for(self.standard.number, self.random.randbytes(16))
            progress = WriteProgress(self.placement, blob_id, is_up, is_up, None)
            steps = progress.begin()
            while steps:
                step = steps.pop()
                if not is_up(step.device):
                    steps += filter(None, [progress.on_failed(step, Unavailable("down"))])
                elif self.used[step.device] + size > self.placement.devices[step.device].capacity_bytes:
                    steps += filter(None, [progress.on_failed(step, Full("full"))])
                else:
                    self.used[step.device] += size
                    progress.on_stored(step)
                steps += progress.spread_further()
            if not progress.is_acceptable:
                return stored * CHUNK
        return chunks * CHUNK

    def preview_addition(self):
        return self.rehearsal.devices(lambda changes: changes.add(DeviceSelection(waiting=True)))


@pytest.mark.parametrize("profile", [COPIES, FOUR_AND_TWO], ids=["copies", "coded"])
@pytest.mark.parametrize("down", [(), (1,), (1, 2, 5), (1, 2, 3, 4)], ids=str)
def test_free_space_is_not_overstated_while_disks_are_down(profile, down):
    disks = Disks(profile)
    disks.upload(300)
    disks.down = set(down)
    promised = Capacity(disks.placement, disks.health()).summary()["bytes_usable_free"]
    assert 0.5 <= promised / disks.upload() <= 1.05


@pytest.mark.parametrize("down", [(1,), (1, 2, 3), range(1, 9)], ids=str)
def test_used_part_of_the_usable_space_stays_the_same_while_disks_are_down(down):
    disks = Disks(FOUR_AND_TWO)
    stored = disks.upload(1200)
    disks.down = set(down)
    space = Capacity(disks.placement, disks.health()).summary()
    assert space["bytes_usable"] - space["bytes_usable_free"] == pytest.approx(stored, rel=0.15)


def test_host_that_a_new_manager_has_not_heard_from_offers_no_space():
    disks = Disks(COPIES)
    disks.upload(300)
    disks.down = set(disks.numbers_of("a1"))
    health = {name: node for name, node in disks.health().items() if name != "a1"}
    assert 0.5 <= Capacity(disks.placement, health).summary()["bytes_usable_free"] / disks.upload() <= 1.05


def test_dry_run_names_the_failed_disks_that_would_hold_up_its_move():
    disks = Disks(COPIES)
    disks.down = {1, 6}
    for host in ("a1", "a2", "a3"):
        disks.new_disk(host, GIB)
    (warning,) = disks.preview_addition()["warnings"]
    assert warning.startswith("the move of data cannot finish without device 1 of a1 and 1 more, which must first")


def test_small_new_host_is_announced_with_both_figures():
    disks = Disks(TWO_AND_TWO)
    disks.register("a", 1, GIB)
    preview = disks.preview_addition()
    assert preview["warnings"] == [
        "this change reduces the usable space: 5.8 GiB now, 2.0 GiB afterwards. The limit is the size of host a4"
    ]
    assert preview["effects"][0] == preview["warnings"][0]


def test_disk_in_one_of_three_hosts_adds_nothing_and_promises_nothing():
    disks = Disks(COPIES)
    disks.upload(300)
    disks.used[5] += 200 * MIB  # handoffs
    disks.new_disk("a1", 4 * GIB)
    preview = disks.preview_addition()
    assert "adds no usable space" in preview["warnings"][0]
    assert preview["warnings"][0].endswith("host a2, host a3")
    assert preview["space"]["bytes_usable_free_after"] == pytest.approx(preview["space"]["bytes_usable_free"], rel=0.01)
    assert preview["space"]["bytes_usable_free"] < 0.8 * (4 * GIB - 300 * CHUNK)
    for host in ("a2", "a3"):
        disks.new_disk(host, 4 * GIB)
    assert disks.preview_addition()["warnings"] == []


@pytest.mark.parametrize(("size", "effect"), [(GIB // 4, "reduces the"), (GIB, ""), (4 * GIB, "adds no")])
def test_replacement_is_compared_with_the_failed_disk(size, effect):
    disks = Disks(COPIES)
    disks.down = {1}
    new = disks.new_disk("a1", size)
    preview = disks.rehearsal.devices(lambda changes: changes.replace(DeviceSelection((1,)), (new,)))
    assert [text.partition(" usable")[0] for text in preview["warnings"]] == [f"this change {effect}"] * bool(effect)


def test_removal_of_a_failed_disk_states_the_bytes_to_rebuild():
    disks = Disks(FOUR_AND_TWO)
    disks.upload(600)
    disks.down = {1}
    preview = disks.rehearsal.devices(lambda changes: changes.remove(DeviceSelection((1,))))
    assert preview["space"]["bytes_to_rebuild"] == pytest.approx(disks.used[1], rel=0.15)
    assert "must be rebuilt" in "\n".join(format_rehearsal(preview))


def test_disk_without_a_report_is_assumed_to_have_the_reserve_of_the_others():
    disks = Disks(COPIES)
    health = {
        name: replace(node, report=replace(node.report, devices=devices))
        for name, node in disks.health().items()
        for devices in [tuple(replace(one, bytes_total=GIB // 2, bytes_free=GIB // 2) for one in node.report.devices)]
    }
    new = disks.new_disk("a1", GIB)
    assert Capacity(disks.placement, health).size(disks.placement, new) == GIB // 2


def test_join_of_a_small_machine_warns_before_it_is_admitted(capsys):
    cluster = SimulatedCluster()
    for name in "bc":
        cluster.join(name, device_bytes=(1 << 40,))
        cluster.run()
    assert not capsys.readouterr().err
    cluster.changes.put_profile(STANDARD, {"data": 2, "parity": 2})
    cluster.join("d", device_bytes=(GIB,))
    warning = capsys.readouterr().err
    assert "warning: this change reduces the usable space" in warning
    assert "afterwards. The limit is the size of host file-d" in warning
