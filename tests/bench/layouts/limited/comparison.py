"""Starts the stores of a limited layout, and measures its rows in interleaved rounds."""

import argparse
import shutil
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import replace
from functools import partial
from pathlib import Path

from tests.bench.layouts.limited import report, stores
from tests.bench.layouts.limited.hardware import Hardware, hardware
from tests.bench.layouts.limited.plan import Limited, Row
from tests.bench.layouts.limited.stores import GARAGE, MINIO, Side
from tests.bench.layouts.limited.workload import Turns
from tests.bench.layouts.servers import baseline_program
from tests.bench.turns import scores_in_turn
from tests.support.server import ZAPFS

OURS, BASELINE = "ZapFS", "baseline"


def selected_rows(layout: Limited, options: argparse.Namespace) -> list[Row]:
    rows = [row for row in layout.rows if row.name in (options.only or [row.name]) and (row.goals or not options.goals)]
    return [replace(row, requests=options.requests or row.requests) for row in rows]


def compare(layout: Limited, root: Path, options: argparse.Namespace) -> Iterator[str]:
    """The lines of the layout's section, as they are measured."""
    rows, begun = selected_rows(layout, options), time.monotonic()
    if not rows:
        return
    yield f"\n## {layout.title}\n\n{report.LEGEND}\n"
    with _running(layout, root, options) as sides:
        print(f"The stores started in {time.monotonic() - begun:.0f} s.", file=sys.stderr)
        everyone = [Turns(side, sides) for side in sides]
        yield report.HEAD
        for row in rows:
            for turns in everyone:
                turns.prepare(row)
            found = scores_in_turn([partial(turns.take, row) for turns in everyone], options.rounds)
            yield from map(report.table_line, results(row, layout, sides, found))
        for store in {side.store_name: side.store for side in sides}.values():
            yield from (f"\n{store.name} logged: {line[:300]}" for line in store.alarms()[:3])
    yield f"\nThis layout took {time.monotonic() - begun:.0f} s."


def results(
    row: Row, layout: Limited, sides: Sequence[Side], found: Sequence[Sequence[report.Turn]]
) -> Iterator[report.Result]:
    """Every other side is compared with MinIO, and ZapFS also with the baseline's side that has its profile."""
    measured = list(zip(sides, found, strict=True))
    minio = next((turns for side, turns in measured if side.store_name == MINIO), ())
    baselines = {side.profile: turns for side, turns in measured if side.store_name == BASELINE}
    for side, turns in measured:
        name, needed = f"{side.store_name}, {side.profile}", row.needed(side.profile, layout.machines)
        result = report.Result(row.name, name, turns, needed, () if side.store_name == MINIO else minio)
        if side.store_name == OURS:
            result = replace(result, baseline=baselines.get(side.profile, ()), goal=row.goals.get(side.profile))
        yield result


@contextmanager
def _running(layout: Limited, root: Path, options: argparse.Namespace) -> Iterator[list[Side]]:
    """The stores start at the same time."""
    root.mkdir()
    starts: list[Callable[[Hardware], list[Side]]] = [partial(stores.zapfs, OURS, ZAPFS, options.profile)]
    if options.baseline:
        program = baseline_program(options.baseline, root / "program")
        starts.append(partial(stores.zapfs, BASELINE, program, options.profile))
    if MINIO in options.peer:
        starts.append(stores.minio)
    if GARAGE in options.peer and layout.machines > 1:
        starts.append(stores.garage)
    with hardware(layout, root, len(starts)) as machines:
        with ThreadPoolExecutor(len(starts)) as pool:
            started = list(pool.map(lambda start, own: start(own), starts, machines))
        yield [side for sides in started for side in sides]
    shutil.rmtree(root, ignore_errors=True)
