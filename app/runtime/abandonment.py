"""Stops a call in a side thread after its caller has given up on it.

A thread cannot be killed. One that was stalled by a disk or by the scheduler continues later, when what it has read is
out of date and a successor may be at work. Code that can run in such a thread calls `stop_if_abandoned` before it
changes a file. Only a change that had already begun can then still take effect.

Must not import gevent: commands and gunicorn's master use this file.
"""

from contextvars import ContextVar
from typing import Final


class Abandoned(Exception):
    """Ends an abandoned call. It is neither an OSError nor a StoreError, so no handler takes it for a disk failure."""


class Abandonable:
    """A call. It is also abandoned when the call that created it is."""

    __slots__ = ("_is_abandoned", "_parent")

    def __init__(self) -> None:
        self._parent = current_call.get()
        self._is_abandoned = False

    def abandon(self) -> None:
        """Make the call raise Abandoned at its next `stop_if_abandoned`. Does not wait."""
        self._is_abandoned = True

    @property
    def is_abandoned(self) -> bool:
        """Whether the call must make no further change."""
        return self._is_abandoned or (self._parent is not None and self._parent.is_abandoned)


current_call: Final[ContextVar[Abandonable | None]] = ContextVar("current_call", default=None)
"""The call that this thread is running; None outside side threads."""


def stop_if_abandoned() -> None:
    """Raises Abandoned if this thread runs an abandoned call."""
    call = current_call.get()
    if call is not None and call.is_abandoned:
        raise Abandoned("the call was abandoned because it did not finish in time")
