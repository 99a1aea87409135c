"""Compares the clock with the uptime and with the last trusted date, and derives the TrustedDate of a process.

Two records are kept, in memory and in notes that all nodes share. The *trusted* reading is the latest plausible date.
It never moves back, so correcting a clock that was behind is no jump. The GapRecord has the time that was measured,
by which alone data ages. Manual: docs/reference/garbage-collection.md.
"""

import json
from collections.abc import Callable
from contextlib import suppress
from typing import Final, NamedTuple

from gevent.lock import RLock

from app.core import limits
from app.core.errors import Missing, StoreError
from app.core.s3.lifecycle import DAY_MS
from app.core.trusted_date import UNKNOWN_CAUSES, ClockReading, EstimatedPeriod, GapCauses, TrustedDate
from app.ports.metadata import MetadataStore
from app.services.background.gap_record import GapRecord

_NOTE: Final = "gc/clock"
_JUMP_NOTE_PREFIX: Final = "gc/clock-jump/"
_BEHIND_NOTE_PREFIX: Final = "gc/clock-behind/"
_PERIODS_MAX: Final = 32  # for each node; beyond that, the two oldest are merged


class _Saved(NamedTuple):
    """A note with a reading."""

    reading: ClockReading | None = None
    confirmed_ms: int = 0  # the last confirmation before it


class ClockGuard:
    """The guard of one process on the node `holder`. Only one process of a node `saves`; its S3 workers only read.

    `is_shared`: other machines use the database. The measured time is then saved every minute; otherwise only once a
    day, because a commit would wake idle disks.
    """

    def __init__(
        self,
        store: MetadataStore,
        holder: str,
        read_clock: Callable[[], ClockReading],
        *,
        saves: bool = True,
        is_shared: bool = False,
    ) -> None:
        self._store = store
        self._jump_note = _JUMP_NOTE_PREFIX + holder
        self._behind_note = _BEHIND_NOTE_PREFIX + holder
        self.read_clock = read_clock
        self._saves = saves
        self._lock = RLock()
        self._confirmed_ms = 0  # the date that an operator last confirmed, as of the last `jump_ms`
        self._is_loaded = False
        self._trusted: ClockReading | None = None
        self._recorded: tuple[int, int] | None = None  # the date at which this node noticed a forward jump; its size
        self._record = GapRecord(store)
        self._record_interval_ms = limits.CLOCK_STEP_MS_MAX if is_shared else DAY_MS
        self._loaded_uptime_ms = 0
        self._saved_uptime_ms: int | None = None
        self._was_behind: bool | None = None  # according to this node's note

    def date(self) -> TrustedDate:
        """The date now. Once the notes have been read, it does not use the database. Until then it is in doubt."""
        if not self._is_loaded:
            with suppress(StoreError):  # the date stays in doubt, and `refresh` reports the error
                self.jump_ms()
        now = self.read_clock()
        return self._advance(now) if self._is_loaded else TrustedDate(now.date_ms, is_trusted=False)

    def refresh(self) -> None:
        """Read the notes if a confirmation would change the date. Raises StoreError."""
        if not self._is_loaded or self._was_behind or self._recorded:
            self.jump_ms()
            return
        date = self.date()
        age_ms = self.read_clock().uptime_ms - self._loaded_uptime_ms
        is_old = age_ms >= min(limits.CLOCK_SAVE_MS, self._record_interval_ms)
        is_due = self._saves and (is_old or self._record.has_unsaved_steps)
        is_just_confirmed = date.now_ms - self._confirmed_ms < limits.CLOCK_SAVE_MS  # other nodes may add late starts
        awaits_news = bool(date.gaps or date.past_gaps or date.behind_ms or date.step_back_ms or is_just_confirmed)
        if is_due or not date.is_trusted or (awaits_news and self._record.has_news()):
            self.jump_ms()

    def close(self) -> None:
        """Save the measured time, so that only the real downtime delays expiry. Raises StoreError."""
        if self._saves and self._is_loaded and not self.jump_ms():
            self._record.save(self.read_clock(), limits.CLOCK_STEP_MS_MAX)

    def jump_ms(self) -> int:
        """By how much the clock is ahead now, or behind if negative; 0 when it is plausible. Dates read before this
        call are covered by it. Reads and updates the notes. Raises StoreError."""
        with self._lock:
            saved = self._load()
            self._recorded = self._recorded_jump()
            self._record.load(saved.confirmed_ms, saved.reading)
            if saved.confirmed_ms != self._confirmed_ms:
                self._trusted = None
                self._confirmed_ms = saved.confirmed_ms
            self._trusted = self._trusted or saved.reading
            self._is_loaded = True
            now = self.read_clock()
            self._loaded_uptime_ms = now.uptime_ms
            date = self._advance(now)
            if date.is_trusted:
                self._record.compare(now)
            if self._saves:
                if date.is_trusted:  # first, because without that note the trusted reading counts as measured
                    self._record.save(now, self._record_interval_ms)
                self._record_jump(now, date, saved.reading)
                if date.is_trusted and not self._is_settling(now):
                    self._save(now, saved.reading)
            return date.jump_ms

    def confirm(self, causes: GapCauses = UNKNOWN_CAUSES) -> None:
        """Declare the present date to be right, for every node whose clock agrees. Raises StoreError."""
        with self._lock:
            self.jump_ms()  # loads the late starts, which are kept
            now = self.read_clock()
            self._record.confirm(now, causes)  # first, so that a process that sees the confirmation finds them
            self._store.note_put(_NOTE, json.dumps([*now, now.date_ms]).encode())
            while page := self._store.notes_scan(_JUMP_NOTE_PREFIX, "", limits.SWEEP_ROWS):
                for name, _ in page:
                    self._store.note_put(name, None)
            self.jump_ms()

    def _advance(self, now: ClockReading) -> TrustedDate:
        """Judge a reading, and move both records to it if it is plausible. Uses only memory."""
        behind_ms = self._record.behind_ms(now)
        if behind_ms > limits.CLOCK_BEHIND_MS_MAX:
            estimate_ms = self._record.estimate_ms(now)
            return TrustedDate(estimate_ms, is_trusted=False, jump_ms=now.date_ms - estimate_ms)
        if ahead_ms := self._ahead_ms(now):
            return TrustedDate(now.date_ms, is_trusted=False, jump_ms=ahead_ms)
        if not self._is_settling(now):
            self._trusted = now._replace(date_ms=max(now.date_ms, now.earliest_date_ms(self._trusted or now)))
        record = self._record
        record.advance(now)
        return TrustedDate(
            now.date_ms,
            is_trusted=True,
            gaps=record.gaps,
            behind_ms=behind_ms,
            late_starts=record.late_starts,
            past_gaps=record.past_gaps,
        )

    def _ahead_ms(self, now: ClockReading) -> int:
        if jump_ms := now.jump_ms(self._trusted or now):
            return jump_ms
        if self._recorded is None:
            return 0
        seen_ms, recorded_ms = self._recorded  # a reboot does not turn a jump into downtime
        return recorded_ms if now.date_ms > seen_ms - recorded_ms // 2 else 0

    def _is_settling(self, now: ClockReading) -> bool:
        """A machine without a hardware clock gets the date soon after its boot: that is downtime."""
        return not now.is_same_boot(self._trusted or now) and now.uptime_ms < limits.CLOCK_SETTLE_MS

    def _save(self, now: ClockReading, saved: ClockReading | None) -> None:
        """Only once a day and after a boot, because a commit would wake idle disks."""
        trusted = self._trusted or now
        last_ms = self._saved_uptime_ms
        is_current = (
            saved is not None
            and saved.date_ms // DAY_MS == trusted.date_ms // DAY_MS
            and (now.is_same_boot(saved) or last_ms is not None)
        )
        if not is_current and (last_ms is None or abs(now.uptime_ms - last_ms) >= limits.CLOCK_SAVE_MS):
            self._store.note_put(_NOTE, json.dumps([*trusted, self._confirmed_ms]).encode())
            self._saved_uptime_ms = now.uptime_ms

    def _record_jump(self, now: ClockReading, date: TrustedDate, saved: ClockReading | None) -> None:
        """Note the beginning and the end of a jump. No estimated stamp is before the `saved` date."""
        if (date.jump_ms > 0) != (self._recorded is not None):
            self._recorded = (now.date_ms, date.jump_ms) if date.jump_ms > 0 else None
            self._store.note_put(self._jump_note, self._recorded and json.dumps(self._recorded).encode())
        is_behind = date.jump_ms < 0
        if is_behind == self._was_behind or date.jump_ms > 0:
            return
        periods = self._own_periods()
        is_open = bool(periods) and not periods[-1].end_ms
        if is_behind and not is_open:
            periods.append(EstimatedPeriod(min(date.now_ms, saved.date_ms) if saved else date.now_ms))
        elif is_open and not is_behind:
            periods[-1] = periods[-1]._replace(end_ms=now.date_ms)
        if is_behind != is_open:
            if len(periods) > _PERIODS_MAX:
                periods[:2] = [EstimatedPeriod(periods[0].first_ms, periods[1].end_ms)]
            self._store.note_put(self._behind_note, json.dumps(periods).encode())
        self._was_behind = is_behind

    def _own_periods(self) -> list[EstimatedPeriod]:
        try:
            return _parse_periods(self._store.note_get(self._behind_note))
        except Missing:
            return []

    def _load(self) -> _Saved:
        """A damaged note reads as 1970, which is a jump."""
        try:
            date_ms, boot_id, uptime_ms, confirmed_ms = json.loads(self._store.note_get(_NOTE))
            return _Saved(ClockReading(int(date_ms), str(boot_id), int(uptime_ms)), int(confirmed_ms))
        except Missing:
            return _Saved()
        except (ValueError, TypeError):
            return _Saved(ClockReading(0, "", 0), self._confirmed_ms)

    def _recorded_jump(self) -> tuple[int, int] | None:
        try:
            seen_ms, jump_ms = json.loads(self._store.note_get(self._jump_note))
            return int(seen_ms), int(jump_ms)
        except (Missing, ValueError, TypeError):
            return None


def estimated_periods(store: MetadataStore) -> list[EstimatedPeriod]:
    """The periods in which any node stamped data with an estimated date. Raises StoreError."""
    notes = store.notes_scan(_BEHIND_NOTE_PREFIX, "", limits.SWEEP_ROWS)
    return [period for _, document in notes for period in _parse_periods(document)]


def _parse_periods(document: bytes) -> list[EstimatedPeriod]:
    try:
        return [EstimatedPeriod(int(first_ms), int(end_ms)) for first_ms, end_ms in json.loads(document)]
    except (ValueError, TypeError):
        return []
