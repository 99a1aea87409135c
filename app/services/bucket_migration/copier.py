"""Copies the versions of a bucket that is being migrated: each once, in its original order, with all its attributes."""

from base64 import b64decode
from collections.abc import Callable, Sequence
from contextlib import closing, suppress
from dataclasses import replace
from functools import partial
from typing import Final, NamedTuple

from app.core import checksums, limits
from app.core.checksums import NOTHING_DECLARED, DeclaredChecksums
from app.core.errors import Conflict, Missing, PlaceTaken, S3Error
from app.core.model import (
    NO_LOCK,
    NULL_VERSION,
    Attributes,
    Bucket,
    Checksum,
    ObjectLock,
    Part,
    Upload,
    Version,
    VersionOrigin,
    VersionRef,
)
from app.core.partitions import beside
from app.core.s3.encryption import SSE_HEADER, SSE_S3, EncryptionRequest
from app.core.s3.headers import WriteOptions
from app.core.s3.inheritance import MIGRATE
from app.core.s3.migration import (
    VOLUME_REMOTE,
    MovingBucket,
    SourceVersion,
    attributes_of,
    changed_attributes,
    checksum_of,
    listed_version,
    missing_versions,
    null_removal_note,
    removal_note,
    reread_note,
)
from app.core.s3.multipart import COMPOSITE, completed_etag
from app.core.s3.replication import change_tasks
from app.core.s3.versions import version_ref_of
from app.core.trusted_date import UNKNOWN_STAMP_MS
from app.ports.metadata import Announce, Completion, MetadataStore, VersionCheck
from app.services.bucket_migration.kept_copies import is_kept
from app.services.bucket_migration.received_parts import READS_DIFFER, ReceivedParts, verify_parts
from app.services.bucket_migration.room import CopyRoom, unlimited_room
from app.services.bucket_migration.source import (
    SourceBody,
    SourceBucket,
    SourceChanged,
    SourceFault,
    SourceObject,
    is_md5,
    part_count,
)
from app.services.bucket_migration.source_servers import MINIO, is_from
from app.services.context import SYSTEM, ClockAndIds, ObjectRef, RequestContext, UploadBody
from app.services.events import write_tasks
from app.services.lookups import has_note
from app.services.s3.multipart import MultipartUploads, UploadTarget
from app.services.s3.objects import NewObjectBuilder, Objects, removal_check

_ATTEMPTS_MAX: Final = 4  # without progress, for a key that other processes copy or that changes at the source
_ENCRYPT: Final = EncryptionRequest({SSE_HEADER: SSE_S3})
_INITIATOR: Final = "migration"


class Copied(NamedTuple):
    """The result of copying one key."""

    versions: int = 0
    size: int = 0


class Writers(NamedTuple):
    """The services with which a copy is written. `is_class`: whether a storage class exists here."""

    objects: Objects
    uploads: MultipartUploads
    new_objects: NewObjectBuilder
    is_class: Callable[[str], bool]


class VersionCopier:
    """Copies and describes versions. Raises SourceFault for a version that the source does not give, Unavailable, and
    what the stores raise. A copy is visible when it is complete, the newest of a key first. `room`: limits the
    space that copies take."""

    def __init__(
        self, store: MetadataStore, writers: Writers, sources: ClockAndIds, room: CopyRoom | None = None
    ) -> None:
        self._store = store
        self._writers = writers
        self._sources = sources
        self._room = room or unlimited_room()

    def using_all_space(self) -> "VersionCopier":
        """A copier that keeps no space for clients."""
        return VersionCopier(self._store, self._writers, self._sources)

    def versions_here(self, bucket: Bucket, key: bytes) -> list[Version]:
        """All versions of a key, newest first."""
        found: list[Version] = []
        after = None
        stop = key + b"\0"
        while page := self._store.versions_scan(bucket.bucket_id, key, after, stop, limits.LIST_KEYS_MAX):
            found += page
            after = page[-1].seq
            if len(page) < limits.LIST_KEYS_MAX:
                break
        return found

    def missing(
        self, moving: MovingBucket, listed: Sequence[SourceVersion], here: Sequence[Version]
    ) -> list[tuple[SourceVersion, int]]:
        """See `missing_versions`."""
        return missing_versions(moving, listed, here, partial(is_kept, self._store, moving))

    def copy_key(
        self,
        bucket: Bucket,
        moving: MovingBucket,
        source: SourceBucket,
        listed: Sequence[SourceVersion],
        wanted: VersionRef | None = None,
        *,
        newest_only: bool = False,
    ) -> Copied:
        """Copy the versions of one key that are not here. `listed`: as `missing_versions` takes them. `wanted`: stop
        behind this one; `newest_only`: behind the first."""
        done, attempts, known = Copied(), 0, -1
        while listed:
            here = self.versions_here(bucket, listed[0].key)
            attempts, known = 1 if len(here) > known else attempts + 1, len(here)
            try:
                for version, seq in self.missing(moving, listed, here):
                    if self.was_removed(bucket, version):
                        continue
                    size = self._copy(bucket, source, version, seq, _unchanged(moving, version, here))
                    done = Copied(done.versions + 1, done.size + size)
                    if newest_only or (wanted is not None and version.stored_id == wanted.version_id):
                        break
                break
            except (PlaceTaken, SourceChanged) as error:  # another process copied it, or the source has changed
                if attempts == _ATTEMPTS_MAX:
                    raise SourceFault(f"the source lists it, but {_ATTEMPTS_MAX} attempts failed: {error}") from error
                listed = source.versions_of(listed[0].key)
        return done

    def salvage_key(
        self, bucket: Bucket, moving: MovingBucket, source: SourceBucket, listed: Sequence[SourceVersion]
    ) -> Copied:
        """As `copy_key`, but the versions below an unreadable one are copied before SourceFault is raised. A delete
        marker takes its place, so that no older data is served as the current version."""
        try:
            return self.copy_key(bucket, moving, source, listed)
        except SourceFault:
            here = self.versions_here(bucket, listed[0].key)
            missing = self.missing(moving, listed, here)
            for version, seq in (each for each in missing if not self.was_removed(bucket, each[0])):
                with suppress(PlaceTaken):  # a request has copied it
                    check = _unchanged(moving, version, here)
                    try:
                        self._copy(bucket, source, version, seq, check)
                    except SourceFault:
                        if version != listed[-1]:
                            self._copy(bucket, source, version._replace(marker=True, size=0, etag=""), seq, check)
            raise

    def was_removed(self, bucket: Bucket, version: SourceVersion) -> bool:
        """Whether a client permanently deleted a version of the source."""
        if version.stored_id == NULL_VERSION and self.has_note(null_removal_note(bucket.bucket_id, version.key)):
            return True
        return self.has_note(removal_note(bucket.bucket_id, version.key, version.stored_id, version.modified_ms))

    def has_note(self, name: str) -> bool:
        """Whether a note exists."""
        return has_note(self._store, name)

    def _copy(
        self, bucket: Bucket, source: SourceBucket, version: SourceVersion, seq: int, check: VersionCheck | None
    ) -> int:
        """Copy a version, and remove it again if a client removed it permanently meanwhile. Returns its size. `check`
        gets the null version that it replaces."""
        if version.marker:
            self._store.place_marker(listed_version(bucket, version, seq), self._tasks(bucket), check)
        else:
            origin = VersionOrigin(version.stored_id, seq, version.modified_ms, version.etag)
            try:
                if part_count(version.etag) or version.size > limits.PUT_BYTES_MAX:
                    self._copy_parts(bucket, source, version, origin, check)
                else:
                    with self._room.taking(version.size):
                        self._copy_whole(bucket, source, version, origin, check)
            except S3Error as error:
                if error.code in ("SlowDown", "ServiceUnavailable", "NoSuchBucket"):
                    raise
                if error.code == "NoSuchUpload":
                    raise PlaceTaken("another process is copying the same version") from error
                raise SourceFault(_reason(error)) from error
        if self.was_removed(bucket, version):
            with suppress(Conflict):
                self.remove(bucket, version.key, VersionRef(seq, version.stored_id))
        return version.size

    def remove(self, bucket: Bucket, key: bytes, copy: VersionRef, attributes: Attributes | None = None) -> None:
        """Delete a copy. Raises AccessDenied if it is locked, and Conflict if it is gone, no longer has `attributes`,
        or was replaced: the id of a null version also names the object that a client has written over it."""
        unlocked = removal_check(self._call())

        def check(found: Version | None) -> None:
            if found is None or found.seq != copy.seq:
                raise Conflict("the version was replaced locally")
            if attributes is not None and _is_amended(attributes, found.attributes):
                raise Conflict("the version was changed locally")
            unlocked(found)

        self._store.delete_version(bucket.bucket_id, key, copy, check)

    def _copy_whole(
        self,
        bucket: Bucket,
        source: SourceBucket,
        version: SourceVersion,
        origin: VersionOrigin,
        check: VersionCheck | None,
    ) -> None:
        """Data from MinIO that does not match its ETag is read again, and must then match the first read."""
        with closing(source.open(version)) as body:
            try:
                self._put(bucket, body, origin, check)
                return
            except S3Error as error:
                first_md5 = _received_md5(error)
                if first_md5 is None or not (source.verify_blocks(version) or is_from(body.answer, MINIO)):
                    raise
        note = reread_note(bucket.bucket_id, version)
        if not source.is_volume:  # whose blocks are verified
            self._store.note_put(note, b"")  # first, so that the report omits no copy
        try:
            with closing(source.open(version)) as body:
                self._put(bucket, body, origin, check, first_md5)
        except S3Error as error:
            if _received_md5(error) is None:
                raise
            self._store.note_put(note, None)
            raise SourceFault(READS_DIFFER) from error

    def _put(
        self, bucket: Bucket, body: SourceBody, origin: VersionOrigin, check: VersionCheck | None, md5: bytes = b""
    ) -> None:
        """Store the body. `md5`: what the data must match in place of its ETag."""
        source, version = body.source, body.version
        found = source.describe(version, body.answer, locks=bucket.object_lock)
        declared = _declared(version, found)
        if declared.content_md5 is None:
            source.verify_blocks(version)
        declared = replace(declared, content_md5=md5) if md5 else declared
        target, options = ObjectRef(bucket.name, version.key), self._options(bucket, found, origin)
        self._writers.objects.put(self._call(), target, options, UploadBody(body, declared), None, check)

    def _copy_parts(
        self,
        bucket: Bucket,
        source: SourceBucket,
        version: SourceVersion,
        origin: VersionOrigin,
        check: VersionCheck | None,
    ) -> None:
        """Copy a version part by part. The data that an interrupted copy has received is kept, and is not requested
        again."""
        found = source.describe(version, source.head(version), locks=bucket.object_lock)
        options = self._options(bucket, found, origin)
        upload = self._resumed_upload(bucket, version, found, origin)
        received = {} if upload is None else {part.number: part.size for part in self._parts(upload)}
        self._room.require(max(0, version.size - sum(received.values())))  # before a request for each part's size
        upload = upload or self._begin_upload(bucket, version, found, origin)
        target = UploadTarget(ObjectRef(bucket.name, version.key), upload.upload_id.hex())
        try:
            sizes, is_exact = source.part_sizes(version)
            start = 0
            for number, length in enumerate(sizes, 1):
                if received.get(number) != length:
                    with self._room.taking(length), closing(source.open(version, start, length)) as body:
                        self._writers.uploads.upload_part(
                            self._call(), target, number, UploadBody(body, NOTHING_DECLARED)
                        )
                start += length
            parts = self._parts(upload)[: len(sizes)]
            if [part.size for part in parts] != sizes:
                raise Conflict("the parts were changed")
            checksum = self._verified_checksum(upload, ReceivedParts(source, version, found, parts, is_exact))
            attributes = replace(upload.attributes, tags=found.tags, lock=options.lock)  # may have changed meanwhile
            self._complete(
                bucket, replace(upload, attributes=attributes), parts, origin._replace(checksum=checksum), check
            )
        except (PlaceTaken, SourceChanged):
            self._abort(upload)
            raise
        except (Missing, Conflict) as error:
            raise PlaceTaken("another process is copying the same version") from error

    def _verified_checksum(self, upload: Upload, received: ReceivedParts) -> Checksum | None:
        """The checksum to store. Aborts the upload and raises SourceFault if the parts are not the source's data."""
        try:
            checksum, was_reread = verify_parts(received, upload.attributes.encryption)
        except SourceFault:
            self._abort(upload)
            raise
        if was_reread:
            self._store.note_put(reread_note(upload.bucket_id, received.version), b"")
        return checksum

    def _complete(
        self,
        bucket: Bucket,
        upload: Upload,
        received: Sequence[Part],
        origin: VersionOrigin,
        check: VersionCheck | None,
    ) -> None:
        parts, start = [], 0
        for part in received:
            parts.append(replace(part, start=start))
            start += part.size
        made = Version(
            upload.bucket_id,
            upload.key,
            origin.version_id,
            origin.seq,
            upload.upload_id,
            start,
            origin.etag or completed_etag(parts),
            origin.modified_ms,
            upload.owner,
            upload.attributes,
            origin.checksum,
            len(parts),
        )
        replaceable = removal_check(self._call(), further=check)
        self._store.complete_upload(Completion(made, parts, None, replaceable, self._tasks(bucket), placed=True))

    def _tasks(self, bucket: Bucket) -> Announce | None:
        """By the bucket's present replication rules, which may be newer than the pass."""
        return write_tasks(self._call(), self._store.bucket_get(bucket.name), MIGRATE)

    def _abort(self, upload: Upload) -> None:
        with suppress(Missing):
            self._store.upload_abort(upload.upload_id)

    def _parts(self, upload: Upload) -> list[Part]:
        found: list[Part] = []
        while page := self._store.parts_scan(upload.upload_id, found[-1].number if found else 0, limits.LIST_KEYS_MAX):
            found += page
        return found

    def _resumed_upload(
        self, bucket: Bucket, version: SourceVersion, found: SourceObject, origin: VersionOrigin
    ) -> Upload | None:
        """The upload of an interrupted attempt, unless it lacks the encryption or the checksum of the source."""
        scanned = self._store.uploads_scan(
            bucket.bucket_id, version.key, b"", version.key + b"\0", limits.LIST_KEYS_MAX
        )
        upload = next((each for each in scanned if each.initiator == _initiator(bucket, origin)), None)
        if upload is None:
            return None
        if upload.checksum_algorithm != _algorithm(found) or (found.is_encrypted and not upload.attributes.encryption):
            self._abort(upload)
            return None
        return upload

    def _begin_upload(
        self, bucket: Bucket, version: SourceVersion, found: SourceObject, origin: VersionOrigin
    ) -> Upload:
        call, options = self._call(), self._options(bucket, found, origin)
        new = self._writers.new_objects.build(call, bucket, version.key, options)
        upload = Upload(
            beside(self._sources.new_id(), bucket.bucket_id),
            bucket.bucket_id,
            version.key,
            new.owner,
            call.now_ms,
            new.attributes,
            checksum_algorithm=_algorithm(found),
            initiator=_initiator(bucket, origin),
        )
        self._store.upload_create(upload)
        return upload

    def describe(self, bucket: Bucket, source: SourceBucket, version: SourceVersion, seq: int) -> Version:
        """A version that is still at the source, with all that HEAD reports."""
        if version.marker:
            return listed_version(bucket, version, seq)
        found = source.describe(version, source.head(version), locks=bucket.object_lock)
        sealed = self._writers.new_objects.sealing.for_new_object(self._call(), bucket, version.key, _encryption(found))
        attributes = replace(self.attributes(found), encryption=None if sealed is None else sealed.encryption)
        described = listed_version(bucket, version, seq, attributes)
        count = part_count(version.etag)
        if count == 1:  # a file that is too large for one part is split
            count = len(source.part_sizes(version)[0])
        return described._replace(checksum=checksum_of(found.headers), part_count=count)

    def attributes(self, found: SourceObject) -> Attributes:
        """The attributes that a copy gets, except for its encryption."""
        return replace(attributes_of(found.headers, found.tags, self._writers.is_class), lock=found.lock)

    def amend(self, bucket: Bucket, copy: Version, changed: Attributes) -> Version:
        """Give a copy the tags and the lock of `changed`. Raises Conflict if they were changed since `copy` was read,
        and Missing."""

        def apply(found: Version) -> Attributes:
            if found.seq != copy.seq or changed_attributes(found.attributes, copy.attributes):
                raise Conflict("the version changed concurrently")
            return replace(found.attributes, tags=changed.tags, lock=changed.lock)

        now_ms = self._sources.now_ms()
        replicate = change_tasks(bucket, "ObjectLock:Put", now_ms, MIGRATE.name)  # sends whatever has changed
        return self._store.version_amend(bucket.bucket_id, copy.key, version_ref_of(copy), apply, replicate)

    def is_in_force(self, lock: ObjectLock) -> bool:
        """Whether a retention may not have ended. When it began is unknown, so every gap counts."""
        return lock.until_ms > self._sources.date().reached_since(UNKNOWN_STAMP_MS)

    def _options(self, bucket: Bucket, found: SourceObject, origin: VersionOrigin) -> WriteOptions:
        attributes = attributes_of(found.headers, found.tags, self._writers.is_class)
        return WriteOptions(attributes, lock=self._lock(bucket, found), encryption=_encryption(found), origin=origin)

    def _lock(self, bucket: Bucket, found: SourceObject) -> ObjectLock:
        """Raises SourceFault if the copy would lose its protection."""
        if bucket.object_lock:
            return found.lock
        if found.lock.legal_hold or self.is_in_force(found.lock):
            raise SourceFault(
                "it is locked at the source, but the local bucket has no Object Lock; enable Object Lock, or grant the "
                "remote's access key s3:GetBucketObjectLockConfiguration"
            )
        return NO_LOCK

    def _call(self) -> RequestContext:
        return self._sources.call(SYSTEM)


def _is_amended(before: Attributes, after: Attributes) -> bool:
    is_stamped = before.replication.changed_ms != after.replication.changed_ms
    return is_stamped or bool(changed_attributes(before, after)) or before.acl != after.acl


def _unchanged(moving: MovingBucket, version: SourceVersion, here: Sequence[Version]) -> VersionCheck | None:
    """Keeps a takeover from replacing a null version that a client changes while `version` is copied."""
    old = next((copy for copy in here if copy.version_id == version.stored_id == NULL_VERSION), None)
    if old is None or moving.remote != VOLUME_REMOTE:
        return None

    def check(replaced: Version | None) -> None:
        if replaced is not None and (replaced.seq != old.seq or _is_amended(old.attributes, replaced.attributes)):
            raise PlaceTaken("a client has changed the version that would be replaced")

    return check


def is_copy(upload: Upload) -> bool:
    """Whether an upload is one of a copy, which clients do not see."""
    return f" {_INITIATOR}/" in upload.initiator


def _initiator(bucket: Bucket, origin: VersionOrigin) -> str:
    return f"{bucket.owner} {_INITIATOR}/{origin.version_id.hex()}/{origin.seq}/{origin.etag}"


def _encryption(found: SourceObject) -> EncryptionRequest | None:
    """SSE-S3 for every encrypted object, because the keys of the source's KMS are not available."""
    return _ENCRYPT if found.is_encrypted else None


def _algorithm(found: SourceObject) -> str:
    checksum = checksum_of(found.headers)
    return "" if checksum is None else checksum.algorithm


def _declared(version: SourceVersion, found: SourceObject) -> DeclaredChecksums:
    """The digests that the body of a single-part object must have. The copy keeps the checksum."""
    declared = DeclaredChecksums(bytes.fromhex(version.etag) if is_md5(version.etag) and found.has_md5_etags else None)
    checksum = checksum_of(found.headers)
    if checksum is None or checksum.kind == COMPOSITE:
        return declared
    try:
        return replace(
            declared, algorithm=checksum.algorithm, value=checksums.decode(checksum.algorithm, checksum.value)
        )
    except ValueError as error:
        raise SourceFault(f"the source reports an invalid {checksum.algorithm} checksum: {error}") from error


def _received_md5(error: S3Error) -> bytes | None:
    """Of a body that was rejected for its MD5; None for any other error."""
    is_mismatch = error.code == "BadDigest" and "CalculatedDigest" in error.fields
    return b64decode(error.fields["CalculatedDigest"]) if is_mismatch else None


def _reason(error: S3Error) -> str:
    if error.code == "BadDigest" and "ExpectedDigest" in error.fields:
        return "the received data does not match its ETag"
    if error.code == "BadDigest":
        return "the data does not match the checksum that the source reports"
    return f"{error.code}: {error.reason or error.message}"
