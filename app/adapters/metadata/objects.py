"""SQL of object versions: reading, committing, changing and deleting them; multipart uploads and their parts.

- The caller begins and commits the transaction. Each read is one statement, so that it sees a consistent state even
  without a transaction.
- A change first locks its keys (`lock_keys`), then reads, then decides, then writes. What refuses has written nothing.
- `obj_head` has the newest version of a key if that is an object, and no row if it is a delete marker.
- A head that a snapshot has is copied before it changes, and data that snapshots need is not released (past.py).

The rules for versions are in docs/internals/metadata.md, section Versions.
"""

import hashlib
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from functools import partial
from typing import NamedTuple

from app.adapters.metadata import background, buckets, past, references, tiers
from app.adapters.metadata.database import (
    FOR_SHARE,
    FOR_UPDATE,
    PAGE_COLUMNS,
    PART_COLUMNS,
    RELEASED_CONTENT,
    RELEASED_PARTS,
    SEQ_MAX,
    UPLOAD_COLUMNS,
    VALUE_COLUMNS,
    Result,
    Row,
    SqlSession,
    page_of,
    part_checksum_text,
    part_of,
    unpack_entries,
    upload_of,
    upload_row,
    version_of,
    version_values,
)
from app.core.errors import Conflict, Missing, PlaceTaken, S3Error, StoreError
from app.core.limits import VERSIONS_SEARCHED_MAX
from app.core.model import (
    NULL_VERSION,
    NULL_VERSION_REF,
    Attributes,
    BucketId,
    Content,
    ContentPage,
    ListedObject,
    Part,
    RefId,
    Replication,
    Task,
    Upload,
    Version,
    Versioning,
    VersionRef,
)
from app.core.s3.replication import with_tasks
from app.core.snapshot_model import DataHolder, HolderCursor, is_same_in_snapshots
from app.ports.metadata import (
    AbortUpload,
    Amend,
    Announce,
    Append,
    Commit,
    Completion,
    DeleteCurrent,
    DeleteVersion,
    Deletion,
    PartCommit,
    VersionCheck,
)

_HEAD_VALUES = ", ".join(f"h.{name}" for name in VALUE_COLUMNS.split(", "))
_VERSION_VALUES = ", ".join(f"v.{name}" for name in VALUE_COLUMNS.split(", "))

_CURRENT = f"SELECT seq, {VALUE_COLUMNS} FROM obj_head WHERE bucket_id = ? AND key = ?"
_CURRENT_WITH_CONTENT = (
    f"SELECT h.seq, c.start, c.more, c.inline, c.entries, {_HEAD_VALUES} FROM obj_head h "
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
    row = db.execute(_CURRENT_WITH_CONTENT, (bucket_id, key)).fetchone()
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
    ids = ref_id, _parts_id(ref_id)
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


# The versions of one key, its stack: what a commit or a deletion changes, by the bucket's versioning.


_OFF = Versioning.OFF.value
_ENABLED = Versioning.ENABLED.value

_MARKS = ", ?" * (VALUE_COLUMNS.count(",") + 1)
STACK_QUERY = (
    f"SELECT b.versioning, b.epoch, b.newest_snapshot, h.born, h.seq, {_HEAD_VALUES} FROM bucket b "
    f"LEFT JOIN obj_head h ON h.bucket_id = b.bucket_id AND h.key = ? WHERE b.bucket_id = ?{FOR_SHARE}"
)
_PUT_HEAD = f"REPLACE INTO obj_head (bucket_id, key, born, seq, {VALUE_COLUMNS}) VALUES (?, ?, ?, ?{_MARKS})"
_PUT_VERSION = (
    f"INSERT INTO obj_version (bucket_id, key, seq_down, {VALUE_COLUMNS}, delete_marker) VALUES (?, ?, ?{_MARKS}, ?)"
)
_IS_TAKEN = "SELECT 1 FROM obj_version WHERE bucket_id = ? AND key = ? AND seq_down = ?"
_NEWEST_SEQ = "SELECT seq_down FROM obj_version WHERE bucket_id = ? AND key = ? ORDER BY seq_down LIMIT 1"


class VersionStack(NamedTuple):
    """A key at the start of a change. `head`: its current version, None when there is none or a delete marker.

    `epoch`: the bucket's present one. `born`: the epoch of the head, None unless a snapshot has it.
    """

    bucket_id: BucketId
    key: bytes
    versioning: str
    head: Version | None
    epoch: int
    born: int | None


class StackMarks(NamedTuple):
    """A row of `obj_stack`. Both are 0 when the key has no row.

    `null_seq`: sequence number of the null version when it is not the head. `top_seq`: the highest number of a removed
    version that was the newest.
    """

    null_seq: int = 0
    top_seq: int = 0


NO_MARKS = StackMarks()


class VersionInsert(NamedTuple):
    """A planned insert of a version or delete marker, with its final id and sequence number.

    `replaced`: the null version that it replaces. `before` and `after`: the key's marks, NO_MARKS without versioning.
    `newest`: no other version of the key is above it.
    """

    version: Version
    stack: VersionStack
    replaced: Version | None
    before: StackMarks
    after: StackMarks
    newest: bool = True


class CurrentDelete(NamedTuple):
    """A planned deletion without a version id: `removed` is removed permanently, or `marker` is inserted."""

    stack: VersionStack
    removed: Version | None
    marker: VersionInsert | None


def read_stack(db: SqlSession, bucket_id: BucketId, key: bytes) -> VersionStack:
    """Read a key's stack and lock its bucket against changes. The key must be locked. Raises Missing."""
    return stack_from_result(bucket_id, key, stack_query(db, bucket_id, key))


def stack_query(db: SqlSession, bucket_id: BucketId, key: bytes) -> Result:
    """The query of `read_stack`. Issued for several keys before the first result is read, it takes one round trip."""
    return db.execute(STACK_QUERY, (key, bucket_id))


def stack_from_result(bucket_id: BucketId, key: bytes, result: Result) -> VersionStack:
    """The stack from the result of `stack_query`. Raises Missing when the bucket does not exist."""
    row = result.fetchone()
    if row is None:
        raise Missing("the bucket does not exist")
    versioning, epoch, newest_snapshot, born, seq = row[:5]
    if seq is None:
        return VersionStack(bucket_id, key, versioning, None, epoch, None)
    head = version_of(bucket_id, key, seq, row[5:])
    return VersionStack(bucket_id, key, versioning, head, epoch, born if born < newest_snapshot else None)


def plan_insert(
    db: SqlSession, stack: VersionStack, version: Version, replaced_check: VersionCheck | None, placed: bool = False
) -> VersionInsert:
    """Plan the insert of a version, as the newest unless it is `placed` (see Commit). Calls `replaced_check` with the
    version it replaces, if any."""
    head = stack.head
    if placed:
        insert = _plan_placed_insert(db, stack, version)
    elif stack.versioning == _OFF:
        numbered = version._replace(version_id=NULL_VERSION, seq=1 if head is None else head.seq + 1)
        insert = VersionInsert(numbered, stack, head, NO_MARKS, NO_MARKS)
    else:
        insert = _plan_versioned_insert(db, stack, version)
    if replaced_check is not None and insert.replaced is not None:
        replaced_check(insert.replaced)
    return insert


def insert_version(db: SqlSession, insert: VersionInsert) -> Version:
    """Carry out a planned insert, and release the version that it replaces."""
    version = insert.version
    key = (version.bucket_id, version.key)
    values = version_values(version)
    kept = _keep_head(db, insert.stack) if insert.newest else None
    if insert.newest and not version.delete_marker:
        db.execute(_PUT_HEAD, (*key, insert.stack.epoch, version.seq, *values))
    elif insert.newest and insert.stack.head is not None:
        _delete_head(db, *key)
    db.execute(_PUT_VERSION, (*key, SEQ_MAX - version.seq, *values, version.delete_marker))
    replaced = insert.replaced
    buckets.add_usage(db, version.bucket_id, 0 if replaced else 1, version.size - (replaced.size if replaced else 0))
    if replaced is not None:
        _delete_version_row(db, insert.stack, replaced, kept)
    if insert.after is not insert.before:
        _marks_write(db, key, insert.before, insert.after)
    tiers.queue_move(db, version)
    return version


def plan_current_delete(
    db: SqlSession, stack: VersionStack, marker: Version, replaced_check: VersionCheck | None
) -> CurrentDelete:
    """Plan a deletion without a version id. Calls `replaced_check` with the version it removes permanently, if any."""
    if stack.versioning != _OFF:
        marker = marker._replace(ref_id=b"", size=0, part_count=0, delete_marker=True)
        return CurrentDelete(stack, None, plan_insert(db, stack, marker, replaced_check))
    if replaced_check is not None and stack.head is not None:
        replaced_check(stack.head)
    return CurrentDelete(stack, stack.head, None)


def apply_current_delete(db: SqlSession, delete: CurrentDelete, announce: Announce | None) -> Deletion:
    """Carry out a planned deletion. Tasks are queued for the marker, or for the removed version without one."""
    if delete.marker is not None:
        return Deletion(delete.marker.replaced, _insert_announced(db, delete.marker, announce))
    if delete.removed is not None:
        kept = _keep_head(db, delete.stack)
        _delete_head(db, delete.removed.bucket_id, delete.removed.key)
        buckets.add_usage(db, delete.removed.bucket_id, -1, -delete.removed.size)
        _delete_version_row(db, delete.stack, delete.removed, kept)
        queue_tasks(db, announce, delete.removed)
    return Deletion(delete.removed)


def remove_version(db: SqlSession, stack: VersionStack, version: Version) -> None:
    """Remove one version or delete marker permanently. If it was the newest, the next newest becomes current."""
    key = (stack.bucket_id, stack.key)
    buckets.add_usage(db, stack.bucket_id, -1, -version.size)
    _delete_version_row(db, stack, version, _keep_head(db, stack) if _is_head(stack, version) else None)
    before = after = NO_MARKS if stack.versioning == _OFF else _marks_read(db, key)
    if version.version_id == NULL_VERSION:
        after = after._replace(null_seq=0)
    if stack.head is None or stack.head.seq == version.seq:
        newest = newest_or_none(db, *key)
        if newest is None:
            after = NO_MARKS
        elif newest.seq < version.seq:
            after = after._replace(top_seq=max(after.top_seq, version.seq))
        if newest is None or newest.delete_marker:
            if stack.head is not None:
                _delete_head(db, *key)
        elif newest.seq < version.seq:
            db.execute(_PUT_HEAD, (*key, stack.epoch, newest.seq, *version_values(newest)))
            if newest.version_id == NULL_VERSION:
                after = after._replace(null_seq=0)
    _marks_write(db, key, before, after)


def update_version(db: SqlSession, stack: VersionStack, old: Version, version: Version) -> None:
    """Write the columns of the existing version `old`, also in `obj_head` when it is current."""
    buckets.add_usage(db, version.bucket_id, 0, version.size - old.size)
    where = (version.bucket_id, version.key)
    is_tracked = stack.born is not None or (stack.epoch and version.size != old.size)  # see `current_before`
    if is_tracked and _is_head(stack, old) and not is_same_in_snapshots(old, version):
        _keep_head(db, stack)
        db.execute("UPDATE obj_head SET born = ? WHERE bucket_id = ? AND key = ?", (stack.epoch, *where))
    if stack.epoch:
        past.follow(db, old, version)
    assignments = VALUE_COLUMNS.replace(",", " = ?,") + " = ?"
    values = version_values(version)
    db.execute(
        f"UPDATE obj_version SET {assignments} WHERE bucket_id = ? AND key = ? AND seq_down = ?",
        (*values, *where, SEQ_MAX - version.seq),
    )
    db.execute(
        f"UPDATE obj_head SET {assignments} WHERE bucket_id = ? AND key = ? AND seq = ?",
        (*values, *where, version.seq),
    )


def _is_head(stack: VersionStack, version: Version) -> bool:
    return stack.head is not None and stack.head.seq == version.seq


def _keep_head(db: SqlSession, stack: VersionStack) -> RefId | None:
    """Copy the head, which is about to change, if a snapshot has it. Its `ref_id` in that case."""
    if stack.head is None or stack.born is None:
        return None
    past.keep(db, stack.head, stack.born, stack.epoch)
    return stack.head.ref_id


def _delete_version_row(db: SqlSession, stack: VersionStack, version: Version, kept: RefId | None) -> None:
    """Delete a version's row, and release its data unless snapshots need it. `kept`: from `_keep_head`."""
    db.execute(
        "DELETE FROM obj_version WHERE bucket_id = ? AND key = ? AND seq_down = ?",
        (version.bucket_id, version.key, SEQ_MAX - version.seq),
    )
    if version.delete_marker:
        return
    if kept == version.ref_id or (
        stack.epoch and past.holding_query(db, version.bucket_id, version.key, version.ref_id).fetchall()
    ):
        past.hold(db, version)
    else:
        past.release(db, version)


def _plan_versioned_insert(db: SqlSession, stack: VersionStack, version: Version) -> VersionInsert:
    """Implement `plan_insert` for a bucket whose versioning is enabled or suspended."""
    head = stack.head
    before = _marks_read(db, (stack.bucket_id, stack.key))
    newest_seq = _newest_seq(db, stack) if head is None else head.seq
    seq = max(newest_seq + 1, before.top_seq + 1, version.seq)
    head_is_null = head is not None and head.version_id == NULL_VERSION
    if stack.versioning == _ENABLED:
        null_seq = newest_seq if head_is_null else before.null_seq
        return VersionInsert(version._replace(seq=seq), stack, None, before, StackMarks(null_seq))
    null_version = version._replace(version_id=NULL_VERSION, seq=seq)
    replaced = head
    if not head_is_null:
        replaced = version_at_or_none(db, stack.bucket_id, stack.key, NULL_VERSION_REF) if before.null_seq else None
    return VersionInsert(null_version, stack, replaced, before, StackMarks(seq if version.delete_marker else 0))


def _plan_placed_insert(db: SqlSession, stack: VersionStack, version: Version) -> VersionInsert:
    """Implement `plan_insert` for a version that has its id and number already. Raises PlaceTaken."""
    if stack.versioning == _OFF:
        raise PlaceTaken("versioning is not enabled on the bucket")
    key, head = (stack.bucket_id, stack.key), stack.head
    if db.execute(_IS_TAKEN, (*key, SEQ_MAX - version.seq)).fetchone() is not None:
        raise PlaceTaken("the key already has a version with this sequence number")
    before, replaced = _marks_read(db, key), None
    newest_seq = _newest_seq(db, stack) if head is None else head.seq
    null_seq = newest_seq if head is not None and head.version_id == NULL_VERSION else before.null_seq
    if version.version_id == NULL_VERSION:
        if null_seq > version.seq:
            raise PlaceTaken("the key has a newer null version")
        replaced = version_at_or_none(db, *key, NULL_VERSION_REF) if null_seq else None
        null_seq = version.seq
    is_newest = version.seq > newest_seq
    top_is_object = not version.delete_marker if is_newest else head is not None
    if top_is_object and null_seq == max(newest_seq, version.seq):
        null_seq = 0  # the head is the null version
    after = StackMarks(null_seq, before.top_seq if before.top_seq > version.seq else 0)
    return VersionInsert(version, stack, replaced, before, after, is_newest)


def _newest_seq(db: SqlSession, stack: VersionStack) -> int:
    """The sequence number of the newest version or delete marker, 0 without any."""
    row = db.execute(_NEWEST_SEQ, (stack.bucket_id, stack.key)).fetchone()
    return 0 if row is None else SEQ_MAX - row[0]


def _delete_head(db: SqlSession, bucket_id: BucketId, key: bytes) -> None:
    """Delete a key's row in `obj_head`. Its uploads record that, for conditional completions."""
    db.execute("DELETE FROM obj_head WHERE bucket_id = ? AND key = ?", (bucket_id, key))
    db.execute("UPDATE upload SET key_deleted = 1 WHERE bucket_id = ? AND key = ?", (bucket_id, key))


def _marks_read(db: SqlSession, key: tuple[BucketId, bytes]) -> StackMarks:
    row = db.execute("SELECT null_seq, top_seq FROM obj_stack WHERE bucket_id = ? AND key = ?", key).fetchone()
    return NO_MARKS if row is None else StackMarks(*row)


def _marks_write(db: SqlSession, key: tuple[BucketId, bytes], before: StackMarks, after: StackMarks) -> None:
    if after == before:
        return
    if after == NO_MARKS:
        db.execute("DELETE FROM obj_stack WHERE bucket_id = ? AND key = ?", key)
    else:
        db.execute("REPLACE INTO obj_stack (bucket_id, key, null_seq, top_seq) VALUES (?, ?, ?, ?)", (*key, *after))


# Committing, changing and deleting versions.


def commit(db: SqlSession, commit: Commit) -> Version:
    """Write a content and make its version the current one; release the version that it replaces.

    `commit.moved_from`: a key of the same bucket that is deleted in the same transaction.
    """
    version = commit.version
    db.lock_keys(version.bucket_id, version.key, *(() if commit.moved_from is None else commit.moved_from[:1]))
    stack = read_stack(db, version.bucket_id, version.key)
    if commit.check is not None:
        commit.check(stack.head)
    insert = plan_insert(db, stack, version, commit.replaced_check, commit.placed)
    source_delete = None if commit.moved_from is None else _plan_source_delete(db, commit)
    references.commit_content(db, commit.content, commit.uploaded, commit.pinned)
    stored = _insert_announced(db, insert, commit.announce)
    if source_delete is not None:
        apply_current_delete(db, source_delete, commit.announce)
    return stored


def _insert_announced(db: SqlSession, insert: VersionInsert, announce: Announce | None) -> Version:
    """Carry out a planned insert and queue the tasks that follow from it."""
    if announce is None:
        return insert_version(db, insert)
    tasks = announce(insert.version)
    _put_tasks(db, tasks)
    return insert_version(db, insert._replace(version=with_tasks(insert.version, tasks)))


def place_marker(db: SqlSession, marker: Version, announce: Announce | None) -> Version:
    """Add a delete marker that has its id and number already. Raises Missing, PlaceTaken."""
    db.lock_keys(marker.bucket_id, marker.key)
    stack = read_stack(db, marker.bucket_id, marker.key)
    marker = marker._replace(ref_id=b"", size=0, part_count=0, delete_marker=True)
    return _insert_announced(db, plan_insert(db, stack, marker, None, placed=True), announce)


def version_amend(
    db: SqlSession,
    bucket_id: BucketId,
    key: bytes,
    place: VersionRef | None,
    amend: Amend,
    announce: Announce | None = None,
) -> Version:
    """Change the attributes of a version, of the current one without `place`. The changed version.

    Raises Missing when there is none or it is a delete marker.
    """
    db.lock_keys(bucket_id, key)
    stack_rows = stack_query(db, bucket_id, key)
    named = None if place is None else version_at(db, bucket_id, key, place)
    stack = stack_from_result(bucket_id, key, stack_rows)
    version = named or stack.head
    if version is None:
        raise Missing("no current version")
    if version.delete_marker:
        raise Missing("a delete marker has no attributes")
    amended = version._replace(attributes=amend(version))
    if announce is not None:
        tasks = announce(amended)
        _put_tasks(db, tasks)
        amended = with_tasks(amended, tasks, version.attributes)
    update_version(db, stack, version, amended)
    return amended


def replication_amend(
    db: SqlSession, version: Version, amend: Callable[[Replication], Replication], announce: Announce | None
) -> None:
    """Change the replication state of a version or delete marker. Raises Missing."""
    db.lock_keys(version.bucket_id, version.key)
    stack_rows = stack_query(db, version.bucket_id, version.key)
    found = version_at(db, version.bucket_id, version.key, VersionRef(version.seq, version.version_id))
    stack = stack_from_result(version.bucket_id, version.key, stack_rows)
    if found.seq != version.seq:
        raise Missing("the null version was replaced")
    amended = found._replace(attributes=replace(found.attributes, replication=amend(found.attributes.replication)))
    if announce is not None:
        tasks = announce(amended)
        _put_tasks(db, tasks)
        amended = with_tasks(amended, tasks)
    update_version(db, stack, found, amended)


def queue_tasks(db: SqlSession, announce: Announce | None, version: Version | None) -> None:
    """Queue the tasks that follow from a version, in the transaction that added, changed or removed it."""
    if announce is not None and version is not None:
        _put_tasks(db, announce(version))


def _put_tasks(db: SqlSession, tasks: Mapping[str, Sequence[Task]]) -> None:
    for queue, queued in tasks.items():
        background.tasks_put(db, queue, queued)


def _plan_source_delete(db: SqlSession, commit: Commit) -> CurrentDelete:
    """Plan the deletion of the key that an object is renamed from. Object locks are checked there too."""
    assert commit.moved_from is not None
    version, (key, check) = commit.version, commit.moved_from
    if key == version.key:
        raise Conflict("an object cannot be renamed to its own key")
    stack = read_stack(db, version.bucket_id, key)
    if check is not None:
        check(stack.head)
    marker = version._replace(key=key, etag="", attributes=Attributes(), checksum=None)
    return plan_current_delete(db, stack, marker, commit.replaced_check)


def delete_current(db: SqlSession, delete: DeleteCurrent) -> Deletion:
    """Remove the current version of a key, or add the delete marker, as the bucket's versioning says.

    Events are queued for the marker, or for the removed version without one.
    """
    marker = delete.marker
    db.lock_keys(marker.bucket_id, marker.key)
    return _delete_locked_current(db, delete)


def delete_version(db: SqlSession, bucket_id: BucketId, delete: DeleteVersion) -> Version | None:
    """Remove one version or delete marker permanently. The removed version, None when there was none.

    Raises Conflict when `noncurrent` is set and the version is the newest.
    """
    db.lock_keys(bucket_id, delete.key)
    return _delete_locked_version(db, bucket_id, delete)


def delete_many(
    db: SqlSession, bucket_id: BucketId, deletes: Sequence[DeleteCurrent | DeleteVersion | AbortUpload]
) -> list[StoreError | S3Error | None]:
    """Run several deletions in one transaction. For each, in order: None, or the error that refused it."""
    current_keys = [delete.marker.key for delete in deletes if isinstance(delete, DeleteCurrent)]
    version_keys = [delete.key for delete in deletes if isinstance(delete, DeleteVersion)]
    db.lock_keys(bucket_id, *current_keys, *version_keys)
    if len(set(current_keys)) < len(deletes):
        return [_try_delete(db, bucket_id, delete) for delete in deletes]
    # Each has a key of its own, so all can be read before the first is deleted, in one round trip.
    results = [stack_query(db, bucket_id, key) for key in current_keys]
    return [_try_delete(db, bucket_id, delete, result) for delete, result in zip(deletes, results, strict=True)]


def _try_delete(
    db: SqlSession,
    bucket_id: BucketId,
    delete: DeleteCurrent | DeleteVersion | AbortUpload,
    stack_result: Result | None = None,
) -> StoreError | S3Error | None:
    """Run one deletion. `stack_result`: of `stack_query` for its key, if that was issued already."""
    try:
        if isinstance(delete, DeleteCurrent):
            _delete_locked_current(db, delete, stack_result)
        elif isinstance(delete, DeleteVersion):
            _delete_locked_version(db, bucket_id, delete)
        else:
            abort_upload(db, delete.upload_id)
    except (StoreError, S3Error) as refusal:
        return refusal
    return None


def _delete_locked_current(db: SqlSession, delete: DeleteCurrent, stack_result: Result | None = None) -> Deletion:
    marker, check, replaced_check, announce = delete
    key = marker.bucket_id, marker.key
    stack = stack_from_result(*key, stack_query(db, *key) if stack_result is None else stack_result)
    if check is not None:
        check(stack.head)
    return apply_current_delete(db, plan_current_delete(db, stack, marker, replaced_check), announce)


def _delete_locked_version(db: SqlSession, bucket_id: BucketId, delete: DeleteVersion) -> Version | None:
    key, place, check, announce, noncurrent = delete
    if noncurrent:
        newest = newest_or_none(db, bucket_id, key)
        if newest is not None and newest.version_id == place.version_id:
            raise Conflict("the version is the current one")
    stack = read_stack(db, bucket_id, key)
    version = version_at_or_none(db, bucket_id, key, place)
    if check is not None:
        check(version)
    if version is not None:
        remove_version(db, stack, version)
        queue_tasks(db, announce, version)
    return version


# Appending to an object.


def append(db: SqlSession, appending: Append) -> Version:
    """Add bytes to the end of an object, or create it. The new version.

    Raises Missing without the bucket, Conflict when its versioning is or was enabled, and what `grow` raises.
    """
    db.lock_keys(appending.bucket_id, appending.key)
    stack = read_stack(db, appending.bucket_id, appending.key)
    if stack.versioning != Versioning.OFF.value:
        raise Conflict("objects cannot be appended to in a bucket that has or had versioning")
    grown = appending.grow(stack.head)._replace(bucket_id=appending.bucket_id, key=appending.key)
    content = references.commit_content(db, appending.content, appending.uploaded, appending.pinned)
    if stack.head is None:
        first = grown._replace(ref_id=content.ref_id, part_count=0)
        version = insert_version(db, plan_insert(db, stack, first, None))
    else:
        version = _append_part(db, stack, stack.head, grown, appending.part, content)
    queue_tasks(db, appending.announce, version)
    return version


def _append_part(
    db: SqlSession, stack: VersionStack, old: Version, grown: Version, part: Part, content: Content
) -> Version:
    """Replace a version by `grown`, which has one more part."""
    upload_id, number = (old.ref_id, _last_number(db, old.ref_id)) if old.part_count else _convert_to_part(db, old)
    _part_insert(db, upload_id, number + 1, content.ref_id, part, old.size)
    version = grown._replace(
        version_id=old.version_id, seq=old.seq, ref_id=upload_id, part_count=max(old.part_count, 1) + 1
    )
    update_version(db, stack, old, version)
    return version


def _convert_to_part(db: SqlSession, old: Version) -> tuple[RefId, int]:
    """Make the single content of a version its part 1. The id of the version's parts, and that number."""
    upload_id = _parts_id(old.ref_id)
    first = Part(upload_id, 1, old.ref_id, old.size, old.etag, old.modified_ms, old.checksum)
    _part_insert(db, upload_id, 1, old.ref_id, first, 0)
    return upload_id, 1


def _parts_id(ref_id: RefId) -> RefId:
    """An id for the parts of a version that was a single content. It has that content's time and is no content's id.

    It is derived, not random, because a transaction may run more than once.
    """
    return ref_id[:6] + hashlib.blake2b(ref_id, digest_size=10, person=b"append").digest()


def _last_number(db: SqlSession, upload_id: RefId) -> int:
    ((number,),) = db.execute("SELECT max(number) FROM part WHERE upload_id = ?", (upload_id,)).fetchall()
    return int(number)


def _part_insert(db: SqlSession, upload_id: RefId, number: int, ref_id: RefId, part: Part, start: int) -> None:
    db.execute(
        f"INSERT INTO part (upload_id, shard, {PART_COLUMNS}) VALUES (?, 0, ?, ?, ?, ?, ?, ?, ?)",
        (upload_id, number, ref_id, part.size, part.etag, part.modified_ms, part_checksum_text(part), start),
    )


# Multipart uploads and parts.


def create_upload(db: SqlSession, upload: Upload) -> None:
    """Insert an upload. Raises Missing without the bucket."""
    buckets.require(db, upload.bucket_id, FOR_SHARE)
    db.execute(f"INSERT INTO upload ({UPLOAD_COLUMNS}) VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?, ?)", upload_row(upload))


def get_upload(db: SqlSession, upload_id: RefId) -> Upload:
    """An upload in progress. Raises Missing, also when it was completed or aborted."""
    row = db.execute(f"SELECT {UPLOAD_COLUMNS} FROM upload WHERE upload_id = ?", (upload_id,)).fetchone()
    if row is None:
        raise Missing("the upload does not exist")
    return upload_of(row)


def scan_uploads(
    db: SqlSession, bucket_id: BucketId, start: bytes, after_upload: RefId, stop: bytes | None, limit: int
) -> list[Upload]:
    """Uploads by key and upload id, after (`start`, `after_upload`) and below key `stop`."""
    until, bounds = ("", ()) if stop is None else (" AND key < ?", (stop,))
    rows = db.execute(
        f"SELECT {UPLOAD_COLUMNS} FROM upload WHERE bucket_id = ? AND (key, upload_id) > (?, ?){until} "
        "ORDER BY key, upload_id LIMIT ?",
        (bucket_id, start, after_upload, *bounds, limit),
    ).fetchall()
    return [upload_of(row) for row in rows]


def part_commit(db: SqlSession, commit: PartCommit) -> None:
    """Write a part and release the one with the same number. Raises Missing without the upload."""
    part = commit.part
    bucket_id, _ = _lock_upload(db, part.upload_id)
    references.commit_content(db, commit.content, commit.uploaded, commit.pinned)
    replaced = db.execute(
        "SELECT ref_id, size FROM part WHERE upload_id = ? AND number = ?", (part.upload_id, part.number)
    ).fetchone()
    db.execute(
        f"REPLACE INTO part (upload_id, shard, {PART_COLUMNS}) VALUES (?, 0, ?, ?, ?, ?, ?, ?, NULL)",
        (
            part.upload_id,
            part.number,
            part.ref_id,
            part.size,
            part.etag,
            part.modified_ms,
            part_checksum_text(part),
        ),
    )
    buckets.add_part_usage(db, bucket_id, part.size - (0 if replaced is None else replaced[1]))
    if replaced is not None:
        references.content_release(db, replaced[0])


def parts_scan(db: SqlSession, upload_id: RefId, after_number: int, limit: int) -> list[Part]:
    """Parts by number: numbers greater than `after_number`."""
    rows = db.execute(
        f"SELECT {PART_COLUMNS} FROM part WHERE upload_id = ? AND number > ? ORDER BY number LIMIT ?",
        (upload_id, after_number, limit),
    ).fetchall()
    return [part_of(upload_id, row) for row in rows]


def part_at(db: SqlSession, upload_id: RefId, offset: int) -> Part:
    """The part of a completed version that has the byte at `offset`. Raises Missing."""
    row = db.execute(
        f"SELECT {PART_COLUMNS} FROM part WHERE upload_id = ? AND start <= ? ORDER BY start DESC, number DESC LIMIT 1",
        (upload_id, offset),
    ).fetchone()
    if row is not None:
        part = part_of(upload_id, row)
        if offset < part.start + part.size:
            return part
    raise Missing(f"no part has the byte at offset {offset}")


def complete_upload(db: SqlSession, completion: Completion) -> Version:
    """Make a version of the chosen parts; delete the upload and its other parts.

    Raises Missing without the upload, Conflict when a chosen part has changed.
    """
    version, upload_id = completion.version, completion.version.ref_id
    db.lock_keys(version.bucket_id, version.key)
    _, key_deleted = _lock_upload(db, upload_id)
    stack = read_stack(db, version.bucket_id, version.key)
    if completion.check is not None:
        completion.check(stack.head)
    if completion.deleted_check is not None and key_deleted:
        completion.deleted_check(stack.head)
    version = version._replace(part_count=len(completion.parts))
    insert = plan_insert(db, stack, version, completion.replaced_check, completion.placed)
    stored = {
        number: (ref_id, etag)
        for number, ref_id, etag in db.execute(
            "SELECT number, ref_id, etag FROM part WHERE upload_id = ?", (upload_id,)
        )
    }
    for part in completion.parts:
        if stored.pop(part.number, None) != (part.ref_id, part.etag):
            raise Conflict(f"part {part.number} was replaced or removed concurrently")
    db.executemany(
        "UPDATE part SET start = ? WHERE upload_id = ? AND number = ?",
        [(part.start, upload_id, part.number) for part in completion.parts],
    )
    buckets.remove_upload_usage(db, version.bucket_id, upload_id)
    _release_unchosen(db, upload_id, stored)
    db.execute("DELETE FROM upload WHERE upload_id = ?", (upload_id,))
    return _insert_announced(db, insert, completion.announce)


def abort_upload(db: SqlSession, upload_id: RefId) -> None:
    """Delete an upload, and queue its parts for release. Raises Missing, also when it was completed."""
    bucket_id, _ = _lock_upload(db, upload_id)
    buckets.remove_upload_usage(db, bucket_id, upload_id)
    db.execute("DELETE FROM upload WHERE upload_id = ?", (upload_id,))
    references.queue_release(db, upload_id, RELEASED_PARTS)


def _lock_upload(db: SqlSession, upload_id: RefId) -> tuple[BucketId, bool]:
    """Lock an upload and its parts. Its bucket, and whether an object of its key was deleted since it began.

    Raises Missing.
    """
    row = db.execute(
        f"SELECT bucket_id, key_deleted FROM upload WHERE upload_id = ?{FOR_UPDATE}", (upload_id,)
    ).fetchone()
    if row is None:
        raise Missing("the upload does not exist")
    return bytes(row[0]), bool(row[1])


def _release_unchosen(db: SqlSession, upload_id: RefId, unchosen: dict[int, tuple[RefId, str]]) -> None:
    """Delete the parts that a completion did not choose, and queue their contents for release."""
    db.executemany(
        "INSERT INTO release_outbox (ref_id, shard, kind) VALUES (?, 0, ?) ON CONFLICT DO NOTHING",
        [(ref_id, RELEASED_CONTENT) for ref_id, _ in unchosen.values()],
    )
    db.executemany("DELETE FROM part WHERE upload_id = ? AND number = ?", [(upload_id, number) for number in unchosen])
