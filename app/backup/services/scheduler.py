"""Starts scheduled backups of every kind: of the server, its checkpoints, the database and the control state."""

from collections.abc import Callable
from typing import Protocol

from app.backup.rules.schedule import Timing


class ScheduledKind(Protocol):
    """One kind of backup at one destination. Methods raise StoreError."""

    def may_run(self) -> bool:
        """Whether this process may make such a backup now."""

    def timing(self) -> Timing:
        """The present state, which other nodes may change."""

    def check_destination(self) -> None:
        """Look for a loss or for damage, which makes a backup due."""

    def back_up_if(self, is_due: Callable[[], bool]) -> None:
        """Make or start a backup. `is_due` is asked once this process has the turn, because another may have been
        first."""


class BackupScheduler:
    """The schedule of one kind in one process.

    `check_s`: at least between two checks of the destination. `retry_s`: at least between a backup that raises an
    error and the next attempt of this process; other nodes do not wait, so that one of them can succeed."""

    def __init__(
        self,
        kind: ScheduledKind,
        now_ms: Callable[[], int],
        monotonic: Callable[[], float],
        *,
        check_s: float = 0,
        retry_s: float = 0,
    ) -> None:
        self._kind = kind
        self._now_ms = now_ms
        self._monotonic = monotonic
        self._check_s = check_s
        self._retry_s = retry_s
        self._next_check_s = 0.0
        self._next_attempt_s = 0.0

    def step(self) -> None:
        """Raises StoreError."""
        began_s = self._monotonic()
        if began_s < self._next_attempt_s or not self._kind.may_run():
            return
        if began_s >= self._next_check_s and not self._is_due():
            self._next_check_s = began_s + self._check_s
            self._kind.check_destination()
        if not self._is_due():
            return
        try:
            self._kind.back_up_if(self._is_due)
        except Exception:
            if self._retry_s:
                ended_s = self._monotonic()
                self._next_attempt_s = ended_s + max(self._retry_s, ended_s - began_s)
            raise

    def _is_due(self) -> bool:
        return self._kind.timing().is_due(self._now_ms())
