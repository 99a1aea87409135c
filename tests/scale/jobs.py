"""Counts the work of the periodic database jobs of a server, at two sizes: `python -m tests.scale.jobs`.

The jobs run in this process on SQLite, and blobs are in memory. An idle server runs for ten simulated minutes; no job
may commit, list blobs, or do more work in the larger store. Then the jobs of one large bucket run, with the default
timers. Exits with 3 if a goal is missed.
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
from app.config.settings import Settings
from app.core import limits
from app.core.callbacks import always_false, do_nothing
from app.core.cluster.state import FORMATS
from app.core.errors import Corrupt
from app.core.model import NULL_VERSION, Bucket, ChunkEntry, Content
from app.core.s3.inventory import INVENTORY_GRAMMAR
from app.core.s3.lifecycle import LifecycleClock
from app.core.s3.listing import ListingQuery
from app.core.snapshot_rules import SCHEDULES_CONFIG, Schedule, schedules_document
from app.ports.storage import BlobName
from app.services import lookups
from app.services.background.counting import RowCounter, TotalsBuilder
from app.services.background.inventory import InventoryWriter
from app.services.background.lifecycle import (
    LifecycleActions,
    LifecycleSettings,
    LifecycleSweeper,
    StorageClassTransitions,
)
from app.services.background.savings import SavingsMeter
from app.services.background.usage_history import UsageHistory
from app.services.events import system_event_tasks
from app.services.leases import Lease
from app.services.replication.admin import ReplicationStatus
from app.services.replication.worker import ReplicationDeps, Replicator
from app.services.snapshots.admin import Snapshots
from app.services.snapshots.worker import SnapshotWorker, WorkerSettings
from roles.jobs import background
from tests.scale import goals
from tests.support import in_process_server
from tests.support.in_process_server import OWNER, InProcessServer
from tests.support.metadata_values import bucket, snapshot

SIZES = (1_000, 2_000), (10_000, 20_000)  # buckets, chunks
BUCKET_SIZES = 50_000, 200_000  # objects; both exceed what a page of a snapshot examines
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


def _observe_commits(zapfs: InProcessServer, on_commit: Callable[[], object]) -> None:
    """Only transactions that write count."""
    writer = vars(zapfs.store._database)["_writer"]
    on_batch = writer._on_batch

    def observed(report: sqlite.BatchReport) -> None:
        if report.log_frames is not None:
            on_commit()
        on_batch(report)

    writer._on_batch = observed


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
        _observe_commits(zapfs, lambda: count("commits"))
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


# One large bucket.

_EXPIRE = "<Expiration><Days>1</Days></Expiration>"
_ABORT = "<AbortIncompleteMultipartUpload><DaysAfterInitiation>1</DaysAfterInitiation></AbortIncompleteMultipartUpload>"
_MOVE = "<Transition><Days>1</Days><StorageClass>GLACIER</StorageClass></Transition>"
_INVENTORY = (
    b"<InventoryConfiguration><Destination><S3BucketDestination><Bucket>arn:aws:s3:::lists</Bucket>"
    b"<Format>CSV</Format></S3BucketDestination></Destination><IsEnabled>true</IsEnabled><Id>all</Id>"
    b"<IncludedObjectVersions>All</IncludedObjectVersions><OptionalFields><Field>Size</Field><Field>ETag</Field>"
    b"</OptionalFields><Schedule><Frequency>Daily</Frequency></Schedule></InventoryConfiguration>"
)
_COLUMNS = "bucket_id, key, version_id, ref_id, size, etag, modified_ms, owner, storage_class, part_count"
BUCKET_COUNTS = "versions", "commits", "turns", "seconds", "longest statement"


class LargeBucket:
    """The bucket `bucket` has old objects below `data/`, without contents, and the snapshot `empty` from before them.

    Each public method is one measurement, and counts into `cost`. `longest statement`: in hundreds of instructions."""

    def __init__(self, zapfs: InProcessServer, connections: list[sqlite3.Connection], objects: int) -> None:
        self.cost = Counter[str]()
        self._zapfs = zapfs
        self._store = zapfs.store
        self._connections = connections
        self._objects = objects
        self._interval_s = Settings().lifecycle_interval_s
        self._bucket_id, _, _ = (self._create(name) for name in ("bucket", "lists", "logs"))
        self._store.snapshot_take(snapshot("empty", self._bucket_id))
        self._fill("bucket", objects)
        scan = self._store.versions_scan

        def counted_scan(*arguments: Any) -> Any:
            self.cost["versions"] += len(found := scan(*arguments))
            return found

        vars(self._store)["versions_scan"] = counted_scan
        _observe_commits(zapfs, lambda: self.cost.update(["commits"]))

    def _create(self, name: str) -> bytes:
        self._store.bucket_create(created := Bucket(self._zapfs.sources.new_id(), name, OWNER.canonical_id, 1))
        return created.bucket_id

    def _fill(self, name: str, objects: int) -> None:
        def insert(db: Any, bucket_id: bytes) -> None:
            numbers = "WITH RECURSIVE numbers(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM numbers WHERE n < ?)"
            row = "?, CAST(printf('data/%09d', n) AS BLOB), ?, randomblob(16), 1, hex(randomblob(16)), 1, ?, 'STANDARD'"
            db.execute(
                f"INSERT INTO obj_head ({_COLUMNS}, seq, born) {numbers} SELECT {row}, 0, 1, 1 FROM numbers",
                (objects, bucket_id, NULL_VERSION, OWNER.canonical_id),
            )
            db.execute(
                f"INSERT INTO obj_version ({_COLUMNS}, seq_down, delete_marker) "
                f"SELECT {_COLUMNS}, {2**63 - 2}, 0 FROM obj_head WHERE bucket_id = ?",
                (bucket_id,),
            )

        self._store._database.change(insert, self._store.bucket_get(name).bucket_id)

    def _set_rule(self, name: str, prefix: str, action: str) -> None:
        rule = f"<Rule><ID>r</ID><Prefix>{prefix}</Prefix><Status>Enabled</Status>{action}</Rule>"
        configs = {"lifecycle": f"<LifecycleConfiguration>{rule}</LifecycleConfiguration>".encode()}
        self._store.bucket_amend(self._store.bucket_get(name).bucket_id, lambda old: replace(old, configs=configs))
        self.cost.clear()

    def _sweeper(self, rewrite: Any = None) -> LifecycleSweeper:
        transitions = StorageClassTransitions(self._store, {"GLACIER"}, rewrite)
        actions = LifecycleActions(self._store, self._zapfs.sources, transitions, system_event_tasks)
        settings = LifecycleSettings("a", LifecycleClock(), 0, do_nothing)
        return LifecycleSweeper(self._store, self._zapfs.sources, actions, settings)

    def _until_idle(self, turn: Callable[[], bool]) -> None:
        self.cost["turns"] += 1
        while turn():
            self.cost["turns"] += 1

    def inventory(self) -> None:
        """Started as by a server. The seconds are its CPU time, its pauses and the intervals for which it waits."""
        self._store.config_put(self._bucket_id, "inventory", "all", INVENTORY_GRAMMAR.canonical(_INVENTORY), 9)
        running = Mock(config=Mock(settings=Settings()), failure_reporter=lambda *_: sys.exit)
        background.start_inventories(running, self._store, self._zapfs.objects, self._zapfs.accounts)
        ((method, (_, interval_s, turn), _),) = running.method_calls
        self.cost.clear()
        waits_s: list[float] = []
        begun_s = time.process_time()
        with patch.object(lookups, "gevent", Mock(sleep=waits_s.append)):
            self._until_idle(turn)
        if method != "run_every_until_idle":
            waits_s += [interval_s] * (self.cost["turns"] - 1)
        self.cost["seconds"] = round(time.process_time() - begun_s + sum(waits_s))
        manifest = self._store.currents_scan(self._store.bucket_get("lists").bucket_id, b"", True, None, 2)[1]
        assert manifest.key.endswith(b"/manifest.json")
        assert self.cost["versions"] == self._objects

    def only_aborts(self) -> None:
        self._set_rule("bucket", "", _ABORT)
        self._until_idle(self._sweeper().turn)

    def empty_prefix(self) -> None:
        self._set_rule("bucket", "tmp/", _EXPIRE)
        self._until_idle(self._sweeper().turn)

    def failing_action(self) -> None:
        """Half an hour in which the transition of one object fails. Its prefix has 100 objects."""

        def rewrite(_bucket: Bucket, version: Any, _class: str) -> None:
            if version.key == b"data/000000001":
                raise Corrupt("a damaged chunk")

        self._set_rule("bucket", "data/0000000", _MOVE)
        sweeper = self._sweeper(rewrite)
        for _ in range(1_800 // self._interval_s):
            self._until_idle(sweeper.turn)
            self._zapfs.later(self._interval_s)
        assert sweeper.outcomes["failed"] > 1
        self.cost["passes"] = sweeper.outcomes["failed"]

    def small_bucket(self) -> None:
        """Up to three turns, until the one object of `logs` expires. `bucket` is due for transitions of 50 ms."""

        def rewrite(*_: object) -> None:
            self._zapfs.now_ms += 50

        logs_id = self._store.bucket_get("logs").bucket_id
        self._fill("logs", 1)
        self._set_rule("logs", "", _EXPIRE)
        self._set_rule("bucket", "", _MOVE)
        sweeper = self._sweeper(rewrite)
        while not self.cost["expired"] and self.cost["turns"] < 3:
            assert sweeper.turn()
            self.cost["turns"] += 1
            self.cost["expired"] = not self._store.currents_scan(logs_id, b"", True, None, 1)

    def snapshot_listing(self) -> None:
        """The first page. `versions`: the keys up to its marker."""
        with self._statements_measured():
            page = self._zapfs.listing.objects(self._zapfs.call(), "bucket--empty-s3alias", "", ListingQuery())
        self.cost["versions"] = int(page.last.removeprefix(b"data/")) if page.last else self._objects

    def recount(self) -> None:
        with self._statements_measured():
            self.cost["versions"] = self._store.bucket_recount(self._bucket_id).objects
        assert self.cost["versions"] == self._objects

    @contextmanager
    def _statements_measured(self) -> Iterator[None]:
        steps = Counter[str]()

        def step() -> None:
            steps["current"] += 1
            self.cost["longest statement"] = max(self.cost["longest statement"], steps["current"])

        for connection in self._connections:
            connection.set_trace_callback(lambda _: steps.clear())
            connection.set_progress_handler(step, 100)
        yield
        for connection in self._connections:
            connection.set_trace_callback(None)
            connection.set_progress_handler(None, 0)


def measure_bucket(root: Path, objects: int) -> Costs:
    """The costs of each job on a bucket of this size."""
    root.mkdir()
    costs: Costs = {}
    with _server(root) as (zapfs, connections):
        large = LargeBucket(zapfs, connections, objects)
        reading = large.snapshot_listing, large.recount, large.inventory
        for job in (*reading, large.only_aborts, large.empty_prefix, large.failing_action, large.small_bucket):
            large.cost = costs[job.__name__.replace("_", " ")] = Counter()
            job()
    return costs


def bucket_violations(small: Costs, large: Costs) -> list[str]:
    """The goals that the jobs of a large bucket miss."""
    files = large["inventory"]["versions"] // limits.INVENTORY_FILE_ROWS
    goals_met = {
        "an inventory ends within a minute": large["inventory"]["seconds"] < 60,
        "an inventory makes a few commits for each file": files < large["inventory"]["commits"] <= 5 * files + 10,
        "a rule for uploads reads no version": not large["only aborts"]["versions"],
        "a rule for an empty prefix reads no version": not large["empty prefix"]["versions"],
        "the delay after a failed action doubles": large["failing action"]["passes"] <= 5,
        "a small bucket is processed within one turn": large["small bucket"]["turns"] == 1,
    }
    constant = [(job, "commits") for job in ("only aborts", "empty prefix", "failing action", "small bucket")]
    constant += [("snapshot listing", "versions"), ("recount", "longest statement")]
    grown = [f"{job}: {name} grow" for job, name in constant if large[job][name] > 1.1 * small[job][name]]
    return [goal for goal, is_met in goals_met.items() if not is_met] + grown


def _print_table(small: Costs, large: Costs, columns: tuple[str, ...]) -> None:
    print(f"{'job':<20}", *(f"{name:>18}" for name in columns))
    for job in small:
        print(f"{job:<20}", *(f"{small[job][name]} / {large[job][name]}".rjust(18) for name in columns))


def main() -> int:
    with tempfile.TemporaryDirectory() as directory:
        small, large = (measure(Path(directory, str(size[0])), *size) for size in SIZES)
        in_buckets = [measure_bucket(Path(directory, f"bucket-{size}"), size) for size in BUCKET_SIZES]
    print("Ten idle minutes with", " / ".join(f"{each:,} buckets and {rows:,} chunks" for each, rows in SIZES))
    _print_table(small, large, (*COUNTS, "cpu_us"))
    print("One bucket with", " / ".join(f"{size:,}" for size in BUCKET_SIZES), "objects")
    _print_table(*in_buckets, BUCKET_COUNTS)
    slower = [f"{job}: CPU time grows" for job in small if large[job]["cpu_us"] > 3 * small[job]["cpu_us"] + 100_000]
    return goals.report(violations(small, large) + slower + bucket_violations(*in_buckets))


if __name__ == "__main__":
    sys.exit(main())
