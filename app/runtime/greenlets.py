"""Runs calls concurrently with their caller, in pooled greenlets.

To make a greenlet takes 20 us and more, a call in one that is there 5 us. So what would begin a greenlet for each
request or chunk uses `run_beside`. What runs for long, or is to be killed, has one of its own (gevent.spawn).
"""

from collections import deque
from collections.abc import Callable
from typing import Any, Final, ParamSpec, TypeVar

import gevent
from gevent import monkey
from gevent.event import AsyncResult, Event

P = ParamSpec("P")
T = TypeVar("T")

_IDLE_MAX: Final = 32  # greenlets of a thread; each takes some 20 KiB

_of_thread: Any = monkey.get_original("threading", "local")()  # gevent's `local` has a value per greenlet


def run_beside(function: Callable[P, T], *args: P.args, **kwargs: P.kwargs) -> "AsyncResult[T]":
    """Begin `function(*args)` once the caller waits for something. The response gets its result or exception. An
    exception is discarded unless the result is requested."""
    if kwargs:
        raise TypeError("run_beside passes positional arguments only; use functools.partial")
    idle: deque[Any] | None = getattr(_of_thread, "idle", None)
    if idle is None:
        idle = _of_thread.idle = deque()
    response: AsyncResult[T] = AsyncResult()
    call = [response, function, args]
    if idle:
        gevent.get_hub().loop.run_callback(idle.pop().switch, call)
    else:
        gevent.spawn(_serve, idle, call)
    return response


def wait_uninterrupted(*events: Event) -> None:
    """Wait for all events. An exception that is thrown into the greenlet meanwhile is raised only afterwards."""
    thrown: BaseException | None = None
    for event in events:
        while not event.is_set():
            try:
                event.wait()
            except BaseException as error:  # noqa: BLE001 - raised below
                thrown = error
    if thrown is not None:
        raise thrown


def _serve(idle: deque[Any], call: list[Any]) -> None:
    """Make one call after the other. Between them only `idle` knows the greenlet, and it holds nothing of a call."""
    me, hub = gevent.getcurrent(), gevent.get_hub()
    while True:
        response, function, args = call
        call.clear()  # gevent keeps the first list as long as the greenlet
        try:
            response.set(function(*args))
        except BaseException as error:  # noqa: BLE001 - raised where the response is asked for
            response.set_exception(error)
        del response, function, args, call
        if len(idle) >= _IDLE_MAX:
            return
        idle.append(me)
        call = hub.switch()
