"""Warnings about errors that the caller survives, for code that has no Log.

Must not import gevent: commands and gunicorn's master use this file.
"""

import logging
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Unpack

from app.core.errors import describe_error
from app.core.limits import WARNING_EVENTS_MAX, WARNING_REPEAT_SECONDS, WARNING_VARIANTS_MAX

if TYPE_CHECKING:
    from app.runtime.telemetry.log import FailureFields, Log


@dataclass(slots=True)
class _Interval:
    """The warnings of one event since `started`."""

    started: float  # monotonic seconds
    variants: set[str] = field(default_factory=set)  # error type and fields of each warning that was written


class Warnings:
    """Writes warnings and omits their repetitions. It takes no lock, so greenlets and native threads can share it; a
    race repeats a warning at worst."""

    def __init__(self, monotonic: Callable[[], float] = time.monotonic) -> None:
        self.log: Log | None = None  # without one, the logging module writes to standard error
        self._monotonic = monotonic
        self._intervals: dict[str, _Interval] = {}

    def warn(self, event: str, error: BaseException, **fields: "Unpack[FailureFields]") -> None:
        """Write a warning, unless the same one, or WARNING_VARIANTS_MAX of this event, were written recently."""
        subject = "".join(f", {name} {value}" for name, value in fields.items())
        if not self.is_due(event, type(error).__name__ + subject):
            return
        if self.log is None:
            logging.getLogger("zapfs").warning("%s%s: %s", event, subject, describe_error(error))
        else:
            self.log.write("warning", event, reason=describe_error(error), **fields)

    def is_due(self, event: str, variant: str) -> bool:
        """Whether a warning is no repetition. If so, it counts as written."""
        now = self._monotonic()
        interval = self._intervals.get(event)
        if interval is None or now - interval.started >= WARNING_REPEAT_SECONDS:
            if len(self._intervals) >= WARNING_EVENTS_MAX:
                self._intervals.clear()
            interval = self._intervals[event] = _Interval(now)
        if variant in interval.variants or len(interval.variants) >= WARNING_VARIANTS_MAX:
            return False
        interval.variants.add(variant)
        return True


_warnings = Warnings()


def send_warnings_to(log: "Log") -> None:
    """Write the warnings of this process to its log."""
    _warnings.log = log


def warn(event: str, error: BaseException, **fields: "Unpack[FailureFields]") -> None:
    """The warning of `warn_on_error`, for an `except` clause that has more to do."""
    _warnings.warn(event, error, **fields)


@contextmanager
def warn_on_error(event: str, *errors: type[BaseException], **fields: "Unpack[FailureFields]") -> Iterator[None]:
    """Like `contextlib.suppress(*errors)`, but logs a warning with the cause and `fields`, at most once a minute.

    `event` is a fixed text that says what failed; details belong in `fields`.
    """
    try:
        yield
    except errors as error:
        _warnings.warn(event, error, **fields)
