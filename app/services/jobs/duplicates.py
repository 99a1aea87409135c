"""Writes a new version that has the stored bytes of another, with the same ETag, checksum and parts.

Every content gets a new id with its own chunk references, so the two versions are independent although no chunk is
copied. Only the bytes of a tier are fetched. A version with parts is assembled as a multipart upload, so that no
transaction grows with its size.
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager, nullcontext, suppress
from dataclasses import replace
from functools import partial
from hashlib import blake2b
from typing import Final, NamedTuple

from gevent.lock import BoundedSemaphore

from app.core import limits
from app.core.encryption import xor_ids
from app.core.errors import Missing, PlaceTaken, StoreError
from app.core.model import Attributes, Bucket, BucketId, ChunkId, Content, Part, RefId, Upload, Version
from app.core.partitions import beside, partition_of
from app.core.s3.inheritance import Write
from app.core.s3.versions import least_seq
from app.ports.metadata import Commit, Completion, MetadataStore, PartCommit, VersionCheck
from app.services.context import RequestContext
from app.services.events import write_tasks
from app.services.s3.commit_times import dated_at_commit
from app.services.s3.objects import NewObjectBuilder, replacing_check
from app.services.storage.reader import ObjectReader, StoredContent
from app.services.storage.writer import ObjectWriter, PendingContent
from app.services.tiering.fetching import TierFetcher

_TRANSFERS_MAX: Final = 4  # objects whose bytes are read and written at once; each takes two chunk buffers
_TIME_BYTES: Final = 6  # at the start of an id
_INITIATOR: Final = "arn:aws:zapfs:::jobs/"


class Duplicate(NamedTuple):
    """The version to write. `attributes`: complete except for the encryption, which follows from the source's.
    `check`: the precondition on the key. `ignores_quota`: the write is allowed above a quota. `is_verified`: the
    caller has read the source's local data. `placed`: the version keeps the source's id, place and time, and replaces
    no other. `site_mark`: it is a version of the primary site instead (see Commit), to which no quota applies, and
    `check` gets each version that it replaces. `on_wrong_checksum`: see ContentCheck."""

    bucket: Bucket
    key: bytes
    owner: str
    attributes: Attributes
    write: Write
    check: VersionCheck
    ignores_quota: bool = False
    is_verified: bool = False
    placed: bool = False
    site_mark: bytes = b""
    on_wrong_checksum: Callable[[], object] | None = None


class Duplicator:
    """One per process. `transfers`: held while an object's bytes are read and written."""

    def __init__(
        self,
        store: MetadataStore,
        reader: ObjectReader,
        writer: ObjectWriter,
        new_objects: NewObjectBuilder,
        *,
        shares_chunks: bool = True,
    ) -> None:
        self._store = store
        self._reader = reader
        self._writer = writer
        self._new_objects = new_objects
        self._fetcher = TierFetcher(reader, writer, new_objects.sealing)
        self.transfers = BoundedSemaphore(_TRANSFERS_MAX)
        self._shares_chunks = shares_chunks

    def copying_from(self, reader: ObjectReader) -> "Duplicator":
        """A duplicator for the versions of another store, whose bytes are all verified and written again."""
        other = Duplicator(self._store, reader, self._writer, self._new_objects, shares_chunks=False)
        other.transfers = self.transfers
        return other

    def duplicate(self, call: RequestContext, source: Version, wanted: Duplicate) -> None:
        """Durable and visible on return; the caller has authorized it. Raises Missing or Conflict when the source's
        bytes were released meanwhile, QuotaExceeded, Full, KMS.*, and what the check raises."""
        self._writer.require_space()
        if not wanted.site_mark:
            self._check_early(call, source, wanted)
        if source.part_count:
            self._duplicate_parts(call, source, wanted)
            return
        (content,) = self._reader.stored_contents(source)
        with self._content(call, source, content, wanted) as pending:
            version = self._version(call, source, wanted, pending.ref_id, xor_ids(pending.ref_id, source.ref_id))
            call, version = self._dated(call, version, wanted)
            self._reserve_quota(call, source, wanted)
            unlocked, announce = _replaced_check(call, wanted), write_tasks(call, wanted.bucket, wanted.write)
            pending.commit(
                lambda written, uploaded, pinned: self._store.commit(
                    Commit(
                        version,
                        written,
                        wanted.check,
                        uploaded,
                        pinned,
                        unlocked,
                        announce,
                        placed=wanted.placed,
                        site_mark=wanted.site_mark,
                    )
                )
            )

    def _check_early(self, call: RequestContext, source: Version, wanted: Duplicate) -> None:
        """Before work that a refusal would waste."""
        if source.part_count or not self._can_share(source, wanted):
            wanted.check(self._current(wanted))
        if not self._shares_chunks:
            self._new_objects.quotas.check(call, wanted.bucket, source.size, 1)

    def _dated(self, call: RequestContext, version: Version, wanted: Duplicate) -> tuple[RequestContext, Version]:
        return (call, version) if wanted.placed else dated_at_commit(self._writer, call, wanted.bucket, version)

    def _can_share(self, source: Version, wanted: Duplicate) -> bool:
        is_beside = partition_of(source.bucket_id) == partition_of(wanted.bucket.bucket_id)
        return self._shares_chunks and source.attributes.is_here and is_beside

    def _reserve_quota(self, call: RequestContext, source: Version, wanted: Duplicate) -> None:
        if not wanted.ignores_quota:
            self._new_objects.quotas.reserve(call, wanted.bucket, source.size, 1)

    def _current(self, wanted: Duplicate) -> Version | None:
        try:
            return self._store.current(wanted.bucket.bucket_id, wanted.key)
        except Missing:
            return None

    def _version(self, call: RequestContext, source: Version, wanted: Duplicate, ref_id: RefId, mask: bytes) -> Version:
        bucket, attributes, version_id = wanted.bucket, wanted.attributes, self._writer.sources.new_id()
        encryption = self._new_objects.sealing.for_shared_frames(source, bucket, wanted.key, mask)
        return source._replace(
            bucket_id=bucket.bucket_id,
            key=wanted.key,
            version_id=source.version_id if wanted.placed else version_id,
            seq=source.seq if wanted.placed else least_seq(bucket, call.now_ms, version_id),
            ref_id=ref_id,
            modified_ms=source.modified_ms if wanted.placed else call.now_ms,
            owner=wanted.owner,
            attributes=attributes
            if encryption is attributes.encryption
            else replace(attributes, encryption=encryption),
        )

    @contextmanager
    def _content(
        self, call: RequestContext, source: Version, content: StoredContent, wanted: Duplicate
    ) -> Iterator[PendingContent]:
        if self._can_share(source, wanted):
            entries = self._reader.stored_entries(source, content)
            if not wanted.is_verified:
                self._reader.verify_replacement(source, entries, wanted.bucket, wanted.key, wanted.check)
            with self._writer.reuse_chunks(call, source, content.stored_size, entries) as pending:
                yield pending
            return
        options = self._new_objects.profiles.options_for(wanted.bucket, wanted.attributes.storage_class)
        is_small = source.attributes.is_here and content.stored_size <= options.inline_bytes  # it needs no buffer
        with (
            nullcontext() if is_small else self.transfers,
            self._fetcher.fetch(call, source, content, options, wanted.on_wrong_checksum) as pending,
        ):
            yield pending

    def _duplicate_parts(self, call: RequestContext, source: Version, wanted: Duplicate) -> None:
        """One mask leads from the ids of all new parts to those of the source's, so a version records 16 bytes however
        many parts it has. The mask is random, except that it leaves the time in each id as it is, and leads to the
        new partition."""
        bucket = wanted.bucket
        new_id = self._writer.sources.new_id
        upload_id = beside(new_id(), bucket.bucket_id)
        moved = 0 if partition_of(source.ref_id) == partition_of(upload_id) else source.ref_id[0] ^ upload_id[0]
        mask = bytes([moved]).ljust(_TIME_BYTES, b"\0") + blake2b(new_id(), digest_size=10).digest()
        version = self._version(call, source, wanted, upload_id, mask)
        self._reserve_quota(call, source, wanted)
        upload = Upload(version.ref_id, bucket.bucket_id, wanted.key, wanted.owner, call.now_ms, version.attributes)
        self._store.upload_create(replace(upload, initiator=f"{wanted.owner} {_INITIATOR}{call.request_id}"))
        try:
            parts = []
            for part, content in zip(self._reader.all_parts(source), self._reader.stored_contents(source), strict=True):
                parts.append(replace(part, upload_id=upload.upload_id, ref_id=xor_ids(part.ref_id, mask)))
                with self._content(call, source, content, wanted) as pending:
                    pending.commit(partial(self._commit_part, parts[-1]))
            call, version = self._dated(call, version, wanted)
            unlocked, announce = _replaced_check(call, wanted), write_tasks(call, bucket, wanted.write)
            self._store.complete_upload(
                Completion(
                    version, parts, wanted.check, unlocked, announce, placed=wanted.placed, site_mark=wanted.site_mark
                )
            )
        except BaseException:
            with suppress(Missing):
                self._store.upload_abort(upload.upload_id)
            raise

    def _commit_part(self, part: Part, content: Content, uploaded: frozenset[ChunkId], pinned: bool) -> None:
        """The content was prepared under an id of its own, whose intent protects pinned chunks until the part refers
        to them."""
        self._store.part_commit(PartCommit(part, content._replace(ref_id=part.ref_id), uploaded))
        if pinned:
            with suppress(StoreError):  # the intent expires otherwise
                self._store.intent_abort(content.ref_id)

    def abort_uploads(self, bucket_id: BucketId, job_id: str) -> None:
        """Abort the uploads that an interrupted attempt of a job left."""
        key = after = b""
        while page := self._store.uploads_scan(bucket_id, key, after, None, limits.LIST_KEYS_MAX):
            for upload in page:
                if upload.initiator.endswith(f" {_INITIATOR}{job_id}"):
                    with suppress(Missing):
                        self._store.upload_abort(upload.upload_id)
            key, after = page[-1].key, page[-1].upload_id


def _replaced_check(call: RequestContext, wanted: Duplicate) -> VersionCheck | None:
    def refuse(_: Version | None) -> None:
        raise PlaceTaken("the key has another null version")

    if wanted.site_mark:
        return wanted.check
    return refuse if wanted.placed else replacing_check(call, wanted.bucket)
