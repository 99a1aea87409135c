"""SQL that counts the usage of a bucket again from its rows, for checks.

A statement has a time limit, so each sums one window of rows. The windows are not read in one transaction.
"""

from typing import Final, NamedTuple

from app.adapters.metadata.database import Database, Row, SqlSession
from app.core.model import BucketId, Usage

WINDOW_ROWS: Final = 10_000  # versions; about 10 ms if they are cached
WINDOW_UPLOADS: Final = 50  # each has up to 10,000 parts


class _Table(NamedTuple):
    """A table whose primary key is the bucket id, the key and the column `last`."""

    name: str
    last: str
    before_all: int | bytes  # a value of `last` that precedes every row
    summed: str  # the column that a window selects
    join: str = ""  # to the table that has the sizes, if this one does not


_VERSIONS: Final = _Table("obj_version", "seq_down", -1, "size")
_HELD: Final = _Table("obj_held", "ref_id", b"", "size")
_PARTS: Final = _Table("upload", "upload_id", b"", "upload_id", " JOIN part p ON p.upload_id = w.upload_id")


def recount_usage(database: Database, bucket_id: BucketId) -> Usage:
    """See MetadataStore.bucket_recount."""
    objects, size = _sum(database, _VERSIONS, bucket_id, WINDOW_ROWS)
    _, part_bytes = _sum(database, _PARTS, bucket_id, WINDOW_UPLOADS)
    _, snapshot_bytes = _sum(database, _HELD, bucket_id, WINDOW_ROWS)
    return Usage(objects, size, part_bytes, snapshot_bytes)


def _sum(database: Database, table: _Table, bucket_id: BucketId, limit: int) -> tuple[int, int]:
    """The number of sizes, and their sum."""
    count = size = 0
    after: Row | None = (b"", table.before_all)
    while after is not None:
        sums, after = database.read(_window, table, (bucket_id, *after), limit)
        count += int(sums[0])
        size += int(sums[1])
    return count, size


def _window(db: SqlSession, table: _Table, position: Row, limit: int) -> tuple[Row, Row | None]:
    """The count and sum of the window after `position`, and its last row; None for the last window."""
    order = f"key, {table.last}"
    rows = f"FROM {table.name} WHERE bucket_id = ? AND ({order}) > (?, ?) ORDER BY {order}"
    window = f"(SELECT {table.summed} {rows} LIMIT {limit}) AS w"
    sums = db.execute(f"SELECT count(*), coalesce(sum(size), 0) FROM {window}{table.join}", position)
    last = db.execute(f"SELECT {order} {rows} LIMIT 1 OFFSET {limit - 1}", position)
    return sums.fetchall()[0], next(iter(last.fetchall()), None)
