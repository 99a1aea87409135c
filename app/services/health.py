"""Collects the conditions that the components of a process publish."""

from collections.abc import Callable, Collection, Iterable
from typing import Any, Final

import gevent

from app.core import limits
from app.core.callbacks import empty_tuple
from app.core.errors import StoreError
from app.core.health import codes
from app.core.health.conditions import INFO, Condition
from app.core.health.silences import Silence, unsilenced
from app.core.health.verdict import DEVICES, SHARDS, Verdict, judge
from app.runtime.progress_timer import ProgressTimer

_SILENT_SHARE: Final = 0.75  # of its time limit; a run that hangs may have advanced at first
_SLOW_RUN_SECONDS_MAX: Final = 60.0  # after this, a client would have given up too

Publisher = Callable[[], Iterable[Condition]]
"""Returns a component's current conditions. It may wait for a store, and raise its errors."""


class _Check:
    """Runs one publisher. Concurrent callers share a run, so a store that hangs holds only one greenlet."""

    def __init__(
        self, publish: Publisher, monotonic: Callable[[], float], report: Callable[[BaseException], object]
    ) -> None:
        self._publish = publish
        self._monotonic = monotonic
        self._report = report
        self._run: Any = None
        self._started_s = 0.0
        self._timer = ProgressTimer()  # of the run
        self._previous: list[Condition] | str | None = None  # the result of the run before

    def recent_notices(self, seconds: float) -> list[Condition] | None:
        """The result of the last run, if that began so recently and found nothing above the severity `info`."""
        found = self._run.value if self._run is not None and self._monotonic() - self._started_s < seconds else None
        return found if isinstance(found, list) and all(condition.severity == INFO for condition in found) else None

    def start(self) -> Callable[[float], list[Condition] | str]:
        """Start or join a run. The returned function waits until the run is at most so many seconds old, and returns
        the conditions or the reason why there is no result."""
        if self._run is None or self._run.dead:
            self._previous = None if self._run is None else self._run.value
            self._timer = ProgressTimer()
            self._run, self._started_s = gevent.spawn(self._collect), self._monotonic()
        run, started_s = self._run, self._started_s

        def result(seconds: float) -> list[Condition] | str:
            run.join(max(limits.HEALTH_GRACE_SECONDS, started_s + seconds - self._monotonic()))
            return run.value if run.successful() else f"did not respond within {seconds:g} s"

        return result

    def result_while_advancing(self, seconds: float) -> list[Condition] | str:
        """As `start()(seconds)`. A run that is slow but reports activity is no failure: until it ends, the result of
        the previous run stands."""
        found = self.start()(seconds)
        is_advancing = not self._run.dead and self._timer.silent_seconds < _SILENT_SHARE * seconds
        is_recent = self._monotonic() - self._started_s < _SLOW_RUN_SECONDS_MAX
        return self._previous if is_advancing and is_recent and self._previous is not None else found

    def _collect(self) -> list[Condition] | str:
        try:
            with self._timer:
                return list(self._publish())
        except Exception as error:  # noqa: BLE001 -- the other checks are needed most when one fails
            if not isinstance(error, StoreError | OSError):
                self._report(error)
            return f"failed with {type(error).__name__}"  # /ready is public, and the text may contain an address


class HealthRegistry:
    """The health of one process. A check that fails or hangs becomes a condition, so it never counts as healthy."""

    def __init__(
        self,
        readiness: Publisher,
        monotonic: Callable[[], float],
        report: Callable[[BaseException], object],
        silences: Callable[[], Collection[Silence]] = empty_tuple,
    ) -> None:
        """The node is not ready without a result of `readiness`. `report` receives unexpected exceptions."""
        self._monotonic = monotonic
        self._report = report
        self._silences = silences
        self._readiness = _Check(readiness, monotonic, report)
        self._checks: list[tuple[str, _Check]] = []
        self._costly: set[_Check] = set()

    def add(self, name: str, publish: Publisher, *, is_costly: bool = False) -> None:
        """Register a component. `name` is the subject of the condition that reports a failure of its check."""
        check = _Check(publish, self._monotonic, self._report)
        self._checks.append((name, check))
        if is_costly:
            self._costly.add(check)

    def verdict(self, reuse_s: float = 0.0) -> Verdict:
        """Run all checks concurrently, for about twice PROBE_SECONDS_MAX at most. A costly check is not repeated if it
        has passed within `reuse_s`."""
        recent = {check: check.recent_notices(reuse_s) for _, check in self._checks if check in self._costly}
        passed = {check: notices for check, notices in recent.items() if notices is not None}
        results = [(name, check.start()) for name, check in self._checks if check not in passed]
        own = self._readiness.result_while_advancing(2 * limits.PROBE_SECONDS_MAX)
        found = [codes.NOT_RESPONDING(f"the database or the S3 workers {own}")] if isinstance(own, str) else [*own]
        # A probe must get the reason before its own timeout, although the other checks wait for the same database.
        seconds = limits.PROBE_SECONDS_MAX if judge(found).ready else limits.PROBE_SECONDS_MAX / 4
        found += [notice for notices in passed.values() for notice in notices]
        return judge(unsilenced([*found, *_collect(results, seconds)], self._silences()))


def _collect(
    results: Iterable[tuple[str, Callable[[float], list[Condition] | str]]], seconds: float
) -> list[Condition]:
    """Many checks need all shards. While one is unusable, they are awaited only briefly, and reported together."""
    found: list[Condition] = []
    blocked = []
    lacks_shard = False
    for name, result in sorted(results, key=lambda named: named[0] != SHARDS):
        more = result(limits.PROBE_SECONDS_MAX / 4 if lacks_shard else seconds)
        if not isinstance(more, str):
            found += more
            lacks_shard |= any(condition.code == codes.SHARD_UNAVAILABLE.code for condition in more)
        elif lacks_shard and name != DEVICES:
            blocked.append(name)
        else:
            found.append(codes.CHECK_FAILED(f"the check of {name} {more}", subject=name))
    if blocked:
        message = f"these checks have no result while a shard is unusable: {', '.join(blocked)}"
        found.append(codes.CHECK_FAILED(message, subject=SHARDS))
    return found
