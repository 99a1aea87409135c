"""Computes the points, axes and legends of charts. `templates/charts.html` renders them as SVG.

Line colours and dash patterns are defined in `static/charts.css`.
"""

from collections.abc import Callable, Mapping, Sequence
from datetime import UTC, datetime
from math import floor, log10
from typing import Any, Final, NamedTuple

from app.api.console import formats
from app.api.console.texts import say

_WIDTH: Final = 600
_HEIGHT: Final = 120
_NICE: Final = (1, 2, 4, 5, 8, 10)
_TICKS: Final = 4
_TIMES_SECONDS_MAX: Final = 2 * 86_400  # a longer axis shows dates


class Span(NamedTuple):
    """What an axis shows: from `begin_s` to `end_s`, in seconds since 1970, in steps of `step_s`."""

    begin_s: float
    end_s: float
    step_s: int

    @property
    def ticks(self) -> list["Tick"]:
        """Labels at equal distances, from the beginning to the end; none for a chart without data."""
        if not self.begin_s:
            return []
        length = self.end_s - self.begin_s
        shows, form = ("date", "%b %d") if length > _TIMES_SECONDS_MAX else ("time", "%H:%M")
        count = max(1, min(_TICKS, int(length // (86_400 if shows == "date" else 60))))
        moments = (datetime.fromtimestamp(self.begin_s + length * at / count, UTC) for at in range(count + 1))
        return [Tick(f"{moment:%Y-%m-%dT%H:%M:%SZ}", f"{moment:{form}}", shows) for moment in moments]


class Tick(NamedTuple):
    """A label of the time axis. `text`: in UTC, until a script converts it. `shows`: "time" or "date"."""

    iso: str
    text: str
    shows: str


class Line(NamedTuple):
    """One series of a chart. `texts`: the formatted values, one for each time. `path`: the SVG path."""

    name: str
    texts: Sequence[str]
    path: str


class Chart(NamedTuple):
    """A time series chart.

    `key`: an id on the page. `times`: when each step began, in seconds since 1970. `levels`: the labels of the
    upper edge, the middle and the lower edge.
    """

    key: str
    title: str
    span: Span
    times: Sequence[int]
    lines: Sequence[Line]
    levels: Sequence[str]


class Share(NamedTuple):
    """One part of a stacked bar. `key`: its CSS class. `start`, `percent`: its position and width in the bar."""

    key: str
    name: str
    text: str
    start: float
    percent: float


class Scale(NamedTuple):
    """The units of an axis.

    `write`: formats a value. `base`: 1024 for bytes, so that the axis ends at a round number of KiB.
    """

    write: Callable[[float | None], str] = formats.number
    base: int = 1000


SIZES: Final = Scale(formats.size, 1024)


def draw(
    key: str, span: Span, times: Sequence[int], series: Mapping[str, Sequence[float | None]], scale: Scale
) -> Chart:
    """A chart whose title is the text charts.title.<key>. `series`: by the name of the line a value for each time, None
    for a gap."""
    top = _round_up(
        max((one for values in series.values() for one in values if one is not None), default=0), scale.base
    )
    lines = [
        Line(name, [scale.write(value) for value in values], _path(span, times, values, top))
        for name, values in series.items()
    ]
    return Chart(key, say(f"charts.title.{key}"), span, times, lines, [*map(scale.write, (top, top / 2, 0))])


def _round_up(largest: float, base: int) -> float:
    """A round number that is as large or a little larger, so that the axis does not change with every value."""
    if largest <= 0:
        return 2  # so that the middle is a whole number
    unit = 1
    while largest >= unit * base:
        unit *= base
    power = unit * 10.0 ** floor(log10(largest / unit))
    return next((power * step for step in _NICE if largest <= power * step), power * 10)


def _path(span: Span, times: Sequence[int], values: Sequence[float | None], top: float) -> str:
    """A line for each run of values without a gap. A value stands in the middle of its step."""
    parts: list[str] = []
    former_s: float = 0
    for at_s, value in zip(times, values, strict=True):
        if value is None:
            continue
        x = min(1, (at_s + span.step_s / 2 - span.begin_s) / (span.end_s - span.begin_s)) * _WIDTH
        y = _HEIGHT - value / top * _HEIGHT
        # A lone point is a line of no length, which round ends make visible.
        parts.append(f"L{x:.1f} {y:.1f}" if at_s - former_s <= span.step_s else f"M{x:.1f} {y:.1f}h0")
        former_s = at_s
    return "".join(parts)


def usage_charts(response: Mapping[str, Any]) -> list[Chart]:
    """The size and the number of objects, from the response of GET /v1/buckets/{bucket}/usage or /v1/usage."""
    step_s, steps = response["step_s"], response["steps"]
    times = [int(datetime.fromisoformat(step["time"]).timestamp()) for step in steps]
    begin_s = times[0] if times else 0
    span = Span(begin_s, (times or [0])[-1] + step_s, step_s)
    return [
        draw("stored", span, times, {say("charts.bytes"): [step["bytes"] for step in steps]}, SIZES),
        draw("objects", span, times, {say("charts.objects"): [step["objects"] for step in steps]}, Scale()),
    ]


def space_shares(space: Mapping[str, Any]) -> list[Share]:
    """The categories of the used space, from the field `space` of GET /v1/gc."""
    sizes = {key: space[f"{key}_bytes"] for key in ("live", "overhead", "pending", "metadata", "unexplained", "other")}
    total = max(1, sum(sizes.values()))
    shares = []
    start = 0.0
    for key, size in sizes.items():
        shares.append(Share(key, say(f"charts.space.{key}"), formats.size(size), start, 100 * size / total))
        start += shares[-1].percent
    return shares
