"""Reads a MySQL or MariaDB database of any number of shards as one, from a snapshot of each shard.

Several shards are read by pages of the primary key, not as streams. A connection is therefore free while its rows wait
for their turn, and can keep its transaction from expiring. See docs/internals/backup.md.
"""

import heapq
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from itertools import chain, groupby, islice, repeat
from typing import Any, Final, TypeVar

import gevent
import pymysql
from gevent.event import Event
from gevent.lock import Semaphore

from app.adapters.metadata import mysql
from app.adapters.metadata.mysql_address import MysqlAddress
from app.adapters.metadata.mysql_dump import NOT_COPIED, MysqlSnapshot, header_line, row_line
from app.adapters.metadata.mysql_errors import store_error
from app.adapters.metadata.mysql_shard_errors import naming_shard
from app.adapters.metadata.totals import is_total_row
from app.adapters.metadata.verified import RESTORING_NOTE
from app.backup.stores.mirror import ALL_KEYS, KeySpan, Row, TableLayout
from app.core.errors import StoreError, Unavailable, WrongDatabase, result_or_error
from app.core.limits import DATABASE_BACKUP_KEEPALIVE_SECONDS, DATABASE_BACKUP_ROWS_AT_ONCE
from app.core.model import BlobId
from app.core.partitions import FIRST_SPREAD, PARTITIONS, Shard

T = TypeVar("T")

_RANGED: Final = frozenset({"obj_head", "obj_version", "obj_stack", "obj_past", "obj_held", "content", "part"})
"""Large tables whose keys begin with the partition, so that each shard has one range of them."""
_QUEUES: Final = frozenset({"task", "blob_gc", "blob_quarantine"})
"""An entry can be queued on two shards. One of the two is enough."""
_CHUNK_BLOBS: Final = TableLayout("chunk", ("chunk_id", "blob_id"), 1)
_ROWS_OF_ALL_PAGES: Final = 4 * DATABASE_BACKUP_ROWS_AT_ONCE
_PAGE_ROWS_MIN: Final = 16
_CHANGED: Final = "the shards of the database changed while it was being read; repeat the command"


class ShardReader:
    """The snapshot of one shard, for several greenlets. Methods raise StoreError, which names the shard."""

    def __init__(self, shard: Shard, snapshot: MysqlSnapshot) -> None:
        self.shard = shard
        self.snapshot = snapshot
        self._turn = Semaphore()
        self._failure: StoreError | None = None
        self._pending: Any = None

    def call(self, function: Callable[..., T], *arguments: object) -> T:
        """Call a method of `snapshot`. After one failure all calls fail, because the transaction may have ended."""
        with self._turn, naming_shard(self.shard):
            if self._failure is None:
                try:
                    return function(*arguments)
                except (pymysql.MySQLError, OSError) as error:
                    self._failure = store_error(error)
                except StoreError as error:
                    self._failure = error
            raise self._failure

    def pages(self, layout: TableLayout, limit: int) -> Iterator[Sequence[Row]]:
        """The rows of a table in key order. The first page is requested at once, and each further one while the caller
        handles the one before."""
        self._pending = gevent.spawn(self._page, layout, (), limit)
        return self._remaining_pages(layout, limit)

    @contextmanager
    def kept_alive(self) -> Iterator[None]:
        """Servers and proxies end connections and transactions that are idle for long."""
        done = Event()
        keeper = gevent.spawn(self._keep_alive, done)
        try:
            yield
        finally:
            done.set()
            gevent.killall([greenlet for greenlet in (keeper, self._pending) if greenlet is not None])

    def _keep_alive(self, done: Event) -> None:
        while not done.wait(DATABASE_BACKUP_KEEPALIVE_SECONDS):
            try:
                self.call(self.snapshot.release_tables)
            except StoreError:  # the next call raises it again
                return

    def _remaining_pages(self, layout: TableLayout, limit: int) -> Iterator[Sequence[Row]]:
        rows = self._next_page()
        while len(rows) == limit:
            self._pending = gevent.spawn(self._page, layout, rows[-1][: layout.key_length], limit)
            gevent.sleep(0)  # sends the query
            yield rows
            rows = self._next_page()
        self.call(self.snapshot.release_tables)
        if rows:
            yield rows

    def _next_page(self) -> list[Row]:
        page: list[Row] | StoreError = self._pending.get()
        if isinstance(page, StoreError):
            raise page
        return page

    def _page(self, layout: TableLayout, after: Row, limit: int) -> list[Row] | StoreError:
        """MySQL uses no index for a comparison of rows, so the condition names each column."""
        terms = [
            " AND ".join([*(f"`{column}` = %s" for column in layout.columns[:last]), f"`{layout.columns[last]}` > %s"])
            for last in range(len(after))
        ]
        values = [value for last in range(len(after)) for value in after[: last + 1]]
        statement = f"{layout.select(' OR '.join(terms) or '1')} LIMIT {limit}"
        try:
            return self.call(self.snapshot.rows, statement, values)
        except StoreError as error:
            return error


class DatabaseSnapshot:
    """The snapshots of all shards, in order. One table is read at a time. Methods raise StoreError.

    `schema`: the number of the last schema migration.
    """

    def __init__(self, address: MysqlAddress, readers: Sequence[ShardReader]) -> None:
        self.readers = readers
        self.schema = readers[0].snapshot.schema
        self._address = address
        self._only = readers[0].snapshot if len(readers) == 1 else None
        self._page_rows = max(_PAGE_ROWS_MIN, _ROWS_OF_ALL_PAGES // len(readers))

    def lines(self, tables: Sequence[str]) -> Iterator[bytes]:
        """The rows of `tables` without NOT_COPIED, as a database backup has them. Calls `finish`."""
        first = self.readers[0]
        for table in tables:
            if table in NOT_COPIED:
                continue
            if self._only is not None:
                yield from self._only.lines(table)
                continue
            key, others = first.call(first.snapshot.columns, table)
            yield header_line(table, [*key, *others])
            for _, rows in self.runs(TableLayout(table, (*key, *others), len(key))):
                yield from map(row_line, rows)
        self.finish()

    def key_ranges(self, table: str) -> list[KeySpan]:
        """The ranges in which `runs` returns a table. Together they cover all keys."""
        return [_key_range(reader.shard) for reader in self.readers] if table in _RANGED else [ALL_KEYS]

    def runs(self, layout: TableLayout) -> Iterator[tuple[KeySpan, Sequence[Row]]]:
        """The rows that a backup needs of a table, some at a time. Those of one range are in key order."""
        if self._only is not None:
            yield from zip(repeat(ALL_KEYS), self._only.batches(layout.select()))
        elif layout.name in _RANGED:
            for shard, rows in self._side_by_side(layout):
                keys = _key_range(shard)
                if not (keys.contains(rows[0][0]) and keys.contains(rows[-1][0])):
                    raise WrongDatabase(f"shard {shard.name} has rows of another shard in the table {layout.name}")
                yield keys, rows
        else:
            # The chunk totals of a shard are valid only there. They are counted again after a restore.
            needed = (row for row in self.in_order(layout) if not is_total_row(layout.name, row[0]))
            while rows := list(islice(needed, DATABASE_BACKUP_ROWS_AT_ONCE)):
                yield ALL_KEYS, rows

    def in_order(self, layout: TableLayout) -> Iterator[Row]:
        """All rows of a table, in key order. Raises WrongDatabase if two shards have the same key."""
        if self._only is not None:
            yield from chain.from_iterable(self._only.batches(layout.select()))
            return

        def key_of(entry: tuple[Shard, Row]) -> Row:
            return entry[1][: layout.key_length]

        sources = [
            zip(repeat(reader.shard), chain.from_iterable(reader.pages(layout, self._page_rows)))
            for reader in self.readers
        ]
        for key, ((shard, row), *repeated) in groupby(heapq.merge(*sources, key=key_of), key_of):
            if repeated and not (layout.name in _QUEUES or _is_of_each_shard(layout.name, row)):
                raise WrongDatabase(
                    f"the shards {shard.name} and {repeated[0][0].name} both have the key {key} in the table "
                    f"{layout.name}"
                )
            yield row

    def blob_ids(self) -> Iterator[Sequence[BlobId]]:
        """Those of all chunks, some at a time."""
        batches: Iterable[Sequence[Row]]
        if self._only is not None:
            batches = self._only.batches("SELECT blob_id FROM chunk WHERE blob_id IS NOT NULL")
        else:
            batches = (rows for _, rows in self._side_by_side(_CHUNK_BLOBS))
        return ([row[-1] for row in rows if row[-1] is not None] for rows in batches)

    def require_same_shards(self) -> None:
        """Raises Unavailable if the database was resharded. A former shard is outdated, a new one incomplete."""
        if mysql.list_shards(self._address) != tuple(reader.shard for reader in self.readers):
            raise Unavailable(_CHANGED)

    def finish(self) -> None:
        """End the transactions. Raises Unavailable if the rows may be incomplete, or are not confirmed."""
        for reader in self.readers:
            reader.call(reader.snapshot.finish)
            reader.call(mysql.confirm, reader.snapshot.cursor, self._address.of_shard(reader.shard))
        self.require_same_shards()

    def _side_by_side(self, layout: TableLayout) -> Iterator[tuple[Shard, Sequence[Row]]]:
        unfinished = {reader.shard: reader.pages(layout, self._page_rows) for reader in self.readers}
        while unfinished:
            for shard, pages in list(unfinished.items()):
                if rows := next(pages, None):
                    yield shard, rows
                else:
                    del unfinished[shard]


@contextmanager
def open_snapshot(address: MysqlAddress) -> Iterator[DatabaseSnapshot]:
    """Open a snapshot of every shard. That of the first shard is the newest, so that its notes, such as the holds,
    cover the rows of the others. Raises StoreError."""
    shards = mysql.list_shards(address)
    with ExitStack() as stack:
        readers: list[ShardReader] = []
        for shard in reversed(shards):
            with naming_shard(shard):
                cursor = stack.enter_context(mysql.cursor(address.of_shard(shard)))
                readers.insert(0, ShardReader(shard, MysqlSnapshot(cursor)))
            if len(shards) > 1:
                stack.enter_context(readers[0].kept_alive())
        snapshot = DatabaseSnapshot(address, readers)
        for reader in readers:
            if reader.snapshot.schema != snapshot.schema:
                raise Unavailable(
                    f"shard {reader.shard.name} is at schema migration {reader.snapshot.schema}, and shard "
                    f"{shards[0].name} at {snapshot.schema}; run `zapfs migrate`"
                )
        try:
            yield snapshot
        except Unavailable as error:
            if not _have_changed(address, shards):
                raise
            raise Unavailable(_CHANGED) from error


def _have_changed(address: MysqlAddress, shards: tuple[Shard, ...]) -> bool:
    """A cut-over ends the transactions of the former shards, with an error that does not name it."""
    listed = result_or_error(lambda: mysql.list_shards(address)) if shards[0].name else shards
    return not isinstance(listed, StoreError) and listed != shards


def _key_range(shard: Shard) -> KeySpan:
    def bound(partition: int) -> bytes:
        return bytes([max(partition, FIRST_SPREAD)]) if 0 < partition < PARTITIONS else b""

    return KeySpan(bound(shard.first), bound(shard.end))


def _is_of_each_shard(table: str, row: Row) -> bool:
    return is_total_row(table, row[0]) or (table, row[0]) == ("note", RESTORING_NOTE)
