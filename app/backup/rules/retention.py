"""Which checkpoints and backups are kept.

The rules count days and weeks that have a copy, not calendar time, so neither downtime nor a wrong clock expires the
copies that exist. Copies are given as their times in milliseconds since the epoch, the one created last first.
"""

from collections.abc import Sequence
from itertools import accumulate
from typing import Final, NamedTuple

_DAY_MS: Final = 86_400_000
_EPOCH_WEEKDAY: Final = 3  # 1970-01-01 was a Thursday; weeks begin on Monday


class Retention(NamedTuple):
    """Keep the `newest` copies, and the last copy of each of the last `days` days and `weeks` weeks (UTC) with one."""

    newest: int
    days: int
    weeks: int


def retained(times_ms: Sequence[int], retention: Retention) -> set[int]:
    """The indexes of the copies to keep. The newest is always among them."""
    days: dict[int, int] = {}
    weeks: dict[int, int] = {}
    for index, time_ms in enumerate(times_ms):
        days.setdefault(time_ms // _DAY_MS, index)
        weeks.setdefault((time_ms // _DAY_MS + _EPOCH_WEEKDAY) // 7, index)
    return {
        *range(min(len(times_ms), max(1, retention.newest))),
        *list(days.values())[: retention.days],
        *list(weeks.values())[: retention.weeks],
    }


def most_redundant(times_ms: Sequence[int]) -> int:
    """The index of the copy to delete when space is short: the one whose neighbours are closest together, relative to
    their age. Never the newest or the oldest, so there must be at least three."""
    ages = [times_ms[0] - time_ms for time_ms in accumulate(times_ms, min)]  # the clock may have been set back
    return min(range(1, len(ages) - 1), key=lambda index: (ages[index + 1] - ages[index - 1]) / (ages[index + 1] + 1))
