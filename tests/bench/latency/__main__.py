"""Syncs, seeks and round trips per request, and latency with one slow disk or host: `python -m tests.bench.latency`.

ZapFS and MinIO run one after the other on simulated disks and a simulated network. Requires root, FUSE, TUN, and
MariaDB with Galera. Writes latency.md into build/.
"""

import argparse
import contextlib
import itertools
import shutil
import time
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from pathlib import Path

from app.core.limits import SLOW_DEVICE_SECONDS
from tests.bench import sandbox
from tests.bench.client import MIB
from tests.bench.crew import Score
from tests.bench.latency.disk import Disk, simulated_disk
from tests.bench.latency.network import Network, prepare_rules, simulated_network
from tests.bench.layouts import servers
from tests.bench.layouts.servers import DISKS, HOSTS, Deployment, Layout, Site
from tests.bench.layouts.workload import MEDIUM, SIZES, SMALL, Workload, evict
from tests.bench.machine import load_average, processor
from tests.support.server import ROOT

SYNC_S, ROUND_TRIP_S = 0.008, 0.001
LONG_ROUND_TRIP_S = 0.010  # for counting round trips in series
COSTED = (("PUT", SMALL), ("PUT", MEDIUM), ("PUT", MIB), ("GET", SMALL), ("GET", MEDIUM))
SERVERS = {"zapfs": servers.zapfs, "minio": servers.minio}
SLOW_CONNECTIONS = 3
COSTS_HEAD = (
    "| request | server | syncs | in series | seeks | round trips | in series | p50, ms |\n"
    "|---|---|---|---|---|---|---|---|"
)
SLOW_HEAD = "| slow {} | server | GET p50, ms | GET p99, ms | PUT p50, ms | PUT p99, ms |\n|---|---|---|---|---|---|"
METHOD = f"""Syncs take {SYNC_S * 1000:g} ms, and round trips between hosts {ROUND_TRIP_S * 1000:g} ms.
GET reads from the disk, in random order.
Counts are totals of all disks and hosts for one request of one client, less those of the idle server. *In series*: the
growth of the median latency with one delay alone, divided by that delay.
With a slow disk or host, {SLOW_CONNECTIONS} clients read or write objects of {SIZES[MEDIUM]}. A *database replica*
is a standby or a Galera member that is not the writer; MinIO has metadata on every drive."""


@dataclass(frozen=True, slots=True)
class Fault:
    """A simulated delay.

    `seconds` are added to one disk or host. `has_metadata`: to one with a standby or a member of the database.
    """

    seconds: float
    has_metadata: bool = False

    def __str__(self) -> str:
        if not self.seconds:
            return "none"
        return f"+{self.seconds * 1000:g} ms{', with a database replica' if self.has_metadata else ''}"


FAULTS = (Fault(0), Fault(0.03), Fault(0.2), Fault(0.03, has_metadata=True))


class Probe:
    """Measures one server. `network` is None on one machine."""

    def __init__(self, workload: Workload, disks: Sequence[Disk], network: Network | None, seconds: float) -> None:
        self._workload, self._disks, self._network, self._seconds = workload, disks, network, seconds
        self._server = workload.server
        self._forgotten_s = 0.0  # when the server no longer avoids the device of the last fault

    def _delay(self, sync_s: float, round_trip_s: float) -> None:
        for disk in self._disks:
            disk.delay(sync_s)
        if self._network:
            self._network.delay(round_trip_s)

    def _counts(self) -> tuple[float, ...]:
        trips = self._network.round_trips if self._network else 0
        return sum(disk.syncs for disk in self._disks), sum(disk.seeks for disk in self._disks), trips, time.monotonic()

    def _since(self, before: Sequence[float]) -> list[float]:
        return [now - then for now, then in zip(self._counts(), before, strict=True)]

    def _alone(self, method: str, size: int, seconds: float) -> tuple[Score, list[float]]:
        """Requests of one client, and the growth of the counts."""
        shot = self._workload.writes(size) if method == "PUT" else replace(self._workload.reads(size), once=True)
        if method == "GET":
            evict(self._server.directories)
        before = self._counts()
        score = self._workload.measured(replace(shot, connections=1, seconds=seconds))
        time.sleep(0.1)  # for the fragments beyond the quorum
        return score, self._since(before)

    def _p50_s(self, method: str, size: int, sync_s: float, round_trip_s: float) -> float:
        self._delay(sync_s, round_trip_s)
        return self._alone(method, size, self._seconds / 4)[0].p50_s

    def costs(self) -> Iterator[str]:
        """A line for each of COSTED."""
        evict(self._server.directories)
        before = self._counts()
        time.sleep(self._seconds)
        *idle, idle_s = self._since(before)
        for method, size in COSTED:
            self._delay(SYNC_S, ROUND_TRIP_S)
            score, (*counts, seconds) = self._alone(method, size, self._seconds / 2)
            syncs, seeks, trips = (
                f"{max(0, count - unasked * seconds / idle_s) / score.operations:.1f}"
                for count, unasked in zip(counts, idle, strict=True)
            )
            serial_syncs = serial_trips = ""
            plain_s = self._p50_s(method, size, 0, 0) if method == "PUT" or self._network else 0
            if method == "PUT":
                serial_syncs = f"{(self._p50_s(method, size, SYNC_S, 0) - plain_s) / SYNC_S:.1f}"
            if self._network:
                serial_trips = f"{(self._p50_s(method, size, 0, LONG_ROUND_TRIP_S) - plain_s) / LONG_ROUND_TRIP_S:.1f}"
            cells = (syncs, serial_syncs, seeks, trips if self._network else "", serial_trips)
            yield f"| {method} {SIZES[size]} | {self._server.name} | {' | '.join(cells)} | {score.p50_s * 1000:.1f} |"

    def _slow_down(self, fault: Fault) -> None:
        self._delay(SYNC_S, ROUND_TRIP_S)
        server = self._server
        without = [number for number in range(len(self._disks)) if number not in server.metadata_hosts]
        number = server.metadata_hosts[-1] if fault.has_metadata or not without else without[-1]
        if self._network:
            self._network.delay(ROUND_TRIP_S, fault.seconds, server.host_ports[number])
        else:
            self._disks[number].delay(SYNC_S, fault.seconds)

    def with_fault(self, fault: Fault) -> str:
        """The line of a fault. The reads begin with it, so they include those by which a server notices it."""
        workload = self._workload
        reads = replace(workload.reads(MEDIUM), connections=SLOW_CONNECTIONS, once=True, seconds=self._seconds)
        writes = replace(workload.writes(MEDIUM), connections=SLOW_CONNECTIONS, seconds=self._seconds)
        self._delay(0, 0)
        evict(self._server.directories)
        time.sleep(max(0.0, self._forgotten_s - time.monotonic()))
        self._slow_down(fault)
        scores = [workload.measured(reads)]
        if fault.seconds:
            self._forgotten_s = time.monotonic() + SLOW_DEVICE_SECONDS
        scores.append(workload.measured(writes))
        self._delay(0, 0)
        cells = (f"{seconds * 1000:.1f}" for score in scores for seconds in (score.p50_s, score.p99_s))
        return f"| {fault} | {self._server.name} | {' | '.join(cells)} |"


def measure(server: Deployment, disks: Sequence[Disk], options: argparse.Namespace) -> tuple[list[str], list[str]]:
    """The lines of both tables."""
    workload = Workload(server, options.seconds)
    for size in (SMALL, MEDIUM):
        workload.verified(workload.reads(size))
    with contextlib.ExitStack() as stack:
        ports = [port for host in server.host_ports for port in host]
        network = stack.enter_context(simulated_network(server.address, ports)) if ports else None
        probe = Probe(workload, disks, network, options.seconds)
        costs = list(probe.costs()) if options.only != "slow" else []
        return costs, [probe.with_fault(fault) for fault in FAULTS] if options.only != "costs" else []


def section(layout: Layout, root: Path, options: argparse.Namespace) -> str:
    """The tables of a layout."""
    lines, found = [f"\n## {layout.title.capitalize()}\n"], []
    mounts = [root / f"disk-{number}" for number in range(layout.width)]
    root.mkdir()
    with contextlib.ExitStack() as stack:
        stack.callback(shutil.rmtree, root, ignore_errors=True)
        disks = [stack.enter_context(simulated_disk(mount)) for mount in mounts]
        for name in options.server or SERVERS:
            with SERVERS[name](Site(layout, root, mounts)) as server:
                lines.append(f"- {server.name}: {server.description}.")
                found.append(measure(server, disks, options))
    heads = (COSTS_HEAD, SLOW_HEAD.format("host" if layout.is_cluster else "disk"))
    for head, tables in zip(heads, zip(*found, strict=True), strict=True):
        if any(tables):
            lines += ["", head, *itertools.chain.from_iterable(zip(*tables, strict=True))]
    return "\n".join(lines)


def main() -> None:
    """Print the tables, and write them."""
    layouts = {layout.name: layout for layout in (DISKS, HOSTS)}
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--layout", action="append", choices=[*layouts], help="can be repeated")
    parser.add_argument("--server", action="append", choices=[*SERVERS], help="can be repeated")
    parser.add_argument("--only", choices=("costs", "slow"), help="one of the two tables")
    parser.add_argument("--seconds", type=float, default=2.0, help="of each measurement with a slow disk or host")
    options = parser.parse_args()
    servers.minio_program()
    root = sandbox.enter()
    prepare_rules()
    parts = [f"{processor()}, load {load_average()}.\n{METHOD}"]
    print(parts[0], flush=True)
    for name in dict.fromkeys(options.layout or layouts):
        parts.append(section(layouts[name], root / name, options))
        print(parts[-1], flush=True)
    (ROOT / "build").mkdir(exist_ok=True)
    (ROOT / "build/latency.md").write_text("\n".join([*parts, ""]))


if __name__ == "__main__":
    main()
