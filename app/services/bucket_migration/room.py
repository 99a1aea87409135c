"""Keeps a migration from taking the space that clients need.

The background copy leaves 5 % of the usable space free. Copies on demand may take half of that, and the rest is for
uploads. Devices report their free space late, so a write counts against the measured space until a measurement must
include it. With 100 MiB free, 5 MiB kept and 90 MiB just written, a write of 10 MiB waits for the next measurements,
which show whether the 90 MiB were already part of the first.
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Final

from gevent.lock import Semaphore

from app.core.errors import Full
from app.core.sizes import rounded_size
from app.services.placement.usable_space import UsableSpace

BACKGROUND_SHARE: Final = 0.05  # of the usable space; more than healing leaves (UPLOAD_RESERVE_PERCENT)
ON_DEMAND_SHARE: Final = BACKGROUND_SHARE / 2
_MEASURED_SECONDS: Final = 3.0  # longer than a device caches its free space (DEVICE_CHECK_SECONDS)

Measure = Callable[[], UsableSpace | None]


class NoRoom(Full):
    """The remaining space is kept for clients."""


def room_for_copies(space: UsableSpace, kept_share: float = BACKGROUND_SHARE) -> int:
    """The bytes that copies may still take."""
    return max(0, space.free - int(space.total * kept_share))


class CopyRoom:
    """The space for the copies of one process. Nothing is refused while it is unknown: the write then reports why.

    `pause(seconds)`: None for copies that a client waits for, which are refused in case of doubt."""

    def __init__(
        self,
        measure: Measure,
        kept_share: float,
        monotonic: Callable[[], float],
        pause: Callable[[float], object] | None = None,
    ) -> None:
        self._measure = measure
        self._kept_share = kept_share
        self._monotonic = monotonic
        self._pause = pause
        self._measuring = Semaphore()
        self._space: UsableSpace | None = None
        self._is_outdated = True
        self._period_s = monotonic()  # when the current period of _MEASURED_SECONDS began
        self._begun = self._ended = 0  # the bytes of all writes
        self._ended_before_period = self._measured = 0

    def require(self, size: int) -> None:
        """Raises NoRoom unless `size` more bytes fit."""
        if self._measuring.locked() and self._fits(size):
            return  # a device that does not respond can delay a measurement for long
        while size and (space := self._current()) is not None and not self._fits(size):
            if size > room_for_copies(space, self._kept_share) or self._pause is None:
                self._is_outdated = self._pause is not None  # the next attempt may follow an operator's remedy
                free, kept = rounded_size(space.free), rounded_size(int(space.total * self._kept_share))
                raise NoRoom(f"the next object needs {rounded_size(size)}, {free} is free, {kept} is kept for clients")
            self._pause(_MEASURED_SECONDS / 4)

    @contextmanager
    def taking(self, size: int) -> Iterator[None]:
        """Surrounds a write. Raises NoRoom."""
        self.require(size)
        self._begun += size
        try:
            yield
        finally:
            self._ended += size

    def _fits(self, size: int) -> bool:
        """By the last measurement."""
        unmeasured = self._begun - self._measured
        return self._space is not None and size + unmeasured <= room_for_copies(self._space, self._kept_share)

    def _current(self) -> UsableSpace | None:
        with self._measuring:
            measured, ended = self._measured, self._ended
            is_over = self._monotonic() >= self._period_s + _MEASURED_SECONDS
            if is_over:
                measured = self._ended_before_period
            if is_over or self._is_outdated:
                is_first, self._space = self._space is None, self._measure()
                self._measured, self._is_outdated = measured, False
                if is_over or is_first:  # the period begins now, so that a slow measurement is not repeated at once
                    self._period_s, self._ended_before_period = self._monotonic(), ended
            return self._space


def unlimited_room() -> CopyRoom:
    """Refuses nothing."""
    return CopyRoom(lambda: None, 0, float)
