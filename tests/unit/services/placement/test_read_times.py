"""One slow device is hedged and avoided; devices that are all slow are not. The clock is fake."""

import math
import random
from collections.abc import Iterator
from contextlib import contextmanager

import gevent
import pytest

from app.core import limits
from app.core.placement.cluster_map import Profile, erasure_coded_profile, replicated_profile
from app.services.placement.fragments import HedgeBudget
from app.services.placement.read_times import ReadTimes
from app.services.placement.reader import FragmentSources, ReadHistory
from tests.support.storage.memory_cluster import MemoryCluster, placed

HOMES = (1, 2, 3, 4, 5, 6)
MS = 0.001
PROFILES = [erasure_coded_profile(1, "CODED", 4, 2), replicated_profile(1, "COPIES", 3)]


class Clock:
    now_s = 100.0

    def __call__(self) -> float:
        return self.now_s


def record(times: ReadTimes, numbers, seconds: float, count: int = limits.READ_TIMES_KEPT) -> None:
    for _ in range(count):
        for number in numbers:
            times.record(number, seconds, 0)


def measured(seconds: float, clock: Clock | None = None) -> ReadTimes:
    times = ReadTimes(clock or Clock(), limits.READ_HEDGE_S_MIN)
    record(times, HOMES, seconds)
    return times


def outliers(times: ReadTimes) -> list[int]:
    return [number for number in HOMES if times.is_outlier(number, HOMES)]


def test_no_read_is_late_before_two_devices_are_measured():
    times = ReadTimes(Clock(), limits.READ_HEDGE_S_MIN)
    record(times, [1], 500 * MS)
    assert (times.late_after_s(HOMES, 0), outliers(times)) == (math.inf, [])


def test_the_delay_follows_the_devices_and_the_size_but_not_one_slow_device():
    assert measured(1 * MS).late_after_s(HOMES, 0) == limits.READ_HEDGE_S_MIN
    times = measured(20 * MS)
    record(times, [3], 900 * MS)
    assert times.late_after_s(HOMES, 0) == pytest.approx(60 * MS)
    assert times.late_after_s(HOMES, 4 * limits.READ_DOUBLING_BYTES) == pytest.approx(300 * MS)


@pytest.mark.parametrize("added", [30 * MS, 200 * MS])
def test_one_slow_device_is_avoided_after_several_late_reads(added):
    times = measured(2 * MS)
    record(times, [3], 2 * MS + added, limits.LATE_READS_IN_A_ROW - 1)
    assert outliers(times) == []
    record(times, [3], 2 * MS + added, 1)
    assert outliers(times) == [3]


def test_one_read_decides_about_a_device_that_is_tried_again():
    clock = Clock()
    times = measured(2 * MS, clock)
    record(times, [3], 40 * MS)
    clock.now_s += limits.SLOW_DEVICE_SECONDS
    assert outliers(times) == []
    times.record_late(3)
    assert outliers(times) == [3]
    times.record(3, 2 * MS, 0)
    assert outliers(times) == []


def test_large_reads_do_not_make_a_device_slow():
    times = measured(2 * MS)
    for _ in range(10):
        times.record(3, 40 * MS, 8 * limits.MIB)
    assert outliers(times) == []


def test_hard_disks_are_compared_with_each_other_and_not_with_the_ssds_of_other_chunks():
    times = measured(15 * MS)
    record(times, range(7, 30), 0.2 * MS)
    assert (times.late_after_s(HOMES, 0), outliers(times)) == (pytest.approx(45 * MS), [])


def test_when_all_devices_become_slow_at_most_one_is_avoided_and_then_none():
    times = measured(2 * MS)
    for number in HOMES:
        record(times, [number], 100 * MS, limits.READ_TIMES_STEP)
        assert len(outliers(times)) <= 1
    assert (times.late_after_s(HOMES, 0), outliers(times)) == (pytest.approx(300 * MS), [])


def test_overloaded_devices_are_rarely_late_or_avoided():
    times, dice, late, avoided = measured(2 * MS), random.Random(1), 0, 0
    for turn in range(6_000):
        number, seconds = HOMES[turn % 6], dice.expovariate(1 / (80 * MS))
        avoided += times.is_outlier(number, HOMES)
        if seconds > times.late_after_s(HOMES, 0):
            late += 1
            times.record_late(number)
        times.record(number, seconds, 0)
    assert late + avoided < 120


def test_early_hedges_leave_half_of_the_budget():
    hedges = HedgeBudget()
    assert sum(hedges.try_spend_early(1) for _ in range(1_000)) == 50
    assert sum(hedges.try_spend(1) for _ in range(1_000)) == 50


@pytest.mark.parametrize(("seconds", "delays"), [(1 * MS, [0.01, 0.25]), (0.4, [1.2]), (5.0, [2.0])])
def test_devices_that_are_all_slow_are_hedged_later(seconds, delays):
    with placed(PROFILES[0], 6, hedge_s_min=limits.READ_HEDGE_S_MIN) as env:
        history = ReadHistory(env.store.deps)
        record(history.times, HOMES, seconds)
        timing = FragmentSources(env.store.deps, history, env.placement, env.profile, env.name(1).blob_id).hedge_timing(
            0
        )
    assert [stage.hedge_s for stage in (timing.early, timing) if stage] == pytest.approx(delays)


@contextmanager
def read_often(profile: Profile, clock: Clock, monkeypatch) -> Iterator[tuple[MemoryCluster, bytes]]:
    """A cluster whose devices are all measured, and the content of its chunk 1. Only early hedges can end a wait."""
    monkeypatch.setattr(limits, "READ_HEDGE_S", 3600.0)
    with placed(profile, 6, now_s=clock, hedge_s_min=limits.READ_HEDGE_S_MIN) as env, gevent.Timeout(60):
        chunks = {number: env.put(number) for number in range(16)}
        for number in [*chunks] * limits.READ_TIMES_STEP:
            env.read(number, 1000)
        clock.now_s += limits.SLOW_DEVICE_SECONDS
        yield env, chunks[1]


@pytest.mark.parametrize("profile", PROFILES, ids=lambda one: one.storage_class)
def test_reads_hedge_a_slow_device_then_avoid_it_and_return_to_it(profile, monkeypatch):
    clock = Clock()
    with read_often(profile, clock, monkeypatch) as (env, data):
        # From now on, a busy machine cannot make another device late.
        slow = env.devices[env.homes(1)[0]]
        record_late = ReadTimes.record_late
        monkeypatch.setattr(ReadTimes, "record_late", lambda t, n: n == env.homes(1)[0] and record_late(t, n))
        slow.gate.clear()
        slow.calls.clear()
        assert [env.read(1, 1000) for _ in range(20)] == [data] * 20
        assert len(slow.calls) == limits.LATE_READS_IN_A_ROW
        clock.now_s += limits.SLOW_DEVICE_SECONDS
        assert [env.read(1, 1000) for _ in range(20)] == [data] * 20
        assert len(slow.calls) == limits.LATE_READS_IN_A_ROW + 1
        slow.gate.set()
        gevent.idle()  # the late reads end
        clock.now_s += limits.SLOW_DEVICE_SECONDS
        slow.calls.clear()
        assert env.read(1, 1000) == data
        assert slow.calls
        assert env.suspects.reports == []


@pytest.mark.parametrize("profile", PROFILES, ids=lambda one: one.storage_class)
def test_an_avoided_device_is_read_when_the_others_fail(profile, monkeypatch):
    with read_often(profile, Clock(), monkeypatch) as (env, data):
        slow = env.devices[env.homes(1)[0]]
        slow.gate.clear()
        for _ in range(limits.LATE_READS_IN_A_ROW):
            env.read(1, 1000)
        env.stop(*env.homes(1)[1:3])
        slow.gate.set()
        assert env.read(1, 1000) == data
