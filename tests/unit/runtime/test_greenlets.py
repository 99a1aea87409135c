"""Calls beside their caller, in greenlets that are used again."""

import weakref

import gevent
import pytest
from gevent.event import Event

from app.runtime import greenlets
from app.runtime.greenlets import run_beside


def test_blocking_call_continues_concurrently_with_caller():
    seen, go = [], Event()

    def call(name):
        seen.append(f"{name} begins")
        go.wait()
        seen.append(f"{name} ends")
        return name.upper()

    responses = [run_beside(call, name) for name in ("a", "b")]
    seen.append("caller goes on")
    gevent.sleep(0)
    assert not any(response.ready() for response in responses)
    go.set()
    assert [response.get(timeout=5) for response in responses] == ["A", "B"]
    assert seen == ["caller goes on", "a begins", "b begins", "a ends", "b ends"]


def test_exception_is_raised_when_result_is_requested():
    def fail(late):
        if late:
            gevent.sleep(0)
        raise LookupError("lost")

    for late in (False, True):
        response = run_beside(lambda late=late: fail(late))
        with pytest.raises(LookupError, match="lost"):
            response.get(timeout=5)


def test_a_greenlet_serves_again_and_keeps_nothing_of_a_call():
    class Body:
        pass

    def use(body):
        return id(gevent.getcurrent()), body

    vars(greenlets._of_thread).clear()
    seen = []
    for _ in range(2):  # in a new greenlet, then in the same one
        body = Body()
        gone = weakref.ref(body)
        response = run_beside(use, body)
        seen.append(response.get()[0])
        del body, response
        gevent.sleep(0)  # gevent is still signalling that the response is there
        assert gone() is None
    assert seen[0] == seen[1]


def test_many_calls_at_once_are_all_made_and_leave_few_greenlets():
    count, go = 3 * greenlets._IDLE_MAX, Event()
    responses = [run_beside(lambda number=number: (go.wait(), number)[1]) for number in range(count)]
    go.set()
    assert [response.get(timeout=5) for response in responses] == list(range(count))
    gevent.sleep(0)
    assert len(greenlets._of_thread.idle) == greenlets._IDLE_MAX


def test_a_call_may_make_calls():
    def deep(levels: int) -> int:
        gevent.sleep(0)
        return 0 if not levels else 1 + run_beside(deep, levels - 1).get(timeout=5)

    assert run_beside(deep, 5).get(timeout=5) == 5
