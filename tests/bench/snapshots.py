"""The cost of bucket snapshots, as ratios within one run.

    python -m tests.bench.snapshots [--on sqlite|mariadb] [--objects 1000000] [--snapshots 1000] [--commit 70c70de9]
                                    [--rounds 5] [--seconds 0.8] [--only store|server]

The first table calls a metadata store directly, with rows that are inserted in bulk. The second sends S3 requests to
single servers: to a snapshot and its bucket, and to buckets without snapshots in this release and in `--commit`.
"""

import argparse
import statistics
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import closing
from functools import partial
from pathlib import Path

from app.adapters.metadata.database import VALUE_COLUMNS
from app.adapters.metadata.mysql import MysqlStore
from app.adapters.metadata.store import SqliteStore, SqlStore
from app.core.snapshot_model import Snapshot
from migrations.run import migrate_sqlite
from tests.bench.crew import Shot, measure
from tests.bench.machine import load_average, processor
from tests.bench.turns import CONNECTIONS, LISTED, SMALL, STORED, Side, in_turn
from tests.bench.versions import KEYS
from tests.chaos.upgrade.releases import unpack
from tests.support import sql_server
from tests.support.metadata_values import BUCKET, bucket, inline, new_id, snapshot
from tests.support.server import Server

BLOCK = 1_000  # keys that are copied by one statement
SMALL_BUCKET = 10_000
CALLS_PER_ROUND = 10
_RANGE = "bucket_id = ? AND key >= ? AND key < ?"


class Rows:
    """Fills buckets with copies of one block of heads. They share their contents, so they must never be deleted."""

    def __init__(self, store: SqlStore) -> None:
        self.store = store
        self._joined = "CONCAT(?, key)" if isinstance(store, MysqlStore) else "CAST(? || key AS BLOB)"
        store.bucket_create(bucket())
        for number in range(BLOCK):
            store.commit(inline(b"%03d" % number))

    def _run(self, statement: str, *values: object) -> None:
        self.store._database.change(lambda db: db.execute(statement, values).rowcount)

    def bucket_of(self, objects: int) -> bytes:
        """A new bucket with the keys 0000000, 0000001 and so on."""
        bucket_id = new_id()
        self.store.bucket_create(bucket(bucket_id.hex(), bucket_id))
        for block in range(objects // BLOCK):
            self._run(
                f"INSERT INTO obj_head (bucket_id, key, seq, {VALUE_COLUMNS}) "
                f"SELECT ?, {self._joined}, seq, {VALUE_COLUMNS} FROM obj_head WHERE bucket_id = ?",
                *(bucket_id, b"%04d" % block, BUCKET),
            )
        return bucket_id

    def take(self, bucket_id: bytes) -> Snapshot:
        return self.store.snapshot_take(snapshot(new_id().hex(), bucket_id))

    def change(self, newest: Snapshot, first: int, keys: int) -> None:
        """Leave the rows that a change of these keys would."""
        where = newest.bucket_id, b"%07d" % first, b"%07d" % (first + keys)
        self._run(
            f"INSERT INTO obj_past (bucket_id, key, died, born, held_id, seq, {VALUE_COLUMNS}) "
            f"SELECT bucket_id, key, ?, born, ref_id, seq, {VALUE_COLUMNS} FROM obj_head WHERE {_RANGE}",
            *(newest.number, *where),
        )
        self._run(f"UPDATE obj_head SET born = ? WHERE {_RANGE}", newest.number, *where)


def compare(name: str, measured: Callable[[], object], baseline: Callable[[], object], calls: int) -> str:
    """The median times of two calls, which alternate."""
    times: tuple[list[float], list[float]] = [], []
    for _ in range(calls):
        for call, found in zip((measured, baseline), times, strict=True):
            began = time.perf_counter()
            call()
            found.append(time.perf_counter() - began)
    first, second = map(statistics.median, times)
    return f"| {name} | {first * 1e3:.3f} ms | {second * 1e3:.3f} ms | {first / second:.2f} |"


def listings(store: SqlStore, taken: Snapshot) -> tuple[Callable[[], object], Callable[[], object]]:
    """The first page of a snapshot and of its bucket."""
    page = b"", True, None, BLOCK
    old, live = partial(store.snapshot_scan, taken, *page), partial(store.currents_scan, taken.bucket_id, *page)
    assert old() == live()
    assert len(old()) == BLOCK
    return old, live


def store_table(rows: Rows, objects: int, snapshots: int, calls: int) -> Iterator[str]:
    yield "| metadata store | time | baseline | ratio |\n|---|---|---|---|"
    store, few = rows.store, min(objects, SMALL_BUCKET)
    large, small = rows.bucket_of(objects), rows.bucket_of(few)
    takes = partial(rows.take, large), partial(rows.take, small)
    yield compare(f"take: {objects:,} objects, relative to {few:,}", *takes, calls)
    taken = rows.take(large)
    for first in range(0, objects, BLOCK):
        rows.change(taken, first, BLOCK // 10)
    for name, key in (("changed", b"0000050"), ("unchanged", b"0000500")):
        gets = partial(store.snapshot_object, taken, key), partial(store.current_with_content, large, key)
        yield compare(f"get, {name} key: snapshot, relative to live", *gets, calls * 10)
    yield compare("list 1,000, a tenth changed: snapshot, relative to live", *listings(store, taken), calls)
    for changed in (BLOCK // 100, BLOCK):
        bucket_id, series = rows.bucket_of(BLOCK), []
        for first in range(0, snapshots * changed, changed):
            series.append(rows.take(bucket_id))
            rows.change(series[-1], first % BLOCK, changed)
        middle, name = series[snapshots // 2], f"{snapshots:,} snapshots, {changed:,} of 1,000 keys changed in each"
        yield compare(f"list 1,000, {name}", *listings(store, middle), max(1, calls // 10))
        gets = (
            partial(store.snapshot_object, middle, b"0000500"),
            partial(store.current_with_content, bucket_id, b"0000500"),
        )
        yield compare(f"get, {name}", *gets, calls)


def snapshot_lines(server: Server, rounds: int, seconds: float) -> Iterator[str]:
    """On the buckets of a Side. Half of the objects that are read, and a tenth of those listed, have changed."""
    raw = server.raw()
    for name in ("bench", "listed"):
        server.admin("snapshot", "create", name, "one")
    objects = [f"/get/{SMALL}/{number}" for number in range(STORED[SMALL])]
    changed = [f"/bench{key}" for key in objects[::2]] + [f"/listed/file-{each:05}" for each in range(0, LISTED, 10)]
    assert {raw.call("PUT", target, bytes(SMALL)).status for target in changed} == {200}
    for step, name, targets in (("GET 4 KiB", "bench", objects), ("LIST 1,000 keys", "listed", ["?list-type=2"])):
        shots = [
            Shot(
                server.s3_port,
                "GET",
                CONNECTIONS[SMALL],
                seconds,
                "",
                [path + each for each in targets],
                (),
                raw.signer,
            )
            for path in (f"/{name}--one-s3alias", f"/{name}")
        ]
        scores = [[measure(shot, server.pids()) for shot in shots] for _ in range(rounds)]
        rates = [statistics.median(score.rate for score in side) for side in zip(*scores, strict=True)]
        cpus = [statistics.median(score.cpu_us for score in side) for side in zip(*scores, strict=True)]
        yield _line(f"{step}: snapshot, relative to live", rates, cpus)


def _line(name: str, rates: list[float], cpus: list[float]) -> str:
    return f"| {name} | {rates[0]:,.0f} | {rates[0] / rates[1]:.2f} | {cpus[0]:,.0f} µs | {cpus[0] / cpus[1]:.2f} |"


def server_table(root: Path, commit: str, rounds: int, seconds: float) -> Iterator[str]:
    """Measure a server, and yield the lines of the table. `commit`: "" leaves out the comparison with it."""
    yield "\n| S3 | requests/s | ratio | CPU | ratio |\n|---|---|---|---|---|"
    with Server(root / "new", workers=1, credentials=KEYS) as new:
        side = Side(new, seconds)
        if commit:
            (root / "program").mkdir()
            with Server(root / "old", workers=1, credentials=KEYS, zapfs=unpack(commit, root / "program")) as old:
                steps = "PUT 4 KiB", "DELETE", "GET 4 KiB", "LIST 1,000 keys"
                for step, found in in_turn([side, Side(old, seconds)], steps, rounds):
                    name = f"{step}: no snapshots, relative to {commit}"
                    yield _line(name, [each.rate for each in found], [each.cpu_us for each in found])
        yield from snapshot_lines(new, rounds, seconds)


def open_store(on: str, root: Path) -> SqlStore:
    if on == "mariadb":
        sql_server.shared().wipe()
        return MysqlStore(sql_server.shared().url(), 2)
    migrate_sqlite(root / "zapfs.db")
    return SqliteStore(root / "zapfs.db")


def main() -> None:
    """Print the tables."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--on", choices=["sqlite", "mariadb"], default="sqlite", help="of the first table")
    parser.add_argument("--objects", type=int, default=1_000_000, help="a multiple of 1,000")
    parser.add_argument("--snapshots", type=int, default=1_000)
    parser.add_argument("--commit", default="70c70de9", help="the last one without snapshots; '' for no comparison")
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--seconds", type=float, default=0.8)
    parser.add_argument("--only", choices=["store", "server"])
    options = parser.parse_args()
    print(f"{processor()}, load {load_average()}, store on {options.on}")
    with tempfile.TemporaryDirectory(dir="/var/tmp") as directory:
        if options.only != "server":
            with closing(open_store(options.on, Path(directory))) as store:
                calls = options.rounds * CALLS_PER_ROUND
                for line in store_table(Rows(store), options.objects, options.snapshots, calls):
                    print(line, flush=True)
        if options.only != "store":
            for line in server_table(Path(directory), options.commit, options.rounds, options.seconds):
                print(line, flush=True)


if __name__ == "__main__":
    main()
