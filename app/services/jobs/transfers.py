"""Copies and moves the objects of a job.

A copy records, in a header that clients do not see, which job made it and from which object. A repeated attempt thereby
recognizes its own copy, and a move deletes its source only if that is still the object that was copied.
"""

import json
from contextlib import nullcontext
from dataclasses import replace
from hashlib import blake2b

from app.core import limits
from app.core.checksums import DEFAULT_ALGORITHM
from app.core.errors import Missing, S3Error
from app.core.harm import Harm
from app.core.model import NO_LOCK, Attributes, Bucket, Version
from app.core.policy.action_keys import attribute_keys, copy_source_keys, write_precondition_keys
from app.core.s3 import acl
from app.core.s3.conditions import Precondition
from app.core.s3.encryption import SSE_C, parse_encryption_headers, request_headers
from app.core.s3.headers import RENAME_CLIENT_HEADER, STANDARD, WriteOptions
from app.core.s3.inheritance import CONSOLE_MOVE
from app.core.s3.object_lock import lock_of_copy
from app.core.s3.versions import least_seq
from app.ports.metadata import VersionCheck
from app.services.context import ObjectRef, RequestContext
from app.services.jobs.duplicates import Duplicate
from app.services.jobs.guards import expiry_harm, lifecycle_rules, older_check, require_allowed_harm, require_older
from app.services.jobs.object_services import ObjectServices
from app.services.jobs.operations import KeyOutcome, delete_if_present, is_same_object
from app.services.jobs.records import MOVE, AlreadyDone, JobDefinition, JobFailed, JobRequest, KeySkipped
from app.services.jobs.sources import Item, KeySelection, require_same_bucket
from app.services.s3.copy import CopyPlan, RenameRequest
from app.services.s3.objects import NewObject


def transfer_selection(request: JobRequest) -> KeySelection:
    """The sources. A destination inside a selected prefix is left out, so that no copy is copied again."""
    is_inside = request.target_bucket == request.bucket and request.to not in request.prefixes
    return KeySelection(request.keys, request.prefixes, request.to.encode() if is_inside else None)


class Transfer:
    """Copies or moves one key. A move within a bucket is a rename."""

    def __init__(self, job: JobDefinition, services: ObjectServices, selection: KeySelection) -> None:
        self._job = job
        self._request = job.request
        self._services = services
        self._selection = selection
        self._base, self._to = job.request.base.encode(), job.request.to.encode()

    def inspect(self, item: Item) -> None:
        """Raises JobFailed if the key's destination is selected too: it could be replaced before it is copied."""
        try:
            self._destination(item.key)
        except KeySkipped as overlap:
            raise JobFailed(f"{overlap.message} Nothing was changed.") from None

    def _destination(self, key: bytes) -> bytes:
        destination = self._to + key[len(self._base) :]
        if self._request.target_bucket == self._request.bucket and destination in self._selection:
            names = key.decode(errors="replace"), destination.decode(errors="replace")
            raise KeySkipped(f"The destination of {names[0]} is {names[1]}, which is also selected.")
        return destination

    def apply(self, call: RequestContext, item: Item) -> KeyOutcome:
        key, request = self._destination(item.key), self._request
        if not 0 < len(key) <= limits.KEY_BYTES_MAX:
            raise S3Error("InvalidRequest", f"The new key must have 1 to {limits.KEY_BYTES_MAX} bytes.")
        if call.minio and key.startswith(b"/"):  # clients would get `/a` in place of `a`, whatever the policies for `a`
            raise S3Error("InvalidArgument", "With minio_compatibility, a new key cannot begin with a slash.")
        if request.operation != MOVE:
            self._copy(call, *self._source(call, item.key), key)
            return KeyOutcome("copied")
        harms = self._require_lasting(call, item.key, key)
        if request.target_bucket == request.bucket:
            self._rename(call, item.key, key)
        else:
            self._move(call, item.key, key)
        return KeyOutcome("moved", harms)

    def _require_lasting(self, call: RequestContext, source_key: bytes, key: bytes) -> tuple[Harm, ...]:
        """A move to a key that is about to expire is a deletion. Raises HarmRefused."""
        guard = self._services.guard
        target = guard.bucket_get(self._request.target_bucket)
        source = self._fetch(guard.bucket_get(self._request.bucket), source_key) if lifecycle_rules(target) else None
        if source is None:
            return ()
        harms = list(expiry_harm(target, source._replace(key=key, modified_ms=call.now_ms), call.now_ms))
        if harms:  # a refusal shows that the object exists
            guard.authorize(call, self._request.bucket, "s3:GetObject", source_key).check_object(source)
        return require_allowed_harm(self._job, harms)

    def _rename(self, call: RequestContext, source_key: bytes, key: bytes) -> None:
        def check_source(source: Version | None) -> None:
            if source is not None:
                require_older(source, self._job, call.now_ms)

        bucket = self._services.guard.bucket_get(self._request.bucket)
        require_same_bucket(bucket, self._job.bucket_id)
        source = self._fetch(bucket, source_key)
        is_rewritten = source is not None and (
            source.attributes.encryption is not None or not source.attributes.is_here
        )
        check = self._destination_check(call, key, None)
        request = RenameRequest(ObjectRef(bucket.name, key), source_key, check, check_source, call.request_id)
        with self._services.duplicator.transfers if is_rewritten else nullcontext():
            self._services.renamer.rename(call, request)

    def _move(self, call: RequestContext, source_key: bytes, key: bytes) -> None:
        services = self._services
        services.guard.authorize(call, self._request.bucket, "s3:DeleteObject", source_key)
        try:
            bucket, source = self._source(call, source_key)
        except S3Error as error:
            copy = self._fetch(services.guard.bucket_get(self._request.target_bucket), key)
            if error.code == "NoSuchKey" and copy is not None and _stamp_of(copy).startswith(f"{call.request_id} "):
                return  # an interrupted attempt moved it
            raise
        require_older(source, self._job, call.now_ms)
        self._copy(call, bucket, source, key)

        def check_copied(found: Version | None) -> None:
            if found is None or not is_same_object(found, source) or found.attributes.lock != source.attributes.lock:
                raise KeySkipped("The object was changed after it was copied, so both objects were kept.")

        delete_if_present(call, services.deleter, ObjectRef(bucket.name, source_key), check_copied)

    def _fetch(self, bucket: Bucket, key: bytes) -> Version | None:
        """The current version. Reading its content makes a bucket migration copy it first."""
        try:
            return self._services.store.current_with_content(bucket.bucket_id, key)[0]
        except Missing:
            return None

    def _source(self, call: RequestContext, key: bytes) -> tuple[Bucket, Version]:
        keys = copy_source_keys(self._request.bucket, key)
        authorization = self._services.guard.authorize(call, self._request.bucket, "s3:GetObject", key, keys=keys)
        require_same_bucket(authorization.bucket, self._job.bucket_id)
        source = self._fetch(authorization.bucket, key)
        authorization.check_object(source)
        if source is None:
            raise S3Error("NoSuchKey")
        if source.attributes.tier is not None and not source.attributes.tier.is_readable:
            raise S3Error("InvalidObjectState", "The object is archived. Restore it (RestoreObject) first.")
        return authorization.bucket, source

    def _destination_check(self, call: RequestContext, key: bytes, stamp: str | None) -> VersionCheck:
        check_older = older_check(self._services.store, self._job, key, call.now_ms, "The destination")

        def check(found: Version | None) -> None:
            if found is None:
                return
            if _stamp_of(found) == stamp:
                raise AlreadyDone
            if not self._request.overwrite:
                raise KeySkipped("The destination already exists.")
            check_older(found)

        return Precondition(check, none_match=None if self._request.overwrite else "*")

    def _copy(self, call: RequestContext, source_bucket: Bucket, source: Version, key: bytes) -> None:
        services, stamp = self._services, _stamp(call.request_id, source)
        attributes, grants = self._kept(call, source_bucket, source)
        check = self._destination_check(call, key, stamp)
        copied = copy_source_keys(source_bucket.name, source.key)
        keys = {**attribute_keys(attributes, grants), **write_precondition_keys(check), **copied}
        bucket = services.guard.authorize_write(call, ObjectRef(self._request.target_bucket, key), keys).bucket
        require_same_bucket(bucket, self._job.target_bucket_id)
        plain = replace(
            attributes, headers={**attributes.headers, RENAME_CLIENT_HEADER: stamp}, lock=NO_LOCK, encryption=None
        )
        requested_acl = acl.AclRequest(asked=tuple(map(acl.requested_grant, grants))) if grants else None
        encryption = parse_encryption_headers(request_headers(attributes.encryption))
        options = WriteOptions(plain, requested_acl, attributes.lock, encryption)
        try:
            new_object = services.new_objects.build(call, bucket, key, options, keys)
        except S3Error as error:
            if self._request.defaults or error.status >= 500:
                raise
            raise S3Error(
                error.code, f"{error.message.rstrip('.')}. {_describe_kept(attributes, grants)}".strip()
            ) from None
        confirm_reads = services.store.begin_reads()
        try:
            self._write(call, source, bucket, key, new_object, check)
        except AlreadyDone:
            confirm_reads()  # a move deletes the source next

    def _kept(self, call: RequestContext, bucket: Bucket, source: Version) -> tuple[Attributes, tuple[acl.Grant, ...]]:
        """The attributes and grants that the copy requests. Each needs the permission to read it."""
        old = source.attributes
        attributes, grants = Attributes(old.headers, old.metadata, tags=old.tags), tuple[acl.Grant, ...]()
        if old.encryption is not None and old.encryption.scheme == SSE_C:
            raise S3Error("InvalidRequest", "The object is encrypted with a customer-provided key (SSE-C).")
        if not self._request.defaults:
            lock = lock_of_copy(source, call.date)
            attributes = replace(attributes, storage_class=old.storage_class, lock=lock, encryption=old.encryption)
            grants = acl.grants_of(source, bucket)
        lock = attributes.lock
        for name, is_kept in (
            ("Tagging", old.tags),
            ("Acl", grants),
            ("Retention", lock.mode),
            ("LegalHold", lock.legal_hold),
        ):
            if is_kept and not self._services.guard.is_allowed(call, bucket, f"s3:GetObject{name}", source.key, source):
                raise S3Error(
                    "AccessDenied", f"Keeping the object's attributes requires the permission s3:GetObject{name}."
                )
        return attributes, grants

    def _write(
        self, call: RequestContext, source: Version, bucket: Bucket, key: bytes, new: NewObject, check: VersionCheck
    ) -> None:
        """As CopyObject, the bytes are written again only to encrypt them or for another redundancy or partition."""
        services = self._services
        if new.sealed is None and source.attributes.encryption is None:
            contents = services.reader.contents(source) if source.attributes.is_here else ()
            if new.storage_options.is_satisfied_by(source, contents):
                wanted = Duplicate(bucket, key, new.owner, new.attributes, CONSOLE_MOVE, check)
                services.duplicator.duplicate(call, source, wanted)
                return
        check(self._fetch(bucket, key))
        services.new_objects.quotas.check(call, bucket, source.size, 1)
        with services.duplicator.transfers:
            call = call.at(services.sources.date())
            version_id = services.sources.new_id()
            version = source._replace(
                bucket_id=bucket.bucket_id,
                key=key,
                version_id=version_id,
                seq=least_seq(bucket, call.now_ms, version_id),
                part_count=0,
                modified_ms=call.now_ms,
                owner=new.owner,
                attributes=new.attributes,
            )
            algorithm = DEFAULT_ALGORITHM if source.checksum is None else source.checksum.algorithm
            services.copier.copy_by_reading(
                call, bucket, source, CopyPlan(version, algorithm, new.sealed, check, new.storage_options)
            )


def _describe_kept(attributes: Attributes, grants: tuple[acl.Grant, ...]) -> str:
    """A sentence that follows the reason for a rejected copy; "" if it requested nothing special."""
    kept = {
        "encryption": attributes.encryption,
        "storage class": attributes.storage_class != STANDARD,
        "ACL": grants,
        "retention": attributes.lock.mode,
        "legal hold": attributes.lock.legal_hold,
    }
    names = ", ".join(name for name, value in kept.items() if value)
    return (
        names
        and f"The copy keeps these attributes of the object: {names}. Use the destination's defaults to omit them."
    )


def _stamp(job_id: str, source: Version) -> str:
    """In the form of a rename's idempotency token. No rename can produce the same digest."""
    described = json.dumps([source.ref_id.hex(), source.etag, dict(source.attributes.tags), source.attributes.acl])
    return f"{job_id} {blake2b(described.encode(), digest_size=12).hexdigest()}"


def _stamp_of(version: Version) -> str:
    return version.attributes.headers.get(RENAME_CLIENT_HEADER, "")
