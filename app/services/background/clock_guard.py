"""Compares the clock with the uptime and with the last trusted date, and derives the TrustedDate of a process.

Two readings are kept, in memory and in notes that all nodes share. The *trusted* one is the latest plausible date. It
never moves back, so correcting a clock that was behind is no jump. The *reached* one is the date that counts as passed.
Locks are stricter, and count only measured time: see GapRecord. Manual: docs/garbage-collection.md.
"""

import json
from collections.abc import Callable
from contextlib import suppress
from typing import Final, NamedTuple

from gevent.lock import RLock

from app.core import limits
from app.core.errors import Missing, StoreError
from app.core.s3.lifecycle import DAY_MS
from app.core.trusted_date import ClockReading, EstimatedPeriod, TrustedDate
from app.ports.metadata import MetadataStore
from app.services.background.gap_record import GapRecord

_NOTE: Final = "gc/clock"
_REACHED_NOTE: Final = "gc/clock-reached"
_JUMP_NOTE_PREFIX: Final = "gc/clock-jump/"
_BEHIND_NOTE_PREFIX: Final = "gc/clock-behind/"
_PERIODS_MAX: Final = 32  # for each node; beyond that, the two oldest are merged


class _Saved(NamedTuple):
    """A note with a reading."""

    reading: ClockReading | None = None
    confirmed_ms: int = 0  # the last confirmation before it
    believed_ms: int = 0  # of the reached reading: see ClockGuard


class ClockGuard:
    """The guard of one process on the node `holder`. Only one process of a node `saves`; its S3 workers only read.

    `is_shared`: other machines use the database. The measured time is then saved every minute; otherwise only once a
    day, because a commit would wake idle disks. `confirmed_ms`: the date that an operator last confirmed, as of the
    last `jump_ms`; 0 for none.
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
        self.confirmed_ms = 0
        self._is_loaded = False
        self._trusted: ClockReading | None = None
        self._reached: ClockReading | None = None
        self._lag_ms = 0  # as of `_reached`
        self._believed_ms = 0  # the part of `_reached` that no uptime has measured; a correction may take it back
        self._recorded: tuple[int, int] | None = None  # the date at which this node noticed a forward jump; its size
        self._record = GapRecord(store)
        self._record_interval_ms = limits.CLOCK_STEP_MS_MAX if is_shared else DAY_MS
        self._loaded_uptime_ms = 0
        self._saved_uptime_ms: int | None = None
        self._has_unsaved_lag = False
        self._has_unsaved_correction = False
        self._was_behind: bool | None = None  # according to this node's note

    def date(self) -> TrustedDate:
        """The date now. Once the notes have been read, it does not use the database. Until then it is in doubt."""
        if not self._is_loaded:
            with suppress(StoreError):  # the date stays in doubt, and `refresh` reports the error
                self.jump_ms()
        now = self.read_clock()
        return self._advance(now) if self._is_loaded else TrustedDate(now.date_ms, 0)

    def refresh(self) -> None:
        """Read the notes if a confirmation would change the date. Raises StoreError."""
        if not self._is_loaded or self._was_behind or self._recorded or self._has_unsaved_correction:
            self.jump_ms()
            return
        date = self.date()
        age_ms = self.read_clock().uptime_ms - self._loaded_uptime_ms
        is_due = self._saves and age_ms >= min(limits.CLOCK_SAVE_MS, self._record_interval_ms)
        if is_due or date.reached_ms != date.now_ms or ((date.gaps or date.behind_ms) and self._record.has_news()):
            self.jump_ms()

    def close(self) -> None:
        """Save the measured time, so that only the real downtime delays locks. Raises StoreError."""
        if self._saves and self._is_loaded and not self.jump_ms():
            self._record.save(self.read_clock(), limits.CLOCK_STEP_MS_MAX)

    def jump_ms(self) -> int:
        """By how much the clock is ahead now, or behind if negative; 0 when it is plausible. Dates read before this
        call are covered by it. Reads and updates the notes. Raises StoreError."""
        with self._lock:
            saved = self._load(_NOTE)
            reached = self._load(_REACHED_NOTE)
            self._recorded = self._recorded_jump()
            if reached.confirmed_ms != saved.confirmed_ms:
                reached = _Saved()
            self._record.load(saved.confirmed_ms, reached.reading or saved.reading)
            if saved.confirmed_ms != self.confirmed_ms:
                self._trusted = self._reached = None
                self._lag_ms = 0
                self.confirmed_ms = saved.confirmed_ms
            self._trusted = self._trusted or saved.reading
            if self._reached is None:
                self._reached = reached.reading or saved.reading
                self._believed_ms = reached.believed_ms
            self._is_loaded = True
            now = self.read_clock()
            self._loaded_uptime_ms = now.uptime_ms
            date = self._advance(now)
            if date.is_trusted:
                self._record.compare(now)
            if self._saves:
                if date.is_trusted:  # first, because without that note the other readings count as measured
                    self._record.save(now, self._record_interval_ms)
                self._record_jump(now, date, reached.reading or saved.reading)
                if date.is_trusted and not self._is_settling(now):
                    self._save(now, saved.reading, has_reached=reached.reading is not None)
            return date.jump_ms

    def confirm(self) -> None:
        """Declare the present date to be right, for every node whose clock agrees. Raises StoreError."""
        with self._lock:
            now = self.read_clock()
            self._store.note_put(_NOTE, json.dumps([*now, now.date_ms]).encode())
            self._record.confirm(now)
            while page := self._store.notes_scan(_JUMP_NOTE_PREFIX, "", limits.SWEEP_ROWS):
                for name, _ in page:
                    self._store.note_put(name, None)
            self.jump_ms()

    def _advance(self, now: ClockReading) -> TrustedDate:
        """Judge a reading, and move both readings to it if it is plausible. Uses only memory."""
        reached = self._reached or now
        if now.behind_ms(reached._replace(date_ms=reached.date_ms - self._believed_ms)):
            behind_ms = now.behind_ms(reached)
            self._reached = now._replace(date_ms=now.earliest_date_ms(reached))  # so that estimates advance
            return TrustedDate(self._reached.date_ms, 0, -behind_ms)
        reached_ms = now.reached_ms(reached, self._lag_ms)
        if ahead_ms := self._ahead_ms(now, reached_ms):
            return TrustedDate(now.date_ms, 0, ahead_ms)
        if not self._is_settling(now):
            self._trusted = now._replace(date_ms=max(now.date_ms, now.earliest_date_ms(self._trusted or now)))
            self._reached = now._replace(date_ms=reached_ms)
            self._lag_ms = now.date_ms - reached_ms
            unmeasured_ms = reached_ms - now.earliest_date_ms(reached)
            earlier_ms = self._believed_ms if now.is_same_boot(reached) else 0
            is_settled = not self._lag_ms and now.uptime_ms > DAY_MS
            self._believed_ms = 0 if is_settled else max(0, earlier_ms + unmeasured_ms)
            self._has_unsaved_correction |= self._saves and unmeasured_ms < -limits.CLOCK_STEP_MS_MAX
        self._record.advance(now)
        return TrustedDate(now.date_ms, reached_ms, 0, self._record.gaps, self._record.behind_ms(now))

    def _ahead_ms(self, now: ClockReading, reached_ms: int) -> int:
        if jump_ms := now.jump_ms(self._trusted or now):
            return jump_ms
        if self._recorded is not None:  # a reboot does not turn a jump into downtime
            seen_ms, recorded_ms = self._recorded
            if now.date_ms > seen_ms - recorded_ms // 2:
                return recorded_ms
        lag_ms = now.date_ms - reached_ms  # the sum of gaps that were each tolerated
        return lag_ms if lag_ms > limits.CLOCK_DOWNTIME_MS_MAX else 0

    def _is_settling(self, now: ClockReading) -> bool:
        """A machine without a hardware clock gets the date soon after its boot: that is downtime."""
        return not now.is_same_boot(self._trusted or now) and now.uptime_ms < limits.CLOCK_SETTLE_MS

    def _save(self, now: ClockReading, saved: ClockReading | None, *, has_reached: bool) -> None:
        """Once a day and after a boot, unless there is a lag: a commit would wake idle disks."""
        trusted = self._trusted or now
        reached = self._reached or now
        confirmed_ms = self.confirmed_ms
        last_ms = self._saved_uptime_ms
        is_current = (
            saved is not None
            and saved.date_ms // DAY_MS == trusted.date_ms // DAY_MS
            and (now.is_same_boot(saved) or last_ms is not None)
            and not (self._lag_ms or self._has_unsaved_lag)
        )
        is_due = not is_current and (last_ms is None or abs(now.uptime_ms - last_ms) >= limits.CLOCK_SAVE_MS)
        # First, because without it the trusted reading counts as reached.
        if is_due or self._has_unsaved_correction or not has_reached:
            self._store.note_put(_REACHED_NOTE, json.dumps([*reached, confirmed_ms, self._believed_ms]).encode())
            self._has_unsaved_correction = False
        if is_due:
            self._store.note_put(_NOTE, json.dumps([*trusted, confirmed_ms]).encode())
            self._saved_uptime_ms = now.uptime_ms
            self._has_unsaved_lag = bool(self._lag_ms)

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

    def _load(self, note: str) -> _Saved:
        """A damaged note reads as 1970, which is a jump."""
        try:
            date_ms, boot_id, uptime_ms, confirmed_ms, *believed = json.loads(self._store.note_get(note))
            reading = ClockReading(int(date_ms), str(boot_id), int(uptime_ms))
            return _Saved(reading, int(confirmed_ms), int(believed[0]) if believed else 0)
        except Missing:
            return _Saved()
        except (ValueError, TypeError):
            return _Saved(ClockReading(0, "", 0), self.confirmed_ms)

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
