"""Formats sizes, numbers and times. Times are rendered in UTC, and a script converts them to the browser's time
zone."""

import re
from collections.abc import Mapping
from datetime import UTC, datetime
from typing import Final

from markupsafe import Markup

from app.core.foreign_text import printable, shell_word
from app.runtime.manual import CITATION

NOTHING: Final = "\N{EN DASH}"
_UNITS: Final = ("B", "KiB", "MiB", "GiB", "TiB", "PiB", "EiB")
_SPANS: Final = (("d", 86_400), ("h", 3_600), ("min", 60), ("s", 1))


def size(count: float | None) -> str:
    """Bytes in a unit people know: 3.1 GiB."""
    if count is None:
        return NOTHING
    value, unit = float(count), 0
    while abs(value) >= 1000 and unit < len(_UNITS) - 1:  # 0.98 MiB reads better than 1003 KiB
        value, unit = value / 1024, unit + 1
    digits = 0 if unit == 0 or abs(value) >= 100 else 1
    return f"{value:.{digits}f} {_UNITS[unit]}"


def number(count: float | None) -> str:
    """12,431; at most one digit after the point."""
    if count is None:
        return NOTHING
    return f"{count:,}" if isinstance(count, int) or not count.is_integer() else f"{int(count):,}"


def span(seconds: float | None) -> str:
    """A duration in its two largest units: 2 h 5 min."""
    if seconds is None:
        return NOTHING
    left, parts = round(seconds), []
    for name, length in _SPANS:
        if left >= length:
            parts.append(f"{left // length} {name}")
            left %= length
    return " ".join(parts[:2]) or "0 s"


def time(moment: float | str | datetime | None) -> Markup:
    """A <time> element. `moment`: ms since the epoch, ISO 8601 text, or a datetime."""
    if moment is None or moment in ("", 0):
        return Markup.escape(NOTHING)
    if isinstance(moment, str):
        moment = datetime.fromisoformat(moment)
    elif not isinstance(moment, datetime):
        moment = datetime.fromtimestamp(moment / 1000, UTC)
    moment = moment.astimezone(UTC)
    iso = f"{moment:%Y-%m-%dT%H:%M:%SZ}"
    return Markup('<time datetime="{}">{}</time>').format(iso, f"{moment:%Y-%m-%d %H:%M} UTC")


def with_code(text: str) -> Markup:
    """Escaped text with its `commands` as code, and links to the pages of the manual that it cites.

    A backtick without a partner remains. Only for the console's own texts and for next steps. Other messages can
    contain the text of a user or a remote."""
    pieces = re.split("`([^`]+)`", printable(text))
    code = Markup("<code>{}</code>")
    return Markup().join(code.format(each) if at % 2 else _with_links(each) for at, each in enumerate(pieces))


def _with_links(text: str) -> Markup:
    pieces = re.split(f"({CITATION.pattern})", text)
    link = Markup('<a href="/console/manual/{0}">{0}</a>')
    return Markup().join(link.format(each) if at % 2 else each for at, each in enumerate(pieces))


def sentence(text: str) -> str:
    """A message of the API with a capital letter and a full stop. No part of it is formatted as a command."""
    is_word = text.partition(" ")[0].rstrip(":").isalpha()  # not a setting or a URL
    return printable(f"{text[:1].upper() if is_word else text[:1]}{text[1:].removesuffix('.')}.")


FILTERS: Final[Mapping[str, object]] = {
    "size": size,
    "number": number,
    "span": span,
    "time": time,
    "sentence": sentence,
    "with_code": with_code,
    "printable": printable,
    "shell": shell_word,
}
"""By their names in templates."""
