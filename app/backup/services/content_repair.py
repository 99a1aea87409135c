"""Replaces the damaged chunks and inline data of a version in place. No attribute changes, so locks are no obstacle.

The data of a source is used only where the stored data is damaged, and only if it matches the stored hash or checksum.
"""

from collections.abc import Iterable, Iterator
from contextlib import suppress
from typing import Final, Protocol

from app.backup.services.chunks import read_chunk, verify_chunk
from app.backup.services.objects import LiveStores, data_key_of, verify_live_object
from app.core.checksums import hasher
from app.core.content_checks import verify_inline
from app.core.errors import Corrupt, DataUnavailable, Missing, S3Error
from app.core.model import Bucket, ChunkEntry, ContentPage, Version
from app.core.partitions import partition_digest
from app.core.placement.cluster_map import blob_id_for, chunk_id_for
from app.ports.metadata import ChunkMove
from app.ports.storage import BlobName, DiskError
from app.services.jobs.records import UNCHANGED, UNCHECKED
from app.services.s3.objects import NewObjectBuilder
from app.services.storage.body_hashing import CHUNK_ID_ALGORITHM
from app.services.storage.chunk_opener import ChunkOpener
from app.services.storage.content_check import ContentCheck
from app.services.storage.reader import ObjectReader, StoredContent

REPAIRED: Final = "repaired"
RESTORE_INSTEAD: Final = "Restore the object instead, without --repair."


class RepairSource(Protocol):
    """Other copies of one version's data. Both methods raise if they have none."""

    def chunk(self, entry: ChunkEntry, stored_start: int, /) -> bytes:
        """The bytes of a chunk, which begins at this offset in the stored bytes of the version."""

    def inline(self, content: StoredContent) -> Iterable[bytes]:
        """Candidates for the stored bytes of a content. It raises after the last."""


class ContentRepair:
    """Raises StoreError and S3Error. `dry_run`: only find out whether a repair would succeed."""

    def __init__(
        self, here: LiveStores, reader: ObjectReader, builder: NewObjectBuilder, *, dry_run: bool = False
    ) -> None:
        self._here = here
        self._store = here.store
        self._reader = reader
        self._builder = builder
        self._dry_run = dry_run

    def repair(self, bucket: Bucket, version: Version, source: RepairSource) -> set[str]:
        """The outcomes for the pieces of a local version: REPAIRED, UNCHANGED and UNCHECKED."""
        self._builder.sealing.require_key(version)
        outcomes = {
            outcome
            for content in self._reader.stored_contents(version)
            for outcome in self._repair_content(bucket, version, content, source)
        }
        if REPAIRED in outcomes and not self._dry_run:
            verify_live_object(self._reader, self._builder.sealing, version, self._here)
        return outcomes

    def _repair_content(
        self, bucket: Bucket, version: Version, content: StoredContent, source: RepairSource
    ) -> Iterator[str]:
        page = self._store.content_page(content.ref_id, 0)
        if page.inline is not None:
            yield self._repair_inline(version, content, page.inline, source)
            return
        try:
            self._reader.stored_entries(version, content)
        except Corrupt as error:
            raise beyond_repair(f"Its record in the database is damaged ({error}). {RESTORE_INSTEAD}") from error
        start = content.stored_start
        while True:
            seen: set[ChunkEntry] = set()
            for entry in page.chunks:
                if entry not in seen and (blob := self._damaged_blob(page, entry)):
                    self._replace(bucket, version, page, (entry, blob), source.chunk(entry, start))
                    yield REPAIRED
                seen.add(entry)
                start += entry.length
            if not page.more:
                return
            page = self._store.content_page(content.ref_id, page.page + 1)

    def _repair_inline(self, version: Version, content: StoredContent, data: bytes, source: RepairSource) -> str:
        key = data_key_of(self._builder.sealing, version)
        is_plain = version.attributes.encryption is None
        if key is None and not is_plain:
            return UNCHECKED

        def is_intact(candidate: bytes) -> bool:
            with suppress(Corrupt):  # a mismatch is the result
                if is_plain:
                    verify_inline(candidate, content.size, content.checksum, content.etag)
                else:
                    verify_inline(candidate, content.stored_size, None, "")
                    ContentCheck(version, content, key).update(candidate)
                return True
            return False

        if is_intact(data):
            return UNCHANGED
        saved = next(filter(is_intact, source.inline(content)))
        if not self._dry_run:
            self._store.inline_replace(content.ref_id, saved)
        return REPAIRED

    def _damaged_blob(self, page: ContentPage, entry: ChunkEntry) -> bytes:
        """The id of the chunk's blob if that cannot be read; otherwise b""."""
        blob_id = self._store.chunks_live([entry.chunk_id], page.ref_id).get(entry.chunk_id)
        if blob_id is None:
            raise Missing(f"The database has no record of one of its chunks. {RESTORE_INSTEAD}")
        return b"" if self._is_intact(entry._replace(blob_id=blob_id)) else blob_id

    def _replace(
        self, bucket: Bucket, version: Version, page: ContentPage, damaged: tuple[ChunkEntry, bytes], data: bytes
    ) -> None:
        entry, blob_id = damaged
        verify_chunk(data, entry, self._here.offload)
        if self._dry_run:
            return
        new = self._put(bucket, version, page, data)
        if new.chunk_id != entry.chunk_id:  # its profile is not the one that the object would get now
            now_ms = self._here.sources.now_ms()
            self._store.chunk_move(ChunkMove(page.ref_id, page.page, entry, new, uploaded=True, not_before_ms=now_ms))
        elif self._store.chunk_replace(entry.chunk_id, blob_id, new.blob_id, page.ref_id) is None:
            self._here.chunks.delete(new.blob_id)

    def _put(self, bucket: Bucket, version: Version, page: ContentPage, data: bytes) -> ChunkEntry:
        """Store a chunk and read it back. The orphan scan removes a blob that is never published."""
        profile = self._builder.profiles.options_for(bucket, version.attributes.storage_class).profile
        hashing = hasher(CHUNK_ID_ALGORITHM)
        self._here.offload.call(hashing.update, memoryview(data))
        blob_id = blob_id_for(profile, self._here.sources.new_id())
        new = ChunkEntry(chunk_id_for(profile, partition_digest(hashing.digest(), page.ref_id)), blob_id, len(data))
        self._here.chunks.put(BlobName(blob_id, new.chunk_id, page.ref_id), memoryview(data))
        if not self._is_intact(new):
            raise DataUnavailable("the repaired data cannot be read back; check the disks")
        return new

    def _is_intact(self, entry: ChunkEntry) -> bool:
        try:
            read_chunk(ChunkOpener(self._store, self._here.chunks), entry, self._here.offload)
        except (Missing, Corrupt, DataUnavailable, DiskError):
            return False
        return True


def beyond_repair(text: str) -> S3Error:
    """The error for a version that this source cannot repair."""
    return S3Error("InvalidObjectState", text)
