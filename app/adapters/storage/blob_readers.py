"""Reads the records of a device: leases that keep them in place, descriptors, block tables, and verification.

Manual: docs/internals/storage.md.
"""

import os
from collections import OrderedDict
from collections.abc import Callable
from contextlib import ExitStack, suppress
from functools import partial
from math import inf
from types import TracebackType
from typing import TypeVar

import gevent

from app.adapters.storage import large_reads, segment_format, segments, system_calls
from app.adapters.storage.cached_reads import VERIFIED_AT_ONCE, read_if_cached
from app.adapters.storage.cold_index import IndexLookups, InThread
from app.adapters.storage.device_files import DeviceFiles
from app.adapters.storage.index import Index
from app.adapters.storage.segment_format import PAGE, RecordLocation
from app.adapters.storage.segments import SegmentFile
from app.core.blob_protocol import LentRecord, covering_blocks
from app.core.errors import Corrupt, Missing, Unavailable
from app.core.limits import (
    BLOCK_BYTES,
    BLOCK_TABLES_MAX,
    CACHED_READ_BYTES_MAX,
    DELETION_WAIT_SECONDS_MAX,
    FAST_INLINE_BYTES_MAX,
    RECEIVE_IDLE_BYTES_MAX,
    SEGMENT_FDS_MAX,
    SMALL_RANGE_BYTES_MAX,
)
from app.core.model import BlobId, FileSpan
from app.ports.storage import (
    BlobRange,
    Span,
)
from app.runtime.page_cache import read_without_waiting
from app.runtime.read_memory import READ_MEMORY
from app.runtime.reused_memory import ReusedMemory, new_buffer
from app.runtime.tasks import ThreadPool
from app.runtime.telemetry.tolerated import warn, warn_on_error

T = TypeVar("T")

_INLINE_BYTES_MAX = 2 * BLOCK_BYTES  # what an unaligned read of one block touches
_SWEEP_S = 10.0  # between two searches for descriptors of deleted segments
_LEASE_RETRY_S = 0.002
_NOT_RELEASED = "a segment failed at the end of a read"
_CACHED_S = 10.0  # a verification of a header, or of blocks that stay in the page cache, is valid for this long


class _KnownBlocks:
    """A record's block table, and what is known about its blocks in the page cache.

    `good`: a bit for each block that was verified since `verified_s`, while the segment had the change time
    `changed_ns`. `head_s`: when the record's header was last read and found intact.
    """

    __slots__ = ("changed_ns", "good", "head_s", "record", "table", "verified_s")

    def __init__(self, table: bytes, blob_id: BlobId, length: int) -> None:
        self.table = table
        self.record = blob_id, length
        self.head_s = 0.0
        self.good = 0
        self.changed_ns = 0
        self.verified_s = 0.0

    def unverified(self, file: SegmentFile, payload_at: int, offset: int, length: int, now_s: float) -> int:
        """The blocks of a range that must be verified before the range is sent from the file. Raises Unavailable.

        A verification covers only the copy in the page cache. It expires when that copy may have been evicted, and with
        a new change time: another program may overwrite the file, and see `expire_verifications`.
        """
        changed_ns = _change_time_ns(file.fd)
        requested = _block_bits(offset, length)
        is_valid = changed_ns == self.changed_ns and now_s - self.verified_s <= _CACHED_S
        if not is_valid or (requested & self.good and _may_be_reloaded(file, payload_at, offset, length)):
            self.good, self.changed_ns, self.verified_s = 0, changed_ns, now_s
        return requested & ~self.good


class BlobReaders:
    """Opens blobs for reading. Its methods are called from greenlets only, not from native threads."""

    def __init__(self, device: DeviceFiles, index: Index, offload: ThreadPool, read_index: InThread) -> None:
        self._device = device
        self._index = index
        self._lookups = IndexLookups(index, read_index, device.clock)
        self.offload = offload
        self.path = str(device.root)
        self.clock = device.clock
        self.take_memory = ReusedMemory(RECEIVE_IDLE_BYTES_MAX).lend
        self._files: OrderedDict[int, SegmentFile] = OrderedDict()
        self._blocks: OrderedDict[tuple[int, int], _KnownBlocks] = OrderedDict()
        self._swept_s = -inf
        self._closing = False

    def open(self, blob_id: BlobId) -> "SegmentReader":
        """Open a blob and take a lease on its record. Raises Missing, Corrupt, Unavailable."""
        for _ in range(int(DELETION_WAIT_SECONDS_MAX / _LEASE_RETRY_S)):
            place = self._lookups.get(blob_id)
            if place is None:
                raise Missing("no such blob")
            file = self._file(place.segment_id) if place.offset < segment_format.OFFSET_MAX else None
            if file is not None and self.take_lease(file, place.offset):
                try:
                    if self._index.get(blob_id) == place:
                        return self._make_reader(blob_id, file, place)
                except BaseException:
                    self.release(file, place.offset)
                    raise
                self.release(file, place.offset)
            else:
                gevent.sleep(_LEASE_RETRY_S)  # the segment was just replaced, or the blob is being deleted
        self._index.is_suspect = True
        raise Unavailable("the blob is being moved or deleted; try again")

    def read_cached(self, wanted: BlobRange) -> memoryview | None:
        """See DeviceStore. No lease is needed: if the record is deleted meanwhile, the checksums do not match."""
        found = self._find_cached(wanted) if wanted.length <= FAST_INLINE_BYTES_MAX else None
        if found is None:
            return None
        file, place, blocks = found
        start, stop = covering_blocks(wanted.offset, wanted.length, wanted.size)
        if stop - start > CACHED_READ_BYTES_MAX and _is_evicted(file, place.offset + PAGE + start, stop - start):
            return None  # an attempt would start to read a part of it into the page cache
        data = (new_buffer if wanted.length <= SMALL_RANGE_BYTES_MAX else self.take_memory)(stop - start)
        is_intact = read_if_cached(file.fd, place.offset + PAGE, start, blocks.table, data)
        return data[wanted.offset - start :][: wanted.length] if is_intact else None

    def span_cached(self, wanted: BlobRange) -> "tuple[SegmentReader, FileSpan] | None":
        """See DeviceStore. Raises Unavailable."""
        found = self._find_cached(wanted)
        if found is None:
            return None
        file, place, blocks = found
        at = place.offset + PAGE
        unverified = blocks.unverified(file, at, wanted.offset, wanted.length, self.clock())
        if unverified or not self.take_lease(file, place.offset):
            return None
        with ExitStack() as held:
            reader = held.enter_context(SegmentReader(self, file, place, blocks))
            if self._index.get(wanted.blob_id) != place:
                return None
            held.pop_all()
        return reader, FileSpan(file.fd, at + wanted.offset, wanted.length)

    def _find_cached(self, wanted: BlobRange) -> tuple[SegmentFile, RecordLocation, _KnownBlocks] | None:
        """The record, if its segment is open and its header is in memory and intact. Raises Unavailable."""
        place = self._lookups.get_cached(wanted.blob_id)
        if place is None or place.length != wanted.size or place.offset >= segment_format.OFFSET_MAX:
            return None
        file = self._files.get(place.segment_id)
        if file is None:
            return None
        self._files.move_to_end(place.segment_id)
        blocks = self._known_blocks(wanted.blob_id, place)
        if blocks is None and (page := read_without_waiting(file.fd, place.offset, _head_bytes(place))) is not None:
            with suppress(Missing, Corrupt):  # the ordinary read that follows reports it
                blocks = self._learn_blocks(wanted.blob_id, file, place, bytes(page[:PAGE]))
        return None if blocks is None else (file, place, blocks)

    def release(self, file: SegmentFile, offset: int) -> None:
        """End one reader's lease. An error is only logged, so that the caller goes on to release its other readers."""
        remaining = file.leases[offset] - 1
        file.users -= 1
        if remaining:
            file.leases[offset] = remaining
            return
        del file.leases[offset]
        try:
            system_calls.unlock_byte(file.fd, offset)
            is_kept = file.users or (not self._closing and os.fstat(file.fd).st_nlink)
        except OSError as error:
            warn(_NOT_RELEASED, error, path=self.path)
            is_kept = file.users
        if not is_kept:
            self._files.pop(file.head.segment_id, None)  # the last descriptor of a deleted file keeps its space
            with warn_on_error(_NOT_RELEASED, OSError, path=self.path):
                file.close()

    def drop_unlinked(self) -> None:
        """Close the descriptors of deleted segments, except those being read."""
        self._swept_s = self.clock()
        for segment_id, file in list(self._files.items()):
            if not file.users and not os.fstat(file.fd).st_nlink:
                del self._files[segment_id]
                file.close()

    def close(self) -> None:
        """Close each descriptor once its readers have ended. A response may still be sending from it."""
        self._closing = True
        for segment_id in [segment_id for segment_id, file in self._files.items() if not file.users]:
            with warn_on_error(_NOT_RELEASED, OSError, path=self.path):
                self._files.pop(segment_id).close()

    def revoke(self) -> None:
        """After `close`, on a file system that has shut down: do not let a slow client keep it from being unmounted."""
        for file in self._files.values():
            with warn_on_error("a segment of a failed disk stays open", OSError, path=self.path):
                system_calls.revoke(file.fd)

    def _file(self, segment_id: int) -> SegmentFile | None:
        """The open segment, or None when its file is gone: the index then has a new location."""
        file = self._files.get(segment_id)
        if file is not None:
            self._files.move_to_end(segment_id)
            return file
        if self.clock() - self._swept_s > _SWEEP_S:  # another process may have merged segments into this one
            self.drop_unlinked()
        try:
            opened = self._open_segment(segment_id)
        except FileNotFoundError:
            return None
        if self._closing:
            opened.close()
            raise Unavailable("the chunk store is closing")
        if (file := self._files.setdefault(segment_id, opened)) is not opened:  # another greenlet was faster
            opened.close()
        if len(self._files) > SEGMENT_FDS_MAX:
            idle = next((key for key, other in self._files.items() if not other.users and other is not file), None)
            if idle is not None:
                self._files.pop(idle).close()
        return file

    def _open_segment(self, segment_id: int) -> SegmentFile:
        """Raises as SegmentFile. A caller that is killed meanwhile does not get the result, so it is closed here."""
        opened: list[SegmentFile] = []
        try:
            self.offload.call(lambda: opened.append(SegmentFile(self._device, segment_id, probes_cache=True)))
        except BaseException:
            for file in opened:
                file.close()
            raise
        return opened[0]

    def take_lease(self, file: SegmentFile, offset: int) -> bool:
        """Lock a byte until `release`. False while another process has locked it exclusively."""
        leases = file.leases.get(offset, 0)
        if not leases and not system_calls.try_lock_byte_shared(file.fd, offset):
            return False
        file.leases[offset] = leases + 1
        file.users += 1
        return True

    def _make_reader(self, blob_id: BlobId, file: SegmentFile, place: RecordLocation) -> "SegmentReader":
        blocks = self._known_blocks(blob_id, place) or self._learn_blocks(
            blob_id, file, place, bytes(self.fetch(file.fd, place.offset, _head_bytes(place), PAGE)[:PAGE])
        )
        return SegmentReader(self, file, place, blocks)

    def expire_head(self, blob_id: BlobId) -> None:
        """Make the next reader of a blob read its header again. Raises Unavailable."""
        place = self._index.get(blob_id)
        if place is not None and (blocks := self._blocks.get((place.segment_id, place.offset))) is not None:
            blocks.head_s = -inf

    def _known_blocks(self, blob_id: BlobId, place: RecordLocation) -> _KnownBlocks | None:
        """None if the header was not read lately. Reads with a kept table succeed after the header is destroyed, so
        the record would pass for intact until the process ends."""
        key = (place.segment_id, place.offset)
        blocks = self._blocks.get(key)
        if blocks is None or blocks.record != (blob_id, place.length):  # a damaged entry may name another record
            return None
        self._blocks.move_to_end(key)
        return blocks if self.clock() - blocks.head_s <= _CACHED_S else None

    def _learn_blocks(self, blob_id: BlobId, file: SegmentFile, place: RecordLocation, page: bytes) -> _KnownBlocks:
        """Keep the block table of a record's first `page`. Raises Missing, Corrupt."""
        head = segment_format.decode_record_head(file.head, place.offset, page)
        if head is not None and head.dead:
            raise Missing("the blob was deleted")
        table = None if head is None else segment_format.decode_table(head, page)
        if head is None or table is None or head.name.blob_id != blob_id or head.length != place.length:
            self._index.is_suspect = True
            raise Corrupt(f"the header of the record at {place.offset} in {place.segment_id:016x} is damaged")
        blocks = self._blocks.get((place.segment_id, place.offset))
        if blocks is None or (blocks.record, blocks.table) != ((blob_id, place.length), table):
            blocks = self._blocks[place.segment_id, place.offset] = _KnownBlocks(table, blob_id, place.length)
        blocks.head_s = self.clock()
        if len(self._blocks) > BLOCK_TABLES_MAX:
            self._blocks.popitem(last=False)
        return blocks

    def fetch(self, fd: int, offset: int, length: int, required: int = 0) -> bytes | bytearray:
        """Read bytes of a file: at once from the page cache, otherwise in a native thread.

        Raises Corrupt when the file ends before them, or before the first `required` bytes if that is given. Raises
        Unavailable when the read fails.
        """
        if length <= _INLINE_BYTES_MAX and (data := read_without_waiting(fd, offset, length)) is not None:
            return data
        try:
            content = self.offload.call(os.pread, fd, length, offset)
        except OSError as error:
            raise system_calls.store_error(error, "reading a segment") from error
        if len(content) < (required or length):
            raise Corrupt(f"a segment ends at {offset + len(content)}, within a record")
        return content


class SegmentReader:
    """app.ports.storage.ChunkReader on a record. IsolatedReader makes a LocalReader of it."""

    __slots__ = ("_blocks", "_file", "_on_close", "_place", "_readers", "length")

    def __init__(self, readers: BlobReaders, file: SegmentFile, place: RecordLocation, blocks: _KnownBlocks) -> None:
        self._readers = readers
        self._file: SegmentFile | None = file
        self._place = place
        self._blocks = blocks
        self._on_close: list[Callable[[], None]] = []
        self.length = place.length

    def read(self, offset: int, length: int) -> memoryview:
        """See ChunkReader. Reads and verifies whole blocks, also when only a part of one is requested."""
        file = self._check_range(offset, length)
        if not length:
            return memoryview(b"")
        start, stop = covering_blocks(offset, length, self.length)
        at, table = self._place.offset + PAGE, self._blocks.table
        if stop - start <= _INLINE_BYTES_MAX:
            data = self._fetch(file, start, stop)
            bad = segment_format.damaged_block(table, start // BLOCK_BYTES, data)
        elif self._is_first_read(file, start, stop):
            data, bad = self._read_past_cache(file, start, stop, table), None
        else:
            data = self._readers.take_memory(stop - start)
            is_inline = length <= FAST_INLINE_BYTES_MAX and not _is_evicted(file, at + start, stop - start)
            is_intact = is_inline and read_if_cached(file.fd, at, start, table, data)
            bad = None if is_intact else self._first_damaged(file, start, stop, data)
        if bad is not None:
            raise self._corrupt(bad)
        return data[offset - start : offset - start + length]

    def span(self, offset: int, length: int) -> Span:
        """See ChunkReader. Blocks that were verified a moment ago are not read again."""
        file, blocks, at = self._check_range(offset, length), self._blocks, self._place.offset + PAGE
        if length and (unverified := blocks.unverified(file, at, offset, length, self._readers.clock())):
            if (data := self._span_in_memory(file, offset, length, blocks.table)) is not None:
                return data
            begun_s = blocks.verified_s
            self._verify(file, (unverified & -unverified).bit_length() - 1, unverified.bit_length())
            if blocks.verified_s == begun_s:  # another reader may have seen a change meanwhile
                blocks.good |= unverified
        return FileSpan(file.fd, at + offset, length)

    def unverified_span(self, offset: int, length: int) -> Span:
        """See LocalReader."""
        file = self._check_range(offset, length)
        if length <= _INLINE_BYTES_MAX:  # to verify them takes less than another thread
            return self.span(offset, length)
        at = self._place.offset + PAGE + offset
        if file.is_cached is None or not file.is_cached(file.fd, at, length):
            if (data := self._span_in_memory(file, offset, length, None)) is not None:
                return data
            is_repeated = _is_marked(file, at, length)
            if not self._in_thread(partial(large_reads.read_into_cache, file.fd, at, length, is_repeated=is_repeated)):
                raise self._truncated()
        return FileSpan(file.fd, at, length)

    def _is_first_read(self, file: SegmentFile, start: int, stop: int) -> bool:
        """Whether a range of the payload is large, and known not to have been read recently."""
        if file.is_cached is None or stop - start <= CACHED_READ_BYTES_MAX:
            return False
        return not _is_marked(file, self._place.offset + PAGE + start, stop - start)

    def _span_in_memory(self, file: SegmentFile, offset: int, length: int, table: bytes | None) -> memoryview | None:
        """The bytes of a first read, which count against the budget until `close`. None without memory."""
        start, stop = covering_blocks(offset, length, self.length)
        budget = READ_MEMORY.budget
        if not self._is_first_read(file, start, stop) or not budget.try_take(stop - start):
            return None
        self._on_close.append(partial(budget.give, stop - start))
        return self._read_past_cache(file, start, stop, table)[offset - start :][:length]

    def _read_past_cache(self, file: SegmentFile, start: int, stop: int, table: bytes | None) -> memoryview:
        """Whole blocks of the payload, verified if there is a `table`. Raises Corrupt, Unavailable."""
        fd = file.fd
        length = stop - start
        room = READ_MEMORY.buffers.lend(length + -length % PAGE)

        def read() -> memoryview:
            if large_reads.read_past_cache(fd, self._place.offset + PAGE + start, length, room) < length:
                raise self._truncated()
            data = room[:length]
            if table and (bad := segment_format.damaged_block(table, start // BLOCK_BYTES, data)) is not None:
                raise self._corrupt(bad)
            return data

        return self._in_thread(read)

    def checksums(self, offset: int, length: int) -> bytes:
        """See LocalReader."""
        self._check_range(offset, length)
        return self._blocks.table[8 * (offset // BLOCK_BYTES) : 8 * -(-(offset + length) // BLOCK_BYTES)]

    def is_first_read(self, offset: int, length: int) -> bool:
        """See LocalReader."""
        return self._is_first_read(self._check_range(offset, length), offset, offset + length)

    def lendable(self) -> tuple[LentRecord, int] | None:
        """See LocalReader."""
        file = self._check_range(0, 0)
        at = self._place.offset
        if _is_evicted(file, at, PAGE):
            self._in_thread(partial(os.pread, file.fd, PAGE, at))
        if file.is_cached is None or read_without_waiting(file.fd, at, 1) is None:
            return None
        return LentRecord(self._blocks.record[0], file.head.segment_id, file.head.key, at), file.fd

    def drop_page_cache(self) -> None:
        """Drop the record from the page cache, so that the next read comes from the device."""
        file = self._check_range(0, 0)
        os.posix_fadvise(file.fd, self._place.offset, PAGE + self.length, os.POSIX_FADV_DONTNEED)
        self._blocks.good = 0

    def close(self) -> None:
        """End the lease, and return the memory of spans to the budget. Idempotent."""
        while self._on_close:
            self._on_close.pop()()
        file, self._file = self._file, None
        if file is not None:
            self._readers.release(file, self._place.offset)

    def __enter__(self) -> "SegmentReader":
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, at: TracebackType | None) -> None:
        self.close()

    def _verify(self, file: SegmentFile, first: int, end: int) -> None:
        """Verify blocks [first, end). Raises Corrupt, Unavailable."""
        start, stop = first * BLOCK_BYTES, min(end * BLOCK_BYTES, self.length)
        if stop - start <= _INLINE_BYTES_MAX:
            bad = segment_format.damaged_block(self._blocks.table, first, self._fetch(file, start, stop))
        else:
            bad = self._first_damaged(file, start, stop, None)
        if bad is not None:
            raise self._corrupt(bad)

    def _fetch(self, file: SegmentFile, start: int, stop: int) -> memoryview:
        at = self._place.offset + PAGE + start
        if (cached := read_without_waiting(file.fd, at, stop - start)) is not None:
            return memoryview(cached)
        self._announce_load(file)
        return memoryview(self._readers.fetch(file.fd, at, stop - start))

    def _announce_load(self, file: SegmentFile) -> None:
        """Until `close`, a lock on the payload's first byte makes other processes verify the record themselves."""
        at = self._place.offset + PAGE
        if self._readers.take_lease(file, at):
            self._on_close.append(partial(self._readers.release, file, at))

    def _first_damaged(self, file: SegmentFile, start: int, stop: int, room: memoryview | None) -> int | None:
        """Without `room` for the bytes, memory is taken only in the thread, so that waiting requests hold none."""
        fd = file.fd
        at = self._place.offset + PAGE
        length = stop - start
        is_cached = file.is_cached is not None and file.is_cached(fd, at + start, length)
        is_repeated = not is_cached and _is_marked(file, at + start, length)
        if not is_cached and file.is_cached is not None:
            self._announce_load(file)

        def read() -> int | None:
            if is_repeated:
                large_reads.read_into_cache(fd, at + start, length, is_repeated=True)
            elif not is_cached:
                large_reads.prefetch(fd, at + start, length)
            scratch = new_buffer(VERIFIED_AT_ONCE) if room is None else room
            return _first_damaged(fd, at, range(start, stop), self._blocks.table, scratch)

        return self._in_thread(read)

    def _in_thread(self, read: Callable[[], T]) -> T:
        try:
            return self._readers.offload.call(read)
        except OSError as error:
            raise system_calls.store_error(error, "reading a segment") from error

    def _check_range(self, offset: int, length: int) -> SegmentFile:
        if self._file is None:
            raise ValueError("the reader is closed")
        if offset < 0 or length < 0 or offset + length > self.length:
            raise ValueError(f"[{offset}, {offset + length}) is not within a blob of {self.length} bytes")
        return self._file

    def _corrupt(self, block: int) -> Corrupt:
        """Also ends all verifications, because another worker may have verified an earlier copy of the pages."""
        place = self._place
        with suppress(OSError, ValueError):  # the damage is the error to report
            segments.expire_verifications(self._check_range(0, 0).fd)
            self.drop_page_cache()
        return self._damage(
            f"block {block} of the record at {place.offset} in segment {place.segment_id:016x} is damaged"
        )

    def _truncated(self) -> Corrupt:
        place = self._place
        return self._damage(f"segment {place.segment_id:016x} ends within the record at {place.offset}")

    def _damage(self, text: str) -> Corrupt:
        """Also logs it, because a read that other fragments can serve reports no error."""
        error = Corrupt(text)
        warn("a read found damaged data", error, path=self._readers.path)
        return error


def _is_evicted(file: SegmentFile, offset: int, length: int) -> bool:
    """Whether the kernel reports that a part of a range is not in the page cache."""
    return file.is_cached is not None and not file.is_cached(file.fd, offset, length)


def _may_be_reloaded(file: SegmentFile, payload_at: int, offset: int, length: int) -> bool:
    """Whether a range is not cached, or another reader has loaded it and may not have verified it yet."""
    if _is_evicted(file, payload_at + offset, length):
        return True
    return payload_at in file.leases or system_calls.is_byte_locked(file.fd, payload_at)


def _is_marked(file: SegmentFile, offset: int, length: int) -> bool:
    """Whether a range is large, and known to have been read recently."""
    if file.is_cached is None or length <= CACHED_READ_BYTES_MAX:
        return False
    return large_reads.is_marked(file.is_cached, file.fd, offset, length)


def _head_bytes(place: RecordLocation) -> int:
    """How much to read for a record's head. A small payload is read with it, so that the disk gets one request."""
    return PAGE + (place.length if place.length + PAGE <= _INLINE_BYTES_MAX else 0)


def _change_time_ns(fd: int) -> int:
    """Unlike the modification time, no program can set it back. Raises Unavailable."""
    try:
        return os.fstat(fd).st_ctime_ns
    except OSError as error:
        raise system_calls.store_error(error, "reading a segment") from error


def _block_bits(offset: int, length: int) -> int:
    """A bit for each block that the range touches; `length` is not 0."""
    return (1 << (offset + length - 1) // BLOCK_BYTES + 1) - (1 << offset // BLOCK_BYTES)


def _first_damaged(fd: int, at: int, wanted: range, table: bytes, room: memoryview) -> int | None:
    """The first damaged block among the `wanted` bytes of the payload at `at`, or None. Runs in a native thread.

    The bytes are left in `room` if it is large enough. Otherwise it has VERIFIED_AT_ONCE bytes. Raises OSError.
    """
    for start in wanted[::VERIFIED_AT_ONCE]:
        data = room[(start - wanted.start) % len(room) :][: min(VERIFIED_AT_ONCE, wanted.stop - start)]
        count = os.preadv(fd, [data], at + start)
        if count < len(data):
            return (start + count) // BLOCK_BYTES
        if (bad := segment_format.damaged_block(table, start // BLOCK_BYTES, data)) is not None:
            return bad
    return None
