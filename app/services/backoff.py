"""Exponential backoff for the items of a background job, so that one that fails does not delay the others."""

from collections.abc import Callable, Hashable
from typing import Final, NamedTuple

from app.core.trusted_date import is_pending

_FORGET_MS: Final = 600_000  # after its wait has ended; bounds the memory for items that never come back


class _Wait(NamedTuple):
    until_ms: int
    failures: int


_NO_WAIT: Final = _Wait(0, 0)


class Backoff:
    """An item waits `first_ms` after its first failure and twice as long after each further one, up to `most_ms`. The
    state is in memory: after a restart every item is tried at once."""

    def __init__(self, now_ms: Callable[[], int], first_ms: int, most_ms: int) -> None:
        self._now_ms = now_ms
        self._first_ms = first_ms
        self._most_ms = most_ms
        self._waits: dict[Hashable, _Wait] = {}
        self._pruned_ms = 0

    def is_waiting(self, item: Hashable) -> bool:
        """Whether the item must not be tried yet. A wait ends when the clock is set far back."""
        return is_pending(self._waits.get(item, _NO_WAIT).until_ms, self._now_ms(), 2 * self._most_ms)

    def failures(self, item: Hashable) -> int:
        """Failures since the item's last success."""
        return self._waits.get(item, _NO_WAIT).failures

    def fail(self, item: Hashable) -> None:
        """Record a failure. One during the wait, of an attempt that began earlier, does not extend it."""
        if self.is_waiting(item):
            return
        now_ms, failures = self._now_ms(), self.failures(item)
        if now_ms > self._pruned_ms + _FORGET_MS:
            self._waits = {key: wait for key, wait in self._waits.items() if wait.until_ms > now_ms - _FORGET_MS}
            self._pruned_ms = now_ms
        self._waits[item] = _Wait(now_ms + min(self._first_ms << min(failures, 20), self._most_ms), failures + 1)

    def succeed(self, item: Hashable) -> None:
        """Forget the item's failures."""
        self._waits.pop(item, None)
