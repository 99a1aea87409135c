"""The progress of a transition between two layouts."""

from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Final

from app.core.limits import HEARTBEAT_SECONDS_MAX
from app.core.placement.cluster_map import REPAIR, Placement

JsonObject = dict[str, Any]
_OBSERVED_MS_MIN: Final = 1000 * HEARTBEAT_SECONDS_MAX  # until then, the hosts may not have reported their work


class TransitionStatus:
    """Estimates the remaining time from the rate since the status was first read.

    The groups of one width hold about the same amount of data, but those of another may be empty, and then complete at
    once. So each width has its own rate, and the fragments that are known to wait set a lower bound."""

    def __init__(self) -> None:
        self._epoch = self._since_ms = 0
        self._pending: Mapping[int, int] = {}  # by width, at that time

    def report(
        self, placement: Placement, now_ms: int, blocked_by: Sequence[str], work: Iterable[JsonObject]
    ) -> JsonObject | None:
        """None without a transition. `work`: the rows of the repair and the rebalancing."""
        if placement.previous is None:
            return None
        pending = {width: len(groups) for width, groups in placement.pending.items() if groups}
        if self._epoch != placement.current.epoch or blocked_by or placement.heal_settings(REPAIR).paused:
            self._epoch, self._since_ms, self._pending = placement.current.epoch, now_ms, pending
        groups, left = sum(map(len, placement.current.maps.values())), sum(pending.values())
        return {
            "from_epoch": placement.previous.epoch,
            "to_epoch": placement.current.epoch,
            "groups_pending": left,
            "complete_percent": (groups - left) * 100 // max(1, groups),
            "eta_s": self._eta_s(pending, now_ms - self._since_ms, [one["eta_s"] for one in work]),
            "another_follows": placement.staged,
            "blocked_by": list(blocked_by),
            "can_cancel": any(one.undo for one in placement.devices.values()),
        }

    def _eta_s(self, pending: Mapping[int, int], observed_ms: int, of_work: Sequence[int | None]) -> int | None:
        moved = {width: self._pending.get(width, 0) - left for width, left in pending.items()}
        if observed_ms < _OBSERVED_MS_MIN or min(moved.values(), default=0) <= 0 or None in of_work:
            return None
        of_groups = (left * observed_ms // moved[width] // 1000 for width, left in pending.items())
        return max(1, *of_groups, *filter(None, of_work))
