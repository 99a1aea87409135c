"""The advances of the clock that no uptime has measured. Each was downtime or a wrong date; no data ages by it."""

from typing import Final, NamedTuple

from app.core import limits
from app.core.trusted_date import ClockReading, Gap

_GAPS_MAX: Final = 32
_RECENT_MS: Final = 86_400_000


class MeasuredTime(NamedTuple):
    """A reading, and the gaps before it since the date was last confirmed, oldest first.

    The date of `reading` is the earlier one plus uptime and gaps, not that of the clock. So several advances within the
    tolerance add up to a gap, and a clock that is behind does not move it back.
    """

    reading: ClockReading
    gaps: tuple[Gap, ...] = ()

    @property
    def certain_ms(self) -> int:
        """The date without the gaps."""
        return self.reading.date_ms - sum(gap.span_ms for gap in self.gaps)

    def at(self, now: ClockReading) -> "MeasuredTime":
        """The record at a later reading, which may be that of another machine."""
        date_ms = now.earliest_date_ms(self.reading)
        if now.date_ms - date_ms > limits.CLOCK_STEP_MS_MAX:
            return MeasuredTime(now, _bounded((*self.gaps, Gap(now.date_ms, now.date_ms - date_ms))))
        gaps = list(self.gaps)
        # A correction of the clock cancels the gaps whose end is recent, or in the future again.
        while gaps and gaps[-1].end_ms > now.date_ms - _RECENT_MS and date_ms - now.date_ms > limits.CLOCK_STEP_MS_MAX:
            gap = gaps.pop()
            back_ms = min(gap.span_ms, date_ms - now.date_ms)
            date_ms -= back_ms
            if back_ms < gap.span_ms:
                gaps.append(Gap(min(gap.end_ms, now.date_ms), gap.span_ms - back_ms))
        return MeasuredTime(now._replace(date_ms=date_ms), tuple(gaps))

    def without_clock(self, now: ClockReading) -> "MeasuredTime":
        """As `at`, for a reading whose date is not believed."""
        return self._replace(reading=now._replace(date_ms=now.earliest_date_ms(self.reading)))

    def is_better_than(self, other: "MeasuredTime") -> bool:
        """Whether more time was measured, as by a machine that ran while the other one was down."""
        return self.certain_ms - other.certain_ms > limits.CLOCK_STEP_MS_MAX


def _bounded(gaps: tuple[Gap, ...]) -> tuple[Gap, ...]:
    """One gap is added to its successor. That delays the expiry of data between them, so both should be old."""
    if len(gaps) <= _GAPS_MAX:
        return gaps

    def relative_delay(index: int) -> float:
        return gaps[index].span_ms / max(1, gaps[-1].end_ms - gaps[index + 1].end_ms)

    index = min(range(len(gaps) - 1), key=relative_delay)
    merged = Gap(gaps[index + 1].end_ms, gaps[index].span_ms + gaps[index + 1].span_ms)
    return (*gaps[:index], merged, *gaps[index + 2 :])
