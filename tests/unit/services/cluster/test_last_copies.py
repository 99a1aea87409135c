"""The layout from which hosts were marked out is not stored, so the guard must hold for any such layout."""

from dataclasses import replace
from itertools import combinations

import pytest

from app.core.placement.cluster_map import (
    OUT,
    NodeHealth,
    NodeReport,
    Placement,
    RedundancyCounts,
    erasure_coded_profile,
    replicated_profile,
)
from app.core.placement.group_assignment import next_epoch
from app.services.cluster.last_copies import classes_on_devices, risk_of_loss
from tests.support.storage.memory_cluster import placement_of


def marked_out(placement: Placement, numbers: set[int]) -> Placement:
    silent = {number: replace(placement.devices[number], state=OUT, silent=True) for number in numbers}
    changed = replace(placement, devices={**placement.devices, **silent}, automatic=False)
    return replace(next_epoch(changed), previous=None, pending={})


def risk(placement: Placement, silent: set[int]) -> str:
    report = NodeReport("n1", "file", 0, placement.current.epoch, ledger={"1": RedundancyCounts(full=1)})
    health = {"n1": NodeHealth("n1", True, 0, report)}
    return risk_of_loss(placement, health, [placement.devices[min(silent)]], placement.devices.keys() - silent)


@pytest.mark.parametrize("profile", [replicated_profile(1, "STANDARD", 2), erasure_coded_profile(1, "STANDARD", 4, 2)])
def test_hosts_are_needed_exactly_when_more_are_marked_out_than_the_profile_tolerates(profile):
    before, spare = placement_of(profile, 12), profile.width - profile.needed
    for count in (spare, spare + 1):
        for silent in map(set, combinations(range(2, 7), count)):
            after = marked_out(before, silent)
            assert bool(risk(after, silent)) == bool(classes_on_devices(after, set(silent))) == (count > spare), silent


def test_hosts_that_may_have_been_added_later_prove_nothing():
    """With only three hosts, the two that are marked out may have held all four fragments."""
    placement = placement_of(erasure_coded_profile(1, "STANDARD", 2, 2), 12)
    pairs = {number: replace(one, node_id=f"n{(number + 1) // 2}") for number, one in placement.devices.items()}
    placement = replace(placement, devices=pairs)
    assert "may be lost" in risk(marked_out(placement, {3, 4, 5, 6}), {3, 4, 5, 6})
    assert not risk(marked_out(placement, {3, 4}), {3, 4})
