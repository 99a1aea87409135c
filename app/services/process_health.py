"""The conditions that follow from a node's counters. Their thresholds are those of the alert rules."""

from collections.abc import Callable, Iterator
from typing import Final, NamedTuple

from app.core.foreign_text import inert
from app.core.health import codes
from app.core.health.conditions import Condition

SAMPLE_SECONDS: Final = 60
_FAILING_SAMPLES: Final = 10
_FAILING_SHARE: Final = 0.01
_AUDIT_SAMPLES: Final = 60  # for which a gap in the audit log is reported


class NodeCounts(NamedTuple):
    """Totals of all processes of a node. `failed`: responses with 5xx, except those of rate limits."""

    requests: float
    failed: float
    audit_dropped: float


class CounterWatch:
    """Compares the counts of consecutive samples, which are SAMPLE_SECONDS apart."""

    def __init__(self, read: Callable[[], NodeCounts]) -> None:
        self._read = read
        self._last: NodeCounts | None = None
        self._failing_samples = 0
        self._failed_share = 0.0
        self._audit_samples_left = 0

    def sample(self) -> None:
        """Raises OSError."""
        counts = self._read()
        last = self._last or counts._replace(audit_dropped=0)
        self._last = counts
        self._failed_share = (counts.failed - last.failed) / max(1.0, counts.requests - last.requests)
        self._failing_samples = self._failing_samples + 1 if self._failed_share > _FAILING_SHARE else 0
        has_dropped = counts.audit_dropped > last.audit_dropped
        self._audit_samples_left = _AUDIT_SAMPLES if has_dropped else max(0, self._audit_samples_left - 1)

    def conditions(self) -> Iterator[Condition]:
        """As of the last sample."""
        if self._failing_samples >= _FAILING_SAMPLES:
            yield codes.REQUESTS_FAILING(f"{self._failed_share:.0%} of the requests fail with 5xx")
        if self._audit_samples_left:
            yield codes.AUDIT_INCOMPLETE()


def task_conditions(name: str, unfinished_s: float, recent_error: str) -> Iterator[Condition]:
    """Report a task that has failed for an hour, or has not finished its work for a day."""
    is_long = unfinished_s > 86_400 and name != "former disk"  # that move may take weeks, and has `converting`
    if is_long or (recent_error and unfinished_s > 3_600):
        cause = f": {inert(recent_error)}" if recent_error else ""
        yield codes.TASK_STALLED(
            f"the task {name} has not finished for {unfinished_s // 3_600:.0f} h{cause}", subject=name
        )
