"""Finds the queues that have work with one query, so that the jobs of empty queues need none."""

from collections.abc import Callable, Sequence
from typing import Final

from app.core.callbacks import do_nothing
from app.ports.metadata import MetadataStore

CHECK_SECONDS: Final = 0.5
_RESULT_SECONDS: Final = 4 * CHECK_SECONDS  # an older result says nothing about a queue
_LINGER_SECONDS: Final = 5.0  # a job releases its lease and updates its metrics after its last task


class WorkSignal:
    """Tells one job whether it may have work: tasks in the queues, or notes, whose names have these prefixes.

    `run_now` makes the job run."""

    def __init__(self, queues: Sequence[str], notes: Sequence[str], monotonic: Callable[[], float]) -> None:
        self.queues = queues
        self.notes = notes
        self.run_now: Callable[[], object] = do_nothing
        self._monotonic = monotonic
        self._busy_s = monotonic()
        self._checked_s = float("-inf")

    def is_raised(self) -> bool:
        """False only if a recent check found no work."""
        return self._monotonic() - self._checked_s > _RESULT_SECONDS or self._is_busy()

    def _is_busy(self) -> bool:
        return self._monotonic() - self._busy_s < _LINGER_SECONDS

    def wake(self) -> None:
        """Run the job at once, because it has work."""
        self._busy_s = self._monotonic()
        self.run_now()

    def record(self, began_s: float, *, has_work: bool) -> None:
        """Take the result of a check. A job that is busy already keeps its own interval and backoff."""
        if has_work and not self._is_busy():
            self.wake()
        elif has_work:
            self._busy_s = self._monotonic()
        self._checked_s = began_s


class PendingWork:
    """The signals of all jobs of one process."""

    def __init__(self, store: MetadataStore, monotonic: Callable[[], float]) -> None:
        self._store = store
        self._monotonic = monotonic
        self._signals: list[WorkSignal] = []

    def signal(self, queues: Sequence[str] = (), notes: Sequence[str] = ()) -> WorkSignal:
        """Add the signal of a job."""
        signal = WorkSignal(queues, notes, self._monotonic)
        self._signals.append(signal)
        return signal

    def check(self) -> None:
        """Call it every CHECK_SECONDS. Raises StoreError."""
        began_s = self._monotonic()
        signals = list(self._signals)
        queues, notes = self._store.prefixes_in_use(
            [prefix for signal in signals for prefix in signal.queues],
            [prefix for signal in signals for prefix in signal.notes],
            is_hint=True,
        )
        for signal in signals:
            signal.record(
                began_s, has_work=bool(queues.intersection(signal.queues) or notes.intersection(signal.notes))
            )
