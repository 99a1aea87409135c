"""Writes, loses and repairs blobs on devices in memory."""

from app.core import limits
from app.core.cluster.commands import PutProfile
from app.core.placement.cluster_map import (
    erasure_coded_profile,
    fragment_id,
)
from app.services.healing.redundancy import fragment_homes
from tests.model.healing_world import World

SETTLED_S = limits.HEAL_WRITE_IN_PROGRESS_SECONDS + 1
CODED = erasure_coded_profile(0, "CODED", 4, 2)


def calm_world(profile=CODED, devices=8):
    """A cluster at rest that writes under one profile; every device is a node of its own."""
    world = World(1, calm=True, devices=devices)
    world.command(PutProfile("", profile))
    world.hear()
    world.writing_under = profile.storage_class
    return world


def written(world):
    """One acknowledged blob, old enough to be judged."""
    world.write()
    world.tick(SETTLED_S)
    world.hear()
    return next(reversed(world.live.values()))


def heal(world, turns=("compare", "repair"), rounds=2):
    for _ in range(rounds):
        world.heal(list(world.members.values()), turns)


def homes(world, blob):
    return fragment_homes(blob.profile, world.truth.homes(blob.name.blob_id))


def holds(world, blob, place):
    return world.devices[place[1]].is_sound(fragment_id(blob.name.blob_id, place[0]))


def lose(world, blob, *places):
    for index, number in places:
        del world.devices[number].held_by_id[fragment_id(blob.name.blob_id, index)]
