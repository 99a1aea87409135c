"""Adds what /ready reports to the status of `zapfs server`, so that the two agree."""

from collections.abc import Callable, Mapping, Sequence
from typing import Any

import gevent

from app.core import limits
from app.core.placement.savings import Savings, status_field


class ServerNotices:
    """`unready`: why the server cannot serve. `warnings`: those of /ready that are not about disks. All return "" for
    none, and may wait for the database."""

    def __init__(
        self,
        unready: Callable[[], str],
        warnings: Sequence[Callable[[], str]],
        savings: Callable[[], Savings | None] = lambda: None,
    ) -> None:
        self._savings = savings
        self._unready = unready
        self._warnings = warnings
        self._check: Any = None

    def warnings(self) -> list[str]:
        """A line for each source that has a warning."""
        return [line for warning in self._warnings if (line := warning())]

    def added_to(self, summary: Callable[[], Mapping[str, Any]]) -> Callable[[], Mapping[str, Any]]:
        """`summary` with the fields `unready`, `warnings` and `savings`."""
        return lambda: {**self._fields(), "savings": status_field(self._savings()), **summary()}

    def _fields(self) -> Mapping[str, Any]:
        """The status must be available while the database hangs, so callers share one check and limit their wait."""
        if self._check is None or self._check.dead:
            self._check = gevent.spawn(lambda: {"unready": self._unready(), "warnings": self.warnings()})
        check, seconds = self._check, 2 * limits.PROBE_SECONDS_MAX
        check.join(seconds)
        if not check.dead:
            return {"unready": f"the database or the S3 workers did not respond within {seconds:g} s", "warnings": []}
        return dict(check.get())
