"""Reads fragments through descriptors that the file host of the same machine has lent.

The event loop never waits for a disk here, and no lock outlasts a call. A read succeeds if the record is intact. In
every other case the file host is asked, which finds the cause. Manual: docs/internals/cluster.md.
"""

import os
from collections import OrderedDict
from collections.abc import Callable
from contextlib import ExitStack
from dataclasses import dataclass
from functools import cached_property
from typing import Final, NamedTuple

import gevent

from app.adapters.storage import segment_format, system_calls
from app.adapters.storage.cached_reads import VERIFIED_AT_ONCE, is_cached_and_intact, read_if_cached
from app.adapters.storage.direct_loads import DirectLoads, LoadedRange
from app.adapters.storage.segment_format import HEAD_BYTES, PAGE, SegmentHead
from app.core import limits
from app.core.blob_protocol import LentRecord, covering_blocks
from app.core.model import BlobId, FileSpan
from app.ports.storage import BlobRange, PinnedRange
from app.runtime.page_cache import CacheProbe, find_passive_probe, is_resident, read_without_waiting
from app.runtime.pinned_pages import pin_pages
from app.runtime.reused_memory import ReusedMemory
from app.runtime.side_thread import SideThread
from app.runtime.telemetry.tolerated import warn_on_error

_OPEN_FLAGS: Final = os.O_RDONLY | os.O_NOATIME | os.O_CLOEXEC  # an update of the access time would wait for the disk


class _Place(NamedTuple):
    segment_id: int
    offset: int


@dataclass(frozen=True, slots=True)
class _Segment:
    """Its probe is asked before each read: to start loading a page can wait for the disk, even with RWF_NOWAIT."""

    fd: int
    head: SegmentHead
    is_cached: CacheProbe


class _Record(NamedTuple):
    segment: _Segment
    payload_at: int
    table: bytes


class LentSegments:
    """One per process. A descriptor is closed after `seconds`, so that it keeps neither a deleted segment nor a failed
    disk in use for longer. The places of records are only hints, because each read verifies the record's header."""

    def __init__(
        self, memory: ReusedMemory, monotonic: Callable[[], float], seconds: float = limits.LENT_SEGMENT_SECONDS
    ) -> None:
        self._memory = memory
        self._monotonic = monotonic
        self._seconds = seconds
        self._retry_s = 0.0
        self._pinned = 0  # ranges
        self.loads = DirectLoads()
        self._segments: dict[int, _Segment] = {}
        self._places: OrderedDict[BlobId, _Place] = OrderedDict()

    @property
    def may_borrow(self) -> bool:
        """False while there are many descriptors, and for a while after one was of no use."""
        return len(self._segments) < limits.LENT_SEGMENTS_MAX and self._monotonic() >= self._retry_s

    def borrow(self, record: LentRecord, fd: int) -> None:
        """Remember a record in the segment `fd`, which the caller closes."""
        self._places[record.fragment_id] = _Place(record.segment_id, record.offset)
        self._places.move_to_end(record.fragment_id)
        if len(self._places) > limits.LENT_RECORDS_MAX:
            self._places.popitem(last=False)
        if record.segment_id in self._segments or not self.may_borrow:
            return
        with warn_on_error("a segment cannot be read directly, so the file host sends its bytes", OSError):
            self._open(record, fd)
        if record.segment_id not in self._segments:
            self._retry_s = self._monotonic() + self._seconds

    def read(self, wanted: BlobRange) -> memoryview | None:
        """See DeviceStore.read_cached."""
        record = self._find(wanted)
        if record is None:
            return None
        segment, payload_at, table = record
        start, stop = covering_blocks(wanted.offset, wanted.length, wanted.size)
        if not segment.is_cached(segment.fd, payload_at + start, stop - start):
            return None
        data = self._memory.lend(stop - start)
        if not read_if_cached(segment.fd, payload_at, start, table, data):
            return None
        return data[wanted.offset - start :][: wanted.length]

    def pin(self, wanted: BlobRange) -> PinnedRange | None:
        """As `read`, without a copy. None also while PINNED_RANGES_MAX are open, and if there are too few pipes."""
        record = self._find(wanted) if self._pinned < limits.PINNED_RANGES_MAX else None
        if record is None:
            return None
        with (
            ExitStack() as held,
            warn_on_error("cached pages cannot be sent through pipes, so they are copied", OSError),
        ):
            if spans := self._pin_verified(record, wanted, held):
                self._pinned += 1
                held.callback(self._count_release)
                return PinnedRange(spans, held.pop_all().close)
        return None

    def _count_release(self) -> None:
        self._pinned -= 1

    def _pin_verified(self, record: _Record, wanted: BlobRange, held: ExitStack) -> list[FileSpan]:
        """The pages are verified after they are pinned, so they are the same. A deletion leaves pinned pages intact,
        but only those that were pinned before it began; hence the lock. Raises OSError."""
        fd = record.segment.fd
        at = record.payload_at
        blocks = range(*covering_blocks(wanted.offset, wanted.length, wanted.size))
        if not is_resident(fd, at + blocks.start, len(blocks)) or not system_calls.try_lock_byte_shared(fd, at - PAGE):
            return []
        try:
            spans = pin_pages(fd, at + wanted.offset, wanted.length, held)
        finally:
            system_calls.unlock_byte(fd, at - PAGE)
        scratch = self._memory.lend(VERIFIED_AT_ONCE)
        return spans if is_cached_and_intact(fd, at, blocks, record.table, scratch) else []

    def load(self, wanted: BlobRange) -> LoadedRange | None:
        """The blocks of a range that is not cached; see DirectLoads.load."""
        record = self._find(wanted)
        if record is None:
            return None
        blocks = range(*covering_blocks(wanted.offset, wanted.length, wanted.size))
        return self.loads.load(record.segment.fd, record.payload_at, blocks, record.table)

    def _find(self, wanted: BlobRange) -> _Record | None:
        """None unless the header is cached, and the record is the wanted one and neither deleted nor damaged."""
        place = self._places.get(wanted.blob_id)
        segment = None if place is None else self._segments.get(place.segment_id)
        if place is None or segment is None or not segment.is_cached(segment.fd, place.offset, PAGE):
            return None
        table = _block_table(segment, place.offset, wanted)
        if table is None:
            del self._places[wanted.blob_id]
            return None
        self._places.move_to_end(wanted.blob_id)
        return _Record(segment, place.offset + PAGE, table)

    def _open(self, record: LentRecord, lent_fd: int) -> None:
        """The file is opened again, because a passed descriptor would keep the locks of a killed file host."""
        with ExitStack() as unless_kept:
            fd = os.open(f"/proc/self/fd/{lent_fd}", _OPEN_FLAGS)
            unless_kept.callback(os.close, fd)
            os.posix_fadvise(fd, 0, 0, os.POSIX_FADV_RANDOM)
            probe = find_passive_probe(fd, record.offset)
            if probe is not None:
                self._segments[record.segment_id] = _Segment(fd, SegmentHead(record.segment_id, record.key), probe)
                gevent.spawn_later(self._seconds, self._give_back, record.segment_id)
                unless_kept.pop_all()

    def _give_back(self, segment_id: int) -> None:
        """Closing the last descriptor of a deleted file waits for the disk. It has no error that could matter."""
        self._closer.begin(os.close, self._segments.pop(segment_id).fd)

    @cached_property
    def _closer(self) -> SideThread:
        return SideThread()


def _block_table(segment: _Segment, record_at: int, wanted: BlobRange) -> bytes | None:
    page = read_without_waiting(segment.fd, record_at, HEAD_BYTES + 8 * segment_format.block_count(wanted.size))
    if page is None:
        return None
    head = segment_format.decode_record_head(segment.head, record_at, bytes(page))
    if head is None or head.dead or (head.name.blob_id, head.length) != (wanted.blob_id, wanted.size):
        return None
    return segment_format.decode_table(head, bytes(page))
