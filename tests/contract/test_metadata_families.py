"""Which tables share a transaction: what stands between one database and many shards (docs/internals/metadata.md).

Every change the store can make is made once, and the tables its statements name are written down.
"""

import re
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from app.adapters.metadata import totals
from app.adapters.metadata.buckets import BucketCache
from app.adapters.metadata.database import SqlSession, Values
from app.adapters.metadata.sqlite import SqliteDatabase
from app.adapters.metadata.store import SqlStore
from app.core.garbage_collection import QuarantinedBlob
from app.core.model import NULL_VERSION_REF, FoundBlob, Task, Version, Versioning
from app.ports.metadata import Append, Completion
from migrations.run import load_migrations, migrate_sqlite
from tests.support.metadata_values import (
    BUCKET,
    bucket,
    chunk,
    chunked,
    entry,
    inline,
    marker,
    new_id,
    part,
    snapshot,
    upload,
    version,
)

BUCKETS = {"bucket", "bucket_config", "bucket_usage", "obj_head", "obj_version", "obj_stack", "upload"}  # by bucket id
ATTEMPTS = {"content", "part", "intent", "release_outbox"}  # by the bucket's shard, carried along
SNAPSHOTS = {"snapshot", "obj_past", "obj_held"}  # by bucket id
OBJECTS = BUCKETS | ATTEMPTS | SNAPSHOTS
CHUNKS = {"chunk", "chunk_ref", "blob_gc", "blob_quarantine"}  # by chunk id
BACKGROUND = {"task", "note", "lease"}  # unsharded, but for events: they go with their bucket
SHARE = {
    "commit": "settling publishes and refers in the version's transaction",
    "part_commit": "the same, of a part",
    "append": "the same, of what an object grows by",
    "pin": "the intent is looked at where references are gathered",
    "outbox_step": "the outbox row goes with the last reference",
}
_TABLE = re.compile(r"\b(?:FROM|INTO|UPDATE|JOIN) ([a-z_]+)")


class Noted:
    """A session that writes down the tables it is asked about."""

    def __init__(self, session: SqlSession, tables: set[str]) -> None:
        self._session, self._tables = session, tables

    def execute(self, statement: str, values: Values = (), /) -> Any:
        if statement != totals.ADD:  # sums, of which each shard could keep its own
            self._tables.update(_TABLE.findall(statement))
        return self._session.execute(statement, values)

    def executemany(self, statement: str, rows: Iterable[Sequence[Any]], /) -> None:
        for row in rows:
            self.execute(statement, row)

    @property
    def usage_slot(self) -> int:
        return self._session.usage_slot

    def lock_keys(self, bucket_id: bytes, *keys: bytes) -> None:
        self._session.lock_keys(bucket_id, *keys)


class NotedDatabase(SqliteDatabase):
    def __init__(self, path: str) -> None:
        super().__init__(path)
        self.tables: set[str] = set()
        run = self.change

        def noted(operation: Callable[..., Any], *args: Any, **kwargs: Any) -> Any:
            return run(lambda db: operation(Noted(db, self.tables), *args, **kwargs))

        self.change = self.change_aside = noted


@pytest.fixture
def database(tmp_path: Path) -> Iterator[NotedDatabase]:
    migrate_sqlite(tmp_path / "zapfs.db")
    made = NotedDatabase(str(tmp_path / "zapfs.db"))
    yield made
    made.close()


def announcer(made: Version) -> dict[str, list[Task]]:
    return {"events": [Task(b"task", 1, made.key)]}


def everything(store: SqlStore) -> Iterator[str]:
    """Makes every change there is; says the method's name after each."""
    store.bucket_create(bucket())
    yield "bucket_create"
    store.commit(inline(b"a")._replace(announce=announcer))
    store.commit(chunked(b"k", entry("x"), entry("y")))
    store.commit(chunked(b"k", entry("x")))
    store.commit(inline(b"moved")._replace(moved_from=(b"a", None)))
    yield "commit"
    taken = store.snapshot_take(snapshot("one"))
    yield "snapshot_take"
    store.snapshot_lock(taken, 1)
    yield "snapshot_lock"
    grown = inline(b"grown")
    piece = part(b"", 1, entry("z"))
    store.append(Append(BUCKET, b"grown", piece.part, piece.content, lambda _: grown.version, piece.uploaded))
    yield "append"
    store.version_amend(BUCKET, b"k", None, lambda one: replace(one.attributes, acl="x"), announcer)
    yield "version_amend"
    store.bucket_amend(BUCKET, lambda one: replace(one, versioning=Versioning.ENABLED, configs={"cors": b"x"}))
    yield "bucket_amend"
    on_top = store.delete_current(BUCKET, b"k", marker(b"k")).marker
    yield "delete_current"
    store.replication_amend(on_top, lambda state: state._replace(sent=(("there", "C"),)), announcer)
    yield "replication_amend"
    store.delete_version(BUCKET, b"k", NULL_VERSION_REF, None, announcer, noncurrent=True)
    assert on_top is not None
    yield "delete_version"
    store.snapshot_delete(taken, 1)
    yield "snapshot_delete"
    store.snapshot_sweep_step(10)
    yield "snapshot_sweep_step"
    store.config_put(BUCKET, "metrics", "one", b"x", 10)
    yield "config_put"
    store.config_delete(BUCKET, "metrics", "one")
    yield "config_delete"
    begun, other = upload(), upload()
    store.upload_create(begun)
    store.upload_create(other)
    yield "upload_create"
    sent = [part(begun.upload_id, number, entry(f"part-{number}")) for number in (1, 2)]
    for one in sent:
        store.part_commit(one)
    store.part_commit(part(begun.upload_id, 2))
    yield "part_commit"
    store.complete_upload(Completion(version(b"key", begun.upload_id, 1), [replace(sent[0].part, start=0)]))
    yield "complete_upload"
    store.upload_abort(other.upload_id)
    yield "upload_abort"
    attempt, given_up = new_id(), new_id()
    store.intent_open(attempt, 50)
    store.intent_open(given_up, 50)
    yield "intent_open"
    store.pin(attempt, [chunk("pinned")])
    yield "pin"
    store.publish(attempt, [(chunk("pinned"), new_id(), 1)])
    yield "publish"
    store.intent_abort(given_up)
    yield "intent_abort"
    store.intents_expire_step(100, 10)
    yield "intents_expire_step"
    while store.outbox_step(100, 5, 100):
        pass
    yield "outbox_step"
    store.blobs_queue_orphans([FoundBlob(new_id(), chunk("nobody's"), new_id())], 5)
    yield "blobs_queue_orphans"
    store.quarantine_put([QuarantinedBlob(FoundBlob(new_id(), chunk("nobody's"), new_id()), 1)], 5)
    yield "quarantine_put"
    store.blobs_withdraw_step(100, 10)
    yield "blobs_withdraw_step"
    store.blobs_removed([new_id()])
    yield "blobs_removed"
    store.tasks_put("q", [Task(b"t", 1, b"")])
    yield "tasks_put"
    store.tasks_done("q", [b"t"])
    yield "tasks_done"
    store.tasks_put("q", [Task(b"amended", 1, b"")])
    store.task_amend("q", b"amended", lambda task: task._replace(due_ms=2))
    yield "task_amend"
    store.tasks_finish("q", [Task(b"t", 1, b"")])
    yield "tasks_finish"
    store.note_put("n", b"")
    yield "note_put"
    store.lease_take("l", "me", 1, 1)
    yield "lease_take"
    store.bucket_create(bucket("empty", new_id()))
    store.bucket_delete(store.bucket_get("empty").bucket_id)
    yield "bucket_delete"


def test_no_transaction_touches_both_families_but_those_the_page_names(database: NotedDatabase, tmp_path: Path) -> None:
    store = SqlStore(database, BucketCache(str(tmp_path / "namespace")))
    both, touched = set(), {}
    for method in everything(store):
        touched[method] = set(database.tables)
        if database.tables & OBJECTS and database.tables & CHUNKS:
            both.add(method)
        database.tables.clear()
    assert both == set(SHARE)
    assert {table for tables in touched.values() for table in tables} == OBJECTS | CHUNKS | BACKGROUND
    page = (Path(__file__).parents[2] / "docs/internals/metadata.md").read_text()
    assert [method for method in SHARE if f"`{method}`" not in page] == []


def test_objects_of_a_bucket_without_snapshots_touch_no_table_of_snapshots(
    database: NotedDatabase, tmp_path: Path
) -> None:
    store = SqlStore(database, BucketCache(str(tmp_path / "namespace")))
    store.bucket_create(bucket())
    store.commit(inline(b"k"))
    store.commit(inline(b"k"))
    store.version_amend(BUCKET, b"k", None, lambda one: replace(one.attributes, acl="x", storage_class="GLACIER"))
    store.delete_current(BUCKET, b"k", marker(b"k"))
    assert "obj_head" in database.tables
    assert not database.tables & SNAPSHOTS


def test_every_table_has_its_family_and_its_place_on_the_page() -> None:
    made = re.findall(r"CREATE TABLE (\w+)", "".join(one.sql for one in load_migrations("mysql")))
    assert set(made) == OBJECTS | CHUNKS | BACKGROUND | {"key_lock", "write_position", "writer_fence"}
    page = (Path(__file__).parents[2] / "docs/internals/metadata.md").read_text()
    assert [table for table in made if f"`{table}`" not in page] == []


def test_both_dialects_have_the_same_tables_and_columns() -> None:
    def columns(dialect: str) -> set[tuple[str, str]]:
        found, table = set(), ""
        for line in "\n".join(one.sql for one in load_migrations(dialect)).replace("`", "").splitlines():
            if match := re.match(r"CREATE TABLE (\w+)", line):
                table = match[1]
            elif match := re.match(r"ALTER TABLE (\w+) ADD COLUMN (\w+)", line):
                found.add((match[1], match[2]))
            elif match := re.match(r"    ([a-z_]+) [A-Z]", line):
                found.add((table, match[1]))
        return found

    assert {one for one in columns("mysql") if one[0] not in ("key_lock", "writer_fence")} == columns("sqlite")
