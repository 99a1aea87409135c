"""The rules of holds, which keep deleted data that a backup or a read needs.

A queued deletion records its hold in its due time: HELD_MS + N while hold N keeps it, and -N after that hold has let it
go, when only older holds can still need it. So no clock decides whether a deletion followed a snapshot. Field names are
a stored format. See docs/internals/backup.md.
"""

import json
from collections.abc import Iterable, Sequence
from typing import Final, NamedTuple

HELD_MS: Final = 2**61
BLOB_QUEUE: Final = "blobs"
"""Stands for the deletion queue of blobs where the queue of a tier could be named."""
HOLD_NOTE: Final = "backup/hold/"  # followed by its number
RUNNING_NOTE: Final = "backup/hold-running/"
"""Followed by the number of a hold: blobs that were queued before its snapshot. It is written once, and removed when
the backup ends or expires."""
TOTALS_NOTE: Final = "backup/held/"
"""Followed by NUMBER/QUEUE. Its document is the number of bytes that this hold keeps in that queue."""
NUMBERS_PER_MS: Final = 1_000
_DAY_MS: Final = 86_400_000
_MISSED_BACKUPS: Final = 3
_TIERS_MS: Final = 35 * _DAY_MS  # allows monthly backups without a schedule


class Hold(NamedTuple):
    """The hold of one backup. It always covers tiers, and also blobs while it `is_running` or if it `needs_blobs`.

    `place`: identifies the destination, which may have several names. `created_ms`: as in the manifest. `opened_ms`: a
    time after its snapshot was opened, 0 if unknown. `finished_ms`: 0 while it runs, and in a database restored from
    it. `number`: grows with each hold. `blobs_released` has its own note, because another process may set it.
    `gap`: the snapshot has no blob whose id has a time strictly between these two; None if unknown."""

    destination: str
    place: str
    created_ms: int
    interval_s: int
    needs_blobs: bool
    number: int = 0
    opened_ms: int = 0
    finished_ms: int = 0
    is_complete: bool = True
    blobs_released: bool = False
    is_running: bool = False
    gap: tuple[int, int] | None = None

    @property
    def keeps_blobs(self) -> bool:
        """Whether garbage collection must obey it."""
        return (self.needs_blobs or self.is_running) and not self.blobs_released

    @property
    def duration_ms(self) -> int:
        """How long the backup took, 0 if unknown."""
        return max(0, self.finished_ms - self.created_ms)

    @property
    def blobs_until_ms(self) -> int:
        """When the next backup counts as overdue. Slow backups are scheduled three durations apart."""
        return self.created_ms + max(_DAY_MS, _MISSED_BACKUPS * max(self.interval_s * 1000, 3 * self.duration_ms))

    def tiers_until_ms(self, holds: Iterable["Hold"]) -> int:
        """When the destination counts as abandoned. Each finished backup postpones that."""
        same = [self, *(each for each in holds if each.place == self.place and each.finished_ms)]
        return max(max(each.blobs_until_ms, each.created_ms + each.duration_ms + _TIERS_MS) for each in same)

    def encode(self) -> bytes:
        """The document of its note. Release 0.4.0 keeps blobs only for `needs_blobs`, so that covers both cases."""
        blobs = {"needs_blobs": self.needs_blobs or self.is_running, "retains_blobs": self.needs_blobs}
        return json.dumps(self._asdict() | blobs).encode()

    @classmethod
    def decode(cls, number: int, document: bytes) -> "Hold":
        """A damaged note holds everything until it is overdue."""
        unknown = cls("an unknown destination", "", number // NUMBERS_PER_MS, 0, needs_blobs=True, number=number)
        try:
            fields = {"is_running": False, **json.loads(document), "number": number}
            fields["needs_blobs"] = fields.get("retains_blobs", fields["needs_blobs"])
            hold = cls(*(type(empty)(fields[name]) for name, empty in unknown._asdict().items() if name != "gap"))
            gap = fields.get("gap")
            return hold._replace(gap=(int(gap[0]), int(gap[1]))) if gap else hold
        except (ValueError, TypeError, LookupError):
            return unknown


def gap_around(times_ms: Iterable[int], split_ms: int) -> tuple[int, int]:
    """The widest range around `split_ms` that has none of these times inside. With a correct clock it is open-ended."""
    after_ms, before_ms = 0, HELD_MS
    for time_ms in times_ms:
        if time_ms <= split_ms:
            after_ms = max(after_ms, time_ms)
        else:
            before_ms = min(before_ms, time_ms)
    return after_ms, before_ms


def holder_of(holds: Sequence[Hold], due_ms: int, written_ms: int, now_ms: int, tolerance_ms: int) -> int:
    """The number of the newest hold that may need a queued blob or tier object, 0 for none.

    `written_ms`: from its id. `tolerance_ms`: by how much the clocks of the nodes may differ, for holds without a gap.
    """

    def may_need(hold: Hold) -> bool:
        if hold.gap is not None:
            is_newer = hold.gap[0] < written_ms < hold.gap[1]
        else:
            is_newer = bool(hold.opened_ms) and hold.opened_ms + tolerance_ms < written_ms <= now_ms + tolerance_ms
        return not is_newer and (due_ms >= 0 or hold.number < -due_ms)

    return max((hold.number for hold in holds if may_need(hold)), default=0)
