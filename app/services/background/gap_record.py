"""Keeps the MeasuredTime of a process in step with a note that all nodes share. ClockGuard uses it."""

import json
from typing import Final

from app.core import limits
from app.core.measured_time import MeasuredTime, unexplained
from app.core.trusted_date import ClockReading, Gap, GapCauses, LateStart
from app.ports.metadata import MetadataStore
from app.services.lookups import read_note

_NOTE: Final = "gc/clock-gaps"
_PAST_NOTE: Final = "gc/clock-past-gaps"  # only a confirmation writes it, so no periodic save can undo one


class GapRecord:
    """A machine that was down takes over the record of one that was running. Methods that use the note raise
    StoreError. `past_gaps`: those that outlasted the last confirmation, as of the last `load`."""

    def __init__(self, store: MetadataStore) -> None:
        self._store = store
        self.past_gaps: tuple[Gap, ...] = ()
        self._confirmed_ms = 0
        self._own: MeasuredTime | None = None
        self._saved: MeasuredTime | None = None
        self._document = b""
        self._is_news = False  # whether another process wrote the note between the last two reads

    @property
    def gaps(self) -> tuple[Gap, ...]:
        """As of the last `advance`."""
        return self._own.gaps if self._own else ()

    @property
    def late_starts(self) -> tuple[LateStart, ...]:
        """As of the last `advance`."""
        return self._own.late_starts if self._own else ()

    @property
    def has_unsaved_steps(self) -> bool:
        """Whether the note lacks a late start that a confirmation must not end."""
        if self._own is None or self._saved is None:
            return False
        return self._saved.including(self._own.confirmed_late_starts()).late_starts != self._saved.late_starts

    def behind_ms(self, now: ClockReading) -> int:
        """By how much the clock is behind the measured date; 0 within the tolerance. Uses only memory."""
        behind_ms = self._own.at(now).reading.date_ms - now.date_ms if self._own else 0
        return behind_ms if behind_ms > limits.CLOCK_STEP_MS_MAX else 0

    def estimate_ms(self, now: ClockReading) -> int:
        """The measured date at a reading that is far behind it. Uses only memory."""
        self._own = (self._own or MeasuredTime(now)).without_clock(now)
        return self._own.reading.date_ms

    def advance(self, now: ClockReading) -> None:
        """Move to a plausible reading. Uses only memory."""
        self._own = (self._own or MeasuredTime(now)).at(now)

    def has_news(self) -> bool:
        """Whether the note has changed since `load`, as it does when the date is confirmed."""
        return self._read() != self._document

    def load(self, confirmed_ms: int, fallback: ClockReading | None) -> None:
        """A confirmation voids earlier records. `fallback`: a date that counts as passed if there is no record."""
        document = self._read()
        self.past_gaps = _parse_past(read_note(self._store, _PAST_NOTE, bytes, b""), confirmed_ms)
        self._is_news = document != self._document
        self._document = document
        self._saved = _parse(self._document, confirmed_ms)
        record = self._saved or (fallback and MeasuredTime(fallback))
        if self._own is None:
            self._own = record
        elif confirmed_ms != self._confirmed_ms:
            self._own = record and record.including(self._own.at(record.reading).confirmed_late_starts())
        self._confirmed_ms = confirmed_ms

    def compare(self, now: ClockReading) -> None:
        """After `advance`, take over the saved record if it is better, or if it protects more data.

        While another node has an earlier date, the difference thus remains a gap that ends now, and delays all data.
        """
        own = self._own
        if own is None or self._saved is None:
            return
        saved = self._saved.at(now)
        is_current = now.is_same_boot(self._saved.reading) or not own.is_better_than(saved)
        is_stricter = is_current and saved.has_later_gap_than(own)
        if is_stricter or saved.is_better_than(own) or (self._is_news and own.is_ahead_of(self._saved)):
            self._own = saved.including(own.late_starts).with_steps_of(own)
        else:
            self._own = own.including(saved.confirmed_late_starts()).with_steps_of(saved)

    def save(self, now: ClockReading, interval_ms: int) -> None:
        """After `compare`. Writes if the note is that old, lacks a gap, or can be improved for other machines."""
        own = self._own
        saved = self._saved
        if own is None:
            return
        if saved is not None and own.reading.date_ms - saved.reading.date_ms < interval_ms:
            is_new_gap = bool(own.gaps) and own.gaps[-1].end_ms > saved.reading.date_ms
            is_corrected = saved.reading.date_ms > own.reading.date_ms + limits.CLOCK_STEP_MS_MAX
            if not (is_new_gap or is_corrected or self.has_unsaved_steps or own.is_better_than(saved.at(now))):
                return
        document = json.dumps([own.reading, own.gaps, self._confirmed_ms, own.late_starts]).encode()
        self._store.note_put(_NOTE, document)
        self._document = document
        self._saved = own

    def confirm(self, now: ClockReading, causes: GapCauses) -> None:
        """Replace the note, also a damaged one, by a record without gaps. Those of another cause become past gaps."""
        own = (self._own or MeasuredTime(now)).at(now)
        past_gaps = unexplained(self.past_gaps + own.gaps, now.date_ms, causes)
        self._store.note_put(_PAST_NOTE, json.dumps(past_gaps).encode())  # first, so that a crash loses no gap
        self._store.note_put(_NOTE, json.dumps([now, (), now.date_ms, own.confirmed_late_starts()]).encode())

    def _read(self) -> bytes:
        return read_note(self._store, _NOTE, bytes, b"")


def _parse(document: bytes, confirmed_ms: int) -> MeasuredTime | None:
    """A damaged note reads as 1970, so that nothing counts as measured."""
    if not document:
        return None
    try:
        (date_ms, boot_id, uptime_ms), gaps, saved_confirmed_ms, late_starts = json.loads(document)
        reading = ClockReading(int(date_ms), str(boot_id), int(uptime_ms))
        found = MeasuredTime(
            reading,
            tuple(_gap(*gap) for gap in gaps),
            tuple(LateStart(*map(int, late)) for late in late_starts),
        )
    except (ValueError, TypeError):
        return MeasuredTime(ClockReading(0, "", 0))
    return found if saved_confirmed_ms == confirmed_ms else None


def _parse_past(document: bytes, confirmed_ms: int) -> tuple[Gap, ...]:
    """A damaged note reads as one gap from 1970 to the confirmation."""
    try:
        return tuple(_gap(*gap) for gap in json.loads(document or b"[]"))
    except (ValueError, TypeError):
        return (Gap(confirmed_ms, confirmed_ms),)


def _gap(end_ms: int, span_ms: int, is_step: bool = False) -> Gap:
    return Gap(int(end_ms), int(span_ms), bool(is_step))
