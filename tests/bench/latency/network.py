"""A network that counts round trips and delays packets, between ports of the sandbox's own addresses.

Routing rules send the packets of these ports to a TUN device, and a process returns them later. It needs no netem.
"""

import contextlib
import fcntl
import heapq
import itertools
import os
import select
import struct
import time
from collections.abc import Collection, Iterator
from functools import partial
from pathlib import Path

from tests.bench.latency.gauges import in_background, shared_numbers
from tests.bench.sandbox import call

DEVICE = "delay0"
TUNSETIFF, TUN_WITHOUT_PREFIX = 0x400454CA, 0x1001
ROUND_TRIPS, ROUND_TRIP_S = range(2)


class Network:
    """A round trip is data from a listening port that follows data to it on the same connection."""

    def __init__(self, ports: Collection[int]) -> None:
        self._ports = {port: at for at, port in enumerate(ports)}
        self._numbers = shared_numbers(2)
        self._slow_s = shared_numbers(len(ports))
        self._asked: set[tuple[int, int]] = set()
        self._due: dict[tuple[int, int], float] = {}

    @property
    def round_trips(self) -> float:
        return self._numbers[ROUND_TRIPS]

    def delay(self, round_trip_s: float, slow_s: float = 0.0, slow_ports: Collection[int] = ()) -> None:
        """Set the simulated network delays. `slow_s` is added to the round trips of `slow_ports`."""
        self._numbers[ROUND_TRIP_S] = round_trip_s
        for port, at in self._ports.items():
            self._slow_s[at] = slow_s if port in slow_ports else 0.0

    def admit(self, packet: bytes, now_s: float) -> float:
        """Count an IPv4 TCP packet, and return when it arrives. It never overtakes one of its connection."""
        numbers, tcp = self._numbers, (packet[0] & 15) * 4
        source, target = struct.unpack_from("!HH", packet, tcp)
        if len(packet) > tcp + (packet[tcp + 12] >> 4) * 4:
            if target in self._ports:
                self._asked.add((source, target))
            elif (target, source) in self._asked:
                self._asked.remove((target, source))
                numbers[ROUND_TRIPS] += 1
        slow_s = self._slow_s[self._ports[target if target in self._ports else source]]
        due_s = now_s + (numbers[ROUND_TRIP_S] + slow_s) / 2
        due_s = self._due[source, target] = max(due_s, self._due.get((source, target), 0.0))
        return due_s

    def serve(self, tun: int) -> None:
        """Return each packet when it is due."""
        waiting: list[tuple[float, int, bytes]] = []
        order = itertools.count()
        while True:
            seconds = max(0.0, waiting[0][0] - time.monotonic()) if waiting else None
            if select.select([tun], [], [], seconds)[0]:  # noqa: TID251 -- poll rounds up to milliseconds
                packet = os.read(tun, 65_536)
                if packet[0] >> 4 == 4:
                    heapq.heappush(waiting, (self.admit(packet, time.monotonic()), next(order), packet))
            while waiting and waiting[0][0] <= time.monotonic():
                os.write(tun, heapq.heappop(waiting)[2])


def prepare_rules() -> None:
    """Let rules come before the table of local addresses. Once, inside the sandbox."""
    call("ip", "rule", "add", "priority", "100", "lookup", "local")
    call("ip", "rule", "delete", "priority", "0")


@contextlib.contextmanager
def simulated_network(address: str, ports: Collection[int]) -> Iterator[Network]:
    """For the connections to these ports of an address, including those that are open."""
    network = Network(ports)
    with open("/dev/net/tun", "r+b", buffering=0) as tun:
        fcntl.ioctl(tun, TUNSETIFF, struct.pack("16sH22x", DEVICE.encode(), TUN_WITHOUT_PREFIX))
        for name, value in {"accept_local": "1", "route_localnet": "1", "rp_filter": "0"}.items():
            Path("/proc/sys/net/ipv4/conf", DEVICE, name).write_text(value)
        call("ip", "link", "set", DEVICE, "mtu", "65535", "txqueuelen", "10000", "up")
        call("ip", "route", "add", address, "dev", DEVICE, "src", address, "table", "7")
        rules = [
            ("priority", "10", "iif", "lo", "ipproto", "tcp", end, str(port), "lookup", "7")
            for port in ports
            for end in ("sport", "dport")
        ]
        with in_background(partial(network.serve, tun.fileno())):
            for rule in rules:
                call("ip", "rule", "add", *rule)
            yield network
            for rule in rules:
                call("ip", "rule", "delete", *rule)
