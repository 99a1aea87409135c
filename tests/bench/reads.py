"""Cold and warm GETs of this tree and of earlier releases, in turn: `python -m tests.bench.reads`.

Requires root, and MariaDB with Galera. Servers that wait for their turn are stopped. Clusters are not, because they
would then spend their turn on recovering from missed heartbeats. Their file hosts share the machine's disk.
"""

import argparse
import contextlib
import shutil
import statistics
from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path

from tests.bench import sandbox
from tests.bench.client import MIB
from tests.bench.crew import Score
from tests.bench.layouts import servers
from tests.bench.layouts.servers import DISKS, HOSTS, LAYOUTS, ONE_DISK, Layout, Site
from tests.bench.layouts.workload import LARGE, SIZES, Workload
from tests.bench.machine import load_average, processor
from tests.chaos.upgrade.releases import COMMITS, unpack

COLD_ROUNDS = 2  # for each warm round, because a cold round is short


@contextlib.contextmanager
def deployed(layout: Layout, root: Path, releases: Sequence[str], seconds: float) -> Iterator[dict[str, Workload]]:
    """This tree and the releases, on the same new disks."""
    with contextlib.ExitStack() as stack:
        root.mkdir()
        stack.callback(shutil.rmtree, root, ignore_errors=True)
        disks = [root / f"disk-{number}" for number in range(layout.width)]
        for disk in disks:
            if layout == DISKS:
                stack.enter_context(sandbox.loop_disk(disk))
            else:
                disk.mkdir()
        sides = {}
        for name in ("tree", *releases):
            site = Site(layout, root / name, [disk / name for disk in disks])
            for directory in (site.root, *site.disks):
                directory.mkdir()
            if name in releases:
                site = replace(site, program=unpack(COMMITS.get(name, name), site.root / "program"))
            sides[name] = Workload(stack.enter_context(servers.zapfs(site)), seconds)
        if not layout.is_cluster:
            for side in sides.values():
                side.waiting = [other.server for other in sides.values() if other is not side]
        yield sides


def disk_bytes(side: Workload) -> int:
    """The bytes that the processes of a server have requested from disks."""
    total = 0
    for pid in side.server.pids():
        with contextlib.suppress(OSError):  # the process has ended
            total += int(Path(f"/proc/{pid}/io").read_text().partition("\nread_bytes:")[2].split()[0])
    return total


def compare(title: str, size: int, sides: dict[str, Workload], run: Callable[[Workload], Score], rounds: int) -> None:
    """Print the medians of each side. The ratio is the median of the ratios within each round."""
    scores: dict[str, list[Score]] = {name: [] for name in sides}
    read = dict.fromkeys(sides, 0)
    for turn in range(rounds):
        for name in list(sides)[:: -1 if turn % 2 else 1]:
            before = disk_bytes(sides[name])
            scores[name].append(run(sides[name]))
            read[name] += disk_bytes(sides[name]) - before
    for name, found in scores.items():
        rate = statistics.median(score.rate for score in found)
        cpu_ms = statistics.median(score.cpu_us for score in found) / 1000
        ratio = statistics.median(ours.rate / theirs.rate for ours, theirs in zip(scores["tree"], found, strict=True))
        per_byte = read[name] / size / sum(score.operations for score in found)
        print(f"| {title} | {name} | {rate:,.1f} | {cpu_ms:.2f} | {per_byte:.2f} | {ratio:.2f} |", flush=True)


def get_warm(side: Workload, size: int) -> Score:
    """A worker verifies cached data again after 10 s. A short round that included this would be up to twice as slow."""
    side.measured(replace(side.reads(size), seconds=0.5))
    return side.get(size)


def measure(layout: Layout, sides: dict[str, Workload], rounds: int) -> None:
    """Print the rows of one layout."""
    for size in (MIB, LARGE):
        for side in sides.values():
            side.verified(side.reads(size))
        compare(f"{layout.title}, warm {SIZES[size]}", size, sides, partial(get_warm, size=size), rounds)
    compare(f"{layout.title}, cold 64 MiB", LARGE, sides, partial(Workload.get_cold, size=LARGE), COLD_ROUNDS * rounds)


def main() -> None:
    """Print a table."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--layout", action="append", choices=[ONE_DISK.name, DISKS.name, HOSTS.name])
    parser.add_argument("--release", action="append", help="or a commit; by default 0.4.0, and on one machine 0.3.0")
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--seconds", type=float, default=1.0, help="of each warm round")
    options = parser.parse_args()
    root = sandbox.enter()
    print(f"{processor()}, load {load_average()}.\n")
    print("| GET | server | per second | CPU, ms | disk bytes per byte | rate of the tree, relative |")
    print("|---|---|---|---|---|---|")
    for name in dict.fromkeys(options.layout or (DISKS.name, HOSTS.name)):
        layout = LAYOUTS[name]
        releases = ["0.4.0"] if layout.is_cluster else ["0.4.0", "0.3.0"]  # three clusters overload two cores
        with deployed(layout, root / name, options.release or releases, options.seconds) as sides:
            measure(layout, sides, options.rounds)


if __name__ == "__main__":
    main()
