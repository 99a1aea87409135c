"""SQL of search and folder sizes: app.ports.search.ObjectScans.

Every statement is a constant. A condition that does not apply has a neutral value.
"""

from collections.abc import Callable, Iterator
from typing import Any, Final

from app.adapters.metadata.database import SEQ_MAX, VALUE_COLUMNS, Database, SqlSession, version_of
from app.core.model import BucketId, Version
from app.core.search import FolderSize, Hit, Order, ScanBounds
from app.ports.search import KeyRange

_RANGE: Final = "bucket_id = :bucket_id AND key >= :start AND key < :stop"
# MySQL's lower() leaves binary strings unchanged. Only ASCII letters matter, so any one-byte character set does.
_WITHIN: Final = (
    f"FROM obj_head WHERE {_RANGE} AND (:exact_in_key = x'' OR instr(key, :exact_in_key) > 0) "
    "AND size BETWEEN :size_min AND :size_max "
    "AND modified_ms BETWEEN :modified_min_ms AND :modified_max_ms "
    "AND (:storage_class = '' OR storage_class = :storage_class) "
    "AND (:in_key = '' OR instr(lower(/*! CONVERT( */ key /*! USING latin1) */), :in_key) > 0) "
    "AND (:in_attributes = '' OR instr(lower(attributes), :in_attributes) > 0)"
)
_HITS: Final = {
    order: f"SELECT {', '.join(Hit._fields)} {_WITHIN} ORDER BY {columns} LIMIT :rows"
    for order, columns in (
        (Order.KEY, "key"),
        (Order.LARGEST, "size DESC, key"),
        (Order.NEWEST, "modified_ms DESC, key"),
    )
}
_FOLDER: Final = "substr(o.key, 1, :skipped + instr(substr(o.key, :skipped + 1), :slash))"
_IN_RANGE: Final = "o.bucket_id = :bucket_id AND o.key >= :start AND o.key < :stop"
_CURRENT: Final = f"obj_head o WHERE {_IN_RANGE}"
_NONCURRENT: Final = (
    f"obj_version o LEFT JOIN obj_head h ON h.bucket_id = o.bucket_id AND h.key = o.key WHERE {_IN_RANGE} "
    f"AND o.delete_marker = 0 AND (h.seq IS NULL OR h.seq <> {SEQ_MAX} - o.seq_down)"
)


class SqlScans:
    """See ObjectScans. Other greenlets run during each statement."""

    def __init__(self, database_of: Callable[[BucketId], Database]) -> None:
        self._database_of = database_of

    def window(self, keys: KeyRange, rows: int, all_versions: bool) -> tuple[KeyRange, int]:
        """See ObjectScans.window."""
        return self._database_of(keys.bucket_id).read_aside(
            _window, keys, rows, "obj_version" if all_versions else "obj_head"
        )

    def hits(self, keys: KeyRange, bounds: ScanBounds, order: Order, limit: int) -> list[Hit]:
        """See ObjectScans.hits."""
        return list(map(Hit._make, self._rows(_HITS[order], keys, **bounds._asdict(), rows=limit)))

    def versions(self, keys: KeyRange, bounds: ScanBounds) -> list[Version]:
        """See ObjectScans.versions."""
        rows = self._rows(f"SELECT key, seq, {VALUE_COLUMNS} {_WITHIN} ORDER BY key", keys, **bounds._asdict())
        return [version_of(keys.bucket_id, row[0], row[1], row[2:]) for row in rows]

    def folder_sizes(self, keys: KeyRange, prefix: bytes, all_versions: bool) -> list[FolderSize]:
        """See ObjectScans.folder_sizes."""
        sizes = []
        for part, folder in _split_at_folders(keys, prefix):
            sizes += [FolderSize(*row) for row in self._sums(_CURRENT, part, prefix, folder)]
            if all_versions:
                sizes += [FolderSize(row[0], 0, 0, *row[1:]) for row in self._sums(_NONCURRENT, part, prefix, folder)]
        return sizes

    def _sums(self, source: str, keys: KeyRange, prefix: bytes, folder: bytes) -> list[tuple[bytes, int, int]]:
        """(folder, rows, bytes). `folder`: that of all keys in the range; b"" if they have to be grouped."""
        if folder:
            rows = [(folder, *row) for row in self._rows(f"SELECT count(*), sum(o.size) FROM {source}", keys)]
        else:
            statement = f"SELECT {_FOLDER} AS folder, count(*), sum(o.size) FROM {source} GROUP BY folder"
            rows = self._rows(statement, keys, skipped=len(prefix), slash=b"/")
        return [(name or b"", count, int(size)) for name, count, size in rows if count]

    def _rows(self, statement: str, keys: KeyRange, **values: object) -> list[Any]:
        database = self._database_of(keys.bucket_id)
        return database.read_aside(lambda db: db.execute(statement, {**keys._asdict(), **values}).fetchall())


def _window(db: SqlSession, keys: KeyRange, rows: int, table: str) -> tuple[KeyRange, int]:
    values = {**keys._asdict(), "rows": rows - 1}
    last = db.execute(f"SELECT key FROM {table} WHERE {_RANGE} ORDER BY key LIMIT 1 OFFSET :rows", values).fetchone()
    if last is not None:
        return keys._replace(stop=last[0] + b"\0"), rows
    return keys, db.execute(f"SELECT count(*) FROM {table} WHERE {_RANGE}", values).fetchone()[0]


def _split_at_folders(keys: KeyRange, prefix: bytes) -> Iterator[tuple[KeyRange, bytes]]:
    """The parts of the range in its first folder, in its last folder and between them, each with its folder or b"".

    Grouping takes three times as long as summing, and a window of a large folder needs none.
    """
    first, last = (key[: key.find(b"/", len(prefix)) + 1] if key.startswith(prefix) else b"" for key in keys[1:])
    begin = min(keys.stop, first[:-1] + b"0") if first else keys.start  # "0" follows "/"
    end = max(begin, last) if last else keys.stop
    for start, stop, folder in ((keys.start, begin, first), (begin, end, b""), (end, keys.stop, last)):
        if start < stop:
            yield KeyRange(keys.bucket_id, start, stop), folder
