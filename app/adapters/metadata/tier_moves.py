"""SQL that moves a version to a tier and back. Manual: docs/internals/background.md."""

from dataclasses import replace

from app.adapters.metadata import past, tiers, version_reads, version_stacks
from app.adapters.metadata.database import SqlSession
from app.core.errors import Conflict, Missing
from app.core.model import Version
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
    old, new = (None if tier is None else tier.place for tier in (before.tier, change.tier))
    if new is not None and new != old:
        tiers.keep_object(db, new, change)
    if old is not None and new != old:
        tiers.free_object(db, found)
    _write(db, stack, holder, changed)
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
