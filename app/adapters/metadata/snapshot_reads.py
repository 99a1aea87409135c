"""SQL that reads snapshots: one object, listings and differences.

A change moves a row from `obj_head` to `obj_past`, so both are always read in one statement. Scans proceed in windows:
ranges of keys with a bounded number of rows in each table. Manual: docs/internals/snapshots.md.
"""

from collections.abc import Iterator, Sequence
from itertools import groupby, islice
from operator import itemgetter
from typing import Final, NamedTuple

from app.adapters.metadata.database import SEQ_MAX, VALUE_COLUMNS, Database, Row, SqlSession, version_of
from app.adapters.metadata.past import BY_KEY
from app.adapters.metadata.version_reads import first_page, listed_object
from app.core.errors import Missing
from app.core.limits import KEY_BYTES_MAX
from app.core.model import BucketId, ContentPage, ListedObject, Version
from app.core.s3.listing import ScanBudget
from app.core.snapshot_model import DiffEntry, DiffPage, Snapshot, SnapshotDeleted, is_same_in_snapshots
from app.runtime.tasks import take_turn

WINDOW_ROWS_MIN: Final = 32  # of each table
WINDOW_ROWS_MAX: Final = 4_096  # a few milliseconds; the remaining past rows of the window's last key are added
DIFF_WINDOWS_MAX: Final = 16  # for one page

_END: Final = b"\xff" * (KEY_BYTES_MAX + 1)  # above every key
_EITHER: Final = ", ".join(f"coalesce(h.{name}, p.{name})" for name in ("seq", *VALUE_COLUMNS.split(", ")))
_OBJECT: Final = (
    f"SELECT c.start, c.more, c.inline, c.entries, {_EITHER} FROM snapshot s "
    "LEFT JOIN obj_head h ON h.bucket_id = :bucket AND h.key = :key AND h.born < :old "
    "LEFT JOIN obj_past p ON p.bucket_id = :bucket AND p.key = :key AND p.born < :old "
    f"AND p.died = (SELECT min(died) FROM {BY_KEY} WHERE bucket_id = :bucket AND key = :key AND died >= :old) "
    "LEFT JOIN content c ON c.ref_id = coalesce(h.ref_id, p.ref_id) AND c.page = 0 "
    "WHERE s.bucket_id = :bucket AND s.number = :old"
)
_RANGE: Final = "WHERE bucket_id = :bucket AND key >= :start AND key < :stop"
_LAST_KEYS: Final = [
    f"SELECT key FROM {table} {_RANGE} ORDER BY key LIMIT 1 OFFSET :skipped" for table in ("obj_head", BY_KEY)
]
_BOTH: Final = (
    f"SELECT {{columns}} FROM obj_head {_RANGE} AND {{heads}} "
    f"UNION ALL SELECT {{columns}} FROM {BY_KEY} {_RANGE} AND {{past}}"
)
_IN_OLD: Final = {"heads": "born < :old", "past": "born < :old AND died >= :old"}
_LISTED: Final = _BOTH.format(columns=", ".join(ListedObject._fields), **_IN_OLD)
_VERSIONS: Final = _BOTH.format(columns=f"key, seq, {VALUE_COLUMNS}", **_IN_OLD)
_IN_ONE_OF_TWO: Final = _BOTH.format(
    columns=f"key, born, seq, {VALUE_COLUMNS}",
    heads="born >= :old AND born < :new",
    past="((born < :old AND died >= :old AND died < :new) OR (born >= :old AND born < :new AND died >= :new))",
)
_KEY: Final = itemgetter(0)
_Keys = tuple[bytes, bytes | None]  # from the first on, and below the second


class _Query(NamedTuple):
    """A statement for the snapshots with the numbers `old` and `new`. SEQ_MAX stands for the live bucket."""

    statement: str
    bucket_id: BucketId
    old: int
    new: int = SEQ_MAX


def get_object(db: SqlSession, snapshot: Snapshot, key: bytes) -> tuple[Version, ContentPage | None]:
    """See SnapshotStore.snapshot_object."""
    row = db.execute(_OBJECT, {"bucket": snapshot.bucket_id, "key": key, "old": snapshot.number}).fetchone()
    if row is None:
        raise SnapshotDeleted("the snapshot was deleted")
    if row[4] is None:
        raise Missing("the snapshot has no such object")
    version = version_of(snapshot.bucket_id, key, row[4], row[5:])
    return version, first_page(version.ref_id, row[:4])


def scan(
    database: Database, snapshot: Snapshot, keys: _Keys, limit: int, budget: ScanBudget | None
) -> list[ListedObject]:
    """See SnapshotStore.snapshot_scan."""
    query = _Query(_LISTED, snapshot.bucket_id, snapshot.number)
    return list(map(listed_object, _first_rows(database, query, keys, limit, budget)))


def versions(
    database: Database, snapshot: Snapshot, keys: _Keys, limit: int, budget: ScanBudget | None
) -> list[Version]:
    """As `scan`, with attributes."""
    rows = _first_rows(database, _Query(_VERSIONS, snapshot.bucket_id, snapshot.number), keys, limit, budget)
    return [version_of(snapshot.bucket_id, row[0], row[1], row[2:]) for row in rows]


def diff(
    database: Database, old: Snapshot, new: Snapshot | None, start: bytes, stop: bytes | None, limit: int
) -> DiffPage:
    """See SnapshotStore.snapshot_diff."""
    if new is not None and new.bucket_id != old.bucket_id:
        raise ValueError("the snapshots belong to different buckets")
    first, second = sorted((old.number, SEQ_MAX if new is None else new.number))
    query = _Query(_IN_ONE_OF_TWO, old.bucket_id, first, second)
    entries: list[DiffEntry] = []
    next_start = None
    for rows, following, _ in islice(_windows(database, query, start, stop, limit), DIFF_WINDOWS_MAX):
        entries += islice(_entries(query, rows, is_reversed=first != old.number), limit + 1 - len(entries))
        next_start = following
        if len(entries) > limit:
            return DiffPage(entries[:limit], entries[limit].key)
        if len(entries) == limit:
            break
    return DiffPage(entries, next_start)


def _entries(query: _Query, rows: Sequence[Row], *, is_reversed: bool) -> Iterator[DiffEntry]:
    for key, of_key in groupby(rows, _KEY):
        sides = {row[1] < query.old: version_of(query.bucket_id, key, row[2], row[3:]) for row in of_key}
        old, new = sides.get(not is_reversed), sides.get(is_reversed)
        if old is None or new is None or not is_same_in_snapshots(old, new):  # a change may have been undone
            yield DiffEntry(key, old, new)


def _first_rows(database: Database, query: _Query, keys: _Keys, limit: int, budget: ScanBudget | None) -> list[Row]:
    found: list[Row] = []
    for rows, following, size in _windows(database, query, *keys, limit):
        found += rows
        if budget is not None and following is not None:
            budget.rows -= max(0, size - len(rows))
            if budget.rows <= 0 and len(found) < limit:
                budget.stopped_at = following.removesuffix(b"\0")
                break
        if len(found) >= limit:
            break
    return found[:limit]


def _windows(
    database: Database, query: _Query, start: bytes, stop: bytes | None, wanted: int
) -> Iterator[tuple[list[Row], bytes | None, int]]:
    """For each window its rows by key, the start of the next (None after the last), and its size. That size would
    yield the rest of the `wanted` rows at the density of the window before. Other requests run between windows."""
    size = wanted
    while True:
        size = min(max(size, WINDOW_ROWS_MIN), WINDOW_ROWS_MAX)
        rows, following = database.read(_window, query, start, _END if stop is None else stop, size)
        yield rows, following, size
        if following is None:
            return
        wanted -= len(rows)
        size = size * wanted * 9 // (8 * len(rows)) if rows and wanted > 0 else size * 4
        start = following
        take_turn(WINDOW_ROWS_MAX)


def _window(db: SqlSession, query: _Query, start: bytes, stop: bytes, size: int) -> tuple[list[Row], bytes | None]:
    values = {"bucket": query.bucket_id, "old": query.old, "new": query.new, "start": start, "stop": stop}
    results = [db.execute(statement, {**values, "skipped": size - 1}) for statement in _LAST_KEYS]
    end = min([stop, *(key + b"\0" for result in results for (key,) in result.fetchall())])
    found = db.execute(query.statement, {**values, "stop": end})
    # Read last: as long as the snapshots exist, no sweep has removed any of their rows.
    existing = db.execute("SELECT number FROM snapshot WHERE bucket_id = :bucket AND number IN (:old, :new)", values)
    rows = sorted(found.fetchall(), key=_KEY)
    if {query.old, query.new} - {SEQ_MAX} != {number for (number,) in existing.fetchall()}:
        raise SnapshotDeleted("the snapshot was deleted")
    return rows, end if end < stop else None
