"""SQL that moves a version to a tier and back. Manual: docs/internals/background.md."""

from dataclasses import replace

from app.adapters.metadata import objects, tiers
from app.adapters.metadata.database import SqlSession
from app.core.errors import Conflict
from app.core.model import Version
from app.core.s3.versions import version_ref_of
from app.ports.metadata import ReturnedContent, TierChange


def tier_change(db: SqlSession, change: TierChange) -> Version:
    """See TierChange. Raises Conflict, Missing."""
    before = change.version.attributes
    found = _locked(db, change.version)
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
    objects.update_version(db, changed)
    if attributes.is_here and not changed.attributes.is_here:
        tiers.release_bytes(db, changed)
    objects.queue_tasks(db, change.announce, changed)
    return changed


def content_return(db: SqlSession, returned: ReturnedContent) -> None:
    """See ReturnedContent. Raises Conflict, Missing."""
    if _locked(db, returned.version).attributes.is_here:
        raise Conflict("the version's data is already stored locally")
    tiers.insert_returned(db, returned)


def _locked(db: SqlSession, version: Version) -> Version:
    """The version as it is now, locked. Raises Missing, Conflict when another one has its place."""
    db.lock_keys(version.bucket_id, version.key)
    found = objects.version_at(db, version.bucket_id, version.key, version_ref_of(version))
    if found.ref_id != version.ref_id:
        raise Conflict("the version was replaced")
    return found
