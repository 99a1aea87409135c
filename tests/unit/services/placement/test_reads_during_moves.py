"""A chunk is readable whenever working devices have enough different fragments, wherever and however late."""

import random
from dataclasses import replace
from functools import partial

import gevent
import pytest
from gevent.event import Event

from app.core import limits
from app.core.errors import Missing, Unavailable, result_or_error
from app.core.placement.cluster_map import ZSTD, erasure_coded_profile, fragment_id, fragment_index, replicated_profile
from tests.support.storage.memory_cluster import placed, placement_of
from tests.support.storage.placement_fixtures import named
from tests.support.waiting import SECONDS_MAX, until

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
    name = replace(name, blob_id=fragment_id(name.blob_id, index))
    data = memoryview(bytes(env.devices[source].read_fragment(name.blob_id)))
    env.devices[source].store.delete_many([name.blob_id])
    for number in numbers:
        env.devices[number].store.put(name, data)


def hold_reads(env, is_held):
    """Returns a list that gets an event for each read that waits. The device responds when it is set."""
    waiting = []

    def held(read, blob_id, *arguments):
        if is_held(blob_id):
            waiting.append(response := Event())
            response.wait()
        return read(blob_id, *arguments)

    for device in env.devices.values():
        device.read = partial(held, device.read)
    return waiting


def respond(reading, queues):
    """Lets all reads of the first queue that has any respond at once, until there is a result."""
    with gevent.Timeout(SECONDS_MAX):
        while not reading.ready():
            waiting = next(filter(None, queues), [])
            while waiting:
                waiting.pop().set()
            gevent.idle()
    return reading.get()


def test_fragment_on_two_devices_does_not_hide_one_that_responds_later():
    with placed(CODED, 6) as env:
        data = env.put(1, LENGTH)
        former = begin_move(env)
        for index, numbers in enumerate([[], [], [former[2], env.homes(1)[2]], [env.homes(1)[3]]]):
            place(env, index, former[index], numbers)
        twice = hold_reads(env, lambda blob_id: fragment_index(blob_id) == 2)
        later = hold_reads(env, lambda blob_id: fragment_index(blob_id) == 3)
        reading = gevent.spawn(result_or_error, partial(env.read, 1, LENGTH))
        until(lambda: len(twice) == 2 and later)
        assert respond(reading, [twice, later]) == data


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
        waiting = hold_reads(env, lambda _: chance.random() < 0.75)
        reading = gevent.spawn(result_or_error, partial(env.read, 1, LENGTH))
        with gevent.Timeout(SECONDS_MAX):
            while not reading.ready():
                if waiting and chance.random() < 0.3:
                    waiting.pop(chance.randrange(len(waiting))).set()
                reading.join(HEDGE_S)
        if left >= profile.needed:
            assert reading.get() == data
        else:
            assert isinstance(reading.get(), Unavailable | Missing)
