"""Where the chunks of a restored database are now, in a SQLite file, and the rewriting of that database to match."""

import json
import sqlite3
from collections.abc import Iterable, Iterator, Mapping
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Final, NamedTuple

from app.adapters.metadata.database import STATE_LIVE, pack_entries, unpack_entries
from app.backup.rules.history import HISTORY_NOTE, decode_history, doubted
from app.backup.stores.snapshot import SqliteSnapshot, has_held_versions, open_work_database, read_only_uri
from app.core.backup_holds import BLOB_QUEUE, HOLD_NOTE, RUNNING_NOTE, TOTALS_NOTE, Hold
from app.core.device_queues import QUEUE_PREFIX
from app.core.limits import SWEEP_ROWS
from app.core.model import BlobId, ChunkEntry, ChunkId, Task, VersionRef
from app.core.s3.tiers import NEEDED, OBJECT_QUEUE, stored_objects
from app.core.s3.versions import version_ref_text

_SCHEMA: Final = """
CREATE TABLE IF NOT EXISTS moved (
    old BLOB PRIMARY KEY, new BLOB, blob BLOB, length INTEGER, lost INTEGER
) WITHOUT ROWID;
CREATE INDEX IF NOT EXISTS moved_by_new ON moved (new);
CREATE TABLE IF NOT EXISTS unnamed (chunk_id BLOB, blob BLOB, PRIMARY KEY (chunk_id, blob)) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS reference (chunk_id BLOB, ref_id BLOB, PRIMARY KEY (chunk_id, ref_id)) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS lost (ref_id BLOB PRIMARY KEY) WITHOUT ROWID;
"""
_FIND_LOST: Final = """
DELETE FROM lost;
INSERT OR IGNORE INTO lost
    SELECT r.ref_id FROM moved m CROSS JOIN restored.chunk_ref r ON r.chunk_id = m.old WHERE m.lost;
INSERT OR IGNORE INTO lost SELECT upload_id FROM restored.part WHERE ref_id IN lost;
"""
_MOVE_ROWS: Final = f"""
DELETE FROM reference;
INSERT OR IGNORE INTO reference
    SELECT m.new, r.ref_id FROM moved m CROSS JOIN restored.chunk_ref r ON r.chunk_id = m.old;
DELETE FROM restored.chunk_ref WHERE chunk_id IN (SELECT old FROM moved);
INSERT OR IGNORE INTO restored.chunk_ref (chunk_id, ref_id) SELECT chunk_id, ref_id FROM reference;
DELETE FROM restored.chunk WHERE chunk_id IN (SELECT old FROM moved);
INSERT OR REPLACE INTO restored.chunk (chunk_id, state, blob_id, length)
    SELECT new, '{STATE_LIVE}', blob, length FROM moved;
"""
_VERSIONS: Final = (
    "SELECT b.name, v.key, v.seq_down, v.version_id, v.size FROM {0}.obj_version v "
    "CROSS JOIN {0}.bucket b ON b.bucket_id = v.bucket_id WHERE NOT v.delete_marker"
)
_HELD: Final = (
    "SELECT b.name, v.key, 'snapshot', v.size FROM {0}.obj_held v "
    "CROSS JOIN {0}.bucket b ON b.bucket_id = v.bucket_id WHERE "
)
_NOTES_BELOW: Final = "SELECT name, document FROM note WHERE name GLOB ?"
_NOTES_OF_ORIGINAL: Final = (
    *("database", "server/*", "cluster/*", "formats/*", "totals/gateway/*"),  # its identity and its nodes
    *("gc/quarantine*", "gc/scan", "gc/device/*", "conversion", "relinking"),  # the state of its devices
)
_SEQ_MAX: Final = 2**63 - 1


class NamedObject(NamedTuple):
    """An object version, as identified in reports.

    `version`: its id as S3 shows it, "upload" for an incomplete multipart upload, or "snapshot" for an object that
    only snapshots have.
    """

    bucket: str
    key: bytes
    version: str
    size: int


class ChunkMap:
    """Methods raise sqlite3.Error."""

    def __init__(self, path: Path) -> None:
        """Continues an existing file."""
        self._db = open_work_database(path, durable=True)
        self._db.executescript(_SCHEMA)
        self._db.execute("BEGIN")

    def close(self) -> None:
        """Changes since the last `commit` are dropped."""
        self._db.close()

    def commit(self) -> None:
        """Make the changes durable."""
        self._db.execute("COMMIT")
        self._db.execute("BEGIN")

    def record(self, old: ChunkId, new: ChunkEntry, *, lost: bool = False) -> None:
        """Note the new id and blob of a chunk. `lost`: the blob does not exist."""
        self._db.execute("INSERT OR REPLACE INTO moved VALUES (?, ?, ?, ?, ?)", (old, *new, lost))
        self._db.execute("DELETE FROM unnamed WHERE chunk_id = ? AND blob = ?", (new.chunk_id, new.blob_id))

    def forget_lost(self) -> None:
        """Before another attempt to restore them."""
        self._db.execute("DELETE FROM moved WHERE lost")

    def forget(self, new: ChunkId) -> None:
        """Before a chunk is stored again."""
        self._db.execute("DELETE FROM moved WHERE new = ?", (new,))

    def stored(self) -> Iterator[ChunkEntry]:
        """The recorded blobs that should exist. The map may change during the iteration."""
        query, after = "SELECT new, blob, length FROM moved WHERE new > ? AND NOT lost ORDER BY new LIMIT ?", b""
        while page := self._db.execute(query, (after, SWEEP_ROWS)).fetchall():
            yield from map(ChunkEntry._make, page)
            after = page[-1][0]

    def find(self, old: ChunkId) -> ChunkEntry | None:
        row = self._db.execute("SELECT new, blob, length FROM moved WHERE old = ?", (old,)).fetchone()
        return None if row is None else ChunkEntry(*row)

    def has_blob(self, chunk_id: ChunkId, blob_id: BlobId) -> bool:
        row = self._db.execute("SELECT 1 FROM moved WHERE new = ? AND blob = ?", (chunk_id, blob_id)).fetchone()
        return row is not None

    def count_blobs(self) -> int:
        """The number of recorded blobs that should exist."""
        query = "SELECT count(*) FROM (SELECT DISTINCT new FROM moved WHERE NOT lost)"
        return int(self._db.execute(query).fetchone()[0])

    # --- blobs on the devices that the database does not refer to

    def add_unnamed(self, chunk_id: ChunkId, blob_id: BlobId) -> None:
        self._db.execute("INSERT OR IGNORE INTO unnamed VALUES (?, ?)", (chunk_id, blob_id))

    def unnamed(self, key: bytes = b"") -> Iterator[tuple[ChunkId, BlobId]]:
        """Those whose chunk ids begin with `key`."""
        bounds = key.ljust(32, b"\x00"), key.ljust(32, b"\xff")
        return self._db.execute("SELECT chunk_id, blob FROM unnamed WHERE chunk_id BETWEEN ? AND ?", bounds)

    # --- the restored database

    def lost_objects(self, database: Path, damaged_inline: int = 0) -> Iterator[NamedObject]:
        """The versions and uploads that need a lost chunk. `database`: not rewritten yet. `damaged_inline`: its
        number of damaged inline objects, which are included."""
        with self._attached(restored=_immutable_uri(database)):
            self._db.executescript(_FIND_LOST)
            if damaged_inline:
                with closing(SqliteSnapshot(database)) as snapshot, self._db:
                    self._db.execute("BEGIN")
                    ids = ((ref_id,) for ref_id, _ in snapshot.damaged_inline_objects())
                    self._db.executemany("INSERT OR IGNORE INTO lost VALUES (?)", ids)
            yield from _named(self._db.execute(_VERSIONS.format("restored") + " AND v.ref_id IN lost"))
            if has_held_versions(self._db, "restored"):
                yield from map(NamedObject._make, self._db.execute(_HELD.format("restored") + "v.ref_id IN lost"))
            uploads = self._db.execute(
                "SELECT b.name, u.key FROM restored.upload u JOIN restored.bucket b ON b.bucket_id = u.bucket_id "
                "WHERE u.upload_id IN lost"
            )
            yield from (NamedObject(bucket, key, "upload", 0) for bucket, key in uploads)

    def is_lost(self, ref_id: bytes) -> bool:
        """Whether `lost_objects` has found that this content needs a lost chunk."""
        return self._db.execute("SELECT 1 FROM lost WHERE ref_id = ?", (ref_id,)).fetchone() is not None

    def rewrite(self, database: Path) -> None:
        """Make chunk rows, references and chunk lists name the new chunks. An interruption ruins `database`."""
        if self._db.execute("SELECT 1 FROM moved LIMIT 1").fetchone() is None:
            return
        with self._attached(restored=database.absolute().as_uri()):
            self._db.execute("PRAGMA restored.journal_mode=OFF").fetchall()
            self._db.executescript(_MOVE_ROWS)
            self._db.execute("BEGIN")
            query = "SELECT rowid, entries FROM restored.content WHERE rowid > ? AND entries IS NOT NULL LIMIT ?"
            after = 0
            while rows := self._db.execute(query, (after, SWEEP_ROWS)).fetchall():
                for after, packed in rows:
                    moved = pack_entries([self.find(entry.chunk_id) or entry for entry in unpack_entries(packed)])
                    if moved != packed:
                        self._db.execute("UPDATE restored.content SET entries = ? WHERE rowid = ?", (moved, after))
            self._db.execute("COMMIT")

    @contextmanager
    def _attached(self, restored: str) -> Iterator[None]:
        self._db.execute("COMMIT")
        self._db.execute("ATTACH ? AS restored", (restored,))
        yield
        self._db.execute("DETACH restored")
        self._db.execute("BEGIN")


def newer_objects(replaced: Path, restored: Path) -> Iterator[NamedObject]:
    """The versions that the replaced database has and the restored one has not. Raises sqlite3.Error."""
    with closing(sqlite3.connect(read_only_uri(replaced), uri=True)) as db:
        db.execute("ATTACH ? AS restored", (_immutable_uri(restored),))
        yield from _named(
            db.execute(
                _VERSIONS.format("main") + " AND NOT EXISTS (SELECT 1 FROM restored.obj_version r "
                "WHERE (r.bucket_id, r.key, r.seq_down, r.ref_id, r.size) "
                "= (v.bucket_id, v.key, v.seq_down, v.ref_id, v.size))"
            )
        )
        if has_held_versions(db):
            tables = ["obj_version", "obj_held"] if has_held_versions(db, "restored") else ["obj_version"]
            same = "(r.bucket_id, r.key, r.ref_id, r.size) = (v.bucket_id, v.key, v.ref_id, v.size)"
            absent = " AND ".join(f"NOT EXISTS (SELECT 1 FROM restored.{table} r WHERE {same})" for table in tables)
            yield from map(NamedObject._make, db.execute(_HELD.format("main") + absent))


def count_tier_deletions(database: Path) -> int:
    """The objects at tiers that a restored database does not need. Raises sqlite3.Error."""
    with closing(open_work_database(database, durable=True)) as db:
        query = "SELECT task_id, due_ms, body FROM task WHERE queue GLOB ? AND due_ms < ?"
        rows = db.execute(query, (f"{OBJECT_QUEUE}*", NEEDED))
        return sum(1 for _ in stored_objects(Task(*row) for row in rows))


def finish_database(database: Path, notes: Mapping[str, bytes], *, is_new_server: bool) -> None:
    """Write notes into a restored database, durably. A new server also drops the identity of the original, and its
    queues of blobs to delete. Raises sqlite3.Error."""
    with closing(open_work_database(database, durable=True)) as db:
        db.execute("PRAGMA journal_mode=WAL").fetchall()
        db.execute("BEGIN")
        db.execute("DELETE FROM lease")
        db.execute("DELETE FROM note WHERE name = 'backup/jobs' OR name GLOB 'reads/*'")
        _end_running_holds(db)
        if is_new_server:
            db.execute("DELETE FROM blob_gc")
            db.execute("DELETE FROM task WHERE queue GLOB ?", (f"{QUEUE_PREFIX}*",))
            db.execute("DELETE FROM note WHERE name GLOB ?", (f"{TOTALS_NOTE}*/{BLOB_QUEUE}",))
            db.execute("DELETE FROM blob_quarantine")
            db.executemany("DELETE FROM note WHERE name GLOB ?", ((name,) for name in _NOTES_OF_ORIGINAL))
        for name, document in db.execute(_NOTES_BELOW, (f"{HISTORY_NOTE}*",)).fetchall():
            history = json.dumps(doubted(decode_history(document))).encode()
            db.execute("UPDATE note SET document = ? WHERE name = ?", (history, name))
        db.executemany("INSERT OR REPLACE INTO note (name, document) VALUES (?, ?)", notes.items())
        db.execute("COMMIT")
        # The file is moved without its log, and closing the connection would not report a failed checkpoint.
        db.execute("PRAGMA wal_checkpoint(TRUNCATE)").fetchall()


def _end_running_holds(db: sqlite3.Connection) -> None:
    """The snapshot was taken while its backup ran. That hold now keeps only the data that the finished backup needs."""
    db.execute("DELETE FROM note WHERE name GLOB ?", (f"{RUNNING_NOTE}*",))
    for name, document in db.execute(_NOTES_BELOW, (f"{HOLD_NOTE}*",)).fetchall():
        number = name.removeprefix(HOLD_NOTE)
        if number.isdecimal() and (hold := Hold.decode(int(number), document)).is_running:
            db.execute("UPDATE note SET document = ? WHERE name = ?", (hold._replace(is_running=False).encode(), name))


def _immutable_uri(path: Path) -> str:
    return f"{read_only_uri(path)}&immutable=1"


def _named(rows: Iterable[tuple[str, bytes, int, bytes, int]]) -> Iterator[NamedObject]:
    for bucket, key, seq_down, version_id, size in rows:
        yield NamedObject(bucket, key, version_ref_text(VersionRef(_SEQ_MAX - seq_down, version_id)), size)
