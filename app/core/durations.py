"""Durations of a minute or more, as people type them."""

import re
from typing import Final

MINUTE_MS: Final = 60_000
_HOUR_MS: Final = 60 * MINUTE_MS
_DAY_MS: Final = 24 * _HOUR_MS
_YEARS_MAX: Final = 10  # a mistyped lock cannot be undone
_UNITS: Final = {
    **dict.fromkeys(("m", "min", "mins", "minute", "minutes"), MINUTE_MS),
    **dict.fromkeys(("h", "hour", "hours"), _HOUR_MS),
    **dict.fromkeys(("d", "day", "days"), _DAY_MS),
    **dict.fromkeys(("w", "week", "weeks"), 7 * _DAY_MS),
    **dict.fromkeys(("y", "year", "years"), 365 * _DAY_MS),
}
_DURATION: Final = re.compile(r"([0-9]{1,12})\s*([A-Za-z]+)")


def parse_duration(text: str) -> int:
    """The milliseconds of "15m", "2 days" or "1Y". Raises ValueError with a message that follows the name of the field.

    "1M" is rejected: it is a month in some programs and a minute in others.
    """
    found = _DURATION.fullmatch(text.strip())
    count, unit = found.groups() if found else ("0", "")
    if unit == "M" or unit.lower().startswith("mo"):
        raise ValueError("cannot be in months: write days, as in 30d, or minutes, as in 30m")
    if unit.lower() not in _UNITS:
        raise ValueError("must be a whole number with the unit m, h, d, w or y, such as 15m, 12h or 30d")
    duration_ms = int(count) * _UNITS[unit.lower()]
    if not MINUTE_MS <= duration_ms <= _YEARS_MAX * _UNITS["y"]:
        raise ValueError(f"must be between 1m and {_YEARS_MAX}y")
    return duration_ms


def duration_text(duration_ms: int) -> str:
    """Whole minutes in days, hours or minutes, whichever is the largest exact unit."""
    unit = next((unit for unit in "dh" if duration_ms % _UNITS[unit] == 0), "m")
    return f"{duration_ms // _UNITS[unit]}{unit}"
