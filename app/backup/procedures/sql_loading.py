"""Loads an SQLite database into the MySQL or MariaDB database of `metadata_url`, and compares every row afterwards."""

import os
import sqlite3
from collections.abc import Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager
from functools import partial
from itertools import zip_longest

from app.adapters.metadata import mysql, partition_state
from app.adapters.metadata.mysql_dump import existing_tables, query
from app.adapters.metadata.mysql_restore import Restore
from app.adapters.metadata.mysql_shard_errors import naming_shard
from app.adapters.metadata.mysql_sharded_restore import ShardedRestore, open_restore
from app.adapters.metadata.verified import RESTORING_NOTE
from app.backup.procedures.database_backups import copied_tables
from app.backup.rules.progress import Progress
from app.backup.stores.mirror import Row, TableLayout, table_layout
from app.backup.stores.row_partitions import mysql_layout, mysql_rows
from app.backup.stores.shard_snapshots import DatabaseSnapshot, open_snapshot
from app.core.cluster.database import DatabaseMark, FoundShard, wrong_shard_reason
from app.core.errors import Corrupt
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
        with self._open() as restore:
            restore.require_unused()

    def query(self, statement: str, values: Row | None = None) -> list[Row]:
        """The rows of a query on the first shard's tables `note` and `write_position`; none if they do not exist."""
        with mysql.cursor(self._address.of_shard(mysql.list_shards(self._address)[0])) as cursor:
            return query(cursor, statement, values) if existing_tables(cursor) >= {"note", "write_position"} else []

    def is_loading(self) -> bool:
        """Whether a load has begun and not finished."""
        return bool(self.query("SELECT 1 FROM note WHERE name = %s", (RESTORING_NOTE,)))

    def has_partitions_of(self, expected: DatabaseMark) -> bool:
        """Whether every shard has reached `expected`. A load has discarded that evidence, after this check."""
        if not expected.database_id or self.is_loading():
            return True
        for shard in mysql.list_shards(self._address):
            with naming_shard(shard), mysql.cursor(self._address.of_shard(shard)) as cursor:
                if "partition_identity" in existing_tables(cursor):
                    found = partition_state.find(partial(query, cursor), shard)
                else:
                    found = FoundShard(shard, (), {})
            if wrong_shard_reason(found, expected):
                return False
        return True

    def claim(self) -> None:
        """Keep all nodes from using the database until it is loaded."""
        with self._open() as restore:
            _claim(restore)

    @contextmanager
    def loaded(self, source: sqlite3.Connection, progress: Progress) -> Iterator[None]:
        """Load and verify a database of the current schema. Nodes can use it once the body has succeeded."""
        layouts = [table_layout(source, table) for table in copied_tables()]
        with self._open() as restore:
            _claim(restore)
            for layout in layouts:
                progress.begin("loading the database")
                restore.load_table(layout.name, mysql_layout(layout).columns, mysql_rows(source, layout))
            progress.begin("comparing the databases")
            with open_snapshot(self._address) as snapshot:
                for layout in layouts:
                    _compare(layout, source, snapshot)
                snapshot.finish()
            yield
            restore.finish(None)

    def _open(self) -> AbstractContextManager[ShardedRestore]:
        return open_restore(self._address, os.urandom(16).hex().encode(), self._expendable)


def _claim(restore: ShardedRestore) -> None:
    """With a current schema, the privileges of a gateway's database user are enough."""
    restore.require_unused()
    if all(restore.on_each(_is_current)):
        restore.claim()
    else:
        restore.replace_tables(migrations.mysql_tables(), migrations.migrate_mysql)


def _is_current(shard: Restore) -> bool:
    try:
        migrations.require_current(shard.cursor)
    except migrations.MigrationPending:
        return False
    return existing_tables(shard.cursor).issuperset(migrations.mysql_tables())


def _compare(layout: TableLayout, source: sqlite3.Connection, snapshot: DatabaseSnapshot) -> None:
    rows = (row for row in snapshot.in_order(mysql_layout(layout)) if (layout.name, row[0]) != ("note", RESTORING_NOTE))
    for own, loaded in zip_longest(mysql_rows(source, layout), rows, fillvalue=()):
        if own != loaded and _as_bytes(own) != _as_bytes(loaded):
            raise Corrupt(f"the table {layout.name} differs from its source after loading; repeat the command")


def _as_bytes(row: Row) -> Row:
    """SQLite keeps text in a binary column as text."""
    return tuple(value.encode() if isinstance(value, str) else value for value in row)
