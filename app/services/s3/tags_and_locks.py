"""Object tags, and object lock: a bucket's default retention, and the retention and legal hold of each version.

A lock is checked and changed in one transaction. The rules of object lock are in core/s3/object_lock.py.
"""

from collections.abc import Callable
from dataclasses import replace
from typing import NamedTuple

from app.core.errors import Missing, S3Error
from app.core.model import Attributes, Bucket, ObjectLock, Version, Versioning, VersionRef
from app.core.policy.action_keys import NO_KEYS, ActionKeys, lock_keys, object_tag_keys, version_keys
from app.core.s3 import object_lock as rules
from app.core.s3.headers import Tags
from app.core.s3.versions import parse_version_id
from app.core.s3.xml import XmlNode
from app.ports.metadata import MetadataStore
from app.services.auth.acls import BucketRef, amend_bucket
from app.services.auth.authorization import (
    Authorization,
    Authorizer,
    delete_marker_error,
    missing_version_error,
)
from app.services.context import ObjectRef, RequestContext
from app.services.events import event_tasks
from app.services.s3.objects import may_bypass

# Object tags, kept per version.


class TaggingTarget(NamedTuple):
    """The object addressed. `version`: the version id in the request, None for the current version."""

    bucket: str
    key: bytes
    version: str | None = None
    expected_owner: str = ""


class ObjectTags:
    """Reads, replaces and removes tags. Raises S3Error; StoreError from the store passes through."""

    def __init__(self, store: MetadataStore, guard: Authorizer) -> None:
        self._store = store
        self._guard = guard

    def get(self, call: RequestContext, target: TaggingTarget) -> Version:
        """The version, with its tags. Raises NoSuchKey, NoSuchVersion, MethodNotAllowed (delete marker),
        AccessDenied."""
        authorization = self._authorize(call, target, "Get", {})
        return _find_readable(self._store, authorization, target.key, _version_ref(target))

    def put(self, call: RequestContext, target: TaggingTarget, tags: Tags) -> Version:
        """Replace the version's tags; durable on return. Raises as `get`."""
        return self._amend(call, target, tags, "Put")

    def delete(self, call: RequestContext, target: TaggingTarget) -> Version:
        """Remove all tags of the version; durable on return. Raises as `get`."""
        return self._amend(call, target, {}, "Delete")

    def _authorize(self, call: RequestContext, target: TaggingTarget, verb: str, tags: Tags) -> Authorization:
        action = f"s3:{verb}ObjectTagging" if target.version is None else f"s3:{verb}ObjectVersionTagging"
        named = ObjectRef(target.bucket, target.key, None, target.expected_owner)
        keys = object_tag_keys(tags)
        try:
            named = named._replace(version=_version_ref(target))
        except S3Error:
            self._guard.authorize_object(call, named, action, keys)  # only an authorized caller learns of the fault
            raise
        return self._guard.authorize_object(call, named, action, keys)

    def _amend(self, call: RequestContext, target: TaggingTarget, tags: Tags, verb: str) -> Version:
        authorization = self._authorize(call, target, verb, tags)
        version_ref = _version_ref(target)

        def amend(version: Version) -> Attributes:
            authorization.check_object(version)
            return replace(version.attributes, tags=dict(tags))

        bucket = authorization.bucket
        announce = event_tasks(call, bucket, "ObjectTagging:Put" if tags else "ObjectTagging:Delete")
        try:
            return self._store.version_amend(bucket.bucket_id, target.key, version_ref, amend, announce)
        except Missing:
            method = "PUT" if verb == "Put" else "DELETE"
            raise missing_version_error(self._store, authorization, target.key, version_ref, method) from None


def _version_ref(target: TaggingTarget) -> VersionRef | None:
    return None if target.version is None else parse_version_id(target.version)


# Object lock: https://docs.aws.amazon.com/AmazonS3/latest/userguide/object-lock.html

ChangeLock = Callable[[Version], ObjectLock]


class ObjectLocks:
    """Reads and changes locks. Raises S3Error; StoreError from the store passes through."""

    def __init__(self, store: MetadataStore, guard: Authorizer) -> None:
        self._store = store
        self._guard = guard

    # --- a bucket's configuration

    def get_configuration(self, call: RequestContext, target: BucketRef) -> bytes:
        """The canonical document. Raises ObjectLockConfigurationNotFoundError where object lock is off."""
        action = "s3:GetBucketObjectLockConfiguration"
        bucket = self._guard.authorize(call, target.bucket, action, expected_owner=target.expected_owner).bucket
        if not bucket.object_lock:
            raise S3Error("ObjectLockConfigurationNotFoundError", fields={"BucketName": bucket.name})
        stored = bucket.configs.get(rules.OBJECT_LOCK_CONFIG)
        if stored is None:
            return rules.OBJECT_LOCK_GRAMMAR.write(XmlNode([("ObjectLockEnabled", "Enabled")]))
        rules.OBJECT_LOCK_GRAMMAR.parse_stored(stored)
        return stored

    def put_configuration(self, call: RequestContext, target: BucketRef, read: Callable[[], bytes]) -> None:
        """Enable object lock, which cannot be disabled again, and set or remove the default retention; durable on
        return.

        Raises InvalidBucketState unless versioning is enabled, MalformedXML, InvalidRetentionPeriod.
        """
        action = "s3:PutBucketObjectLockConfiguration"
        bucket = self._guard.authorize(call, target.bucket, action, expected_owner=target.expected_owner).bucket
        document = rules.OBJECT_LOCK_GRAMMAR.canonical(read())

        def amend(current: Bucket) -> Bucket:
            if current.versioning is not Versioning.ENABLED:
                text = "Versioning must be 'Enabled' on the bucket to apply a Object Lock configuration"
                raise S3Error("InvalidBucketState", text, fields={"BucketName": current.name})
            return replace(current, object_lock=True, configs={**current.configs, rules.OBJECT_LOCK_CONFIG: document})

        amend_bucket(self._store, bucket, amend)

    # --- a version's lock

    def get_retention(self, call: RequestContext, target: ObjectRef) -> ObjectLock:
        """The version's lock, for a caller who may read its retention. Raises InvalidRequest (the bucket has no
        object lock), NoSuchKey, NoSuchVersion, MethodNotAllowed (delete marker), AccessDenied."""
        return self._lock(call, target, "s3:GetObjectRetention")

    def get_legal_hold(self, call: RequestContext, target: ObjectRef) -> ObjectLock:
        """The version's lock, for a caller who may read its legal hold. Raises as `get_retention`."""
        return self._lock(call, target, "s3:GetObjectLegalHold")

    def put_retention(self, call: RequestContext, target: ObjectRef, new: ObjectLock, bypass_requested: bool) -> None:
        """Set the retention to that of `new`, and keep the legal hold; durable on return. `bypass_requested`: the
        request has x-amz-bypass-governance-retention.

        Raises AccessDenied when the present retention forbids the change; otherwise as `get_retention`.
        """
        keys = {**lock_keys(ObjectLock(new.mode, new.until_ms)), **version_keys(target.version)}
        authorization = self._authorize(call, target, "s3:PutObjectRetention", keys)

        def change(version: Version) -> ObjectLock:
            bypass = bypass_requested and may_bypass(self._guard, call, authorization.bucket, version, keys)
            rules.check_retention_change(version, new, call.date, bypass)
            return version.attributes.lock._replace(mode=new.mode, until_ms=new.until_ms)

        self._amend(call, authorization, target, change)

    def put_legal_hold(self, call: RequestContext, target: ObjectRef, on: bool) -> None:
        """Set or remove the legal hold, and keep the retention; durable on return. Raises as `get_retention`."""
        keys = lock_keys(ObjectLock(legal_hold=on, hold_off=not on))
        authorization = self._authorize(call, target, "s3:PutObjectLegalHold", keys)

        def change(version: Version) -> ObjectLock:
            return version.attributes.lock._replace(legal_hold=on, hold_off=not on)

        self._amend(call, authorization, target, change)

    def _authorize(
        self, call: RequestContext, target: ObjectRef, action: str, keys: ActionKeys = NO_KEYS
    ) -> Authorization:
        authorization = self._guard.authorize_object(call, target, action, keys)
        rules.check_lockable(authorization.bucket)
        return authorization

    def _lock(self, call: RequestContext, target: ObjectRef, action: str) -> ObjectLock:
        authorization = self._authorize(call, target, action)
        return _find_readable(self._store, authorization, target.key, target.version).attributes.lock

    def _amend(self, call: RequestContext, authorization: Authorization, target: ObjectRef, change: ChangeLock) -> None:
        def amend(version: Version) -> Attributes:
            authorization.check_object(version)
            return replace(version.attributes, lock=change(version))

        bucket = authorization.bucket
        announce = event_tasks(call, bucket, "ObjectLock:Put")  # no event of S3, but replicated
        try:
            self._store.version_amend(bucket.bucket_id, target.key, target.version, amend, announce)
        except Missing:
            raise missing_version_error(self._store, authorization, target.key, target.version, "PUT") from None


def _find_readable(
    store: MetadataStore, authorization: Authorization, key: bytes, version_ref: VersionRef | None
) -> Version:
    """The version of an object, the current one for None. Raises NoSuchKey, NoSuchVersion, MethodNotAllowed (delete
    marker), AccessDenied."""
    bucket_id, source = authorization.bucket.bucket_id, authorization.snapshot or store
    try:
        version = source.current(bucket_id, key) if version_ref is None else source.version(bucket_id, key, version_ref)
    except Missing:
        raise missing_version_error(store, authorization, key, version_ref, "GET") from None
    authorization.check_object(version)
    if version.delete_marker:
        raise delete_marker_error("GET")
    return version
