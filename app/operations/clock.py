"""The real clock and source of IDs, which services and adapters receive as arguments."""

import os
import time
from collections.abc import Callable
from typing import Final

from app.core.model import make_id
from app.core.trusted_date import TrustedDate
from app.services.context import ClockAndIds


def now_ms() -> int:
    """Milliseconds since the epoch, UTC."""
    return time.time_ns() // 1_000_000


def new_id() -> bytes:
    """16 bytes, time-ordered, unique."""
    return make_id(time.time_ns() // 1_000_000, os.urandom(10))


class _ProcessClock:
    """A process without a database, such as a command, has no guard and trusts its clock."""

    def __init__(self) -> None:
        self._guarded: Callable[[], TrustedDate] | None = None

    def follow(self, guarded: Callable[[], TrustedDate] | None) -> None:
        self._guarded = guarded

    def date(self) -> TrustedDate:
        return TrustedDate.exact(now_ms()) if self._guarded is None else self._guarded()


PROCESS_CLOCK: Final = _ProcessClock()


def trusted_date() -> TrustedDate:
    """The date for everything that deletes or locks; see ClockGuard.date."""
    return PROCESS_CLOCK.date()


def trusted_now_ms() -> int:
    """As `now_ms`, but not before the last trusted date, so that a clock that is behind revives nothing."""
    return trusted_date().now_ms


CLOCK_AND_IDS: Final = ClockAndIds(now_ms, new_id, trusted_date)
