"""The date by which data is stamped, locked and deleted. Manual: docs/reference/garbage-collection.md."""

from collections.abc import Iterable, Iterator
from typing import Final, NamedTuple

from app.core import limits
from app.core.health import codes
from app.core.health.conditions import Condition

_HOUR_MS: Final = 3_600_000
_DAY_MS: Final = 24 * _HOUR_MS
_BEHIND_SHOWN_MS: Final = 300_000
UNREPORTED_DELAY_MS: Final = _DAY_MS
UNKNOWN_STAMP_MS: Final = 1  # every gap delays it. The stamp 0 stands for a calendar date, which a confirmation settles
CONFIRM_DATE: Final = "correct the clock, or if it is correct, run zapfs admin gc resume --clock"
_IF_DOWNTIME: Final = "--downtime if the machine was switched off and has never run with an old date"
_IF_PAUSED: Final = "--vm-paused if this is a virtual machine that was paused"
CONFIRM_JUMP_AHEAD: Final = f"{CONFIRM_DATE}; add {_IF_DOWNTIME}, or {_IF_PAUSED}"
END_DELAY: Final = f"if the date is correct, run zapfs admin gc resume --clock with {_IF_DOWNTIME}, or {_IF_PAUSED}"


class ClockReading(NamedTuple):
    """A simultaneous reading of the date and the uptime.

    `uptime_ms`: since the boot `boot_id`, time in suspend included. Setting the date does not change it.
    """

    date_ms: int
    boot_id: str
    uptime_ms: int

    def is_same_boot(self, earlier: "ClockReading") -> bool:
        """Whether the time that really passed since `earlier` is known."""
        return self.boot_id == earlier.boot_id and self.uptime_ms >= earlier.uptime_ms

    def earliest_date_ms(self, earlier: "ClockReading") -> int:
        """The earliest date that is possible now if `earlier` was right."""
        return earlier.date_ms + (self.uptime_ms - earlier.uptime_ms if self.is_same_boot(earlier) else 0)

    def jump_ms(self, earlier: "ClockReading") -> int:
        """By how much the date has jumped forward since `earlier`; 0 when suspend or downtime explains it."""
        ahead_ms = self.date_ms - self.earliest_date_ms(earlier)
        allowed_ms = limits.CLOCK_JUMP_MS_MAX if self.is_same_boot(earlier) else limits.CLOCK_DOWNTIME_MS_MAX
        return ahead_ms if ahead_ms > allowed_ms else 0


class Gap(NamedTuple):
    """An advance of the clock that no uptime has measured. `end_ms`: the date at which it was noticed.

    `is_step`: the machine had been running for long, so it was not downtime. It was paused, or a date was wrong.
    """

    end_ms: int
    span_ms: int
    is_step: bool = False

    def overlaps(self, other: "Gap") -> bool:
        """Whether both skip some of the same dates."""
        return self.end_ms - self.span_ms < other.end_ms and other.end_ms - other.span_ms < self.end_ms


class GapCauses(NamedTuple):
    """What an operator has confirmed about the gaps. Any other gap may be the correction of a clock that was behind,
    so it continues to delay earlier data."""

    downtime: bool = False
    vm_paused: bool = False

    def explain(self, gap: Gap) -> bool:
        """Whether the time of the gap has really passed."""
        return self.vm_paused if gap.is_step else self.downtime


UNKNOWN_CAUSES: Final = GapCauses()


class LateStart(NamedTuple):
    """A step of the clock soon after a boot, as on a machine without a hardware clock. If the new date is right, the
    stamps from `first_ms` to `end_ms` are `span_ms` too early. So a confirmation of the date does not end it.
    """

    first_ms: int
    end_ms: int
    span_ms: int

    @property
    def is_step_back(self) -> bool:
        """Whether it is a step back that was taken for a correction, which has no end yet. If the clock advances
        again, that was a mistake."""
        return self.end_ms == 0


class TrustedDate(NamedTuple):
    """What one process knows about the date. Each uncertainty is resolved toward keeping data."""

    now_ms: int  # for stamps: the clock, or while that is behind, the last trusted date plus the uptime since
    is_trusted: bool  # whether locks may be set and data may expire
    jump_ms: int = 0  # an unconfirmed jump of the clock; negative if it went back
    gaps: tuple[Gap, ...] = ()  # since the date was last confirmed
    behind_ms: int = 0  # by which a trusted clock is behind the measured date
    late_starts: tuple[LateStart, ...] = ()
    past_gaps: tuple[Gap, ...] = ()  # before the last confirmation, and of unknown cause

    @classmethod
    def exact(cls, now_ms: int) -> "TrustedDate":
        """A date that nothing calls into doubt."""
        return cls(now_ms, is_trusted=True)

    @property
    def trusted_ms(self) -> int:
        """The date, or 0 while it is in doubt, so that a wrong clock rejects no client's date as past."""
        return self.now_ms if self.is_trusted else 0

    @property
    def lock_start_ms(self) -> int:
        """The date from which a period of retention counts, so that correcting the clock does not shorten it."""
        return self.now_ms + self.behind_ms

    @property
    def unmeasured_ms(self) -> int:
        """The sum of the gaps."""
        return sum(gap.span_ms for gap in self.gaps)

    @property
    def delay_ms(self) -> int:
        """The sum of the gaps and the past gaps."""
        return self.unmeasured_ms + sum(gap.span_ms for gap in self.past_gaps)

    @property
    def delay_advice(self) -> str:
        """Why a period that has ended by the clock continues, and the next step."""
        gaps = self.past_gaps + self.gaps
        if not gaps:
            return "the clock was behind when the data was written"
        cause = "downtime or a step of the clock does not count toward it"
        return f"{cause}; wait, or if the date is correct, run zapfs admin gc resume --clock with {_options(gaps)}"

    @property
    def step_back_ms(self) -> int:
        """The steps back that were taken for corrections, and await a confirmation."""
        return sum(late.span_ms for late in self.late_starts if late.is_step_back)

    @property
    def doubt(self) -> str:
        """Why the date is in doubt, and the next step; "" if it is trusted."""
        if self.is_trusted:
            return ""
        if not self.jump_ms:
            return "the last trusted date cannot be read from the database; try again"
        return f"{describe_jump(self.jump_ms)}; {CONFIRM_DATE}"

    def reached_since(self, stamp_ms: int) -> int:
        """The date by which data with this stamp expires, and its lock ends; 0 while the date is in doubt.

        Only measured time counts, so no wrong date shortens a period. Gaps before the data was written do not matter.
        """
        if not self.is_trusted:
            return 0
        is_from_future = stamp_ms > self.now_ms
        gaps = [gap for gap in self.gaps if is_from_future or gap.end_ms > stamp_ms]
        gaps += [gap for gap in self.past_gaps if 0 < stamp_ms < gap.end_ms]
        delay_ms = sum(gap.span_ms for gap in gaps)
        if early := [late for late in self.late_starts if late.first_ms <= stamp_ms < late.end_ms]:
            # The step of a late start can also be one of the gaps, so only later gaps are added to it.
            end_ms = max(late.end_ms for late in early) - limits.CLOCK_STEP_MS_MAX
            later_ms = sum(gap.span_ms for gap in gaps if gap.end_ms - gap.span_ms >= end_ms)
            delay_ms = max(delay_ms, sum(late.span_ms for late in early) + later_ms)
        return max(0, self.now_ms - delay_ms)

    def extended_ms(self, period_ms: int) -> int:
        """How far back the latest stamp is since which `period_ms` have been measured."""
        early_ms = sum(late.span_ms for late in self.late_starts if late.end_ms > self.now_ms - period_ms)
        extended_ms = period_ms
        for gap in reversed(self.past_gaps + self.gaps):
            if gap.end_ms > self.now_ms - extended_ms:
                extended_ms += gap.span_ms
        return max(extended_ms, period_ms + early_ms)

    def lag_conditions(self) -> Iterator[Condition]:
        """Report a delay that an operator may notice."""
        if self.step_back_ms:
            text = f"the clock was set back by {_span(self.step_back_ms)}, which was taken for a correction"
            yield codes.CLOCK_UNCONFIRMED(text, remedy=CONFIRM_DATE)
        elif self.unmeasured_ms > UNREPORTED_DELAY_MS:
            delay = f"earlier data expires, and its locks end, up to {_span(self.unmeasured_ms)} late"
            remedy = f"{CONFIRM_DATE}; to end the delay, add {_options(self.gaps)}"
            yield codes.CLOCK_UNCONFIRMED(f"after downtime or a step of the clock, {delay}", remedy=remedy)
        elif self.behind_ms > _BEHIND_SHOWN_MS:
            text = f"the clock is {_span(self.behind_ms)} behind the measured date, so new locks last that much longer"
            yield codes.CLOCK_UNCONFIRMED(text, remedy=CONFIRM_DATE)


class EstimatedPeriod(NamedTuple):
    """While a clock was behind, data got estimated stamps from `first_ms` on. Unknown downtime makes them too early,
    but the data was certainly written before `end_ms`, which is 0 while the clock is still behind."""

    first_ms: int
    end_ms: int = 0


def latest_write_ms(stamp_ms: int, periods: Iterable[EstimatedPeriod]) -> int:
    """The latest date at which data with this stamp can have been written."""
    return max((end_ms for first_ms, end_ms in periods if first_ms <= stamp_ms < end_ms), default=stamp_ms)


def is_pending(due_ms: int, now_ms: int, wait_ms_max: int) -> bool:
    """Whether work must still wait. A date beyond the longest wait was set while the clock was ahead, so it is due."""
    return now_ms < due_ms <= now_ms + wait_ms_max


def describe_jump(jump_ms: int) -> str:
    """A jump in either direction, as the beginning of a message."""
    return f"the clock jumped {_span(abs(jump_ms))} {'ahead' if jump_ms > 0 else 'back'}"


def _options(gaps: Iterable[Gap]) -> str:
    return ", and ".join(sorted({_IF_PAUSED if gap.is_step else _IF_DOWNTIME for gap in gaps}))


def _span(span_ms: int) -> str:
    if span_ms >= 2 * _DAY_MS:
        return f"{round(span_ms / _DAY_MS)} days"
    return f"{round(span_ms / _HOUR_MS)} hours" if span_ms >= 2 * _HOUR_MS else f"{span_ms // 60_000} minutes"
