"""The advances of the clock that no uptime has measured. Each was downtime or a wrong date; no data ages by it."""

from itertools import pairwise
from typing import Final, NamedTuple

from app.core import limits
from app.core.trusted_date import ClockReading, Gap, GapCauses, LateStart

_GAPS_MAX: Final = 32
_START_MS: Final = 86_400_000  # of uptime; until then, a step brings the date to a machine without a hardware clock
_NODES_DIFFER_MS_MAX: Final = 3 * limits.CLOCK_STEP_MS_MAX


class MeasuredTime(NamedTuple):
    """A reading, and the gaps before it since the date was last confirmed, oldest first.

    The date of `reading` is the earlier one plus uptime and gaps, not that of the clock. So several advances within the
    tolerance add up to a gap, and a clock that is behind does not move it back.
    """

    reading: ClockReading
    gaps: tuple[Gap, ...] = ()
    late_starts: tuple[LateStart, ...] = ()

    @property
    def certain_ms(self) -> int:
        """The date without the gaps."""
        return self.reading.date_ms - sum(gap.span_ms for gap in self.gaps)

    def at(self, now: ClockReading) -> "MeasuredTime":
        """The record at a later reading, which may be that of another machine."""
        date_ms = now.earliest_date_ms(self.reading)
        if now.date_ms - date_ms > limits.CLOCK_STEP_MS_MAX:
            is_step = now.is_same_boot(self.reading) and now.uptime_ms > _START_MS
            new = Gap(now.date_ms, now.date_ms - date_ms, is_step)
            return MeasuredTime(now, _bounded((*self.gaps, new)), self._with_late_start(now, new))
        gaps = list(self.gaps)
        late_starts = self.late_starts
        # A correction of the clock cancels the gaps whose end is in the future again.
        while gaps and gaps[-1].end_ms > now.date_ms and date_ms - now.date_ms > limits.CLOCK_STEP_MS_MAX:
            gap = gaps.pop()
            back_ms = min(gap.span_ms, date_ms - now.date_ms)
            date_ms -= back_ms
            undone = [late for late in late_starts if late.end_ms == gap.end_ms]
            if gap.span_ms - back_ms <= limits.CLOCK_STEP_MS_MAX:
                late_starts = tuple(late for late in late_starts if late not in undone)
            if back_ms > limits.CLOCK_BEHIND_MS_MAX:
                first_ms = min([now.date_ms, *(late.first_ms for late in undone)])
                late_starts = _with_step_back(late_starts, first_ms, back_ms)
            if back_ms < gap.span_ms:
                gaps.append(Gap(now.date_ms, gap.span_ms - back_ms, gap.is_step))
        return MeasuredTime(now._replace(date_ms=date_ms), tuple(gaps), late_starts)

    def confirmed_late_starts(self) -> tuple[LateStart, ...]:
        """Those that remain after a confirmation, which shows that a step back was a correction."""
        return tuple(late for late in self.late_starts if not late.is_step_back)

    def including(self, others: tuple[LateStart, ...]) -> "MeasuredTime":
        """With the late starts of another record that this one does not cover, so that no process forgets any."""
        found = list(self.late_starts)
        for other in others:
            if missing := _uncovered(other, found):
                found = [late for late in found if not (late.is_step_back and missing.is_step_back)] + [missing]
        return self._replace(late_starts=_limited(found))

    def with_steps_of(self, other: "MeasuredTime") -> "MeasuredTime":
        """A step of one machine looks like downtime in the record of another, so a gap that overlaps one is a step."""
        steps = [gap for gap in other.gaps if gap.is_step]
        gaps = (gap._replace(is_step=gap.is_step or any(map(gap.overlaps, steps))) for gap in self.gaps)
        return self._replace(gaps=tuple(gaps))

    def _with_late_start(self, now: ClockReading, gap: Gap) -> tuple[LateStart, ...]:
        before = self.reading
        found = list(self.confirmed_late_starts())
        step_back = next((late for late in self.late_starts if late.is_step_back), None)
        if now.is_same_boot(before) and now.uptime_ms <= _START_MS:
            boot_ms = before.date_ms - before.uptime_ms
            first_ms = min((late.first_ms for late in found if late.end_ms > boot_ms), default=boot_ms)
            first_ms = min(first_ms, boot_ms - limits.CLOCK_BEHIND_MS_MAX, step_back.first_ms if step_back else boot_ms)
            found.append(LateStart(first_ms, gap.end_ms, gap.span_ms))
        elif step_back:
            found.append(LateStart(step_back.first_ms, gap.end_ms, min(step_back.span_ms, gap.span_ms)))
        if step_back and step_back.span_ms - gap.span_ms > limits.CLOCK_STEP_MS_MAX:
            found.append(step_back._replace(span_ms=step_back.span_ms - gap.span_ms))
        return _limited(found)

    def without_clock(self, now: ClockReading) -> "MeasuredTime":
        """As `at`, for a reading that is far behind. That shows that a step back was a mistake."""
        date_ms = now.earliest_date_ms(self.reading)
        mistakes = tuple(late._replace(end_ms=date_ms) for late in self.late_starts if late.is_step_back)
        return MeasuredTime(now._replace(date_ms=date_ms), self.gaps, self.confirmed_late_starts()).including(mistakes)

    def is_better_than(self, other: "MeasuredTime") -> bool:
        """Whether more time was measured, as by a machine that ran while the other one was down."""
        return self.certain_ms - other.certain_ms > limits.CLOCK_STEP_MS_MAX

    def has_later_gap_than(self, other: "MeasuredTime") -> bool:
        """Whether both have gaps, but this record's last one also delays newer data."""
        return (
            bool(self.gaps and other.gaps) and self.gaps[-1].end_ms - other.gaps[-1].end_ms > limits.CLOCK_STEP_MS_MAX
        )

    def is_ahead_of(self, peer: "MeasuredTime") -> bool:
        """Whether another machine, which has just saved its record, stamps data with an earlier date."""
        is_other = not self.reading.is_same_boot(peer.reading)
        return is_other and self.reading.date_ms - peer.reading.date_ms > _NODES_DIFFER_MS_MAX


def unexplained(gaps: tuple[Gap, ...], now_ms: int, causes: GapCauses) -> tuple[Gap, ...]:
    """The gaps that outlast a confirmation of `now_ms`. The part of a gap after that date was an error of the clock."""
    kept: tuple[Gap, ...] = ()
    for gap in gaps:
        error_ms = max(0, gap.end_ms - now_ms)
        if gap.span_ms - error_ms > limits.CLOCK_STEP_MS_MAX and not causes.explain(gap):
            kept = _bounded((*kept, Gap(gap.end_ms - error_ms, gap.span_ms - error_ms, gap.is_step)))
    return kept


def _with_step_back(late_starts: tuple[LateStart, ...], first_ms: int, back_ms: int) -> tuple[LateStart, ...]:
    """All steps back since the last confirmation share one entry."""
    earlier = next((late for late in late_starts if late.is_step_back), LateStart(first_ms, 0, 0))
    merged = LateStart(min(first_ms, earlier.first_ms), 0, earlier.span_ms + back_ms)
    return (*(late for late in late_starts if not late.is_step_back), merged)


def _uncovered(other: LateStart, found: list[LateStart]) -> LateStart | None:
    """The part of `other` whose stamps `found` delays less. Processes notice a step at slightly different times."""
    first_ms = other.first_ms
    while True:
        begun = [late for late in found if late.first_ms <= first_ms + _NODES_DIFFER_MS_MAX]
        covering = [late for late in begun if (late.is_step_back if other.is_step_back else first_ms < late.end_ms)]
        if sum(late.span_ms for late in covering) < other.span_ms - _NODES_DIFFER_MS_MAX or not covering:
            return other._replace(first_ms=first_ms)
        first_ms = min(late.end_ms for late in covering)
        if first_ms >= other.end_ms - _NODES_DIFFER_MS_MAX:
            return None


def _limited(found: list[LateStart]) -> tuple[LateStart, ...]:
    """Beyond the limit, the oldest are merged."""
    ended = sorted(late for late in found if not late.is_step_back)
    while len(ended) > _GAPS_MAX:
        first, second = ended[:2]
        is_overlap = second.first_ms < first.end_ms
        span_ms = first.span_ms + second.span_ms if is_overlap else max(first.span_ms, second.span_ms)
        ended[:2] = [LateStart(first.first_ms, max(first.end_ms, second.end_ms), span_ms)]
    return (*ended, *(late for late in found if late.is_step_back))


def _bounded(gaps: tuple[Gap, ...]) -> tuple[Gap, ...]:
    """One gap is added to the next of its kind. That delays the expiry of data between them, so both should be old."""
    if len(gaps) <= _GAPS_MAX:
        return gaps

    def relative_delay(pair: tuple[int, int]) -> float:
        return gaps[pair[0]].span_ms / max(1, gaps[-1].end_ms - gaps[pair[1]].end_ms)

    kinds = ([index for index, gap in enumerate(gaps) if gap.is_step == is_step] for is_step in (False, True))
    first, second = min((pair for kind in kinds for pair in pairwise(kind)), key=relative_delay)
    merged = gaps[second]._replace(span_ms=gaps[first].span_ms + gaps[second].span_ms)
    return (*gaps[:first], *gaps[first + 1 : second], merged, *gaps[second + 1 :])
