"""Reads all rows of a MySQL or MariaDB database from one snapshot, as lines of JSON.

The snapshot locks nothing. FLUSH TABLES and LOCK TABLES must never be used here: they stop a Galera member from
applying acknowledged writes. The lines are described in docs/internals/backup.md.
"""

import json
from base64 import b64encode
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Any, Final

import gevent
from pymysql.cursors import Cursor, SSCursor

from app.adapters.metadata.verified import ID_NOTE, MISSED_SLOT, RESTORING, RESTORING_NOTE
from app.core.cluster.database import FoundDatabase
from app.core.errors import Unavailable, WrongDatabase
from app.core.limits import BACKUP_LOCK_SECONDS, BACKUP_STALL_SECONDS, DATABASE_BACKUP_ROWS_AT_ONCE
from migrations.run import mysql_history

DERIVED: Final = ("partition_identity", "partition_position", "bucket_name")
"""Tables that the gateways fill when they accept a database. They are empty after a restore."""
NOT_COPIED: Final = frozenset({"schema_migration", "writer_fence", "lease", "key_lock", *DERIVED})
"""Tables whose rows describe the running database, not its contents."""
_PAUSE_SECONDS: Final = 0.001  # lets the event loop poll its sockets
_ENCODER: Final = json.JSONEncoder(separators=(",", ":"), default=lambda value: [b64encode(value).decode()])


def query(cursor: Cursor, statement: str, values: Sequence[Any] | None = None) -> list[tuple[Any, ...]]:
    """The rows of a statement. Raises the driver's errors."""
    cursor.execute(statement, values)
    return list(cursor.fetchall())


def as_text(value: object) -> str:
    """A name or a status value. Some servers send these as bytes."""
    return value.decode(errors="replace") if isinstance(value, bytes) else str(value)


def existing_tables(cursor: Cursor) -> set[str]:
    """The tables of the database, including those of other programs."""
    return {as_text(row[0]) for row in query(cursor, "SHOW TABLES")}


class MysqlSnapshot:
    """A read-only transaction on a `mysql.cursor` that is used for nothing else. Raises the driver's errors.

    `schema`: the number of the last schema migration.
    """

    def __init__(self, cursor: Cursor) -> None:
        self.cursor = cursor
        self._is_finished = False
        with _within_deadline():
            # The server waits for the reader while that writes a part to the destination.
            cursor.execute(f"SET SESSION net_write_timeout = {BACKUP_LOCK_SECONDS}")
            cursor.execute("SET SESSION TRANSACTION ISOLATION LEVEL REPEATABLE READ")
            cursor.execute("START TRANSACTION WITH CONSISTENT SNAPSHOT, READ ONLY")
            cursor.execute("SAVEPOINT begun")
            self.tables = existing_tables(cursor)
            if "schema_migration" not in self.tables:
                raise WrongDatabase("the metadata database has no tables; check metadata_url")
            self.schema = self._finished_schema()
            # Only after the first query: Vitess ends a transaction after 30 s if it began with this workload.
            if getattr(cursor.connection, "is_vitess", False):
                cursor.execute("SET workload = OLAP")  # streams results, instead of limiting their rows

    def identity(self) -> FoundDatabase:
        """The id and the position as of the snapshot. Raises WrongDatabase during a restore."""
        with _within_deadline():
            statement = "SELECT name, document FROM note WHERE name IN (%s, %s)"
            notes = dict(query(self.cursor, statement, (ID_NOTE, RESTORING_NOTE)))
            slots: dict[int, int] = {}
            if "write_position" in self.tables:  # 0.2.0 has none
                slots = dict(query(self.cursor, "SELECT slot, changes FROM write_position"))
        if RESTORING_NOTE in notes:
            raise WrongDatabase(RESTORING)
        missed = slots.pop(MISSED_SLOT, 0)
        return FoundDatabase(as_text(notes.get(ID_NOTE, "")), sum(slots.values()), missed)

    def lines(self, table: str) -> Iterator[bytes]:
        """The header and the rows of a table."""
        stream = self._stream(f"SELECT * FROM `{table}`")
        yield header_line(table, [column[0] for column in stream.description])
        for rows in self._fetch(stream):
            yield from map(row_line, rows)

    def columns(self, table: str) -> tuple[list[str], list[str]]:
        """The columns of a table's primary key, in its order, and the other columns."""
        indexed = self.rows(f"SHOW KEYS FROM `{table}`")
        key = [as_text(row[4]) for row in indexed if as_text(row[2]) == "PRIMARY"]
        self.rows(f"SELECT * FROM `{table}` LIMIT 0")
        return key, [column[0] for column in self.cursor.description if column[0] not in key]

    def rows(self, statement: str, values: Sequence[Any] | None = None) -> list[tuple[Any, ...]]:
        """The whole result of a query."""
        with _within_deadline():
            return query(self.cursor, statement, values)

    def release_tables(self) -> None:
        """Let schema migrations proceed on the tables that were read. Fails if the server has ended the transaction."""
        if not self._is_finished:
            self.rows("ROLLBACK TO SAVEPOINT begun")

    def batches(self, statement: str) -> Iterator[Sequence[tuple[Any, ...]]]:
        """The rows of a query, some at a time."""
        return self._fetch(self._stream(statement))

    def finish(self) -> None:
        """End the transaction. Raises Unavailable if its rows may be incomplete."""
        self.release_tables()
        self._is_finished = True
        with _within_deadline():
            self.cursor.execute("COMMIT")
            if self._finished_schema() != self.schema:  # an added column is not part of the snapshot
                raise Unavailable("a schema migration ran during the backup; back up again")

    def _stream(self, statement: str) -> SSCursor:
        stream = _RowStream(self.cursor.connection)
        with _within_deadline():
            stream.execute(statement)
        return stream

    def _fetch(self, stream: SSCursor) -> Iterator[Sequence[tuple[Any, ...]]]:
        while True:
            with _within_deadline():
                rows = stream.fetchmany(DATABASE_BACKUP_ROWS_AT_ONCE)
            if not rows:
                break
            yield rows
            gevent.sleep(_PAUSE_SECONDS)
        self.release_tables()

    def _finished_schema(self) -> int:
        rows = [(number, finished) for number, _, _, finished in mysql_history(self.cursor)]
        if not rows or not all(finished for _, finished in rows):
            raise Unavailable("a schema migration is not finished; run `zapfs migrate`, then back up again")
        return int(max(number for number, _ in rows))


class _RowStream(SSCursor):
    """When the driver's objects are freed, they read the remaining rows. After a failure the connection is dropped
    instead, and that read would fail with a traceback."""

    def __del__(self) -> None:
        if self._result is not None:  # type: ignore[attr-defined] # missing in the stubs
            self._result.unbuffered_active = False  # type: ignore[attr-defined]


def header_line(table: str, columns: Sequence[str]) -> bytes:
    """The line before the rows of a table."""
    return row_line({"table": table, "columns": columns})


def row_line(value: object) -> bytes:
    """The line of a row."""
    return _ENCODER.encode(value).encode() + b"\n"


@contextmanager
def _within_deadline() -> Iterator[None]:
    stalled = Unavailable(f"the database did not respond for {BACKUP_STALL_SECONDS} s")
    with gevent.Timeout(BACKUP_STALL_SECONDS, stalled):
        yield
