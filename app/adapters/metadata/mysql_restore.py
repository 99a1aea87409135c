"""Loads the lines of mysql_dump.py into a MySQL or MariaDB database that has no buckets.

The note RESTORING_NOTE exists from before the first row until the last transaction. Gateways reject a database that has
it, and only rows under that note are ever discarded. See docs/internals/backup.md.
"""

import json
from base64 import b64decode
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from itertools import groupby
from typing import Final

import gevent
import pymysql
from pymysql.cursors import Cursor

from app.adapters.metadata.mysql_dump import NOT_COPIED, existing_tables, query
from app.adapters.metadata.verified import ACCEPT_NOTE, RESTORING_NOTE
from app.core.errors import Conflict, Corrupt, Unavailable
from app.core.garbage_collection import PAUSE_NOTE, Pause
from app.core.limits import DATABASE_RESTORE_BATCH_BYTES, POSITION_CHECK_SECONDS, SWEEP_ROWS

_USER_TABLES: Final = ("bucket", "obj_version", "obj_head", "upload", "snapshot")
_DENIED: Final = frozenset({1044, 1142})
_CHECKING: Final = b"checking "  # the note while a gateway may still be writing; rows under it are not discarded
_LOADING: Final = b"loading "


class DatabaseInUse(Conflict):
    """The database has buckets or objects. Nothing was changed."""


class Restore:
    """The steps of one restore, in the order of the methods. They raise StoreError and the driver's errors.

    `token`: unique to this run. A later run takes the note over, and this one then fails with Conflict.
    `expendable`: the names of buckets that may be discarded if they are empty.
    """

    def __init__(self, cursor: Cursor, token: bytes, expendable: Sequence[str] = ()) -> None:
        self._expendable = expendable
        self._cursor = cursor
        self._token = token
        self._steps = 0

    def require_unused(self) -> None:
        """Raises DatabaseInUse, unless the database is empty or has only the rows of an unfinished restore."""
        tables = existing_tables(self._cursor)
        if "note" not in tables or not self._note().startswith(_LOADING):
            self._require_empty(tables)

    def drop_tables(self, own_tables: Sequence[str]) -> None:
        """Drop ZapFS's tables. Deleting the rows of an earlier attempt could exceed the size limit of a transaction."""
        try:
            self._cursor.execute("DROP TABLE IF EXISTS zapfs_privilege_check")
        except pymysql.MySQLError as error:
            if error.args[0] not in _DENIED:
                raise
            raise Unavailable(
                "the database user may not drop tables. Set metadata_url to the user that runs schema migrations"
            ) from error
        tables = existing_tables(self._cursor)
        if "note" in tables:
            self.claim()
        else:
            self._require_empty(tables)
        for table in sorted(tables.intersection(own_tables), key=lambda name: (name == "note", name)):
            self._advance()
            self._cursor.execute(f"DROP TABLE `{table}`")

    def claim(self) -> None:
        """Write the note, so that gateways stop using the database. Raises DatabaseInUse."""
        with self._transaction():
            is_resumed = self._note(" FOR UPDATE").startswith(_LOADING)
            if not is_resumed:
                self._require_empty(existing_tables(self._cursor))
            self._put_note(RESTORING_NOTE, self._document() if is_resumed else _CHECKING + self._token)
        if is_resumed:
            return
        gevent.sleep(3 * POSITION_CHECK_SECONDS)  # a gateway notices the note only at its next check
        mine = (RESTORING_NOTE, _CHECKING + self._token)
        try:
            self._require_empty(existing_tables(self._cursor))
        except DatabaseInUse:
            self._cursor.execute("DELETE FROM note WHERE name = %s AND document = %s", mine)
            raise
        self._replace_note(mine[1])

    def load(self, lines: Iterable[bytes]) -> None:
        """Insert the lines of a database backup."""
        for is_header, entries in groupby(map(json.loads, lines), lambda entry: isinstance(entry, dict)):
            if is_header:
                for header in entries:
                    head = self._begin_table(header["table"], header["columns"])
            else:
                self._insert_rows(head, entries)

    def load_table(self, table: str, columns: Sequence[str], rows: Iterable[Sequence[object]]) -> None:
        """Replace the rows of a table."""
        self._insert_rows(self._begin_table(table, columns), rows)

    def require_rows(self, expected: Mapping[str, int]) -> None:
        """Raises Corrupt unless each table has the number of rows of the backup."""
        for table, rows in expected.items():
            ((found,),) = query(self._cursor, f"SELECT count(*) FROM `{table}`")
            if found - (table == "note") != rows:
                raise Corrupt(f"the table {table} does not have the backup's {rows} rows; run the restore again")

    def finish(self, pause: Pause | None) -> None:
        """Hand the database over to the gateways. With a `pause`, they are also asked to accept it."""
        with self._transaction():
            self._advance()
            if pause is not None:
                self._put_note(PAUSE_NOTE, pause.encode())
                self._put_note(ACCEPT_NOTE, b"")
            self._cursor.execute("DELETE FROM note WHERE name = %s", (RESTORING_NOTE,))

    def _begin_table(self, table: str, columns: Sequence[str]) -> str:
        if table in NOT_COPIED or not all(name.isidentifier() for name in (table, *columns)):
            raise Corrupt(f"the backup has an unexpected table: {table}")
        others, deleted = f"name <> '{RESTORING_NOTE}'" if table == "note" else "1 = 1", SWEEP_ROWS
        while deleted == SWEEP_ROWS:  # the bookkeeping of gateways, or the rows of an interrupted restore
            with self._transaction():
                self._advance()
                deleted = self._cursor.execute(f"DELETE FROM `{table}` WHERE {others} LIMIT {SWEEP_ROWS}")
        return f"INSERT INTO `{table}` (`{'`, `'.join(columns)}`) VALUES "

    def _insert_rows(self, head: str, rows: Iterable[Sequence[object]]) -> None:
        batch, size = list[str](), 0
        for row in rows:
            values = f"({','.join(map(self._literal, row))})"
            if size + len(values) > DATABASE_RESTORE_BATCH_BYTES:
                self._insert(head, batch)
                batch, size = [], 0
            batch.append(values)
            size += len(values)
        self._insert(head, batch)

    def _insert(self, head: str, batch: Sequence[str]) -> None:
        if batch:
            with self._transaction():
                self._advance()
                self._cursor.execute(head + ",".join(batch))

    def _literal(self, value: object) -> str:
        if isinstance(value, list | bytes):
            return f"x'{(b64decode(value[0]) if isinstance(value, list) else value).hex()}'"
        return str(self._cursor.connection.escape(value))

    def _require_empty(self, tables: set[str]) -> None:
        for table in tables.intersection(_USER_TABLES):
            column, limit = "name" if table == "bucket" else "1", len(self._expendable) + 1
            if any(
                row[0] not in self._expendable
                for row in query(self._cursor, f"SELECT {column} FROM {table} LIMIT {limit}")
            ):
                raise DatabaseInUse(
                    "the database has buckets or objects, so nothing was restored. Restore into an empty database"
                )

    def _note(self, lock: str = "") -> bytes:
        rows = query(self._cursor, f"SELECT document FROM note WHERE name = %s{lock}", (RESTORING_NOTE,))
        return bytes(rows[0][0]) if rows else b""

    def _put_note(self, name: str, document: bytes) -> None:
        self._cursor.execute("REPLACE INTO note (name, document) VALUES (%s, %s)", (name, document))

    def _document(self) -> bytes:
        return b"%s%s %d" % (_LOADING, self._token, self._steps)

    def _advance(self) -> None:
        """A write, not a locking read: Galera members detect only conflicting writes."""
        before = self._document()
        self._steps += 1
        self._replace_note(before)

    def _replace_note(self, before: bytes) -> None:
        statement = "UPDATE note SET document = %s WHERE name = %s AND document = %s"
        if not self._cursor.execute(statement, (self._document(), RESTORING_NOTE, before)):
            raise Conflict("another restore has taken over this database; wait for its result")

    @contextmanager
    def _transaction(self) -> Iterator[None]:
        """After an error the caller drops the connection, which rolls the transaction back."""
        self._cursor.execute("START TRANSACTION")
        yield
        self._cursor.execute("COMMIT")
