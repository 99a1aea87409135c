"""The chunk store of one device directory: group commit, verified reads.

- `recovery.recover` must have run on the device, unless it was closed cleanly or is open in another store.
- A store is created after the fork, and its methods are called by greenlets of one thread only.
- A put returns when the blob is durable and in the index. The puts of many greenlets share one fdatasync.
- A reader holds a lease (a lock on the record's first byte), so that no other process deletes or moves the record
  meanwhile.
- Every byte is verified against the record's block table before it is returned.

Manual: docs/internals/storage.md.
"""

from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack
from functools import partial
from itertools import islice
from typing import Any, TypeVar

from gevent.event import Event

from app.adapters.storage import disk_order, index_check, recovery, system_calls
from app.adapters.storage.blob_readers import BlobReaders, SegmentReader
from app.adapters.storage.compaction import SegmentMaintenance
from app.adapters.storage.deletion import DeleteOutcome, delete_blobs
from app.adapters.storage.device_files import DeviceFiles
from app.adapters.storage.disk_budget import DiskBudget
from app.adapters.storage.index import Index
from app.adapters.storage.index_checkpoints import IndexCheckpoints
from app.adapters.storage.index_watch import IndexWatch, check_index
from app.adapters.storage.segment_writer import BlobWrite, SegmentWriter
from app.adapters.storage.small_records import SmallRead, read_small_records
from app.core.checksums import block_checksums
from app.core.errors import Corrupt, Missing, StoreError, Unavailable, copy_error
from app.core.limits import (
    BATCH_BYTES_MAX,
    BULK_BYTES_MAX,
    CHUNK_BYTES_MAX,
    COMMIT_BATCH_MAX,
    FAST_INLINE_BYTES_MAX,
    INDEX_PAGE_NAMES,
    SLICE_BYTES,
)
from app.core.model import BlobId, FileSpan
from app.ports.storage import (
    BlobFootprint,
    BlobName,
    BlobRange,
    ChunkStoreStats,
    DiskPage,
    DiskPosition,
    GroupDigests,
    ScrubPage,
)
from app.runtime.batches import BatchLimits, BatchQueue
from app.runtime.tasks import ThreadPool
from app.runtime.telemetry.tolerated import warn

T = TypeVar("T")


class SegmentStore:
    """app.ports.storage.ChunkStore. Raises Unavailable when the device needs a recovery."""

    def __init__(self, device: DeviceFiles, offload: ThreadPool) -> None:
        self._offload = offload
        self._device, self._lock = recovery.join_device(device)
        device = self._device
        with ExitStack() as unless_opened:
            unless_opened.callback(recovery.close_device, device, self._lock)
            self._index = offload.call(_open_index, device)
            unless_opened.callback(self._index.close)
            try:
                self.identity = device.identity()
                self.watch = IndexWatch(device, self._index, offload)
            except OSError as error:
                raise system_calls.store_error(error, f"opening {device.root}") from error
            unless_opened.pop_all()
        self.budget = DiskBudget(device.directory, device.clock)
        self._writer = SegmentWriter(device, self._index)
        self._checkpoints = IndexCheckpoints(self._index, offload)
        self._readers = BlobReaders(device, self._index, offload, self._read)
        self._maintenance = SegmentMaintenance(device, self._index, self.budget.rest)
        self._tasks: BatchQueue[Callable[[], Any], Any] = BatchQueue(
            lambda batch: offload.call(_call_all, batch), lambda _: 1, BatchLimits(1, 1)
        )
        self._small_reads: BatchQueue[Callable[[], Any], list[memoryview | None]] = BatchQueue(
            lambda batch: offload.call(_call_all, batch), lambda _: 1, BatchLimits(1, 1)
        )
        self._writes: BatchQueue[BlobWrite, StoreError | None] = BatchQueue(
            self._commit,
            lambda write: write.size,
            BatchLimits(COMMIT_BATCH_MAX, BATCH_BYTES_MAX),
        )
        self._deletes: BatchQueue[list[BlobId], list[DeleteOutcome]] = BatchQueue(
            lambda batch: offload.call(self._delete_batches, batch),
            len,
            BatchLimits(COMMIT_BATCH_MAX, COMMIT_BATCH_MAX),
        )
        self._closed = False
        self._reads = 0  # in native threads, outside the queues
        self._reads_ended = Event()

    def _commit(self, batch: list[BlobWrite]) -> list[StoreError | None]:
        self._checkpoints.before_writes(len(batch))
        return self._offload.call(self._writer.commit, batch)

    def _read(self, work: Callable[[], T]) -> T:
        """Read the index or segments in a native thread. Closing the store waits for it."""
        if self._closed:
            raise Unavailable("the chunk store is closing")
        self._reads += 1
        self._reads_ended.clear()
        try:
            return self._offload.call(work)
        except OSError as error:
            raise system_calls.store_error(error, f"reading {self._device.root}") from error
        finally:
            self._reads -= 1
            if not self._reads:
                self._reads_ended.set()

    def put(self, name: BlobName, data: memoryview) -> None:
        """See ChunkStore. Puts of many greenlets share one fdatasync."""
        error = self._writes.submit(self._write_of(name, data))
        if error is not None:
            raise copy_error(error)

    def put_many(self, blobs: Sequence[tuple[BlobName, memoryview]]) -> list[StoreError | None]:
        """Perform `put` for each blob, with a shared fdatasync. Returns None or the error for each, in order."""
        return self._writes.submit_many([self._write_of(name, data) for name, data in blobs])

    def _write_of(self, name: BlobName, data: memoryview) -> "BlobWrite":
        if not 0 < len(data) <= CHUNK_BYTES_MAX:
            raise ValueError(f"a blob has 1 to {CHUNK_BYTES_MAX} bytes, not {len(data)}")
        is_large = len(data) > FAST_INLINE_BYTES_MAX
        return BlobWrite(name, data, self._offload.call(block_checksums, data) if is_large else block_checksums(data))

    def read_cached(self, wanted: BlobRange) -> memoryview | None:
        """See DeviceStore."""
        return self._readers.read_cached(wanted)

    def span_cached(self, wanted: BlobRange) -> "tuple[SegmentReader, FileSpan] | None":
        """See DeviceStore."""
        return self._readers.span_cached(wanted)

    def open(self, blob_id: BlobId, length: int = 0) -> "SegmentReader":
        """See ChunkStore."""
        reader = self._readers.open(blob_id)
        if length and reader.length != length:
            reader.close()
            raise Corrupt(f"the blob has {reader.length} bytes, expected {length}")
        return reader

    def delete(self, blob_id: BlobId) -> bool:
        """See ChunkStore. The deletions of many greenlets share fdatasyncs."""
        return self.delete_many([blob_id])[0]

    def delete_many(self, blob_ids: list[BlobId]) -> list[bool]:
        """Delete blobs, with shared syncs. True for each that is gone, in order.

        False: the blob is being read or moved, or its deletion failed. Raises the first error when all of them failed.
        """
        outcomes = self._deletes.submit(blob_ids)
        errors = [outcome for outcome in outcomes if isinstance(outcome, StoreError)]
        if errors and len(errors) == len(outcomes):
            raise copy_error(errors[0])
        if errors:
            warn("some fragments could not be deleted", errors[0], path=str(self._device.root))
        return [outcome is True for outcome in outcomes]

    def is_space_low(self) -> bool:
        """Whether the disk is so full that deletions do not yield to clients."""
        return self._read(self._device.is_space_low)

    def footprints(self, blob_ids: Sequence[BlobId]) -> list[BlobFootprint]:
        """See ChunkStore."""
        return [BlobFootprint(self._stored_bytes(blob_id)) for blob_id in blob_ids]

    def _stored_bytes(self, blob_id: BlobId) -> int:
        try:
            with self._readers.open(blob_id) as reader:
                return reader.length
        except Missing:
            return 0
        except Corrupt:
            return 1  # the size is unknown, and 0 would mean absent

    def names(self, after: BlobId = b"") -> Iterator[BlobName]:
        """See ChunkStore."""
        while page := self.names_within(b"", None, after, INDEX_PAGE_NAMES):
            yield from page
            after = page[-1].blob_id

    def names_within(self, first: bytes, end: bytes | None, after: BlobId, limit: int) -> list[BlobName]:
        """At most `limit` blobs with first <= id < end and id > `after`, by id."""
        return self._read(partial(self._index.names_within, first, end, after, limit))

    def list_in_disk_order(self, start: DiskPosition, limit: int) -> DiskPage:
        """The next fragments in disk order, without reading their payloads."""
        return self._read(partial(disk_order.list_page, self._device, self._index, start, limit))

    def scrub(self, start: DiskPosition, bytes_max: int) -> ScrubPage:
        """Verify about `bytes_max` bytes in disk order. Each pass also has the index verified in the background."""
        page = self._read(partial(disk_order.scrub_page, self._device, self._index, start, bytes_max))
        if start == DiskPosition() and (page.intact or page.next):
            self.suspect_index()
        for name in page.damaged:
            self._readers.expire_head(name.blob_id)
        return page

    def group_digests(self, ranges: Sequence[tuple[bytes, bytes | None]]) -> list[GroupDigests | None]:
        """The digests of each range of whole placement groups; None while the index is being converted."""
        return self._read(partial(self._index.group_digests, ranges))

    def has_many(self, blob_ids: Sequence[BlobId]) -> list[bool]:
        """Whether each blob is in the index, in order."""
        places = self.stored_lengths(blob_ids)
        return [blob_id in places for blob_id in blob_ids]

    def stored_lengths(self, blob_ids: Sequence[BlobId]) -> dict[BlobId, int]:
        """The length of each blob that is in the index."""
        places = self._read(partial(self._index.locations, blob_ids))
        return {blob_id: place.length for blob_id, place in places.items()}

    def verify(self, blob_id: BlobId) -> int:
        """Read a whole blob from the device, past the page cache, and verify it; its length in bytes.

        Raises Missing, Corrupt, Unavailable.
        """
        self._readers.expire_head(blob_id)
        with self.open(blob_id) as reader:
            reader.drop_page_cache()
            for start in range(0, reader.length, SLICE_BYTES):
                reader.read(start, min(SLICE_BYTES, reader.length - start))
            return reader.length

    def read_small(self, blob_ids: Sequence[BlobId], how: SmallRead) -> list[memoryview | None]:
        """See DeviceStore."""
        how = how._replace(request_bytes=self.budget.request_bytes())
        read = partial(read_small_records, self._device, self._index, blob_ids, how)
        return self.budget.run(lambda: self._small_reads.submit(read))

    def read_bulk(self, blob_ids: Sequence[BlobId]) -> list[memoryview | None]:
        """See OrderedDevice."""
        how = SmallRead(
            BULK_BYTES_MAX, True, self._device.clock, CHUNK_BYTES_MAX, seconds_max=self.budget.call_seconds()
        )
        return self.read_small(blob_ids, how)

    def positions(self, blob_ids: Sequence[BlobId]) -> list[DiskPosition | None]:
        """See DeviceStore."""
        places = self._read(partial(self._index.locations, blob_ids))
        return [DiskPosition(at.segment_id, at.offset) if at else None for at in map(places.get, blob_ids)]

    def maintain(self) -> int:
        """See ChunkStore."""
        self._readers.drop_unlinked()
        return int(self._tasks.submit(self._maintenance.step))

    def stats(self, bytes_free: int | None = None) -> ChunkStoreStats:
        """See ChunkStore. Reads only counters. `bytes_free`: a recent value, to be used without a system call."""
        totals, space = self._index.totals_and_space()
        free = self.bytes_free() if bytes_free is None else bytes_free
        return ChunkStoreStats(totals.blobs, totals.bytes_live, totals.bytes_allocated, free, totals.segments, space)

    def bytes_free(self) -> int:
        """See ChunkStore."""
        return self._device.free_bytes()

    def close(self) -> None:
        """Finish accepted operations, seal the open segment, release the device. Spans stay valid. Idempotent."""
        if self._closed:
            return
        self._closed = True
        try:
            self._finish_work()
            self._offload.call(self._writer.seal)
        finally:
            self._readers.close()
            self._offload.call(recovery.leave_device, self._device, self._index, self._lock)

    def suspect_index(self) -> None:
        """Have the index verified in the background."""
        self._index.is_suspect = True

    def has_shut_down(self) -> bool:
        """Whether the file system of the open store has shut down. Only a new mount can make it usable again."""
        return self._offload.call(system_calls.has_shut_down, self._lock)

    def abandon(self) -> None:
        """Release every descriptor, lock and mapping after the accepted operations, without a further write. To other
        processes, this one was killed. Open readers stay valid, unless the file system has shut down. Idempotent."""
        if self._closed:
            return
        self._closed = True
        self._finish_work()
        self._offload.call(self._writer.abandon)
        self._readers.close()
        if self.has_shut_down():
            self._readers.revoke()
        self._index.close()
        # The last descriptor of a detached file system completes its unmount, which can wait for the disk.
        self._offload.call(recovery.close_device, self._device, self._lock)

    def _finish_work(self) -> None:
        self.budget.close()
        for queue in (self._writes, self._deletes, self._tasks, self._small_reads):
            queue.close()
        self.watch.close()
        self._checkpoints.close()
        if self._reads:
            self._reads_ended.wait()

    def _delete_batches(self, batches: list[list[BlobId]]) -> list[list[DeleteOutcome]]:
        outcomes = iter(
            delete_blobs(self._device, self._index, [blob_id for blob_ids in batches for blob_id in blob_ids])
        )
        return [list(islice(outcomes, len(blob_ids))) for blob_ids in batches]


def _open_index(device: DeviceFiles) -> Index:
    """The index of a joined device. After a crash it is verified first, so that damage does not kill one process after
    another. Raises Unavailable."""
    try:
        if index_check.unchecked_crash(device):
            check_index(device, None)
    except OSError as error:
        raise system_calls.store_error(error, f"verifying the index of {device.root}") from error
    index = Index(device)
    try:
        if not index.is_complete:
            raise Unavailable(f"{device.root} needs recovery: its index is incomplete")
    except Unavailable:
        index.close()
        raise
    return index


def _call_all(tasks: list[Callable[[], Any]]) -> list[Any]:
    return [task() for task in tasks]
