"""Measures for how long another process has been silent, without the time in which this one could not listen.

An ordinary timeout also runs while this process waits for a processor, and while its event loop works through other
greenlets. Under overload it then expires although the response has arrived. This timer counts short ticks of the event
loop instead, and a late tick counts for little more than a punctual one. A limit of 3 s thus allows 3 s in
an idle process, and 15 turns of a loop that takes 1 s for each.
"""

import math
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from contextvars import copy_context
from time import monotonic
from typing import Final, Self

import gevent

from app.core.callbacks import do_nothing
from app.runtime.transfer_activity import on_activity, report_activity

TICK_SECONDS: Final = 0.1
_TICK_SECONDS_MAX: Final = 2 * TICK_SECONDS  # so that ordinary jitter does not slow the timer
_POLL_SECONDS: Final = 0.5


class ProgressTimer:
    """A context that measures the time since its last progress: `report_activity` inside it, or a new value of
    `progress()`, which must not wait. After `seconds` without any, `error` is raised inside the context."""

    def __init__(
        self, seconds: float = math.inf, error: Exception | None = None, progress: Callable[[], object] = do_nothing
    ) -> None:
        self._seconds = seconds
        self._error = error or TimeoutError(f"no response within {seconds:g} s")
        self._progress = progress
        self._last_progress = progress()
        self._counted_s = 0.0
        self._counted_at = monotonic()
        self._exits = ExitStack()

    @property
    def silent_seconds(self) -> float:
        return self._counted_s + min(monotonic() - self._counted_at, _TICK_SECONDS_MAX)

    def __enter__(self) -> Self:
        self._restart()
        interval_s = min(TICK_SECONDS, self._seconds)
        timer = self._exits.enter_context(gevent.get_hub().loop.timer(interval_s, interval_s))
        self._exits.callback(timer.stop)
        self._exits.enter_context(on_activity(self._restart))
        timer.start(self._tick, gevent.getcurrent())
        return self

    def __exit__(self, *_: object) -> None:
        self._exits.close()

    def _restart(self) -> None:
        self._counted_s = 0.0
        self._counted_at = monotonic()

    def _tick(self, waiting: "gevent.Greenlet[..., object]") -> None:
        progress = self._progress()
        self._counted_s = self.silent_seconds if progress == self._last_progress else 0.0
        self._counted_at = monotonic()
        self._last_progress = progress
        if self._counted_s >= self._seconds:
            self._restart()
            waiting.throw(self._error)


@contextmanager
def reporting_progress(read: Callable[[], object]) -> Iterator[None]:
    """Call `report_activity` on behalf of the block whenever `read()` changes. A quick block causes no reading."""

    def poll() -> None:
        with suppress(OSError):  # without evidence of progress, the ordinary time limit applies
            last = read()
            while True:
                gevent.sleep(_POLL_SECONDS)
                if (value := read()) != last:
                    last = value
                    report_activity()

    poller = gevent.spawn_later(_POLL_SECONDS, copy_context().run, poll)
    try:
        yield
    finally:
        poller.kill(block=False)
