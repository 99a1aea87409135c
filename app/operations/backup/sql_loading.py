"""Loads an SQLite database into the MySQL or MariaDB database of `metadata_url`, and compares every row afterwards."""

import os
import sqlite3
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from itertools import chain, zip_longest

from pymysql.cursors import Cursor

from app.adapters.backup.mirror import Row, TableLayout, table_layout
from app.adapters.metadata import mysql
from app.adapters.metadata.mysql_dump import MysqlSnapshot, existing_tables, query
from app.adapters.metadata.mysql_restore import Restore
from app.adapters.metadata.verified import RESTORING_NOTE
from app.core.backup.progress import Progress
from app.core.errors import Corrupt
from app.operations.backup.database_backups import copied_tables
from app.operations.options import StorageOptions
from app.operations.storage import stores
from migrations import run as migrations


class SqlTarget:
    """A database without objects. `expendable`: empty buckets that it may have. Methods raise DatabaseInUse, other
    StoreErrors, MigrationError and sqlite3.Error."""

    def __init__(self, settings: StorageOptions, expendable: Sequence[str] = ()) -> None:
        self._address = stores.database_address(settings)
        self._expendable = expendable

    def require_unused(self) -> None:
        """Changes nothing."""
        with mysql.cursor(self._address) as cursor:
            Restore(cursor, b"", self._expendable).require_unused()

    def query(self, statement: str, values: Row | None = None) -> list[Row]:
        """The rows of a query on the tables `note` and `write_position`; none if they do not exist."""
        with mysql.cursor(self._address) as cursor:
            return query(cursor, statement, values) if existing_tables(cursor) >= {"note", "write_position"} else []

    def is_loading(self) -> bool:
        """Whether a load has begun and not finished."""
        return bool(self.query("SELECT 1 FROM note WHERE name = %s", (RESTORING_NOTE,)))

    def claim(self) -> None:
        """Keep all nodes from using the database until it is loaded."""
        with mysql.cursor(self._address) as cursor:
            self._claim(cursor)

    @contextmanager
    def loaded(self, source: sqlite3.Connection, progress: Progress) -> Iterator[None]:
        """Load and verify a database of the current schema. Nodes can use it once the body has succeeded."""
        layouts = [table_layout(source, table) for table in copied_tables()]
        with mysql.cursor(self._address) as cursor:
            restore = self._claim(cursor)
            for layout in layouts:
                progress.begin("loading the database")
                restore.load_table(layout.name, layout.columns, source.execute(layout.select()))
            progress.begin("comparing the databases")
            snapshot = MysqlSnapshot(cursor)
            for layout in layouts:
                _compare(layout, source, snapshot)
            snapshot.finish()
            yield
            restore.finish(None)

    def _claim(self, cursor: Cursor) -> Restore:
        """With a current schema, the privileges of a gateway's database user are enough."""
        restore = Restore(cursor, os.urandom(16).hex().encode(), self._expendable)
        restore.require_unused()
        try:
            migrations.require_current(cursor)
            is_current = existing_tables(cursor).issuperset(migrations.mysql_tables())
        except migrations.MigrationPending:
            is_current = False
        if not is_current:
            restore.drop_tables(migrations.mysql_tables())
            migrations.migrate_mysql(cursor)
        restore.claim()
        return restore


def _compare(layout: TableLayout, source: sqlite3.Connection, snapshot: MysqlSnapshot) -> None:
    select = layout.select(f"name <> '{RESTORING_NOTE}'" if layout.name == "note" else "1")
    for own, loaded in zip_longest(source.execute(select), chain.from_iterable(snapshot.batches(select)), fillvalue=()):
        if own != loaded and _as_bytes(own) != _as_bytes(loaded):
            raise Corrupt(f"the table {layout.name} differs from its source after loading; repeat the command")


def _as_bytes(row: Row) -> Row:
    """SQLite keeps text in a binary column as text."""
    return tuple(value.encode() if isinstance(value, str) else value for value in row)
