"""Writes a request body: split into chunks, hashed, deduplicated and durable, ready to be committed in one
transaction.

Chunks are durable before anything refers to them (docs/internals/storage.md). How they are protected until the commit
depends on the body's size:

A body of one chunk stays *unpinned*. Its blob is durable before the commit, which publishes chunk, reference and
version in one transaction. Without a commit the blob is deleted here, or after a crash by the scrub for orphaned
blobs.

A body of several chunks begins so too. Once it has many, or the client is slow, or one of them is stored already, it
is *pinned*: an intent in the metadata database protects every chunk.

Memory: a body uses two chunk buffers of the process-wide pool, each taken once its first bytes have arrived. It uses up
to four while it arrives faster than several disks store it. Bodies stored inline use none.

In an S3 worker, each chunk waits for its turn before it is received (app/services/admission).
"""

from collections import deque
from collections.abc import Callable, Iterable, Sequence
from contextlib import nullcontext
from functools import partial
from time import monotonic
from typing import Final, Self, TypeVar

import gevent
from gevent.event import AsyncResult
from gevent.lock import BoundedSemaphore

from app.core import limits
from app.core.checksums import digest, hasher
from app.core.encryption import DataKey, stored_size
from app.core.errors import Conflict, Full, Missing, Outdated, S3Error, StoreError
from app.core.model import BlobId, Body, BodyPiece, ChunkEntry, ChunkId, Content, FileSpan, RefId, Version
from app.core.partitions import beside, created_ms_of, in_partition, partition_digest
from app.core.placement.cluster_map import blob_id_for, chunk_id_for
from app.ports.metadata import MetadataStore
from app.ports.storage import BlobName, ChunkStore, chunks_at_once
from app.runtime.buffers import Buffer, BufferPool, NoMemory
from app.runtime.greenlets import run_beside
from app.runtime.lifetime import Release
from app.runtime.tasks import ThreadPool
from app.runtime.telemetry.tolerated import warn_on_error
from app.services.admission.turn import Turn
from app.services.admission.uploads import UploadAdmission
from app.services.context import ClockAndIds, RequestContext
from app.services.storage.backpressure import when_space_returns
from app.services.storage.body_hashing import CHUNK_ID_ALGORITHM, ParallelHasher
from app.services.storage.body_readers import (
    SEALED_CHUNK_BYTES,
    BodyReader,
    PeekableBody,
    PlainBodyReader,
    body_reader_for,
)
from app.services.storage.chunk_opener import ChunkOpener
from app.services.storage.storage_classes import SINGLE_MACHINE_OPTIONS, ContentOptions

_NO_MEMORY_MESSAGE: Final = "Please reduce your request rate: the memory for uploads is exhausted."

T = TypeVar("T")
PublishContent = Callable[[Content, frozenset[ChunkId], bool], T]
"""Commits a content in a transaction: (content, ids of chunks uploaded but not yet published, pinned) -> result."""


class PendingContent:
    """A body received and durable, but not yet visible. Use it in a `with` block: leaving that without `commit` deletes
    what was stored.

    `digests`: of the body, by algorithm. `size`: the body's, in bytes; `stored_size`: the content's. `profile`: the
    redundancy profile of its chunks.
    """

    def __init__(self, writer: "ObjectWriter", call: RequestContext, ref_id: RefId, size: int, profile: int) -> None:
        self.ref_id = ref_id
        self.size = size
        self.stored_size = size
        self._profile = profile
        self.digests: dict[str, bytes] = {}
        self._writer = writer
        self._call = call
        self._begun_s = monotonic()
        self._inline: bytes | None = None
        self._entries: list[ChunkEntry] = []
        self._uploaded: dict[ChunkId, BlobId] = {}
        self._pinned = False
        self._storing: deque[tuple[ChunkId, AsyncResult[ChunkEntry]]] = deque()  # the chunks after `_entries`
        self._deciding = BoundedSemaphore()
        """Held while `_storing` changes, or the chunks before it are pinned."""
        self._reuses_chunks = False
        self._is_unchecked = False
        self._view: memoryview | None = None  # bytes of the only chunk, which the commit may have to upload
        self._buffer: Buffer | None = None  # of the chunk that was received last
        self._hashing: ParallelHasher | None = None
        self._turn: Turn | None = None  # of the chunk that is being received, or of the only one

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._end_turn()
        if self._hashing is not None or self._pinned or self._uploaded:
            self.close()

    def close(self) -> None:
        """Return the buffer, and delete what was not committed."""
        self._end_turn()
        try:
            if self._hashing is not None:
                self._hashing.wait()
        finally:
            self._give_back_buffer()
            _abort_quietly(self)

    def commit(self, publish: PublishContent[T]) -> T:
        """Call `publish` with the content. On return the content belongs to the metadata store.

        If the chunk of an unpinned content was found already stored, but has lost its last reference meanwhile, it is
        uploaded and the commit repeated once. Raises SlowDown when the upload took longer than an unpinned one may,
        or when garbage collection ended its intent. Raises Conflict instead for reused chunks: the caller looks the
        source up again. Passes on Outdated.
        """
        if not self._pinned and self._age_s() > limits.ATTEMPT_SECONDS_MAX:
            raise S3Error(
                "SlowDown", reason=f"an upload without an intent took longer than {limits.ATTEMPT_SECONDS_MAX} s"
            )
        begun = monotonic()
        try:
            result = self._publish_again_after_conflict(publish)
        except Conflict as conflict:
            if self._reuses_chunks or isinstance(conflict, Outdated):
                raise
            raise S3Error("SlowDown", reason=f"garbage collection aborted the upload: {conflict}") from None
        self._pinned = False
        self._call.stages.add("commit", monotonic() - begun)
        return result

    def _publish_again_after_conflict(self, publish: PublishContent[T]) -> T:
        """Each of the two remedies applies at most once."""
        while True:
            try:
                return self._publish(publish)
            except Outdated:
                raise
            except Conflict:
                if self._pinned or self._view is None or (self._uploaded and not self._is_unchecked):
                    raise
                if self._is_unchecked:
                    self._use_stored_duplicate(self._view)
                else:
                    self._upload_released_chunk(self._view)

    def _use_stored_duplicate(self, view: memoryview) -> None:
        """Make up for the lookup that was skipped."""
        self._is_unchecked = False
        chunk_id = self._entries[0].chunk_id
        blob_id = self._look_up(chunk_id, view)
        if blob_id is not None:
            gevent.spawn(_delete_surplus, self._writer.chunks, self._uploaded.pop(chunk_id))
            self._entries = [ChunkEntry(chunk_id, blob_id, len(view))]

    def _look_up(self, chunk_id: ChunkId, view: memoryview) -> BlobId | None:
        """The readable blob of the only chunk, if it is stored already."""
        writer = self._writer
        live = writer.store.chunks_live([chunk_id], self.ref_id).get(chunk_id)
        writer.unique_in_a_row = 0 if live else writer.unique_in_a_row + 1
        return self._find_readable_blob(chunk_id, view, live)

    def _age_s(self) -> float:
        """Seconds since the upload began, by the clock that shows more. The system's clock may jump; the monotonic
        clock stops while the machine is suspended, but garbage collection of other gateways continues."""
        by_date_ms = self._writer.sources.now_ms() - created_ms_of(self.ref_id)
        return max(monotonic() - self._begun_s, by_date_ms / 1000)

    def _publish(self, publish: PublishContent[T]) -> T:
        """Call `publish` once. Uploaded blobs remain to be deleted by `abort` only if the store refused the commit.

        After any other failure (a killed request, a failed fsync) the commit may have taken effect, and then the
        blobs belong to this object and to every object that has shared their chunks since.
        """
        uploaded, self._uploaded = self._uploaded, {}
        try:
            return publish(self._content(), frozenset(uploaded), self._pinned)
        except (S3Error, Conflict, Missing, Full):
            self._uploaded = uploaded
            raise

    def _chunk_id(self, digest: bytes) -> ChunkId:
        return chunk_id_for(self._profile, partition_digest(digest, self.ref_id))

    def _content(self) -> Content:
        return Content(self.ref_id, self.stored_size, self._inline, tuple(self._entries), self._is_unchecked)

    def reuse_chunks(self, contents: Sequence[ChunkEntry | bytes]) -> None:
        """Make the content of chunks that are stored already. Raises Conflict when one has been released."""
        self._reuses_chunks = True
        entries = [each for each in contents if isinstance(each, ChunkEntry)]
        if len(contents) == 1 and not entries:
            self._inline = b"".join(each for each in contents if isinstance(each, bytes))
        elif not contents:
            self._inline = b""
        elif len(entries) == len(contents) <= limits.SWEEP_ROWS:
            self._entries = entries
        else:
            self._reuse_pinned(contents, entries)

    def _reuse_pinned(self, contents: Sequence[ChunkEntry | bytes], entries: Sequence[ChunkEntry]) -> None:
        store = self._writer.store
        self._pin()
        for start in range(0, len(entries), limits.SWEEP_ROWS):
            chunk_ids = [entry.chunk_id for entry in entries[start : start + limits.SWEEP_ROWS]]
            if len(store.pin(self.ref_id, chunk_ids)) != len(set(chunk_ids)):
                raise Conflict("a chunk of the source was released")
        for content in contents:
            if isinstance(content, ChunkEntry):
                self._entries.append(content)
            elif content:
                chunk_hasher = hasher(CHUNK_ID_ALGORITHM)
                chunk_hasher.update(content)
                chunk_id = self._chunk_id(chunk_hasher.digest())
                self._entries.append(self._store_pinned(chunk_id, memoryview(content)))

    def wait_for_turn(self, body: Body) -> None:
        """Return when the body may be received. Raises SlowDown."""
        if self._writer.admission is not None:
            self._turn = self._writer.admission.admit(self._call, body, self.size)

    def _begin_storing(self) -> None:
        if self._turn is not None:
            self._turn.begin_storing()

    def _end_turn(self) -> None:
        if self._turn is not None:
            self._turn.end()
            self._turn = None

    def receive_small(self, body: Body, algorithms: Iterable[str]) -> None:
        """Receive a body that is stored inline as it is."""
        view = memoryview(bytearray(self.size))
        if body.receive(view) != self.size:
            raise S3Error("IncompleteBody")
        _require_end(body)
        self._begin_storing()
        self._inline = data = bytes(view)
        self.digests = {name: digest(name, data) for name in algorithms}

    def receive(self, hashing: ParallelHasher, receiver: BodyReader, *, inline: bool) -> None:
        """Receive any other body."""
        self._hashing = hashing
        self.stored_size = receiver.stored_size
        if inline:
            self._inline = receiver.inline(hashing)
            self._begin_storing()
        elif len(receiver.chunks) == 1:
            self.receive_one_chunk(hashing, receiver)
        else:
            self.receive_chunks(hashing, receiver)
        if self._turn is not None and not self._turn.includes_commit:
            self._end_turn()

    def receive_one_chunk(self, hashing: ParallelHasher, receiver: BodyReader) -> None:
        view = self._receive_chunk(hashing, receiver, self.stored_size).view[: self.stored_size]
        self._view = view
        chunk_id = self._chunk_id(hashing.chunk_id())
        if self._age_s() > limits.ATTEMPT_SECONDS_MAX / 2:  # a slow client: leave time for the commit
            self._pin()
            self._entries.append(self._store_pinned(chunk_id, view))
            return
        self._is_unchecked = self._writer.skips_lookup(len(view))
        blob_id = None if self._is_unchecked else self._look_up(chunk_id, view)
        self._entries.append(ChunkEntry(chunk_id, blob_id or self._put_only_chunk(chunk_id, view), len(view)))

    def _put_only_chunk(self, chunk_id: ChunkId, view: memoryview) -> BlobId:
        """Stored content needs no space, so its upload must not fail because the lookup was skipped."""
        try:
            self._uploaded[chunk_id] = self._put(chunk_id, view)
        except Full:
            if not self._is_unchecked or (stored := self._look_up(chunk_id, view)) is None:
                raise
            self._is_unchecked = False
            return stored
        return self._uploaded[chunk_id]

    def receive_chunks(self, hashing: ParallelHasher, receiver: BodyReader) -> None:
        """Receive each chunk while those before are being stored, unless the uploads together take much memory."""
        pinning = gevent.spawn_later(limits.ATTEMPT_SECONDS_MAX / 2, self._pin_late)
        at_once = chunks_at_once(self._writer.chunks) if self._writer.serves_clients else 1
        try:
            turn = self._turn
            for length in receiver.chunks:
                with self._deciding:
                    while self._storing and self._is_memory_used():
                        self._await_stored(len(self._storing) - 1)
                        hashing.wait()  # so that the buffer is back in the pool
                if turn is not None and self._turn is None:
                    turn = turn.wait_for_next(length)
                    self._turn = turn
                buffer = self._receive_chunk(hashing, receiver, length)
                chunk_id = self._chunk_id(hashing.chunk_id())
                with self._deciding:
                    self._await_stored(at_once - 1)
                    self._prepare_for(chunk_id)
                    storing = run_beside(self._store_chunk, turn, chunk_id, buffer.view[:length], buffer.hold())
                    self._storing.append((chunk_id, storing))
                self._turn = None
                self._give_back_buffer()
            with self._deciding:
                self._await_stored(0)
                if not self._pinned and self._is_late():  # `_pin_late` had to wait
                    self._pin_all()
        finally:
            _join_uninterrupted([storing for _, storing in self._storing])  # `abort` must know their blobs
            with self._deciding:  # not in the middle of its work
                pinning.kill()
        if pinning.exception is not None:
            raise pinning.exception

    def _is_memory_used(self) -> bool:
        """Whether the oldest chunk must be stored before another is received. An upload that is alone gets one more."""
        lent = self._writer.pool.lent_bytes
        is_alone = lent <= len(self._storing) * limits.CHUNK_BYTES_MAX
        return lent > limits.BUFFERS_AHEAD_BYTES or (lent == limits.BUFFERS_AHEAD_BYTES and not is_alone)

    def _await_stored(self, left_max: int) -> None:
        """Wait until at most so many chunks are being stored. Raises the error of one that has failed."""
        while self._storing and (len(self._storing) > left_max or self._storing[0][1].ready()):
            self._entries.append(self._storing[0][1].get())
            self._storing.popleft()

    def _receive_chunk(self, hashing: ParallelHasher, receiver: BodyReader, length: int) -> Buffer:
        """Receive the next chunk. Its buffer is kept until `_give_back_buffer`. Raises SlowDown."""
        try:
            self._buffer = receiver.receive(hashing, length, self._call)
        except NoMemory as spent:
            raise S3Error("SlowDown", _NO_MEMORY_MESSAGE, reason=str(spent)) from None
        self._begin_storing()
        return self._buffer

    def _give_back_buffer(self) -> None:
        buffer, self._buffer, self._view = self._buffer, None, None
        if buffer is not None:
            buffer.give_back()

    def _pin(self) -> None:
        """Open an intent, which protects every chunk stored from now on."""
        self._writer.store.intent_open(self.ref_id, self._call.now_ms + limits.INTENT_SECONDS * 1000)
        self._pinned = True

    def _prepare_for(self, chunk_id: ChunkId) -> None:
        """Before one of several chunks is stored. They are pinned once there are many, after a time, or when one is
        there already: that one could lose its last reference before the commit."""
        if any(chunk_id == other for other, _ in self._storing):  # it is stored only once
            self._await_stored(0)
        if not self._pinned:
            is_long = len(self._entries) + len(self._storing) >= limits.UNPINNED_CHUNKS_MAX
            if is_long or self._is_late() or self._writer.store.chunks_live([chunk_id], self.ref_id):
                self._pin_all()

    def _is_late(self) -> bool:
        return self._age_s() > limits.ATTEMPT_SECONDS_MAX / 2

    def _pin_all(self) -> None:
        """With the chunks in progress. It is not interrupted, because `abort` must know whether there is an intent."""
        self._await_stored(0)
        pinning = run_beside(self._pin_uploaded)
        _join_uninterrupted([pinning])
        pinning.get()

    def _store_chunk(self, turn: Turn | None, chunk_id: ChunkId, view: memoryview, release: Release) -> ChunkEntry:
        """The content does not become pinned meanwhile."""
        try:
            if self._pinned:
                return self._store_pinned(chunk_id, view)
            if chunk_id not in self._uploaded:
                self._uploaded[chunk_id] = self._put(chunk_id, view)
            return ChunkEntry(chunk_id, self._uploaded[chunk_id], len(view))
        finally:
            release()
            if turn is not None:
                turn.end()

    def _pin_late(self) -> None:
        """Pin the chunks of a slow client, before garbage collection takes them for what a dead writer left."""
        with self._deciding:
            gevent.wait([storing for _, storing in self._storing])
            if all(storing.successful() for _, storing in self._storing):  # otherwise the upload fails
                self._await_stored(0)
                if self._uploaded and not self._pinned:
                    self._pin_uploaded()

    def _pin_uploaded(self) -> None:
        """Open an intent, and publish the chunks uploaded so far."""
        self._pin()
        if not self._uploaded:
            return
        store = self._writer.store
        store.pin(self.ref_id, list(self._uploaded))
        self._uploaded.clear()  # from now on other objects may share them
        blobs = store.publish(self.ref_id, [(each.chunk_id, each.blob_id, each.length) for each in self._entries])
        self._entries = [each._replace(blob_id=blobs[each.chunk_id]) for each in self._entries]

    def _store_pinned(self, chunk_id: ChunkId, view: memoryview) -> ChunkEntry:
        store = self._writer.store
        blob_id = self._find_readable_blob(chunk_id, view, store.pin(self.ref_id, [chunk_id]).get(chunk_id))
        if blob_id is None:
            new_blob_id = self._put(chunk_id, view)
            blob_id = store.publish(self.ref_id, [(chunk_id, new_blob_id, len(view))])[chunk_id]
        return ChunkEntry(chunk_id, blob_id, len(view))

    def _find_readable_blob(self, chunk_id: ChunkId, view: memoryview, blob_id: BlobId | None) -> BlobId | None:
        """The blob of a chunk that is already stored, or None: upload the chunk.

        Deduplication relies only on bytes that can be read back: a blob that is damaged or missing is replaced by one
        with these bytes, for every object that refers to the chunk.
        """
        if blob_id is None or self._writer.present.is_readable(blob_id, len(view)):
            return blob_id
        if not self._pinned and self._age_s() > limits.ATTEMPT_SECONDS_MAX:
            return None
        new_blob_id = self._put(chunk_id, view)
        current_blob_id = self._writer.store.chunk_replace(chunk_id, blob_id, new_blob_id, self.ref_id)
        if current_blob_id is None:
            self._writer.chunks.delete(new_blob_id)
        return current_blob_id

    def _put(self, chunk_id: ChunkId, view: memoryview) -> BlobId:
        writer = self._writer

        def put() -> BlobId:
            blob_id = blob_id_for(self._profile, writer.sources.new_id())
            writer.chunks.put(BlobName(blob_id, chunk_id, self.ref_id), view)
            return blob_id

        self._call.stages.chunks += 1
        writing = nullcontext() if writer.admission is None else writer.admission.bottleneck.writing
        with self._call.stages.timed("chunk_put"), writing:
            return when_space_returns(writer.store, put, writer.pause)

    def _upload_released_chunk(self, view: memoryview) -> None:
        entry = self._entries[0]
        blob_id = self._put(entry.chunk_id, view)
        self._uploaded[entry.chunk_id] = blob_id
        self._entries = [ChunkEntry(entry.chunk_id, blob_id, entry.length)]

    def abort(self) -> None:
        """Delete what was not committed. No commit can have published these blobs, so nothing refers to them."""
        if self._pinned:
            self._pinned = False
            self._writer.store.intent_abort(self.ref_id)
        for blob_id in self._uploaded.values():
            self._writer.chunks.delete(blob_id)
        self._uploaded.clear()


class ObjectWriter:
    """Writes bodies as content. One per worker process. `admission`: None for background work, which paces itself."""

    def __init__(
        self,
        store: MetadataStore,
        chunks: ChunkStore,
        pool: BufferPool,
        offload: ThreadPool,
        sources: ClockAndIds,
        admission: UploadAdmission | None = None,
    ) -> None:
        self.admission = admission
        self.serves_clients = admission is not None
        self.store = store
        self.chunks = chunks
        self.present = ChunkOpener(store, chunks)
        self.sources = sources
        self.pool = pool
        self.offload = offload
        self.pause: Callable[[float], object] = gevent.sleep
        self.unique_in_a_row = 0  # of the chunks that were looked up

    def skips_lookup(self, length: int) -> bool:
        """Whether a chunk is uploaded at once. If it is a duplicate, the commit notices, and the upload is undone."""
        return length <= limits.UNCHECKED_CHUNK_BYTES_MAX and self.unique_in_a_row >= limits.UNIQUE_CHUNKS_BEFORE_SKIP

    def write(
        self,
        call: RequestContext,
        body: Body,
        algorithms: Iterable[str],
        storage_options: ContentOptions = SINGLE_MACHINE_OPTIONS,
        data_key: DataKey | None = None,
    ) -> PendingContent:
        """Receive the whole body. On return every chunk is durable and every digest known, but nothing is visible yet.

        `body.length` must be known. `algorithms`: digests to compute, always of the plaintext. `storage_options`: the
        redundancy profile of the chunks. With a `data_key`, encrypted frames are stored. Raises what the body raises
        (IncompleteBody, RequestTimeout, signature errors), SlowDown (no turn), Full, Unavailable.
        """
        if body.length is None:
            raise S3Error("MissingContentLength")
        size = body.length
        ref_id = in_partition(self.sources.new_id(), storage_options.partition)
        pending = PendingContent(self, call, ref_id, size, storage_options.profile)
        if data_key is None and size <= storage_options.inline_bytes:
            self.require_space(size)
            pending.wait_for_turn(body)
            try:
                pending.receive_small(body, algorithms)
            except BaseException:
                pending.close()
                raise
            return pending
        frames = None if data_key is None else data_key.frame_cipher(ref_id, size)
        receiver = body_reader_for(PeekableBody(body), size, self.pool, frames)
        return self._receive(pending, body, receiver, algorithms, storage_options.inline_bytes)

    def write_frames(
        self, call: RequestContext, body: Body, algorithms: Iterable[str], storage_options: ContentOptions
    ) -> PendingContent:
        """As `write`, for a body of frames that are encrypted already. No frame is divided between chunks."""
        if body.length is None:
            raise S3Error("MissingContentLength")
        receiver = PlainBodyReader(PeekableBody(body), body.length, self.pool, stored_size(SEALED_CHUNK_BYTES))
        ref_id = in_partition(self.sources.new_id(), storage_options.partition)
        pending = PendingContent(self, call, ref_id, body.length, storage_options.profile)
        return self._receive(pending, body, receiver, algorithms, storage_options.inline_bytes)

    def _receive(
        self, pending: PendingContent, body: Body, receiver: BodyReader, algorithms: Iterable[str], inline_bytes: int
    ) -> PendingContent:
        inline = receiver.stored_size <= inline_bytes
        if inline:
            self.require_space(receiver.stored_size)
        else:
            self._require_database_space()
        hashing = ParallelHasher(self.offload, algorithms)
        pending.wait_for_turn(body)
        try:
            pending.receive(hashing, receiver, inline=inline)
            _require_end(body)
            pending.digests = hashing.finish()
        except BaseException:
            pending.close()
            raise
        return pending

    def require_space(self, inline_size: int = 0) -> None:
        """Raises Full. Chunks are refused by their store; deletions need free space in the database too."""
        if self.chunks.bytes_free() <= inline_size:
            when_space_returns(self.store, partial(self._require_chunk_space, inline_size), self.pause)
        self._require_database_space()

    def _require_chunk_space(self, inline_size: int) -> None:
        if self.chunks.bytes_free() <= inline_size:
            raise Full("not enough free space (disk_reserve_bytes)")

    def _require_database_space(self) -> None:
        if self.store.is_disk_full():
            raise Full("not enough free space on the disk of the database")

    def digests(self, pieces: Iterable[BodyPiece], algorithms: Iterable[str]) -> dict[str, bytes]:
        """The digests of stored bytes by algorithm: one piece is hashed while the next is read.

        `pieces` must be bytes that do not change after they are returned.
        """
        hashing = ParallelHasher(self.offload, algorithms)
        try:
            for piece in pieces:
                if isinstance(piece, FileSpan):
                    raise TypeError("file spans cannot be hashed: read the object with spans=False")
                hashing.update(memoryview(piece), None, in_chunk=False)
            return hashing.finish()
        finally:
            hashing.wait()

    def reuse_chunks(
        self,
        call: RequestContext,
        source: Version,
        size: int,
        contents: Sequence[ChunkEntry | bytes],
        storage_options: ContentOptions = SINGLE_MACHINE_OPTIONS,
    ) -> PendingContent:
        """A content of `size` bytes made of stored chunks of `source`, without reading or writing them. It is in
        the source's partition, so only a bucket of that partition accepts it.

        Encrypted frames can be decrypted only under their own content id, unless a SealOrigin names it. Chunks keep
        their redundancy profiles; `storage_options` apply to chunks made of inline bytes. Raises Conflict, here or from
        the commit, when a chunk was released meanwhile.
        """
        pending = PendingContent(
            self, call, beside(self.sources.new_id(), source.bucket_id), size, storage_options.profile
        )
        try:
            pending.reuse_chunks(contents)
        except BaseException:
            pending.close()
            raise
        return pending


def _delete_surplus(chunks: ChunkStore, blob_id: BlobId) -> None:
    """Runs beside its request, because a deletion waits for every device. There are few: each makes its worker look up
    the next UNIQUE_CHUNKS_BEFORE_SKIP chunks."""
    with warn_on_error("the second blob of a chunk was not deleted, and is left to garbage collection", StoreError):
        chunks.delete(blob_id)


def _abort_quietly(pending: PendingContent) -> None:
    try:
        pending.abort()
    except StoreError:
        return  # garbage collection and the scrub for orphaned blobs delete what remains


def _join_uninterrupted(storing: "Sequence[AsyncResult[ChunkEntry] | AsyncResult[None]]") -> None:
    """Return when all have ended. An exception thrown into the waiting greenlet is raised only then."""
    thrown: BaseException | None = None
    for each in storing:
        while not each.ready():
            try:
                each.wait()
            except BaseException as error:  # noqa: BLE001 - raised again below, once the chunks are stored
                thrown = error
    if thrown is not None:
        raise thrown


def _require_end(body: Body) -> None:
    if body.receive(memoryview(bytearray(1))):
        raise S3Error("IncompleteBody", reason="the body is longer than declared")
