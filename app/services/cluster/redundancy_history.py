"""How redundant the chunks of a cluster are, since when, and when they will be fully redundant again.

Levels: full; reduced: pieces are missing, and another host may fail; critical: the next failure may lose objects; lost:
objects cannot be read; unknown: placement groups are being compared or moved.
"""

from collections.abc import Callable, Mapping
from typing import Any, Final

FULL: Final = "full"
REDUCED: Final = "reduced"
CRITICAL: Final = "critical"
LOST: Final = "lost"
UNKNOWN: Final = "unknown"
LEVELS: Final = (LOST, CRITICAL, REDUCED, UNKNOWN, FULL)
"""The worst first."""

JsonObject = dict[str, Any]
Spells = dict[str, list[int]]
"""By subject: since when it is not full, the most that there was to restore since then, and when that was. Times are ms
since the epoch."""


def level_of(counts: Mapping[str, int], down: int, spare: int, *, settled: bool) -> str:
    """Return the overall redundancy level.

    `counts`: chunks by level, and `unswept` groups. `down`: hosts or disks that are down. `spare`: how many more may
    fail. `settled`: nothing is compared or moved.
    """
    if counts[LOST]:
        return LOST
    if counts[CRITICAL] or (down and not spare):
        return CRITICAL
    if counts[REDUCED] or down:
        return REDUCED
    return FULL if settled else UNKNOWN


_STALLED_MS: Final = 30_000  # counts of waiting work are refreshed several times within this
_PERCENT_MIN: Final = 5  # with less done, the remaining time cannot be estimated


class RedundancyHistory:
    """Remembers since when subjects, such as profiles, are not fully redundant."""

    def __init__(
        self, now_ms: Callable[[], int], spells: Spells | None = None, keep: Callable[[Spells], object] = lambda _: None
    ) -> None:
        """Resume from `spells`, which the previous process passed to `keep`."""
        self._now_ms = now_ms
        self._spells: Spells = dict(spells or {})
        self._keep = keep
        self._comparing: set[str] = set()  # subjects whose waiting work is groups, not chunks
        self._last_change: dict[str, tuple[int, int]] = {}  # subject -> what waits, and since when

    def observe(self, levels: Mapping[str, tuple[str, int]]) -> None:
        """Record the current redundancy levels.

        `levels`: the level of every subject, and what waits for work. To be called every few seconds.
        """
        before = {subject: spell[0] for subject, spell in self._spells.items()}
        spells = {}
        for subject, (level, waiting) in levels.items():
            if level != FULL:
                now_ms = self._now_ms()
                since_ms, most, most_ms = self._spells.get(subject, [now_ms, 0, now_ms])
                restarts = waiting >= most or not waiting or (level == UNKNOWN) != (subject in self._comparing)
                spells[subject] = [since_ms, *((waiting, now_ms) if restarts else (most, most_ms))]
        seen = {subject: (levels[subject][1], self._now_ms()) for subject in spells}
        same = {subject: old for subject, old in self._last_change.items() if seen.get(subject, (-1,))[0] == old[0]}
        self._last_change = seen | same
        self._comparing = {subject for subject, (level, _) in levels.items() if level == UNKNOWN}
        for name in (_of_loss(subject) for subject, (level, _) in levels.items() if level == LOST):
            spells[name] = self._spells.get(name, [self._now_ms(), 0, 0])
        self._spells = spells
        if {subject: spell[0] for subject, spell in spells.items()} != before:
            self._keep(spells)

    def progress(self, subject: str, level: str, waiting: int) -> JsonObject:
        """Return the progress toward full redundancy.

        `since_ms`: since when it is lost, or else not full; 0 while it is full. `restored_percent`, `done_ms`: of the
        work that makes it full again, None while that cannot be determined, or when the work has stalled.
        """
        since_ms, most, most_ms = self._spells.get(subject, [0, 0, 0])
        if level == LOST:
            since_ms = self._spells.get(_of_loss(subject), [0])[0]
        report: JsonObject = {
            "since_ms": since_ms if level != FULL else 0,
            "restored_percent": None,
            "done_ms": None,
        }
        if (
            level == FULL
            or not waiting
            or not most
            or not since_ms
            or (level == UNKNOWN) != (subject in self._comparing)
        ):
            return report
        done = max(0, most - waiting)
        report["restored_percent"] = done * 100 // most
        if done * 100 >= most * _PERCENT_MIN and not self._is_stalled(subject, waiting, done, most_ms):
            now_ms = self._now_ms()
            report["done_ms"] = now_ms + (now_ms - most_ms) * waiting // done
        return report

    def _is_stalled(self, subject: str, waiting: int, done: int, begun_ms: int) -> bool:
        """Whether nothing was restored in the time that all the rest should have taken."""
        last, changed_ms = self._last_change.get(subject, (-1, 0))
        expected_ms = (changed_ms - begun_ms) * waiting // done
        return last == waiting and self._now_ms() - changed_ms > max(_STALLED_MS, expected_ms)


def _of_loss(subject: str) -> str:
    """A loss has a spell of its own, because it can begin long after the first reduction."""
    return f"{subject} {LOST}"


def has_stalled(restored_percent: int | None, done_ms: int | None) -> bool:
    """Whether a result of `progress` is that of stalled work: far enough for an estimate, but without one."""
    return restored_percent is not None and restored_percent >= _PERCENT_MIN and not done_ms
