"""Objects made from stored bytes: copies, renames and appends.

A chunk may belong to several objects. A copy or rename therefore commits the same chunks under a new content; bytes
are read only to compute a missing digest, to decrypt or encrypt them, to store them under another redundancy
profile, or to verify them before they replace another object.
"""

from collections.abc import Iterator, Mapping
from contextlib import closing, contextmanager
from dataclasses import dataclass, replace
from functools import partial
from hashlib import blake2b
from typing import Final, NamedTuple

from app.core import checksums, limits
from app.core.checksums import DEFAULT_ALGORITHM as DEFAULT_CHECKSUM
from app.core.checksums import DeclaredChecksums
from app.core.errors import Conflict, Missing, Outdated, S3Error
from app.core.model import (
    NO_LOCK,
    NULL_VERSION,
    Attributes,
    BodyPiece,
    Bucket,
    Checksum,
    Content,
    FileSpan,
    Part,
    Version,
    Versioning,
)
from app.core.policy.action_keys import (
    CREATION,
    ActionKeys,
    copy_source_keys,
    kept_keys,
    precondition_keys,
    version_keys,
    write_precondition_keys,
)
from app.core.s3.acl import BUCKET_OWNER_ENFORCED, ownership_of
from app.core.s3.encryption import ENCRYPTION_CONFIG as ENCRYPTION
from app.core.s3.encryption import SSE_S3
from app.core.s3.headers import NO_WRITE_OPTIONS, RENAME_CLIENT_HEADER, WriteOptions
from app.core.s3.inheritance import APPEND, COPY, RENAME, inherit
from app.core.s3.object_lock import settable_lock
from app.core.s3.versions import least_seq, written_version_id
from app.core.snapshot_rules import ALIAS_SUFFIX
from app.ports.metadata import Append, MetadataStore, VersionCheck
from app.services.auth.authorization import Authorization, Authorizer, RequestedAction
from app.services.context import ALLOWED_AS_OWNER, ObjectRef, RequestContext, RequestTrace, UploadBody
from app.services.events import write_tasks
from app.services.s3.commit_times import dated_at_commit
from app.services.s3.objects import (
    NewObjectBuilder,
    ObjectRead,
    Objects,
    Publication,
    PutResult,
    ReadSelection,
    exhausted_attempts_error,
    put_keys,
    removal_check,
)
from app.services.storage.byte_streams import ByteStream
from app.services.storage.encryption import ObjectEncryption, OpenedEncryption, etag
from app.services.storage.reader import ObjectReader
from app.services.storage.storage_classes import SINGLE_MACHINE_OPTIONS, ContentOptions
from app.services.storage.writer import ObjectWriter, PendingContent

COPY_ATTEMPTS_MAX = 4  # a copy starts again when its source is replaced and its chunks released
REDIRECT = "x-amz-website-redirect-location"


class SpanBody:
    """A request body made of an object's bytes, to be written as new content."""

    def __init__(self, pieces: ByteStream, length: int) -> None:
        self.length = length
        self._source = pieces
        self._pieces: Iterator[BodyPiece] = iter(pieces)
        self._rest = memoryview(b"")

    def receive(self, view: memoryview) -> int:
        done = 0
        while done < len(view):
            if not len(self._rest):
                piece = next(self._pieces, None)
                if piece is None:
                    break
                if isinstance(piece, FileSpan):
                    raise TypeError("SpanBody needs bytes: read the object with spans=False")
                self._rest = memoryview(piece)
            step = min(len(view) - done, len(self._rest))
            view[done : done + step] = self._rest[:step]
            self._rest = self._rest[step:]
            done += step
        return done

    def close(self) -> None:
        self._source.close()


@dataclass(frozen=True, slots=True)
class CopyRequest:
    """A CopyObject request. `wanted`: options of the copy; its headers and metadata apply only with
    `replaces_metadata`, its tags only with `replaces_tags`, otherwise the source's are kept. `names_directive`:
    the request states its metadata directive. `check`: the precondition on the destination. `algorithm`: of the copy's
    checksum, "" for the source's."""

    source: ObjectRef
    selection: ReadSelection
    target: ObjectRef
    wanted: WriteOptions = NO_WRITE_OPTIONS
    replaces_metadata: bool = False
    replaces_tags: bool = False
    names_directive: bool = False
    check: VersionCheck | None = None
    algorithm: str = ""


class CopyResult(NamedTuple):
    """The result of CopyObject.

    `response_version_id`: the copy's version id in the response, `source_version_id`: the source's; "" where S3
    sends none.
    """

    version: Version
    response_version_id: str
    source_version_id: str


class CopyPlan(NamedTuple):
    """A copy about to be written. `version`: complete except for its content, ETag and checksum. `algorithm`: of its
    checksum. `sealed`: its encryption, None for plaintext. `check`: the precondition on the destination."""

    version: Version
    algorithm: str
    sealed: OpenedEncryption | None = None
    check: VersionCheck | None = None
    storage_options: ContentOptions = SINGLE_MACHINE_OPTIONS


class ObjectCopier:
    """CopyObject, and the source of UploadPartCopy."""

    def __init__(
        self,
        objects: Objects,
        writer: ObjectWriter,
        reader: ObjectReader,
        guard: Authorizer,
        new_objects: NewObjectBuilder,
    ) -> None:
        self._objects = objects
        self._writer = writer
        self._reader = reader
        self._guard = guard
        self._new_objects = new_objects

    def copy(self, call: RequestContext, request: CopyRequest) -> CopyResult:
        """Copy the source to the target, as an object without parts; durable and visible on return.

        Raises NoSuchKey, InvalidRequest (a copy onto itself without a change, of a delete marker, or of more than 5
        GiB), AccessDenied, QuotaExceeded, SlowDown and what the preconditions raise.
        """
        target = request.target
        authorization = self._authorize_target(call, request)
        bucket = authorization.bucket
        if authorization.judge is not None:
            self._objects.precheck(authorization, target.key, None)
        tried: list[Version] = []
        for _ in range(COPY_ATTEMPTS_MAX):
            read = self.read_source(call, request.source, request.selection)
            copy = self._plan_copy(call, bucket, request, read.version)
            _refuse_no_change(request, bucket, read.version, copy)
            self._new_objects.quotas.check(call, bucket, read.version.size, 1)
            try:
                source = read.version.attributes
                if copy.sealed is None and source.encryption is None and source.is_here:
                    stored = self.copy_by_reference(call, bucket, read.version, copy)
                else:
                    stored = self.copy_by_reading(call, bucket, read.version, copy)
            except (Conflict, Missing):
                tried.append(read.version)
                continue  # the source was replaced and released meanwhile
            return CopyResult(stored.version, stored.response_version_id, read.response_version_id)
        raise exhausted_attempts_error(tried, "copied")

    def _authorize_target(self, call: RequestContext, request: CopyRequest) -> Authorization:
        """A policy may require tags that the copy inherits, so a denial is final only if it also applies with them."""
        try:
            return self._guard.authorize_write(call, request.target, _copy_keys(request, Attributes()))
        except S3Error as denied:
            if denied.code != "AccessDenied" or request.replaces_tags:
                raise
            reading = call._replace(stages=RequestTrace())
            try:
                source = self.read_source(reading, request.source, request.selection).version
                self._require_tags(reading, request.source, source)
            except S3Error:
                raise denied from None
        return self._guard.authorize_write(call, request.target, _copy_keys(request, source.attributes))

    def read_source(self, call: RequestContext, source: ObjectRef, selection: ReadSelection) -> ObjectRead:
        """The source's version and selected range, if the caller may read it. The version id "null" is in the
        response only when the request named the version. Raises NoSuchKey, NoSuchVersion, InvalidRequest,
        AccessDenied."""
        selection = selection._replace(keys={**selection.keys, **source_keys(source)})
        try:
            read = self._objects.head(call, source, selection, copy_source=True)
        except S3Error as error:
            if error.code != "MethodNotAllowed":
                raise
            text = "The source of a copy request may not specifically refer to a delete marker by version id."
            raise S3Error("InvalidRequest", text) from None
        finally:
            seen = call.stages.bucket  # still the target if the source's bucket does not exist
            if seen is not None and (seen.name == source.bucket or call.stages.snapshot is not None):
                call.stages.copy_source = seen, source
        if read.length > limits.PUT_BYTES_MAX:
            text = "The specified copy source is larger than the maximum allowable size for a copy source: "
            raise S3Error("InvalidRequest", f"{text}{limits.PUT_BYTES_MAX}. Copy it in ranges with UploadPartCopy.")
        return (
            read if source.version is not None else read._replace(response_version_id=written_version_id(read.version))
        )

    def _plan_copy(self, call: RequestContext, bucket: Bucket, request: CopyRequest, source: Version) -> CopyPlan:
        """The copy's version and options. Its encryption does not depend on the source's."""
        attributes = _attributes(request, source.attributes)
        if attributes.tags and not request.replaces_tags:
            self._require_tags(call, request.source, source)
        keys = _copy_keys(request, source.attributes)
        if not request.replaces_tags:
            self._guard.require_write(call, bucket, request.target.key, keys)
        options = request.wanted._replace(attributes=attributes)
        new_object = self._new_objects.build(call, bucket, request.target.key, options, keys)
        version_id = self._writer.sources.new_id()
        version = source._replace(
            bucket_id=bucket.bucket_id,
            key=request.target.key,
            version_id=version_id,
            seq=least_seq(bucket, call.now_ms, version_id),
            part_count=0,
            modified_ms=call.now_ms,
            owner=new_object.owner,
            attributes=new_object.attributes,
        )
        source_algorithm = DEFAULT_CHECKSUM if source.checksum is None else source.checksum.algorithm
        return CopyPlan(
            version, request.algorithm or source_algorithm, new_object.sealed, request.check, new_object.storage_options
        )

    def _require_tags(self, call: RequestContext, source: ObjectRef, version: Version) -> None:
        """Copying tags requires permission to read them.
        https://docs.aws.amazon.com/AmazonS3/latest/API/API_CopyObject.html"""
        action = "s3:GetObjectTagging" if source.version is None else "s3:GetObjectVersionTagging"
        keys = {**CREATION, **source_keys(source), **version_keys(source.version)}
        if source.bucket.endswith(ALIAS_SUFFIX):
            self._guard.authorize(call, source.bucket, action, source.key, keys=keys).check_object(version)
            return
        self._guard.require_permission(call, self._guard.bucket_get(source.bucket), action, source.key, version, keys)

    def copy_by_reference(self, call: RequestContext, bucket: Bucket, source: Version, copy: CopyPlan) -> PutResult:
        """Commit the source's chunks as the copy's content, or copy by reading if the copy has another redundancy
        profile or partition. Raises Conflict or Missing when the chunks were released meanwhile."""
        contents = list(self._reader.contents(source))
        if not copy.storage_options.is_satisfied_by(source, contents):
            return self.copy_by_reading(call, bucket, source, copy)
        self._writer.require_space()
        self._reader.verify_replacement(source, contents, bucket, copy.version.key, copy.check)
        version = self._with_etag_and_checksum(source, copy)
        with self._writer.reuse_chunks(call, source, source.size, contents, copy.storage_options) as pending:
            version = version._replace(ref_id=pending.ref_id)
            return self._objects.commit(call, bucket, pending, version, Publication(COPY, copy.check))

    def _with_etag_and_checksum(self, source: Version, copy: CopyPlan) -> Version:
        """The copy with its ETag and checksum. The source's are kept where they are digests of all its bytes;
        otherwise the bytes are read once to compute them. The ETag of a multipart or appended object is no MD5 of its
        bytes, and a COMPOSITE checksum is a digest of checksums."""
        version, unknown = copy.version, set()
        if "-" in source.etag:
            unknown.add("MD5")
        known = source.checksum
        if known is None or (known.algorithm, known.kind) != (copy.algorithm, "FULL_OBJECT"):
            unknown.add(copy.algorithm)
        if not unknown:
            return version
        with closing(self._reader.read(source, None, 0, source.size, spans=False)) as pieces:
            digests = self._writer.digests(pieces, unknown)
        if "MD5" in digests:
            version = version._replace(etag=digests["MD5"].hex())
        if copy.algorithm in digests:
            version = version._replace(checksum=Checksum.of(copy.algorithm, digests[copy.algorithm]))
        return version

    def copy_by_reading(self, call: RequestContext, bucket: Bucket, source: Version, copy: CopyPlan) -> PutResult:
        """Read the source's bytes, decrypted, and write them as new content, encrypted if the copy is. Raises as
        `copy_by_reference`."""
        read = ObjectRead(source, 0, source.size, partial=False)
        data_key = None if copy.sealed is None else copy.sealed.data_key
        with (
            closing(self.source_body(call, read)) as body,
            self._writer.write(call, body, {"MD5", copy.algorithm}, copy.storage_options, data_key) as pending,
        ):
            version = copy.version._replace(
                ref_id=pending.ref_id,
                etag=etag(copy.sealed, pending.digests["MD5"]),
                checksum=Checksum.of(copy.algorithm, pending.digests[copy.algorithm]),
            )
            return self._objects.commit(call, bucket, pending, version, Publication(COPY, copy.check))

    def source_body(self, call: RequestContext, read: ObjectRead) -> SpanBody:
        """The selected bytes as a body to be written as new content. The caller closes it."""
        version, start, length = read.version, read.start, read.length
        data_key = self._new_objects.sealing.open_data_key(call, version, copy_source=True)
        if data_key is None:
            return SpanBody(self._reader.read(version, None, start, length, spans=False), length)
        return SpanBody(self._reader.read_encrypted(version, None, start, length, data_key), length)


def source_keys(source: ObjectRef) -> ActionKeys:
    """The condition keys that name the source of a copy."""
    return copy_source_keys(source.bucket, source.key, source.version)


def _copy_keys(request: CopyRequest, source: Attributes) -> ActionKeys:
    """The condition keys of writing the copy of an object with these attributes."""
    options = request.wanted._replace(attributes=_attributes(request, source))
    keys = {**put_keys(options, request.check), **source_keys(request.source)}
    if request.names_directive or request.replaces_metadata:
        keys["s3:x-amz-metadata-directive"] = ("REPLACE" if request.replaces_metadata else "COPY",)
    return keys


def _attributes(request: CopyRequest, source: Attributes) -> Attributes:
    """The copy's attributes, by its directives. The source's redirect is never kept.

    https://docs.aws.amazon.com/AmazonS3/latest/API/API_CopyObject.html
    """
    requested = request.wanted.attributes
    headers = {name: value for name, value in source.headers.items() if name not in (REDIRECT, RENAME_CLIENT_HEADER)}
    if REDIRECT in requested.headers:
        headers[REDIRECT] = requested.headers[REDIRECT]
    directives = {
        "headers": request.replaces_metadata,
        "metadata": request.replaces_metadata,
        "tags": request.replaces_tags,
    }
    replaced = [name for name, is_replaced in directives.items() if is_replaced]
    return inherit(COPY, replace(source, headers=headers), requested, replaced)


def _refuse_no_change(request: CopyRequest, bucket: Bucket, source: Version, copy: CopyPlan) -> None:
    """Raises InvalidRequest for a copy of the current version onto itself that requests no change.

    As on AWS, naming an attribute is a change even if its value stays the same; tags, ACLs and checksums are no
    change. A default encryption configured on the bucket counts as requested.
    """
    same = (request.source.bucket, request.source.key) == (request.target.bucket, request.target.key)
    if not same or request.source.version is not None or request.replaces_metadata or request.wanted.names_class:
        return
    if REDIRECT in request.wanted.attributes.headers or request.wanted.encryption is not None:
        return
    if ENCRYPTION in bucket.configs or _is_encryption_changed(source, copy):
        return
    raise S3Error(
        "InvalidRequest",
        "This copy request is illegal because it is trying to copy an object to itself without changing the object's "
        "metadata, storage class, website redirect location or encryption attributes.",
    )


def _is_encryption_changed(source: Version, copy: CopyPlan) -> bool:
    """Whether the copy's encryption differs. A source with SSE-KMS or SSE-C always counts as changed. A copy that
    does not name an encryption leaves SSE-S3 in place."""
    before, after = source.attributes.encryption, copy.version.attributes.encryption
    if before is not None and before.scheme != SSE_S3:
        return True
    return before is None and after is not None


# RenameObject: gives an object another key of its bucket, in one transaction.


RENAME_ATTEMPTS_MAX: Final = 16  # a rename starts again when its source is replaced or appended to


class RenameRequest(NamedTuple):
    """The parameters of RenameObject.

    `target`: the new key. `source_key`: the present key. `check` and `source_check`: preconditions on the current
    versions of the two keys. `token`: the client's idempotency token, "" for none.
    """

    target: ObjectRef
    source_key: bytes
    check: VersionCheck | None = None
    source_check: VersionCheck | None = None
    token: str = ""


class ObjectRenamer:
    """Renames objects. Raises S3Error; StoreError from the store passes through."""

    def __init__(
        self, objects: Objects, writer: ObjectWriter, reader: ObjectReader, guard: Authorizer, sealing: ObjectEncryption
    ) -> None:
        self._sealing = sealing
        self._objects = objects
        self._writer = writer
        self._reader = reader
        self._guard = guard

    def rename(self, call: RequestContext, request: RenameRequest) -> PutResult:
        """Rename an object; durable and visible on return. Raises NoSuchKey, InvalidRequest (onto itself),
        AccessDenied (also for a locked object), IdempotencyParameterMismatch, SlowDown and what the preconditions
        raise."""
        target, source_key = request.target, request.source_key
        source_authorization = self._guard.authorize_object(
            call, target._replace(key=source_key), "s3:DeleteObject", precondition_keys(request.source_check)
        )
        if source_key == target.key:
            raise S3Error("InvalidRequest", "The source and the destination of a rename are the same object.")
        bucket = source_authorization.bucket
        if earlier := self._objects.find_durable(bucket, lambda: self._find_earlier_result(call, bucket, request)):
            return earlier
        tried: list[Version] = []
        for _ in range(RENAME_ATTEMPTS_MAX):
            source = self._source(call, request)
            source_authorization.check_object(source)
            authorization = self._authorize_result(call, bucket, request, source)
            try:
                return self._rename_once(call, authorization, source, request)
            except (Conflict, Missing):
                tried.append(source)
                continue  # the source was replaced meanwhile
        raise exhausted_attempts_error(tried, "renamed")

    def _authorize_result(
        self, call: RequestContext, bucket: Bucket, request: RenameRequest, version: Version
    ) -> Authorization:
        """Authorize the PUT that would give the new key the attributes of `version`. s3:RenameObject needs no Allow,
        but must not be denied on either key."""
        target = request.target
        keys = {**kept_keys(version, bucket), **write_precondition_keys(request.check)}
        authorization = self._guard.authorize_write(call, target, keys)
        if version.attributes.tags:
            self._guard.require_permission(call, authorization.bucket, "s3:PutObjectTagging", target.key, keys=keys)
        for key in (request.source_key, target.key):
            self._guard.refuse_denied(call, RequestedAction(authorization.bucket, "s3:RenameObject", key, keys=keys))
        return authorization

    def _source(self, call: RequestContext, request: RenameRequest) -> Version:
        source = request.target._replace(key=request.source_key)
        version = self._objects.head(call, source, ReadSelection(keys=precondition_keys(request.source_check))).version
        if request.source_check is not None:
            request.source_check(version)
        return version

    def _rename_once(
        self, call: RequestContext, authorization: Authorization, source: Version, request: RenameRequest
    ) -> PutResult:
        if authorization.judge is not None or request.check is not None:
            self._objects.precheck(authorization, request.target.key, request.check)
        sealed = self._sealing.for_renamed_object(source, authorization.bucket, request.target.key)
        with self._content(call, source, sealed, authorization.bucket, request.target.key) as pending:
            new = Attributes(
                lock=settable_lock(authorization.bucket, NO_LOCK, call.date),
                encryption=None if sealed is None else sealed.encryption,
                tier=self._objects.tier(source.attributes.storage_class),
            )
            attributes = inherit(RENAME, replace(source.attributes, headers=_headers(source, request)), new)
            version_id = self._writer.sources.new_id()
            version = source._replace(
                key=request.target.key,
                version_id=version_id,
                seq=least_seq(authorization.bucket, call.now_ms, version_id),
                ref_id=pending.ref_id,
                part_count=0,
                modified_ms=call.now_ms,
                attributes=attributes,
            )
            moved_from = (source.key, _check_source_unchanged(call, source, request.source_check))
            how = Publication(RENAME, request.check, moved_from)
            return self._objects.commit(call, authorization.bucket, pending, version, how)

    @contextmanager
    def _content(
        self, call: RequestContext, source: Version, sealed: OpenedEncryption | None, bucket: Bucket, key: bytes
    ) -> Iterator[PendingContent]:
        """The source's chunks under their present profiles; or its bytes, if a tier has them; or its bytes encrypted
        again, as a data key is bound to one object key, and encrypted frames to one content."""
        data_key = self._sealing.open_data_key(call, source)
        storage_options = self._objects.storage_options(bucket, source.attributes.storage_class)
        if data_key is None and source.attributes.is_here:
            contents = list(self._reader.contents(source))
            self._reader.verify_replacement(source, contents, bucket, key, None)
            with self._writer.reuse_chunks(call, source, source.size, contents, storage_options) as pending:
                yield pending
            return
        if data_key is None:
            pieces = self._reader.read(source, None, 0, source.size, spans=False)
        else:
            pieces = self._reader.read_encrypted(source, None, 0, source.size, data_key)
        new_key = None if sealed is None else sealed.data_key
        with (
            closing(SpanBody(pieces, source.size)) as body,
            self._writer.write(call, body, (), storage_options, new_key) as pending,
        ):
            yield pending

    def _find_earlier_result(self, call: RequestContext, bucket: Bucket, request: RenameRequest) -> PutResult | None:
        """The result of an earlier rename with the same token, None for none. It is looked up before the source,
        because another object may have been written to the source key since."""
        current = self._objects.current_or_none(bucket, request.target.key) if request.token else None
        if current is None:
            return None
        token, _, source = current.attributes.headers.get(RENAME_CLIENT_HEADER, "").partition(" ")
        if token != request.token:
            return None
        self._authorize_result(call, bucket, request, current).check_object(current)
        if source != _source_name(request.source_key):
            raise S3Error("IdempotencyParameterMismatch")
        return PutResult(current, "")


def _headers(source: Version, request: RenameRequest) -> dict[str, str]:
    kept = {name: value for name, value in source.attributes.headers.items() if name != RENAME_CLIENT_HEADER}
    if request.token:
        kept[RENAME_CLIENT_HEADER] = f"{request.token} {_source_name(request.source_key)}"
    return kept


def _source_name(key: bytes) -> str:
    return blake2b(key, digest_size=16).hexdigest()


def _check_source_unchanged(call: RequestContext, source: Version, source_check: VersionCheck | None) -> VersionCheck:
    """A check that the source is still the version whose chunks are reused, may be removed, and meets its
    precondition.

    The whole version is compared: an append or new tags change neither its sequence number nor its content's id.
    """
    unlocked = removal_check(call)

    def check(current: Version | None) -> None:
        if current is None or current != source:
            raise Outdated("the source was replaced or changed")
        if source_check is not None:
            source_check(current)
        unlocked(current)

    return check


# Appends: PutObject with x-amz-write-offset-bytes. Only the new bytes are written.


_ENCRYPTED = "Encrypted objects cannot be appended to."
_NO_VERSIONING = "Objects can only be appended to in a bucket that never had versioning."


class ObjectAppender:
    """Appends to objects. Raises S3Error; StoreError from the stores passes through."""

    def __init__(
        self,
        store: MetadataStore,
        writer: ObjectWriter,
        objects: Objects,
        guard: Authorizer,
        new_objects: NewObjectBuilder,
    ) -> None:
        self._store = store
        self._writer = writer
        self._objects = objects
        self._guard = guard
        self._new_objects = new_objects

    def append(
        self,
        call: RequestContext,
        target: ObjectRef,
        options: WriteOptions,
        upload_body: UploadBody,
        offset: int,
        check: VersionCheck | None = None,
    ) -> Version:
        """Add a body at `offset`, which must be the object's size in bytes; 0 creates an absent object. Returns the
        new state of the version; durable and visible on return.

        `options` apply only to a new object. Raises InvalidWriteOffset, InvalidRequest (versioning or encryption),
        TooManyParts, EntityTooLarge and what a put raises.
        """
        authorization = self.authorize(call, target, options, offset, check)
        bucket = authorization.bucket
        if bucket.versioning is not Versioning.OFF:
            raise S3Error("InvalidRequest", _NO_VERSIONING)
        options = options._replace(attributes=replace(options.attributes, tags={})) if offset else options
        new_object = self._new_objects.build(call, bucket, target.key, options, put_keys(options, check))
        required_owner = "" if ownership_of(bucket) == BUCKET_OWNER_ENFORCED else new_object.owner
        rules = _AppendRules(call, offset, check, required_owner)
        current = self._objects.precheck(authorization, target.key, rules.check_allowed)
        rules = rules._replace(tags=self._authorize_kept(call, bucket, current, options, check))
        upload_body.refuse_too_large(offset)
        if new_object.sealed is not None:
            raise S3Error("InvalidRequest", _ENCRYPTED)
        self._new_objects.quotas.check(call, bucket, upload_body.body.length or 0, int(offset == 0))
        algorithm = _append_checksum_algorithm(current, upload_body.integrity)
        algorithms = checksums.needed_algorithms_of_object(upload_body.integrity) | {algorithm}
        with self._writer.write(call, upload_body.body, algorithms, new_object.storage_options) as pending:
            checksums.verify_digests(upload_body.integrity, pending.digests, upload_body.trailers())
            checksum = Checksum.of(algorithm, pending.digests[algorithm])
            first = Version(
                bucket_id=bucket.bucket_id,
                key=target.key,
                version_id=NULL_VERSION,
                seq=0,
                ref_id=pending.ref_id,
                size=pending.size,
                etag=pending.digests["MD5"].hex(),
                modified_ms=call.now_ms,
                owner=new_object.owner,
                attributes=new_object.attributes,
                checksum=checksum,
            )
            return self._commit(call, bucket, pending, first, rules)

    def authorize(
        self, call: RequestContext, target: ObjectRef, options: WriteOptions, offset: int, check: VersionCheck | None
    ) -> Authorization:
        """At offset 0 the append may create the object, with `options`. At any other, the object keeps its
        attributes."""
        if not offset:
            return self._guard.authorize_write(call, target, put_keys(options, check))
        bucket = self._guard.bucket_get(target.bucket)
        keys = _append_keys(bucket, self._objects.current_or_none(bucket, target.key), check)
        return self._guard.authorize_on(call, bucket, target, "s3:PutObject", keys)

    def _authorize_kept(
        self,
        call: RequestContext,
        bucket: Bucket,
        current: Version | None,
        options: WriteOptions,
        check: VersionCheck | None,
    ) -> Mapping[str, str] | None:
        """Authorize the write with the attributes of the existing object. Returns `_AppendRules.tags`."""
        if current is not None:
            keys = _append_keys(bucket, current, check)
            self._guard.require_permission(call, bucket, "s3:PutObject", current.key, keys=keys)
        return None if call.stages.decision is ALLOWED_AS_OWNER else (current or options).attributes.tags

    def _commit(
        self,
        call: RequestContext,
        bucket: Bucket,
        pending: PendingContent,
        added: Version,
        rules: "_AppendRules",
    ) -> Version:
        self._new_objects.quotas.reserve(call, bucket, added.size, int(rules.offset == 0))
        dated, added = dated_at_commit(self._writer, call, bucket, added)
        announce = write_tasks(*self._objects.for_events(dated, bucket, call.now_ms), APPEND)
        part = Part(added.ref_id, 1, added.ref_id, added.size, added.etag, added.modified_ms, added.checksum)
        key, grow = added.key, partial(rules.appended_version, added=added)

        def publish(content: Content, uploaded: frozenset[bytes], pinned: bool) -> Version:
            return self._store.append(Append(bucket.bucket_id, key, part, content, grow, uploaded, pinned, announce))

        try:
            return pending.commit(publish)
        except Missing:
            raise S3Error("NoSuchBucket", fields={"BucketName": bucket.name}) from None


def _append_keys(bucket: Bucket, current: Version | None, check: VersionCheck | None) -> ActionKeys:
    kept = {} if current is None else kept_keys(current, bucket)
    return {**kept, **write_precondition_keys(check)}


class _AppendRules(NamedTuple):
    """Whether a body may be appended to an object, and the version that results.

    `owner`: canonical id of the only owner whose objects may be appended to, "" where the bucket owner owns every
    object. Otherwise bytes added to another account's object would appear to be that account's. `tags`: those with
    which the append was authorized, None if no policy applies.
    """

    call: RequestContext
    offset: int
    check: VersionCheck | None
    owner: str
    tags: Mapping[str, str] | None = None

    def check_allowed(self, current: Version | None) -> None:
        """Raises S3Error unless `current`, the version that the transaction finds, may be appended to."""
        if current is not None and self.owner and current.owner != self.owner:
            raise S3Error("AccessDenied", reason="the object belongs to another account")
        if self.check is not None:
            self.check(current)
        size = 0 if current is None else current.size
        if self.offset != size:
            raise S3Error("InvalidWriteOffset", fields={"ObjectSize": str(size), "WriteOffset": str(self.offset)})
        if current is None:
            return
        if self.tags is not None and self.tags != current.attributes.tags:
            raise S3Error("OperationAborted", "The object's tags changed during the append. Send it again.")
        removal_check(self.call)(current)
        if current.attributes.tier is not None:
            raise S3Error("InvalidObjectState", "Objects that are stored in a tier cannot be appended to.")
        if current.attributes.encryption is not None:
            raise S3Error("InvalidRequest", _ENCRYPTED)
        if current.part_count >= limits.PART_NUMBER_MAX:
            raise S3Error("TooManyParts")

    def appended_version(self, current: Version | None, added: Version) -> Version:
        """The version with the bytes of `added`, which describes them as an object of their own."""
        self.check_allowed(current)
        if current is None:
            return added
        digest = checksums.digest("MD5", bytes.fromhex(current.etag[:32]) + bytes.fromhex(added.etag))
        return current._replace(
            size=current.size + added.size,
            etag=f"{digest.hex()}-{max(1, current.part_count) + 1}",
            attributes=inherit(APPEND, current.attributes, added.attributes),
            checksum=_combined_checksum(current, added),
            modified_ms=added.modified_ms,
        )


def _append_checksum_algorithm(current: Version | None, integrity: DeclaredChecksums) -> str:
    """The checksum algorithm for the added bytes: the object's own if its checksums can be combined, otherwise the
    request's."""
    known = None if current is None else current.checksum
    if known is not None and known.kind == "FULL_OBJECT" and known.algorithm in checksums.COMBINABLE:
        return known.algorithm
    return integrity.algorithm or checksums.DEFAULT_ALGORITHM


def _combined_checksum(current: Version, added: Version) -> Checksum | None:
    """The checksum of all bytes, or None when the two checksums cannot be combined."""
    first, second = current.checksum, added.checksum
    if first is None or second is None or first.algorithm != second.algorithm or first.kind != "FULL_OBJECT":
        return None
    if first.algorithm not in checksums.COMBINABLE:
        return None
    sized = ((first, current.size), (second, added.size))
    parts = [(checksums.decode(checksum.algorithm, checksum.value), size) for checksum, size in sized]
    return Checksum.of(first.algorithm, checksums.combine(first.algorithm, parts))
