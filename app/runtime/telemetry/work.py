"""The last result of each periodic task of a process, for the admin API."""

from collections.abc import Callable
from dataclasses import dataclass
from typing import TypeVar

from app.core.errors import describe_error
from app.core.limits import TRACE_TEXT_CHARS_MAX

T = TypeVar("T")


@dataclass(slots=True)
class TaskRecord:
    """One periodic task. Times are in milliseconds since 1970, 0 for never.

    `runs`, `failures`: since the start of the process. `begun_ms`, `seconds`, `error`: beginning, duration and error of
    the newest run; "" for none. `running`: whether it is under way; then duration and error are of the run before.
    `last_error`: the reason for the failure at `failed_ms`.
    """

    name: str
    interval_s: float
    runs: int = 0
    failures: int = 0
    begun_ms: int = 0
    seconds: float = 0.0
    running: bool = False
    failed_ms: int = 0
    error: str = ""
    last_error: str = ""

    def note_failure(self, reason: str, now_ms: int) -> None:
        """Record the failure of a run, or of one bucket or target within a run."""
        self.failures += 1
        self.failed_ms, self.last_error = now_ms, reason[:TRACE_TEXT_CHARS_MAX]

    def watch(self, step: Callable[[], T], now_ms: Callable[[], int]) -> Callable[[], T]:
        """The same step, which also writes down here what it does."""

        def watched() -> T:
            self.begun_ms, self.running, error = now_ms(), True, ""
            try:
                return step()
            except Exception as raised:
                self.note_failure(describe_error(raised), now_ms())
                error = self.last_error
                raise
            finally:
                self.error, self.running = error, False
                self.runs += 1
                self.seconds = max(0, now_ms() - self.begun_ms) / 1000

        return watched
