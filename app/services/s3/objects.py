"""Objects: put, read, described and deleted.

A PUT receives the whole body, verifies its digests, then commits the version in one transaction, which alone makes it
visible. A version replaced while it is being read is looked up again. Copies, renames and appends are in copy.py,
multipart uploads in multipart.py.
"""

from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass, replace
from time import perf_counter
from typing import Final, NamedTuple, NoReturn

import gevent
from gevent.pool import Pool

from app.core import checksums
from app.core.encryption import DataKey
from app.core.errors import Corrupt, Missing, Overloaded, S3Error, StoreError, s3_error_of
from app.core.model import (
    NO_LOCK,
    Attributes,
    Bucket,
    Content,
    ContentPage,
    ObjectLock,
    Part,
    TierState,
    Version,
    Versioning,
    VersionOrigin,
    http_date,
)
from app.core.policy.action_keys import (
    NO_KEYS,
    ActionKeys,
    customer_key_keys,
    precondition_keys,
    version_keys,
    with_own_id,
    write_keys,
    write_precondition_keys,
)
from app.core.s3 import object_lock
from app.core.s3.encryption import COPY_SOURCE_KEY_PREFIX, CUSTOMER_KEY_PREFIX
from app.core.s3.headers import STANDARD, WriteOptions
from app.core.s3.inheritance import MIGRATE, POST, PUT, REPLICATE, Write
from app.core.s3.replication import active_rules, divergence_tasks
from app.core.s3.versions import (
    MIGRATION_CONFIG,
    least_seq,
    response_version_id,
    version_ref_text,
    version_text,
    written_version_id,
)
from app.core.snapshot_rules import ALIAS_SUFFIX
from app.ports.metadata import Announce, Commit, MetadataStore, VersionCheck
from app.services.auth.acls import AclResolver, find_durable
from app.services.auth.authorization import Authorization, Authorizer
from app.services.context import ClockAndIds, ObjectRef, RequestContext, UploadBody
from app.services.events import (
    DELETED_BY_KEY,
    announce_read,
    event_tasks,
    rename_tasks,
    with_present_watchers,
    write_tasks,
)
from app.services.limits import NO_QUOTAS, NoQuotas, Quotas
from app.services.s3.bulk_deletions import BULK_DELETIONS, DELETES_AT_ONCE
from app.services.s3.commit_times import dated_at_commit
from app.services.s3.uncopied import NoRoomForCopy, UncopiedVersion, UncopiedVersions
from app.services.storage.byte_streams import ByteStream, read_in_blocks
from app.services.storage.encryption import ObjectEncryption, OpenedEncryption, etag
from app.services.storage.reader import ObjectReader
from app.services.storage.storage_classes import NO_PROFILES, SINGLE_MACHINE_OPTIONS, ContentOptions, ProfileSelector
from app.services.storage.writer import ObjectWriter, PendingContent

# A new object's owner, attributes, encryption and storage options, from the request and the bucket's settings.


class NewObject(NamedTuple):
    """The resolved properties of an object that is about to be written.

    `owner`: canonical id of its owner. `attributes`: complete, as stored. `sealed`: its encryption, which is in
    the attributes too; None for plaintext. `storage_options`: its redundancy profile and inline threshold.
    """

    owner: str
    attributes: Attributes
    sealed: OpenedEncryption | None = None
    storage_options: ContentOptions = SINGLE_MACHINE_OPTIONS

    @property
    def data_key(self) -> DataKey | None:
        """The key that ObjectWriter.write encrypts with, None for plaintext."""
        return None if self.sealed is None else self.sealed.data_key

    def etag(self, md5: bytes) -> str:
        """The ETag of a body with this MD5."""
        return etag(self.sealed, md5)


class NewObjectBuilder:
    """One per worker process. `storage_classes`: those that requests may name, besides the classes that have a
    redundancy profile."""

    def __init__(
        self,
        guard: Authorizer,
        ownership: AclResolver,
        sealing: ObjectEncryption,
        storage_classes: Collection[str] = (STANDARD,),
        profiles: ProfileSelector = NO_PROFILES,
        quotas: Quotas | NoQuotas = NO_QUOTAS,
    ) -> None:
        self.quotas = quotas
        self.sealing = sealing
        self.profiles = profiles
        self._guard = guard
        self._ownership = ownership
        self._storage_classes = frozenset(storage_classes)

    def build(
        self, call: RequestContext, bucket: Bucket, key: bytes, options: WriteOptions, keys: ActionKeys = NO_KEYS
    ) -> NewObject:
        """Check the request's options, and complete them from the bucket's settings. `keys`: of the write.

        Raises InvalidStorageClass, AccessDenied, what object lock, ACL and encryption rules raise, and Unavailable
        while a cluster has no redundancy profile for the class.
        """
        attributes = options.attributes
        storage_class = attributes.storage_class
        if (
            storage_class != STANDARD
            and storage_class not in self._storage_classes
            and not self.profiles.knows(storage_class)
        ):
            raise S3Error("InvalidStorageClass", fields={"StorageClassRequested": storage_class})
        if attributes.tags:
            self._guard.require_permission(call, bucket, "s3:PutObjectTagging", key, keys=keys)
        keeps_lock = options.origin is not None and bucket.object_lock
        lock = options.lock if keeps_lock else object_lock.settable_lock(bucket, options.lock, call.date)
        if lock != NO_LOCK:
            self._require_lock(call, bucket, key, options.lock, keys)
            attributes = replace(attributes, lock=lock)
        if options.origin is not None and options.origin.owner:
            owner, acl = options.origin.owner, attributes.acl
        else:
            owner, acl = self._ownership.owner_and_acl(call, bucket, options.acl)
        if acl != attributes.acl:
            attributes = replace(attributes, acl=acl)
        sealed = self.sealing.for_new_object(call, bucket, key, options.encryption)
        if sealed is not None:
            attributes = replace(attributes, encryption=sealed.encryption)
        tier = self.profiles.tier(storage_class)
        if tier is not None:
            attributes = replace(attributes, tier=tier)
        return NewObject(owner, attributes, sealed, self.profiles.options_for(bucket, storage_class))

    def _require_lock(
        self, call: RequestContext, bucket: Bucket, key: bytes, requested: ObjectLock, keys: ActionKeys
    ) -> None:
        """Require permission for a lock named in the request. A lock from the bucket's default retention needs none."""
        if requested.mode:
            self._guard.require_permission(call, bucket, "s3:PutObjectRetention", key, keys=keys)
        if requested.legal_hold:
            self._guard.require_permission(call, bucket, "s3:PutObjectLegalHold", key, keys=keys)


READ_ATTEMPTS_MAX = 4  # look-ups of a version that is replaced, and its chunks released, while it is read


class ReadSelection(NamedTuple):
    """Which bytes to read, and on which condition. `check` raises for a version that the request's conditions exclude
    (304, 412). `span` maps the object's size to (start, length), or None for the whole object; it raises
    InvalidRange. `part_number` selects one part. `keys`: the condition keys of `check`, and of a copy."""

    check: Callable[[Version], None] = lambda version: None
    span: Callable[[int], tuple[int, int] | None] = lambda size: None
    part_number: int | None = None
    keys: ActionKeys = NO_KEYS


WHOLE_OBJECT: Final = ReadSelection()


class PutResult(NamedTuple):
    """A version just written. `response_version_id`: its id in the response, "" where S3 sends none."""

    version: Version
    response_version_id: str


class Publication(NamedTuple):
    """How a version is committed. `check`: the precondition on the key. `moved_from`: a rename's source key, and a
    check of the version there, which is removed in the same transaction. `placed`, `replaced_check`: as in Commit."""

    write: Write
    check: VersionCheck | None = None
    moved_from: tuple[bytes, VersionCheck | None] | None = None
    placed: bool = False
    replaced_check: VersionCheck | None = None


class ObjectRead(NamedTuple):
    """Bytes [start, start + length) of `version`. `partial`: the status is 206. `part`: the part selected by number.
    `pieces`: the bytes, to be iterated once and closed; None for HEAD.

    `response_version_id`: as in PutResult. `tag_count` and `lock`: empty where the caller may not read them.
    """

    version: Version
    start: int
    length: int
    partial: bool
    part: Part | None = None
    pieces: ByteStream | None = None
    response_version_id: str = ""
    tag_count: int = 0
    lock: ObjectLock = NO_LOCK


class Objects:
    """Writes, reads and describes objects. Raises S3Error; StoreError from the stores passes through."""

    def __init__(
        self,
        store: MetadataStore,
        writer: ObjectWriter,
        reader: ObjectReader,
        guard: Authorizer,
        new_objects: NewObjectBuilder,
        inline_bytes: int,
    ) -> None:
        self._store = store
        self._writer = writer
        self._reader = reader
        self._guard = guard
        self.directory = guard.directory
        self._new_objects = new_objects
        self._inline_bytes = inline_bytes
        self._uncopied = store if isinstance(store, UncopiedVersions) else None

    # --- writing

    def put(
        self,
        call: RequestContext,
        target: ObjectRef,
        options: WriteOptions,
        upload_body: UploadBody,
        check: VersionCheck | None = None,
        replaced_check: VersionCheck | None = None,
    ) -> PutResult:
        """Store a body as the key's current version; durable and visible on return.

        `check` is evaluated before the body is read, to fail early, and again in the transaction, where it decides.
        Raises EntityTooLarge, NoSuchBucket, QuotaExceeded, and what reading the body, verifying its digests,
        NewObjectBuilder.build and `check` raise. A version with an origin goes to its place; raises PlaceTaken.
        `replaced_check` gets the null version that such a version replaces.
        """
        keys = put_keys(options, check)
        authorization = self._guard.authorize_write(call, target, keys)
        bucket = authorization.bucket
        upload_body.refuse_too_large()
        if check is not None or authorization.judge is not None:
            self.precheck(authorization, target.key, check)
        self._new_objects.quotas.check(call, bucket, upload_body.body.length or 0, 1)
        new_object = self._new_objects.build(call, bucket, target.key, options, keys)
        needed = checksums.needed_algorithms_of_object(upload_body.integrity)
        storage_options = new_object.storage_options
        if not storage_options.profile:
            storage_options = ContentOptions(0, self._inline_bytes, storage_options.partition)
        with self._writer.write(call, upload_body.body, needed, storage_options, new_object.data_key) as pending:
            checksum = checksums.verify_object_digests(upload_body.integrity, pending.digests, upload_body.trailers())
            version_id = self._writer.sources.new_id()
            version = Version(
                bucket_id=bucket.bucket_id,
                key=target.key,
                version_id=version_id,
                seq=least_seq(bucket, call.now_ms, version_id),
                ref_id=pending.ref_id,
                size=pending.size,
                etag=new_object.etag(pending.digests["MD5"]),
                modified_ms=call.now_ms,
                owner=new_object.owner,
                attributes=new_object.attributes,
                checksum=checksum,
            )
            if options.origin is not None:
                how = Publication(placing_write(version), check, placed=True, replaced_check=replaced_check)
                return self.commit(call, bucket, pending, with_origin(version, options.origin), how)
            write = POST if call.facts.auth_type == "POST" else PUT
            return self.commit(call, bucket, pending, version, Publication(write, check))

    def precheck(self, authorization: Authorization, key: bytes, check: VersionCheck | None) -> Version | None:
        """Check a write against the current version before its body is read, and return that version, None for an
        absent object. The same checks decide in the transaction."""
        current = self.current_or_none(authorization.bucket, key)
        authorization.check_object(current)
        if check is not None:
            check(current)
        return current

    def commit(
        self, call: RequestContext, bucket: Bucket, pending: PendingContent, version: Version, how: Publication
    ) -> PutResult:
        """Make `pending` the content of `version`, in one transaction; durable and visible on return.

        Raises NoSuchBucket when the bucket was deleted meanwhile, and QuotaExceeded, except for a rename.
        """
        write, check, moved_from, placed, further = how
        begun_ms = call.now_ms
        if not placed:
            call, version = dated_at_commit(self._writer, call, bucket, version)
        if moved_from is None:
            self._new_objects.quotas.reserve(call, bucket, version.size, 1)
            announce = write_tasks(*self.for_events(call, bucket, begun_ms), write)
        else:
            announce = rename_tasks(*self.for_events(call, bucket, begun_ms), moved_from[0])
        replaced_check = removal_check(call, further=further) if placed else replacing_check(call, bucket)

        def publish(content: Content, uploaded: frozenset[bytes], pinned: bool) -> Version:
            commit = Commit(version, content, check, uploaded, pinned, replaced_check, announce, moved_from, placed)
            return self._store.commit(commit)

        try:
            stored = pending.commit(publish)
        except Missing:
            raise S3Error("NoSuchBucket", fields={"BucketName": bucket.name}) from None
        return PutResult(stored, written_version_id(stored))

    def for_events(self, call: RequestContext, bucket: Bucket, begun_ms: int) -> tuple[RequestContext, Bucket]:
        """The call and the bucket with which a commit queues its events; see `with_present_watchers`."""
        if not call.minio:
            return call, bucket
        return with_present_watchers(self._store, call, bucket, begun_ms, self._writer.sources.now_ms())

    def announce_read(self, call: RequestContext, event: str, version: Version) -> None:
        """Queue MinIO's event for the version that `call` has just read. `event`: Get or Head."""
        if call.stages.bucket is not None and call.stages.snapshot is None:
            announce_read(self._store, call, call.stages.bucket, f"ObjectAccessed:{event}", version)

    def storage_options(self, bucket: Bucket, storage_class: str) -> ContentOptions:
        """The redundancy profile and inline threshold of a new object of this class."""
        return self._new_objects.profiles.options_for(bucket, storage_class)

    def tier(self, storage_class: str) -> TierState | None:
        """Of a new object of this class."""
        return self._new_objects.profiles.tier(storage_class)

    def find_durable(self, bucket: Bucket, find: Callable[[], PutResult | None]) -> PutResult | None:
        """See the function `find_durable`."""
        return find_durable(self._store, bucket, find)

    def current_or_none(self, bucket: Bucket, key: bytes) -> Version | None:
        """The key's current version, without a permission check."""
        try:
            return self._store.current(bucket.bucket_id, key)
        except Missing:
            return None

    # --- reading

    def head(
        self, call: RequestContext, target: ObjectRef, selection: ReadSelection, copy_source: bool = False
    ) -> ObjectRead:
        """The version, and the range of its bytes that GET would return. `copy_source`: the object is the source of a
        copy, whose SSE-C key comes in headers of its own.

        Raises NoSuchKey, NoSuchVersion, MethodNotAllowed (delete marker named by version id), InvalidRequest (SSE-C
        key missing or not applicable) and what the selection raises.
        """
        return self._head(
            call, self._authorize_read(call, target, selection, copy_source), target, selection, copy_source
        )

    def head_for_client(self, call: RequestContext, target: ObjectRef, selection: ReadSelection) -> ObjectRead:
        """As `head`, but the version's content and parts may not be in the store, so a takeover need not copy it."""
        authorization = self._authorize_read(call, target, selection)
        if not (uncopied := self._find_uncopied(authorization, target)):
            try:
                return self._head(call, authorization, target, selection, copy_source=False)
            except NoRoomForCopy as error:
                if not (uncopied := error.find()):
                    raise
        return self._head_uncopied(call, authorization, target, selection, uncopied)

    def _head(
        self,
        call: RequestContext,
        authorization: Authorization,
        target: ObjectRef,
        selection: ReadSelection,
        copy_source: bool,
    ) -> ObjectRead:
        version = self._found(authorization, target)
        self._new_objects.sealing.check_customer_key(call, version, copy_source)
        read = self._select(version, selection)
        if copy_source:
            return read._replace(response_version_id=response_version_id(version, authorization.bucket.versioning))
        return self._with_visible_details(call, authorization.bucket, target, read)

    def _authorize_read(
        self,
        call: RequestContext,
        target: ObjectRef,
        selection: ReadSelection,
        copy_source: bool = False,
        bucket: Bucket | None = None,
    ) -> Authorization:
        """Authorize a GET or HEAD. `bucket`: that of a target without a version, if it has just been read."""
        action = "s3:GetObject" if target.version is None else "s3:GetObjectVersion"
        customer = customer_key_keys(call.facts.headers, COPY_SOURCE_KEY_PREFIX if copy_source else CUSTOMER_KEY_PREFIX)
        keys = {**selection.keys, **customer} if customer else selection.keys
        if bucket is not None:
            return self._guard.authorize_on(call, bucket, target, action, keys)
        return self._guard.authorize_object(call, target, action, keys)

    def _find_uncopied(self, authorization: Authorization, target: ObjectRef) -> UncopiedVersion | None:
        """The version, if it is only in a MinIO volume."""
        bucket = authorization.bucket
        if MIGRATION_CONFIG not in bucket.configs or self._uncopied is None or authorization.snapshot is not None:
            return None
        return self._uncopied.uncopied(bucket, target.key, target.version)

    def _head_uncopied(
        self,
        call: RequestContext,
        authorization: Authorization,
        target: ObjectRef,
        selection: ReadSelection,
        found: UncopiedVersion,
    ) -> ObjectRead:
        """Raises as `head`."""
        if found.version.delete_marker and target.version is None:
            authorization.check_object(None)
            fields = {"Key": target.key.decode("utf-8", "replace")}
            raise S3Error("NoSuchKey", fields=fields, headers=_marker_headers(found.version))
        authorization.check_object(found.version)
        if found.version.delete_marker:
            raise read_delete_marker_error(found.version)
        self._new_objects.sealing.check_customer_key(call, found.version, False)
        read = self._select(found.version, selection, found)
        return self._with_visible_details(call, authorization.bucket, target, read)

    def get(self, call: RequestContext, target: ObjectRef, selection: ReadSelection) -> ObjectRead:
        """As `head`, with the bytes in `pieces`, which the caller closes. The first piece is read and verified on
        return."""
        questions = self._reader.reads.questions
        is_plain = target.version is None and not target.bucket.endswith(ALIAS_SUFFIX)
        bucket, current = (is_plain and self._store.bucket_with_current(target.bucket, target.key)) or (None, None)
        authorization = self._authorize_read(call, target, selection, bucket=bucket)
        if not (uncopied := self._find_uncopied(authorization, target)):
            try:
                return self._get_stored(call, authorization, target, selection, current, questions)
            except NoRoomForCopy as error:
                if not (uncopied := error.find()):
                    raise
        read = self._head_uncopied(call, authorization, target, selection, uncopied)
        return read._replace(pieces=read_in_blocks(uncopied.read, read.start, read.length))

    def _get_stored(
        self,
        call: RequestContext,
        authorization: Authorization,
        target: ObjectRef,
        selection: ReadSelection,
        current: tuple[Version, ContentPage | None] | None,
        questions: int,
    ) -> ObjectRead:
        """Read from this store. `current`: the version, if it is known already. `questions`: those of garbage
        collection before that."""
        tried: tuple[Version, ...] = ()
        for _ in range(READ_ATTEMPTS_MAX):
            if current is None:
                questions = self._reader.reads.questions
                current = self._current_or_named(authorization, target)
            version, page = current
            current = None
            _check_readable(authorization, version)
            data_key = self._new_objects.sealing.open_data_key(call, version)
            if self._reader.reads.questions != questions and page is not None and page.inline is None:
                page = None  # garbage collection was told meanwhile that no read needs these chunks
            read = self._select(version, selection)
            begun = perf_counter()
            try:
                pieces = self._pieces(read, page, data_key)
            except Missing:
                tried += (version,)
                continue  # replaced and released between the row and its content
            finally:
                call.stages.add("read", perf_counter() - begun)
            call.stages.chunks += pieces.chunks
            try:
                return self._with_visible_details(call, authorization.bucket, target, read, pieces)
            except BaseException:
                pieces.close()
                raise
        raise exhausted_attempts_error(tried, "read")

    def _pieces(self, read: ObjectRead, page: ContentPage | None, data_key: DataKey | None) -> ByteStream:
        if data_key is None:
            return self._reader.read(read.version, page, read.start, read.length)
        return self._reader.read_encrypted(read.version, page, read.start, read.length, data_key)

    def find(self, call: RequestContext, target: ObjectRef, action: str) -> tuple[Bucket, Version]:
        """The bucket and the version, if the caller may perform `action` on it. Raises NoSuchKey, NoSuchVersion,
        MethodNotAllowed (delete marker named by version id), AccessDenied."""
        authorization = self._guard.authorize_object(call, target, action)
        return authorization.bucket, self._found(authorization, target)

    def _found(self, authorization: Authorization, target: ObjectRef) -> Version:
        bucket_id, version_ref = authorization.bucket.bucket_id, target.version
        source = authorization.snapshot or self._store
        try:
            if version_ref is None:
                version = source.current(bucket_id, target.key)
            else:
                version = source.version(bucket_id, target.key, version_ref)
        except Missing:
            raise self._not_found_error(authorization, target) from None
        _check_readable(authorization, version)
        return version

    def _current_or_named(self, authorization: Authorization, target: ObjectRef) -> tuple[Version, ContentPage | None]:
        bucket_id, version_ref = authorization.bucket.bucket_id, target.version
        source = authorization.snapshot or self._store
        try:
            if version_ref is None:
                version, page = source.current_with_content(bucket_id, target.key)
            else:
                version, page = source.version_with_content(bucket_id, target.key, version_ref)
        except Missing:
            raise self._not_found_error(authorization, target) from None
        return version, page

    def _not_found_error(self, authorization: Authorization, target: ObjectRef) -> S3Error:
        """The error for an absent object, once the caller is known to be allowed to learn that it is absent. A delete
        marker in its place is named in the headers."""
        authorization.check_object(None)
        fields = {"Key": target.key.decode("utf-8", "replace")}
        if target.version is not None:
            return S3Error("NoSuchVersion", fields=fields | {"VersionId": version_ref_text(target.version)})
        headers = {"x-amz-delete-marker": "false"}  # AWS omits the header; the conformance suite expects it
        if authorization.bucket.versioning is not Versioning.OFF and authorization.snapshot is None:
            try:
                newest = self._store.newest(authorization.bucket.bucket_id, target.key)
            except Missing:
                newest = None
            if newest is not None and newest.delete_marker:
                headers = _marker_headers(newest)
        return S3Error("NoSuchKey", fields=fields, headers=headers)

    def _with_visible_details(
        self,
        call: RequestContext,
        bucket: Bucket,
        target: ObjectRef,
        read: ObjectRead,
        pieces: ByteStream | None = None,
    ) -> ObjectRead:
        """The read with its bytes, and with the version id, tag count and lock that this caller may see."""
        version, start, length, partial, part, *_ = read
        version_id = response_version_id(version, bucket.versioning)
        tags, lock = version.attributes.tags, version.attributes.lock
        if not tags and lock == NO_LOCK:
            return ObjectRead(version, start, length, partial, part, pieces, version_id)

        def allows(action: str) -> bool:
            return self._guard.is_allowed(call, bucket, action, target.key, version, version_keys(target.version))

        tagging_action = "s3:GetObjectTagging" if target.version is None else "s3:GetObjectVersionTagging"
        if lock.mode and not allows("s3:GetObjectRetention"):
            lock = lock._replace(mode="", until_ms=0)
        if (lock.legal_hold or lock.hold_off) and not allows("s3:GetObjectLegalHold"):
            lock = lock._replace(legal_hold=False, hold_off=False)
        tag_count = len(tags) if tags and allows(tagging_action) else 0
        return ObjectRead(version, start, length, partial, part, pieces, version_id, tag_count, lock)

    def _select(
        self, version: Version, selection: ReadSelection, uncopied: UncopiedVersion | None = None
    ) -> ObjectRead:
        if selection is WHOLE_OBJECT:
            return ObjectRead(version, 0, version.size, False)
        selection.check(version)
        if selection.part_number is not None:
            return self._select_part(version, selection.part_number, uncopied)
        span = selection.span(version.size)
        if span is None:
            return ObjectRead(version, 0, version.size, partial=False)
        return ObjectRead(version, span[0], span[1], partial=True)

    def _select_part(self, version: Version, number: int, uncopied: UncopiedVersion | None) -> ObjectRead:
        """Select part `number`. An object that was not uploaded in parts has one part, the whole object.

        https://docs.aws.amazon.com/AmazonS3/latest/API/API_GetObject.html
        """
        if not version.part_count:
            if number != 1:
                raise S3Error("InvalidPartNumber")
            return ObjectRead(version, 0, version.size, partial=True)
        part = uncopied.part(number) if uncopied else next(iter(self.parts(version, number - 1, 1)), None)
        if part is None or part.number != number:
            raise S3Error("InvalidPartNumber")
        return ObjectRead(version, part.start, part.size, partial=True, part=part)

    def describe(self, call: RequestContext, target: ObjectRef) -> ObjectRead:
        """The version, for GetObjectAttributes, which requires permission to read the object and its attributes."""
        suffix = "" if target.version is None else "Version"
        action = f"s3:GetObject{suffix}Attributes"
        keys = customer_key_keys(call.facts.headers, CUSTOMER_KEY_PREFIX)
        authorization = self._guard.authorize_object(call, target, action, keys)
        read = self.head(call, target, ReadSelection())
        authorization.check_object(read.version)
        return read

    def parts(self, version: Version, after_number: int, limit: int) -> list[Part]:
        """Parts of a multipart object with numbers above `after_number`, for GetObjectAttributes; [] for any other
        object. Parts that were appended later, as after a snapshot, are stored under the same id and left out."""
        found = self._store.parts_scan(version.ref_id, after_number, limit) if version.part_count else []
        found = [part for part in found if part.start + part.size <= version.size]
        if found and found[-1].start == version.size:  # empty, so its position does not show when it was added
            own = {part.number for part in self._store.parts_scan(version.ref_id, 0, version.part_count)}
            return [part for part in found if part.number in own]
        return found


def put_keys(options: WriteOptions, check: VersionCheck | None) -> ActionKeys:
    """The condition keys of a write that creates an object with these options, on this precondition."""
    return {**write_keys(options), **write_precondition_keys(check)}


def exhausted_attempts_error(tried: Sequence[Version], doing: str) -> Exception:
    """The error after no attempt found the content of its version. If the version never changed, the content is lost,
    and a lower request rate does not help."""
    if all(version == tried[0] for version in tried):
        return Corrupt(f"the content of an object is missing, so it cannot be {doing}")
    return S3Error("SlowDown", reason=f"the object is replaced faster than it can be {doing}")


def with_origin(version: Version, origin: VersionOrigin) -> Version:
    """A version of another store, with what it keeps here."""
    return version._replace(
        version_id=origin.version_id,
        seq=origin.seq,
        modified_ms=origin.modified_ms,
        etag=origin.etag or version.etag,
        checksum=origin.checksum or version.checksum,
    )


def placing_write(version: Version) -> Write:
    """The operation that places a version of another store."""
    return REPLICATE if version.attributes.replication.replica else MIGRATE


def _marker_headers(marker: Version) -> dict[str, str]:
    return {"x-amz-delete-marker": "true", "x-amz-version-id": version_text(marker)}


def read_delete_marker_error(marker: Version) -> S3Error:
    """The error for reading a version that is a delete marker.

    https://docs.aws.amazon.com/AmazonS3/latest/userguide/DeleteMarker.html
    """
    headers = _marker_headers(marker) | {"Allow": "DELETE", "Last-Modified": http_date(marker.modified_ms)}
    return S3Error("MethodNotAllowed", fields={"Method": "GET", "ResourceType": "DeleteMarker"}, headers=headers)


# Locks that forbid the permanent removal of a version.


def removal_check(call: RequestContext, further: VersionCheck | None = None) -> VersionCheck:
    """A check that raises AccessDenied for a locked version. `further`: a check to make first."""
    date = call.date

    def check(version: Version | None) -> None:
        if further is not None:
            further(version)
        if version is not None:
            object_lock.check_removal(version, date, bypass=False)

    return check


def replacing_check(call: RequestContext, bucket: Bucket) -> VersionCheck | None:
    """The same check for a write that may replace the null version. None where versioning was never enabled: object
    lock requires versioning, and versioning can only be suspended."""
    return None if bucket.versioning is Versioning.OFF else removal_check(call)


def may_bypass(guard: Authorizer, call: RequestContext, bucket: Bucket, version: Version, keys: ActionKeys) -> bool:
    """Whether the caller may bypass the governance mode of a version. `keys`: of the action that needs it."""
    return guard.is_allowed(call, bucket, "s3:BypassGovernanceRetention", version.key, keys=with_own_id(keys, version))


# Deletions: one object or version, or many of one bucket.


_OVERLOAD_PAUSE_SECONDS: Final = 0.1  # before a key of DeleteObjects is offered to a full queue again
_OVERLOAD_SECONDS_MAX: Final = 60.0  # for one key; SDKs wait no longer for a response


class DeleteRequest(NamedTuple):
    """The parameters of one deletion.

    `check`: the precondition. `bypass`: the request has x-amz-bypass-governance-retention; the permission is
    checked here. `refuse_removal`: called, and must raise, if a deletion by key would remove a version permanently.
    """

    target: ObjectRef
    check: VersionCheck | None = None
    bypass: bool = False
    refuse_removal: Callable[[Version | None], NoReturn] | None = None


@dataclass(frozen=True, slots=True)
class DeleteResult:
    """The outcome of one deletion. `removed`: the version permanently removed. `marker`: the delete marker added.
    Both are None when there was nothing to delete. `error`: why one key of DeleteObjects was not deleted."""

    target: ObjectRef
    removed: Version | None = None
    marker: Version | None = None
    error: S3Error | None = None


class ObjectDeleter:
    """Deletes objects and versions. Raises S3Error; StoreError from the store passes through."""

    def __init__(self, store: MetadataStore, guard: Authorizer, sources: ClockAndIds) -> None:
        self._store = store
        self._guard = guard
        self._sources = sources

    def delete(self, call: RequestContext, request: DeleteRequest) -> DeleteResult:
        """Delete an object, or one version of it; durable on return. An absent one is no error. Raises AccessDenied
        (also for a locked version), NoSuchBucket and what the precondition raises."""
        target = request.target
        action = "s3:DeleteObject" if target.version is None else "s3:DeleteObjectVersion"
        authorization = self._guard.authorize_object(call, target, action, precondition_keys(request.check))
        try:
            if target.version is None:
                return self._delete_current(call, authorization, request)
            return self._delete_version(call, authorization, request)
        except Missing:
            raise S3Error("NoSuchBucket", fields={"BucketName": target.bucket}) from None

    def _delete_current(
        self, call: RequestContext, authorization: Authorization, request: DeleteRequest
    ) -> DeleteResult:
        bucket, target = authorization.bucket, request.target
        done = self._store.delete_current(
            bucket.bucket_id,
            target.key,
            self._marker(call, bucket, target.key),
            _combined_check(authorization, request.check),
            request.refuse_removal or replacing_check(call, bucket),
            event_tasks(call, bucket, DELETED_BY_KEY),
        )
        return DeleteResult(target, done.removed, done.marker)

    def _marker(self, call: RequestContext, bucket: Bucket, key: bytes) -> Version:
        """A delete marker. It is owned by the caller who deletes, as on S3, and has no content."""
        version_id = self._sources.new_id()
        return Version(
            bucket_id=bucket.bucket_id,
            key=key,
            version_id=version_id,
            seq=least_seq(bucket, call.now_ms, version_id),
            ref_id=self._sources.new_id(),
            size=0,
            etag="",
            modified_ms=call.now_ms,
            owner=call.caller.canonical_id or bucket.owner,
            delete_marker=True,
        )

    def _delete_version(
        self, call: RequestContext, authorization: Authorization, request: DeleteRequest
    ) -> DeleteResult:
        bucket, target = authorization.bucket, request.target
        if target.version is None:
            raise TypeError("_delete_version needs a version id")
        keys = {**precondition_keys(request.check), **version_keys(target.version)}
        allowed = _combined_check(authorization, request.check)

        def check(version: Version | None) -> None:
            if allowed is not None:
                allowed(version)
            if version is not None:
                bypass = request.bypass and may_bypass(self._guard, call, bucket, version, keys)
                object_lock.check_removal(version, call.date, bypass)

        announce = self._removal_tasks(call, bucket, target.key)
        removed = self._store.delete_version(bucket.bucket_id, target.key, target.version, check, announce)
        return DeleteResult(target, removed)

    def _removal_tasks(self, call: RequestContext, bucket: Bucket, key: bytes) -> Announce | None:
        """The event, and the record that a replica now serves another version than this bucket."""
        events = event_tasks(call, bucket, "ObjectRemoved:Delete")
        if not active_rules(bucket):
            return events
        newest = self._store.versions_scan(bucket.bucket_id, key, None, key + b"\0", 2)
        return lambda removed: {**(events(removed) if events else {}), **divergence_tasks(bucket, removed, newest)}

    def delete_for_job(self, call: RequestContext, request: DeleteRequest) -> DeleteResult:
        """As `delete`, for one of many concurrent deletions. Waits with the other bulk deletions; raises Overloaded."""
        with BULK_DELETIONS.places(call.caller, 1):
            return self.delete(call, request)

    def delete_many(self, call: RequestContext, requests: Sequence[DeleteRequest]) -> list[DeleteResult]:
        """Delete each object by itself. Results are in the order of the requests; a failed deletion does not stop the
        others. Raises Overloaded, before any deletion, if the request's turn does not come in time.

        If the database refuses one key for _OVERLOAD_SECONDS_MAX, that key and all later ones have the error SlowDown.
        """
        overloads: list[S3Error] = []

        def delete_one(request: DeleteRequest) -> DeleteResult:
            if overloads:
                return DeleteResult(request.target, error=overloads[0])
            try:
                return self._delete_when_accepted(call, request)
            except S3Error as error:
                return DeleteResult(request.target, error=error)
            except Overloaded as error:
                overloads.append(s3_error_of(error))
                return DeleteResult(request.target, error=overloads[0])
            except StoreError as error:
                return DeleteResult(request.target, error=s3_error_of(error))

        with BULK_DELETIONS.places(call.caller, len(requests)) as has_waited:
            if has_waited and call.has_client_left():
                raise Overloaded("the client closed its connection while the deletion was waiting")
            results: list[DeleteResult] = Pool(DELETES_AT_ONCE).map(delete_one, requests)
        return results

    def _delete_when_accepted(self, call: RequestContext, request: DeleteRequest) -> DeleteResult:
        """Other writes may fill the queue, or take all connections. A refused deletion has changed nothing."""
        deadline = perf_counter() + _OVERLOAD_SECONDS_MAX
        while True:
            try:
                return self.delete(call, request)
            except Overloaded:
                if perf_counter() >= deadline:
                    raise
            gevent.sleep(_OVERLOAD_PAUSE_SECONDS)


def _combined_check(authorization: Authorization, check: VersionCheck | None) -> VersionCheck | None:
    """The authorization and the precondition as one check of the version that the transaction finds."""
    if authorization.judge is None:
        return check

    def both(version: Version | None) -> None:
        authorization.check_object(version)
        if check is not None:
            check(version)

    return both


def _check_readable(authorization: Authorization, version: Version) -> None:
    authorization.check_object(version)
    if version.delete_marker:
        raise read_delete_marker_error(version)
