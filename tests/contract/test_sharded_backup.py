"""Backups of a sharded database, and restores into other layouts. The shards are databases of one MariaDB server."""

import base64
import json
import os
import sqlite3
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from time import monotonic
from unittest.mock import patch

import pytest
from blake3 import blake3

from app.adapters.metadata import mysql, mysql_sharded_restore
from app.adapters.metadata.database import BUCKET_COLUMNS
from app.adapters.metadata.mysql_dump import DERIVED, query
from app.adapters.metadata.mysql_restore import DatabaseInUse, Restore
from app.adapters.metadata.mysql_sharded_restore import open_restore
from app.adapters.metadata.store import SqliteStore
from app.backup.procedures.chunk_restore import ChunkRestore
from app.backup.procedures.restore_source import RestoreRequest, open_backup
from app.backup.procedures.source import MetadataSource
from app.backup.procedures.sql_loading import SqlTarget
from app.backup.rules.manifests import copy_name
from app.backup.rules.progress import Progress
from app.backup.stores import contents, shard_snapshots
from app.backup.stores.blocks import BlockStore
from app.backup.stores.catalog import Catalog
from app.backup.stores.chunk_map import ChunkMap
from app.backup.stores.files import DirectoryFiles
from app.backup.stores.repository import Repository
from app.backup.stores.shard_snapshots import open_snapshot
from app.cli.command import main
from app.config.settings import Settings
from app.core.cluster.database import DatabaseMark
from app.core.errors import Conflict, Missing, StoreError, Unavailable, WrongDatabase
from app.core.garbage_collection import Pause
from app.core.model import ChunkEntry, Content, Task, make_id
from app.core.partitions import beside, in_partition, parse_shards, partition_digest, partition_of
from app.core.placement.cluster_map import EMPTY_PLACEMENT
from app.core.s3.tiers import MOVE_QUEUE
from app.operations.clock import now_ms
from app.operations.database.gateway_database import RememberedMark
from app.ports.metadata import Commit
from app.ports.storage import BlobName
from app.services.background.holds import blob_written_ms, read_holds
from migrations.run import migrate_mysql, mysql_tables
from tests.support import in_process_server, sql_server
from tests.support.backup.backed_up_server import BackedUpServer
from tests.support.backup.backups import flip_bit
from tests.support.in_process_server import OWNER, noise
from tests.support.metadata_values import bucket, drain, marker, version
from tests.support.partition_check import misplaced_rows
from tests.support.storage.memory_chunk_store import MemoryStore
from tests.support.waiting import wait_until

pytestmark = pytest.mark.system
ID = "ab" * 16
TWO = ("-80", "80-")
THREE = ("-40", "40-c0", "c0-")
PARTITIONS = (0, 4, 0x7F, 0x80, 0xFF)
PAGE_ROWS = 4


def on_shard(url: str, number: int):
    address = mysql.parse_mysql_url(url)
    return mysql.cursor(address.of_shard(mysql.list_shards(address)[number]))


def run_sql(url: str, number: int, statement: str) -> list:
    with on_shard(url, number) as cursor:
        return query(cursor, statement)


def database(name: str, shards: tuple[str, ...] = ()) -> str:
    """The URL of a database without rows. Its tables are kept between tests, because creating them is slow."""
    server = sql_server.shared()
    name = f"{name}{len(shards)}"
    names = [f"{name}:{shard}" for shard in shards] or [name]
    with mysql.cursor(mysql.parse_mysql_url(server.url("mysql"))) as cursor:
        if (names[0],) not in query(cursor, "SHOW DATABASES"):
            return server.make_sharded(name, shards) if shards else server.make(name)
    for shard in names:
        server.wipe(shard)
    return server.url(name) + (f"&shards={','.join(shards)}" if shards else "")


class Site:
    """A server on two shards with a bucket in each of PARTITIONS. Equal data is in all of them."""

    def __init__(self, root: Path, url: str) -> None:
        self.root = root
        self.url = url
        self.store = mysql.MysqlStore(url, 4)
        self.expected = DatabaseMark()
        self.verified = self.store.verify_against(lambda: self.expected, monotonic, 0)
        self.verified.ensure_id(ID)
        self.expected = DatabaseMark(ID)
        with patch.object(in_process_server, "SqliteStore", return_value=self.store):
            self.server = BackedUpServer(root, metadata_url=url, node_id="gateway-1")
        self.objects: dict[tuple[str, bytes], bytes] = {}
        for partition in PARTITIONS:
            name = f"bucket-{partition}"
            self.store.bucket_create(bucket(name, in_partition(self.new_id(), partition), OWNER.canonical_id))
            for number in range(2 * PAGE_ROWS + partition % 2):
                self.put(name, b"key %d" % number, noise(1_000 + number))
            self.put(name, b"key 0", b"the former data is queued for deletion")
            self.store.tasks_put(MOVE_QUEUE, [Task(in_partition(self.new_id(), partition), 1, b"")])
        drain(self.store)

    def new_id(self) -> bytes:
        self.server.zapfs.now_ms += 1
        return make_id(self.server.zapfs.now_ms - 10**10, os.urandom(10))

    def put(self, name: str, key: bytes, data: bytes) -> None:
        bucket_id = self.store.bucket_get(name).bucket_id
        ref_id = beside(self.new_id(), bucket_id)
        entry = ChunkEntry(partition_digest(blake3(data).digest(), ref_id), self.new_id(), len(data))
        self.server.zapfs.chunks.put(BlobName(entry.blob_id, entry.chunk_id, ref_id), memoryview(data))
        content = Content(ref_id, len(data), None, (entry,))
        self.store.commit(
            Commit(version(key, ref_id, len(data), bucket_id), content, None, frozenset([entry.chunk_id]))
        )
        self.objects[name, key] = data
        self.expected = self.verified.verify().at_least(self.verified.verify_others()[0])
        self.newest_blob = entry.blob_id

    def restore_to_file(self, chunks: MemoryStore) -> Path:
        """Restore the newest full backup to other devices and an SQLite file."""
        offload = self.server.zapfs.offload
        repository = Repository(DirectoryFiles(self.server.destination, offload.call))
        repository.unlock(self.server.zapfs.accounts.sealer)
        request = RestoreRequest(repository, repository.list_backups().backups[0], [bytes(32)], Progress(), print)
        (work := self.root / "restoring").mkdir()
        with (
            open_backup(Settings(data_dir=work), request, work, offload) as backup,
            closing(ChunkMap(work / "chunks.db")) as moved,
        ):
            backup.fetch_database()
            ChunkRestore(backup, moved, chunks, EMPTY_PLACEMENT).run(is_in_place=False)
            moved.rewrite(backup.database)
        return backup.database


def read_objects(store, chunks) -> dict[tuple[str, bytes], bytes]:
    found = {}
    for listed in store.buckets_scan(OWNER.canonical_id, "", "", 100):
        bucket_id = store.bucket_get(listed.name).bucket_id
        for number in range(20):
            try:
                current, page = store.current_with_content(bucket_id, b"key %d" % number)
            except Missing:
                continue
            (entry,) = page.chunks
            assert store.chunks_live([entry.chunk_id], current.ref_id) == {entry.chunk_id: entry.blob_id}
            with chunks.open(entry.blob_id, entry.length) as reader:
                found[listed.name, current.key] = data = bytes(reader.read(0, entry.length))
            assert entry.chunk_id == partition_digest(blake3(data).digest(), bucket_id)
    return found


def accept_and_read(url: str, site: Site, chunks: MemoryStore) -> dict[tuple[str, bytes], bytes]:
    assert misplaced_rows(url) == []
    for number in range(len(mysql.list_shards(mysql.parse_mysql_url(url)))):
        assert [table for table in DERIVED if run_sql(url, number, f"SELECT 1 FROM {table}")] == []
    with closing(mysql.MysqlStore(url, 2)) as store:
        store.verify_against(lambda: site.expected, monotonic, 0).accept(Pause("restored", 1))
        assert len(store.tasks_due(MOVE_QUEUE, 2, 100)) == len(store.blobs_due(2**60, 100)) == len(PARTITIONS)
        return read_objects(store, chunks)


@pytest.fixture
def site(tmp_path, monkeypatch) -> Iterator[Site]:
    monkeypatch.setattr(shard_snapshots, "_ROWS_OF_ALL_PAGES", 0)
    monkeypatch.setattr(shard_snapshots, "_PAGE_ROWS_MIN", PAGE_ROWS)
    monkeypatch.setattr(mysql_sharded_restore, "POSITION_CHECK_SECONDS", 0)
    monkeypatch.setattr(MetadataSource, "database_id", ID)
    made = Site(tmp_path, database("original", TWO))
    monkeypatch.setattr(RememberedMark, "expected", lambda *_: made.expected)
    with closing(made.server):
        yield made


@pytest.fixture
def zapfs(site, tmp_path, monkeypatch, capsys):
    """Runs `zapfs database` and returns its output."""
    monkeypatch.setenv("ZAPFS_DATA_DIR", str(tmp_path / "gateway"))
    monkeypatch.setenv("ZAPFS_DATABASE_BACKUP_TO", str(tmp_path / "database-backups"))
    monkeypatch.setenv("ZAPFS_IAM_MASTER_KEY", base64.b64encode(bytes(range(32))).decode())
    monkeypatch.setenv("ZAPFS_DISK_RESERVE_BYTES", "0")

    def run(url: str, *words: str, succeeds: bool = True) -> str:
        monkeypatch.setenv("ZAPFS_METADATA_URL", url)
        code = main(["database", *words])
        output = "".join(capsys.readouterr())
        assert (code == 0) == succeeds, output
        return output

    return run


def test_files_of_every_partition_are_written_without_a_server(site, tmp_path, monkeypatch):
    monkeypatch.setenv("ZAPFS_DATA_DIR", str(tmp_path / "absent"))
    monkeypatch.setenv("ZAPFS_IAM_MASTER_KEY", base64.b64encode(bytes(32)).decode())
    site.server.back_up()
    for name in {name for name, _ in site.objects}:
        options = "--bucket", name, "--to-directory", str(tmp_path / name)
        assert main(["backup", "restore", str(site.server.destination), *options]) == 0
    assert {(name, key): (tmp_path / name / key.decode()).read_bytes() for name, key in site.objects} == site.objects


def test_database_backup_restores_into_one_and_three_shards(site, zapfs):
    assert json.loads(zapfs(site.url, "backup", "--json"))["versions"] == len(site.objects)
    assert [hold.gap[0] for hold in read_holds(site.store)] == [blob_written_ms(site.newest_blob)]
    for url in (database("copy"), database("copy", THREE)):
        zapfs(url, "restore")
        assert accept_and_read(url, site, site.server.zapfs.chunks) == site.objects


def test_database_backup_of_an_earlier_schema_restores_into_the_first_shard(site, zapfs):
    with mysql.cursor(mysql.parse_mysql_url(sql_server.shared().url("mysql"))) as cursor:
        cursor.execute("CREATE DATABASE unpartitioned")
    with on_shard(earlier := sql_server.shared().url("unpartitioned"), 0) as cursor:
        migrate_mysql(cursor, up_to=8)
        cursor.execute("INSERT INTO note VALUES ('database', %s)", (ID,))
        cursor.execute(
            f"INSERT INTO bucket ({BUCKET_COLUMNS}) VALUES (%s, 'old', '', 1, '', 'off', 0)", (site.new_id(),)
        )
    site.expected = DatabaseMark()
    zapfs(earlier, "backup")
    zapfs(url := database("copy", TWO), "restore")
    assert [run_sql(url, number, "SELECT name, shard FROM bucket") for number in (0, 1)] == [[("old", 0)], []]


def test_gateway_without_a_mirror_does_not_reuse_the_damaged_blocks_of_the_last_backup(site):
    site.server.back_up()
    repository = Repository(DirectoryFiles(site.server.destination, site.server.zapfs.offload.call))
    repository.unlock(site.server.zapfs.accounts.sealer)
    with closing(Catalog(site.root / "catalog.db")) as catalog:
        blocks = BlockStore(repository.files, catalog, site.server.zapfs.offload.call, os.urandom)
        blocks.load(Progress())
        for keys in blocks.walk(repository.list_backups().backups[0].database_blocks):
            for path, block in (copy for key in set(keys) for copy in catalog.copies(key)):
                flip_bit(site.server.destination / path, block.start)
    (site.root / "data/backup-cache/mirror.db").unlink()

    site.server.back_up()

    with closing(SqliteStore(site.restore_to_file(chunks := MemoryStore()))) as store:
        assert read_objects(store, chunks) == site.objects


def test_gateway_without_a_mirror_dates_its_backup_after_reading_the_last_one(site, monkeypatch):
    def assemble_slowly(*arguments):
        assemble(*arguments)
        began_ms = now_ms()
        wait_until(lambda: now_ms() > began_ms)
        read_ms.append(now_ms())

    assemble, read_ms, server = contents.assemble_file, [], site.server
    server.back_up()
    (site.root / "data/backup-cache/mirror.db").unlink()
    monkeypatch.setattr(contents, "assemble_file", assemble_slowly)

    job = server.wait(server.writer.start_backup(server.writer.destination("")))

    assert job.started_ms < read_ms[0] <= job.created_ms
    assert job.result["name"] == copy_name(job.created_ms, 2)
    with closing(SqliteStore(site.restore_to_file(MemoryStore()))) as store:
        assert read_holds(store)[-1].created_ms == job.created_ms


def test_full_backup_follows_changes_and_restores_into_sqlite_and_any_shards(site):
    site.server.back_up()
    for name, key in [entry for entry in site.objects if entry[0] in ("bucket-127", "bucket-128")]:
        bucket_id = site.store.bucket_get(name).bucket_id
        site.store.delete_current(bucket_id, key, marker(key, bucket_id))
        del site.objects[name, key]
    site.put("bucket-255", b"key 19", b"later")
    site.server.back_up()

    path = site.restore_to_file(chunks := MemoryStore())

    with closing(SqliteStore(path)) as store:
        assert read_objects(store, chunks) == site.objects
    assert {partition_of(name.ref_id) for name in chunks.names()} == set(PARTITIONS)
    for url in (database("copy"), database("copy", TWO), database("copy", THREE)):
        with closing(sqlite3.connect(path)) as source, SqlTarget(Settings(metadata_url=url)).loaded(source, Progress()):
            pass
        assert accept_and_read(url, site, chunks) == site.objects


@pytest.mark.parametrize(
    ("fault", "cause"),
    [
        ("DELETE FROM partition_identity", "is empty"),
        ("UPDATE partition_position SET changes = changes - 1", "older copy"),
        ("UPDATE partition_identity SET database_id = 'other'", "belongs to database other"),
        ("UPDATE partition_identity SET number = number - 128", "should have partitions"),
        ("INSERT INTO note (name, document) VALUES ('database', '')", "both have the key"),
        ("UPDATE content SET ref_id = x'01' LIMIT 1", "rows of another shard"),
    ],
)
def test_wrong_shard_fails_both_kinds_of_backup(site, zapfs, fault, cause):
    run_sql(site.url, 1, fault)
    job = site.server.wait(site.server.writer.start_backup(site.server.writer.destination("")))
    for error in (job.error, zapfs(site.url, "backup", succeeds=False)):
        assert cause in error
        assert "80-" in error
    assert not list(site.root.glob("database-backups/database/*.json"))


def test_emptied_shard_does_not_prove_that_a_cluster_has_no_objects(site):
    target = SqlTarget(Settings(metadata_url=site.url))
    assert target.has_partitions_of(site.expected)
    sql_server.shared().wipe("original2:80-")
    assert not target.has_partitions_of(site.expected)


def test_missing_shard_fails_the_backup(site, zapfs):
    error = zapfs(site.url.replace("80-", "80-c0,c0-"), "backup", succeeds=False)
    assert "shard c0-" in error


def test_snapshots_ignore_later_writes_and_are_kept_alive_while_the_reader_waits(site, monkeypatch):
    monkeypatch.setattr(shard_snapshots, "DATABASE_BACKUP_KEEPALIVE_SECONDS", 0.1)
    with open_snapshot(mysql.parse_mysql_url(site.url)) as snapshot:
        for reader in snapshot.readers:
            reader.call(reader.snapshot.rows, "SET SESSION wait_timeout = 2")
        lines = snapshot.lines(["obj_version"])
        begun = [next(lines), next(lines)]
        site.put("bucket-255", b"key 19", b"later")
        with on_shard(site.url, 0) as idle:
            idle.execute("SET SESSION wait_timeout = 3")
            listed = f"SELECT 1 FROM information_schema.processlist WHERE id = {idle.connection.thread_id()}"
            wait_until(lambda: not run_sql(site.url, 0, listed), 60)
        assert len([*begun, *lines]) == 1 + len(site.objects) - 1


def test_snapshot_fails_if_a_transaction_ends_or_the_shards_change(site):
    address = mysql.parse_mysql_url(site.url)
    with open_snapshot(address) as snapshot:
        snapshot.readers[1].snapshot.rows("ROLLBACK")
        with pytest.raises(StoreError, match="shard 80-"):
            list(snapshot.lines(mysql_tables()))
    with (
        open_snapshot(address) as snapshot,
        patch.object(mysql, "list_shards", return_value=parse_shards(THREE)),
        pytest.raises(Unavailable, match="shards of the database changed"),
    ):
        list(snapshot.lines(mysql_tables()))


def test_a_transaction_that_a_cut_over_ends_is_reported_as_a_change_of_the_shards(site, monkeypatch):
    def read_across_cut_over():
        with open_snapshot(mysql.parse_mysql_url(site.url)) as snapshot:
            monkeypatch.setattr(mysql, "list_shards", lambda _: parse_shards(THREE))
            snapshot.readers[1].snapshot.rows("ROLLBACK")
            list(snapshot.lines(mysql_tables()))

    with pytest.raises(Unavailable, match="shards of the database changed"):
        read_across_cut_over()


def test_task_that_is_queued_on_two_shards_is_restored_once(site, zapfs):
    for number in (0, 1):
        run_sql(site.url, number, f"INSERT INTO task VALUES ('events/a', 'id', 1, '', {number << 63})")
    zapfs(site.url, "backup")
    zapfs(url := database("copy"), "restore")
    assert run_sql(url, 0, "SELECT count(*) FROM task WHERE task_id = 'id'") == [(1,)]


def test_restore_changes_no_shard_if_one_has_buckets(site):
    for table in ("bucket", "obj_head", "obj_version"):
        run_sql(site.url, 0, f"DELETE FROM {table}")
    checksums = f"CHECKSUM TABLE {', '.join(mysql_tables())}"
    for note in ("", "INSERT INTO note (name, document) VALUES ('database/restoring', 'loading other 1')"):
        run_sql(site.url, 0, note or "DO 0")
        before = [run_sql(site.url, number, checksums) for number in (0, 1)]
        with (
            open_restore(mysql.parse_mysql_url(site.url), b"1") as restore,
            pytest.raises(DatabaseInUse, match="shard 80-"),
        ):
            restore.replace_tables(mysql_tables(), print)
        assert [run_sql(site.url, number, checksums) for number in (0, 1)] == before


def test_interrupted_restore_is_rejected_by_gateways_and_can_be_repeated(site, zapfs):
    zapfs(site.url, "backup")
    url = database("copy", TWO)
    finish = Restore.finish

    def finish_all_but_the_first(restore, pause):
        if pause is not None:
            raise KeyboardInterrupt
        finish(restore, pause)

    with patch.object(Restore, "finish", finish_all_but_the_first):
        zapfs(url, "restore", succeeds=False)
    with closing(mysql.MysqlStore(url, 2)) as store:
        store.verify_against(lambda: site.expected, monotonic, 0)
        with pytest.raises(WrongDatabase):
            store.current(site.store.bucket_get("bucket-255").bucket_id, b"key 1")
    zapfs(url, "restore")
    assert accept_and_read(url, site, site.server.zapfs.chunks) == site.objects


def test_later_restore_stops_an_earlier_one_on_every_shard():
    address = mysql.parse_mysql_url(database("copy", TWO))
    with open_restore(address, b"1") as earlier, open_restore(address, b"2") as later:
        earlier.claim()

        def rows():
            later.claim()
            yield 1, 1, 1 << 63

        with pytest.raises(Conflict, match="shard 80-: another restore"):
            earlier.load_table("write_position", ["slot", "changes", "shard"], rows())
