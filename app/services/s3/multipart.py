"""Multipart uploads: created, parts uploaded or copied, completed, aborted and listed.

A part is a content of its own, with its own chunks. Completing an upload chooses parts and moves no byte. The rules
on parts (order, sizes, ETags, checksums) are in core/s3/multipart.py.
https://docs.aws.amazon.com/AmazonS3/latest/API/API_CompleteMultipartUpload.html
"""

from collections.abc import Sequence
from contextlib import AbstractContextManager, closing, nullcontext
from dataclasses import dataclass, replace
from typing import NamedTuple

from app.core import checksums, limits
from app.core.checksums import encode
from app.core.errors import Conflict, Missing, PlaceTaken, S3Error
from app.core.model import Bucket, Checksum, Content, Encryption, Part, RefId, Upload, Version, VersionOrigin
from app.core.partitions import beside
from app.core.policy.action_keys import (
    NO_CREATION,
    NO_KEYS,
    ActionKeys,
    upload_keys,
    write_keys,
    write_precondition_keys,
)
from app.core.s3.conditions import completion_check, refuse_conflict
from app.core.s3.headers import WriteOptions
from app.core.s3.inheritance import COMPLETE
from app.core.s3.multipart import AssembledObject, DeclaredObject, RequestedPart, assemble, part_checksum_algorithm
from app.core.s3.object_lock import lock_at_commit
from app.core.s3.versions import least_seq, written_version_id
from app.core.s3.xml import parse_complete_document
from app.ports.metadata import Completion, PartCommit, VersionCheck
from app.runtime.tasks import take_turn
from app.services.auth.acls import find_durable
from app.services.auth.authorization import Authorizer
from app.services.context import ObjectRef, RequestContext, UploadBody
from app.services.events import write_tasks
from app.services.s3.active_uploads import ActiveUploads
from app.services.s3.commit_times import dated_at_commit
from app.services.s3.copy import ObjectCopier, source_keys
from app.services.s3.objects import (
    NewObjectBuilder,
    ObjectRead,
    PutResult,
    ReadSelection,
    exhausted_attempts_error,
    placing_write,
    removal_check,
    replacing_check,
    with_origin,
)
from app.services.storage.encryption import etag
from app.services.storage.writer import ObjectWriter

COMPLETE_ATTEMPTS_MAX = 4  # the parts are read again when one was replaced meanwhile


@dataclass(frozen=True, slots=True)
class UploadTarget:
    """The upload addressed: its object, and the upload id in the request, which is valid only as 32 hex digits."""

    object: ObjectRef
    upload_id: str


class StoredPart(NamedTuple):
    """A part, and its encryption, which is its upload's."""

    part: Part
    encryption: Encryption | None


class MultipartUploads:
    """Multipart uploads of all buckets. Raises S3Error; StoreError from the stores passes through.

    `active`: None in a process that makes only internal uploads, which never expire."""

    def __init__(
        self,
        writer: ObjectWriter,
        guard: Authorizer,
        new_objects: NewObjectBuilder,
        copier: ObjectCopier,
        active: ActiveUploads | None = None,
    ) -> None:
        self._store = writer.store
        self._writer = writer
        self._guard = guard
        self._new_objects = new_objects
        self._copier = copier
        self._sources = writer.sources
        self._active = active

    def create(
        self, call: RequestContext, target: ObjectRef, options: WriteOptions, algorithm: str, kind: str
    ) -> Upload:
        """Begin an upload; durable on return. `algorithm` and `kind`: of the object's checksum, "" for none."""
        keys = {**write_keys(options), **NO_CREATION}
        bucket = self._guard.authorize_write(call, target, keys).bucket
        new_object = self._new_objects.build(call, bucket, target.key, options, keys)
        upload = Upload(
            upload_id=beside(self._sources.new_id(), bucket.bucket_id),
            bucket_id=bucket.bucket_id,
            key=target.key,
            owner=new_object.owner,
            initiated_ms=call.now_ms,
            attributes=new_object.attributes,
            checksum_algorithm=algorithm,
            checksum_kind=kind,
            initiator=_initiator(call, new_object.owner),
        )
        try:
            self._store.upload_create(upload)
        except Missing:
            raise S3Error("NoSuchBucket", fields={"BucketName": target.bucket}) from None
        return upload

    def find(self, call: RequestContext, target: UploadTarget, action: str) -> Upload:
        """The upload, if the caller may perform `action` on its object. Raises NoSuchUpload, AccessDenied."""
        bucket = self._guard.authorize_object(call, target.object, action).bucket
        upload = self._stored(bucket, target)
        if upload is None:
            raise _no_such_upload(target)
        return upload

    def authorize_write(
        self, call: RequestContext, target: UploadTarget, keys: ActionKeys = NO_CREATION
    ) -> tuple[Bucket, Upload | None]:
        """The bucket, and the upload if it exists there. `keys`: those of a part or a completion, besides the
        attributes of the upload."""
        bucket = self._guard.bucket_get(target.object.bucket)
        upload = self._stored(bucket, target)
        if upload is not None:
            keys = {**upload_keys(upload, bucket), **keys}
        return self._guard.authorize_on(call, bucket, target.object, "s3:PutObject", keys).bucket, upload

    def keys_of(self, target: UploadTarget) -> ActionKeys:
        """The condition keys of the upload's attributes, none if it does not exist. Authorizes nothing."""
        bucket = self._guard.bucket_get(target.object.bucket)
        upload = self._stored(bucket, target)
        return NO_KEYS if upload is None else upload_keys(upload, bucket)

    def _stored(self, bucket: Bucket, target: UploadTarget) -> Upload | None:
        try:
            upload = self._store.upload_get(_upload_id(target))
        except (Missing, S3Error):  # a missing upload is reported only to authorized callers
            return None
        return upload if (upload.bucket_id, upload.key) == (bucket.bucket_id, target.object.key) else None

    def upload_part(
        self,
        call: RequestContext,
        target: UploadTarget,
        number: int,
        upload_body: UploadBody,
        keys: ActionKeys = NO_CREATION,
    ) -> StoredPart:
        """Store part `number` (1 to 10,000) and replace an earlier one of that number; durable on return.

        Raises EntityTooLarge, NoSuchUpload, QuotaExceeded, and what reading the body and checking its digests raise.
        """
        upload_body.refuse_too_large()
        bucket, upload = self.authorize_write(call, target, keys)
        if upload is None:
            raise _no_such_upload(target)
        with self._using(upload):
            return self._store_part(call, bucket, upload, number, upload_body)

    def _using(self, upload: Upload) -> AbstractContextManager[None]:
        return nullcontext() if self._active is None else self._active.using(upload)

    def _store_part(
        self, call: RequestContext, bucket: Bucket, upload: Upload, number: int, upload_body: UploadBody
    ) -> StoredPart:
        self._new_objects.quotas.check(call, bucket, upload_body.body.length or 0, 1)
        algorithm = part_checksum_algorithm(upload, upload_body.integrity.algorithm)
        object_algorithm = upload.checksum_algorithm or checksums.DEFAULT_ALGORITHM
        algorithms = checksums.needed_algorithms(upload_body.integrity) | {"MD5", object_algorithm}
        sealed = self._new_objects.sealing.for_part(call, upload)
        data_key = None if sealed is None else sealed.data_key
        storage_options = self._new_objects.profiles.options_for(bucket, upload.attributes.storage_class)
        with self._writer.write(call, upload_body.body, algorithms, storage_options, data_key) as pending:
            checksums.verify_digests(upload_body.integrity, pending.digests, upload_body.trailers())
            part = Part(
                upload.upload_id,
                number,
                pending.ref_id,
                pending.size,
                etag(sealed, pending.digests["MD5"]),
                max(call.now_ms, self._sources.date().now_ms),  # expiry counts from the end of a slow part
                Checksum.of(algorithm, pending.digests[algorithm]) if algorithm else None,
                crc64nvme="" if upload.checksum_algorithm else encode(pending.digests[checksums.DEFAULT_ALGORITHM]),
            )

            self._new_objects.quotas.reserve(call, bucket, part.size, 0)

            def publish(content: Content, uploaded: frozenset[bytes], pinned: bool) -> None:
                self._store.part_commit(PartCommit(part, content, uploaded, pinned))

            try:
                pending.commit(publish)
            except Missing:
                raise S3Error("NoSuchUpload", fields={"UploadId": upload.upload_id.hex()}) from None
        return StoredPart(part, upload.attributes.encryption)

    def copy_part(
        self, call: RequestContext, target: UploadTarget, number: int, source: ObjectRef, selection: ReadSelection
    ) -> tuple[StoredPart, ObjectRead]:
        """Store a range of an object's bytes as part `number`; durable on return. Returns the part and what was read.
        Raises as `upload_part` and ObjectCopier.read_source."""
        keys = {**NO_CREATION, **source_keys(source)}
        if self.authorize_write(call, target, keys)[1] is None:
            raise _no_such_upload(target)
        read = self._copier.read_source(call, source, selection)
        try:
            with closing(self._copier.source_body(call, read)) as body:
                part = self.upload_part(call, target, number, UploadBody(body, checksums.NOTHING_DECLARED), keys)
        except Missing:
            now = self._copier.read_source(call, source, selection).version
            raise exhausted_attempts_error((read.version, now), "copied") from None
        return part, read

    def parse_requested_parts(self, document: bytes) -> list[RequestedPart]:
        """The parts listed in a CompleteMultipartUpload document. Long documents are parsed in another thread, so
        that the worker serves other requests meanwhile. Raises MalformedXML."""
        if len(document) <= limits.XML_INLINE_BYTES_MAX:
            return parse_complete_document(document)
        return self._writer.offload.call(parse_complete_document, document)

    def complete(
        self,
        call: RequestContext,
        target: UploadTarget,
        requested: Sequence[RequestedPart],
        declared: DeclaredObject | None = None,
        check: VersionCheck | None = None,
        origin: VersionOrigin | None = None,
    ) -> PutResult:
        """Make an object of the requested parts; it is durable and visible on return, and the upload no longer
        exists. With an `origin` it goes to its place among the versions of its key, without `check`; raises PlaceTaken.

        Repeating a completion with the same parts returns the version made by the first. Raises NoSuchUpload,
        InvalidPart, InvalidPartOrder, EntityTooSmall, BadDigest and what `check` raises; with a `check`, also
        ConditionalRequestConflict when the key was written or deleted since the upload began.
        """
        bucket, upload = self.authorize_write(call, target, write_precondition_keys(check))
        if upload is None:
            return self._confirm_completed(bucket, target, requested)
        with self._using(upload):
            self._new_objects.sealing.check_completion(call, upload)
            for _ in range(COMPLETE_ATTEMPTS_MAX):
                stored = self._stored_parts(upload.upload_id)
                if len(requested) <= limits.COMMIT_PARTS_INLINE_MAX:
                    assembly = assemble(upload, requested, stored, declared)
                else:
                    assembly = self._writer.offload.call(assemble, upload, requested, stored, declared)
                try:
                    return self._publish(call, bucket, upload, assembly, check, origin)
                except PlaceTaken:
                    raise
                except Conflict:
                    continue  # a part was replaced between reading and completing
                except Missing:
                    return self._confirm_completed(bucket, target, requested)
        raise S3Error("OperationAborted", reason="parts kept changing while the upload was being completed")

    def _publish(
        self,
        call: RequestContext,
        bucket: Bucket,
        upload: Upload,
        assembly: AssembledObject,
        check: VersionCheck | None,
        origin: VersionOrigin | None,
    ) -> PutResult:
        lock = upload.attributes.lock
        if origin is None:
            lock = lock_at_commit(lock, upload.initiated_ms, call.date)
        version_id = self._sources.new_id()
        version = Version(
            bucket_id=upload.bucket_id,
            key=upload.key,
            version_id=version_id,
            seq=least_seq(bucket, call.now_ms, version_id),
            ref_id=upload.upload_id,
            size=assembly.size,
            etag=assembly.etag,
            modified_ms=call.now_ms,
            owner=upload.owner,
            attributes=replace(upload.attributes, lock=lock),
            checksum=assembly.checksum,
            part_count=len(assembly.parts),
        )
        if origin is None:
            call, version = dated_at_commit(self._writer, call, bucket, version)
        self._new_objects.quotas.reserve(call, bucket, 0, 1)  # its bytes were counted with its parts
        announce = write_tasks(call, bucket, COMPLETE if origin is None else placing_write(version))
        conflict = None
        if check is not None:
            check, conflict = completion_check(check, upload.initiated_ms), refuse_conflict
        completion = Completion(version, assembly.parts, check, replacing_check(call, bucket), announce, conflict)
        if origin is not None:
            placed = with_origin(version, origin)
            completion = Completion(placed, assembly.parts, None, removal_check(call), announce, placed=True)
        with call.stages.timed("commit"):
            stored = self._store.complete_upload(completion)
        return PutResult(stored, written_version_id(stored))

    def _confirm_completed(self, bucket: Bucket, target: UploadTarget, requested: Sequence[RequestedPart]) -> PutResult:
        return find_durable(self._store, bucket, lambda: self._find_completed(bucket, target, requested))

    def _find_completed(self, bucket: Bucket, target: UploadTarget, requested: Sequence[RequestedPart]) -> PutResult:
        """The version made by an earlier completion of this upload with the same parts. Raises NoSuchUpload.

        Only the newest LIST_KEYS_MAX versions of the key are searched: clients repeat a completion soon after it.
        """
        upload_id, key = _upload_id(target), target.object.key
        stop = key + b"\x00"
        versions = self._store.versions_scan(bucket.bucket_id, key, None, stop, limits.LIST_KEYS_MAX)
        version = next((each for each in versions if each.part_count and each.ref_id == upload_id), None)
        if version is None:
            raise _no_such_upload(target)
        stored = self._stored_parts(version.ref_id)
        if [(part.number, part.etag) for part in requested] != [(part.number, part.etag) for part in stored.values()]:
            raise _no_such_upload(target)
        return PutResult(version, written_version_id(version))

    def _stored_parts(self, upload_id: RefId) -> dict[int, Part]:
        """Every part by number, in order: at most PART_NUMBER_MAX, read in pages. Other requests are served between
        pages."""
        parts: dict[int, Part] = {}
        after = 0
        while page := self._store.parts_scan(upload_id, after, limits.LIST_KEYS_MAX):
            parts.update((part.number, part) for part in page)
            after = page[-1].number
            if len(page) == limits.LIST_KEYS_MAX:
                take_turn(limits.LIST_KEYS_MAX)
        return parts

    def abort(self, call: RequestContext, target: UploadTarget) -> None:
        """Delete the upload and its parts; durable on return. Raises NoSuchUpload, also for a completed upload."""
        upload = self.find(call, target, "s3:AbortMultipartUpload")
        if " arn:aws:zapfs:::jobs/" in upload.initiator:  # at a follower, it brings an object of the primary
            self._guard.directory.state().site.require_writable()
        try:
            self._store.upload_abort(upload.upload_id)
        except Missing:
            raise _no_such_upload(target) from None

    def list_parts(
        self, call: RequestContext, target: UploadTarget, after: int, limit: int
    ) -> tuple[Upload, list[Part]]:
        """The upload, and up to `limit` of its parts with numbers above `after`."""
        upload = self.find(call, target, "s3:ListMultipartUploadParts")
        take_turn(limit)
        return upload, self._store.parts_scan(upload.upload_id, after, limit)


def _upload_id(target: UploadTarget) -> RefId:
    text = target.upload_id
    if len(text) != 32 or not all(digit in "0123456789abcdef" for digit in text):
        raise _no_such_upload(target)
    return bytes.fromhex(text)


def _initiator(call: RequestContext, owner: str) -> str:
    """Who began the upload, as stored: canonical id and ARN, or "" for the root user of the object's owner."""
    caller = call.caller
    if caller.canonical_id == owner and caller.principal is None:
        return ""
    return f"{caller.canonical_id} {caller.identity.arn}"


def _no_such_upload(target: UploadTarget) -> S3Error:
    return S3Error("NoSuchUpload", fields={"UploadId": target.upload_id})
