"""What backups, checkpoints and restores read from an unchanging state of the SQLite database."""

import sqlite3
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, contextmanager
from dataclasses import replace
from itertools import islice
from pathlib import Path
from typing import Final

from blake3 import blake3

from app.adapters.metadata.database import STATE_LIVE, attributes_of
from app.backup.rules.manifests import DatabaseSummary
from app.backup.rules.turnover import SAMPLE_OBJECTS, SampledVersion
from app.core.callbacks import always_false
from app.core.content_checks import verify_inline
from app.core.errors import Corrupt, Full, Unavailable
from app.core.limits import MIB, SWEEP_ROWS
from app.core.model import BlobId, Checksum, ChunkEntry

DATABASE_NOTE: Final = "database"
NAMED_MAX: Final = 10  # damaged objects in one report
_NAME: Final = "(SELECT name FROM bucket WHERE bucket_id = v.bucket_id), CAST(v.key AS BLOB)"
_STEP_INSTRUCTIONS: Final = 1_000_000  # of SQLite's virtual machine, between two checks for a stop
_DAMAGE: Final = (0, sqlite3.SQLITE_CORRUPT, sqlite3.SQLITE_NOTADB, sqlite3.SQLITE_ERROR)  # the last: a missing table
_CHUNKS: Final = f"SELECT chunk_id, blob_id, length FROM chunk WHERE state = '{STATE_LIVE}'"


@contextmanager
def translating_sqlite_errors(where: object) -> Iterator[None]:
    """Raises Corrupt, Full or Unavailable for an error of SQLite."""
    try:
        yield
    except sqlite3.Error as error:
        code = getattr(error, "sqlite_errorcode", 0) & 0xFF  # no code: the driver could not decode a value
        kind = Corrupt if code in _DAMAGE else Full if code == sqlite3.SQLITE_FULL else Unavailable
        raise kind(f"{where}: {error}") from error


def read_only_uri(path: Path) -> str:
    """Opens a database without creating or changing it."""
    return f"{path.absolute().as_uri()}?mode=ro"


def open_work_database(path: Path, *, durable: bool) -> sqlite3.Connection:
    """A private database in autocommit mode. One that is not `durable` is unusable after a crash."""
    db = sqlite3.connect(path.absolute().as_uri(), uri=True, isolation_level=None, check_same_thread=False)
    if not durable:
        db.execute("PRAGMA journal_mode=OFF")
        db.execute("PRAGMA synchronous=OFF")
    return db


def has_held_versions(db: sqlite3.Connection, schema: str = "main") -> bool:
    """Whether a database has the table of versions that only bucket snapshots hold; older backups do not."""
    return bool(db.execute(f"SELECT 1 FROM {schema}.sqlite_master WHERE name = 'obj_held'").fetchall())


def object_name(bucket: str, key: bytes) -> str:
    """BUCKET/KEY for a line of text."""
    text = key.decode(errors="backslashreplace")
    return f"{bucket}/{text if text.isprintable() else ascii(text)}"


def file_digest(path: Path) -> str:
    """BLAKE3 of a file, in hex. Raises OSError."""
    hashing = blake3()
    with path.open("rb") as file:
        while piece := file.read(MIB):
            hashing.update(piece)
    return hashing.hexdigest()


class DatabaseRows:
    """Queries on a connection whose view of the database does not change. Methods raise sqlite3.Error."""

    def __init__(self, db: sqlite3.Connection) -> None:
        self._db = db

    def close(self) -> None:
        self._db.close()

    def verify(self, should_stop: Callable[[], bool] = always_false) -> DatabaseSummary:
        """Check every table, index and inline object. The summary counts damaged objects, and has no digest. Blocks.
        Raises StoreError, OSError."""
        with self._stoppable(should_stop):
            findings = [" ".join(str(line).split()) for (line,) in self._db.execute("PRAGMA integrity_check(3)")]
            if findings != ["ok"]:
                raise Corrupt("; ".join(findings))
            damaged = self.damaged_inline_objects()
            names = [name for _, name in islice(damaged, NAMED_MAX)]
            count = len(names) + sum(1 for _ in damaged)
            return replace(self._summary(self._version_tables()), damaged_objects=count, damaged_names=", ".join(names))

    @contextmanager
    def _stoppable(self, should_stop: Callable[[], bool]) -> Iterator[None]:
        self._db.set_progress_handler(should_stop, _STEP_INSTRUCTIONS)
        try:
            with translating_sqlite_errors("the database"):
                yield
        finally:
            self._db.set_progress_handler(None, 0)

    def _version_tables(self) -> list[str]:
        return ["obj_version", "obj_held"] if has_held_versions(self._db) else ["obj_version"]

    def damaged_inline_objects(self) -> Iterator[tuple[bytes, str]]:
        """The reference id and name of each. SQLite's check does not cover values. Encrypted bytes cannot be verified
        without their keys."""
        for table in self._version_tables():
            rows = self._db.execute(
                f"SELECT c.inline, v.size, CAST(v.checksum AS BLOB), CAST(v.etag AS BLOB), v.ref_id, {_NAME} "
                f"FROM {table} v CROSS JOIN content c ON c.ref_id = v.ref_id AND c.page = 0 "
                "WHERE c.inline IS NOT NULL AND NOT v.part_count "
                """AND NOT instr(coalesce(v.attributes, ''), '"encryption":')"""
            )
            for data, size, checksum, etag, ref_id, bucket, key in rows:
                try:
                    verify_inline(
                        data, size, Checksum.parse(checksum.decode()) if checksum else None, str(etag, "utf-8")
                    )
                except (Corrupt, ValueError, TypeError):
                    yield ref_id, object_name(bucket, key)

    def objects_with(self, chunk_ids: Sequence[bytes], should_stop: Callable[[], bool]) -> list[str]:
        """The names of the first objects that need one of these chunks. Scans all versions. Raises StoreError."""
        with self._stoppable(should_stop):
            owners = " UNION ALL ".join(
                f"SELECT {_NAME} FROM {table} v WHERE v.ref_id IN owners" for table in self._version_tables()
            )
            rows = self._db.execute(
                f"WITH refs AS (SELECT ref_id FROM chunk_ref WHERE chunk_id IN ({','.join('?' * len(chunk_ids))})), "
                "owners AS (SELECT ref_id FROM refs UNION SELECT upload_id FROM part WHERE ref_id IN refs) "
                f"{owners} LIMIT {NAMED_MAX}",
                chunk_ids,
            )
            return [object_name(*row) for row in rows]

    def sample(self, summary: DatabaseSummary, should_stop: Callable[[], bool]) -> list[SampledVersion]:
        """A random sample of the object versions, by number and by size. Scans all versions. Raises StoreError."""
        chances = SAMPLE_OBJECTS / max(1, summary.objects), SAMPLE_OBJECTS / max(1, summary.object_bytes)
        with self._stoppable(should_stop):
            rows = self._db.execute(
                "SELECT hex(bucket_id), hex(key), seq_down, hex(etag), size, min(1.0, ?1 + size * ?2) FROM obj_version "
                f"WHERE NOT delete_marker AND (random() & {2**53 - 1}) < (?1 + size * ?2) * {2**53}",
                chances,
            )
            return [SampledVersion(*row) for row in rows]

    def missing(self, sample: Sequence[SampledVersion], should_stop: Callable[[], bool]) -> list[SampledVersion]:
        """The versions whose data their key no longer has. Equal data may be a new upload. Raises StoreError."""
        of_key = "FROM obj_version WHERE bucket_id = ?1 AND key = ?2"
        query = (
            f"SELECT ?4 IN (SELECT hex(etag) {of_key} AND seq_down = ?3) "
            f"OR ?4 IN (SELECT hex(etag) {of_key} ORDER BY seq_down LIMIT 1)"
        )

        def exists(version: SampledVersion) -> bool:
            values = bytes.fromhex(version.bucket_id), bytes.fromhex(version.key), version.seq_down, version.etag
            return bool(self._db.execute(query, values).fetchall()[0][0])

        with self._stoppable(should_stop):
            return [version for version in sample if not exists(version)]

    def needs_key(self, arn: str, should_stop: Callable[[], bool]) -> bool:
        """Whether a version is encrypted with this KMS key. Scans all versions. Raises StoreError."""
        query = "SELECT storage_class, attributes FROM {} WHERE instr(attributes, :arn)"
        with self._stoppable(should_stop):
            rows = self._db.execute(" UNION ALL ".join(map(query.format, self._version_tables())), {"arn": arn})
            with closing(rows):
                encryptions = (attributes_of(*row).encryption for row in rows)
                return any(each is not None and each.key_id == arn for each in encryptions)

    def _summary(self, tables: Sequence[str]) -> DatabaseSummary:
        ((objects, object_bytes),) = self._db.execute(
            "SELECT count(*), coalesce(sum(size), 0) FROM obj_version WHERE NOT delete_marker"
        )
        query = "SELECT storage_class, attributes FROM {} WHERE instr(attributes, :tier)"
        rows = self._db.execute(" UNION ALL ".join(map(query.format, tables)), {"tier": '"tier":'})
        try:
            tiered = sum(not attributes_of(*row).is_here for row in rows)
        except (ValueError, TypeError) as error:
            raise Corrupt("the attributes of an object cannot be parsed") from error
        note = self._db.execute("SELECT document FROM note WHERE name = ?", (DATABASE_NOTE,)).fetchone()
        database_id = note[0].decode(errors="replace") if note else ""
        ((size,),) = self._db.execute("SELECT page_count * page_size FROM pragma_page_count, pragma_page_size")
        return DatabaseSummary(database_id, size, "", objects, object_bytes, tiered)

    def chunks(self) -> Iterator[ChunkEntry]:
        """Every chunk with data, by id. Those of incomplete multipart uploads are among them."""
        after = b""
        while page := self._chunks_after(after):
            yield from page
            after = page[-1].chunk_id

    def _chunks_after(self, after: bytes) -> list[ChunkEntry]:
        """Leaves no open cursor, which would keep the transaction alive after `close`."""
        rows = self._db.execute(f"{_CHUNKS} AND chunk_id > ? ORDER BY chunk_id LIMIT ?", (after, SWEEP_ROWS))
        return [ChunkEntry(*row) for row in rows]

    def chunks_with_key(self, key: bytes) -> list[ChunkEntry]:
        """The chunks whose ids begin with a block key: the same bytes, under any profile."""
        rows = self._db.execute(f"{_CHUNKS} AND chunk_id BETWEEN ? AND ?", (key + b"\x00", key + b"\xff"))
        return [ChunkEntry(*row) for row in rows]

    def is_released(self, blob_id: BlobId) -> bool:
        """Whether a blob was waiting for garbage collection."""
        return self._db.execute("SELECT 1 FROM blob_gc WHERE blob_id = ?", (blob_id,)).fetchone() is not None


class SqliteSnapshot(DatabaseRows):
    """A copy of the database that does not change while it is open."""

    def __init__(self, path: Path) -> None:
        super().__init__(sqlite3.connect(f"{read_only_uri(path)}&immutable=1", uri=True, check_same_thread=False))
