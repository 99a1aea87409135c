"""One measurement: several client processes that begin together, and what the server's processes spent meanwhile.

Knows how requests of a measurement are named and signed. Must not know how results are shown.
"""

import contextlib
import multiprocessing
import os
import ssl
import statistics
import threading
import traceback
from collections.abc import Mapping, Sequence
from contextlib import AbstractContextManager
from dataclasses import dataclass, field, replace
from multiprocessing.connection import Connection
from multiprocessing.context import ForkContext, ForkProcess
from multiprocessing.synchronize import Barrier

from tests.bench.client import MIB, Body, Load, Run, Tally
from tests.bench.machine import ResidentWatch, cpu_seconds, stopped
from tests.support.wire.signer import UNSIGNED, Signer

READY_SECONDS_MAX = 60.0
DONE_SECONDS_MAX = 60.0
HEADS_MAX = 2_000  # names of one process before they are used again
HEADS_BYTES_MAX = 4_000 * MIB  # bodies below those names


@dataclass(frozen=True, slots=True)
class Shot:
    """A measurement to make: `method` on `targets` (shared by all processes) or, when there are none, on names below
    `prefix` of each process's own. `signer` None sends plain HTTP. With `once` each target is requested once.
    `ranges`: the Range header of each target. `crc32` sends the checksum of each body. Connections are spread evenly
    over `hosts` and `ports`, if there are any. The rest as in `Load`."""

    port: int
    method: str
    connections: int
    seconds: float
    prefix: str = ""
    targets: Sequence[str] = ()
    digests: Sequence[str] = ()
    signer: Signer | None = None
    statuses: tuple[int, ...] = (200,)
    body_bytes: int = 0
    answer_bytes: int = -1
    names_each: Sequence[int] = ()
    tls: ssl.SSLContext | None = None
    headers: Mapping[str, str] = field(default_factory=dict)
    ranges: Sequence[str] = ()
    crc32: bool = False
    once: bool = False
    checks_all: bool = False
    ports: Sequence[int] = ()
    hosts: Sequence[str] = ()


@dataclass(frozen=True, slots=True)
class Score:
    """What a shot gave. Times in seconds; `cpu_s` of the server's processes; `done_each` responses by process."""

    operations: int
    seconds: float
    p50_s: float
    p90_s: float
    p99_s: float
    cpu_s: float
    client_cpu_s: float
    resident_peak_bytes: int
    sampled: int
    done_each: tuple[int, ...]
    cpu_each: Mapping[int, float] = field(default_factory=dict)  # by process of the server
    costs: Mapping[str, float] = field(default_factory=dict)  # further figures per request, by their names

    @property
    def rate(self) -> float:
        """Operations a second."""
        return self.operations / self.seconds if self.seconds else 0.0

    @property
    def cpu_us(self) -> float:
        """Microseconds of server CPU an operation."""
        return self.cpu_s / self.operations * 1e6 if self.operations else 0.0

    def mib_s(self, size: int) -> float:
        """MiB a second when each operation carries `size` bytes."""
        return self.rate * size / MIB


def measure(shot: Shot, server_pids: Sequence[int], waiting: Sequence[int] = ()) -> Score:
    """Make a shot with as many processes as serve its connections. Raises RuntimeError when any response was wrong."""
    return measure_together([shot], server_pids, waiting)[0]


def measure_together(
    shots: Sequence[Shot],
    server_pids: Sequence[int],
    waiting: Sequence[int] = (),
    during: AbstractContextManager[object] | None = None,
) -> list[Score]:
    """Make several shots at one time; the server's CPU time in each score is that of all. Raises RuntimeError.

    `waiting`: the processes of other servers, which are stopped meanwhile. `during` is open while the clients send
    requests, but not while they prepare.
    """
    context = multiprocessing.get_context("fork")
    counts = [processes_for(shot.connections) for shot in shots]
    barrier = context.Barrier(sum(counts) + 1)
    crews = [_crew(context, shot, count, barrier) for shot, count in zip(shots, counts, strict=True)]
    members = [member for crew in crews for member, _ in crew]
    for member in members:
        member.start()
    try:
        with contextlib.suppress(threading.BrokenBarrierError):  # the member that broke it says why
            barrier.wait(READY_SECONDS_MAX)
        with stopped(waiting), ResidentWatch(server_pids) as watch, during or contextlib.nullcontext():
            before = {pid: cpu_seconds([pid]) for pid in server_pids}
            seconds = max(shot.seconds for shot in shots) + DONE_SECONDS_MAX
            outcomes = [[_outcome(receiver, seconds) for _, receiver in crew] for crew in crews]
            spent = {pid: max(0.0, cpu_seconds([pid]) - seconds) for pid, seconds in before.items()}
    finally:
        for member in members:
            member.kill()
            member.join()
    failures = [outcome for crew in outcomes for outcome in crew if isinstance(outcome, str)]
    if failures:
        raise RuntimeError("\n".join(failures))
    done = [[outcome for outcome in crew if not isinstance(outcome, str)] for crew in outcomes]
    total = sum(spent.values())
    scores = (
        score_of([tally for tally, _ in crew], total, sum(cpu for _, cpu in crew), watch.peak_bytes) for crew in done
    )
    return [replace(score, cpu_each=spent) for score in scores]


def _crew(context: ForkContext, shot: Shot, count: int, barrier: Barrier) -> list[tuple[ForkProcess, Connection]]:
    """The processes of a shot, not started yet, each with the pipe that its outcome comes through."""
    crew = []
    for who in range(count):
        receiver, sender = context.Pipe(duplex=False)
        crew.append((context.Process(target=_member, args=(shot, who, barrier, sender)), receiver))
    return crew


def _outcome(receiver: Connection, within_s: float) -> tuple[Tally, float] | str:
    """What a member found, and its CPU seconds; or what went wrong."""
    if not receiver.poll(within_s):
        return "a client process did not finish"
    found: tuple[Tally, float] | str = receiver.recv()
    return found


def processes_for(connections: int) -> int:
    """Client processes for so many connections: enough not to be the bottleneck, few enough for a shared machine."""
    return 1 if connections < 4 else 2 if connections < 16 else 4


def lanes_of(connections: int, who: int) -> range:
    """The numbers of the connections of one process."""
    count = processes_for(connections)
    return range(connections * who // count, connections * (who + 1) // count)


def names_of(body_bytes: int) -> int:
    """How many names one process writes bodies of a size to before it uses them again."""
    return max(64, min(HEADS_MAX, HEADS_BYTES_MAX // max(1, body_bytes)))


def heads_of(shot: Shot, who: int) -> list[bytes]:
    """The signed request heads of one process."""
    own = {"host": f"127.0.0.1:{shot.port}", **shot.headers}
    if shot.crc32:
        own["x-amz-checksum-crc32"] = Body(shot.body_bytes, _seed(shot, who)).crc32()
    if shot.ranges:
        asked = zip(_share(shot, shot.targets, who), _share(shot, shot.ranges, who), strict=True)
        return [_head(shot, target, own | {"range": wanted}) for target, wanted in asked]
    if shot.targets:
        return [_head(shot, target, own) for target in _share(shot, shot.targets, who)]
    names = shot.names_each[who] if shot.names_each else names_of(shot.body_bytes)
    return [_head(shot, f"{shot.prefix}/{who}/{number:06}", own) for number in range(names)]


def _seed(shot: Shot, who: int) -> int:
    return hash((shot.prefix, who))


def _share(shot: Shot, values: Sequence[str], who: int) -> Sequence[str]:
    lanes = lanes_of(shot.connections, who)
    return [value for at, value in enumerate(values) if at % shot.connections in lanes] if shot.once else values


def _head(shot: Shot, target: str, own: Mapping[str, str]) -> bytes:
    headers = shot.signer.sign(shot.method, target, own, UNSIGNED) if shot.signer else own
    if shot.body_bytes:
        headers = {**headers, "content-length": str(shot.body_bytes)}
    lines = "".join(f"{name}: {value}\r\n" for name, value in headers.items())
    return f"{shot.method} {target} HTTP/1.1\r\n{lines}\r\n".encode()


def _member(shot: Shot, who: int, barrier: Barrier, results: Connection) -> None:
    try:
        lanes = lanes_of(shot.connections, who)
        load = Load(
            host="127.0.0.1",
            port=shot.port,
            heads=heads_of(shot, who),
            connections=len(lanes),
            seconds=shot.seconds,
            statuses=shot.statuses,
            body_bytes=shot.body_bytes,
            answer_bytes=shot.answer_bytes,
            tls=shot.tls,
            digests=_share(shot, shot.digests, who),
            once=shot.once or bool(shot.names_each),
            checks_all=shot.checks_all,
            ports=[shot.ports[lane % len(shot.ports)] for lane in lanes] if shot.ports else (),
            hosts=[shot.hosts[lane % len(shot.hosts)] for lane in lanes] if shot.hosts else (),
            seed=_seed(shot, who),
            etag_is_md5=shot.signer is not None and shot.body_bytes > 0,
        )
        run = Run(load)
        barrier.wait(READY_SECONDS_MAX)
        before = cpu_seconds([os.getpid()])
        tally = run.go()
        spent = cpu_seconds([os.getpid()]) - before
        results.send((tally, spent))
    except Exception:  # noqa: BLE001 -- the edge of this process: the parent raises it
        barrier.abort()
        results.send(traceback.format_exc())


def score_of(tallies: Sequence[Tally], cpu_s: float, client_cpu_s: float, resident_peak_bytes: int) -> Score:
    """The score of all tallies of one shot."""
    latencies = sorted(value for tally in tallies for value in tally.latencies)
    seconds = max(tally.ended_s for tally in tallies) - min(tally.begun_s for tally in tallies)
    return Score(
        operations=len(latencies),
        seconds=seconds,
        p50_s=statistics.median(latencies) if latencies else 0.0,
        p90_s=latencies[int(len(latencies) * 0.9)] if latencies else 0.0,
        p99_s=latencies[int(len(latencies) * 0.99)] if latencies else 0.0,
        cpu_s=cpu_s,
        client_cpu_s=client_cpu_s,
        resident_peak_bytes=resident_peak_bytes,
        sampled=sum(tally.sampled for tally in tallies),
        done_each=tuple(len(tally.latencies) for tally in tallies),
    )
