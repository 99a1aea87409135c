"""The table of a limited layout, with a line for each row and side."""

from collections.abc import Sequence
from dataclasses import dataclass
from statistics import median

from tests.bench.client import MIB
from tests.bench.layouts.limited.hardware import Busy
from tests.bench.layouts.limited.plan import Traffic
from tests.bench.layouts.report import figure

EXCESS_MAX = 0.1  # of the bytes that are needed or, if none are, of the objects' bytes
LEGEND = (
    "Read, written and sent between machines: bytes per byte of the objects, as median (highest round) / needed. "
    f"Bold is more than {1 + EXCESS_MAX:g} times what is needed."
)
HEAD = (
    "| requests | store | MiB/s | relative to MinIO | goal | relative to baseline | read | written | sent "
    f"| disks busy | busiest link | cores busy | CPU, ms |\n|{'---|' * 13}"
)


@dataclass(frozen=True, slots=True)
class Turn:
    """One round of one side. `cpu_s`: of all processes of the store, per request."""

    bytes_per_s: float
    per_byte: Traffic
    busy: Busy
    cpu_s: float


@dataclass(frozen=True, slots=True)
class Result:
    """One row of one side. `minio`, `baseline`: the turns of those sides in the same rounds, if it is compared."""

    row: str
    side: str
    turns: Sequence[Turn]
    needed: Traffic
    minio: Sequence[Turn] = ()
    baseline: Sequence[Turn] = ()
    goal: float | None = None


def _ratios(ours: Sequence[Turn], theirs: Sequence[Turn]) -> list[float]:
    return [one.bytes_per_s / other.bytes_per_s for one, other in zip(ours, theirs, strict=False)]


def _ratio_cell(ratios: Sequence[float]) -> str:
    if not ratios:
        return ""
    return f"{median(ratios):.2f}" + (f" ({min(ratios):.2f} to {max(ratios):.2f})" if len(ratios) > 1 else "")


def _count_cell(counts: Sequence[float], needed: float) -> str:
    def marked(count: float) -> str:
        return f"**{count:.2f}**" if count > needed + EXCESS_MAX * (needed or 1) else f"{count:.2f}"

    highest = f" ({marked(max(counts))})" if len(counts) > 1 else ""
    return f"{marked(median(counts))}{highest} / {needed:.3g}"


def table_line(result: Result) -> str:
    """A ratio is the median of the rounds' ratios, which cancels changes of the machine's speed between rounds."""
    turns, ratios = result.turns, _ratios(result.turns, result.minio)
    goal = f"{result.goal:g}{', missed' * (median(ratios) < result.goal)}" if result.goal and ratios else ""
    counts, shares = zip(*(one.per_byte for one in turns), strict=True), zip(*(one.busy for one in turns), strict=True)
    cells = [
        result.row,
        result.side,
        figure(median(one.bytes_per_s for one in turns) / MIB),
        _ratio_cell(ratios),
        goal,
        _ratio_cell(_ratios(turns, result.baseline)),
        *map(_count_cell, counts, result.needed),
        *(f"{median(each) * 100:.0f} %" if any(each) else "" for each in shares),
        figure(median(one.cpu_s for one in turns) * 1000),
    ]
    return f"| {' | '.join(cells)} |"
