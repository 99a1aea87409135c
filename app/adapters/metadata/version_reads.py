"""SQL that reads object versions and their content. Each read is one statement, so that it sees a consistent state
even without a transaction.
"""

import hashlib
from collections.abc import Callable
from functools import partial

from app.adapters.metadata import past
from app.adapters.metadata.database import (
    PAGE_COLUMNS,
    SEQ_MAX,
    VALUE_COLUMNS,
    Result,
    Row,
    SqlSession,
    page_of,
    unpack_entries,
    version_of,
)
from app.core.errors import Missing
from app.core.limits import VERSIONS_SEARCHED_MAX
from app.core.model import (
    NULL_VERSION,
    BucketId,
    ContentPage,
    ListedObject,
    RefId,
    Version,
    VersionRef,
)
from app.core.snapshot_model import DataHolder, HolderCursor

HEAD_VALUES = ", ".join(f"h.{name}" for name in VALUE_COLUMNS.split(", "))
_VERSION_VALUES = ", ".join(f"v.{name}" for name in VALUE_COLUMNS.split(", "))

_CURRENT = f"SELECT seq, {VALUE_COLUMNS} FROM obj_head WHERE bucket_id = ? AND key = ?"
_CURRENT_WITH_CONTENT = (
    f"SELECT h.seq, c.start, c.more, c.inline, c.entries, {HEAD_VALUES} FROM obj_head h "
    "LEFT JOIN content c ON c.ref_id = h.ref_id AND c.page = 0 WHERE h.bucket_id = ? AND h.key = ?"
)
_AT = (
    f"SELECT v.seq_down, v.delete_marker{{more}}, {_VERSION_VALUES} FROM obj_version v {{join}}"
    "WHERE v.bucket_id = :bucket AND v.key = :key AND v.seq_down = {seq_down} AND v.version_id = :id"
)
_NULL_SEQ_DOWN = (  # of the null version: the head if its id is zero, else as in obj_stack; NULL without one
    f"{SEQ_MAX} - ifnull((SELECT h.seq FROM obj_head h WHERE h.bucket_id = :bucket AND h.key = :key "
    "AND h.version_id = :id), (SELECT s.null_seq FROM obj_stack s WHERE s.bucket_id = :bucket AND s.key = :key))"
)
_CONTENT = {"more": ", c.start, c.more, c.inline, c.entries"}
_CONTENT_JOIN = "LEFT JOIN content c ON c.ref_id = v.ref_id AND c.page = 0 "
_AT_SEQ = _AT.format(more="", join="", seq_down=":seq_down")
_AT_NULL = _AT.format(more="", join="", seq_down=_NULL_SEQ_DOWN)
_AT_SEQ_WITH_CONTENT = _AT.format(**_CONTENT, join=_CONTENT_JOIN, seq_down=":seq_down")
_AT_NULL_WITH_CONTENT = _AT.format(**_CONTENT, join=_CONTENT_JOIN, seq_down=_NULL_SEQ_DOWN)
_SEQ_BY_ID = (  # of a version whose number the client does not know; the look-up is bounded
    "SELECT n.seq_down FROM (SELECT seq_down, version_id FROM obj_version WHERE bucket_id = ? AND key = ? "
    f"ORDER BY seq_down LIMIT {VERSIONS_SEARCHED_MAX}) n WHERE n.version_id = ?"
)
_NEWEST = (
    f"SELECT seq_down, delete_marker, {VALUE_COLUMNS} FROM obj_version WHERE bucket_id = ? AND key = ? "
    "ORDER BY seq_down LIMIT 1"
)
_SCAN = (
    f"SELECT {', '.join(ListedObject._fields)} "
    "FROM obj_head WHERE bucket_id = ? AND key {after} ?{until} ORDER BY key LIMIT ?"
)
_SCANS = {
    (inclusive, bounded): _SCAN.format(after=">=" if inclusive else ">", until=" AND key < ?" if bounded else "")
    for inclusive in (True, False)
    for bounded in (True, False)
}


listed_object: Callable[[Row], ListedObject] = partial(tuple.__new__, ListedObject)
"""As `_make`, which takes twice as long: it counts the columns."""


def current(db: SqlSession, bucket_id: BucketId, key: bytes) -> Version:
    """The current version of a key. Raises Missing."""
    row = db.execute(_CURRENT, (bucket_id, key)).fetchone()
    if row is None:
        raise Missing("no current version")
    return version_of(bucket_id, key, row[0], row[1:])


def current_before(db: SqlSession, bucket_id: BucketId, key: bytes, epoch: int) -> Version | None:
    """See SnapshotStore.current_before."""
    row = db.execute(_CURRENT + " AND born < ?", (bucket_id, key, epoch)).fetchone()
    return None if row is None else version_of(bucket_id, key, row[0], row[1:])


def current_with_content(db: SqlSession, bucket_id: BucketId, key: bytes) -> tuple[Version, ContentPage | None]:
    """The current version of a key and page 0 of its content, in one query. Raises Missing."""
    return current_of_result(ask_for_current(db, bucket_id, key), bucket_id, key)


def ask_for_current(db: SqlSession, bucket_id: BucketId, key: bytes) -> Result:
    """The query of `current_with_content`. On MySQL, it is sent together with the next one."""
    return db.execute(_CURRENT_WITH_CONTENT, (bucket_id, key))


def current_of_result(result: Result, bucket_id: BucketId, key: bytes) -> tuple[Version, ContentPage | None]:
    """Raises Missing."""
    row = result.fetchone()
    if row is None:
        raise Missing("no current version")
    version = version_of(bucket_id, key, row[0], row[5:])
    return version, first_page(version.ref_id, row[1:5])


def version_at(db: SqlSession, bucket_id: BucketId, key: bytes, place: VersionRef) -> Version:
    """One version or delete marker. Raises Missing."""
    version = version_at_or_none(db, bucket_id, key, place)
    if version is None:
        raise Missing("no such version")
    return version


def version_at_or_none(db: SqlSession, bucket_id: BucketId, key: bytes, place: VersionRef) -> Version | None:
    """One version or delete marker. `place.seq` finds the row, whose id must then be `place.version_id`; 0 finds it
    by that id alone."""
    place = _numbered(db, bucket_id, key, place)
    statement = _AT_NULL if place.version_id == NULL_VERSION else _AT_SEQ
    row = db.execute(statement, _at_values(bucket_id, key, place)).fetchone()
    return None if row is None else version_of(bucket_id, key, SEQ_MAX - row[0], row[2:], bool(row[1]))


def version_numbered(db: SqlSession, bucket_id: BucketId, key: bytes, seq: int) -> Version | None:
    """The version or delete marker with this number, whatever its id."""
    row = db.execute(
        f"SELECT delete_marker, {VALUE_COLUMNS} FROM obj_version WHERE bucket_id = ? AND key = ? AND seq_down = ?",
        (bucket_id, key, SEQ_MAX - seq),
    ).fetchone()
    return None if row is None else version_of(bucket_id, key, seq, row[1:], bool(row[0]))


def version_at_with_content(
    db: SqlSession, bucket_id: BucketId, key: bytes, place: VersionRef
) -> tuple[Version, ContentPage | None]:
    """One version or delete marker, and page 0 of its content. Raises Missing."""
    place = _numbered(db, bucket_id, key, place)
    statement = _AT_NULL_WITH_CONTENT if place.version_id == NULL_VERSION else _AT_SEQ_WITH_CONTENT
    row = db.execute(statement, _at_values(bucket_id, key, place)).fetchone()
    if row is None:
        raise Missing("no such version")
    version = version_of(bucket_id, key, SEQ_MAX - row[0], row[6:], bool(row[1]))
    return version, first_page(version.ref_id, row[2:6])


def holder(db: SqlSession, bucket_id: BucketId, key: bytes, place: VersionRef, ref_id: RefId) -> DataHolder:
    """See SnapshotStore.holder. `obj_version` is read first, because a version moves from there to `obj_held`."""
    ids = ref_id, parts_id_of(ref_id)
    live = version_at_or_none(db, bucket_id, key, place)
    if live is not None and live.ref_id in ids:
        return DataHolder(live, is_live=True)
    results = [past.held_query(db, bucket_id, key, each) for each in ids]
    for held in [past.held_from_result(bucket_id, key, result) for result in results]:
        if held is not None:
            return DataHolder(held, is_live=False)
    raise Missing("no such version")


def _numbered(db: SqlSession, bucket_id: BucketId, key: bytes, place: VersionRef) -> VersionRef:
    """The place with its number, which clients do not know of versions that came from MinIO."""
    if place.seq or place.version_id == NULL_VERSION:
        return place
    row = db.execute(_SEQ_BY_ID, (bucket_id, key, place.version_id)).fetchone()
    return place if row is None else VersionRef(SEQ_MAX - row[0], place.version_id)


def newest(db: SqlSession, bucket_id: BucketId, key: bytes) -> Version:
    """The newest version or delete marker of a key. Raises Missing."""
    version = newest_or_none(db, bucket_id, key)
    if version is None:
        raise Missing("the key has no version")
    return version


def newest_or_none(db: SqlSession, bucket_id: BucketId, key: bytes) -> Version | None:
    """The newest version or delete marker of a key, None without any."""
    row = db.execute(_NEWEST, (bucket_id, key)).fetchone()
    return None if row is None else version_of(bucket_id, key, SEQ_MAX - row[0], row[2:], bool(row[1]))


def scan_current(
    db: SqlSession, bucket_id: BucketId, start: bytes, inclusive: bool, stop: bytes | None, limit: int
) -> list[ListedObject]:
    """Current versions in the order of keys, from `start` on and below `stop`."""
    bounds = (start, limit) if stop is None else (start, stop, limit)
    rows = db.execute(_SCANS[inclusive, stop is not None], (bucket_id, *bounds)).fetchall()
    return list(map(listed_object, rows))


def scan_versions(
    db: SqlSession, bucket_id: BucketId, start: bytes, after_seq: int | None, stop: bytes | None, limit: int
) -> list[Version]:
    """Versions and delete markers by key, newest first, after (`start`, `after_seq`) and below key `stop`."""
    until, bounds = ("", ()) if stop is None else (" AND key < ?", (stop,))
    rows = db.execute(
        f"SELECT key, seq_down, delete_marker, {VALUE_COLUMNS} FROM obj_version "
        f"WHERE bucket_id = ? AND (key, seq_down) > (?, ?){until} ORDER BY key, seq_down LIMIT ?",
        (bucket_id, start, -1 if after_seq is None else SEQ_MAX - after_seq, *bounds, limit),
    ).fetchall()
    return [version_of(bucket_id, row[0], SEQ_MAX - row[1], row[3:], bool(row[2])) for row in rows]


def content_page(db: SqlSession, ref_id: RefId, page: int) -> ContentPage:
    """One page of a content. Raises Missing."""
    row = db.execute(f"SELECT {PAGE_COLUMNS} FROM content WHERE ref_id = ? AND page = ?", (ref_id, page)).fetchone()
    if row is None:
        raise Missing("no such content page")
    return page_of(ref_id, row)


def walk_versions(db: SqlSession, after: tuple[BucketId, bytes, int] | None, limit: int) -> list[Version]:
    """Versions of all buckets by bucket id and key, newest first, after (bucket id, key, seq)."""
    bucket_id, key, seq = after if after is not None else (b"", b"", SEQ_MAX)
    rows = db.execute(
        f"SELECT bucket_id, key, seq_down, delete_marker, {VALUE_COLUMNS} FROM obj_version "
        "WHERE (bucket_id, key, seq_down) > (?, ?, ?) ORDER BY bucket_id, key, seq_down LIMIT ?",
        (bucket_id, key, SEQ_MAX - seq, limit),
    ).fetchall()
    return [version_of(row[0], row[1], SEQ_MAX - row[2], row[4:], bool(row[3])) for row in rows]


def walk_holders(db: SqlSession, after: HolderCursor | None, limit: int) -> list[DataHolder]:
    """See SnapshotStore.holders_walk."""
    bucket_id, key, position = after or (b"", b"", SEQ_MAX)
    if isinstance(position, int):
        if live := walk_versions(db, (bucket_id, key, position), limit):
            return [DataHolder(version, is_live=True) for version in live]
        bucket_id = key = position = b""
    return [DataHolder(version, is_live=False) for version in past.walk_held(db, (bucket_id, key, position), limit)]


def _at_values(bucket_id: BucketId, key: bytes, place: VersionRef) -> dict[str, object]:
    return {"bucket": bucket_id, "key": key, "id": place.version_id, "seq_down": SEQ_MAX - place.seq}


def first_page(ref_id: RefId, row: Row) -> ContentPage | None:
    """From the joined columns start, more, inline, entries. None when the content has no page 0."""
    start, more, inline, entries = row
    if start is None:
        return None
    return ContentPage(ref_id, 0, start, inline, unpack_entries(entries) if entries else (), bool(more))


def parts_id_of(ref_id: RefId) -> RefId:
    """An id for the parts of a version that was a single content. It has that content's time and is no content's id.

    It is derived, not random, because a transaction may run more than once.
    """
    return ref_id[:6] + hashlib.blake2b(ref_id, digest_size=10, person=b"append").digest()


def count_objects(
    db: SqlSession, bucket_id: BucketId, after: tuple[bytes, int] | None, limit: int
) -> tuple[int, tuple[bytes, int] | None]:
    """See MetadataStore.objects_count_step."""
    following = "FROM obj_version WHERE bucket_id = ? AND (key, seq_down) > (?, ?) ORDER BY key, seq_down"
    values = (bucket_id, *(after or (b"", -1)))
    window = f"SELECT delete_marker {following} LIMIT {int(limit)}"
    counted = db.execute(f"SELECT count(*) - coalesce(sum(delete_marker), 0) FROM ({window}) AS counted", values)
    last = db.execute(f"SELECT key, seq_down {following} LIMIT 1 OFFSET {int(limit) - 1}", values).fetchall()
    return int(counted.fetchall()[0][0]), (bytes(last[0][0]), int(last[0][1])) if last else None
