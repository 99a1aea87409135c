"""Waits for a condition instead of sleeping for a fixed time."""

import selectors
import time
from collections.abc import Callable, Iterable
from typing import Any, TypeVar

import gevent

T = TypeVar("T")

SECONDS_MAX = 60.0


def eventually(condition: Callable[[], T], seconds: float = SECONDS_MAX, interval_s: float = 0.05) -> T:
    """Poll until the condition returns a true value or the time is up; returns its last value.

    The last attempt begins after the deadline, so one slow attempt does not use up the time.
    """
    deadline = time.monotonic() + seconds
    while True:
        is_last = time.monotonic() >= deadline
        if (found := condition()) or is_last:
            return found
        time.sleep(interval_s)


def wait_until(
    condition: Callable[[], T],
    seconds: float = SECONDS_MAX,
    *,
    describe: Callable[[], object] = str,
    interval_s: float = 0.05,
) -> T:
    """As `eventually`, but fails the test on a timeout. `describe` supplies details for the failure."""
    found = eventually(condition, seconds, interval_s)
    assert found, f"the condition was not met within {seconds} s\n{describe()}"
    return found


def until(condition: Callable[[], object], seconds: float = SECONDS_MAX) -> None:
    """Let the other greenlets of this process run until the condition holds. Raises gevent.Timeout."""
    with gevent.Timeout(seconds):
        while not condition():
            gevent.sleep(0)


def readable(sources: Iterable[Any], seconds: float | None = None) -> list[Any]:
    """Wait until some of these sockets have data or are closed, and return those."""
    with selectors.PollSelector() as selector:
        for source in sources:
            selector.register(source, selectors.EVENT_READ)
        return [key.fileobj for key, _ in selector.select(seconds)]
