"""When a scheduled backup or checkpoint is due."""

from typing import NamedTuple


class Timing(NamedTuple):
    """What one kind of backup knows about its last runs. Times are 0 for never."""

    interval_ms: int
    last_ms: int  # when the newest usable backup began
    failed_ms: int = 0  # when the last attempt ended, if it failed
    retry_ms: int = 0  # the pause after such an attempt

    def is_due(self, now_ms: int) -> bool:
        """A time in the future, from a wrong clock, must not suspend the schedule."""
        if self.failed_ms:
            return not 0 <= now_ms - self.failed_ms < min(self.interval_ms, self.retry_ms)
        return not self.last_ms or abs(now_ms - self.last_ms) >= self.interval_ms
