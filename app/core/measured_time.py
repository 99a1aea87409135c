"""The advances of the clock that no uptime has measured. Each was downtime or a wrong date; locks ignore it."""

from typing import Final, NamedTuple

from app.core import limits
from app.core.trusted_date import ClockReading, Gap

_GAPS_MAX: Final = 32


class MeasuredTime(NamedTuple):
    """A reading, and the gaps before it since the date was last confirmed, oldest first.

    The date of `reading` omits an advance within the tolerance, so that several of them add up to a gap.
    """

    reading: ClockReading
    gaps: tuple[Gap, ...] = ()

    @property
    def unmeasured_ms(self) -> int:
        """The sum of the gaps."""
        return sum(gap.span_ms for gap in self.gaps)

    def at(self, now: ClockReading) -> "MeasuredTime":
        """The record at a later reading, which may be that of another machine."""
        measured_ms = now.earliest_date_ms(self.reading)
        advance_ms = now.date_ms - measured_ms
        if advance_ms > limits.CLOCK_STEP_MS_MAX:
            return MeasuredTime(now, _bounded((*self.gaps, Gap(now.date_ms, advance_ms))))
        if advance_ms < -limits.CLOCK_STEP_MS_MAX:
            return MeasuredTime(now, _taken_back(self.gaps, -advance_ms, now.date_ms))
        return MeasuredTime(now._replace(date_ms=measured_ms), self.gaps)

    def is_better_than(self, other: "MeasuredTime") -> bool:
        """Whether more time was measured, as by a machine that ran while the other one was down."""
        return other.unmeasured_ms - self.unmeasured_ms > limits.CLOCK_STEP_MS_MAX


def _bounded(gaps: tuple[Gap, ...]) -> tuple[Gap, ...]:
    """The shortest gap is added to its successor, which only delays locks."""
    if len(gaps) <= _GAPS_MAX:
        return gaps
    index = min(range(len(gaps) - 1), key=lambda each: gaps[each].span_ms)
    shortest, successor = gaps[index : index + 2]
    return (*gaps[:index], Gap(successor.end_ms, shortest.span_ms + successor.span_ms), *gaps[index + 2 :])


def _taken_back(gaps: tuple[Gap, ...], back_ms: int, now_ms: int) -> tuple[Gap, ...]:
    """A correction of the clock cancels the newest gaps."""
    kept: list[Gap] = []
    for gap in reversed(gaps):
        if gap.span_ms > back_ms:
            kept.append(Gap(min(gap.end_ms, now_ms), gap.span_ms - back_ms))
        back_ms = max(0, back_ms - gap.span_ms)
    return tuple(reversed(kept))
