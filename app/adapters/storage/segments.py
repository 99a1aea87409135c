"""Reads and scans segment files. Functions block and are called from native threads."""

import errno
import os
import stat
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import partial

from app.adapters.storage import bad_sectors
from app.adapters.storage.device_files import MERGING_SUFFIX, DeviceFiles
from app.adapters.storage.segment_format import (
    HEAD_BYTES,
    PAGE,
    IndexEntry,
    RecordHead,
    RecordLocation,
    SegmentHead,
    damaged_block,
    decode_end,
    decode_record_head,
    decode_segment_head,
    decode_table,
)
from app.adapters.storage.system_calls import store_error
from app.core.errors import Corrupt
from app.core.limits import (
    BLOCK_BYTES,
    RESCAN_FINDINGS_MAX,
    SLICE_BYTES,
)
from app.core.model import BlobId
from app.runtime import disk_space
from app.runtime.page_cache import find_cache_probe
from app.runtime.telemetry.tolerated import warn

_ZEROS_BYTES = 32 * PAGE  # of one readahead; the kernel may shorten a larger one
_ZERO_PAGE = bytes(PAGE)


class SegmentFile:
    """A segment opened for reading. `leases`: readers in this process by record offset. `users`: their sum.

    The descriptor has no readahead. A small read would otherwise queue megabytes of other records on the disk, and
    submitting those blocks even a read with RWF_NOWAIT. Large reads use large_reads.py.

    `is_cached`: None without `probes_cache`, and if the kernel does not report what it has cached of this file.
    """

    __slots__ = ("fd", "head", "is_cached", "leases", "users")

    def __init__(self, device: DeviceFiles, segment_id: int, *, probes_cache: bool = False) -> None:
        """Raises FileNotFoundError, Corrupt, Unavailable."""
        self.fd = open_segment(device, segment_id)
        self.leases: dict[int, int] = {}
        self.users = 0
        try:
            os.posix_fadvise(self.fd, 0, 0, os.POSIX_FADV_RANDOM)
            head = read_head(self.fd)
        except OSError as error:
            self.close()
            raise store_error(error, "opening a segment") from error
        if head is None or head.segment_id != segment_id:
            self.close()
            raise Corrupt(f"the first page of segment {segment_id:016x} is damaged")
        self.head = head
        self.is_cached = find_cache_probe(self.fd) if probes_cache else None

    def close(self) -> None:
        """Close the descriptor, which ends every lease. Idempotent."""
        fd, self.fd = self.fd, -1
        if fd >= 0:
            os.close(fd)


@dataclass(frozen=True, slots=True)
class Damage:
    """Bytes [offset, offset + length) of a segment that are neither a record nor a hole.

    `is_unreadable`: they have a bad sector, so they may also be a record.
    """

    segment_id: int
    offset: int
    length: int
    is_unreadable: bool = False


@dataclass(slots=True)
class SegmentContents:
    """What a scan of a segment found. Records are (offset, head), in order of offsets.

    `dead`: deleted, their space not freed yet. `torn`: left incomplete by a crash. `end`: where the last record ends.
    """

    live: list[tuple[int, RecordHead]] = field(default_factory=list)
    dead: list[tuple[int, RecordHead]] = field(default_factory=list)
    torn: list[tuple[int, RecordHead]] = field(default_factory=list)
    damage: list[Damage] = field(default_factory=list)
    end: int = PAGE

    @property
    def has_bad_sector(self) -> bool:
        return any(found.is_unreadable for found in self.damage)


def open_segment(device: DeviceFiles, segment_id: int) -> int:
    """A read-only descriptor of a segment, committed or still merging. Raises FileNotFoundError, Unavailable."""
    try:
        try:
            return os.open(device.path(segment_id), os.O_RDONLY | os.O_CLOEXEC)
        except FileNotFoundError:
            return os.open(device.path(segment_id, MERGING_SUFFIX), os.O_RDONLY | os.O_CLOEXEC)
    except OSError as error:
        if error.errno == errno.ENOENT:
            raise
        raise store_error(error, "opening a segment") from error


@contextmanager
def with_readahead(fd: int) -> Iterator[int]:
    """Another descriptor of the same file, for one sequential read; `fd` itself if there is none to be had."""
    try:
        other = os.open(f"/proc/self/fd/{fd}", os.O_RDONLY | os.O_CLOEXEC)
    except OSError:  # the read is only slower
        other = fd
    try:
        yield other
    finally:
        if other != fd:
            os.close(other)


def expire_verifications(fd: int) -> bool:
    """Make all processes verify a segment's pages again before they send them. False if that is impossible.

    A reader cannot tell that a page was evicted and loaded again since it verified it. It notices a new change time.
    """
    try:
        os.fchmod(fd, stat.S_IMODE(os.fstat(fd).st_mode))
    except OSError as error:  # as on a read-only file system
        warn("cannot expire the verifications of a segment", error)
        return False
    return True


def prepare_disk_read(fd: int, offset: int = 0, length: int = 0) -> None:
    """Evict a range, by default the whole segment, so that the next read comes from the disk. Raises OSError."""
    os.posix_fadvise(fd, offset, length, os.POSIX_FADV_DONTNEED)
    expire_verifications(fd)


def read_head(fd: int) -> SegmentHead | None:
    """The head of an open segment file, None when it is damaged. Raises OSError."""
    return decode_segment_head(os.pread(fd, PAGE, 0))


def find_head(device: DeviceFiles, fd: int, segment_id: int) -> SegmentHead | None:
    """As `read_head`; None also for a bad sector, and for the head of another segment. Raises OSError."""
    head = bad_sectors.read_twice(partial(read_head, fd), fd, device)
    return head if head is not None and head.segment_id == segment_id else None


def read_record_head(fd: int, segment: SegmentHead, offset: int) -> RecordHead | None:
    """The head of the record at `offset`, None when there is none or it is damaged. Raises OSError."""
    return decode_record_head(segment, offset, os.pread(fd, HEAD_BYTES, offset))


def read_end(fd: int, head: SegmentHead) -> int | None:
    """The length of a sealed segment, None while it is not sealed. Raises OSError."""
    return decode_end(head, os.pread(fd, PAGE, 0))


def entry_of(head: SegmentHead, found: tuple[int, RecordHead]) -> IndexEntry:
    """The index entry for a record that a scan of the segment found."""
    offset, record = found
    return IndexEntry(record.name, RecordLocation(head.segment_id, offset, record.length))


def id_and_location(head: SegmentHead, found: tuple[int, RecordHead]) -> tuple[BlobId, RecordLocation]:
    """Blob id and location of such a record."""
    return found[1].name.blob_id, entry_of(head, found).place


def sealed_contents(fd: int, segment: SegmentHead, end: int, start: int = PAGE) -> SegmentContents:
    """Scan a sealed segment of `end` bytes. Reads only heads: payloads are verified whenever they are read."""
    contents = SegmentContents(end=end)
    for found in walk_records(fd, segment, end, start):
        if isinstance(found, Damage):
            if len(contents.damage) < RESCAN_FINDINGS_MAX or (found.is_unreadable and not contents.has_bad_sector):
                contents.damage.append(found)
        else:
            (contents.dead if found[1].dead else contents.live).append(found)
    return contents


def open_contents(
    fd: int, segment: SegmentHead, acknowledged: Callable[[int, RecordHead], bool], start: int = PAGE
) -> SegmentContents:
    """Scan an unsealed segment whose writer has died, perhaps in the middle of a batch.

    Only the last batch can be incomplete, so only its payloads are read. One that does not match its block table is
    torn, unless it was `acknowledged`: then it was damaged later, and stays, so that readers get an error. Bytes that
    are no record are damage only before a record of an earlier batch: the others are remains of the last batch.

    A bad sector may belong to an acknowledged record. Such a record stays too, and the sector is never cut off.
    """
    stop = os.fstat(fd).st_size
    found = list(walk_records(fd, segment, stop, start))
    records = [item for item in found if not isinstance(item, Damage)]
    last = max((head.batch for _, head in records), default=0)
    durable = max((offset for offset, head in records if not head.dead and head.batch < last), default=0)
    damage = [item for item in found if isinstance(item, Damage) and (item.offset < durable or item.is_unreadable)]
    contents = SegmentContents(damage=damage, end=start)
    for offset, head in records:
        if head.dead:
            contents.dead.append((offset, head))
            contents.end = max(contents.end, min(offset + head.size, stop))
            continue
        matches = head.batch < last or payload_matches(fd, offset, head)
        if matches is None:
            damage.append(Damage(segment.segment_id, offset, head.size, is_unreadable=True))
        elif not (matches or acknowledged(offset, head)):
            contents.torn.append((offset, head))
            continue
        contents.live.append((offset, head))
        contents.end = max(contents.end, offset + head.size)
    if any(item.is_unreadable and item.offset + item.length > contents.end for item in damage):
        contents.end = max(contents.end, stop // PAGE * PAGE)  # the length of a hidden record is unknown
    contents.torn = [item for item in contents.torn if item[0] < contents.end]
    return contents


def walk_records(
    fd: int, segment: SegmentHead, stop: int, offset: int = PAGE
) -> Iterator[tuple[int, RecordHead] | Damage]:
    """Every record from `offset` up to `stop`, dead ones included, and the damage between them. Raises OSError."""
    damaged = 0  # start of the current damaged range, 0 outside of one
    is_unreadable = False  # a page of that range
    avoids_seeks = disk_space.file_system_magic(fd) == disk_space.ZFS_MAGIC and read_end(fd, segment) is None
    skip_zeros = _read_past_zeros if avoids_seeks else _next_data
    while offset < stop:
        data = bad_sectors.read_twice(partial(os.pread, fd, HEAD_BYTES, offset), fd)
        if data is None:
            damaged, is_unreadable = damaged or offset, True
            offset += PAGE
            continue
        head = decode_record_head(segment, offset, data)
        if damaged and (head is not None or not any(data)):
            yield Damage(segment.segment_id, damaged, offset - damaged, is_unreadable)
            damaged, is_unreadable = 0, False
        if head is not None:
            yield offset, head
            offset += head.size
        elif any(data):
            damaged = damaged or offset
            offset += PAGE
        else:
            offset = skip_zeros(fd, offset, stop)
    if damaged:
        yield Damage(segment.segment_id, damaged, stop - damaged, is_unreadable)


def payload_matches(fd: int, offset: int, head: RecordHead) -> bool | None:
    """Whether every block of a record matches its table; None if it has a bad sector. Raises OSError."""
    return bad_sectors.read_twice(partial(_payload_matches, fd, offset, head), fd)


def _payload_matches(fd: int, offset: int, head: RecordHead) -> bool:
    table = decode_table(head, os.pread(fd, PAGE, offset))
    if table is None:
        return False
    for start in range(0, head.length, SLICE_BYTES):
        size = min(SLICE_BYTES, head.length - start)
        data = os.pread(fd, size, offset + PAGE + start)
        if len(data) < size or damaged_block(table, start // BLOCK_BYTES, memoryview(data)) is not None:
            return False
    return True


def _next_data(fd: int, offset: int, stop: int) -> int:
    """The next page after `offset` that may hold data. A hole is skipped in one step; written zeros are read ahead.

    Allocated but unwritten pages count as data once they are cached, so the search begins after the page that was just
    read, and the readahead ends at the next hole.
    """
    try:
        data = os.lseek(fd, offset + PAGE, os.SEEK_DATA) // PAGE * PAGE
        if data == offset + PAGE and (written := os.lseek(fd, data, os.SEEK_HOLE) - data):
            os.posix_fadvise(fd, data, min(written, _ZEROS_BYTES - data % _ZEROS_BYTES), os.POSIX_FADV_WILLNEED)
    except OSError as error:
        if error.errno == errno.ENXIO:
            return stop
        raise
    return max(offset + PAGE, data)


def _read_past_zeros(fd: int, offset: int, stop: int) -> int:
    """As `_next_data`, for an open segment on ZFS: after each append, a search for holes would commit the pool."""
    start = offset + PAGE
    try:
        data = os.pread(fd, _ZEROS_BYTES - start % _ZEROS_BYTES, start)
    except OSError as error:
        if error.errno != errno.EIO:
            raise
        return start  # the bad block may belong to a payload, which the scan does not need
    if not data:
        return stop
    return start + next((at for at in range(0, len(data), PAGE) if not data.startswith(_ZERO_PAGE, at)), len(data))
