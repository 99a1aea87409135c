"""Segment files: their format, checksums, locks, and writing with O_DIRECT.

- A segment is a first page, then records. A record is a head page with the block table, then the payload, padded to
  whole pages. One process appends to a segment; sealing it cuts the file and writes an end mark (contents.py).
- What changes in place (a record marked dead, the end mark) is within one 512-byte sector: writing it is atomic.
- Functions block and are called from native threads.

Format: docs/internals/storage.md.
"""

import errno
import fcntl
import hashlib
import mmap
import os
import struct
import time
from collections.abc import Callable, Collection, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import NamedTuple

from app.core.checksums import block_checksums
from app.core.errors import Corrupt, Full, StoreError
from app.core.limits import (
    BLOCK_BYTES,
    CHUNK_BYTES_MAX,
    COMPACT_SOURCES_MAX,
    DIRECT_BYTES_MIN,
    DISK_RESERVE_BYTES,
    INDEX_SMALL_BYTES,
    PREWRITE_BYTES,
    RECORD_ALIGN_BYTES,
    RESCAN_FINDINGS_MAX,
    SEGMENT_BYTES_MAX,
    SEGMENT_STEP_BYTES,
    SLICE_BYTES,
)
from app.core.model import BlobId
from app.ports.storage import BlobName, DiskError
from app.runtime import disk_space
from app.runtime.durable_files import sync_directory, write_durably

FORMAT = 1
PAGE = RECORD_ALIGN_BYTES
KEY_BYTES = 16
OFFSET_MAX = 1 << 62  # system calls refuse larger offsets, which only a damaged entry has

_AHEAD_DIVISOR = 16  # of the free space
_ZEROS_BYTES = 32 * PAGE  # of one readahead; the kernel may shorten a larger one
_SEAL_BYTES = 16
_RECORD = struct.Struct(">4sHHII4x16s32s16s8s20x")
_SEGMENT = struct.Struct(f">8sHHQ{KEY_BYTES}s")
_END = struct.Struct(">8sQ")
_RECORD_MAGIC = b"ZREC"
_SEGMENT_MAGIC = b"ZAPFSSEG"
_END_MAGIC = b"ZAPFSEND"
_DEAD = 1

HEAD_BYTES = _RECORD.size + _SEAL_BYTES
"""Bytes of a record's head without its block table: within one sector, so that marking a record dead is atomic."""

END_OFFSET = 1024
"""Offset of a segment's end mark, which has a sector of its own in the first page."""

_BACKUP_OFFSET = 2048
_SECTOR = 512
_PADDING = memoryview(bytes(PAGE))

BOOT_ID = Path("/proc/sys/kernel/random/boot_id")

SEGMENT_SUFFIX = ".seg"
MERGING_SUFFIX = ".tmp"
"""Of a merged segment until its commit."""
CREATING_SUFFIX = ".new"
"""Of a new segment until its first page is durable."""

_FULL = (errno.ENOSPC, errno.EDQUOT)
_LOCKED = (errno.EAGAIN, errno.EACCES)
_FLOCK = struct.Struct("hhqqi4x")  # struct flock of 64-bit Linux: type, whence, start, length, pid


@dataclass(frozen=True, slots=True)
class DeviceFiles:
    """The paths of a device directory, and what tests replace: sizes, boot id, random bytes, fdatasync, clock.

    `boot_id` changes with every boot of the machine: an index written before the last boot may have lost its last
    changes. `directory`: see `with_open_directory`. `locks`: a directory on another file system for what must be
    written while the device hangs; None for the device itself. `indexes`: a directory on a faster disk for the index.
    `crash_log`: see app.runtime.crash_log. `has_groups`: the blob ids belong to placement groups.
    """

    root: Path
    reserve_bytes: int = DISK_RESERVE_BYTES
    segment_bytes_max: int = SEGMENT_BYTES_MAX
    step_bytes: int = SEGMENT_STEP_BYTES
    boot_id: str = ""
    entropy: Callable[[int], bytes] = os.urandom
    sync: Callable[[int], None] = os.fdatasync
    clock: Callable[[], float] = time.monotonic
    directory: int = -1
    locks: Path | None = None
    indexes: Path | None = None
    overflow: Path | None = None  # takes the index if the disk is too full for a recovery
    crash_log: Path | None = None
    has_groups: bool = True
    small_index_bytes: int = INDEX_SMALL_BYTES

    def with_open_directory(self) -> "DeviceFiles":
        """The same device, its files reached through a descriptor of the directory, until `close_directory`.

        Another server may replace the directory at this path while it is in use. Paths from the root would then lead
        into the new one, and maintenance would delete its segments. Raises OSError.
        """
        return replace(self, directory=os.open(self.root, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC))

    def close_directory(self) -> None:
        """Close the descriptor."""
        os.close(self.directory)

    @property
    def files(self) -> Path:
        """The directory through which files are opened. `root` is for messages."""
        return Path(self._where)

    @property
    def _where(self) -> str:
        """Return `files` as text: a deletion builds up to 48 paths, and a Path costs 5 us."""
        return str(self.root) if self.directory < 0 else f"/proc/self/fd/{self.directory}"

    @property
    def segments(self) -> Path:
        """The directory of segment files."""
        return self.files / "segments"

    @property
    def index(self) -> Path:
        """The directory of the index, or a link to it."""
        return self.files / "index"

    def path(self, segment_id: int, suffix: str = SEGMENT_SUFFIX) -> str:
        """The file of a segment. `suffix`: SEGMENT_SUFFIX, MERGING_SUFFIX or CREATING_SUFFIX."""
        return f"{self._where}/segments/{segment_id:016x}{suffix}"

    def boot(self) -> str:
        """The id of the running boot."""
        return self.boot_id or BOOT_ID.read_text().strip()

    def segment_ids(self, suffix: str = SEGMENT_SUFFIX) -> list[int]:
        """The ids of the segments present, ascending. Files with other names are ignored."""
        return _ids_in(self.segments, suffix)

    def has_segment(self, segment_id: int) -> bool:
        """Whether the file exists, committed or still merging. Raises OSError."""
        return any(Path(self.path(segment_id, suffix)).exists() for suffix in (MERGING_SUFFIX, SEGMENT_SUFFIX))

    @contextmanager
    def open_for_update(self, segment_id: int, suffix: str = SEGMENT_SUFFIX) -> Iterator[int]:
        """A writable descriptor of a segment, without readahead. Raises OSError."""
        fd = os.open(self.path(segment_id, suffix), os.O_RDWR | os.O_CLOEXEC)
        try:
            os.posix_fadvise(fd, 0, 0, os.POSIX_FADV_RANDOM)
            yield fd
        finally:
            os.close(fd)

    def delete_segments(self, segment_ids: Collection[int]) -> None:
        """Delete segment files durably. Raises OSError."""
        sync_directory(self.segments)  # a merge that replaces them must be durable first
        for segment_id in segment_ids:
            with suppress(FileNotFoundError):
                os.unlink(self.path(segment_id))
            self.remove_pending(segment_id)
        sync_directory(self.segments)

    @property
    def pending(self) -> Path:
        """A directory with an empty file for each segment that is not sealed in the last checkpoint of the index."""
        return self.files / "pending"

    def pending_ids(self) -> list[int]:
        """The segments that a recovery must examine. Raises OSError."""
        return _ids_in(self.pending, "")

    def is_pending(self, segment_id: int) -> bool:
        return (self.pending / f"{segment_id:016x}").exists()

    def add_pending(self, segment_id: int) -> None:
        """Make a segment pending, durably. Raises OSError."""
        (self.pending / f"{segment_id:016x}").touch(0o600)
        sync_directory(self.pending)

    def remove_pending(self, segment_id: int) -> None:
        (self.pending / f"{segment_id:016x}").unlink(missing_ok=True)

    def contents_salt(self) -> bytes:
        """A value on which the checksums of all tables of contents depend. Raises OSError."""
        try:
            return (self.files / "salt").read_bytes()
        except FileNotFoundError:
            return b""

    def renew_contents_salt(self) -> None:
        """Invalidate all tables of contents. Raises OSError."""
        write_durably(self.files / "salt", self.entropy(KEY_BYTES))

    def is_index_disk_full(self) -> bool:
        """Whether the file system of the index is known to have less space than the reserve."""
        with suppress(OSError):
            space = os.statvfs(f"{self._where}/index")
            return space.f_bavail * space.f_frsize < max(self.reserve_bytes, SLICE_BYTES)
        return False

    def free_bytes(self) -> int:
        """Bytes that may still be written before the reserve is touched; never negative."""
        if self.indexes is not None and self.is_index_disk_full():
            return 0
        # By descriptor: small uploads ask too, and a path would take ten times as long as the response.
        space = os.fstatvfs(self.directory) if self.directory >= 0 else os.statvfs(self.root)
        return max(0, space.f_bavail * space.f_frsize - self.reserve_bytes)


def _ids_in(directory: Path, suffix: str) -> list[int]:
    ids = []
    for name in os.listdir(directory):
        stem, dot, rest = name.partition(".")
        if dot + rest == suffix and len(stem) == 16:
            with suppress(ValueError):
                ids.append(int(stem, 16))
    return sorted(ids)


class RecordLocation(NamedTuple):
    """Where a record starts and how long its payload is, in bytes."""

    segment_id: int
    offset: int
    length: int

    @property
    def end(self) -> int:
        """The offset of the next record."""
        return self.offset + record_size(self.length)


class IndexEntry(NamedTuple):
    """A blob and its location."""

    name: BlobName
    place: RecordLocation


class SegmentSize(NamedTuple):
    """Where the records of a segment end, and the bytes that its file occupies."""

    end: int
    bytes_allocated: int


@dataclass(frozen=True, slots=True)
class RecordHead:
    """A record's head. `batch`: number of its group commit within the segment. `table_digest`: of the block table."""

    name: BlobName
    length: int
    batch: int
    dead: bool
    table_digest: bytes

    @property
    def size(self) -> int:
        """Bytes of the whole record in its segment."""
        return record_size(self.length)


@dataclass(frozen=True, slots=True)
class SegmentHead:
    """A segment's id and checksum key. `replaces`: segments whose live records were all copied into this one."""

    segment_id: int
    key: bytes
    replaces: tuple[int, ...] = ()


class OpenSegment:
    """A segment this process appends to. It holds the file's flock, which shows others that the writer is alive.

    Space is allocated ahead in steps: a write within it does not change the file's size, which makes the sync cheaper.
    After a failed write or sync the segment is abandoned and never synced again: the kernel reports such an error once
    and then marks the pages clean, so a later sync would succeed without the data.
    """

    def __init__(self, device: DeviceFiles, replaces: tuple[int, ...] = (), suffix: str = SEGMENT_SUFFIX) -> None:
        """Create a segment durably. Raises Full, Unavailable.

        The file gets its final name last, when it is locked and has its first page. Maintenance in another process
        would otherwise take it for a segment whose writer has died.
        """
        self._device = device
        self.head = SegmentHead(int.from_bytes(device.entropy(8), "big"), device.entropy(KEY_BYTES), tuple(replaces))
        self.path = device.path(self.head.segment_id, suffix)
        self._first_page = encode_segment_head(self.head)
        self.end = PAGE
        self.batch = 0
        self._allocated = PAGE
        self._prewritten = 0
        self._holes = 0
        self._direct: DirectFile | None = None
        temporary = device.path(self.head.segment_id, CREATING_SUFFIX)
        try:
            device.add_pending(self.head.segment_id)
            self.fd = os.open(temporary, os.O_RDWR | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o600)
        except OSError as error:
            with suppress(OSError):
                device.remove_pending(self.head.segment_id)
            raise store_error(error, "creating a segment") from error
        try:
            try_lock_file(self.fd)
            write_all(self.fd, [self._first_page], 0)
            os.fsync(self.fd)
            os.rename(temporary, self.path)
            sync_directory(device.segments)
        except OSError as error:
            with suppress(OSError):
                os.unlink(temporary)
            self.discard()
            raise store_error(error, "creating a segment") from error

    def has_room(self, size: int) -> bool:
        """Whether a record of `size` bytes fits below the size limit. The first record always does."""
        return self.end == PAGE or self.end + size <= self._device.segment_bytes_max

    def is_lost(self) -> bool:
        """Whether another program has deleted, replaced, truncated or overwritten the file. A disk that fails is
        reported by the next write."""
        with suppress(OSError):
            found = os.fstat(self.fd)
            self._holes = self._allocated - found.st_blocks * 512
            return not found.st_nlink or found.st_size < self.end or os.pread(self.fd, PAGE, 0) != self._first_page
        return False

    def reserve(self, size: int) -> None:
        """Allocate space for `size` more bytes. Raises Full (the segment stays usable) or Unavailable."""
        if self.end + size <= self._allocated:
            return
        # Space that is allocated ahead counts as used, so it must not make a nearly full device refuse writes.
        ahead = min(self._device.step_bytes, self._device.free_bytes() // _AHEAD_DIVISOR // PAGE * PAGE)
        for step in (max(size, ahead), size):
            target = min(self.end + step, max(self._device.segment_bytes_max, self.end + size))
            try:
                disk_space.allocate(self.fd, self._allocated, target - self._allocated)
            except OSError as error:
                if not is_full(error):
                    raise store_error(error, "reserving space") from error
                with suppress(OSError):
                    os.ftruncate(self.fd, self._allocated)
                continue
            self._allocated = target
            return
        raise Full(f"the device has no space for another record of {size} bytes")

    def append(self, pieces: list[bytes | memoryview], size: int) -> int:
        """Write pieces of `size` bytes in all (whole pages) at the end; returns their offset. Not durable yet.

        Raises OSError; the segment must be abandoned then.
        """
        offset = self.end
        if self._direct is None:
            self._direct = DirectFile(self.fd)
        self._direct.write_all(pieces, offset)
        self.end = offset + size
        return offset

    def prewrite(self) -> None:
        """Write zeros into the allocated space behind the end, unless some are left. Raises as `append`."""
        if self._direct is not None and self._prewritten <= self.end < self._allocated:
            self._prewritten = min(self.end + PREWRITE_BYTES, self._allocated)
            zeros = mmap.mmap(-1, self._prewritten - self.end, mmap.MAP_PRIVATE)  # aligned for O_DIRECT
            self._direct.write_all([memoryview(zeros)], self.end)

    def sync(self) -> None:
        """Make everything appended durable. Raises OSError; the segment must be abandoned then."""
        self._device.sync(self.fd)

    def size(self) -> SegmentSize:
        """The size, counting the holes that `is_lost` last saw."""
        return SegmentSize(self.end, max(0, self._allocated - self._holes))

    def abandon(self, good_end: int) -> None:
        """Close a segment after a failed write or sync. Tries to cut it at `good_end`, the last durable byte."""
        with suppress(OSError):
            os.ftruncate(self.fd, good_end)
        self.close()

    def discard(self) -> None:
        """Delete a segment that no index entry refers to."""
        with suppress(OSError):
            Path(self.path).unlink(missing_ok=True)
            self._device.remove_pending(self.head.segment_id)
        self.close()

    def close(self) -> None:
        """Close the file, which frees its flock. Idempotent."""
        if self._direct is not None:
            self._direct.close()
        fd, self.fd = self.fd, -1
        if fd >= 0:
            os.close(fd)


class SegmentFile:
    """A segment opened for reading. `leases`: readers in this process by record offset. `users`: their sum.

    The descriptor has no readahead. A small read would otherwise queue megabytes of other records on the disk, and
    submitting those blocks even a read with RWF_NOWAIT. Large reads use `with_readahead`.
    """

    __slots__ = ("fd", "head", "leases", "users")

    def __init__(self, device: DeviceFiles, segment_id: int) -> None:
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

    def close(self) -> None:
        """Close the descriptor, which ends every lease. Idempotent."""
        fd, self.fd = self.fd, -1
        if fd >= 0:
            os.close(fd)


@dataclass(frozen=True, slots=True)
class Damage:
    """Bytes [offset, offset + length) of a segment that are neither a record nor a hole."""

    segment_id: int
    offset: int
    length: int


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
    except OSError:
        other = fd
    try:
        yield other
    finally:
        if other != fd:
            os.close(other)


def read_head(fd: int) -> SegmentHead | None:
    """The head of an open segment file, None when it is damaged. Raises OSError."""
    return decode_segment_head(os.pread(fd, PAGE, 0))


def read_record_head(fd: int, segment: SegmentHead, offset: int) -> RecordHead | None:
    """The head of the record at `offset`, None when there is none or it is damaged. Raises OSError."""
    return decode_record_head(segment, offset, os.pread(fd, HEAD_BYTES, offset))


def read_end(fd: int, head: SegmentHead) -> int | None:
    """The length of a sealed segment, None while it is not sealed. Raises OSError."""
    return decode_end(head, os.pread(fd, PAGE, 0))


def allocated_bytes(fd: int) -> int:
    """The space that a file occupies. Raises OSError."""
    return os.fstat(fd).st_blocks * 512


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
            if len(contents.damage) < RESCAN_FINDINGS_MAX:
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
    """
    stop = os.fstat(fd).st_size
    found = list(walk_records(fd, segment, stop, start))
    records = [item for item in found if not isinstance(item, Damage)]
    last = max((head.batch for _, head in records), default=0)
    durable = max((offset for offset, head in records if not head.dead and head.batch < last), default=0)
    contents = SegmentContents(
        damage=[item for item in found if isinstance(item, Damage) and item.offset < durable], end=start
    )
    for offset, head in records:
        if head.dead:
            contents.dead.append((offset, head))
            contents.end = max(contents.end, min(offset + head.size, stop))
        elif head.batch == last and not (payload_matches(fd, offset, head) or acknowledged(offset, head)):
            contents.torn.append((offset, head))
        else:
            contents.live.append((offset, head))
            contents.end = max(contents.end, offset + head.size)
    contents.torn = [item for item in contents.torn if item[0] < contents.end]
    return contents


def walk_records(
    fd: int, segment: SegmentHead, stop: int, offset: int = PAGE
) -> Iterator[tuple[int, RecordHead] | Damage]:
    """Every record from `offset` up to `stop`, dead ones included, and the damage between them. Raises OSError."""
    damaged = 0  # start of the current damaged range, 0 outside of one
    while offset < stop:
        data = os.pread(fd, HEAD_BYTES, offset)
        head = decode_record_head(segment, offset, data)
        if damaged and (head is not None or not any(data)):
            yield Damage(segment.segment_id, damaged, offset - damaged)
            damaged = 0
        if head is not None:
            yield offset, head
            offset += head.size
        elif any(data):
            damaged = damaged or offset
            offset += PAGE
        else:
            offset = _next_data(fd, offset, stop)
    if damaged:
        yield Damage(segment.segment_id, damaged, stop - damaged)


def payload_matches(fd: int, offset: int, head: RecordHead) -> bool:
    """True when every block of a record matches its table. Reads all of it. Raises OSError."""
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


# The format of records and segments, as pure functions.


def record_size(length: int) -> int:
    """Bytes of the record of a payload of `length` bytes: a head page, then the payload padded to whole pages."""
    return PAGE + -(-length // PAGE) * PAGE


def block_count(length: int) -> int:
    """Entries of the block table of a payload of `length` bytes."""
    return -(-length // BLOCK_BYTES)


def encode_record_head(segment: SegmentHead, offset: int, head: RecordHead) -> bytes:
    """The HEAD_BYTES of a record at `offset` of `segment`; the block table follows them."""
    name = head.name
    flags = _DEAD if head.dead else 0
    fields = (FORMAT, flags, head.length, head.batch, name.blob_id, name.chunk_id, name.ref_id, head.table_digest)
    body = _RECORD.pack(_RECORD_MAGIC, *fields)
    return body + _keyed_digest(body, segment.key, segment.segment_id, offset)


def head_page(head: bytes, table: bytes) -> bytes:
    """A record's first page: head and block table."""
    return (head + table).ljust(PAGE, b"\0")


def padding(length: int) -> memoryview:
    """The zeros that pad a payload of `length` bytes to whole pages."""
    return _PADDING[: -length % PAGE]


def decode_record_head(segment: SegmentHead, offset: int, data: bytes) -> RecordHead | None:
    """The record head at the start of `data`, or None when it does not belong to this segment and offset."""
    if data[:4] != _RECORD_MAGIC or len(data) < HEAD_BYTES:
        return None
    body = data[: _RECORD.size]
    if data[_RECORD.size : HEAD_BYTES] != _keyed_digest(body, segment.key, segment.segment_id, offset):
        return None
    _, version, flags, length, batch, blob_id, chunk_id, ref_id, digest = _RECORD.unpack(body)
    if version != FORMAT or not 0 < length <= CHUNK_BYTES_MAX:
        return None
    return RecordHead(BlobName(blob_id, chunk_id, ref_id), length, batch, bool(flags & _DEAD), digest)


def decode_table(head: RecordHead, page: bytes) -> bytes | None:
    """The block table in a record's head page, 8 bytes a block, or None when it is damaged."""
    table = page[HEAD_BYTES : HEAD_BYTES + 8 * block_count(head.length)]
    return table if table_digest(table) == head.table_digest else None


def table_digest(table: bytes) -> bytes:
    """The 8-byte checksum of a block table."""
    return block_checksums(table)[:8]


def damaged_block(table: bytes, first: int, data: memoryview) -> int | None:
    """The number of the first block of `data` that does not match the table, or None.

    `data` starts at block `first` and holds whole blocks; only a payload's last block may be short.
    """
    expected = table[8 * first : 8 * (first + block_count(len(data)))]
    actual = block_checksums(data)
    if actual == expected:
        return None
    return next(first + at // 8 for at in range(0, len(actual), 8) if actual[at : at + 8] != expected[at : at + 8])


def encode_segment_head(head: SegmentHead) -> bytes:
    """The first page of a new segment: its head, twice, and no end mark yet."""
    if len(head.replaces) > COMPACT_SOURCES_MAX:
        raise ValueError(f"a segment replaces at most {COMPACT_SOURCES_MAX} segments, not {len(head.replaces)}")
    body = _SEGMENT.pack(_SEGMENT_MAGIC, FORMAT, len(head.replaces), head.segment_id, head.key)
    body += b"".join(source.to_bytes(8, "big") for source in head.replaces)
    sector = body.ljust(_SECTOR - _SEAL_BYTES, b"\0")
    sector += _keyed_digest(sector, head.key, head.segment_id, 0)
    return (sector.ljust(_BACKUP_OFFSET, b"\0") + sector).ljust(PAGE, b"\0")


def decode_segment_head(page: bytes) -> SegmentHead | None:
    """The head in a segment's first page, from the backup when the original is damaged. None when both are."""
    return _decode_segment_sector(page[:_SECTOR]) or _decode_segment_sector(
        page[_BACKUP_OFFSET : _BACKUP_OFFSET + _SECTOR]
    )


def encode_end(head: SegmentHead, end: int) -> bytes:
    """The end mark of a sealed segment of `end` bytes. It is written at END_OFFSET."""
    body = _END.pack(_END_MAGIC, end)
    return body + _keyed_digest(body, head.key, head.segment_id, END_OFFSET)


def decode_end(head: SegmentHead, page: bytes) -> int | None:
    """The length of a sealed segment, from its first page. None when it is not sealed or the mark is damaged."""
    data = page[END_OFFSET : END_OFFSET + _END.size + _SEAL_BYTES]
    body = data[: _END.size]
    if data[:8] != _END_MAGIC or data[_END.size :] != _keyed_digest(body, head.key, head.segment_id, END_OFFSET):
        return None
    return int(_END.unpack(body)[1])


def _decode_segment_sector(sector: bytes) -> SegmentHead | None:
    if len(sector) < _SECTOR or sector[:8] != _SEGMENT_MAGIC:
        return None
    _, version, count, segment_id, key = _SEGMENT.unpack_from(sector)
    body = sector[: _SECTOR - _SEAL_BYTES]
    if (
        version != FORMAT
        or count > COMPACT_SOURCES_MAX
        or sector[len(body) :] != _keyed_digest(body, key, segment_id, 0)
    ):
        return None
    ids = (sector[at : at + 8] for at in range(_SEGMENT.size, _SEGMENT.size + 8 * count, 8))
    return SegmentHead(segment_id, key, tuple(int.from_bytes(source, "big") for source in ids))


def _keyed_digest(body: bytes, key: bytes, segment_id: int, offset: int) -> bytes:
    place = segment_id.to_bytes(8, "big") + offset.to_bytes(8, "big")
    return hashlib.blake2b(body, key=key, digest_size=_SEAL_BYTES, salt=place).digest()


class DirectFile:
    """Writes big payloads of an open file with O_DIRECT, past the page cache, and everything else through it.

    Falls back to the page cache where the file system or the buffer's alignment does not allow O_DIRECT. No page is
    written both ways.
    """

    def __init__(self, fd: int) -> None:
        self._fd = fd
        self._direct = _reopen(fd)

    def write_all(self, pieces: list[bytes | memoryview], offset: int) -> None:
        """Write all pieces one after another from `offset` on, which starts a page. Not durable yet. Raises OSError."""
        buffered: list[bytes | memoryview] = []
        begin = offset
        for piece in pieces:
            at = begin + sum(map(len, buffered))
            direct = self._direct_length(piece, at)
            if direct == 0:
                buffered.append(piece)
                continue
            write_all(self._fd, buffered, begin)
            view = memoryview(piece)
            self._write_direct(view[:direct], at)
            buffered = [view[direct:]]
            begin = at + direct
        write_all(self._fd, buffered, begin)

    def _direct_length(self, piece: bytes | memoryview, at: int) -> int:
        """Bytes at the start of the piece to write with O_DIRECT: the whole pages of a big payload, otherwise 0."""
        if self._direct < 0 or len(piece) < DIRECT_BYTES_MIN or at % RECORD_ALIGN_BYTES:
            return 0
        return len(piece) - len(piece) % RECORD_ALIGN_BYTES

    def _write_direct(self, view: memoryview, offset: int) -> None:
        try:
            done = os.pwrite(self._direct, view, offset) if self._direct >= 0 else 0
        except OSError as error:
            if error.errno != errno.EINVAL:
                raise
            done = 0  # the buffer is not page-aligned
        if done < len(view):
            write_all(self._fd, [view[done:]], offset + done)

    def close(self) -> None:
        """Close the O_DIRECT descriptor, not the one the caller gave. Idempotent."""
        direct, self._direct = self._direct, -1
        if direct >= 0:
            os.close(direct)


def _reopen(fd: int) -> int:
    """A second descriptor of the file, with O_DIRECT; -1 where the file system does not support it."""
    try:
        return os.open(f"/proc/self/fd/{fd}", os.O_WRONLY | os.O_DIRECT | os.O_CLOEXEC)
    except OSError:
        return -1


# Files and system calls.


def store_error(error: OSError, doing: str) -> StoreError:
    """The store error for a failed system call: Full when there is no space, otherwise DiskError."""
    kind = Full if error.errno in _FULL else DiskError
    return kind(f"{doing}: {os.strerror(error.errno or 0)}")


def is_full(error: OSError) -> bool:
    """Whether the file system had no space. The file is still intact then."""
    return error.errno in _FULL


def try_lock_file(fd: int) -> bool:
    """Take the file's flock without waiting; False when another descriptor holds it. Freed with the descriptor."""
    try:
        fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except OSError as error:
        if error.errno in _LOCKED:
            return False
        raise
    return True


def try_lock_byte_shared(fd: int, offset: int) -> bool:
    """Take a shared lock on one byte. False when another descriptor holds it exclusively."""
    return _lock_byte(fd, offset, fcntl.F_RDLCK)


def try_lock_byte(fd: int, offset: int) -> bool:
    """Take an exclusive lock on one byte. False when another descriptor holds any. The descriptor must be writable."""
    return _lock_byte(fd, offset, fcntl.F_WRLCK)


def wait_for_byte(fd: int, offset: int) -> None:
    """As `try_lock_byte`, but wait for the lock."""
    fcntl.fcntl(fd, fcntl.F_OFD_SETLKW, _FLOCK.pack(fcntl.F_WRLCK, os.SEEK_SET, offset, 1, 0))


def unlock_byte(fd: int, offset: int) -> None:
    """Release this descriptor's lock on one byte."""
    _lock_byte(fd, offset, fcntl.F_UNLCK)


def write_all(fd: int, pieces: list[bytes | memoryview], offset: int) -> None:
    """Write all pieces one after another from `offset` on. Raises OSError."""
    for start in range(0, len(pieces), 1000):  # IOV_MAX is 1024
        group = pieces[start : start + 1000]
        total = sum(map(len, group))
        done = os.pwritev(fd, group, offset)
        if done < total:
            rest = memoryview(b"".join(group))
            while done < total:
                done += os.pwrite(fd, rest[done:], offset + done)
        offset += total


def _lock_byte(fd: int, offset: int, kind: int) -> bool:
    try:
        fcntl.fcntl(fd, fcntl.F_OFD_SETLK, _FLOCK.pack(kind, os.SEEK_SET, offset, 1, 0))
    except OSError as error:
        if error.errno in _LOCKED:
            return False
        raise
    return True
