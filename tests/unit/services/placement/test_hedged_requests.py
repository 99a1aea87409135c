"""Several ways to the same thing: how many at a time, when one more, and when none."""

from collections.abc import Callable, Iterator

import gevent
import pytest
from gevent.event import Event

from app.core import limits
from app.core.errors import Missing, StoreError, Unavailable
from app.core.limits import MIB
from app.core.placement.cluster_map import replicated_profile
from app.runtime.buffers import MemoryBudget
from app.services.placement.fragments import HedgeBudget, HedgeTimer, HedgeTiming, SlowDevices, first_successful
from tests.support.storage.memory_cluster import placed
from tests.support.waiting import until


class Race:
    """Ways named by numbers, and what became of them."""

    def __init__(self, hedges: int = 9) -> None:
        self.begun: list[int] = []
        self.late: list[int] = []
        self.failed: dict[int, StoreError] = {}
        self.gate = Event()
        self._hedges = hedges

    def _may_hedge(self) -> bool:
        self._hedges -= 1
        return self._hedges >= 0

    def patience(self) -> HedgeTiming[int]:
        return HedgeTiming(0.01, self._may_hedge, self.late.append, self.failed.__setitem__)

    def ways(self, *numbers: int, outcome: str = "here") -> Iterator[tuple[int, Callable[[], str]]]:
        def go(number: int) -> str:
            self.begun.append(number)
            if outcome == "slow":
                self.gate.wait()
            if outcome == "fails":
                raise Unavailable("no")
            return f"{number}"

        return ((number, lambda number=number: go(number)) for number in numbers)


def test_only_as_many_ways_are_gone_as_are_needed() -> None:
    race = Race()
    assert first_successful(2, race.ways(1, 2, 3), race.ways(4), race.patience()) == {1: "1", 2: "2"}
    assert race.begun == [1, 2]


def test_failures_are_recorded_and_trigger_fallback_requests() -> None:
    race = Race()
    assert first_successful(1, race.ways(1, 2, outcome="fails"), race.ways(3), race.patience()) == {3: "3"}
    assert sorted(race.failed) == [1, 2]
    assert first_successful(1, race.ways(outcome="fails"), race.ways(5, outcome="fails"), race.patience()) == {}


def test_lateness_brings_the_next_way_but_no_search_elsewhere() -> None:
    race = Race()
    gevent.spawn(until, lambda: 2 in race.begun).link(lambda _: gevent.spawn_later(0.1, race.gate.set))
    assert first_successful(1, race.ways(1, 2, outcome="slow"), race.ways(3), race.patience())
    assert race.begun == [1, 2]
    assert 1 in race.late


def test_without_a_hedge_left_one_waits() -> None:
    race = Race(hedges=0)
    gevent.spawn_later(0.1, race.gate.set)
    assert first_successful(1, race.ways(1, 2, outcome="slow"), (), race.patience()) == {1: "1"}
    assert race.begun == [1]


def test_error_other_than_store_error_is_raised() -> None:
    def broken() -> str:
        raise TypeError("a bug")

    with pytest.raises(TypeError):
        first_successful(1, [(1, broken)], (), Race().patience())


@pytest.mark.parametrize(("size", "burst"), [(1, 100), (MIB, 100), (8 * MIB, 12)])
def test_reads_earn_hedges_by_their_bytes_and_a_burst_is_bounded(size, burst) -> None:
    hedges = HedgeBudget()
    assert sum(hedges.try_spend(size) for _ in range(1_000)) == burst
    for _ in range(92):
        hedges.earn(size)
    assert sum(hedges.try_spend(size) for _ in range(100)) == 9


def test_call_that_is_not_behind_is_examined_at_growing_intervals_and_then_hedged_early() -> None:
    race, behind = Race(), set()
    timing = HedgeTiming(0.25, bool, pytest.fail, pytest.fail, race.patience(), behind.__contains__)
    timer = HedgeTimer(timing)
    assert [(timer.delay_s, timer.expire([1, 2])) for _ in range(2)] == [(0.01, False), (0.02, False)]
    behind.add(2)
    assert (timer.delay_s, timer.expire([1, 2]), timer.delay_s, race.late) == (0.04, True, 0.25, [2])


def test_a_slow_device_is_remembered_for_a_while() -> None:
    now_s = 100.0
    lately = SlowDevices(lambda: now_s)
    lately.mark_slow(3)
    assert lately.is_slow(3)
    assert not lately.is_slow(4)
    now_s += limits.SLOW_DEVICE_SECONDS
    assert not lately.is_slow(3)


def test_one_slow_copy_is_no_reason_to_ask_the_whole_cluster(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "READ_HEDGE_S", 0.01)
    with placed(replicated_profile(1, "ONE", 1), 4) as env:
        data = env.put(1)
        env.devices[env.homes(1)[0]].gate.clear()
        reading = gevent.spawn(env.read, 1, 1000)
        gevent.sleep(0.1)
        env.devices[env.homes(1)[0]].gate.set()
        assert reading.get() == data
        assert not any(call[0] == "held" for device in env.devices.values() for call in device.calls)


def test_a_budget_is_given_in_order_and_not_for_ever() -> None:
    budget = MemoryBudget(10, wait_seconds_max=0.05)
    budget.take(8)
    assert not budget.try_take(3)
    large = gevent.spawn(budget.take, 10)
    gevent.sleep(0)
    assert not budget.try_take(1)  # no caller overtakes a waiting one
    budget.give(8)
    large.get()
    with pytest.raises(Unavailable):
        budget.take(1)
    budget.give(10)
    assert budget.try_take(10)


def test_a_missing_way_is_a_failure_like_another() -> None:
    def missing() -> str:
        raise Missing("absent")

    race = Race()
    assert first_successful(1, [(1, missing)], (), race.patience()) == {}
    assert isinstance(race.failed[1], Missing)


def test_a_device_that_stays_slow_is_avoided_for_longer_each_time():
    now_s = 0
    devices = SlowDevices(lambda: now_s, seconds_max=20)
    avoided = []
    for healthy_s in (2, 2, 2, 60, 0):
        devices.mark_slow(1)
        devices.mark_slow(1)  # by a concurrent write
        began_s = now_s
        while devices.is_slow(1):
            now_s += 1
        avoided.append(now_s - began_s)
        now_s += healthy_s
    assert avoided == [5, 10, 20, 20, 5]
