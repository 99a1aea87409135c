"""Keeps the MeasuredTime of a process in step with a note that all nodes share. ClockGuard uses it."""

import json
from typing import Final

from app.core import limits
from app.core.measured_time import MeasuredTime
from app.core.trusted_date import ClockReading, Gap
from app.ports.metadata import MetadataStore
from app.services.lookups import read_note

_NOTE: Final = "gc/clock-gaps"


class GapRecord:
    """A machine that was down takes over the record of one that was running. Methods that use the note raise
    StoreError."""

    def __init__(self, store: MetadataStore) -> None:
        self._store = store
        self._confirmed_ms = 0
        self._own: MeasuredTime | None = None
        self._saved: MeasuredTime | None = None
        self._document = b""

    @property
    def gaps(self) -> tuple[Gap, ...]:
        """As of the last `advance`."""
        return self._own.gaps if self._own else ()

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
        self._document = self._read()
        if confirmed_ms != self._confirmed_ms:
            self._confirmed_ms = confirmed_ms
            self._own = None
        self._saved = _parse(self._document, confirmed_ms)
        self._own = self._own or self._saved or (fallback and MeasuredTime(fallback))

    def compare(self, now: ClockReading) -> None:
        """After `advance`, take over the saved record if it is better."""
        if self._own and self._saved and (saved := self._saved.at(now)).is_better_than(self._own):
            self._own = saved

    def save(self, now: ClockReading, interval_ms: int) -> None:
        """After `compare`. Writes if the note is that old, lacks a gap, or can be improved for other machines."""
        own = self._own
        saved = self._saved
        if own is None:
            return
        if saved is not None and own.reading.date_ms - saved.reading.date_ms < interval_ms:
            is_new_gap = bool(own.gaps) and own.gaps[-1].end_ms > saved.reading.date_ms
            is_corrected = saved.reading.date_ms > own.reading.date_ms + limits.CLOCK_STEP_MS_MAX
            if not (is_new_gap or is_corrected or own.is_better_than(saved.at(now))):
                return
        document = json.dumps([own.reading, own.gaps, self._confirmed_ms]).encode()
        self._store.note_put(_NOTE, document)
        self._document = document
        self._saved = own

    def confirm(self, now: ClockReading) -> None:
        """Replace the note, also a damaged one, by a record without gaps."""
        self._store.note_put(_NOTE, json.dumps([now, (), now.date_ms]).encode())

    def _read(self) -> bytes:
        return read_note(self._store, _NOTE, bytes, b"")


def _parse(document: bytes, confirmed_ms: int) -> MeasuredTime | None:
    """A damaged note reads as 1970, so that nothing counts as measured."""
    if not document:
        return None
    try:
        (date_ms, boot_id, uptime_ms), gaps, saved_confirmed_ms = json.loads(document)
        reading = ClockReading(int(date_ms), str(boot_id), int(uptime_ms))
        found = MeasuredTime(reading, tuple(Gap(int(end_ms), int(span_ms)) for end_ms, span_ms in gaps))
    except (ValueError, TypeError):
        return MeasuredTime(ClockReading(0, "", 0))
    return found if saved_confirmed_ms == confirmed_ms else None
