"""The turns of one side. A turn is a fixed number of requests, which all clients begin at once on a store at rest."""

import itertools
import os
from collections import defaultdict
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import replace

from tests.bench.client import Body
from tests.bench.crew import Shot, lanes_of, measure, measure_together, processes_for
from tests.bench.layouts.limited.hardware import Busy
from tests.bench.layouts.limited.plan import Row, Traffic
from tests.bench.layouts.limited.report import Turn
from tests.bench.layouts.limited.stores import Side
from tests.bench.layouts.workload import accepted, evict, md5_of
from tests.bench.machine import deprioritized
from tests.bench.overload.stores import S3_PORT

TURN_SECONDS_MAX = 600.0


class Turns:
    """Every GET is compared with what was stored. A wrong response raises RuntimeError."""

    def __init__(self, side: Side, others: Sequence[Side]) -> None:
        self.side = side
        self._waiting = [other for other in others if other.store is not side.store]
        self._bucket = f"/bench-{side.profile.data}-{side.profile.parity}"
        self._clients = side.store.clients()
        self._serial = itertools.count()
        self._stored: defaultdict[int, dict[str, str]] = defaultdict(dict)  # by size: the digest of each target
        self._warmed_up: set[tuple[str, int]] = set()
        accepted(self._clients[0].call("PUT", self._bucket))
        side.store.wait_for(lambda: all(one.call("HEAD", self._bucket).status == 200 for one in self._clients))

    def prepare(self, row: Row) -> None:
        """Store the objects of a row. Then send one request through each machine, so that the store has seen the
        limited speed before the first turn."""
        if row.method == "GET":
            self._store(row)
        if (row.method, row.size) not in self._warmed_up:
            self._warmed_up.add((row.method, row.size))
            self.take(replace(row, clients=len(self._clients), requests=1))

    def take(self, row: Row) -> Turn:
        """The counts include the work that follows the last response. The rate and the busy shares do not."""
        hardware, shot, busy = self.side.hardware, self._shot(row), []
        if row.is_cold:
            evict([disk for machine in hardware.machines for disk in machine.disks])
        waiting = [pid for other in self._waiting for pid in other.pids()]
        before = hardware.traffic()
        with deprioritized(waiting), hardware.limited(hardware.layout.slowdown(row)):
            (score,) = measure_together([shot], self.side.pids(), during=self._metered(busy))
            hardware.rest()
        os.sync()
        size = score.operations * row.size
        per_byte = Traffic(*((now - then) / size for now, then in zip(hardware.traffic(), before, strict=True)))
        return Turn(size / score.seconds, per_byte, busy[0], score.cpu_s / score.operations)

    @contextmanager
    def _metered(self, found: list[Busy]) -> Iterator[None]:
        hardware = self.side.hardware
        before = hardware.meters()
        yield
        found.append(hardware.meters().since(before, hardware.layout.link_bytes_per_s))

    def _shot(self, row: Row) -> Shot:
        """Each turn begins with the next machine, and with the next objects."""
        number, hosts = next(self._serial), [client.host for client in self._clients]
        first = number % len(hosts)
        shot = Shot(S3_PORT, row.method, row.clients, TURN_SECONDS_MAX, hosts=hosts[first:] + hosts[:first])
        shot = replace(shot, signer=self._clients[0].signer)
        if row.method == "PUT":
            names = [len(lanes_of(row.clients, who)) * row.requests for who in range(processes_for(row.clients))]
            shot = replace(shot, prefix=f"{self._bucket}/put/{number}", names_each=names, headers=self.side.headers)
            return replace(shot, body_bytes=row.size, crc32=True)
        digests, count = self._stored[row.size], row.clients * row.requests
        shuffled = sorted(digests, key=digests.__getitem__)
        targets = [shuffled[at % len(shuffled)] for at in range(number * count, (number + 1) * count)]
        shot = replace(shot, targets=targets, digests=[digests[target] for target in targets])
        return replace(shot, answer_bytes=row.size, once=True, checks_all=True)

    def _store(self, row: Row) -> None:
        """Without limits. A cold turn reads no object twice."""
        stored, count = self._stored[row.size], max(row.stored, row.clients * row.requests * row.is_cold)
        with ThreadPoolExecutor(len(self._clients)) as pool:
            stored.update(list(pool.map(lambda number: self._put(row.size, number), range(len(stored), count))))
        if not row.is_cold:
            everything = self._shot(replace(row, clients=1, requests=len(stored)))
            for client in self._clients * 2:  # the second read fills the page cache
                measure(replace(everything, hosts=[client.host]), ())
        self.side.hardware.rest()

    def _put(self, size: int, number: int) -> tuple[str, str]:
        target = f"{self._bucket}/get/{size}/{number}"
        body = Body(size, hash(target))
        with (client := self._clients[number % len(self._clients)]).connect(TURN_SECONDS_MAX) as connection:
            accepted(client.on(connection, "PUT", target, bytes(body.view), self.side.headers))
        return target, md5_of(body.view)
