"""Detects large forward jumps of the clock, after which nothing may expire until an operator confirms the date.

The last trusted reading is kept in memory and in a note that all nodes share. A clock that goes back does not move it,
so correcting such a clock is no jump. Manual: docs/garbage-collection.md.
"""

import json
from collections.abc import Callable
from typing import Final

from app.core import limits
from app.core.errors import Missing
from app.core.garbage_collection import ClockReading
from app.core.s3.lifecycle import DAY_MS
from app.ports.metadata import MetadataStore

_NOTE: Final = "gc/clock"
_JUMP_NOTE_PREFIX: Final = "gc/clock-jump/"


class ClockGuard:
    """The guard of one node, named `holder`. `confirmed_ms`: the date that an operator last confirmed, as of the last
    `jump_ms`; 0 for none. All methods raise StoreError."""

    def __init__(self, store: MetadataStore, holder: str, read_clock: Callable[[], ClockReading]) -> None:
        self._store = store
        self._jump_note = _JUMP_NOTE_PREFIX + holder
        self.read_clock = read_clock
        self._trusted: ClockReading | None = None
        self.confirmed_ms = 0
        self._saved_uptime_ms: int | None = None

    def jump_ms(self) -> int:
        """By how much the clock is ahead now; 0 when it is plausible. Dates read before this call are covered by it."""
        saved, confirmed_ms = self._load()
        if confirmed_ms != self.confirmed_ms:
            self._trusted, self.confirmed_ms = None, confirmed_ms
        trusted, recorded = self._trusted or saved, self._recorded_jump()
        now = self.read_clock()
        jump_ms = 0 if trusted is None else now.jump_ms(trusted)
        if recorded is not None and not jump_ms:  # a reboot does not turn a jump into downtime
            seen_ms, recorded_ms = recorded
            jump_ms = recorded_ms if now.date_ms > seen_ms - recorded_ms // 2 else 0
        if bool(jump_ms) != (recorded is not None):
            self._store.note_put(self._jump_note, json.dumps([now.date_ms, jump_ms]).encode() if jump_ms else None)
        if not jump_ms:
            self._trust(now, trusted, saved)
        return jump_ms

    def confirm(self) -> None:
        """Declare the present date to be right, for every node whose clock agrees."""
        now = self.read_clock()
        self._store.note_put(_NOTE, json.dumps([*now, now.date_ms]).encode())
        while page := self._store.notes_scan(_JUMP_NOTE_PREFIX, "", limits.SWEEP_ROWS):
            for name, _ in page:
                self._store.note_put(name, None)

    def _trust(self, now: ClockReading, trusted: ClockReading | None, saved: ClockReading | None) -> None:
        if trusted is not None:
            if not now.is_same_boot(trusted) and now.uptime_ms < limits.CLOCK_SETTLE_MS:
                return  # a machine without a hardware clock gets the date soon after its boot: that is downtime
            now = now._replace(date_ms=max(now.date_ms, now.earliest_date_ms(trusted)))
        self._trusted = now
        is_of_today = saved is not None and saved.date_ms // DAY_MS == now.date_ms // DAY_MS
        if saved is not None and is_of_today and (now.is_same_boot(saved) or self._saved_uptime_ms is not None):
            return  # the tolerances are days, and a commit would wake idle disks
        if self._saved_uptime_ms is None or abs(now.uptime_ms - self._saved_uptime_ms) >= limits.CLOCK_SAVE_MS:
            self._store.note_put(_NOTE, json.dumps([*now, self.confirmed_ms]).encode())
            self._saved_uptime_ms = now.uptime_ms

    def _load(self) -> tuple[ClockReading | None, int]:
        """The saved reading, and when a date was last confirmed. A damaged note reads as 1970, which is a jump."""
        try:
            date_ms, boot_id, uptime_ms, confirmed_ms = json.loads(self._store.note_get(_NOTE))
            return ClockReading(int(date_ms), str(boot_id), int(uptime_ms)), int(confirmed_ms)
        except Missing:
            return None, 0
        except (ValueError, TypeError):
            return ClockReading(0, "", 0), self.confirmed_ms

    def _recorded_jump(self) -> tuple[int, int] | None:
        """The date at which this node noticed a jump, and its size."""
        try:
            seen_ms, jump_ms = json.loads(self._store.note_get(self._jump_note))
            return int(seen_ms), int(jump_ms)
        except (Missing, ValueError, TypeError):
            return None
