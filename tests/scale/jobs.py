"""Counts the work of the periodic database jobs of an idle server, at two sizes: `python -m tests.scale.jobs`.

The jobs run in this process on SQLite, for ten simulated minutes. Blobs are in memory. Exits with 1 if a job commits or
lists blobs, or if its work grows with the store.
"""

import os
import sqlite3
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from dataclasses import replace
from pathlib import Path
from typing import Any
from unittest.mock import Mock, patch

from app.adapters.metadata import buckets, references, sqlite
from app.adapters.metadata.store import ServerAgentStore
from app.core.callbacks import always_false, do_nothing
from app.core.cluster.state import FORMATS
from app.core.model import ChunkEntry, Content
from app.core.s3.lifecycle import LifecycleClock
from app.core.snapshot_rules import SCHEDULES_CONFIG, Schedule, schedules_document
from app.ports.storage import BlobName
from app.services.background.counting import RowCounter, TotalsBuilder
from app.services.background.inventory import InventoryWriter
from app.services.background.lifecycle import LifecycleSettings, LifecycleSweeper
from app.services.background.savings import SavingsMeter
from app.services.background.usage_history import UsageHistory
from app.services.leases import Lease
from app.services.replication.admin import ReplicationStatus
from app.services.replication.worker import ReplicationDeps, Replicator
from app.services.snapshots.admin import Snapshots
from app.services.snapshots.worker import SnapshotWorker, WorkerSettings
from tests.scale import goals
from tests.support import in_process_server
from tests.support.in_process_server import InProcessServer
from tests.support.metadata_values import bucket

SIZES = (1_000, 2_000), (10_000, 20_000)  # buckets, chunks
COUNTS = "statements", "rows", "steps", "commits", "listings"
_DAY_MS = 86_400_000
_RULES = (
    b"<LifecycleConfiguration><Rule><ID>old</ID><Status>Enabled</Status><Filter/>"
    b"<Expiration><Days>9</Days></Expiration></Rule></LifecycleConfiguration>"
)
Costs = dict[str, Counter[str]]


def fill(zapfs: InProcessServer, bucket_count: int, chunks: int) -> None:
    """One bucket in fifty has a lifecycle rule and a snapshot schedule. The chunks are older than any write."""
    configs = {"lifecycle": _RULES, SCHEDULES_CONFIG: schedules_document([Schedule(_DAY_MS, 9 * _DAY_MS)])}
    new_id = zapfs.sources.new_id

    def insert(db: Any) -> None:
        for number in range(bucket_count):
            buckets.create(db, replace(bucket(f"b{number}", new_id()), configs={} if number % 50 else configs))
        for _ in range(chunks):
            name = BlobName(new_id(), os.urandom(32), new_id())
            zapfs.chunks.put(name, memoryview(b"x"))
            content = Content(name.ref_id, 1, None, (ChunkEntry(name.chunk_id, name.blob_id, 1),))
            references.commit_content(db, content, frozenset([name.chunk_id]), pinned=False)

    zapfs.store._database.change(insert)
    zapfs.later(7_200)


def _jobs(zapfs: InProcessServer, root: Path) -> dict[str, tuple[int, Callable[[], object]]]:
    """Name -> (seconds between two runs, the job)."""
    store, sources, now_ms = zapfs.store, zapfs.sources, zapfs.sources.now_ms
    jump_ms, clock, fail = zapfs.new_clock_guard().jump_ms, LifecycleClock(0), sys.exit
    lifecycle = LifecycleSweeper(store, sources, Mock(), LifecycleSettings("a", clock, 0, do_nothing, jump_ms, fail))
    snapshots = Snapshots(store, lambda: Mock(all_nodes_read=lambda level: level <= FORMATS), sources, jump_ms)
    worker = SnapshotWorker(store, snapshots, WorkerSettings("a", now_ms, jump_ms, always_false, do_nothing, fail))
    replicator = Replicator(ReplicationDeps(store, Mock(), Mock(), sources, "a", fail, Mock()))
    lease = Lease(store, "any", "a", now_ms, 60_000)
    return {
        "readiness": (10, lease.take),
        "gc": (10, zapfs.gc.run),
        "totals": (10, TotalsBuilder(store, lease, do_nothing).run),
        "row counts": (10, lambda: (RowCounter(store).run(), zapfs.gc.counting.rows())),
        "savings": (10, SavingsMeter(store, lambda blobs: dict.fromkeys(blobs, 1), None, now_ms, float).run),
        "lifecycle": (60, lambda: lifecycle.run(10_000)),
        "inventory": (60, InventoryWriter(store, zapfs.objects, sources, "a", clock, fail).run),
        "snapshot schedules": (20, worker.take_due),
        "snapshot expiry": (20, worker.expire),
        "replication": (10, lambda: (replicator.turn(), replicator.bind_earlier_rules())),
        "replication backlog": (10, ReplicationStatus(store, sources, Mock(), Mock()).measure),
        "usage history": (600, UsageHistory(root / "history", store, zapfs.offload, time.time, do_nothing).run),
    }


@contextmanager
def _server(root: Path) -> Iterator[tuple[InProcessServer, list[sqlite3.Connection]]]:
    connections: list[sqlite3.Connection] = []
    connect = sqlite.connect

    def remember(*args: Any, **kwargs: Any) -> sqlite3.Connection:
        connections.append(connect(*args, **kwargs))
        return connections[-1]

    with (
        patch.object(sqlite, "connect", remember),
        patch.object(in_process_server, "SqliteStore", ServerAgentStore),
        closing(InProcessServer(root)) as zapfs,
    ):
        yield zapfs, connections


def measure(root: Path, bucket_count: int, chunks: int) -> Costs:
    """The costs of each job, after it has caught up. `steps`: instructions of SQLite, in hundreds."""
    root.mkdir()
    cost = Counter[str]()

    def count(name: str, result: Any = None) -> Any:
        cost[name] += 1
        return result

    with _server(root) as (zapfs, connections):
        fill(zapfs, bucket_count, chunks)
        stats, names = zapfs.chunks.stats(), zapfs.chunks.names  # a real store has counters for its statistics
        vars(zapfs.chunks).update(stats=lambda: stats, names=lambda after: (count("listings", n) for n in names(after)))
        jobs = _jobs(zapfs, root)
        for _, run in [*jobs.values()] * 2:
            run()
        for connection in connections:
            connection.set_trace_callback(lambda _: count("statements"))
            connection.set_progress_handler(lambda: count("steps"), 100)
            connection.row_factory = lambda _, row: count("rows", row)
        vars(zapfs.store._database)["_writer"]._committed = lambda _: count("commits")
        costs: Costs = {name: Counter() for name in jobs}
        for second in range(0, 600, 10):
            zapfs.later(10)
            for name, (interval_s, run) in jobs.items():
                if second % interval_s == 0:
                    cost, begun_ns = costs[name], time.process_time_ns()
                    run()
                    cost["cpu_us"] += (time.process_time_ns() - begun_ns) // 1_000
        cost = Counter()
    return costs


def violations(small: Costs, large: Costs) -> list[str]:
    """The jobs that touch the disks, or whose counts grow."""
    found = [f"{job}: {name}" for job in large for name in COUNTS[3:] if small[job][name] or large[job][name]]
    grown = ((job, name) for job in large for name in COUNTS[:3] if large[job][name] > 1.3 * small[job][name] + 5)
    return found + [f"{job}: {name} grow" for job, name in grown]


def main() -> int:
    with tempfile.TemporaryDirectory() as directory:
        small, large = (measure(Path(directory, str(size[0])), *size) for size in SIZES)
    print("Ten idle minutes with", " / ".join(f"{each:,} buckets and {rows:,} chunks" for each, rows in SIZES))
    columns = (*COUNTS, "cpu_us")
    print(f"{'job':<20}", *(f"{name:>16}" for name in columns))
    for job in small:
        print(f"{job:<20}", *(f"{small[job][name]} / {large[job][name]}".rjust(16) for name in columns))
    slower = [f"{job}: CPU time grows" for job in small if large[job]["cpu_us"] > 3 * small[job]["cpu_us"] + 100_000]
    return goals.report(violations(small, large) + slower)


if __name__ == "__main__":
    sys.exit(main())
