"""Coroutines of a native thread, and the greenlets that wait for them."""

import asyncio
import threading

import gevent
import pytest

from app.runtime.asyncio_thread import AsyncioThread
from tests.support.waiting import until


@pytest.fixture
def thread():
    thread = AsyncioThread()
    yield thread
    thread.close()


async def double(number):
    await asyncio.sleep(0.001)
    return 2 * number


async def fail():
    raise KeyError("x")


def test_greenlets_get_results_and_errors_of_their_own_coroutines(thread):
    waiting = [gevent.spawn(thread.call, double(number)) for number in range(20)]
    with pytest.raises(KeyError):
        thread.call(fail())
    assert [greenlet.get() for greenlet in waiting] == [2 * number for number in range(20)]


def test_abandoned_coroutine_is_cancelled(thread):
    begun, ended = threading.Event(), []

    async def hang():
        begun.set()
        try:
            await asyncio.sleep(60)
        except asyncio.CancelledError:
            ended.append("cancelled")
            raise

    waiting = gevent.spawn(thread.call, hang())
    until(begun.is_set)
    waiting.kill()
    thread.call(double(1))
    assert ended == ["cancelled"]
