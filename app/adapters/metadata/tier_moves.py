"""SQL that moves a version to a tier and back. Manual: docs/internals/background.md."""

from dataclasses import replace

from app.adapters.metadata import background, past, tiers, version_reads, version_stacks
from app.adapters.metadata.database import SqlSession
from app.core.errors import Conflict, Missing
from app.core.model import Task, Version
from app.core.s3.tiers import RESTORE_QUEUE, TierTask, required_tasks
from app.core.s3.versions import version_ref_of
from app.core.snapshot_model import DataHolder
from app.ports.metadata import Amend, Announce, ReturnedContent, TierChange


def tier_change(db: SqlSession, change: TierChange) -> Version:
    """See TierChange. Raises Conflict, Missing."""
    before = change.version.attributes
    stack, holder = _locked_exactly(db, change.version)
    found = holder.version
    attributes = found.attributes
    if (found.size, attributes.storage_class, attributes.tier) != (
        change.version.size,
        before.storage_class,
        before.tier,
    ):
        raise Conflict("the version changed concurrently")
    changed = found._replace(attributes=replace(attributes, storage_class=change.storage_class, tier=change.tier))
    if changed.attributes.is_here and not attributes.is_here and not tiers.is_all_held(db, found):
        raise Conflict("the restored data was released meanwhile")
    old, new = (None if tier is None else tier.place for tier in (before.tier, change.tier))
    if new is not None and new != old:
        tiers.keep_object(db, new, change)
    if old is not None and new != old:
        tiers.free_object(db, found)
    _write(db, stack, holder, changed)
    _queue_required(db, changed, change.now_ms)
    if attributes.is_here and not changed.attributes.is_here:
        tiers.release_bytes(db, changed)
    if holder.is_live:  # clients were informed that a held version is gone
        version_stacks.queue_tasks(db, change.announce, changed)
    return changed


def tier_amend(db: SqlSession, version: Version, amend: Amend, announce: Announce | None) -> Version:
    """See SnapshotStore.tier_amend."""
    stack, holder = _locked(db, version)
    found, wanted = holder.version, amend(holder.version)
    changed = found._replace(attributes=replace(found.attributes, storage_class=wanted.storage_class, tier=wanted.tier))
    _write(db, stack, holder, changed)
    version_stacks.queue_tasks(db, announce, changed)
    return changed


def tier_repair(db: SqlSession, version: Version, now_ms: int) -> Version:
    """See MetadataStore.tier_repair."""
    return _repair(db, *_locked(db, version), now_ms)


def task_end(db: SqlSession, queue: str, task: Task, now_ms: int) -> None:
    """See MetadataStore.tier_task_end. Transactions that queue a required task hold the same key lock."""
    todo = TierTask.read(task)
    db.lock_keys(todo.bucket_id, todo.key)
    try:
        holder = version_reads.holder(db, todo.bucket_id, todo.key, todo.place, todo.ref_id)
    except Missing:
        holder = None
    required = None
    if holder is not None and holder.version.ref_id == todo.ref_id and holder.version.attributes.tier is not None:
        version = _repair(db, *_locked(db, holder.version), now_ms)
        required = required_tasks(version, now_ms).get(queue)
    if required is None:
        background.tasks_done(db, queue, [task.task_id])
    elif required.due_ms > now_ms:
        background.tasks_update(db, queue, [required])


def _repair(db: SqlSession, stack: version_stacks.VersionStack, holder: DataHolder, now_ms: int) -> Version:
    version = holder.version
    storage_class = tiers.class_of_object(db, version)
    if storage_class != version.attributes.storage_class:
        background.tasks_done(db, RESTORE_QUEUE + version.attributes.storage_class, [version.ref_id])
        version = version._replace(attributes=replace(version.attributes, storage_class=storage_class))
        _write(db, stack, holder, version)
    _queue_required(db, version, now_ms)
    return version


def _queue_required(db: SqlSession, version: Version, now_ms: int) -> None:
    for queue, task in required_tasks(version, now_ms).items():
        background.tasks_add(db, queue, [task])


def content_return(db: SqlSession, returned: ReturnedContent) -> None:
    """See ReturnedContent. Raises Conflict, Missing."""
    if _locked_exactly(db, returned.version)[1].version.attributes.is_here:
        raise Conflict("the version's data is already stored locally")
    tiers.insert_returned(db, returned)


def _write(db: SqlSession, stack: version_stacks.VersionStack, holder: DataHolder, changed: Version) -> None:
    if holder.is_live:
        version_stacks.update_version(db, stack, holder.version, changed)
    else:
        past.write_held(db, changed)
        past.follow(db, holder.version, changed)


def _locked(db: SqlSession, version: Version) -> tuple[version_stacks.VersionStack, DataHolder]:
    """The owner of the version's data as it is now, locked. Raises Missing, Conflict when another one has its place."""
    key, place = (version.bucket_id, version.key), version_ref_of(version)
    db.lock_keys(*key)
    stack = version_stacks.read_stack_at_any_site(db, *key)
    try:
        return stack, version_reads.holder(db, *key, place, version.ref_id)
    except Missing:
        version_reads.version_at(db, *key, place)
        raise Conflict("the version was replaced") from None


def _locked_exactly(db: SqlSession, version: Version) -> tuple[version_stacks.VersionStack, DataHolder]:
    stack, holder = _locked(db, version)
    if holder.version.ref_id != version.ref_id:
        raise Conflict("the version was appended to")
    return stack, holder
