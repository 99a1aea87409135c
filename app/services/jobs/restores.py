"""Restores keys from a snapshot or to a point in time, and clones snapshots.

A restore compares two states that cannot change: the wanted one, and the snapshot that was taken when the job was
submitted. It writes a key only if that is still as in the latter, so it replaces nothing that cannot be brought back.
"""

from collections.abc import Iterator
from contextlib import suppress
from dataclasses import replace
from itertools import groupby
from typing import Final, NamedTuple

from app.core import harm
from app.core.errors import Conflict, Corrupt, Missing, S3Error
from app.core.harm import Harm
from app.core.model import NO_LOCK, Attributes, Bucket, Version, Versioning
from app.core.policy.action_keys import NO_KEYS, attribute_keys, version_keys, write_precondition_keys
from app.core.s3 import acl
from app.core.s3.conditions import Precondition
from app.core.s3.headers import STANDARD
from app.core.s3.inheritance import SNAPSHOT_RESTORE, inherit
from app.core.s3.listing import ScanBudget
from app.core.s3.object_lock import settable_lock
from app.core.s3.versions import version_ref_of
from app.core.snapshot_model import Snapshot, is_same_in_snapshots
from app.core.snapshot_rules import without_grants
from app.ports.metadata import VersionCheck
from app.services.auth.authorization import AuthorizationRequest, require_allowed, require_snapshot_read
from app.services.context import ObjectRef, RequestContext
from app.services.jobs.duplicates import Duplicate
from app.services.jobs.guards import HarmRefused, access_harm, encryption_harm, expiry_harm, require_allowed_harm
from app.services.jobs.history import KeyHistory, history_at
from app.services.jobs.object_services import ObjectServices
from app.services.jobs.operations import DELETED, KeyOutcome, delete_if_present, is_same_object
from app.services.jobs.readability import require_readable, unreadable_reason
from app.services.jobs.records import (
    CLONE,
    KEPT,
    UNCHANGED,
    VERIFIED,
    AlreadyDone,
    JobDefinition,
    JobRequest,
    KeySkipped,
    Position,
    restore_arn,
)
from app.services.jobs.sources import (
    BucketScans,
    Item,
    ItemPage,
    SelectedRange,
    after_key,
    authorize_listing,
    require_same_bucket,
)

_OUTDATED: Final = Harm(harm.OUTDATED, "keys whose version of that time may no longer exist")
_MAY_HAVE_EXISTED: Final = Harm(harm.DELETED, "keys to delete that may have existed at that time")


class RestoreSnapshots(NamedTuple):
    """The snapshots that a restore uses.

    `source`: None for a point in time. `undo`: the bucket before the restore; None for a dry run or a clone.
    """

    source: Snapshot | None
    undo: Snapshot | None


def authorize_restore(call: RequestContext, bucket: Bucket, request: JobRequest) -> None:
    """The permissions of a restore or clone that do not depend on the key. Raises AccessDenied."""
    if request.snapshot:
        require_snapshot_read(call, bucket, request.snapshot)
    elif not call.caller.root and call.caller.canonical_id != bucket.owner:
        raise S3Error("AccessDenied", "Only the bucket owner's account can restore a bucket.")
    action = "admin:CloneSnapshot" if request.operation == CLONE else "admin:RestoreBucket"
    require_allowed(
        call, AuthorizationRequest(action, restore_arn(bucket.name, request.snapshot), call.caller.account_id)
    )


class RestoreScans:
    """RangeScans whose items have the wanted version, None for a key that did not exist, and the expected one."""

    def __init__(self, job: JobDefinition, services: ObjectServices, snapshots: RestoreSnapshots) -> None:
        self._job = job
        self._store = services.store
        self._guard = services.guard
        self._snapshots = snapshots
        self._live = BucketScans(services.store, services.guard, job.request.bucket, job.bucket_id)

    def _authorize(self, call: RequestContext, keys: SelectedRange) -> Snapshot:
        bucket = authorize_listing(call, self._guard, self._job.request.bucket, "s3:ListBucket", keys)
        require_same_bucket(bucket, self._job.bucket_id)
        authorize_restore(call, bucket, self._job.request)
        assert self._snapshots.source is not None
        return self._snapshots.source

    def differences(self, call: RequestContext, keys: SelectedRange, _: int, limit: int) -> ItemPage:
        """The keys that differ from the snapshot."""
        page = self._store.snapshot_diff(
            self._authorize(call, keys), self._snapshots.undo, keys.start, keys.stop, limit
        )
        return ItemPage(
            [Item(*entry) for entry in page.entries], None if page.next_start is None else Position(page.next_start)
        )

    def contents(self, call: RequestContext, keys: SelectedRange, _: int, limit: int) -> ItemPage:
        """Every object of the snapshot."""
        budget = ScanBudget()
        found = self._store.snapshot_versions(self._authorize(call, keys), keys.start, keys.stop, limit, budget)
        last = found[-1].key if len(found) == limit else budget.stopped_at
        return ItemPage([Item(each.key, each) for each in found], None if last is None else after_key(last))

    def history(self, call: RequestContext, keys: SelectedRange, seq: int, limit: int) -> ItemPage:
        """The keys whose current object is not known to be the one that they had at the job's time."""
        items, following = self._at_time(call, keys, seq, limit)
        return ItemPage([item for item in items if not item.matches], following)

    def matching(self, call: RequestContext, keys: SelectedRange, seq: int, limit: int) -> ItemPage:
        """The objects that `differences` or `history` omits."""
        if self._snapshots.source is None:
            items, following = self._at_time(call, keys, seq, limit)
            return ItemPage([item for item in items if item.matches and item.version], following)
        items, following = self.contents(call, keys, seq, limit)
        pairs = ((item.version, self._expected(item.key)) for item in items)
        same = [
            Item(old.key, old, new, matches=True)
            for old, new in pairs
            if old and new and is_same_in_snapshots(old, new)
        ]
        return ItemPage(same, following)

    def _at_time(self, call: RequestContext, keys: SelectedRange, seq: int, limit: int) -> ItemPage:
        request = self._job.request
        bucket = self._guard.bucket_get(request.bucket)
        authorize_restore(call, bucket, request)
        # A key that continues repeats one version, which may be the first one after the time.
        versions, following = self._live.versions(call, keys, seq and seq + 1, limit + bool(seq))
        items = []
        if seq and not (versions and versions[0].key == keys.start):  # its remaining versions were removed
            items.append(Item(keys.start, None, self._expected(keys.start), KeyHistory.INCOMPLETE))
        for key, of_key in groupby(versions, lambda item: item.key):
            before, after = _adjacent((each.version for each in of_key if each.version), request.at_ms)
            if following is not None and key == following.key:
                if before is None:
                    break  # its version may be on the next page
                following = after_key(key)
            wanted, expected = None if before is None or before.delete_marker else before, self._expected(key)
            history = history_at(bucket, request.at_ms, before, after)
            matches = is_same_object(wanted, expected) and (wanted is not None or history is not KeyHistory.INCOMPLETE)
            items.append(Item(key, wanted, expected, history, matches))
        return ItemPage(items, following)

    def _expected(self, key: bytes) -> Version | None:
        undo = self._snapshots.undo
        with suppress(Missing):
            if undo is None:
                return self._store.current(bytes.fromhex(self._job.bucket_id), key)
            return self._store.snapshot_object(undo, key)[0]
        return None


class Restoration:
    """Gives one key its wanted version, in the job's bucket or in its clone."""

    def __init__(self, job: JobDefinition, services: ObjectServices, snapshots: RestoreSnapshots) -> None:
        self._job = job
        self._request = job.request
        self._services = services
        self._snapshots = snapshots
        self._is_clone = job.request.operation == CLONE

    def apply(self, call: RequestContext, item: Item) -> KeyOutcome:
        if item.version is None:
            return self._delete(call, item)
        step = self._verify if item.matches else self._restore
        try:
            return step(call, item, item.version)
        except (Missing, Conflict, Corrupt):  # its data was moved to a tier, or released
            return step(call, item, self._read_again(item.version))
        except HarmRefused:  # parts that were released meanwhile look like damage
            if (source := self._read_again(item.version)) == item.version:
                raise
            return step(call, item, source)

    def _verify(self, call: RequestContext, item: Item, source: Version) -> KeyOutcome:
        """An object that the submitter may not read is not part of its restore."""
        guard = self._services.guard
        bucket = guard.bucket_get(self._request.bucket)
        if not guard.is_allowed(call, bucket, "s3:GetObject", item.key, source):
            return KeyOutcome(VERIFIED)
        return KeyOutcome(VERIFIED, require_readable(self._services, self._job, source))

    def _restore(self, call: RequestContext, item: Item, source: Version) -> KeyOutcome:
        self._authorize_source(call, source)
        wanted, found = self._authorize_write(call, item, source), item.expected
        doubts = [_OUTDATED] if item.history is KeyHistory.INCOMPLETE else []
        if found is not None and is_restored(found, source, wanted.attributes) and self._is_readable(found):
            return KeyOutcome(UNCHANGED, require_allowed_harm(self._job, doubts))
        harms: tuple[Harm, ...] = ()
        if not self._is_clone:  # a clone is private, has no rules and replaces nothing
            harms = require_allowed_harm(self._job, [*doubts, *_harm_of_write(call, source, wanted, found)])
            replaces = found is not None or wanted.bucket.versioning is Versioning.SUSPENDED
            harms += require_readable(self._services, self._job, source, replaces=replaces)
            wanted = wanted._replace(is_verified=replaces)
        if not self._request.dry_run:
            with suppress(AlreadyDone):
                self._services.duplicator.duplicate(call, source, wanted)
        return KeyOutcome("cloned" if self._is_clone else "restored", harms)

    def _is_readable(self, found: Version) -> bool:
        try:
            return not unreadable_reason(self._services, found)
        except Missing:  # its data was moved to a tier meanwhile, or a dry run's key was replaced
            return True

    def _read_again(self, version: Version) -> Version:
        """Raises SnapshotDeleted, KeySkipped."""
        store = self._services.store
        if self._snapshots.source is not None:
            return store.snapshot_object(self._snapshots.source, version.key)[0]
        with suppress(Missing):
            found = store.version(version.bucket_id, version.key, version_ref_of(version))
            if found.ref_id == version.ref_id:
                return found
        raise KeySkipped("The version was deleted during the restore.")

    def _delete(self, call: RequestContext, item: Item) -> KeyOutcome:
        if not self._request.delete_newer or item.expected is None:
            harms = require_allowed_harm(self._job, [_OUTDATED] if item.history is KeyHistory.INCOMPLETE else [])
            return KeyOutcome(UNCHANGED if item.expected is None else KEPT, harms)
        harms = require_allowed_harm(self._job, [] if item.history is KeyHistory.COMPLETE else [_MAY_HAVE_EXISTED])
        if self._request.dry_run:
            self._services.guard.authorize(call, self._request.bucket, "s3:DeleteObject", item.key)
        else:
            target = ObjectRef(self._request.bucket, item.key)
            delete_if_present(call, self._services.deleter, target, lambda found: _require_expected(found, item))
        return KeyOutcome(DELETED, harms)

    def _authorize_source(self, call: RequestContext, source: Version) -> None:
        guard, kind = self._services.guard, "" if self._request.snapshot else "Version"
        keys = version_keys(version_ref_of(source)) if kind else NO_KEYS
        authorization = guard.authorize(call, self._request.bucket, f"s3:GetObject{kind}", source.key, keys=keys)
        authorized = without_grants(source) if self._request.snapshot else source
        authorization.check_object(authorized)
        if source.attributes.tags:
            guard.require_permission(call, authorization.bucket, f"s3:GetObject{kind}Tagging", source.key, authorized)

    def _authorize_write(self, call: RequestContext, item: Item, source: Version) -> Duplicate:
        guard, name = self._services.guard, self._request.target_bucket or self._request.bucket
        owner, attributes = restored_attributes(
            self._services, call, guard.bucket_get(name), source, is_private=self._is_clone
        )
        grants = acl.decode(attributes.acl, owner) if attributes.acl else ()
        check = restore_check(item, source, attributes)
        keys = {**attribute_keys(replace(attributes, lock=NO_LOCK), grants), **write_precondition_keys(check)}
        bucket = guard.authorize_write(call, ObjectRef(name, item.key), keys).bucket
        require_same_bucket(bucket, self._job.target_bucket_id or self._job.bucket_id)
        if attributes.tags:
            guard.require_permission(call, bucket, "s3:PutObjectTagging", item.key, keys=keys)
        # The bucket is already charged for this data. Only an object of a tier is stored a second time.
        ignores_quota = not self._is_clone and source.attributes.tier is None
        return Duplicate(bucket, item.key, owner, attributes, SNAPSHOT_RESTORE, check, ignores_quota)


def restore_check(item: Item, source: Version, attributes: Attributes) -> VersionCheck:
    """The precondition of writing `source`. It raises AlreadyDone or KeySkipped unless the key is as expected."""

    def check(found: Version | None) -> None:
        if found is not None and not is_same_object(found, item.expected) and is_restored(found, source, attributes):
            raise AlreadyDone
        _require_expected(found, item)

    if item.expected is None:
        return Precondition(check, none_match="*")
    return Precondition(check, match=f'"{item.expected.etag}"')


def restored_attributes(
    services: ObjectServices, call: RequestContext, bucket: Bucket, source: Version, *, is_private: bool
) -> tuple[str, Attributes]:
    """The owner and attributes. An object is also private where the bucket's present settings forbid its ACL. The
    storage class is STANDARD if its tier no longer exists."""
    old = source.attributes
    is_private = is_private or acl.ownership_of(bucket) == acl.BUCKET_OWNER_ENFORCED
    grants = () if is_private else acl.grants_of(source, bucket)
    is_allowed = not is_private and not (acl.is_public_acl(grants) and acl.public_access_block_of(bucket).acls)
    tier = services.new_objects.profiles.tier(old.storage_class)
    new = Attributes(
        storage_class=STANDARD if old.tier is not None and tier is None else old.storage_class,
        acl=old.acl if is_allowed else "",
        lock=settable_lock(bucket, NO_LOCK, call.date),
        encryption=old.encryption,
        tier=tier,
    )
    return bucket.owner if is_private else source.owner, inherit(SNAPSHOT_RESTORE, old, new)


def _adjacent(newest_first: Iterator[Version], at_ms: int) -> tuple[Version | None, Version | None]:
    """The newest version that is not later than the time, and its successor."""
    after = None
    for each in newest_first:
        if each.modified_ms <= at_ms:
            return each, after
        after = each
    return None, after


def _harm_of_write(
    call: RequestContext, source: Version, wanted: Duplicate, replaced: Version | None
) -> Iterator[Harm]:
    written = source._replace(owner=wanted.owner, attributes=wanted.attributes, modified_ms=call.now_ms)
    yield from access_harm(wanted.bucket, written, replaced)
    yield from encryption_harm(wanted.bucket, source, replaced)
    yield from expiry_harm(wanted.bucket, written, call.now_ms)


def _require_expected(found: Version | None, item: Item) -> None:
    if not is_same_object(found, item.expected):
        raise KeySkipped("The key was changed after the job was submitted.")


def is_restored(found: Version, source: Version, wanted: Attributes) -> bool:
    """Whether writing `source` with the attributes `wanted` would change nothing that a restore brings back. The
    storage class of the same data is not among that: lifecycle rules change it."""
    if (found.size, found.etag, found.checksum) != (source.size, source.etag, source.checksum):
        return False
    if found.ref_id != source.ref_id and found.attributes.storage_class != wanted.storage_class:
        return False
    return _visible(found.attributes) == _visible(wanted)


def _visible(attributes: Attributes) -> tuple[object, ...]:
    encryption = attributes.encryption and attributes.encryption._replace(wrapped=b"", origin=None)
    return attributes.headers, attributes.metadata, attributes.tags, attributes.acl, encryption
