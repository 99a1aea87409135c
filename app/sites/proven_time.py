"""The time up to which the passes of a follower prove its copy complete.

A pass that began at 12:00:05 has read every change that was committed by then. If it applied them all, the copy is
complete up to 12:00:05. Suppose that it leaves a change, because the object is large or fails, and that the pass of
12:00:02 was the last without that change. Then the copy is complete up to 12:00:02, whichever clock has dated it.

The beginning of a pass is read from the slower clock of the two sites, so the time is true by both. If that clock is
set back by an hour, so is the time. The monotonic clock of this process shows such a step.
"""

from collections.abc import Collection
from typing import Final

from app.core.cluster.site_status import CLOCKS_APART_MS_MAX
from app.sites.comparisons import AUDIT_CHANGE_MS

TRACKED_MAX: Final = 100_000
"""While a pass leaves more changes, the time stands still."""
_STEP_MS_MIN: Final = 1_000  # smaller differences are delays and drift


class ProvenTime:
    """Of one copier. `complete_ms`: 0 while nothing is proven. Times in seconds are monotonic."""

    def __init__(self, complete_ms: int) -> None:
        self.complete_ms = complete_ms
        self._reading: tuple[int, float] | None = None  # of the slower clock
        self._previous_ms: int | None = None  # the beginning of the last pass whose changes are all accounted for
        self._left: dict[bytes, int] = {}  # by change id: the time before which it was not committed

    @property
    def new_changes_ms(self) -> int:
        """No change that a pass sees for the first time was committed before this time."""
        return self.complete_ms if self._previous_ms is None else self._previous_ms

    def check_clock(self, now_ms: int, now_s: float) -> None:
        """Take a step back into account, which the clock of either site may show."""
        if self._reading is None:  # so the size of a step is unknown
            is_future = self.complete_ms > now_ms + CLOCKS_APART_MS_MAX
            self.complete_ms = 0 if is_future else min(self.complete_ms, now_ms)
            return
        read_ms, read_s = self._reading
        step_ms = read_ms + round((now_s - read_s) * 1000) - now_ms
        if step_ms >= _STEP_MS_MIN:
            self.complete_ms = max(0, self.complete_ms - step_ms)
            self._reading = now_ms, now_s
            self._forget_changes()

    def _forget_changes(self) -> None:
        self._previous_ms = None
        self._left = {}

    def begin_pass(self, began_ms: int, began_s: float) -> None:
        """Note the beginning of a pass, by the slower clock."""
        self.check_clock(began_ms, began_s)
        self._reading = began_ms, began_s

    def end_pass(self, began_ms: int, left: Collection[bytes], held_ms: int, *, is_comparing: bool) -> None:
        """Advance the time. `began_ms`: 0 if the pass proves nothing. `left`: the ids of the changes that it has not
        applied. `held_ms`: the earliest date of those and of the comparisons, which may stand for older writes."""
        if held_ms > AUDIT_CHANGE_MS:  # a step of the clock may have gone unnoticed during a restart
            self.complete_ms = min(self.complete_ms, held_ms)
        if len(left) > TRACKED_MAX:
            self._forget_changes()
            return
        new_ms = self.new_changes_ms
        self._left = {change_id: self._left.get(change_id, new_ms) for change_id in left}
        if not began_ms or (is_comparing and self._previous_ms is None):  # such a comparison may be dated wrongly
            return
        self._previous_ms = began_ms
        proven_ms = min(began_ms, held_ms, min(self._left.values(), default=began_ms))
        if proven_ms > AUDIT_CHANGE_MS:
            self.complete_ms = max(self.complete_ms, proven_ms)
