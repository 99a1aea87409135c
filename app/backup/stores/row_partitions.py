"""The column `shard` for the rows of an SQLite database, which does not record it."""

import sqlite3
from collections.abc import Callable, Iterator, Sequence
from typing import Final

from app.adapters.metadata.task_partitions import task_partition
from app.adapters.metadata.totals import is_total_row
from app.backup.stores.mirror import Row, TableLayout
from app.core.partitions import partition_of, shard_column

_COLUMN: Final = "shard"
_BY_CHUNK: Final = "(SELECT r.ref_id FROM chunk_ref r WHERE r.chunk_id = `{}`.chunk_id LIMIT 1)"
_OF_PARTITION_0: Final = frozenset({"note", "write_position", "blob_quarantine"})


def mysql_layout(layout: TableLayout) -> TableLayout:
    """The layout of an SQLite table in MySQL, with `shard` as its last column."""
    return layout._replace(columns=(*(column for column in layout.columns if column != _COLUMN), _COLUMN))


def mysql_rows(db: sqlite3.Connection, layout: TableLayout) -> Iterator[Row]:
    """The rows of a table in key order, as `mysql_layout` describes them. Raises sqlite3.Error."""
    owner, partition = _placement(layout.name)
    columns = ", ".join(f"`{column}`" for column in mysql_layout(layout).columns[:-1])
    for row in db.execute(f"SELECT {columns}, {owner} FROM `{layout.name}` ORDER BY {layout.key}"):
        yield *row[:-1], shard_column(partition(row))


def sqlite_rows(layout: TableLayout, rows: Sequence[Row]) -> Sequence[Row]:
    """Rows of MySQL for an SQLite table. Some of those have a column `shard`, which is unused and too small."""
    if _COLUMN not in layout.columns:
        return rows
    index = layout.columns.index(_COLUMN)
    return [(*row[:index], 0, *row[index + 1 :]) for row in rows]


def _placement(table: str) -> tuple[str, Callable[[Row], int]]:
    """An expression, and the partition of a row that ends with its value."""
    if table in _OF_PARTITION_0:
        return "NULL", lambda _: 0
    if table == "task":
        return "NULL", lambda row: task_partition(row[0], row[1])
    if table == "bucket_usage":
        return "NULL", lambda row: 0 if is_total_row(table, row[0]) else partition_of(row[0])
    if table in ("chunk", "blob_gc"):
        return _BY_CHUNK.format(table), lambda row: partition_of(row[-1] or b"")
    if table == "chunk_ref":
        return "ref_id", lambda row: partition_of(row[-1])
    return "NULL", lambda row: partition_of(row[0])  # the key begins with the id of a bucket, content or upload
