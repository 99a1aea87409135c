"""The limit for a full link, when uploads always wait and each chunk ends within a round."""

import random

import pytest

from app.core.limits import CHUNK_BYTES_MAX, MIB
from app.ports.admission import Inflow
from app.services.admission import inflow


def counts_with(rate_of, rounds):
    """The chunks that are received in each round. `rate_of(round, count)`: their inflow."""
    known = Inflow(0, 0, 0, 0, 0)
    counts = []
    for number in range(rounds):
        count = next(each for each in range(10_000) if inflow.is_link_full(known, each * CHUNK_BYTES_MAX))
        received = known.received + int(rate_of(number, count))
        known = inflow.after_round(known, known.at_ms + 1000, received, count * CHUNK_BYTES_MAX)
        counts.append(count)
    return counts


@pytest.mark.parametrize("seed", range(5))
def test_errors_of_measurement_do_not_raise_the_limit_far(seed):
    chance = random.Random(seed)
    counts = counts_with(lambda number, _: 12 * MIB * chance.uniform(0.6, 1.0), 200)
    assert sorted(counts)[len(counts) // 2] <= 16


def test_slow_clients_are_added_until_they_fill_the_link():
    counts = counts_with(lambda _, count: min(count * MIB / 4, 100 * MIB), 100)
    assert counts[13] >= 400
    assert min(counts[13:]) >= 0.7 * 400


def test_slow_clients_that_follow_fast_ones_are_added_too():
    counts = counts_with(lambda number, count: 100 * MIB if number < 20 else min(count * MIB / 8, 50 * MIB), 50)
    assert max(counts[20:]) >= 400


def test_a_rising_inflow_does_not_raise_the_limit_while_storing_is_slow():
    known = Inflow(0, 0, MIB, 10 * CHUNK_BYTES_MAX, 0)
    assert inflow.after_round(known, 1000, 4 * MIB, known.limit).limit > known.limit
    assert inflow.after_round(known, 1000, 4 * MIB, known.limit, is_behind=True).limit < known.limit
