"""The machines of a store: network namespaces with simulated hard disks, their limits and their counters.

Each store has machines of its own, so that the background work of one is not counted for another. Runs only inside
`tests.bench.sandbox`.
"""

import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple

from tests.bench.latency.disk import simulated_disk
from tests.bench.latency.hard_disk import HardDisk
from tests.bench.layouts.limited.plan import DISKS_EACH, Limited, Traffic
from tests.bench.machine import busy_core_seconds
from tests.bench.overload.stores import CLIENT_ADDRESS, Machine, use_cubic
from tests.bench.sandbox import call
from tests.support.cluster.routed_links import RoutedLinks

QUEUE_S = 0.02
HEADER_BYTES = 52  # IPv4, and TCP with timestamps
QUIET_S = 0.4  # longer than TCP waits before its first retransmission
QUIET_BYTES_PER_S = 400_000  # of all disks and links; heartbeats and probes take less
REST_SECONDS_MAX = 60.0


class _OffloadedLinks(RoutedLinks):
    """Links without a limit have no queue. Splitting their packets would only take CPU time."""

    def plug(self, cable: str, address: str, inside: Sequence[str]) -> None:
        super().plug(cable, address, inside)
        for prefix, device in ((self._router, cable), (inside, "eth0")):
            call(*prefix, "ip", "link", "set", device, "gso_max_segs", "65535")


class _JumboLinks(RoutedLinks):
    """With packets of 1,500 bytes, the queues of three full links would take both cores."""

    def plug(self, cable: str, address: str, inside: Sequence[str]) -> None:
        super().plug(cable, address, inside)
        for prefix, device in ((self._router, cable), (inside, "eth0")):
            call(*prefix, "ip", "link", "set", device, "mtu", "9000")


class Busy(NamedTuple):
    """Shares of the time: the average of the disks, the busiest direction of any link, and the average of the cores."""

    disks: float
    link: float
    cores: float


class Meters(NamedTuple):
    """Totals at the time `at_s`. `link_bytes`: for each direction of each link, with headers."""

    at_s: float
    disk_s: float
    link_bytes: Sequence[int]
    core_s: float

    def since(self, before: "Meters", link_bytes_per_s: int) -> Busy:
        """A link without a rate is never busy."""
        seconds = self.at_s - before.at_s
        most = max(now - then for now, then in zip(self.link_bytes, before.link_bytes, strict=True))
        link_s = most / link_bytes_per_s if link_bytes_per_s else 0.0
        return Busy((self.disk_s - before.disk_s) / seconds, link_s / seconds, (self.core_s - before.core_s) / seconds)


@dataclass(slots=True)
class Hardware:
    """Nothing is limited outside `limited`."""

    layout: Limited
    links: RoutedLinks
    machines: Sequence[Machine]
    disks: Sequence[HardDisk]

    @contextmanager
    def limited(self, slowdown: int) -> Iterator[None]:
        """With the layout's links, and with disks that are so many times slower than real ones."""
        rate = self.layout.link_bytes_per_s
        with ExitStack() as stack:
            for disk in self.disks:
                disk.slow_down(slowdown)
                stack.callback(disk.slow_down, 0)
            for machine in self.machines if rate else ():
                self.links.limit(machine.address, f"{rate * 8}bit", int(rate * QUEUE_S))
                stack.callback(self.links.limit, machine.address, "10gbit", 64 << 20)
            yield

    def traffic(self) -> Traffic:
        """The totals until now. Bytes between machines are the TCP payload that arrived, so neither headers nor dropped
        packets count, but abandoned requests do."""
        rules = (call(*one.inside, "iptables", "-nvxL", "INPUT", "1").split() for one in self.machines)
        sent = sum(int(size) - int(packets) * HEADER_BYTES for packets, size, *_ in rules)
        return Traffic(sum(one.bytes_read for one in self.disks), sum(one.bytes_written for one in self.disks), sent)

    def meters(self) -> Meters:
        disk_s = sum(disk.busy_s for disk in self.disks) / len(self.disks)
        return Meters(time.monotonic(), disk_s, self._link_bytes(), busy_core_seconds())

    def rest(self) -> None:
        """Wait for the work that follows the responses, such as the copies beyond a quorum. Raises RuntimeError."""
        deadline, moved = time.monotonic() + REST_SECONDS_MAX, self._bytes_moved()
        while time.monotonic() < deadline:
            time.sleep(QUIET_S)
            before, moved = moved, self._bytes_moved()
            if moved - before < QUIET_BYTES_PER_S * QUIET_S:
                return
        raise RuntimeError(f"the disks or links are still busy {REST_SECONDS_MAX:g} s after the last response")

    def _bytes_moved(self) -> float:
        return sum(disk.bytes_read + disk.bytes_written for disk in self.disks) + sum(self._link_bytes()) / 2

    def _link_bytes(self) -> list[int]:
        tables = (Path(f"/proc/{one.process.pid}/net/dev").read_text() for one in self.machines if one.process)
        return [int(table.partition("eth0:")[2].split()[column]) for table in tables for column in (0, 8)]


@contextmanager
def hardware(layout: Limited, root: Path, stores: int) -> Iterator[list[Hardware]]:
    """The machines of so many stores, and a link without a limit for the clients, which are in this namespace."""
    with ExitStack() as stack:
        links = stack.enter_context(closing(_JumboLinks() if layout.link_bytes_per_s else _OffloadedLinks()))
        links.add_caller(CLIENT_ADDRESS)
        stack.callback(call, "ip", "link", "delete", "eth0")
        use_cubic(())
        numbers = (range(10 * store + 11, 10 * store + 11 + layout.machines) for store in range(stores))
        yield [stack.enter_context(_machines(layout, links, root, each)) for each in numbers]


@contextmanager
def _machines(layout: Limited, links: RoutedLinks, root: Path, numbers: range) -> Iterator[Hardware]:
    machines, disks = [], []
    with ExitStack() as stack:
        for number in numbers:
            directory, address = root / f"machine{number}", f"{CLIENT_ADDRESS.rpartition('.')[0]}.{number}"
            directory.mkdir(parents=True)
            mounts = [directory / f"disk{disk}" for disk in range(DISKS_EACH)]
            disks += [stack.enter_context(simulated_disk(mount, HardDisk)) for mount in mounts]
            machine = Machine(address, links.add_machine(address), directory, mounts)
            machines.append(machine)
            stack.callback(machine.kill)
            use_cubic(machine.inside)
            call(*machine.inside, "iptables", "-A", "INPUT", "-i", "eth0", "!", "-s", CLIENT_ADDRESS)  # only counts
        yield Hardware(layout, links, machines, disks)
