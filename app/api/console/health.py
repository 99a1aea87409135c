"""The health of the server or cluster, and the banner that shows a problem on every page."""

from collections.abc import Callable
from typing import Final

import gevent

from app.api.console import machines
from app.api.console.context import ConsoleContext
from app.api.console.machines import Headline
from app.api.console.texts import say

_FRESH_MS: Final = 5_000
_WAIT_SECONDS: Final = 1.0
_OVERDUE_MS: Final = 10_000


class Banner:
    """Checks the health at most every few seconds, so that pages stay fast even while a disk hangs."""

    def __init__(
        self, check: Callable[[ConsoleContext], Headline] = lambda console: machines.status(console).verdict
    ) -> None:
        self._check = check
        self._problem: Headline | None = None
        self._begun_ms = 0
        self._running: gevent.Greenlet[..., None] | None = None

    def problem(self, console: ConsoleContext) -> Headline | None:
        """None if there is no problem, or the user may not see the nodes."""
        if not machines.is_visible(console):
            return None
        now_ms = console.parts.now_ms()
        if (self._running is None or self._running.dead) and abs(now_ms - self._begun_ms) > _FRESH_MS:
            self._begun_ms, self._running = now_ms, gevent.spawn(self._update, console)
            self._running.join(_WAIT_SECONDS)
        if self._running is not None and not self._running.dead and now_ms - self._begun_ms > _OVERDUE_MS:
            return _unchecked()
        return self._problem

    def _update(self, console: ConsoleContext) -> None:
        try:
            verdict = self._check(console)
        except Exception:  # noqa: BLE001 -- the Nodes page shows the cause
            self._problem = _unchecked()
        else:
            self._problem = verdict if verdict.is_problem else None


def _unchecked() -> Headline:
    return Headline("warn", say("overview.unchecked"), "", "unchecked", is_problem=True)
