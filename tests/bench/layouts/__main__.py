"""ZapFS and MinIO in turn, on one disk, on four disks, on three nodes and on six hosts.

    python -m tests.bench.layouts

Requires root, FUSE, and MariaDB with Galera. Writes layouts.md and layouts.svg into build/.

The layouts that are limited by disks or links run only on request, and also require tc and iptables:

    python -m tests.bench.layouts --goals --rounds 5
    python -m tests.bench.layouts --layout link-limit --only "PUT 32 MiB" --profile 3 --alone --rounds 1
"""

import argparse
import contextlib
import itertools
import shutil
import sys
from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path

from tests.bench import sandbox
from tests.bench.client import MIB
from tests.bench.latency.disk import simulated_disk
from tests.bench.layouts import report, servers
from tests.bench.layouts.limited.comparison import compare
from tests.bench.layouts.limited.plan import CODED, COPIES, LIMITED, Profile
from tests.bench.layouts.limited.stores import GARAGE, MINIO, STORAGE_CLASSES, garage_program
from tests.bench.layouts.servers import DISKS, LAYOUTS, Deployment, Layout, Site
from tests.bench.layouts.workload import ROWS, Row, Workload
from tests.bench.machine import load_average, processor, proportional_bytes
from tests.bench.turns import Found, take_turns
from tests.support.certificates import Authority
from tests.support.server import ROOT

Start = Callable[[Site], contextlib.AbstractContextManager[Deployment]]


@contextlib.contextmanager
def deployed(
    layout: Layout, root: Path, options: argparse.Namespace, starts: Sequence[Start], *, tls: bool
) -> Iterator[list[Workload]]:
    """These servers on the same new disks."""
    with contextlib.ExitStack() as stack:
        root.mkdir()
        stack.callback(shutil.rmtree, root, ignore_errors=True)
        disks, simulated = [root / f"disk-{number}" for number in range(layout.width)], []
        for disk in disks:
            if layout.flush_s:
                simulated.append(stack.enter_context(simulated_disk(disk)))
            elif layout.name == DISKS.name:
                stack.enter_context(sandbox.loop_disk(disk))
            else:
                disk.mkdir()
        site = Site(layout, root, disks, Authority(root) if tls else None, options.databases, options.minio_entries)
        site = replace(site, minio_drives=options.minio_drives if layout.is_installed else 1)
        sides = [Workload(stack.enter_context(start(site)), options.seconds) for start in starts]
        for side in sides:
            if side.server.name != "MinIO":  # which has no log
                side.age()
            side.waiting = [each.server for each in sides if each is not side and not options.keep_running]
        for each in simulated:
            each.delay(layout.flush_s)
        yield sides


def description(server: Deployment) -> str:
    clients = f" Clients connect to {len(server.ports)} of its nodes." if server.site.layout.is_cluster else ""
    return f"- {server.name}: {server.description}.{clients}"


class Comparison:
    """Measures the rows of one layout, and passes each line of its section to `say`."""

    def __init__(self, layout: Layout, options: argparse.Namespace, say: Callable[[str], None]) -> None:
        self._layout, self._options, self._say = layout, options, say
        self.results: list[report.Result] = []
        self._memory: dict[str, int] = {}
        self._found: dict[str, list[Found]] = {}

    def run(self, root: Path, rows: Sequence[Row]) -> None:
        """Rows with TLS get servers of their own."""
        self._say(f"\n## {self._layout.title.capitalize()}\n")
        for (tls, group), starts in itertools.product(_by_tls(rows), self._sessions()):
            with deployed(self._layout, root, self._options, starts, tls=tls) as sides:
                for side in sides:
                    if side.server.name not in self._memory:
                        self._say(description(side.server))
                self._measure(sides, group)
        self._say("\n" + report.HEAD.replace("MinIO", self._options.baseline or "MinIO"))
        for row in rows:
            ours, *theirs = self._found[row.name]
            goal = None if self._options.baseline else (row.goals or {}).get(self._layout.name)
            self.results.append(report.Result(row.name, ours, theirs[0] if theirs else None, goal))
            self._say(report.table_line(self.results[-1]))
        if self._layout.is_cluster:
            self._say("\n".join(report.cost_table(self.results, self._options.baseline or "MinIO")))
        sizes = ", ".join(f"{name} {size / MIB:,.0f} MiB" for name, size in self._memory.items())
        self._say(f"\nLargest total PSS after a row: {sizes}.")

    def _sessions(self) -> list[list[Start]]:
        """The servers that run at the same time. Two clusters of six hosts would be too many for two cores."""
        options = self._options
        other = partial(servers.baseline, source=options.baseline) if options.baseline else servers.minio
        starts: list[Start] = [servers.zapfs] if options.alone else [servers.zapfs, other]
        is_large = self._layout.is_cluster and not self._layout.is_installed
        return [[each] for each in starts] if is_large and not options.keep_running else [starts]

    def _measure(self, sides: Sequence[Workload], rows: Sequence[Row]) -> None:
        down = [row for row in rows if row.down]
        for row in rows:
            if down and row is down[0]:
                for side in sides:
                    for later in down:
                        side.reads(later.down)
                    side.lose_one()
            found = take_turns([partial(row.run, side) for side in sides], self._options.rounds)
            self._found.setdefault(row.name, []).extend(found)
            print(row.name, *(f"{one.rate:,.1f}/s" for one in found), file=sys.stderr)
            for server in (side.server for side in sides):
                self._memory[server.name] = max(self._memory.get(server.name, 0), proportional_bytes(server.pids()))


def _by_tls(rows: Sequence[Row]) -> list[tuple[bool, list[Row]]]:
    return [(tls, list(group)) for tls, group in itertools.groupby(rows, lambda row: row.tls)]


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    rows = dict.fromkeys(row.name for each in (ROWS, *(layout.rows for layout in LIMITED.values())) for row in each)
    parser.add_argument("--layout", action="append", choices=[*LAYOUTS, *LIMITED], help="can be repeated")
    parser.add_argument(
        "--only", action="append", choices=[*rows], metavar="ROW", help=f"can be repeated: {'; '.join(rows)}"
    )
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=float, default=2.0, help="of each round")
    parser.add_argument("--databases", type=int, default=3, choices=(3, 5), help="Galera members")
    parser.add_argument("--minio-entries", type=int, default=1, choices=range(1, 7), help="nodes that get requests")
    parser.add_argument("--minio-drives", type=int, default=2, choices=(1, 2), help="of each of three nodes")
    parser.add_argument("--alone", action="store_true", help="without MinIO and Garage, for profiles and counts")
    parser.add_argument(
        "--baseline", metavar="COMMIT|CHECKOUT", help="another ZapFS, instead of MinIO; in limited layouts, beside it"
    )
    parser.add_argument("--workers", type=int, help="of ZapFS on one machine")
    parser.add_argument("--keep-running", action="store_true", help="do not stop the side that waits for its turn")
    limited = parser.add_argument_group("limited layouts")
    limited.add_argument(
        "--goals", action="store_true", help="only the rows that have goals, by default without Garage"
    )
    limited.add_argument("--profile", action="append", type=Profile.parse, help="of a cluster; default: 3 and 5+4")
    limited.add_argument("--peer", action="append", choices=(MINIO, GARAGE), help="default: both")
    limited.add_argument("--requests", type=int, help="of each client in a turn, instead of the row's number")
    options = parser.parse_args()
    default_layouts = [name for name, layout in LIMITED.items() if layout.machines > 1] if options.goals else LAYOUTS
    options.layout = list(dict.fromkeys(options.layout or default_layouts))
    options.profile = list(dict.fromkeys(options.profile or (COPIES, CODED)))
    options.peer = [] if options.alone else options.peer or ([MINIO] if options.goals else [MINIO, GARAGE])
    if len(set(options.profile) - {COPIES}) > len(STORAGE_CLASSES):
        parser.error(f"there are storage classes for only {len(STORAGE_CLASSES)} profiles besides three copies")
    return options


def compare_unlimited(layouts: Sequence[Layout], root: Path, options: argparse.Namespace) -> None:
    """Print the tables, and write them and the chart."""
    lines: list[str] = []

    def say(line: str) -> None:
        lines.append(line)
        print(line, flush=True)

    say(f"{processor()}, load {load_average()}. Medians of {options.rounds} rounds of {options.seconds:g} s.")
    say("CPU is the time of all processes of a side per request, including the database and idle work.")
    say(f"The side that waits for its turn {'keeps running' if options.keep_running else 'is stopped or yields'}.")
    results = {}
    for layout in layouts:
        rows = [row for row in ROWS if row.name in (options.only or [row.name]) and row.applies_to(layout)]
        if rows:
            comparison = Comparison(replace(layout, workers=options.workers or layout.workers), options, say)
            comparison.run(root / layout.name, rows)
            results[layout.title] = comparison.results
    if not (options.alone or options.baseline):
        say("\n".join(["\n## Summary\n", *report.summary(results)]))
        (ROOT / "build").mkdir(exist_ok=True)
        (ROOT / "build/layouts.md").write_text("\n".join([*lines, ""]))
        (ROOT / "build/layouts.svg").write_text(
            report.chart(
                {title: rows for title, rows in results.items() if title != servers.SLOW_DISKS.title} or results
            )
        )


def main() -> None:
    """Run the selected layouts."""
    options = parse_options()
    limited = [LIMITED[name] for name in options.layout if name in LIMITED]
    servers.minio_program()
    if limited and GARAGE in options.peer:
        garage_program()
    root = sandbox.enter()
    if unlimited := [LAYOUTS[name] for name in options.layout if name in LAYOUTS]:
        compare_unlimited(unlimited, root, options)
    if limited:
        print(f"{processor()}, load {load_average()}. Medians of {options.rounds} rounds.")
    for layout in limited:
        for line in compare(layout, root / layout.name, options):
            print(line, flush=True)


if __name__ == "__main__":
    main()
