"""SQL of the versions of one key, its stack: what a commit or a deletion changes, by the bucket's versioning.

The rules of objects.py apply.
"""

from collections.abc import Mapping, Sequence
from typing import NamedTuple

from app.adapters.metadata import background, buckets, past, site_marks, tiers
from app.adapters.metadata.database import (
    FOR_SHARE,
    SEQ_MAX,
    VALUE_COLUMNS,
    Result,
    SqlSession,
    version_of,
    version_values,
)
from app.adapters.metadata.version_reads import HEAD_VALUES, newest_or_none, version_at_or_none, version_numbered
from app.core.errors import Missing, PlaceTaken
from app.core.model import (
    NULL_VERSION,
    NULL_VERSION_REF,
    BucketId,
    RefId,
    Task,
    Version,
    Versioning,
)
from app.core.s3.replication import with_tasks
from app.core.s3.versions import not_before
from app.core.snapshot_model import is_same_in_snapshots
from app.ports.metadata import (
    Announce,
    Deletion,
    VersionCheck,
)

_OFF = Versioning.OFF.value
_ENABLED = Versioning.ENABLED.value

_MARKS = ", ?" * (VALUE_COLUMNS.count(",") + 1)
STACK_QUERY = (
    f"SELECT b.versioning, b.epoch, b.newest_snapshot, m.document, h.born, h.seq, {HEAD_VALUES} FROM bucket b "
    f"{site_marks.JOIN} "
    f"LEFT JOIN obj_head h ON h.bucket_id = b.bucket_id AND h.key = ? WHERE b.bucket_id = ?{FOR_SHARE}"
)
_PUT_HEAD = f"REPLACE INTO obj_head (bucket_id, key, born, seq, {VALUE_COLUMNS}) VALUES (?, ?, ?, ?{_MARKS})"
_PUT_VERSION = (
    f"INSERT INTO obj_version (bucket_id, key, seq_down, {VALUE_COLUMNS}, delete_marker) VALUES (?, ?, ?{_MARKS}, ?)"
)
_IS_TAKEN = "SELECT 1 FROM obj_version WHERE bucket_id = ? AND key = ? AND seq_down = ?"
_NEWEST = "SELECT seq_down, modified_ms FROM obj_version WHERE bucket_id = ? AND key = ? ORDER BY seq_down LIMIT 1"


class VersionStack(NamedTuple):
    """A key at the start of a change. `head`: its current version, None when there is none or a delete marker.

    `epoch`: the bucket's present one. `born`: the epoch of the head, None unless a snapshot has it. `site_mark`: the
    bucket's, None without a second site.
    """

    bucket_id: BucketId
    key: bytes
    versioning: str
    head: Version | None
    epoch: int
    born: int | None
    site_mark: bytes | None


class StackMarks(NamedTuple):
    """A row of `obj_stack`. Both are 0 when the key has no row.

    `null_seq`: sequence number of the null version when it is not the head. `top_seq`: the highest number of a removed
    version that was the newest.
    """

    null_seq: int = 0
    top_seq: int = 0


NO_MARKS = StackMarks()


class VersionInsert(NamedTuple):
    """A planned insert of a version or delete marker, with its final id, sequence number and time.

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
    """Read a key's stack and lock its bucket against changes. The key must be locked. Raises Missing,
    ReadOnlySite."""
    return stack_from_result(bucket_id, key, stack_query(db, bucket_id, key))


def read_stack_at_any_site(db: SqlSession, bucket_id: BucketId, key: bytes) -> VersionStack:
    """As `read_stack`, for a change that concerns only this site: where data is stored, or where it was sent."""
    return _stack_of(bucket_id, key, stack_query(db, bucket_id, key))


def read_copied_stack(db: SqlSession, bucket_id: BucketId, key: bytes, site_mark: bytes) -> VersionStack:
    """As `read_stack`, for the copier of a follower. Its versions may be older or newer than the bucket's versioning,
    so their places are recorded as in a bucket that has it."""
    stack = read_stack_at_any_site(db, bucket_id, key)
    site_marks.require_mark(stack.site_mark, site_mark)
    return stack._replace(versioning=_ENABLED)


def stack_query(db: SqlSession, bucket_id: BucketId, key: bytes) -> Result:
    """The query of `read_stack`. Issued for several keys before the first result is read, it takes one round trip."""
    return db.execute(STACK_QUERY, (key, bucket_id))


def stack_from_result(bucket_id: BucketId, key: bytes, result: Result) -> VersionStack:
    """The stack from the result of `stack_query`. Raises Missing when the bucket does not exist, ReadOnlySite."""
    stack = _stack_of(bucket_id, key, result)
    if stack.site_mark is not None:
        site_marks.require_writable(stack.site_mark)
    return stack


def _stack_of(bucket_id: BucketId, key: bytes, result: Result) -> VersionStack:
    row = result.fetchone()
    if row is None:
        raise Missing("the bucket does not exist")
    versioning, epoch, newest_snapshot, site_mark, born, seq = row[:6]
    if seq is None:
        return VersionStack(bucket_id, key, versioning, None, epoch, None, site_mark)
    head = version_of(bucket_id, key, seq, row[6:])
    return VersionStack(bucket_id, key, versioning, head, epoch, born if born < newest_snapshot else None, site_mark)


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
        dated = numbered if head is None else not_before(numbered, head.modified_ms)
        insert = VersionInsert(dated, stack, head, NO_MARKS, NO_MARKS)
    else:
        insert = _plan_versioned_insert(db, stack, version)
    if replaced_check is not None and insert.replaced is not None:
        replaced_check(insert.replaced)
    return insert


def plan_copy(db: SqlSession, version: Version, site_mark: bytes, replaced_check: VersionCheck | None) -> VersionInsert:
    """Plan the insert of a version of the primary. That has no other version with this number, and no second null
    version, so such versions are removed here first. Raises as `read_copied_stack`."""
    key = (version.bucket_id, version.key)
    stack = read_copied_stack(db, *key, site_mark)
    if stack.head is None and newest_or_none(db, *key) is None:
        is_null_marker = version.delete_marker and version.version_id == NULL_VERSION
        return VersionInsert(version, stack, None, NO_MARKS, StackMarks(version.seq) if is_null_marker else NO_MARKS)
    null = version_at_or_none(db, *key, NULL_VERSION_REF) if version.version_id == NULL_VERSION else None
    rivals = {each.seq: each for each in (null, version_numbered(db, *key, version.seq)) if each is not None}
    for rival in rivals.values():
        if replaced_check is not None:
            replaced_check(rival)
        remove_version(db, stack, rival)
        stack = read_copied_stack(db, *key, site_mark)
    return _plan_placed_insert(db, stack, version)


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
    if insert.stack.site_mark is not None:
        site_marks.record(db, insert.stack.site_mark, *key, version.seq, *([replaced.seq] if replaced else ()))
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
        return Deletion(delete.marker.replaced, insert_announced(db, delete.marker, announce))
    if delete.removed is not None:
        kept = _keep_head(db, delete.stack)
        _delete_head(db, delete.removed.bucket_id, delete.removed.key)
        buckets.add_usage(db, delete.removed.bucket_id, -1, -delete.removed.size)
        _delete_version_row(db, delete.stack, delete.removed, kept)
        _record_change(db, delete.stack, delete.removed)
        queue_tasks(db, announce, delete.removed)
    return Deletion(delete.removed)


def remove_version(db: SqlSession, stack: VersionStack, version: Version) -> None:
    """Remove one version or delete marker permanently. If it was the newest, the next newest becomes current."""
    key = (stack.bucket_id, stack.key)
    buckets.add_usage(db, stack.bucket_id, -1, -version.size)
    _delete_version_row(db, stack, version, _keep_head(db, stack) if _is_head(stack, version) else None)
    _record_change(db, stack, version)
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
    _record_change(db, stack, version)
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


def _record_change(db: SqlSession, stack: VersionStack, version: Version) -> None:
    site_marks.record(db, stack.site_mark, stack.bucket_id, stack.key, version.seq)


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
    newest_seq, newest_ms = _newest(db, stack)
    version = not_before(version, newest_ms)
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
    newest_seq, _ = _newest(db, stack)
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


def _newest(db: SqlSession, stack: VersionStack) -> tuple[int, int]:
    """The sequence number and the time of the newest version or delete marker; both 0 without any."""
    if stack.head is not None:
        return stack.head.seq, stack.head.modified_ms
    row = db.execute(_NEWEST, (stack.bucket_id, stack.key)).fetchone()
    return (0, 0) if row is None else (SEQ_MAX - row[0], row[1])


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


def insert_announced(db: SqlSession, insert: VersionInsert, announce: Announce | None) -> Version:
    """Carry out a planned insert and queue the tasks that follow from it."""
    if announce is None:
        return insert_version(db, insert)
    tasks = announce(insert.version)
    put_tasks(db, tasks)
    return insert_version(db, insert._replace(version=with_tasks(insert.version, tasks)))


def queue_tasks(db: SqlSession, announce: Announce | None, version: Version | None) -> None:
    """Queue the tasks that follow from a version, in the transaction that added, changed or removed it."""
    if announce is not None and version is not None:
        put_tasks(db, announce(version))


def put_tasks(db: SqlSession, tasks: Mapping[str, Sequence[Task]]) -> None:
    for queue, queued in tasks.items():
        background.tasks_put(db, queue, queued)
