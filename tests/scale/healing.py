"""Measures the comparison, scrub, fsck, rebuild and drain of real segment files on simulated hard disks.

python -m tests.scale.healing [--blobs 5000] [--disks 5] [--data 2] [--parity 2] [--fragment-kib 100]

Exits with 3 if a goal is missed. The counts hold on a busy machine; the rates need an idle one. The model of the disks
and of the clients is in tests/support/storage/hard_disks.py.
"""

import argparse
import math
import os
import random
import sys
import tempfile
from collections import defaultdict
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager
from dataclasses import replace
from functools import partial
from pathlib import Path
from time import monotonic, process_time
from typing import NamedTuple
from unittest.mock import patch

import gevent
from blake3 import blake3

from app.adapters.metadata.store import SqliteStore
from app.adapters.storage import codecs
from app.adapters.storage.disk_budget import DiskBudget
from app.core import limits
from app.core.model import ChunkEntry
from app.core.placement.cluster_map import DRAINING, IN, OUT, Layout, chunk_id_for, erasure_coded_profile, fragment_id
from app.operations.clock import CLOCK_AND_IDS
from app.ports.storage import BlobName
from app.runtime import page_cache
from app.runtime.tasks import ThreadPool
from app.services.fsck import ConsistencyCheck
from app.services.healing import bulk
from app.services.healing.redundancy import ClusterDeps, DataDeps, TimeDeps
from app.services.healing.scheduler import HealingDefaults, HealingScheduler
from app.services.placement.fragments import PlacementDeps
from app.services.placement.store import ClusterChunkStore
from migrations.run import migrate_sqlite
from tests.model.healing_members import Memo, Reports
from tests.scale import goals
from tests.support.metadata_values import bucket, chunked
from tests.support.storage.file_host import guarded_at
from tests.support.storage.hard_disks import BYTES_PER_S, HardDisks
from tests.support.storage.memory_cluster import Reported, placed_name, placement_of

RATE_PERCENT_MIN = 60
SLOW_RATE_PERCENT_MIN = 35  # measured: 37 to 44 % in a virtual machine with slow page faults
CEILING_PERCENT_MIN = 75
SEEKS_MAX = 0.2
P99_RATIO_MAX = 2.0
SPARE_DISKS = 4
MEMORY = "/dev/shm"
"""For the files, up to 4 GB. The time of a real disk would be added to that of the simulated ones."""


class Shape(NamedTuple):
    blobs: int = 5_000
    disks: int = 5
    data: int = 2
    parity: int = 2
    fragment_kib: int = 100
    groups: int = 64
    clients_per_s: int = 40  # of each disk, which they keep 29 % busy


class Result(NamedTuple):
    """The figures of one phase.

    `rate`: percent of the sequential rate. `seeks`: of the busiest disk, for each fragment of one disk. `reads`:
    bytes read from all disks, in units of the data of one. `p99`: of clients, relative to undisturbed disks.
    `ceiling`: the rate if the busiest disk never waited for the CPU. `floor`: the rate if that disk and the CPU never
    worked at the same time."""

    rate: float
    seeks: float
    reads: float
    p99: float
    cpu_s: float
    ceiling: float
    floor: float


class Server:
    """The devices, the database and the healing of a server, without its processes."""

    def __init__(self, root: Path, shape: Shape, stack: ExitStack, *, waits: bool) -> None:
        self.shape, self._waits = shape, waits
        self._roots = {number: root / f"disk-{number}" for number in range(1, shape.disks + SPARE_DISKS + 1)}
        self._disks = HardDisks(list(self._roots.values()))
        stack.enter_context(self._disks.installed())
        # Each deletion writes a dead header. A hole costs nothing in the model, and depends on the real page cache.
        stack.enter_context(patch.object(page_cache, "safe_hole", lambda fd, start, end: (start, start)))
        self.offload = stack.enter_context(closing(ThreadPool(4)))
        migrate_sqlite(root / "zapfs.db")
        self.store = stack.enter_context(closing(SqliteStore(root / "zapfs.db")))
        self.profile = erasure_coded_profile(1, "STANDARD", shape.data, shape.parity)
        self.placement = placement_of(self.profile, shape.disks, shape.groups)
        self.devices = {}
        stack.callback(self._close_devices)
        self._spare = shape.disks + 1
        self.restart()
        self._fill()
        self.restart()

    def _close_devices(self) -> None:
        while self.devices:
            self.devices.popitem()[1].close()

    def restart(self) -> None:
        self._close_devices()
        for number, device in self.placement.devices.items():
            if device.state != OUT:
                self.devices[number] = guarded_at(self._roots[number], sync=self._disks.sync)
        self.complete = set()
        cluster = ClusterDeps(
            lambda: self.placement,
            lambda: frozenset(self.devices),
            dict,
            lambda: True,
            lambda moved: self.complete.update(moved.groups),
            Reports(),
        )
        data = DataDeps(self.devices.__getitem__, codecs.codec_for, self.offload, Memo(), Memo(), Memo())
        clocks = TimeDeps(CLOCK_AND_IDS, monotonic, gevent.sleep)
        self.healing = HealingScheduler(cluster, data, clocks, HealingDefaults(0, 30))

    def _fill(self) -> None:
        shape, codec = self.shape, codecs.codec_for(self.shape.data, self.shape.parity)
        noise = os.urandom(shape.fragment_kib * 1024 * shape.data - 8)
        numbers = random.Random(1).sample(range(1 << 24), shape.blobs)
        self.store.bucket_create(bucket())
        for start in range(0, shape.blobs, 32):
            writes, entries = defaultdict(list), []
            for number in numbers[start : start + 32]:
                chunk, name = number.to_bytes(8) + noise, placed_name(1, number)
                chunk_id, homes = chunk_id_for(1, blake3(chunk).digest()), self.placement.homes(name.blob_id)
                entries.append(ChunkEntry(chunk_id, name.blob_id, len(chunk)))
                for index, data in enumerate(codec.encode(chunk)):
                    writes[homes[index]].append(
                        (BlobName(fragment_id(name.blob_id, index), chunk_id, name.ref_id), data)
                    )
            outcomes = bulk.run_all(partial(self.devices[number].put_bulk, each) for number, each in writes.items())
            assert not any(map(any, outcomes))
            self.store.commit(chunked(b"%d" % start, *entries))

    def replace_disk(self, old: int, state: str = OUT) -> int:
        """Begin an epoch in which a new disk takes the place of another; returns the number of its fragments."""
        fragments, before, width = self.devices[old].stats().blobs, self.placement, self.profile.width
        new, self._spare = self._spare, self._spare + 1
        added = replace(before.devices[old], number=new, device_id=f"{new:032x}", state=IN)
        groups = tuple(tuple(new if one == old else one for one in homes) for homes in before.current.maps[width])
        self.placement = replace(
            before,
            devices={**before.devices, old: replace(before.devices[old], state=state), new: added},
            current=Layout(before.current.epoch + 1, {width: groups}),
            previous=before.current,
            pending={width: frozenset(range(before.groups))},
        )
        self.restart()
        return fragments

    def compare(self) -> None:
        while self.healing.compare_turn():
            pass

    def scrub(self) -> None:
        while self.healing.scrub_turn():
            pass
        assert self.healing.work()[2].done == self.shape.blobs * self.profile.width

    def fsck(self) -> None:
        parts = self.devices.__getitem__, codecs.codec_for, codecs.Zstd(), Reported(), self.offload, monotonic
        chunks = ClusterChunkStore(PlacementDeps(lambda: self.placement, *parts))
        report = ConsistencyCheck(self.store, chunks, CLOCK_AND_IDS, bool).run()
        assert (report.chunks, report.findings) == (self.shape.blobs, [])

    def rebuild(self, fragments: int) -> None:
        """Until redundancy is restored. The comparison runs at the same time, as in a server."""
        comparing = gevent.spawn(self.compare)
        while self.healing.work()[0].done < fragments:
            assert self.healing.repair_turn()
        comparing.get()

    def complete_epoch(self) -> None:
        while self.healing.compare_turn() + self.healing.repair_turn():
            pass
        assert len(self.complete) == self.shape.groups
        assert self.healing.ledger()["1"].full == self.shape.blobs

    def drain(self, number: int, fragments: int) -> None:
        left = max(0, self.devices[number].stats().blobs - fragments)
        while self.devices[number].stats().blobs > left:
            self.rebalance_turn()

    def rebalance_turn(self) -> None:
        """Without the fixed waits, which would dominate a short run. A busy disk defers deletions to the next walk."""
        with patch.multiple(limits, HEAL_EPOCH_SETTLE_SECONDS=0, HEAL_RETRY_SECONDS=0):
            assert self.healing.rebalance_turn(), "the last walk moved nothing"

    def measure(self, work: Callable[[], None], fragments: int = 0, *, clients: bool = False) -> Result:
        """Run work with cold caches. `fragments`: that it handles on one disk; by default those of the fullest."""
        fragments = fragments or max(device.stats().blobs for device in self.devices.values())
        disks = list(self._disks.by_root.values())
        for seed, disk in enumerate(disks):
            disk.reset(waits=self._waits, clients_per_s=self.shape.clients_per_s * clients, seed=seed)
        with ExitStack() as stack:
            stack.enter_context(patch.object(limits, "HEAL_PAGES_MAX", 1))  # so that a turn ends with its phase
            for number in self.devices if clients else ():
                stack.enter_context(announced_clients(self._roots[number]))
            begun_s, begun_cpu_s = monotonic(), process_time()
            work()
            seconds, cpu_s = monotonic() - begun_s, process_time() - begun_cpu_s
        size = fragments * (self.shape.fragment_kib + 4) * 1024
        p99 = _p99([disk.latencies for disk in disks]) / _p99([disk.undisturbed for disk in disks]) if clients else 0
        seeks, reads = max(disk.seeks for disk in disks), sum(disk.bytes_read for disk in disks)
        busy_s = max(disk.busy_s for disk in disks) or math.inf
        rate, ceiling, floor = (100 * size / each / BYTES_PER_S for each in (seconds, busy_s, busy_s + cpu_s))
        return Result(rate, seeks / fragments, reads / size, p99, cpu_s, ceiling, floor)


@contextmanager
def announced_clients(root: Path) -> Iterator[None]:
    """Announce activity through another descriptor, as another process does."""

    def announce() -> None:
        while True:
            budget.clients.note()
            gevent.sleep(0.5)

    directory = os.open(root, os.O_RDONLY)
    budget = DiskBudget(directory, monotonic)
    budget.clients.note()
    announcing = gevent.spawn(announce)
    try:
        yield
    finally:
        announcing.kill()
        budget.close()
        os.close(directory)


def _p99(latencies: list[list[float]]) -> float:
    ordered = sorted(each for of_disk in latencies for each in of_disk)
    return ordered[len(ordered) * 99 // 100]


def without_clients(server: Server) -> Iterator[tuple[str, Result]]:
    yield "compare", server.measure(server.compare)
    yield "scrub", server.measure(server.scrub)
    yield "fsck", server.measure(server.fsck)
    fragments = server.replace_disk(1)
    yield "rebuild", server.measure(lambda: server.rebuild(fragments), fragments)
    server.restart()  # seals the last segment, which is listed header by header while open, and is a large part here
    yield "read back", server.measure(server.complete_epoch, fragments)


def _all_phases(server: Server) -> Iterator[tuple[str, Result]]:
    yield from without_clients(server)
    yield "scrub, clients", server.measure(server.scrub, clients=True)
    yield "fsck, clients", server.measure(server.fsck, clients=True)
    fragments = server.replace_disk(2)
    yield "rebuild, clients", server.measure(lambda: server.rebuild(fragments), fragments, clients=True)
    fragments = server.replace_disk(3, DRAINING)
    yield "drain", server.measure(lambda: server.drain(3, fragments), fragments)
    some = min(server.replace_disk(4, DRAINING), limits.BULK_MEMORY_BYTES // (server.shape.fragment_kib * 1024))
    yield "drain, clients", server.measure(lambda: server.drain(4, some), some, clients=True)


def missed_counts(name: str, result: Result, shape: Shape) -> list[str]:
    """The goals that do not depend on time. A drain has none: each deletion writes the header of its record."""
    reads_max = {"compare": 0, "read back": 1, "drain": 3}.get(name, shape.disks) * 1.15
    seeks_max = SEEKS_MAX * max(1, shape.fragment_kib / 100)
    has_seeks = name != "drain" and not result.p99 and result.seeks > seeks_max
    return ["seeks"] * has_seeks + ["reads"] * (result.reads > reads_max)


def missed_rates(result: Result) -> list[str]:
    """One process does the work of five disks here, so a slow processor cannot reach RATE_PERCENT_MIN. The disks must
    still be used efficiently, and nothing but them and the processor may be waited for."""
    is_slow = result.rate < max(SLOW_RATE_PERCENT_MIN, min(RATE_PERCENT_MIN, result.floor))
    return ["rate"] * is_slow + ["ceiling"] * (result.ceiling < CEILING_PERCENT_MIN)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    for field, default in Shape._field_defaults.items():
        parser.add_argument("--" + field.replace("_", "-"), type=int, default=default)
    shape = Shape(**vars(parser.parse_args()))
    all_missed = []
    rates = f"rate >= {RATE_PERCENT_MIN} % (or the floor, from {SLOW_RATE_PERCENT_MIN} %)"
    rates += f", ceiling >= {CEILING_PERCENT_MIN} %"
    print(f"{shape}\ngoals: {rates}, seeks <= {SEEKS_MAX}, p99 <= {P99_RATIO_MAX} times")
    print(f"{'':18}  rate %  floor %  ceiling %  seeks/fragment  disks read  p99 ratio   CPU s  missed")
    with tempfile.TemporaryDirectory(dir=MEMORY) as root, ExitStack() as stack:
        for name, result in _all_phases(Server(Path(root), shape, stack, waits=True)):
            missed = missed_counts(name, result, shape) + ["p99"] * (result.p99 > P99_RATIO_MAX)
            missed += missed_rates(result) if name in ("scrub", "rebuild", "read back") else []
            rate, p99 = f"{result.rate:.0f}" if result.reads else "-", f"{result.p99:.2f}" if result.p99 else "-"
            row = f"{name:18}{rate:>8}{result.floor:9.0f}{result.ceiling:11.0f}"
            row += f"{result.seeks:16.3f}{result.reads:12.2f}{p99:>11}"
            print(f"{row}{result.cpu_s:8.2f}  {', '.join(missed)}", flush=True)
            all_missed += [f"{name}: {goal}" for goal in missed]
    return goals.report(all_missed)


if __name__ == "__main__":
    sys.exit(main())
