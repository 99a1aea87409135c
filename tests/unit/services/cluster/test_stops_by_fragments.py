"""`ok-to-stop` on three machines with four disks each, with the reports of the real comparisons."""

from dataclasses import replace

import pytest

from app.core.cluster.commands import PutProfile
from app.core.limits import HEAL_WRITE_IN_PROGRESS_SECONDS
from app.core.placement.cluster_map import (
    IN,
    STANDARD,
    DeviceReport,
    NodeHealth,
    NodeReport,
    erasure_coded_profile,
    replicated_profile,
)
from app.proto.control import report_message, report_value
from app.services.cluster.stop_check import StopCheck
from tests.model.healing_world import World

CODED = erasure_coded_profile(0, STANDARD, 4, 2)
COPIES = replicated_profile(0, STANDARD, 3)
SIZE = 1 << 40


class Machines(World):
    """Machine a has the devices 1 to 4, b 5 to 8, and c 9 to 12."""

    groups = 16

    def __init__(self, profile):
        super().__init__(1, calm=True, devices=12)
        self.profile = self.truth.profile_for(STANDARD)
        if profile.text != self.profile.text:
            self.command(PutProfile("", profile))
            self.profile = self.truth.profile_for(STANDARD)
        self.tick(60)
        self.heal(self.members.values())
        self.compare()

    def add_device(self, _node_id):
        return super().add_device("abc"[self.truth.numbered // 4])

    def zone(self, node_id, number):
        return "default"

    def report(self, node_id):
        own = (number for number, device in self.truth.devices.items() if device.node_id == node_id)
        devices = tuple(
            DeviceReport(n, "down" if n in self.dead else "up", SIZE, 0 if n in self.full else SIZE, 1) for n in own
        )
        return NodeReport(node_id, "file", 1, self.truth.current.epoch, devices=devices)

    def store(self, avoided=(), hosts=None):
        """Store chunks, with handoffs for the `avoided` devices: on `hosts`, or else on the least crowded machine."""
        for _ in range(40):
            blob = self.made(self.profile)
            places = list(self.truth.homes(blob.name.blob_id))
            for index in (index for index, home in enumerate(places) if home in avoided):
                places[index] = None
            for index in (index for index, place in enumerate(places) if place is None):
                spares = (n for n in self.devices if n not in (*places, *avoided) and self.host(n) in (hosts or "abc"))
                used = [self.host(place) for place in places if place]
                places[index] = min(spares, key=lambda n: used.count(self.host(n)))
            for index, place in enumerate(places):
                self.devices[place].put(blob.named(index), memoryview(blob.fragments[index]))
            self.live[blob.name.blob_id] = blob

    def host(self, number):
        return self.truth.devices[number].node_id

    def compare(self, after_s=HEAL_WRITE_IN_PROGRESS_SECONDS + 1, *, restarted=True):
        self.tick(after_s)
        self.hear()
        for member in self.members.values():
            if restarted:
                member.start()
        self.heal(self.members.values(), ("compare",))

    def health(self):
        reports = {name: replace(self.report(name), ledger=one.healing.ledger()) for name, one in self.members.items()}
        return {
            name: NodeHealth(name, self.members[name].up, 1, report_value(report_message(report)))
            for name, report in reports.items()
        }

    def stoppable(self, health=None, confirmed="abc"):
        """The machines that may stop. None of them may make a chunk unreadable."""
        check = StopCheck(self.state, health or self.health(), {}, set(confirmed))
        allowed = "".join(name for name in "abc" if self.members[name].up and not check.obstacles([name]))
        for name in allowed:
            gone = [n for n in self.devices if self.host(n) == name or not self.answers(n)]
            assert self.may_lose(gone), name
        assert {device.state for device in self.truth.devices.values()} == {IN}
        return allowed


def test_only_the_own_machine_of_a_failed_disk_may_stop():
    machines = Machines(CODED)
    machines.store()
    machines.compare()
    assert machines.stoppable() == "abc"
    machines.dead.add(6)
    machines.compare()
    assert machines.stoppable() == "b"


@pytest.mark.parametrize(("profile", "full", "allowed"), [(CODED, range(9, 13), "c"), (COPIES, range(5, 13), "bc")])
def test_full_machine_may_stop_although_chunks_depend_on_the_others(profile, full, allowed):
    machines = Machines(profile)
    machines.store()
    machines.full.update(full)
    machines.store(machines.full)
    machines.compare()
    assert machines.stoppable() == allowed


def test_every_machine_of_a_full_cluster_may_stop_if_its_handoffs_are_spread():
    machines = Machines(CODED)
    machines.store((1, 5, 9))
    machines.full.update(machines.devices)
    machines.compare()
    assert machines.stoppable() == "abc"


@pytest.mark.parametrize("age_s", [1, 60])
def test_machines_that_took_the_writes_of_a_returned_one_must_not_stop(age_s):
    machines = Machines(CODED)
    machines.members["c"].up = False
    machines.compare(restarted=False)
    machines.store(range(9, 13))
    machines.members["c"].up = True
    assert machines.stoppable() == ""  # the others have not heard of its return
    machines.compare(age_s, restarted=False)
    assert machines.stoppable() == "c"


def test_counts_from_before_a_failure_allow_nothing():
    machines = Machines(COPIES)
    machines.store(range(9, 13))
    machines.compare()
    assert machines.stoppable() == "abc"
    health = machines.health()
    machines.dead.update(range(5, 9))
    health["b"] = replace(health["b"], report=replace(health["b"].report, devices=machines.report("b").devices))
    assert machines.stoppable(health) == ""


def test_machine_without_a_new_heartbeat_counts_as_lost_for_incomplete_chunks():
    machines = Machines(replicated_profile(0, STANDARD, 3))
    machines.store(range(9, 13))
    machines.full.update(machines.devices)  # so that the write quorum is no obstacle
    machines.compare()
    assert machines.stoppable(confirmed="ac") == "b"


def test_report_of_the_previous_release_names_no_host_and_allows_none():
    machines = Machines(CODED)
    machines.store()
    machines.dead.add(6)
    machines.compare()
    health = machines.health()
    ledger = {number: replace(counts, dependence=None) for number, counts in health["a"].report.ledger.items()}
    health["a"] = replace(health["a"], report=replace(health["a"].report, ledger=ledger))
    assert machines.stoppable(health) == ""
