"""What delete and undelete jobs do to one key. The rules of operations.py apply."""

from contextlib import suppress
from functools import partial
from itertools import chain

from app.core import harm, limits
from app.core.errors import Missing, S3Error
from app.core.harm import Harm
from app.core.model import NULL_VERSION, NULL_VERSION_REF, Bucket, Version, Versioning
from app.core.s3.object_lock import check_removal
from app.core.s3.replication import LOCAL_ONLY, active_rules
from app.core.s3.versions import version_ref_of
from app.ports.metadata import VersionCheck
from app.services.context import ObjectRef, RequestContext
from app.services.jobs.guards import (
    access_harm,
    expiry_harm,
    older_check,
    require_allowed_harm,
    require_older,
    require_same_data,
)
from app.services.jobs.object_services import ObjectServices
from app.services.jobs.operations import DELETED, KeyOutcome, delete_if_present, refuse_removal
from app.services.jobs.readability import require_readable
from app.services.jobs.records import ABSENT, JobDefinition, KeySkipped
from app.services.jobs.restores import Restoration, RestoreSnapshots
from app.services.jobs.sources import Item


class _Deleting:
    """Deletes objects and versions, or in a dry run makes the same checks."""

    def __init__(self, job: JobDefinition, services: ObjectServices) -> None:
        self._job = job
        self._request = job.request
        self._services = services
        self._store = services.store

    def _versions(self, key: bytes, limit: int, below_seq: int | None = None) -> list[Version]:
        return self._store.versions_scan(bytes.fromhex(self._job.bucket_id), key, below_seq, key + b"\0", limit)

    def _delete(self, call: RequestContext, item: Item, check: VersionCheck) -> KeyOutcome:
        """Delete the item's version permanently, or the current object if the item names none."""

        def check_in_bucket(found: Version | None) -> None:
            if found is not None and found.bucket_id.hex() != self._job.bucket_id:
                raise KeySkipped("The bucket was deleted and created again.")
            check(found)

        if self._request.dry_run:
            return self._rehearse(call, item, check_in_bucket)
        target = self._target(item)
        deleter, restorable = self._services.deleter, self._request.restorable
        return KeyOutcome(
            DELETED if delete_if_present(call, deleter, target, check_in_bucket, restorable=restorable) else ABSENT
        )

    def _target(self, item: Item) -> ObjectRef:
        return ObjectRef(self._request.bucket, item.key, None if item.version is None else version_ref_of(item.version))

    def _rehearse(self, call: RequestContext, item: Item, check: VersionCheck) -> KeyOutcome:
        action = "s3:DeleteObject" if item.version is None else "s3:DeleteObjectVersion"
        authorization = self._services.guard.authorize_object(call, self._target(item), action)
        found = item.version or next((each for each in self._versions(item.key, 1) if not each.delete_marker), None)
        authorization.check_object(found)
        if found is None:
            return KeyOutcome(ABSENT)
        check(found)
        removed = item.version or self._removed_by_key(authorization.bucket, found)
        if removed is None:
            return KeyOutcome(DELETED)
        if self._request.restorable:
            refuse_removal(removed)
        check_removal(removed, call.date, bypass=False)
        if removed.delete_marker or (self._request.keep_undo_ms and removed is found):
            return KeyOutcome(DELETED)
        return KeyOutcome(
            DELETED, (Harm(harm.DELETED, "objects and versions that are deleted permanently", allowed=True),)
        )

    def _removed_by_key(self, bucket: Bucket, current: Version) -> Version | None:
        if bucket.versioning is Versioning.ENABLED:
            return None
        if current.version_id == NULL_VERSION:
            return current
        with suppress(Missing):
            return self._store.version(bucket.bucket_id, current.key, NULL_VERSION_REF)
        return None


class ObjectDeletion(_Deleting):
    """Deletes the current object of a key."""

    def apply(self, call: RequestContext, item: Item) -> KeyOutcome:
        return self._delete(call, item, older_check(self._store, self._job, item.key, call.now_ms))


class VersionDeletion(_Deleting):
    """Deletes a version only if it is the oldest of its key, so that no older version ever becomes current."""

    def __init__(self, job: JobDefinition, services: ObjectServices) -> None:
        super().__init__(job, services)
        self._stopped: set[bytes] = set()  # keys with a failure in one turn of a dry run

    def apply(self, call: RequestContext, item: Item) -> KeyOutcome:
        assert item.version is not None
        # Only the current version records when it was committed, so a later write protects the whole key.
        check_newest = older_check(self._store, self._job, item.key, call.now_ms, "The key")
        check_newest(next(iter(self._versions(item.key, 1)), None))
        is_dry = self._request.dry_run
        if item.key in self._stopped if is_dry else self._versions(item.key, 1, item.version.seq):
            raise KeySkipped("An older version could not be deleted, and must not become the current one.")
        try:
            return self._delete(call, item, partial(self._check, call, item.version))
        except S3Error:
            if is_dry:
                self._stopped.add(item.key)
            raise

    def _check(self, call: RequestContext, listed: Version, found: Version | None) -> None:
        assert found is not None
        require_older(found, self._job, call.now_ms)
        if self._job.epoch:  # the null version can be replaced
            require_same_data(found, listed)


class Undeletion(_Deleting):
    """Removes the delete markers above the newest version of a key. That is not replicated, so if another bucket may
    have one of the markers, the version is written again instead."""

    def apply(self, call: RequestContext, item: Item) -> KeyOutcome:
        versions = self._versions(item.key, limits.LIST_KEYS_MAX)
        markers = next((versions[:index] for index, each in enumerate(versions) if not each.delete_marker), None)
        if markers is None:
            if len(versions) == limits.LIST_KEYS_MAX:
                raise KeySkipped(f"The key has more than {limits.LIST_KEYS_MAX - 1} consecutive delete markers.")
            raise KeySkipped("The key has only delete markers, so there is no version to restore.")
        check = partial(self._check_marker, call)
        for marker in markers:
            self._rehearse(call, Item(item.key, marker), check)
        bucket, hidden = self._services.guard.bucket_get(self._request.bucket), versions[len(markers)]
        if _needs_new_version(bucket, markers, hidden):
            restoration = Restoration(self._job, self._services, RestoreSnapshots(None, None))
            return KeyOutcome("undeleted", restoration.apply(call, Item(item.key, hidden)).harms)
        harms = require_allowed_harm(
            self._job, chain(expiry_harm(bucket, hidden, call.now_ms), access_harm(bucket, hidden, None))
        )
        harms += require_readable(self._services, self._job, hidden)
        for marker in reversed(markers):  # the key stays deleted, and so selected, until the last one is removed
            self._delete(call, Item(item.key, marker), check)
        return KeyOutcome("undeleted", harms)

    def _check_marker(self, call: RequestContext, found: Version | None) -> None:
        assert found is not None
        if not found.delete_marker:  # an upload has replaced the null version
            raise KeySkipped("The key was written after the job was submitted.")
        require_older(found, self._job, call.now_ms, "A delete marker")


def _needs_new_version(bucket: Bucket, markers: list[Version], hidden: Version) -> bool:
    """Whether a rule would replicate a copy of `hidden`, and a marker was sent, came from another bucket, or is of a
    release that recorded neither."""
    is_shared = any(marker.attributes.replication != LOCAL_ONLY for marker in markers)
    is_received = any(marker.attributes.replication.replica for marker in markers)
    rules = (rule for rule in active_rules(bucket) if rule.selects(hidden) and rule.copies(hidden))
    return is_shared and any(rule.markers or is_received for rule in rules)
