"""Features that span the shards of a database, and the faults of one shard. The shards are databases of MariaDB."""

import itertools
import os
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, suppress
from pathlib import Path

import gevent
import gevent.event
import pytest

from app.adapters.metadata import mysql
from app.adapters.metadata.mysql_dump import query
from app.core.backup_holds import BLOB_QUEUE, HELD_MS, TOTALS_NOTE
from app.core.cluster.database import DatabaseMark
from app.core.device_queues import queue_of
from app.core.errors import Conflict, Missing, S3Error, StoreError, Unavailable, WrongDatabase
from app.core.garbage_collection import Pause
from app.core.model import Bucket, FoundBlob, Task, make_id
from app.core.partitions import in_partition, partition_of
from app.core.s3.replication import Destination, queue_name
from app.ports.metadata import EVENT_QUEUE
from app.services.background.pauses import read_pause
from migrations import run
from tests.support import metadata_values as values
from tests.support import shards, sql_server
from tests.support.in_process_server import MIB, OWNER, QUARANTINE_S, noise
from tests.support.job_server import SSE_S3, JobServer

pytestmark = pytest.mark.system
ID = "ab" * 16
PLACES = {"bucket": 0, "near": 20, "far": 200}  # the first two are on the first shard
FIRST, SECOND = range(2)


def on_shard(url: str, number: int):
    address = mysql.parse_mysql_url(url)
    return mysql.cursor(address.of_shard(mysql.list_shards(address)[number]))


@pytest.fixture
def site(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[JobServer]:
    """A server with the buckets of PLACES. Closing it checks that no row is in a wrong partition."""
    monkeypatch.setattr(shards, "IS_FOR_ALL", True)
    monkeypatch.setattr(shards, "url_for", lambda _: shards.wiped_url())
    with monkeypatch.context() as unspread:
        unspread.setattr(mysql.MysqlStore, "bucket_place", lambda _, bucket, *_source: bucket)
        server = JobServer(tmp_path)
    for name in ("near", "far"):
        bucket_id = in_partition(server.zapfs.sources.new_id(), PLACES[name])
        server.store.bucket_create(Bucket(bucket_id, name, OWNER.canonical_id, server.zapfs.now_ms))
    with closing(server.zapfs):
        yield server


@pytest.fixture
def sent(monkeypatch: pytest.MonkeyPatch) -> list[tuple[str, int]]:
    """The database and the number of statements of each round trip."""
    trips = []
    run_statements = mysql.run_statements

    def recording(connection, text, statements):
        trips.append((connection.db.decode(), len(statements)))
        return run_statements(connection, text, statements)

    monkeypatch.setattr(mysql, "run_statements", recording)
    return trips


def new_bucket(store, name: str) -> Bucket:
    placed = store.bucket_place(Bucket(make_id(1, os.urandom(10)), name, values.OWNER, 1))
    store.bucket_create(placed)
    return placed


class TestNames:
    def test_of_racing_creators_one_succeeds_and_a_deleted_name_keeps_its_partition(self) -> None:
        url = shards.wiped_url()
        stores = [mysql.MysqlStore(url, 2) for _ in range(4)]
        stores[0].spreads = lambda _: False  # as a gateway with another setting

        def create(store) -> Bucket | None:
            with suppress(Conflict):
                return new_bucket(store, "name")
            return None

        (created,) = filter(None, [racing.get() for racing in [gevent.spawn(create, store) for store in stores]])
        assert {store.bucket_get("name").bucket_id for store in stores} == {created.bucket_id}
        stores[1].bucket_delete(created.bucket_id)
        with pytest.raises(Missing):
            stores[2].bucket_get("name")
        again = new_bucket(stores[3], "name")
        assert (partition_of(again.bucket_id), stores[2].bucket_get("name")) == (partition_of(created.bucket_id), again)
        for store in stores:
            store.close()

    def test_an_unsharded_database_keeps_new_buckets_in_partition_0(self) -> None:
        sql_server.shared().wipe()
        with closing(mysql.MysqlStore(sql_server.shared().url(), 2)) as store:
            assert {partition_of(new_bucket(store, f"name-{number}").bucket_id) for number in range(3)} == {0}

    def test_buckets_of_all_shards_are_listed_and_counted_together(self, site: JobServer) -> None:
        for name in PLACES:
            site.put("key", b"12345", bucket=name)
        assert [bucket.name for bucket in site.store.buckets_scan("", "", "bucket", 2)] == ["far", "near"]
        assert site.store.buckets_count(OWNER.canonical_id) == 3
        assert site.store.owner_usage(OWNER.canonical_id)[:2] == (3, 15)


class TestRequests:
    @pytest.mark.parametrize("size", [100, MIB])
    def test_a_request_uses_one_shard_and_the_statements_of_partition_0(self, site: JobServer, sent, size: int) -> None:
        costs = {}
        for name in ("bucket", "far"):
            site.bucket(name)
            sent.clear()
            site.put("key", noise(size), bucket=name)
            assert site.contents(name) == {"key": noise(size)}
            site.delete("key", name)
            costs[name] = {database for database, _ in sent}, [statements for _, statements in sent]
        assert (costs["bucket"][0], costs["far"][0]) == ({"sharded:-40"}, {"sharded:40-"})
        assert costs["far"][1] == costs["bucket"][1]

    def test_the_busier_of_two_equal_shards_has_at_most_65_percent_of_the_statements_of_64_buckets(self, sent) -> None:
        url = sql_server.shared().make_sharded("halves", ("-80", "80-"))
        with closing(mysql.MysqlStore(url, 2)) as store:
            for number in range(64):
                name = new_bucket(store, f"name-{number}").name
                for key in range(10):
                    store.commit(values.inline(b"%d" % key, bucket_id=store.bucket_get(name).bucket_id))
        by_shard = Counter[str]()
        for database, statements in sent:
            by_shard[database] += statements
        assert max(by_shard.values()) <= 0.65 * by_shard.total()


class TestCopies:
    @pytest.mark.parametrize("encryption", [{}, SSE_S3], ids=["plain", "encrypted"])
    def test_a_copy_between_any_partitions_outlives_its_source(self, site: JobServer, encryption) -> None:
        """Partitions of one shard share no chunk either."""
        objects = {"inline": b"small", "chunk": noise(MIB), "parts": [noise(5 * MIB, 2), b"end"]}
        for key, data in objects.items():
            site.put(key, data, encryption)
        expected = site.contents()
        for source, target in itertools.pairwise(["bucket", "near", "far", "bucket"]):
            site.snapshot(bucket=source)
            assert site.run("copy", bucket=source, target_bucket=target).state == "succeeded"
            site.run("delete", bucket=source)
            site.delete_snapshots(source)
            site.tiers.work(2)
            assert (site.contents(source), site.contents(target)) == ({}, expected)
        assert site.zapfs.blob_count() == 2
        site.zapfs.check()

    def test_a_clone_shares_the_chunks_unless_its_name_was_in_another_partition(self, site: JobServer) -> None:
        site.put("parts", [noise(5 * MIB), noise(MIB, 2)], SSE_S3)
        site.snapshot()
        site.store.bucket_delete(site.bucket("far").bucket_id)
        for clone, blobs in (("new", 2), ("far", 4)):
            assert site.run("clone", snapshot="before", target_bucket=clone).counts == {"cloned": 1}
            assert (site.contents(clone), site.zapfs.blob_count()) == (site.contents(), blobs)
        site.zapfs.check()

    def test_a_content_of_another_partition_is_refused(self, site: JobServer) -> None:
        foreign = values.inline(b"key", bucket_id=site.bucket("near").bucket_id)
        with pytest.raises(ValueError, match="is not of partition 0"):
            site.store.commit(foreign._replace(version=foreign.version._replace(bucket_id=site.bucket().bucket_id)))


class TestQueues:
    def test_events_of_all_shards_are_due_in_order_and_are_postponed_where_they_are(self, site: JobServer) -> None:
        store = site.store
        for due_ms, name in enumerate(("far", "bucket", "near")):
            store.tasks_put(EVENT_QUEUE, [Task(name.encode(), due_ms, b"")], site.bucket(name).bucket_id)
        store.tasks_update(EVENT_QUEUE, [Task(b"far", 9, b"again"), Task(b"gone", 0, b"")])
        assert [task.task_id for task in store.tasks_due(EVENT_QUEUE, 9, 9)] == [b"bucket", b"near", b"far"]
        store.tasks_done(EVENT_QUEUE, [b"far", b"near"])
        assert store.tasks_count(EVENT_QUEUE) == 1

    def queued_blobs(self, site: JobServer) -> list[bytes]:
        for name in PLACES:
            site.put("key", noise(MIB), bucket=name)
            site.delete("key", name)
        values.drain(site.store)
        blob_ids = site.store.blobs_due(HELD_MS - 1, 10)
        assert len(blob_ids) == len(PLACES)
        return blob_ids

    def test_a_hold_covers_the_blobs_of_all_shards_until_the_last_is_released(self, site: JobServer) -> None:
        store = site.store
        store.deletions_hold(BLOB_QUEUE, 7, dict.fromkeys(self.queued_blobs(site), 10))
        total = [(f"{TOTALS_NOTE}7/{BLOB_QUEUE}", b"30")]
        assert (store.blobs_due(HELD_MS - 1, 10), store.notes_scan(TOTALS_NOTE, "", 10)) == ([], total)
        assert [store.deletions_release_step(BLOB_QUEUE, 7, 1) for _ in range(2)] == [2, 1]
        assert store.notes_scan(TOTALS_NOTE, "", 10) == total
        assert store.deletions_release_step(BLOB_QUEUE, 7, 1) == 0
        assert (len(store.blobs_due(0, 10)), store.notes_scan(TOTALS_NOTE, "", 10)) == (3, [])

    def test_blobs_of_all_shards_wait_until_the_last_device_has_deleted_them(self, site: JobServer) -> None:
        store = site.store
        blob_ids = self.queued_blobs(site)
        store.deletions_defer({device: dict.fromkeys(blob_ids, 10) for device in (1, 2)}, 5)
        assert (store.blobs_due(HELD_MS - 1, 10), set(store.deletions_waiting(blob_ids))) == ([], set(blob_ids))
        assert [store.deletions_finish(device, blob_ids) for device in (1, 2)] == [0, 3]
        assert (store.gc_counts().blobs_waiting, store.tasks_count(queue_of(2))) == (0, 0)

    def test_a_blob_is_no_orphan_while_another_shard_than_that_of_its_writer_names_it(self, site: JobServer) -> None:
        site.put("key", noise(MIB), bucket="far")
        (name,) = site.zapfs.chunks.names()
        restored = FoundBlob(name.blob_id, name.chunk_id, site.zapfs.sources.new_id())
        assert site.store.blobs_classify([restored]) == ([], [])
        assert site.store.blobs_queue_orphans([restored], 0) == 0

    def test_a_gateway_without_the_collectors_lease_releases_the_shards_that_are_free(self, site: JobServer) -> None:
        zapfs = site.zapfs
        for name in ("near", "far"):
            site.put("key", noise(MIB), bucket=name)
            site.delete("key", name)
        first, second = site.store.by_shard().values()
        assert site.store.lease_take("gc", "other", zapfs.now_ms, 60_000)
        assert first.lease_take("gc/-40", "other", zapfs.now_ms, 60_000)
        assert not zapfs.gc.run().ran
        assert (first.gc_counts().outbox, second.gc_counts().outbox) == (1, 0)
        assert second.lease_take("gc/40-", "other", zapfs.now_ms, 60_000)

    def test_the_totals_of_all_shards_add_up(self, site: JobServer) -> None:
        site.put("before", noise(MIB), bucket="far")
        while site.store.totals_count_step(10):
            pass
        for name in PLACES:
            site.put("after", noise(MIB, 2), bucket=name)
        totals = site.store.chunk_totals()
        assert (totals.chunks, totals.chunk_bytes, totals.is_complete) == (4, 4 * MIB, True)

    def test_a_reshard_does_not_separate_the_counters_of_the_totals(self, site: JobServer) -> None:
        while site.store.totals_count_step(10):
            pass
        for name in ("near", "far"):
            site.put("key", noise(MIB), bucket=name)
        for number in (FIRST, SECOND):
            with on_shard(shards.shared_url(), number) as cursor:
                counters = query(cursor, "SELECT DISTINCT shard FROM bucket_usage WHERE bucket_id LIKE 'chunk totals%'")
                assert counters == query(cursor, "SELECT shard FROM note WHERE name LIKE 'totals/position%'")


def table_rows(url: str, number: int) -> dict[str, list]:
    with on_shard(url, number) as cursor:
        tables = [table for table in run.mysql_tables() if table not in sql_server.KEPT]
        return {table: query(cursor, f"SELECT * FROM {table}") for table in tables}


def load_rows(url: str, number: int, tables: dict[str, list]) -> None:
    with on_shard(url, number) as cursor:
        sql_server.wipe_tables(cursor)
        for table, rows in tables.items():
            if rows:
                cursor.executemany(f"INSERT INTO {table} VALUES ({', '.join(['%s'] * len(rows[0]))})", rows)


class Faults:
    """Each bucket has an old and a new object, and garbage. `older`: the shards as they were before the new ones."""

    def __init__(self, site: JobServer) -> None:
        self.site = site
        self.url = site.zapfs.url
        self.mark = DatabaseMark(ID)
        self.database = site.store.verify_against(lambda: self.mark, itertools.count().__next__, 0)
        self.database.ensure_id(ID)
        for name in PLACES:
            site.put("old", noise(MIB), bucket=name)
        self.older = [table_rows(self.url, number) for number in (FIRST, SECOND)]
        for name in PLACES:
            site.put("new", noise(MIB, 2), bucket=name)
            site.put("garbage", noise(MIB, 3), bucket=name)
            site.delete("garbage", name)

    @contextmanager
    def replaced(self, number: int, tables: dict[str, list]) -> Iterator[None]:
        right = table_rows(self.url, number)
        load_rows(self.url, number, tables)
        yield
        load_rows(self.url, number, right)

    @contextmanager
    def stopped(self, number: int) -> Iterator[None]:
        def refuse(database, *args):
            if bool(database._shard.first) == bool(number):
                raise Unavailable(f"shard {database._shard.name} is unreachable")
            return run_once(database, *args)

        run_once = mysql.MysqlDatabase._run_once
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(mysql.MysqlDatabase, "_run_once", refuse)
            yield

    def collect_for_weeks(self) -> None:
        zapfs = self.site.zapfs
        for _ in range(4):
            with suppress(StoreError):
                zapfs.gc.run(hurry=True)
            zapfs.later(QUARANTINE_S + 1)


@pytest.mark.parametrize(("arrivals", "checks"), [([0.0] * 8, 1), ([0.0, 0.05, 0.15, 0.2], 2)])
def test_operations_that_arrive_together_share_a_slow_check(site: JobServer, monkeypatch, arrivals, checks) -> None:
    now = 0.0
    database = site.store.verify_against(lambda: DatabaseMark(ID), lambda: now, 0)
    database.ensure_id(ID)
    verify = database._verify
    responds = gevent.event.Event()
    begun = []

    def verify_slowly(partition: int) -> None:
        nonlocal now
        begun.append(partition)
        responds.wait()
        verify(partition)
        now += 1

    monkeypatch.setattr(database, "_verify", verify_slowly)
    operations = []
    for now in arrivals:  # noqa: B007 -- the clock reads it
        operations.append(gevent.spawn(database.run, 0, lambda _: None, str))
        gevent.sleep(0)
    responds.set()
    gevent.joinall(operations, raise_error=True)
    assert len(begun) == checks


FAULTS: dict[str, Callable] = {
    "unreachable": lambda faults, number: faults.stopped(number),
    "older copy": lambda faults, number: faults.replaced(number, faults.older[number]),
    "empty": lambda faults, number: faults.replaced(number, {}),
    "(should have partitions|is empty)": lambda faults, number: faults.replaced(number, faults.older[1 - number]),
}


@pytest.mark.parametrize("cause", FAULTS, ids=["stopped", "older", "empty", "swapped"])
@pytest.mark.parametrize("number", [FIRST, SECOND], ids=["first", "second"])
def test_a_wrong_shard_is_named_stops_only_its_buckets_and_loses_no_blob(site: JobServer, cause, number) -> None:
    faults = Faults(site)
    expected = site.contents()
    affected, other = ("near", "far") if number == FIRST else ("far", "near")
    with FAULTS[cause](faults, number):
        with pytest.raises((Unavailable, S3Error), match=f"shard {shards.SHARDS[number]} .*{cause}"):
            site.contents(affected)
        with pytest.raises(Unavailable):
            site.store.buckets_scan("", "", "", 10)
        site.store._named.clear()  # as a worker that has just started
        site.put("during", b"written", bucket=other)
        assert site.contents(other) == expected | {"during": b"written"}
        faults.collect_for_weeks()
        assert site.zapfs.blob_count() == (9 if number == FIRST else 7)  # only the first shard's garbage is gone
    faults.collect_for_weeks()
    assert (site.contents(affected), site.zapfs.blob_count()) == (expected, 6)
    site.zapfs.check()


def test_objects_move_to_their_tier_while_another_shard_is_stopped(site: JobServer) -> None:
    faults = Faults(site)
    site.put("cold", noise(MIB), {"x-amz-storage-class": "COLD"}, "near")
    with faults.stopped(SECOND):
        site.tiers.worker.step()
        site.tiers.worker.wait()
        assert (site.version("cold", "near").attributes.is_here, site.tiers.failures) == (False, [])
        with pytest.raises(Unavailable):
            site.store.tasks_due(EVENT_QUEUE, 0, 1)
        stopped_queue = queue_name(in_partition(bytes(16), PLACES["far"]), Destination("", "near"))
        assert site.store.tasks_due(stopped_queue, 0, 1, is_hint=True) == []
        assert site.store.prefixes_in_use(["tier", stopped_queue], [], is_hint=True) == ({"tier"}, set())


class TestAcceptance:
    def test_an_older_shard_stays_refused_although_a_new_gateway_knows_nothing_of_it(self, site: JobServer) -> None:
        faults = Faults(site)
        load_rows(faults.url, SECOND, faults.older[SECOND])
        assert "older copy" in str(*faults.database.verify_others().errors.values())
        with closing(mysql.MysqlStore(faults.url, 1)) as store:
            store.verify_against(lambda: DatabaseMark(ID), itertools.count().__next__, 0)
            with pytest.raises(WrongDatabase, match="a gateway found"):
                store.bucket_get("far")

    def test_accepting_an_older_shard_pauses_collection_and_makes_the_newer_copy_wrong(self, site: JobServer) -> None:
        faults = Faults(site)
        newer = table_rows(faults.url, SECOND)
        load_rows(faults.url, SECOND, faults.older[SECOND])
        faults.mark = faults.database.accept(Pause("accepted", 1))
        assert (list(site.contents("far")), list(site.contents("near"))) == (["old"], ["new", "old"])
        assert read_pause(site.store).reason == "accepted"
        with faults.replaced(SECOND, newer), pytest.raises(WrongDatabase, match="older copy"):
            site.contents("far")

    def test_accepting_an_empty_first_shard_finds_the_buckets_of_the_others_again(self, site: JobServer) -> None:
        faults = Faults(site)
        load_rows(faults.url, FIRST, {})
        faults.mark = faults.database.accept(Pause("accepted", 1))
        site.store._named.clear()
        assert list(site.contents("far")) == ["new", "old"]
        with pytest.raises(Conflict):
            new_bucket(site.store, "far")

    def test_a_shard_is_not_accepted_while_another_has_a_bucket_of_the_same_name(self, site: JobServer) -> None:
        faults = Faults(site)
        newer = table_rows(faults.url, FIRST)
        load_rows(faults.url, FIRST, {})
        faults.mark = faults.database.accept(Pause("accepted", 1))
        second = Bucket(in_partition(site.zapfs.sources.new_id(), 201), "near", OWNER.canonical_id, 1)
        site.store.bucket_create(second)
        load_rows(faults.url, FIRST, newer)
        with pytest.raises(WrongDatabase, match="shards -40 and 40- each have a bucket named near"):
            faults.database.accept(Pause("accepted", 1))
        site.store._named.clear()
        site.store.bucket_delete(site.store.bucket_get("near").bucket_id)
        faults.mark = faults.database.accept(Pause("accepted", 1))
        assert list(site.contents("near")) == ["new", "old"]

    def test_a_swapped_shard_is_not_accepted(self, site: JobServer) -> None:
        faults = Faults(site)
        with faults.replaced(FIRST, faults.older[SECOND]), pytest.raises(WrongDatabase, match="its own database"):
            faults.database.accept(Pause("accepted", 1))


def test_a_shard_with_the_tables_but_without_their_history_is_migrated_as_a_current_one() -> None:
    """Reshard copies no rows of that table."""
    with on_shard(shards.shared_url(), SECOND) as cursor:
        history = run.mysql_history(cursor)
        cursor.execute("DELETE FROM schema_migration")
        run.require_current(cursor)
        assert run.migrate_mysql(cursor) == len(history)
        assert query(cursor, "SELECT * FROM schema_migration ORDER BY number") == history
