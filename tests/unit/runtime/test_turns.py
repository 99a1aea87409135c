"""Turns of long requests among short ones, judged by the order of what ran."""

import time

import gevent
import pytest
from gevent import monkey

from app.core.limits import LONG_PAGE_ENTRIES
from app.runtime.http1.connection import READ, ClientConnection, WireLimits
from app.runtime.tasks import TurnQueue, take_turn
from tests.support.work import no_garbage_collection


def busy(seconds: float) -> None:
    end = time.thread_time() + seconds
    while time.thread_time() < end:
        pass


class Neighbour:
    """A connection that always has something to do, and works for `seconds` each time."""

    def __init__(self, ran: list[str], seconds: float) -> None:
        self._ours, self._theirs = monkey.get_original("socket", "socketpair")()
        self._theirs.send(b"x")
        self._connection = ClientConnection(self._ours, WireLimits())
        self._ran, self._seconds = ran, seconds
        self._greenlet = gevent.spawn(self._run)

    def _run(self) -> None:
        while self._connection.wait(READ, 5):
            busy(self._seconds)
            self._ran.append("short")

    def close(self) -> None:
        self._greenlet.kill()
        self._connection.close()
        self._theirs.close()


@no_garbage_collection()
def ran_beside(short_seconds: float, long_seconds: float, count: int) -> list[str]:
    ran: list[str] = []
    turns = TurnQueue()

    def work() -> None:
        turns.take()
        busy(long_seconds)
        ran.append("long")

    neighbour = Neighbour(ran, short_seconds)
    gevent.joinall([gevent.spawn(work) for _ in range(count)], timeout=10, raise_error=True)
    neighbour.close()
    return ran


def test_short_work_waits_for_one_long_piece_and_not_for_all() -> None:
    ran = ran_beside(short_seconds=0, long_seconds=0.01, count=8)
    assert ran.count("long") == 8
    assert "long long" not in " ".join(ran)


def test_long_work_gets_as_much_time_as_all_the_rest() -> None:
    ran = ran_beside(short_seconds=0.04, long_seconds=0.002, count=24)
    assert ran.count("long") == 24
    assert ran.count("short") <= 8


def test_a_greenlet_killed_in_the_queue_leaves_it() -> None:
    turns, ran = TurnQueue(), []
    waiting = [gevent.spawn(lambda number=number: (turns.take(), ran.append(number))) for number in range(3)]
    gevent.sleep(0)
    waiting[0].kill()
    gevent.joinall(waiting, timeout=2)
    assert ran == [1, 2]
    turns.take()


@pytest.mark.parametrize(("entries", "waits"), [(0, False), (LONG_PAGE_ENTRIES, False), (LONG_PAGE_ENTRIES + 1, True)])
def test_only_long_pages_wait_for_a_turn(entries: int, waits: bool) -> None:
    passed: list[int] = []
    greenlet = gevent.spawn(lambda: (take_turn(entries), passed.append(entries)))
    gevent.sleep(0)
    assert bool(passed) is not waits
    greenlet.join(2)
    assert passed == [entries]
