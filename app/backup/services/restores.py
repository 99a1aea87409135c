"""Restores objects from a backup into the running installation.

The data is always written again, so a restored version shares neither a tier's object nor a blob that is queued for
deletion. As in a restore from a snapshot, a key is replaced only while it is as in the undo snapshot.
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import replace
from functools import partial
from typing import Final, NamedTuple, NoReturn

from app.backup.rules.ports import StoredBackup, StoredBackups
from app.backup.services.access import BackupAccess
from app.backup.services.objects import backup_reader, verify_live_object
from app.backup.services.selection import SelectedObjects, advice_on_other_backups, find_version
from app.backup.services.targets import bucket_harm, new_target, public_harm, require_usable_target
from app.core import harm, limits
from app.core.errors import (
    ArchivedAtRemote,
    Conflict,
    Corrupt,
    DataUnavailable,
    Missing,
    PlaceTaken,
    RemoteUnavailable,
    S3Error,
)
from app.core.harm import Harm
from app.core.model import NO_LOCK, NULL_VERSION_REF, Attributes, Bucket, ObjectLock, Version, Versioning
from app.core.policy.action_keys import attribute_keys, resource_tag_keys, write_precondition_keys
from app.core.s3 import acl
from app.core.s3.buckets import check_bucket_name
from app.core.s3.headers import stored_tags
from app.core.s3.inheritance import SNAPSHOT_RESTORE
from app.core.s3.object_lock import active_lock, lock_of_copy, settable_lock
from app.core.s3.versions import version_ref_of
from app.core.snapshot_model import Snapshot
from app.core.snapshot_rules import without_grants
from app.core.trusted_date import TrustedDate
from app.services.context import RequestContext
from app.services.events import write_tasks
from app.services.jobs.duplicates import Duplicate
from app.services.jobs.guards import access_harm, encryption_harm, expiry_harm, lifecycle_rules, require_allowed_harm
from app.services.jobs.object_services import ObjectServices
from app.services.jobs.operations import KeyOutcome, is_same_object
from app.services.jobs.records import UNCHANGED, AlreadyDone, JobDefinition, JobFailed, JobRequest, KeySkipped
from app.services.jobs.restores import is_restored, restore_check, restored_attributes
from app.services.jobs.sources import Item, ItemPage, SelectedRange, require_same_bucket
from app.services.s3.buckets import Buckets
from app.services.storage.content_check import WRONG_CHECKSUM
from app.services.storage.reader import ObjectReader

_ACTION: Final = "RestoreFromBackup"
_RESTORED: Final = "restored"
_REPLACED: Final = Harm(harm.OUTDATED, "objects that are replaced, and kept in the undo snapshot", allowed=True)

_LockOf = Callable[[Version, TrustedDate], ObjectLock]


def prepare_restore(
    call: RequestContext,
    job: JobDefinition,
    services: ObjectServices,
    access: BackupAccess,
    buckets: Buckets,
    accounts: frozenset[str],
) -> tuple[JobDefinition, Bucket | None]:
    """Choose the backup, check the request, and create the bucket if necessary. `accounts`: the canonical ids that
    exist. Returns the job, and the bucket if it existed before. Raises S3Error, CommandRefused, StoreError."""
    request = job.request
    with access.for_request(call, request.destination, _ACTION) as backups:
        backup = backups.backup(request.backup)
        saved = _find_selected(call, access, backups, backup, request)
    existing = access.live_bucket(request.target_bucket)
    owner = saved.owner if saved.owner in accounts else call.caller.canonical_id
    target = existing or new_target(request, saved, owner, services.sources.new_id(), call.now_ms)
    require_usable_target(call, request, saved, target)
    if not request.dry_run:
        harms = bucket_harm(saved, access.live_bucket(saved.name), target)
        harm.require_consent(harm.summarize((each._replace(total=0, complete=False) for each in harms), request.allow))
    if existing is None:
        check_bucket_name(target.name, reserved_on_aws=target.name == saved.name)
        buckets.authorize_create(call, target.name, resource_tag_keys(stored_tags(target.configs.get("tagging"))))
        target = _create(call, services, target, dry_run=request.dry_run)
    request = replace(request, backup=backup.manifest.name)
    job = replace(job, request=request, bucket_id=saved.bucket_id.hex(), target_bucket_id=target.bucket_id.hex())
    return replace(job, new_owner="" if existing else owner), existing


def _create(call: RequestContext, services: ObjectServices, bucket: Bucket, *, dry_run: bool) -> Bucket:
    if bucket.object_lock:
        services.guard.require_permission(call, bucket, "s3:PutBucketObjectLockConfiguration")
    if services.store.buckets_count(bucket.owner) >= limits.BUCKETS_PER_ACCOUNT_MAX:
        raise S3Error("TooManyBuckets")
    if not dry_run:
        bucket = services.store.bucket_place(bucket)
        try:
            services.store.bucket_create(bucket)
        except Conflict:
            raise S3Error("BucketAlreadyExists") from None
    return bucket


def _selected(request: JobRequest) -> SelectedObjects:
    return SelectedObjects(tuple(request.keys), tuple(request.prefixes), request.versions, request.version_id)


def _find_selected(
    call: RequestContext, access: BackupAccess, backups: StoredBackups, backup: StoredBackup, request: JobRequest
) -> Bucket:
    """The bucket in the backup. Raises NoSuchBucket or NoSuchKey unless each key and prefix selects something."""
    selected = _selected(request)
    name = backup.manifest.name

    def is_in(ranges: list[SelectedRange], candidate: StoredBackup) -> bool:
        saved = access.bucket(call, candidate, request.bucket)
        for keys in ranges:
            access.require_listing(call, saved, keys.start.decode(), versions=selected.names_versions)
        return not any(selected.is_empty(candidate.store, saved, keys) for keys in ranges)

    def is_visible_in(ranges: list[SelectedRange], candidate: StoredBackup) -> bool:
        with suppress(S3Error):  # the caller must not learn about keys that it cannot list
            return is_in(ranges, candidate)
        return False

    try:
        saved = access.bucket(call, backup, request.bucket)
    except S3Error:
        advice = advice_on_other_backups(backups, name, partial(is_visible_in, selected.ranges))
        text = f"The backup {name} does not contain the bucket {request.bucket}. {advice}"
        raise S3Error("NoSuchBucket", text, fields={"BucketName": request.bucket}) from None
    for keys in selected.ranges:
        if not is_in([keys], backup):
            advice = advice_on_other_backups(backups, name, partial(is_visible_in, [keys]))
            raise S3Error("NoSuchKey", f"The backup {name} does not contain {selected.describe(keys)}. {advice}")
    return saved


class _Source(NamedTuple):
    """An open backup, and the bucket as it is there."""

    backup: StoredBackup
    bucket: Bucket
    reader: ObjectReader


class BackupRestoration:
    """The RangeScan and the JobOperation. `undo`: None for a dry run or a new bucket."""

    def __init__(
        self, job: JobDefinition, services: ObjectServices, access: BackupAccess, undo: Snapshot | None
    ) -> None:
        self._job = job
        self._request = job.request
        self._services = services
        self._store = services.store
        self._access = access
        self._undo = undo
        self._saved: Bucket | None = None

    @contextmanager
    def _open(self, call: RequestContext) -> Iterator[_Source]:
        with self._access.for_job(call, self._request.destination, _ACTION) as backups:
            try:
                backup = backups.backup(self._request.backup)
            except Missing:
                raise JobFailed(f"The backup {self._request.backup} was pruned. Restore from another one.") from None
            self._saved = self._saved or self._access.bucket(call, backup, self._request.bucket)
            yield _Source(backup, self._saved, backup_reader(backup, backups.block, self._access.here))

    def scan(self, call: RequestContext, keys: SelectedRange, seq: int, limit: int) -> ItemPage:
        with self._open(call) as source:
            prefix = (keys.start if keys.prefix is None else keys.prefix).decode()
            self._access.require_listing(call, source.bucket, prefix, versions=_selected(self._request).names_versions)
            return _selected(self._request).scan(source.backup.store, source.bucket, keys, seq, limit)

    def apply(self, call: RequestContext, item: Item) -> KeyOutcome:
        with self._open(call) as source:
            version = item.version or source.backup.store.current(source.bucket.bucket_id, item.key)
            action = "s3:GetObjectVersion" if _selected(self._request).names_versions else "s3:GetObject"
            for each in (action, f"{action}Tagging") if version.attributes.tags else (action,):
                self._access.require(call, source.bucket, each, without_grants(version))
            live = find_version(self._store, source.bucket, version.key, version_ref_of(version))
            if live and live.etag == version.etag and live.attributes.tags != version.attributes.tags:
                self._access.require(call, source.bucket, action, without_grants(live))  # a newer tag may deny it
            restore = self._add_version if self._request.versions else self._make_current
            return restore(call, source, version, self._target(call, source.bucket))

    def _target(self, call: RequestContext, saved: Bucket) -> Bucket:
        job = self._job
        if job.new_owner and self._request.dry_run:
            return new_target(self._request, saved, job.new_owner, bytes.fromhex(job.target_bucket_id), call.now_ms)
        bucket = self._services.guard.bucket_get(self._request.target_bucket)
        require_same_bucket(bucket, job.target_bucket_id)
        return bucket

    def _make_current(self, call: RequestContext, source: _Source, version: Version, target: Bucket) -> KeyOutcome:
        expected = self._expected(target, version.key)
        wanted = self._authorize_write(call, version, target, expected, lock_of_copy)
        if expected and is_restored(expected, version, wanted.attributes) and self._is_readable(expected):
            return KeyOutcome(UNCHANGED)
        harms = [_REPLACED] if expected else []
        if target.versioning is Versioning.SUSPENDED:
            null = find_version(self._store, target, version.key, NULL_VERSION_REF)
            if null and not null.delete_marker and null != find_version(self._store, target, version.key):
                harms.append(Harm(harm.DELETED, "noncurrent null versions that are replaced permanently"))
        harms += self._harm(call, source.bucket, version._replace(modified_ms=call.now_ms), wanted, expected)
        return self._write(call, source, version, wanted, harms)

    def _expected(self, target: Bucket, key: bytes) -> Version | None:
        with suppress(Missing):
            if self._undo is not None:
                return self._store.snapshot_object(self._undo, key)[0]
            if self._request.dry_run:
                return self._store.current(target.bucket_id, key)
        return None

    def _add_version(self, call: RequestContext, source: _Source, version: Version, target: Bucket) -> KeyOutcome:
        """Put a missing version at its former place in the key's history, under its former id."""
        top = find_version(self._store, target, version.key)
        head = top if top and not top.delete_marker else None
        if version.delete_marker:
            self._services.guard.require_permission(call, target, "s3:DeleteObject", version.key)
        wanted = self._authorize_write(call, version, target, head, active_lock)  # it keeps its stamp
        if self._has_version(target, version):
            return KeyOutcome(UNCHANGED)

        def check(found: Version | None) -> None:
            if not is_same_object(found, head):
                raise KeySkipped("The key was changed during the restore.")

        is_top = top is None or top.seq < version.seq
        harms = list(self._history_harm(source, version, top)) if is_top else []
        try:
            if version.delete_marker:
                return self._add_marker(call, version, wanted, harms)
            harms += self._harm(call, source.bucket, version, wanted, head if is_top else None)
            harms += _noncurrent_expiry(source, version, target, is_top=is_top)
            return self._write(call, source, version, wanted._replace(check=check, placed=True), harms)
        except PlaceTaken:
            _refuse_place()

    def _has_version(self, target: Bucket, version: Version) -> bool:
        """Raises KeySkipped if another version has its id or place, or if it is damaged."""
        key = version.key
        found = find_version(self._store, target, key, version_ref_of(version))
        if found is None:
            below = self._store.versions_scan(target.bucket_id, key, version.seq + 1, key + b"\0", 1)
            if below and below[0].seq == version.seq:
                _refuse_place()
            return False
        if (found.etag, found.size, found.delete_marker) != (version.etag, version.size, version.delete_marker):
            _refuse_place()
        if not found.delete_marker and not self._is_readable(found):
            raise KeySkipped("The version exists but is unreadable. Run `zapfs backup restore --repair`.")
        return True

    def _history_harm(self, source: _Source, version: Version, top: Version | None) -> Iterator[Harm]:
        """The harm of a version that goes above all others of its key."""
        if top is not None and not top.delete_marker and version.delete_marker:
            yield Harm(harm.DELETED, "objects that a restored delete marker hides")
        elif top is not None and top.modified_ms > version.modified_ms:
            yield Harm(harm.OUTDATED, "versions that become current in place of newer ones")
        elif not self._request.dry_run and find_version(source.backup.store, source.bucket, version.key) != version:
            yield Harm(harm.OUTDATED, "old versions that become current because a newer one was not restored")

    def _add_marker(self, call: RequestContext, marker: Version, wanted: Duplicate, harms: list[Harm]) -> KeyOutcome:
        allowed = require_allowed_harm(self._job, harms)
        if not self._request.dry_run:
            bucket_id = wanted.bucket.bucket_id
            marker = marker._replace(bucket_id=bucket_id, owner=wanted.owner, attributes=Attributes())
            self._store.place_marker(marker, write_tasks(call, wanted.bucket, wanted.write._replace(event="")))
        return KeyOutcome(_RESTORED, allowed)

    def _authorize_write(
        self, call: RequestContext, version: Version, target: Bucket, expected: Version | None, lock_of: _LockOf
    ) -> Duplicate:
        """An object is private in any bucket but its own."""
        is_private = target.bucket_id != version.bucket_id
        owner, attributes = restored_attributes(self._services, call, target, version, is_private=is_private)
        lock = lock_of(version, call.date) if target.object_lock else NO_LOCK
        grants = acl.decode(attributes.acl, owner) if attributes.acl else ()
        stored = replace(attributes, lock=settable_lock(target, lock, call.date))
        check = restore_check(Item(version.key, version, expected), version, stored)
        keys = {**attribute_keys(replace(attributes, lock=lock), grants), **write_precondition_keys(check)}
        needed = {"": True, "Tagging": attributes.tags, "Retention": lock.mode, "LegalHold": lock.legal_hold}
        for name in filter(needed.get, needed):
            self._services.guard.require_permission(call, target, f"s3:PutObject{name}", version.key, keys=keys)
        return Duplicate(target, version.key, owner, stored, SNAPSHOT_RESTORE, check)

    def _harm(
        self, call: RequestContext, saved: Bucket, version: Version, wanted: Duplicate, replaced: Version | None
    ) -> Iterator[Harm]:
        target, written = wanted.bucket, version._replace(owner=wanted.owner, attributes=wanted.attributes)
        yield from bucket_harm(saved, self._access.live_bucket(saved.name), target)
        yield from public_harm(self._services.guard, call, saved, target, version.key)
        yield from access_harm(target, written, replaced)
        yield from encryption_harm(target, version, replaced)
        yield from expiry_harm(target, written, call.now_ms)
        if not target.object_lock and active_lock(version, call.date) != NO_LOCK:
            text = "locked objects that are restored into a bucket without object lock"
            yield Harm(harm.UNLOCKED, text, allowed=target.name != saved.name)

    def _write(
        self, call: RequestContext, source: _Source, version: Version, wanted: Duplicate, harms: list[Harm]
    ) -> KeyOutcome:
        allowed, services = require_allowed_harm(self._job, harms), self._services
        services.new_objects.sealing.require_key(version)
        warnings: list[str] = []
        if self._request.dry_run:
            services.new_objects.quotas.check(call, wanted.bucket, version.size, 1)
        else:
            wanted = wanted._replace(on_wrong_checksum=partial(warnings.append, f"Warning: {WRONG_CHECKSUM}"))
            with suppress(AlreadyDone):
                services.duplicator.copying_from(source.reader).duplicate(call, version, wanted)
        return KeyOutcome(_RESTORED, allowed, next(iter(warnings), ""))

    def _is_readable(self, version: Version) -> bool:
        services = self._services
        try:
            with services.duplicator.transfers, suppress(ArchivedAtRemote):
                verify_live_object(services.reader, services.new_objects.sealing, version, self._access.here)
        except (Missing, Corrupt, DataUnavailable, RemoteUnavailable):
            return False
        return True


def _noncurrent_expiry(source: _Source, version: Version, target: Bucket, *, is_top: bool) -> Iterator[Harm]:
    """A version keeps its date, so the rule that deleted it would do so again."""
    rules = [rule for rule in lifecycle_rules(target) if rule.noncurrent_days is not None]
    is_covered = any(rule.covers(version.key, version.size, version.attributes.tags) for rule in rules)
    if is_covered and not (is_top and find_version(source.backup.store, source.bucket, version.key) == version):
        yield Harm(harm.EXPIRED, "noncurrent versions that a lifecycle rule of the bucket may expire at once")


def _refuse_place() -> NoReturn:
    raise KeySkipped("Another version has its place in the history of the key. Use --to-bucket or --version-id.")
