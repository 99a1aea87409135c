"""An automatic rebuild leaves room for uploads or does not start, and the status says what waits for space."""

import re

import pytest

from app.core.cluster.commands import SetDeviceState
from app.core.placement.cluster_map import (
    DRAINING,
    OUT,
    REPAIR,
    STANDARD,
    HealingProgress,
    RedundancyCounts,
    erasure_coded_profile,
    replicated_profile,
)
from app.services.cluster import rebuilds
from app.services.cluster.space_status import SpaceStatus
from tests.support.cluster.filled_hosts import TB, FilledHosts

FOUR = (1, 1, 1, 1)
CODED = erasure_coded_profile(0, STANDARD, 4, 2)
WAITS, NO_ROOM, SMALL = "rebuild_waits_for_space", "no_room_to_rebuild", "small_disk"


@pytest.mark.parametrize("is_new_leader", [False, True])
def test_machine_whose_rebuild_would_fill_the_others_stays_until_it_fits(is_new_leader):
    hosts = FilledHosts(FOUR, FOUR, FOUR, profile=CODED, percent=75)
    hosts.beat()
    if is_new_leader:
        hosts.elect()
    (line,) = hosts.outage("a3")
    assert re.search(r"its devices stay in, because device \d of a[12] would be 11\d % full", line)
    (waits,) = hosts.conditions(WAITS, "a3")
    assert waits.message.startswith("the data of a3 is not rebuilt on the others, because device")
    assert re.fullmatch(r"a[12]/device-\d", waits.subject)
    assert (hosts.marked_out(), hosts.conditions("writes_unavailable", "a3")) == (set(), [])
    hosts.fill(55)
    assert hosts.conditions(WAITS, "a3") == []
    hosts.outage("a3")
    assert hosts.marked_out() == {"a3"}


@pytest.mark.parametrize(
    ("count", "profile", "fits", "too_full"),
    [
        (3, replicated_profile(0, STANDARD, 3), 55, 65),
        (3, erasure_coded_profile(0, STANDARD, 5, 4), 55, 65),
        (4, None, 63, 70),
        (8, None, 75, 82),
    ],
)
def test_rebuild_must_fit_with_every_profile(count, profile, fits, too_full):
    hosts = FilledHosts(*[FOUR] * count, profile=profile, percent=too_full)
    hosts.outage("a1")
    assert hosts.marked_out() == set()
    hosts.fill(fits)
    hosts.outage("a1")
    assert hosts.marked_out() == {"a1"}


def test_machine_that_blocks_a_transition_stays_until_disks_are_added():
    hosts = FilledHosts(FOUR, FOUR, FOUR, profile=CODED, percent=70)
    hosts.apply(SetDeviceState, (1,), DRAINING)
    hosts.outage("a3")
    assert (hosts.marked_out(), len(hosts.conditions(WAITS, "a3"))) == (set(), 1)
    for host in "a1", "a2":
        hosts.register_disks(host, 1, 1)
    hosts.apply(SetDeviceState, (13, 14, 15, 16), "in")
    hosts.outage("a3")
    assert hosts.marked_out() == {"a3"}


def test_machine_is_marked_out_despite_the_space_if_uploads_need_that():
    hosts = FilledHosts([1], [1], percent=80)
    hosts.outage("a2")
    assert (hosts.marked_out(), hosts.standard.quorum) == ({"a2"}, 1)


def test_two_of_four_machines_are_marked_out_because_objects_have_one_copy_left():
    hosts = FilledHosts(*[[1]] * 4, percent=10)
    hosts.outage("a3", "a4")
    assert hosts.marked_out() == {"a3", "a4"}


def test_refused_rebuild_is_not_computed_at_every_step_or_status(monkeypatch):
    hosts, layouts = FilledHosts(*[[1] * 12] * 8, percent=85), []
    next_epoch = rebuilds.next_epoch
    monkeypatch.setattr(rebuilds, "next_epoch", lambda placement: layouts.append(1) or next_epoch(placement))
    for _ in range(3):
        hosts.conditions(NO_ROOM)
    assert 0 < len(layouts) <= 3
    hosts.outage("a1")
    layouts.clear()
    for _ in range(3):
        assert hosts.monitor.step(leads=True) == []
        assert hosts.conditions(WAITS, "a1")
    assert len(layouts) == 1


def test_status_names_the_device_at_which_a_rebuild_has_stopped():
    hosts = FilledHosts(FOUR, FOUR, FOUR, profile=CODED, percent=80)
    hosts.apply(SetDeviceState, (1,), OUT)
    hosts.counts = RedundancyCounts(reduced=1)
    assert hosts.conditions(WAITS) == []
    hosts.used[12] = TB  # it receives nothing from the move, but may lack the fragments of later uploads
    assert [one.subject for one in hosts.conditions(WAITS)] == ["a3/device-12"]
    hosts.used[3] = TB * 98 // 100
    (waits,) = hosts.conditions(WAITS)
    assert (waits.subject, waits.remedy.startswith("add disks to the setting `devices` of a1")) == ("a1/device-3", True)
    hosts.work = (HealingProgress(REPAIR, 1, 1, bytes_per_s=1),)
    assert hosts.conditions(WAITS) == []


@pytest.mark.parametrize(
    ("disks", "profile", "percent", "limit"),
    [
        ([FOUR] * 3, None, 60, None),
        ([FOUR] * 3, None, 70, "a1"),
        ([FOUR, (1, 3), FOUR], None, 30, "a2"),
        ([[1]] * 3, None, 85, None),
        ([[1]] * 6, None, 85, "a"),
        ([[1]] * 6, CODED, 85, None),
    ],
)
def test_early_warning_needs_a_rebuild_that_would_help_and_not_fit(disks, profile, percent, limit):
    found = FilledHosts(*disks, profile=profile, percent=percent).conditions(NO_ROOM)
    assert [one.subject.startswith(limit) for one in found] == ([True] if limit else [])


def test_no_early_warning_asks_for_disks_while_a_machine_that_may_return_is_marked_out():
    hosts = FilledHosts(*[FOUR] * 4, percent=55)
    hosts.outage("a4")
    hosts.settle()
    hosts.fill(75)
    assert (hosts.marked_out(), hosts.placement.pending, hosts.conditions(NO_ROOM, "a4")) == ({"a4"}, {}, [])


@pytest.mark.parametrize("percent", [0, 25])
@pytest.mark.parametrize("disks", [[(2, 3, 4, 4)] * 3, [[2], [3], [4]], [(1, 2), (2, 2), (2, 3), (3, 3)]])
def test_lightly_filled_unequal_disks_cause_no_warning(disks, percent):
    hosts = FilledHosts(*disks, percent=percent)
    assert [hosts.conditions(code) for code in (WAITS, NO_ROOM, SMALL)] == [[], [], []]


@pytest.mark.parametrize(
    ("sizes", "percent", "is_named"),
    [((1, 3, 3, 3), 85, True), ((1, 1, 2, 4), 100, True), ((1, 3, 3, 3), 70, False), ((2.8, 3, 3, 3), 100, False)],
)
def test_small_disk_of_a_server_is_named_before_it_is_full(sizes, percent, is_named):
    server = FilledHosts(sizes, profile=erasure_coded_profile(0, STANDARD, 2, 2), percent=percent)
    server.beat()
    paths = {f"/disks/{number}": one.device_id for number, one in server.placement.devices.items()}
    health = {one.node_id: one for one in server.heartbeats.health()}
    found = list(SpaceStatus(is_cluster=False).conditions(server.placement, health, set(), paths))
    assert [(one.code, one.subject) for one in found] == [(SMALL, "/disks/1")] * is_named


def test_small_disk_of_a_cluster_is_named_only_if_the_layout_overloads_it():
    (small,) = FilledHosts([3], [1], [3], percent=85).conditions(SMALL)
    assert (small.subject, "replace-devices 2 --by" in small.remedy) == ("a2/device-2", True)
    assert FilledHosts(*[(1, 3, 3, 3)] * 3, percent=85).conditions(SMALL) == []
