"""A chunk is readable whenever working devices have enough different fragments, wherever and however late."""

import random
from dataclasses import replace

import gevent
import pytest

from app.core import limits
from app.core.errors import Missing, Unavailable
from app.core.placement.cluster_map import ZSTD, erasure_coded_profile, fragment_id, replicated_profile
from tests.support.storage.memory_cluster import placed, placement_of
from tests.support.storage.placement_fixtures import named

LENGTH, HEDGE_S = 5000, 0.002
CODED = erasure_coded_profile(1, "E22", 2, 2)
PROFILES = [
    CODED,
    erasure_coded_profile(1, "E32", 3, 2),
    erasure_coded_profile(1, "E42Z", 4, 2, ZSTD),
    replicated_profile(1, "COPIES", 3),
]


@pytest.fixture(autouse=True)
def early_hedges(monkeypatch):
    monkeypatch.setattr(limits, "READ_HEDGE_S", HEDGE_S)


def begin_move(env):
    """Blob 1 gets other homes. Returns the former ones."""
    before, former = env.placement, env.homes(1)
    after = placement_of(env.profile, len(env.devices), turn=1)
    env.placement = replace(after, previous=before.current, pending={env.profile.width: frozenset(range(after.groups))})
    return former


def place(env, index, source, numbers):
    """Leaves a fragment of blob 1, which is on `source`, on exactly these devices."""
    name = env.name(1)
    name = type(name)(fragment_id(name.blob_id, index), name.chunk_id, name.ref_id)
    data = memoryview(bytes(env.devices[source].read_fragment(name.blob_id)))
    env.devices[source].store.delete_many([name.blob_id])
    for number in numbers:
        env.devices[number].store.put(name, data)


def delay_reads(device, seconds_for):
    read = device.read

    def late_read(blob_id, *arguments):
        gevent.sleep(seconds_for(blob_id))
        return read(blob_id, *arguments)

    device.read = late_read


def test_fragment_on_two_devices_does_not_hide_one_that_responds_later():
    with placed(CODED, 6) as env:
        data = env.put(1, LENGTH)
        former = begin_move(env)
        for index, numbers in enumerate([[], [], [former[2], env.homes(1)[2]], [env.homes(1)[3]]]):
            place(env, index, former[index], numbers)
        for device in env.devices.values():
            delay_reads(device, lambda blob_id: {2: 10 * HEDGE_S, 3: 40 * HEDGE_S}.get(blob_id[14], 0))
        assert env.read(1, LENGTH) == data


@pytest.mark.parametrize("profile", PROFILES, ids=named)
@pytest.mark.parametrize("seed", range(25))
def test_chunk_is_readable_exactly_if_enough_fragments_are_left(profile, seed):
    chance = random.Random(seed)
    with placed(profile, profile.width + 2) as env:
        data = env.put(1, LENGTH)
        former = begin_move(env)
        down = set(chance.sample(sorted(env.devices), chance.randint(0, 2)))
        left = 0
        for index, old in enumerate(former):
            new, other = env.homes(1)[index], chance.choice(sorted(env.devices))
            numbers = chance.choice([set(), {old}, {new}, {other}, {old, new}, {old, new}, {old, new, other}])
            place(env, index, old, numbers)
            left += bool(numbers - down)
        env.stop(*down)
        for device in env.devices.values():
            delay_reads(device, lambda _: chance.choice([0, 2, 4, 8]) * HEDGE_S)
        if left >= profile.needed:
            assert env.read(1, LENGTH) == data
        else:
            with pytest.raises((Unavailable, Missing)):
                env.read(1, LENGTH)
