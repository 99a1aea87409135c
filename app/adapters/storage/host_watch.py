"""Decides how long to wait for a file host: as long as it shows signs of life.

A fixed time limit cannot tell a host that hangs from a busy one, or from one behind a full link. So the limit of a wait
counts only the time in which nothing at all has arrived from the host, on any connection of this process. After a third
of the limit, the host is asked for a sign of life. A host that is alive limits its own calls to its devices, and
responds with an error if one of them hangs.

A connection may also be lost while the host is well. Without progress of its own, a wait therefore ends after
BUSY_WAIT_FACTOR times its limit.
"""

from collections.abc import Callable
from typing import Any, Final, Self

import gevent

from app.core import limits

_STEPS: Final = 10  # of a limit; each needs a turn of the event loop, so a pause of this process counts as one
_STEPS_BEFORE_PROBE: Final = 3


class HostWatch:
    """The signs of life of one host. `probe()` makes a request of its own, and returns whether the host responded."""

    def __init__(self, probe: Callable[[], bool]) -> None:
        self.signs = 0  # the owner adds one whenever bytes arrive
        self._probe = probe
        self._probing: gevent.Greenlet[..., None] | None = None
        self._awaiting: gevent.Greenlet[..., None] | None = None
        self._is_closed = False

    def limit(self, seconds: float) -> "SilenceLimit":
        """For `with`: raises TimeoutError in the block once the host has been silent for `seconds`."""
        return SilenceLimit(self, seconds)

    def start_probe(self) -> None:
        """Ask for a sign of life, unless a probe is running. Never waits."""
        if not self._probing:
            self._probing = gevent.spawn(self._run_probe)

    def watch_for_return(self, on_return: Callable[[], object]) -> None:
        """Probe a host that has failed until it responds. Never waits.

        If it responds at once, probes do not show its fault, so `on_return` is not called."""
        if not self._awaiting and not self._is_closed:
            self._awaiting = gevent.spawn(self._await_return, on_return)

    def close(self) -> None:
        """End the running probes."""
        self._is_closed = True
        if self._awaiting is not None:
            self._awaiting.kill(block=False)
        if self._probing is not None:
            self._probing.kill()

    def _await_return(self, on_return: Callable[[], object]) -> None:
        if self._responds_at_once():
            return
        while not self._responds_at_once():
            gevent.sleep(limits.BLOB_HOST_RETRY_SECONDS)
        on_return()

    def _responds_at_once(self) -> bool:
        """A host that is as slow as before has not returned."""
        with gevent.Timeout(limits.BLOB_HOST_RETRY_SECONDS, False):
            return self._probe()
        return False

    def _run_probe(self) -> None:
        if self._probe():
            self.signs += 1


class SilenceLimit:
    """One wait. Its owner sets `has_moved` whenever bytes of its own connection were sent or received."""

    __slots__ = ("_greenlet", "_signs", "_silent_steps", "_steps_in_place", "_timer", "_watch", "has_moved")

    def __init__(self, watch: HostWatch, seconds: float) -> None:
        self.has_moved = False
        self._watch = watch
        self._signs = watch.signs
        self._silent_steps = 0
        self._steps_in_place = 0
        self._greenlet: Any = gevent.getcurrent()
        self._timer = gevent.get_hub().loop.timer(seconds / _STEPS, seconds / _STEPS)

    def __enter__(self) -> Self:
        self._timer.start(self._step, update=True)
        return self

    def __exit__(self, *_: object) -> None:
        self._timer.close()

    def _step(self) -> None:
        """Runs in the hub."""
        is_alive = self.has_moved or self._watch.signs != self._signs
        self._silent_steps = 0 if is_alive else self._silent_steps + 1
        self._steps_in_place = 0 if self.has_moved else self._steps_in_place + 1
        self._signs = self._watch.signs
        self.has_moved = False
        if self._silent_steps >= _STEPS or self._steps_in_place >= _STEPS * limits.BUSY_WAIT_FACTOR:
            self._greenlet.throw(TimeoutError("timed out"))
        elif self._silent_steps >= _STEPS_BEFORE_PROBE:
            self._watch.start_probe()
