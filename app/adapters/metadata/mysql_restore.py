"""Loads rows into one shard of a MySQL or MariaDB database that has no buckets.

The note RESTORING_NOTE exists from before the first row until the last transaction. Gateways reject a database that has
it, and only rows under that note are ever discarded. See docs/internals/backup.md.
"""

from base64 import b64decode
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Final

import pymysql
from pymysql.cursors import Cursor

from app.adapters.metadata.mysql_dump import DERIVED, NOT_COPIED, existing_tables, query
from app.adapters.metadata.verified import ACCEPT_NOTE, RESTORING_NOTE
from app.core.errors import Conflict, Corrupt, Unavailable
from app.core.garbage_collection import PAUSE_NOTE, Pause
from app.core.limits import SWEEP_ROWS

_USER_TABLES: Final = ("bucket", "obj_version", "obj_head", "upload", "snapshot")
_DENIED: Final = frozenset({1044, 1142})
_CHECKING: Final = b"checking "  # the note while a gateway may still be writing; rows under it are not discarded
_LOADING: Final = b"loading "


class DatabaseInUse(Conflict):
    """The database has buckets or objects. Nothing was changed."""


class Restore:
    """The steps of one restore on one shard, for ShardedRestore. They raise StoreError and the driver's errors.

    `token`: unique to this run. A later run takes the note over, and this one then fails with Conflict.
    `expendable`: the names of buckets that may be discarded if they are empty.
    """

    def __init__(self, cursor: Cursor, token: bytes, expendable: Sequence[str] = ()) -> None:
        self.cursor = cursor
        self._expendable = expendable
        self._token = token
        self._steps = 0

    def has_notes(self) -> bool:
        """Whether the table of the note exists."""
        return "note" in existing_tables(self.cursor)

    def is_loading(self) -> bool:
        """Whether the rows are those of an unfinished restore."""
        return self.has_notes() and self._note().startswith(_LOADING)

    def may_be_accepted(self) -> bool:
        """False if no gateway has accepted this shard since it was created or restored."""
        has_table = "partition_identity" in existing_tables(self.cursor)
        return not has_table or bool(query(self.cursor, "SELECT 1 FROM partition_identity LIMIT 1"))

    def require_unused(self) -> None:
        """Raises DatabaseInUse, unless the shard is empty or has only the rows of an unfinished restore."""
        if not self.is_loading():
            self._require_empty()

    def require_drop_privilege(self) -> None:
        """Raises Unavailable if `drop_tables` would be denied."""
        try:
            self.cursor.execute("DROP TABLE IF EXISTS zapfs_privilege_check")
        except pymysql.MySQLError as error:
            if error.args[0] not in _DENIED:
                raise
            raise Unavailable(
                "the database user may not drop tables. Set metadata_url to the user that runs schema migrations"
            ) from error

    def drop_tables(self, own_tables: Sequence[str]) -> None:
        """Drop ZapFS's tables, and that of the note last."""
        tables = existing_tables(self.cursor)
        if "note" not in tables:
            self._require_empty()
        for table in sorted(tables.intersection(own_tables), key=lambda name: (name == "note", name)):
            if "note" in tables:
                self._advance()
            self.cursor.execute(f"DROP TABLE `{table}`")

    def mark(self, *, is_abandoned: bool = False) -> bool:
        """Write the note. Returns whether the rows may be discarded already; otherwise `confirm` or `withdraw` must
        follow. `is_abandoned`: the rows are known to be those of an unfinished restore. Raises DatabaseInUse."""
        with self._transaction():
            is_resumed = self._note(" FOR UPDATE").startswith(_LOADING) or is_abandoned
            if not is_resumed:
                self._require_empty()
            self._put_note(RESTORING_NOTE, self._document() if is_resumed else _CHECKING + self._token)
        return is_resumed

    def confirm(self) -> None:
        """The shard is still empty, now that the gateways have seen the note."""
        self._replace_note(_CHECKING + self._token)

    def withdraw(self) -> None:
        """Remove the note of `mark`."""
        mine = (RESTORING_NOTE, _CHECKING + self._token)
        self.cursor.execute("DELETE FROM note WHERE name = %s AND document = %s", mine)

    def clear_derived_tables(self) -> None:
        """Delete the identities, positions and bucket names of the replaced database."""
        tables = existing_tables(self.cursor)
        for table in DERIVED:
            if table in tables:
                self._clear(table)

    def begin_table(self, table: str, columns: Sequence[str]) -> str:
        """Delete the rows of a table. Returns the beginning of the statements for `insert`."""
        if table in NOT_COPIED or not all(name.isidentifier() for name in (table, *columns)):
            raise Corrupt(f"the backup has an unexpected table: {table}")
        self._clear(table)  # the bookkeeping of gateways, or the rows of an interrupted restore
        return f"INSERT INTO `{table}` (`{'`, `'.join(columns)}`) VALUES "

    def values_of(self, row: Sequence[object]) -> str:
        """A row of a backup or of SQLite, as SQL."""
        return f"({','.join(map(self._literal, row))})"

    def insert(self, statement: str) -> None:
        """Run a statement, unless another restore has taken over."""
        with self._transaction():
            self._advance()
            self.cursor.execute(statement)

    def count_rows(self, table: str) -> int:
        """The number of loaded rows."""
        ((found,),) = query(self.cursor, f"SELECT count(*) FROM `{table}`")
        return int(found) - (table == "note")

    def finish(self, pause: Pause | None) -> None:
        """Remove the note. With a `pause`, the gateways are also asked to accept the database."""
        with self._transaction():
            self._advance()
            if pause is not None:
                self._put_note(PAUSE_NOTE, pause.encode())
                self._put_note(ACCEPT_NOTE, b"")
            self.cursor.execute("DELETE FROM note WHERE name = %s", (RESTORING_NOTE,))

    def _clear(self, table: str) -> None:
        others = f"name <> '{RESTORING_NOTE}'" if table == "note" else "1 = 1"
        deleted = SWEEP_ROWS
        while deleted == SWEEP_ROWS:
            with self._transaction():
                self._advance()
                deleted = self.cursor.execute(f"DELETE FROM `{table}` WHERE {others} LIMIT {SWEEP_ROWS}")

    def _literal(self, value: object) -> str:
        if isinstance(value, list | bytes):
            return f"x'{(b64decode(value[0]) if isinstance(value, list) else value).hex()}'"
        return str(self.cursor.connection.escape(value))

    def _require_empty(self) -> None:
        for table in existing_tables(self.cursor).intersection(_USER_TABLES):
            column, limit = "name" if table == "bucket" else "1", len(self._expendable) + 1
            if any(
                row[0] not in self._expendable
                for row in query(self.cursor, f"SELECT {column} FROM {table} LIMIT {limit}")
            ):
                raise DatabaseInUse(
                    "the database has buckets or objects, so nothing was restored. Restore into an empty database"
                )

    def _note(self, lock: str = "") -> bytes:
        rows = query(self.cursor, f"SELECT document FROM note WHERE name = %s{lock}", (RESTORING_NOTE,))
        return bytes(rows[0][0]) if rows else b""

    def _put_note(self, name: str, document: bytes) -> None:
        self.cursor.execute("REPLACE INTO note (name, document) VALUES (%s, %s)", (name, document))

    def _document(self) -> bytes:
        return b"%s%s %d" % (_LOADING, self._token, self._steps)

    def _advance(self) -> None:
        """A write, not a locking read: Galera members detect only conflicting writes."""
        before = self._document()
        self._steps += 1
        self._replace_note(before)

    def _replace_note(self, before: bytes) -> None:
        statement = "UPDATE note SET document = %s WHERE name = %s AND document = %s"
        if not self.cursor.execute(statement, (self._document(), RESTORING_NOTE, before)):
            raise Conflict("another restore has taken over this database; wait for its result")

    @contextmanager
    def _transaction(self) -> Iterator[None]:
        """After an error the caller drops the connection, which rolls the transaction back."""
        self.cursor.execute("START TRANSACTION")
        yield
        self.cursor.execute("COMMIT")
