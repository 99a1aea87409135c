"""SQL that commits, changes, appends to and deletes object versions.

- The caller begins and commits the transaction.
- A change first locks its keys (`lock_keys`), then reads, then decides, then writes. What refuses has written nothing.
- `obj_head` has the newest version of a key if that is an object, and no row if it is a delete marker.
- A head that a snapshot has is copied before it changes, and data that snapshots need is not released (past.py).

The rules for versions are in docs/internals/metadata.md, section Versions.
"""

from collections.abc import Callable, Sequence
from dataclasses import replace

from app.adapters.metadata import references
from app.adapters.metadata.database import (
    PART_COLUMNS,
    Result,
    SqlSession,
    part_checksum_text,
)
from app.adapters.metadata.uploads import abort_upload
from app.adapters.metadata.version_reads import newest_or_none, parts_id_of, version_at, version_at_or_none
from app.adapters.metadata.version_stacks import (
    CurrentDelete,
    VersionStack,
    apply_current_delete,
    insert_announced,
    insert_version,
    plan_copy,
    plan_current_delete,
    plan_insert,
    put_tasks,
    queue_tasks,
    read_stack,
    read_stack_at_any_site,
    remove_version,
    stack_from_result,
    stack_query,
    update_version,
)
from app.core.errors import Conflict, Missing, S3Error, StoreError
from app.core.model import (
    Attributes,
    BucketId,
    Content,
    Part,
    RefId,
    Replication,
    Version,
    Versioning,
    VersionRef,
)
from app.core.s3.replication import with_tasks
from app.core.s3.versions import not_before
from app.ports.metadata import (
    AbortUpload,
    Amend,
    Announce,
    Append,
    Commit,
    DeleteCurrent,
    DeleteVersion,
    Deletion,
    VersionCheck,
)


def commit(db: SqlSession, commit: Commit) -> Version:
    """Write a content and make its version the current one; release the version that it replaces.

    `commit.moved_from`: a key of the same bucket that is deleted in the same transaction.
    """
    version = commit.version
    db.lock_keys(version.bucket_id, version.key, *(() if commit.moved_from is None else commit.moved_from[:1]))
    if commit.site_mark:
        insert = plan_copy(db, version, commit.site_mark, commit.replaced_check)
    else:
        stack = read_stack(db, version.bucket_id, version.key)
        if commit.check is not None:
            commit.check(stack.head)
        insert = plan_insert(db, stack, version, commit.replaced_check, commit.placed)
    source_delete = None if commit.moved_from is None else _plan_source_delete(db, commit)
    references.commit_content(db, commit.content, commit.uploaded, commit.pinned)
    stored = insert_announced(db, insert, commit.announce)
    if source_delete is not None:
        apply_current_delete(db, source_delete, commit.announce)
    return stored


def place_marker(
    db: SqlSession, marker: Version, announce: Announce | None, replaced_check: VersionCheck | None
) -> Version:
    """Add a delete marker that has its id and number already. Raises Missing, PlaceTaken."""
    db.lock_keys(marker.bucket_id, marker.key)
    stack = read_stack(db, marker.bucket_id, marker.key)
    marker = marker._replace(ref_id=b"", size=0, part_count=0, delete_marker=True)
    return insert_announced(db, plan_insert(db, stack, marker, replaced_check, placed=True), announce)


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
        put_tasks(db, tasks)
        amended = with_tasks(amended, tasks, version.attributes)
    update_version(db, stack, version, amended)
    return amended


def replication_amend(
    db: SqlSession, version: Version, amend: Callable[[Replication], Replication], announce: Announce | None
) -> None:
    """Change the replication state of a version or delete marker. Raises Missing."""
    db.lock_keys(version.bucket_id, version.key)
    stack = read_stack_at_any_site(db, version.bucket_id, version.key)
    found = version_at(db, version.bucket_id, version.key, VersionRef(version.seq, version.version_id))
    if found.seq != version.seq:
        raise Missing("the null version was replaced")
    amended = found._replace(attributes=replace(found.attributes, replication=amend(found.attributes.replication)))
    if announce is not None:
        tasks = announce(amended)
        put_tasks(db, tasks)
        amended = with_tasks(amended, tasks)
    update_version(db, stack, found, amended)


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
        version = _append_part(
            db, stack, stack.head, not_before(grown, stack.head.modified_ms), appending.part, content
        )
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
    upload_id = parts_id_of(old.ref_id)
    first = Part(upload_id, 1, old.ref_id, old.size, old.etag, old.modified_ms, old.checksum)
    _part_insert(db, upload_id, 1, old.ref_id, first, 0)
    return upload_id, 1


def _last_number(db: SqlSession, upload_id: RefId) -> int:
    ((number,),) = db.execute("SELECT max(number) FROM part WHERE upload_id = ?", (upload_id,)).fetchall()
    return int(number)


def _part_insert(db: SqlSession, upload_id: RefId, number: int, ref_id: RefId, part: Part, start: int) -> None:
    db.execute(
        f"INSERT INTO part (upload_id, shard, {PART_COLUMNS}) VALUES (?, 0, ?, ?, ?, ?, ?, ?, ?)",
        (upload_id, number, ref_id, part.size, part.etag, part.modified_ms, part_checksum_text(part), start),
    )
