"""The results as Markdown tables and as an SVG chart."""

import math
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from html import escape

from tests.bench.layouts.costs import KINDS, NETWORK
from tests.bench.turns import Found

HEAD = (
    "| requests | ZapFS, per second | MinIO, per second | ratio | spread | goal | ZapFS CPU, ms "
    "| MinIO CPU, ms | ZapFS p99, ms | MinIO p99, ms |\n|---|---|---|---|---|---|---|---|---|---|"
)
# The chart has no background, so each color has a contrast of about 4:1 with both white and near-black.
INK, AHEAD, BEHIND = "#767d87", "#2f7fd6", "#d2601a"
LABEL_WIDTH, PANEL_WIDTH, TOP, LINE = 160, 240, 66, 21
DOUBLING = 40  # pixels
RATIO_MIN, RATIO_MAX = 1 / 3, 6.0  # bars end here; their labels do not


@dataclass(frozen=True, slots=True)
class Result:
    """One row in one layout. `theirs` is None if ZapFS ran alone."""

    name: str
    ours: Found
    theirs: Found | None
    goal: float | None = None

    @property
    def ratio(self) -> float | None:
        """Of the median rates."""
        return self.theirs and self.ours.rate / self.theirs.rate

    @property
    def spread(self) -> str:
        """The lowest and the highest ratio of a single round."""
        ratios = [a / b for a, b in zip(self.ours.rates, self.theirs.rates, strict=False)] if self.theirs else []
        return f"{min(ratios):.2f} to {max(ratios):.2f}" if ratios else ""


def figure(value: float) -> str:
    """About three significant digits."""
    return f"{value:.2f}" if value < 10 else f"{value:.1f}" if value < 100 else f"{value:,.0f}"


def _ratio_cell(result: Result) -> str:
    if result.ratio is None:
        return ""
    return f"**{result.ratio:.2f}**" if result.ratio < 1 else f"{result.ratio:.2f}"


def table_line(result: Result) -> str:
    """A ratio below 1 is bold."""
    sides = (result.ours, result.theirs)
    missed = result.goal and result.ratio and result.ratio < result.goal
    cells = [
        result.name,
        *(figure(one.rate) if one else "" for one in sides),
        _ratio_cell(result),
        result.spread,
        f"{result.goal:g}{', missed' if missed else ''}" if result.goal else "",
        *(figure(one.cpu_us / 1000) if one else "" for one in sides),
        *(figure(one.p99_s * 1000) if one else "" for one in sides),
    ]
    return f"| {' | '.join(cells)} |"


def cost_table(results: Sequence[Result], other: str) -> Iterator[str]:
    """The costs per request of the rows that have them."""
    names = [*(f"{kind}, ms" for kind in KINDS), NETWORK, f"{other}, {NETWORK}"]
    yield f"\n| requests | {' | '.join(names)} |"
    yield f"|---{'|---' * len(names)}|"
    for result in results:
        if result.ours.costs:
            theirs = figure(result.theirs.costs[NETWORK]) if result.theirs else ""
            yield f"| {result.name} | {' | '.join(map(figure, result.ours.costs.values()))} | {theirs} |"


def _names(results: Mapping[str, Sequence[Result]]) -> list[str]:
    fullest_first = sorted(results.values(), key=len, reverse=True)
    return list(dict.fromkeys(result.name for rows in fullest_first for result in rows))


def summary(results: Mapping[str, Sequence[Result]]) -> Iterator[str]:
    """The ratios of all layouts in one table. `results`: by the title of the layout."""
    yield f"| rate relative to MinIO | {' | '.join(results)} |"
    yield f"|---{'|---' * len(results)}|"
    for name in _names(results):
        cells = (next((_ratio_cell(one) for one in rows if one.name == name), "") for rows in results.values())
        yield f"| {name} | {' | '.join(cells)} |"


def _text(x: float, y: float, text: str, anchor: str, more: str = "") -> str:
    return f'<text x="{x:.0f}" y="{y:.0f}" text-anchor="{anchor}"{more}>{escape(text)}</text>'


def _panel(title: str, rows: Sequence[Result], names: Sequence[str], left: int) -> Iterator[str]:
    """Bars begin at the ratio 1, and each label is on the other side of that line."""
    one, bottom = left + 90, TOP + LINE * len(names)
    yield _text(one, TOP - 10, title, "middle", ' font-weight="bold"')
    for tick in (0.5, 1, 2, 4):
        x = one + DOUBLING * math.log2(tick)
        yield f'<path d="M{x:.0f} {TOP}V{bottom}" stroke="{INK}" opacity="{1 if tick == 1 else 0.2}"/>'
        yield _text(x, bottom + 16, f"{tick:g}", "middle")
    for result in rows:
        if result.ratio is not None:
            y, is_ahead = TOP + LINE * names.index(result.name), result.ratio >= 1
            length = DOUBLING * math.log2(min(max(result.ratio, RATIO_MIN), RATIO_MAX))
            color = AHEAD if is_ahead else BEHIND
            yield f'<path d="M{one} {y + LINE / 2}h{length:.1f}" stroke="{color}" stroke-width="13"/>'
            x, anchor = (one - 5, "end") if is_ahead else (one + 5, "start")
            yield _text(x, y + 15, f"{result.ratio:.2f}", anchor, f' fill="{color}" font-weight="bold"')


def chart(results: Mapping[str, Sequence[Result]]) -> str:
    """A panel of bars for each layout, on a logarithmic scale."""
    names = _names(results)
    width, height = LABEL_WIDTH + PANEL_WIDTH * max(2, len(results)), TOP + LINE * len(names) + 26
    title = "Requests per second of ZapFS relative to MinIO"
    parts = [
        f'<svg xmlns="http://www.w3.org/2000/svg" width="{width}" height="{height}" viewBox="0 0 {width} {height}" '
        f'role="img" font-family="Helvetica, Arial, sans-serif" font-size="13" fill="{INK}">',
        f"<title>{title}</title>",
        _text(4, 16, title, "start", ' font-size="15" font-weight="bold"'),
        _text(4, 34, "Logarithmic scale. Bars to the right: ZapFS is faster. To the left: MinIO is faster.", "start"),
        *(_text(LABEL_WIDTH, TOP + LINE * number + 15, name, "end") for number, name in enumerate(names)),
    ]
    for number, (layout, rows) in enumerate(results.items()):
        parts += _panel(layout, rows, names, LABEL_WIDTH + PANEL_WIDTH * number)
    return "\n".join([*parts, "</svg>\n"])
