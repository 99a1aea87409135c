"""A period that recurs every day."""

import re
from typing import Final, NamedTuple

_TIME: Final = r"([01]?[0-9]|2[0-3]|24(?=:00)):([0-5][0-9])"
_DAY_MINUTES: Final = 24 * 60


class DailyWindow(NamedTuple):
    """A window of `minutes` from minute `start` of the day. It may include midnight."""

    start: int
    minutes: int

    def includes(self, hour: int, minute: int) -> bool:
        """Whether a time of day is within the window."""
        return (hour * 60 + minute - self.start) % _DAY_MINUTES < self.minutes


def parse_window(text: str) -> DailyWindow:
    """Parse HH:MM-HH:MM. Raises ValueError."""
    found = re.fullmatch(f"{_TIME}-{_TIME}", text)
    if found is not None:
        start, end = (int(found[at]) * 60 + int(found[at + 1]) for at in (1, 3))
        if start not in (end, _DAY_MINUTES):
            return DailyWindow(start, (end - start) % _DAY_MINUTES or _DAY_MINUTES)
    raise ValueError("must be two different times of day, such as 22:00-06:00, or 00:00-24:00 for the whole day")
