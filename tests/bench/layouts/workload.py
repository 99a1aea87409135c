"""The requests of each row, for any server. Every response is checked; a wrong one raises RuntimeError."""

import hashlib
import itertools
import os
import re
import time
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, suppress
from dataclasses import dataclass, replace
from pathlib import Path

from tests.bench.client import MIB, Body, Tally
from tests.bench.crew import Score, Shot, measure, names_of, processes_for, score_of
from tests.bench.layouts.costs import bytes_between, costs_of
from tests.bench.layouts.servers import Deployment, Layout
from tests.bench.machine import cpu_seconds, deprioritized, stopped
from tests.support.wire.connection import Answer

KIB = 1024
SMALL, MEDIUM, LARGE = 4 * KIB, 100 * KIB, 64 * MIB
SIZES = {SMALL: "4 KiB", MEDIUM: "100 KiB", MIB: "1 MiB", LARGE: "64 MiB"}
CONNECTIONS = {SMALL: 32, MEDIUM: 16, MIB: 8, LARGE: 4}
STORED = {SMALL: 128, MEDIUM: 256, MIB: 64, LARGE: 4}
RANGE_BYTES = 64 * KIB
RANGES = 64  # of each large object
PART_BYTES, PARTS = 8 * MIB, 8
MIXED_METHODS = ("GET", "PUT", "GET", "HEAD", "GET", "PUT", "GET", "HEAD", "DELETE")
AGING_BYTES, AGING_OBJECT_BYTES = 128 * MIB, 16 * KIB  # the largest size that is stored in the database
SSE_S3 = {"x-amz-server-side-encryption": "AES256"}


def md5_of(data: bytes | memoryview) -> str:
    return hashlib.md5(data, usedforsecurity=False).hexdigest()


def accepted(response: Answer) -> Answer:
    if response.status != 200 or b"<Error>" in response.body[:200]:
        raise RuntimeError(f"status {response.status}: {response.body[:300]!r}")
    return response


def evict(directories: Sequence[Path]) -> None:
    """Remove the files below these directories from the page cache. Inodes and mapped pages stay."""
    os.sync()
    for directory in directories:
        for parent, _, names in os.walk(directory):
            for name in names:
                with suppress(OSError):  # a socket, or deleted meanwhile
                    fd = os.open(os.path.join(parent, name), os.O_RDONLY | os.O_NONBLOCK)
                    try:
                        os.posix_fadvise(fd, 0, 0, os.POSIX_FADV_DONTNEED)
                    finally:
                        os.close(fd)


class Workload:
    """Measures one server for `seconds` at a time. Objects to read are stored on first use."""

    def __init__(self, server: Deployment, seconds: float) -> None:
        self.server = server
        self.waiting: Sequence[Deployment] = ()
        """The other servers, which are stopped during a measurement."""
        self._seconds = seconds
        self._written: list[Shot] = []
        self._serial = itertools.count()
        self._stored: dict[tuple[int, bool], Shot] = {}
        self._verified: set[tuple[str, ...]] = set()
        self._ranges: dict[tuple[str, int], str] = {}
        accepted(server.raw().call("PUT", "/bench"))

    def shot(self, method: str, size: int) -> Shot:
        """With the usual number of connections for the size."""
        shot = Shot(self.server.ports[0], method, CONNECTIONS[size], self._seconds, signer=self.server.raw().signer)
        return replace(shot, tls=self.server.site.client_tls())

    def measured(self, shot: Shot) -> Score:
        """Connections are spread over all S3 ports, beginning with another one each time."""
        ports, first = self.server.ports, next(self._serial) % len(self.server.ports)
        shot = replace(shot, ports=ports[first:] + ports[:first])
        if not self.server.site.layout.is_cluster:
            return measure(shot, self.server.pids(), self._waiting_pids())
        before = bytes_between(self.server.fronts)
        with self._alone():
            score = measure(shot, self.server.pids())
        return replace(score, costs=costs_of(score, before, bytes_between(self.server.fronts)))

    def _waiting_pids(self) -> list[int]:
        return [pid for other in self.waiting for pid in other.pids()]

    def _alone(self) -> AbstractContextManager[None]:
        """Keeps the idle work of the other servers from taking CPU time."""
        return (deprioritized if self.server.site.layout.is_cluster else stopped)(self._waiting_pids())

    def age(self) -> None:
        """Fill the database logs once, because the first write to a block of a log costs an additional flush."""
        count = AGING_BYTES // AGING_OBJECT_BYTES // processes_for(CONNECTIONS[SMALL])
        shot = replace(self.writes(SMALL), body_bytes=AGING_OBJECT_BYTES, seconds=60.0)
        self.measured(replace(shot, names_each=[count] * processes_for(shot.connections)))
        self.measured(replace(self.writes(MEDIUM), seconds=0.5))  # each worker creates its segments
        os.sync()

    def writes(self, size: int, *, encrypted: bool = False) -> Shot:
        """New objects with unique content."""
        prefix, headers = f"/bench/put/{next(self._serial)}", SSE_S3 if encrypted else {}
        return replace(self.shot("PUT", size), prefix=prefix, body_bytes=size, crc32=True, headers=headers)

    def put(self, size: int, *, encrypted: bool = False) -> Score:
        """Nothing is left to the disk for the next server."""
        shot = self.writes(size, encrypted=encrypted)
        score = self.measured(shot)
        if size == SMALL:
            self._written.append(replace(shot, names_each=[min(done, names_of(size)) for done in score.done_each]))
        os.sync()
        return score

    def put_alone(self, size: int) -> Score:
        """With one connection."""
        return self.measured(replace(self.writes(size), connections=1))

    def delete(self) -> Score:
        """The small objects of one round of `put`. It ends early if they are used up."""
        if not self._written:
            self.put(SMALL)
        score = self.measured(replace(self._written.pop(), method="DELETE", body_bytes=0, crc32=False, statuses=(204,)))
        os.sync()
        return score

    def mixed(self) -> Score:
        """Eight connections each send a fixed sequence of encrypted requests, so both sides serve the same mix."""
        stored = {size: self.verified(self.reads(size, encrypted=True)).targets for size in (SMALL, MEDIUM, MIB)}
        prefix, pids = f"/bench/mixed/{next(self._serial)}", self.server.pids()
        with self._alone(), ThreadPoolExecutor(8) as pool:
            before = cpu_seconds(pids)
            tallies = list(pool.map(lambda lane: self._mix(f"{prefix}/{lane}", lane, stored), range(8)))
        score = score_of(tallies, cpu_seconds(pids) - before, 0.0, 0)
        os.sync()
        return score

    def _mix(self, prefix: str, lane: int, stored: Mapping[int, Sequence[str]]) -> Tally:
        """For each size in turn: four GETs, two HEADs, two PUTs and one DELETE."""
        client, bodies = self.server.raw(lane), {size: Body(size, hash((prefix, size))) for size in stored}
        steps = itertools.cycle(itertools.product(stored, MIXED_METHODS))
        with client.connect(60.0) as link:
            tally, written = Tally(begun_s=time.monotonic()), ""
            tally.ended_s = tally.begun_s
            while tally.ended_s < tally.begun_s + self._seconds:
                (size, method), number = next(steps), len(tally.latencies)
                if method == "PUT":
                    written = f"{prefix}/{number}"
                    response = client.on(link, method, written, bodies[size].renew(), SSE_S3)
                else:
                    target = written if method == "DELETE" else stored[size][(lane + number) % len(stored[size])]
                    response = client.on(link, method, target)
                if response.status not in (200, 204) or len(response.body) != size * (method == "GET"):
                    raise RuntimeError(f"{self.server.name} responded to a {method} with status {response.status}")
                tally.latencies.append(time.monotonic() - tally.ended_s)
                tally.ended_s += tally.latencies[-1]
        return tally

    def reads(self, size: int, *, encrypted: bool = False) -> Shot:
        """Of stored objects."""
        if (size, encrypted) not in self._stored:
            targets = [f"/bench/get/{size}{'-sse' * encrypted}/{number}" for number in range(STORED[size])]
            with ThreadPoolExecutor(4) as pool:
                digests = list(pool.map(lambda one: self._store(one, size, SSE_S3 if encrypted else {}), targets))
            digests, targets = map(list, zip(*sorted(zip(digests, targets, strict=True)), strict=True))  # shuffled
            shot = replace(self.shot("GET", size), targets=targets, digests=digests, answer_bytes=size)
            self._stored[size, encrypted] = shot
        return self._stored[size, encrypted]

    def _store(self, target: str, size: int, headers: Mapping[str, str]) -> str:
        body = Body(size, hash(target))
        checksum = {"x-amz-checksum-crc32": body.crc32()}
        response = accepted(self.server.raw().call("PUT", target, bytes(body.view), {**headers, **checksum}))
        if not headers.items() <= response.headers.items():
            raise RuntimeError(f"{self.server.name} did not encrypt {target}")
        if size == LARGE:
            step = (LARGE - RANGE_BYTES) // RANGES // 4096 * 4096
            self._ranges |= {(target, at): md5_of(body.view[at:][:RANGE_BYTES]) for at in range(0, RANGES * step, step)}
        return md5_of(body.view)

    def verified(self, shot: Shot) -> Shot:
        """The first time, read every target twice and compare all bytes. The second read fills the page cache. Where
        each node reads its own copy, that is done through every node."""
        key = (*shot.targets, *shot.ranges)
        if key not in self._verified:
            self._verified.add(key)
            ports = self.server.ports if self.server.site.layout.is_installed else self.server.ports[:1]
            for port in ports * 2:
                one = replace(shot, once=True, checks_all=True, seconds=60.0)
                measure(replace(one, ports=[port] if len(ports) > 1 else self.server.ports), self.server.pids())
        return shot

    def get(self, size: int, *, encrypted: bool = False) -> Score:
        return self.measured(self.verified(self.reads(size, encrypted=encrypted)))

    def get_ranges(self) -> Score:
        self.reads(LARGE)
        places = sorted(self._ranges, key=self._ranges.__getitem__)  # in random order
        shot = replace(
            self.shot("GET", MEDIUM),
            targets=[target for target, _ in places],
            ranges=[f"bytes={at}-{at + RANGE_BYTES - 1}" for _, at in places],
            digests=[self._ranges[place] for place in places],
            statuses=(206,),
            answer_bytes=RANGE_BYTES,
        )
        return self.measured(self.verified(shot))

    def get_cold(self, size: int) -> Score:
        """Each object once, from the disk."""
        shot = self.verified(self.reads(size))
        evict(self.server.directories)
        return self.measured(replace(shot, once=True))

    def lose_one(self) -> None:
        """Take a disk or host away. Objects are then verified again."""
        self.server.lose_one()
        self._verified.clear()

    def put_multipart(self) -> Score:
        """Each connection uploads one object after another, part by part."""
        pids, prefix = self.server.pids(), f"/bench/multipart/{next(self._serial)}"
        bodies = [Body(PART_BYTES, hash((prefix, lane))) for lane in range(CONNECTIONS[LARGE])]
        with self._alone(), ThreadPoolExecutor(len(bodies)) as pool:
            before = cpu_seconds(pids)
            done = list(pool.map(lambda lane: self._upload(f"{prefix}/{lane}", lane, bodies[lane]), range(len(bodies))))
        score = score_of([tally for tally, _ in done], cpu_seconds(pids) - before, 0.0, 0)
        last_part = {"range": f"bytes=-{PART_BYTES}"}
        for (_, target), body in zip(done, bodies, strict=True):
            response = self.server.raw().call("GET", target, headers=last_part)
            if response.body != bytes(body.view) or not response.headers["content-range"].endswith(f"/{LARGE}"):
                raise RuntimeError(f"{self.server.name} returned wrong bytes for {target}")
        os.sync()
        return score

    def _upload(self, prefix: str, lane: int, body: Body) -> tuple[Tally, str]:
        """Returns the times, and the last object."""
        client, crc32 = self.server.raw(lane), body.crc32()
        tally = Tally(begun_s=time.monotonic())
        tally.ended_s = tally.begun_s
        with client.connect(60.0) as link:
            while tally.ended_s < tally.begun_s + self._seconds:
                target, parts = f"{prefix}/{len(tally.latencies)}", ""
                created = client.on(link, "POST", f"{target}?uploads", headers={"x-amz-checksum-algorithm": "CRC32"})
                upload = re.findall("<UploadId>(.*)</UploadId>", accepted(created).body.decode())[0]
                for number in range(1, PARTS + 1):
                    part = f"{target}?partNumber={number}&uploadId={upload}"
                    etag = accepted(client.on(link, "PUT", part, body.renew(), {"x-amz-checksum-crc32": crc32})).headers
                    parts += (
                        f"<Part><PartNumber>{number}</PartNumber><ETag>{etag['etag']}</ETag>"
                        f"<ChecksumCRC32>{crc32}</ChecksumCRC32></Part>"
                    )
                document = f"<CompleteMultipartUpload>{parts}</CompleteMultipartUpload>".encode()
                accepted(client.on(link, "POST", f"{target}?uploadId={upload}", document))
                now = time.monotonic()
                tally.latencies.append(now - tally.ended_s)
                tally.ended_s = now
        return tally, target


@dataclass(frozen=True, slots=True)
class Row:
    """One row of the benchmark table.

    `goals`: the ratio to reach, by layout. `down`: the size that is read after a disk or host was lost; 0 if none
    is. `tls`: clients and nodes use TLS.
    """

    name: str
    run: Callable[[Workload], Score]
    goals: Mapping[str, float] | None = None
    down: int = 0
    tls: bool = False

    def applies_to(self, layout: Layout) -> bool:
        """The simulated slow disks have too little throughput for rows other than their own."""
        if layout.is_installed and self.tls:
            return False  # its nodes always use TLS, and its clients do not by default
        return layout.name in (self.goals or {}) if layout.flush_s else bool(layout.parity or not self.down)


# Reads come first, so that there are few files to evict.
ROWS = (
    Row("GET 4 KiB", lambda one: one.get(SMALL), {"disks": 1.7, "nodes": 1.1, "hosts": 3}),
    Row("GET 100 KiB", lambda one: one.get(MEDIUM), {"disks": 1.5, "nodes": 1.1, "hosts": 1.5}),
    Row("GET 1 MiB", lambda one: one.get(MIB), {"disks": 1.5, "nodes": 1.2, "hosts": 1.5}),
    Row("GET 64 MiB", lambda one: one.get(LARGE), {"disks": 1.7, "nodes": 1.3, "hosts": 1.1}),
    Row("range GET 64 KiB", Workload.get_ranges),
    Row("cold GET 100 KiB", lambda one: one.get_cold(MEDIUM), {"nodes": 1.0}),
    Row("cold GET 64 MiB", lambda one: one.get_cold(LARGE), {"nodes": 1.4}),
    Row("PUT 4 KiB", lambda one: one.put(SMALL), {"disks": 4, "nodes": 1.5, "hosts": 2.8, "slow": 1.6}),
    Row("PUT 100 KiB", lambda one: one.put(MEDIUM), {"disks": 2, "nodes": 0.9, "hosts": 1.2}),
    Row("one client, PUT 100 KiB", lambda one: one.put_alone(MEDIUM), {"slow": 0.9}),
    Row("PUT 1 MiB", lambda one: one.put(MIB), {"disks": 1.6, "nodes": 0.8, "hosts": 1.0}),
    Row("PUT 64 MiB", lambda one: one.put(LARGE), {"disks": 1.2, "nodes": 0.65, "hosts": 1.1}),
    Row("multipart PUT 64 MiB", Workload.put_multipart),
    Row("SSE-S3 GET 1 MiB", lambda one: one.get(MIB, encrypted=True), {"disks": 1.3}),
    Row("SSE-S3 PUT 1 MiB", lambda one: one.put(MIB, encrypted=True)),
    Row("DELETE", Workload.delete, {"hosts": 2}),
    Row("one down, GET 1 MiB", lambda one: one.get(MIB), {"nodes": 1.0}, down=MIB),
    Row("one down, GET 64 MiB", lambda one: one.get(LARGE), {"nodes": 1.3}, down=LARGE),
    Row("TLS GET 1 MiB", lambda one: one.get(MIB), {"disks": 1.15}, tls=True),
    Row("TLS PUT 1 MiB", lambda one: one.put(MIB), tls=True),
    Row("TLS GET 64 MiB", lambda one: one.get(LARGE), tls=True),
    Row("TLS PUT 64 MiB", lambda one: one.put(LARGE), tls=True),
    Row("TLS and SSE-S3, mixed", Workload.mixed, tls=True),
)
