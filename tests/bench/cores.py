"""Small writes with few and many workers, compared with an earlier release: `python -m tests.bench.cores`.

All servers of a table share four disks and are measured in turn; figures are medians of the rounds. Counts of flushes
are reliable on a busy machine, but rates are not. Requires root and FUSE.
"""

import argparse
import contextlib
import statistics
from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from pathlib import Path
from typing import NamedTuple

from app.cli.serve.role_processes import ZAPFS
from tests.bench import sandbox
from tests.bench.crew import Score
from tests.bench.latency.disk import Disk, simulated_disk
from tests.bench.layouts import servers
from tests.bench.layouts.servers import DISKS, SLOW_DISKS, Site
from tests.bench.layouts.workload import SMALL, Workload
from tests.bench.machine import load_average, processor
from tests.chaos.upgrade.releases import LATEST, unpack
from tests.support.committer import METRICS_TOKEN, shared_writes

TODAY = "today"
PUT, LONE_PUT = "PUT 4 KiB", "lone PUT 4 KiB"
STEPS: dict[str, Callable[[Workload], Score]] = {
    PUT: lambda side: side.put(SMALL),
    "DELETE": Workload.delete,
    "conditional PUT": lambda side: side.measured(replace(side.writes(SMALL), headers={"if-none-match": "*"})),
    LONE_PUT: lambda side: side.put_alone(SMALL),
}
HEAD = (
    "| request | release | workers | requests/s | relative to 1 worker | relative to baseline | flushes per request "
    "| relative to 1 worker | through the committer |\n|---|---|---|---|---|---|---|---|---|"
)


class Variant(NamedTuple):
    """One server."""

    release: str
    workers: int


class Figures(NamedTuple):
    """Of one step on one server."""

    rate: float
    flushes: float  # of all disks, per request; 0 on disks that do not count them
    shared: float  # the part of the requests that the committer committed


@contextlib.contextmanager
def started(
    root: Path, disks: Sequence[Path], variants: Sequence[Variant], options: argparse.Namespace
) -> Iterator[dict[Variant, Workload]]:
    """A server for each variant, with its logs filled once unless they are to be fresh."""
    with contextlib.ExitStack() as stack:
        sides = {}
        for variant in variants:
            directories = [disk / f"{variant.release}-{variant.workers}" for disk in disks]
            for directory in directories:
                directory.mkdir()
            site = Site(replace(DISKS, workers=variant.workers), root, directories, program=program(root, variant))
            site = replace(site, settings={"metrics_token": METRICS_TOKEN})
            sides[variant] = Workload(stack.enter_context(servers.zapfs(site)), options.seconds)
        for side in sides.values():
            side.waiting = [other.server for other in sides.values() if other is not side]
            if not options.fresh:
                side.age()
        yield sides


def program(root: Path, variant: Variant) -> Sequence[str]:
    """The command line of a variant's release."""
    if variant.release == TODAY:
        return ZAPFS
    (root / variant.release).mkdir(exist_ok=True)
    return unpack(variant.release, root / variant.release)


def measure(side: Workload, step: str, disks: Sequence[Disk]) -> Figures:
    """One round of a step."""
    shared = shared_writes(side.server.admin_url)
    flushes = sum(disk.syncs for disk in disks)
    score = STEPS[step](side)
    flushes = sum(disk.syncs for disk in disks) - flushes
    shared = shared_writes(side.server.admin_url) - shared
    return Figures(score.rate, flushes / score.operations, shared / score.operations)


def table(
    sides: dict[Variant, Workload], steps: Sequence[str], disks: Sequence[Disk], options: argparse.Namespace
) -> Iterator[str]:
    """The lines, as they are measured."""
    yield HEAD
    for step in steps:
        rounds = [
            {variant: measure(side, step, disks) for variant, side in sides.items()} for _ in range(options.rounds)
        ]
        medians = {
            variant: Figures(*map(statistics.median, zip(*(found[variant] for found in rounds), strict=True)))
            for variant in sides
        }
        for variant, figures in medians.items():
            single = medians.get(variant._replace(workers=1))
            baseline = medians.get(variant._replace(release=options.commit))
            cells = (
                f"{figures.rate:,.0f}",
                f"{figures.rate / single.rate:.2f}" if single else "",
                f"{figures.rate / baseline.rate:.2f}" if baseline else "",
                f"{figures.flushes:.2f}" if disks else "",
                f"{figures.flushes / single.flushes:.2f}" if disks and single else "",
                f"{figures.shared:.0%}",
            )
            yield f"| {step} | {variant.release} | {variant.workers} | {' | '.join(cells)} |"


def slow_disks(root: Path, options: argparse.Namespace) -> Iterator[str]:
    """Flushes and rates by the number of workers."""
    counts = options.workers or (1, 8, 16)
    variants = [*(Variant(TODAY, workers) for workers in counts), Variant(options.commit, max(counts))]
    mounts = [root / f"slow-{number}" for number in range(DISKS.width)]
    with contextlib.ExitStack() as stack:
        disks = [stack.enter_context(simulated_disk(mount)) for mount in mounts]
        sides = stack.enter_context(started(root, mounts, variants, options))
        for disk in disks:
            disk.delay(SLOW_DISKS.flush_s)
        yield f"\nFour disks with flushes of {SLOW_DISKS.flush_s * 1000:g} ms:\n"
        yield from table(sides, [*STEPS], disks, options)


def fast_disks(root: Path, options: argparse.Namespace) -> Iterator[str]:
    """Where a committer could cost more than it saves."""
    counts = options.workers or (4,)
    variants = [Variant(release, workers) for workers in counts for release in (TODAY, options.commit)]
    with contextlib.ExitStack() as stack:
        mounts = [stack.enter_context(sandbox.loop_disk(root / f"fast-{number}")) for number in range(DISKS.width)]
        sides = stack.enter_context(started(root, mounts, variants, options))
        yield "\nFour loop devices on the disk of this machine:\n"
        yield from table(sides, [PUT, LONE_PUT], (), options)


def main() -> None:
    """Print the tables."""
    tables = {"slow": slow_disks, "fast": fast_disks}
    parser = argparse.ArgumentParser(prog="python -m tests.bench.cores", description=__doc__)
    parser.add_argument("--commit", default=LATEST, help="the baseline")
    parser.add_argument("--only", choices=[*tables], help="one kind of disks")
    parser.add_argument("--workers", type=int, action="append", help="can be repeated")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=float, default=1.0, help="of each measurement")
    parser.add_argument("--fresh", action="store_true", help="do not fill the logs first: quicker, with more flushes")
    options = parser.parse_args()
    root = sandbox.enter()
    print(f"{processor()}, load {load_average()}, baseline {options.commit}. 32 clients, or one for a lone PUT.")
    for name in [options.only] if options.only else tables:
        for line in tables[name](root, options):
            print(line, flush=True)


if __name__ == "__main__":
    main()
