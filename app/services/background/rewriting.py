"""Rewrites the chunks of versions with another redundancy profile, or to other disks.

Memory holds one chunk at a time. A chunk is durable and verified in its new place before the version refers to it.
"""

import math
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from typing import Final

from app.core import limits
from app.core.checksums import hasher
from app.core.errors import Conflict, Corrupt, Missing
from app.core.model import BlobId, Bucket, ChunkEntry, ChunkId, RefId, Upload, Version
from app.core.partitions import beside, is_digest_of, partition_digest
from app.core.placement.cluster_map import blob_id_for, chunk_id_for, profile_number_of
from app.ports.metadata import ChunkMove, MetadataStore
from app.ports.storage import BlobName, ChunkReader, ChunkStore
from app.runtime.tasks import ThreadPool, Throttle
from app.services.background.rewrite_guard import RewriteGuard, WeakerChunk
from app.services.context import ClockAndIds
from app.services.placement.former_disk import is_on_former_disk, is_placed, layout_of, placed_store
from app.services.storage.body_hashing import CHUNK_ID_ALGORITHM
from app.services.storage.chunk_opener import ChunkOpener
from app.services.storage.storage_classes import ProfileSelector

_Misplaced = Callable[[BlobId], bool]
_Moved = Callable[[int], None] | None

LARGE_VERSION_BYTES: Final = 4 * limits.CHUNK_BYTES_MAX  # the transition of a larger one may take several calls
_REWRITE_SECONDS: Final = 3.0  # of one such call, from its first chunk


class RewriteUnfinished(Exception):
    """Some chunks of a version were moved. The same call continues with the others."""


class ChunkRewriter:
    """Rewrites the chunks of a version with the profile of another storage class, one after the other.

    Needs memory for one chunk. `grace_ms`: how long old chunks are kept for reads in progress, as by
    GarbageCollector."""

    def __init__(
        self,
        store: MetadataStore,
        chunks: ChunkStore,
        profiles: ProfileSelector,
        offload: ThreadPool,
        sources: ClockAndIds,
        grace_ms: int,
    ) -> None:
        self._store = store
        self._chunks = chunks
        self._present = ChunkOpener(store, chunks)
        self._profiles = profiles
        self._offload = offload
        self._sources = sources
        self._grace_ms = grace_ms
        self._guard = None if layout_of(chunks) is None else RewriteGuard(placed_store(chunks))

    def rewrite(self, bucket: Bucket, version: Version, storage_class: str, on_moved: _Moved = None) -> None:
        """Store every chunk of a version with the profile of `storage_class`; durable on return. Inline bytes stay.

        Raises as `move`."""
        profile = self._profiles.options_for(bucket, storage_class).profile

        def is_misplaced(blob_id: BlobId) -> bool:
            return profile_number_of(blob_id) != profile or is_on_former_disk(self._chunks, blob_id)

        if profile:
            self.move(version, profile, is_misplaced, on_moved)

    def move(self, version: Version, profile: int, is_misplaced: _Misplaced, on_moved: _Moved = None) -> int:
        """Store the misplaced chunks of a version again, with this profile. Returns their bytes. `on_moved` gets the
        length of each, and may raise to interrupt the move.

        Raises Missing or Conflict when the version was deleted or changed meanwhile, Corrupt for a damaged chunk,
        Full, and Unavailable. The latter includes WeakerChunk.
        """
        if not version.attributes.is_here:
            return 0
        contents = self._parts(version.ref_id) if version.part_count else [version.ref_id]
        return self._move_contents(contents, profile, is_misplaced, on_moved)

    def move_upload(self, upload: Upload, profile: int, is_misplaced: _Misplaced, on_moved: _Moved = None) -> int:
        """As `move`, for the parts of an open multipart upload."""
        return self._move_contents(self._parts(upload.upload_id), profile, is_misplaced, on_moved)

    def replace_blob(self, chunk: ChunkEntry, ref_id: RefId, profile: int) -> None:
        """Store a chunk again with this profile, under its present id. `ref_id`: one of its references. Raises as
        `move`."""
        data, _ = self._read(chunk, self._present.open)
        begun_ms = self._sources.now_ms()
        new = self._put(chunk.chunk_id, data, ref_id, profile)
        del data
        with self._verified(new, begun_ms, self._verify):
            self._replace(chunk.blob_id, new, ref_id)

    def _move_contents(
        self, contents: Iterable[RefId], profile: int, is_misplaced: _Misplaced, on_moved: _Moved
    ) -> int:
        moved = 0
        for ref_id in contents:
            number, more = 0, True
            while more:
                page = self._store.content_page(ref_id, number)
                for entry in dict.fromkeys(page.chunks):
                    if self._must_move(ref_id, entry, is_misplaced):
                        self._move(ref_id, number, entry, profile)
                        moved += entry.length
                        if on_moved is not None:
                            on_moved(entry.length)
                number, more = number + 1, page.more
        return moved

    def _must_move(self, ref_id: RefId, entry: ChunkEntry, is_misplaced: _Misplaced) -> bool:
        """The blob in the chunk's row decides. It has the profile of the listed one, unless that is from a single
        disk. An entry whose blob from there was replaced is moved too: the replacement may suit another version."""
        if not is_placed(self._chunks, entry.chunk_id, entry.blob_id):
            blob_id = self._store.chunks_live([entry.chunk_id], ref_id).get(entry.chunk_id, entry.blob_id)
            if blob_id != entry.blob_id:
                return True
        return is_misplaced(entry.blob_id)

    def _parts(self, upload_id: RefId) -> Iterator[RefId]:
        after = 0
        while parts := self._store.parts_scan(upload_id, after, limits.LIST_KEYS_MAX):
            yield from (part.ref_id for part in parts)
            after = parts[-1].number

    def _move(self, ref_id: RefId, page: int, old: ChunkEntry, profile: int) -> None:
        former = self._store.chunks_live([old.chunk_id], ref_id).get(old.chunk_id, old.blob_id)
        guard = self._guard if is_placed(self._chunks, old.chunk_id, former) else None  # one disk survives nothing
        if guard is not None:
            guard.check_planned(former, blob_id_for(profile, self._sources.new_id()))
        data, digest = self._read(old, self._present.open)
        chunk_id = chunk_id_for(profile, partition_digest(digest, ref_id))
        live = self._store.chunks_live([chunk_id], ref_id).get(chunk_id)

        def check(new: ChunkEntry) -> None:
            self._verify(new)
            if guard is not None:
                guard.check_stored(former, new.blob_id)

        def refer_to(new: ChunkEntry) -> None:
            not_before_ms = self._sources.now_ms() + self._grace_ms
            self._store.chunk_move(ChunkMove(ref_id, page, old, new, live is None, not_before_ms))

        if live is not None and is_placed(self._chunks, chunk_id, live):
            new = ChunkEntry(chunk_id, live, old.length)
            del data
            check(new)
            refer_to(new)
            return
        begun_ms = self._sources.now_ms()
        new = self._put(chunk_id, data, ref_id, profile)
        del data
        with self._verified(new, begun_ms, check):
            if live is None:
                refer_to(new)
                return
            # A single disk names a chunk by its whole digest, and 1 digest in 256 ends with the profile's number.
            self._replace(live, new, ref_id)
        refer_to(new)  # if this fails, the new blob must stay: the chunk's row names it

    def _put(self, chunk_id: ChunkId, data: bytearray, ref_id: RefId, profile: int) -> ChunkEntry:
        blob_id = blob_id_for(profile, self._sources.new_id())
        # The reference id is new: if this process ends before a row names the blob, garbage collection finds no such
        # reference, and deletes the blob as an orphan.
        self._chunks.put(BlobName(blob_id, chunk_id, beside(self._sources.new_id(), ref_id)), memoryview(data))
        return ChunkEntry(chunk_id, blob_id, len(data))

    @contextmanager
    def _verified(self, new: ChunkEntry, begun_ms: int, verify: Callable[[ChunkEntry], None]) -> Iterator[None]:
        """Verify a new blob, which the block publishes in one transaction. Deletes it if either is refused."""
        try:
            verify(new)
            if not 0 <= self._sources.now_ms() - begun_ms <= limits.ATTEMPT_SECONDS_MAX * 1000:
                raise Conflict("the write took so long that its blob may have been deleted as an orphan")
            yield
        except (Conflict, Missing, WeakerChunk):  # nothing refers to the new blob
            self._chunks.delete(new.blob_id)
            raise

    def _replace(self, old: BlobId, new: ChunkEntry, ref_id: RefId) -> None:
        if self._store.chunk_replace(new.chunk_id, old, new.blob_id, ref_id) != new.blob_id:
            raise Conflict("the chunk was released or got another blob meanwhile")

    def _verify(self, new: ChunkEntry) -> None:
        try:  # only this blob: the chunk's row may still name the old one
            self._read(new, lambda entry: self._chunks.open(entry.blob_id, entry.length))
        except Missing as error:
            raise Conflict("the new blob was deleted as an orphan before it was verified") from error

    def _read(self, entry: ChunkEntry, open_blob: Callable[[ChunkEntry], ChunkReader]) -> tuple[bytearray, bytes]:
        """The bytes of a chunk, and their digest. Raises Corrupt when it is not that of the chunk's id."""
        data = bytearray(entry.length)
        with open_blob(entry) as reader:
            for start in range(0, entry.length, limits.SLICE_BYTES):
                piece = reader.read(start, min(limits.SLICE_BYTES, entry.length - start))
                data[start : start + len(piece)] = piece
        hashing = hasher(CHUNK_ID_ALGORITHM)
        self._offload.call(hashing.update, memoryview(data))
        digest = hashing.digest()
        if not is_digest_of(entry.chunk_id, digest):
            raise Corrupt(f"checksum mismatch in chunk {entry.chunk_id.hex()}")
        return data, digest


class PacedRewriter:
    """Rewrites versions for lifecycle transitions. Concurrent calls share the rate of the throttle."""

    def __init__(self, rewriter: ChunkRewriter, throttle: Throttle, monotonic: Callable[[], float]) -> None:
        self._rewriter = rewriter
        self._throttle = throttle
        self._monotonic = monotonic

    def rewrite(self, bucket: Bucket, version: Version, storage_class: str) -> None:
        """As ChunkRewriter.rewrite. Raises RewriteUnfinished when a large version has had its time, so that it does
        not delay the rules of other buckets."""
        until_s = math.inf

        def on_moved(length: int) -> None:
            nonlocal until_s
            until_s = min(until_s, self._monotonic() + _REWRITE_SECONDS)
            self._throttle.spend(length)
            if version.size > LARGE_VERSION_BYTES and self._monotonic() >= until_s:
                raise RewriteUnfinished

        self._rewriter.rewrite(bucket, version, storage_class, on_moved)


class IncompleteChunk(Conflict):
    """A new chunk lacks fragments, so the old one was kept."""


class CompleteChunkRewriter(ChunkRewriter):
    """Does not settle for the write quorum: moves raise IncompleteChunk unless every fragment is stored."""

    def _verify(self, new: ChunkEntry) -> None:
        is_complete = placed_store(self._chunks).is_complete(new.blob_id)
        super()._verify(new)
        if not is_complete:
            raise IncompleteChunk("a device is full or failing, so new chunks would lack fragments")
