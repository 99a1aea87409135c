"""Loads rows into a database of any number of shards, each by its column `shard`.

Every shard has its own RESTORING_NOTE, which proves that its rows may be discarded and stops an earlier run. The first
shard gets the note first and loses it last. See docs/internals/backup.md.
"""

import json
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from functools import partial
from itertools import groupby, islice
from typing import Any, TypeVar

import gevent

from app.adapters.metadata import mysql
from app.adapters.metadata.mysql_address import MysqlAddress
from app.adapters.metadata.mysql_restore import DatabaseInUse, Restore
from app.adapters.metadata.mysql_shard_errors import naming_shard
from app.core.errors import Corrupt, Unavailable
from app.core.garbage_collection import Pause
from app.core.limits import DATABASE_RESTORE_BATCH_BYTES, POSITION_CHECK_SECONDS
from app.core.partitions import Shard, shard_column

T = TypeVar("T")


class ShardedRestore:
    """The steps of one restore, in the order of the methods. They raise StoreError, which names the shard."""

    def __init__(self, address: MysqlAddress, restores: Mapping[Shard, Restore]) -> None:
        self._address = address
        self._restores = restores
        self._first = next(iter(restores))
        self._abandoned: set[Shard] = set()

    def on_each(self, step: Callable[[Restore], T]) -> list[T]:
        """Run a step on every shard, in order."""
        return [self._on(shard, step) for shard in self._restores]

    def require_unused(self) -> None:
        """Raises DatabaseInUse, unless every shard is empty or has only the rows of an unfinished restore."""
        self._abandoned.clear()
        if self._on(self._first, Restore.is_loading):  # it may have been interrupted during `finish`
            others = list(self._restores)[1:]
            self._abandoned = {shard for shard in others if not self._on(shard, Restore.may_be_accepted)}
        for shard in self._restores:
            if shard not in self._abandoned:
                self._on(shard, Restore.require_unused)

    def replace_tables(self, own_tables: Sequence[str], create: Callable[[Any], object]) -> None:
        """Drop ZapFS's tables, and call `create` with a cursor of each shard. Includes `claim`.

        Deleting the rows of an earlier attempt instead could exceed the size limit of a transaction.
        """
        self.on_each(Restore.require_drop_privilege)
        self.claim()
        for shard, restore in self._restores.items():
            with naming_shard(shard):
                restore.drop_tables(own_tables)
                create(restore.cursor)
            self._claim([shard])

    def claim(self) -> None:
        """Write the notes, so that gateways stop using the database. Includes `require_unused`."""
        self.require_unused()
        self._claim([shard for shard in self._restores if self._on(shard, Restore.has_notes)])
        self._abandoned.clear()

    def load(self, lines: Iterable[bytes]) -> None:
        """Insert the lines of a database backup."""
        header: dict[str, Any] = {}

        def table_of(entry: Any) -> dict[str, Any]:
            nonlocal header
            header = entry if isinstance(entry, dict) else header
            return header

        for table, entries in groupby(map(json.loads, lines), table_of):
            self.load_table(table["table"], table["columns"], islice(entries, 1, None))

    def load_table(self, table: str, columns: Sequence[str], rows: Iterable[Sequence[Any]]) -> None:
        """Replace the rows of a table. Without the column `shard`, as in earlier schemas, they are of partition 0."""
        head = self.on_each(lambda restore: restore.begin_table(table, columns))[0]
        owners = [shard for shard in self._restores for _ in shard.partitions]
        index = columns.index("shard") if "shard" in columns else None
        batches = {shard: _Batch(shard, restore, head) for shard, restore in self._restores.items()}
        for row in rows:
            batches[owners[0 if index is None else row[index] // shard_column(1)]].add(row)
        for batch in batches.values():
            batch.insert()

    def require_rows(self, expected: Mapping[str, int]) -> None:
        """Raises Corrupt unless each table has the number of rows of the backup."""
        for table, rows in expected.items():
            if sum(self.on_each(partial(Restore.count_rows, table=table))) != rows:
                raise Corrupt(f"the table {table} does not have the backup's {rows} rows; run the restore again")

    def finish(self, pause: Pause | None) -> None:
        """Hand the database over to the gateways. With a `pause`, they are also asked to accept it."""
        if mysql.list_shards(self._address) != tuple(self._restores):
            raise Unavailable("the shards of the database changed during the restore; run that command again")
        self.on_each(Restore.clear_derived_tables)
        for shard in reversed(list(self._restores)):
            with naming_shard(shard):
                self._restores[shard].finish(pause if shard == self._first else None)
                mysql.confirm(self._restores[shard].cursor, self._address.of_shard(shard))

    def _claim(self, shards: Sequence[Shard]) -> None:
        unconfirmed: list[Shard] = []
        try:
            for shard in shards:
                if not self._on(shard, partial(Restore.mark, is_abandoned=shard in self._abandoned)):
                    unconfirmed.append(shard)
            if unconfirmed:
                gevent.sleep(3 * POSITION_CHECK_SECONDS)  # a gateway notices the note only at its next check
            for shard in unconfirmed:
                self._on(shard, Restore.require_unused)
        except DatabaseInUse:
            for shard in reversed(unconfirmed):
                self._on(shard, Restore.withdraw)
            raise
        for shard in unconfirmed:
            self._on(shard, Restore.confirm)
        for shard in shards:
            self._on(shard, Restore.clear_derived_tables)

    def _on(self, shard: Shard, step: Callable[[Restore], T]) -> T:
        with naming_shard(shard):
            return step(self._restores[shard])


class _Batch:
    """The rows that wait for their INSERT on one shard."""

    def __init__(self, shard: Shard, restore: Restore, head: str) -> None:
        self._shard = shard
        self._restore = restore
        self._head = head
        self._rows: list[str] = []
        self._size = 0

    def add(self, row: Sequence[object]) -> None:
        values = self._restore.values_of(row)
        if self._size + len(values) > DATABASE_RESTORE_BATCH_BYTES:
            self.insert()
        self._rows.append(values)
        self._size += len(values)

    def insert(self) -> None:
        if self._rows:
            with naming_shard(self._shard):
                self._restore.insert(self._head + ",".join(self._rows))
        self._rows = []
        self._size = 0


@contextmanager
def open_restore(address: MysqlAddress, token: bytes, expendable: Sequence[str] = ()) -> Iterator[ShardedRestore]:
    """Connect to every shard. `token`, `expendable`: see Restore. Raises StoreError."""
    with ExitStack() as stack:
        restores = {}
        for shard in mysql.list_shards(address):
            with naming_shard(shard):
                cursor = stack.enter_context(mysql.cursor(address.of_shard(shard)))
            restores[shard] = Restore(cursor, token, expendable)
        yield ShardedRestore(address, restores)
