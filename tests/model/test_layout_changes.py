"""Layout changes that are superseded and cancelled at random, while healing moves only some of the fragments."""

from itertools import combinations

import pytest

from app.adapters.cluster.state_file import placement_from_json, placement_to_json
from app.core.cluster.commands import PutProfile, RaiseFormats, ReplaceDevices
from app.core.cluster.state import LAYOUT_CHANGES
from app.core.placement.cluster_map import (
    DRAINING,
    IN,
    NodeHealth,
    NodeReport,
    RedundancyCounts,
    erasure_coded_profile,
    fragment_id,
    replicated_profile,
)
from app.services.cluster.last_copies import risk_of_loss
from app.services.placement.fragments import home_devices
from tests.model.healing import settle
from tests.model.healing_world import World
from tests.support.seeds import seeds
from tests.support.storage.healing import SETTLED_S, heal

PROFILES = [
    replicated_profile(0, "STANDARD", 1),
    replicated_profile(0, "STANDARD", 2),
    erasure_coded_profile(0, "STANDARD", 2, 1),
]


def upgraded_world(seed, formats=LAYOUT_CHANGES):
    world = World(seed, calm=True, devices=5)
    world.command(RaiseFormats("", formats))
    world.command(PutProfile("", PROFILES[seed % len(PROFILES)]))
    world.writing_under = "STANDARD"
    return world


def cancel(world):
    added, draining = (tuple(n for n, one in world.truth.devices.items() if one.undo == to) for to in (IN, DRAINING))
    if added or draining:
        assert not world.command(ReplaceDevices("", added, draining, ())).error


def check_found_without_search(world):
    for blob_id, blob in world.live.items():
        for index in range(blob.profile.width):
            homes = home_devices(world.truth, blob_id, index)
            assert any(world.devices[number].is_sound(fragment_id(blob_id, index)) for number in homes)


def check_counted(world):
    for member in world.members.values():
        member.start()
    heal(world, ("compare",), rounds=1)
    ledgers = [counts for member in world.members.values() for counts in member.healing.ledger().values()]
    assert sum(one.full + one.reduced + one.critical for one in ledgers) == len(world.live)
    assert not any(one.lost or one.unreadable for one in ledgers)


def check_guard(world):
    """The sweeps report nothing, as for chunks that are wholly on the devices that are down."""
    placement = world.truth
    ledger = {str(number): RedundancyCounts() for number in placement.profiles}
    health = {
        "node-1": NodeHealth("node-1", True, 0, NodeReport("node-1", "file", 0, placement.current.epoch, ledger=ledger))
    }
    for gone in (*combinations(placement.devices, 1), *combinations(placement.devices, 2)):
        if not risk_of_loss(placement, health, [placement.devices[n] for n in gone], placement.devices.keys() - gone):
            assert world.may_lose(gone), gone


@pytest.mark.parametrize("seed", seeds(12, quick=3))
def test_fragments_stay_findable_counted_and_guarded(seed):
    world = upgraded_world(seed)
    for _ in range(14):
        world.random.choice([world.drain, world.drain, world.add, world.bring_in, lambda: cancel(world)])()
        assert not world.truth.staged
        assert placement_from_json(placement_to_json(world.truth)) == world.truth
        world.hear()
        world.write()
        world.write()
        world.full = set(world.random.sample(sorted(world.devices), 2))
        members = world.random.sample(list(world.members.values()), 3)
        for _ in range(2):
            world.tick(SETTLED_S)
            world.heal(members, ("compare", "repair", "rebalance"))
        world.hear()
        check_found_without_search(world)
        check_counted(world)
        check_guard(world)
    world.full = set()
    settle(world)
    assert not world.truth.interim
    assert not any(one.undo for one in world.truth.devices.values())


def test_cancelling_restores_the_maps_and_does_not_grow_the_state():
    world = upgraded_world(1)
    maps, sizes = world.truth.current.maps, set()
    for _ in range(5):
        world.set_state(DRAINING, 2)
        cancel(world)
        assert world.truth.current.maps == maps
        sizes.add(len(repr(world.truth.interim)))
    assert len(sizes) <= 2


def test_changes_are_staged_in_the_old_format_until_all_nodes_are_upgraded():
    world = upgraded_world(1, LAYOUT_CHANGES - 1)
    world.set_state(DRAINING, 2)
    world.set_state(IN, 2)
    epoch, stored = world.truth.current.epoch, str(placement_to_json(world.truth))
    assert world.truth.staged
    assert not any(name in stored for name in ("undo", "interim", "retired", "conversions"))
    world.command(RaiseFormats("", LAYOUT_CHANGES))
    assert (world.truth.staged, world.truth.current.epoch) == (False, epoch + 1)
