"""Waits out the outages of a backup destination, for all kinds of backup. Manual: docs/reference/backup.md#outages"""

from collections.abc import Callable
from time import monotonic
from typing import Any, Final, TypeVar

from gevent import sleep

from app.core.backup_destination import WAITING
from app.core.callbacks import always_false, do_nothing
from app.core.errors import DestinationOutage, StoreError, Unavailable
from app.core.limits import BACKUP_LOCK_SECONDS
from app.runtime.transfer_activity import on_activity

T = TypeVar("T")
OUTAGE_SECONDS_MAX: Final = BACKUP_LOCK_SECONDS // 2  # a lock is renewed with two thirds left, so it outlasts the wait
_PAUSE_SECONDS: Final = 0.5, 15.0  # the first one, and the longest
_POLL_SECONDS: Final = 0.25  # for a cancellation


class OutageRetries:
    """The retries of one operation. After it has given up or was interrupted, its cleanup is not retried.

    `on_wait` gets a message before each pause, and "" when the wait ends. `is_known`: the destination has worked
    before; otherwise retries begin with its first response, so that a mistyped address fails at once.
    """

    def __init__(
        self,
        on_wait: Callable[[str], object] = do_nothing,
        is_cancelled: Callable[[], bool] = always_false,
        *,
        is_known: bool = False,
    ) -> None:
        self._on_wait = on_wait
        self._is_cancelled = is_cancelled
        self._is_known = is_known
        self._has_given_up = False
        self._waiting_calls = 0

    def call(self, function: Callable[..., T], *arguments: Any) -> T:
        """Call an idempotent function until it does not raise DestinationOutage. Raises what it raises."""
        began_s, pause_s, has_waited = monotonic(), _PAUSE_SECONDS[0], False

        def note_activity() -> None:
            nonlocal began_s
            if not has_waited:  # a slow first attempt is no outage, but retries that are always cut off must end
                began_s = monotonic()

        try:
            while True:
                try:
                    with on_activity(note_activity):
                        result = function(*arguments)
                except DestinationOutage as error:
                    self._require_patience(error, monotonic() - began_s)
                    self._waiting_calls += not has_waited
                    has_waited = True
                    self._on_wait(f"{WAITING} ({error})")
                    self._pause(pause_s)
                    pause_s = min(2 * pause_s, _PAUSE_SECONDS[1])
                else:
                    self._is_known = True
                    return result
        except BaseException as error:
            self._has_given_up |= isinstance(error, DestinationOutage) or not isinstance(error, StoreError)
            raise
        finally:
            self._waiting_calls -= has_waited
            if has_waited and not self._waiting_calls:
                self._on_wait("")

    def _require_patience(self, error: DestinationOutage, waited_s: float) -> None:
        if self._has_given_up or not self._is_known or self._is_cancelled():
            raise error
        if waited_s >= OUTAGE_SECONDS_MAX:
            raise DestinationOutage(f"{error}; gave up after {waited_s:.0f} s") from error

    def _pause(self, seconds: float) -> None:
        for _ in range(round(seconds / _POLL_SECONDS)):
            sleep(_POLL_SECONDS)
            if self._is_cancelled():
                raise Unavailable("cancelled")
