"""Zones in layouts: what is tolerated, what changes may do to it, and upgrades."""

import random
from collections import Counter

import pytest

from app.adapters.cluster.state_file import StateCodec
from app.core.cluster.commands import PutProfile, RaiseFormats, RegisterNode, SetDeviceState, SpreadOverZones
from app.core.cluster.state import LAYOUT_CHANGES, ZONES
from app.core.placement.cluster_map import IN, OUT, STANDARD, erasure_coded_profile, replicated_profile
from app.core.placement.group_assignment import handoffs_of_group, host_losses_survived
from app.core.placement.zones import (
    most_fragments_per_node,
    weak_profiles,
    zone_losses_survived,
    zone_losses_survived_now,
    zone_of,
)
from tests.support.cluster.zones import ZonedState, tolerated_by_map

FOUR_TWO = erasure_coded_profile(0, STANDARD, 4, 2)
PINNED = [((8, 10, 11, 1, 12, 5), (12, 11, 7, 9, 3, 2)), ((8, 10, 13, 1, 12, 5), (14, 11, 7, 9, 3, 2))]
PROFILES = [
    None,
    *(replicated_profile(0, STANDARD, copies) for copies in (2, 3, 4)),
    *(erasure_coded_profile(0, STANDARD, *shape) for shape in ((2, 1), (2, 2), (4, 2), (3, 3), (3, 4), (8, 4))),
]


def test_sixth_host_does_not_end_zone_tolerance():
    cluster = ZonedState().add("aaabc").add("b")
    assert cluster.standard.text == "3 copies"
    assert tolerated_by_map(cluster.placement, cluster.standard) == 2


@pytest.mark.parametrize(
    ("zones", "devices", "default"),
    [
        ("aaaaaa", 1, "4+2"),
        ("abcdef", 1, "4+2"),
        ("aabbcc", 2, "4+2"),
        ("aabbcc", 1, "3 copies"),  # four devices are below the write quorum
        ("aaabbb", 2, "3 copies"),
        ("aaaabc", 2, "3 copies"),
        ("aaabbbc", 2, "3 copies"),
    ],
)
def test_default_of_a_new_cluster_survives_a_zone(zones, devices, default):
    assert ZonedState().add(zones, devices).standard.text == default


def test_default_changes_to_erasure_coding_once_as_many_zones_may_fail():
    cluster = ZonedState().add("abcde", 1)
    assert [cluster.add(zone, 1).standard.text for zone in "fg"] == ["3 copies", "4+2"]


@pytest.mark.parametrize(("zones", "tolerated", "hosts"), [("aaabbc", 1, 1), ("aaaabc", 1, 1), ("aaaaab", 0, 2)])
def test_host_holds_several_fragments_only_if_a_zone_may_then_fail(zones, tolerated, hosts):
    cluster = ZonedState()
    cluster.apply(PutProfile, FOUR_TWO)
    placement = cluster.add(zones).placement
    assert tolerated_by_map(placement, cluster.standard) == tolerated
    assert host_losses_survived(placement, cluster.standard) == hosts
    assert most_fragments_per_node(placement, list(placement.devices.values()), 6) == 1 + tolerated


@pytest.mark.parametrize(
    ("zones", "is_silent", "meanwhile"),
    [("abc", True, "3 copies"), ("abc", False, "2 copies"), ("aaa", True, "2 copies")],
)
def test_objects_written_while_a_zone_is_unreachable_keep_three_copies(zones, is_silent, meanwhile):
    cluster = ZonedState().add(zones, 1)
    numbers = tuple(cluster.numbers_of(min(cluster.placement.nodes)))
    cluster.apply(SetDeviceState, numbers, OUT, is_silent)
    cluster.settle()
    written = cluster.standard
    assert written.text == meanwhile
    cluster.apply(SetDeviceState, numbers, IN)
    cluster.settle()
    assert tolerated_by_map(cluster.placement, written) == min(written.width, len(set(zones))) - 1


def uneven_cluster(draw: random.Random, formats: int = ZONES) -> ZonedState:
    cluster = ZonedState(formats)
    if profile := draw.choice(PROFILES):
        cluster.apply(PutProfile, profile)
    while len(cluster.placement.devices) < 16:
        for zone in "abcde"[: draw.randint(2, 5)]:
            for _ in range(draw.randint(1, 3)):
                cluster.register(zone, draw.randint(1, 4), draw.choice((1, 2, 8)) << 40)
    return cluster.add("")


def tolerance(cluster: ZonedState, down=()) -> int:
    placement = cluster.placement
    return min(tolerated_by_map(placement, profile, down) for profile in placement.profiles_in_use())


@pytest.mark.parametrize("formats", [LAYOUT_CHANGES, ZONES], ids=["upgraded", "new"])
@pytest.mark.parametrize("seed", range(40))
def test_no_automatic_change_or_addition_lowers_the_tolerance(seed, formats):
    draw = random.Random(seed)
    cluster = uneven_cluster(draw, formats)
    cluster.apply(RaiseFormats, ZONES)
    for _ in range(4):
        before, node = tolerance(cluster), draw.choice(list(cluster.placement.nodes.values()))
        numbers, change = cluster.numbers_of(node.node_id), draw.choice(("addition", "resizing", "outage"))
        if change == "addition":
            cluster.register(draw.choice("abcdef"), draw.randint(1, 4), draw.choice((1, 8)) << 40)
            cluster.apply(SetDeviceState, (max(cluster.placement.devices),), IN)
        elif change == "resizing":
            sizes = {cluster.placement.devices[number].device_id: draw.choice((1, 20)) << 40 for number in numbers}
            cluster.apply(RegisterNode, node.node_id, node.address, node.zone, sizes, 1)
        else:
            numbers = tuple(number for number in numbers if cluster.placement.devices[number].state == IN)
            while_down, is_weak = tolerance(cluster, numbers), weak_profiles(cluster.placement)
            cluster.apply(SetDeviceState, numbers, OUT, True)
            cluster.settle()
            assert tolerance(cluster) >= while_down
            before = tolerance(cluster) if is_weak else before
            cluster.apply(SetDeviceState, numbers, IN)
        cluster.settle()
        assert tolerance(cluster) >= before, change
        for profile in cluster.placement.profiles_in_use():
            assert zone_losses_survived(cluster.placement, profile) == tolerated_by_map(cluster.placement, profile)
        assert formats < ZONES or not weak_profiles(cluster.placement)


@pytest.mark.parametrize("seed", range(10))
def test_fragments_that_are_being_moved_survive_a_zone_in_any_order(seed):
    draw = random.Random(seed)
    cluster = ZonedState(groups=128)
    cluster.apply(PutProfile, FOUR_TWO)
    cluster.add("aabbccd")
    numbers = [number for zone in draw.choices("abcde", k=3) for number in cluster.numbers_of(cluster.register(zone))]
    cluster.apply(SetDeviceState, tuple(numbers), IN)
    assert cluster.placement.pending
    assert zone_losses_survived_now(cluster.placement, cluster.standard, ()) == 1


def test_upgrade_moves_nothing_and_a_weak_layout_is_corrected_only_on_request():
    cluster = ZonedState(LAYOUT_CHANGES).add("aaabbc")
    before = cluster.placement.current
    assert "finish the upgrade" in cluster.submit(SpreadOverZones("early")).message
    cluster.apply(RaiseFormats, ZONES)
    assert (cluster.placement.current, cluster.standard.text) == (before, "4+2")
    cluster.add("a")
    assert (tolerance(cluster), weak_profiles(cluster.placement)) == (0, {cluster.standard.number: 1})
    assert StateCodec().decode(StateCodec().encode(cluster.state())).placement == cluster.placement
    cluster.apply(SpreadOverZones)
    cluster.settle()
    assert (tolerance(cluster), weak_profiles(cluster.placement)) == (1, {})


def test_single_zone_gets_the_maps_of_the_previous_release():
    old, new = ZonedState(LAYOUT_CHANGES), ZonedState(ZONES)
    for cluster in (old, new):
        cluster.add("aaa").add("aaaa", 3).apply(SetDeviceState, cluster.numbers_of("a2"), OUT)
    assert new.placement.current == old.placement.current
    assert handoffs_of_group(new.placement, 6, 1) == handoffs_of_group(old.placement, 6, 1)


def test_maps_of_format_level_8_never_change():
    cluster = ZonedState(groups=2)
    cluster.apply(PutProfile, FOUR_TWO)
    assert [cluster.add(zones).placement.current.maps[6] for zones in ("aaabbc", "d")] == PINNED


def test_first_handoffs_include_every_zone():
    placement = ZonedState().add("aaaaaabbcc", 4).placement
    for group in range(placement.groups):
        first = handoffs_of_group(placement, 6, group)[:6]
        assert Counter(zone_of(placement, number) for number in first) == {"a": 2, "b": 2, "c": 2}
