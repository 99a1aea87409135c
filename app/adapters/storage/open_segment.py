"""Creates a segment and appends to it, with O_DIRECT for large payloads. Methods block; they run in native threads."""

import errno
import mmap
import os
from contextlib import suppress
from pathlib import Path

from app.adapters.storage.device_files import CREATING_SUFFIX, SEGMENT_SUFFIX, DeviceFiles
from app.adapters.storage.segment_format import (
    KEY_BYTES,
    PAGE,
    SegmentHead,
    SegmentSize,
    encode_segment_head,
)
from app.adapters.storage.system_calls import is_full, store_error, try_lock_file, write_all
from app.core.errors import Full
from app.core.limits import (
    DIRECT_BYTES_MIN,
    PREWRITE_BYTES,
    RECORD_ALIGN_BYTES,
)
from app.runtime import disk_space
from app.runtime.durable_files import start_writeback, sync_directory
from app.runtime.telemetry.tolerated import warn_on_error

Pieces = list[bytes | memoryview]

_AHEAD_DIVISOR = 16  # of the free space


class OpenSegment:
    """A segment this process appends to. It holds the file's flock, which shows others that the writer is alive.

    Space is allocated ahead in steps: a write within it does not change the file's size, which makes the sync cheaper.
    On btrfs it is not, and each record gets extents of its own, so that its deletion frees them.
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
        self._is_btrfs = device.is_btrfs()
        self._direct: DirectFile | None = None
        temporary = device.path(self.head.segment_id, CREATING_SUFFIX)
        try:
            device.add_pending(self.head.segment_id)
            self.fd = os.open(temporary, os.O_RDWR | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o600)
        except OSError as error:
            with suppress(OSError):  # the first error is raised, and a recovery removes the entry
                device.remove_pending(self.head.segment_id)
            raise store_error(error, "creating a segment") from error
        try:
            try_lock_file(self.fd)
            write_all(self.fd, [self._first_page], 0)
            os.fsync(self.fd)
            os.rename(temporary, self.path)
            sync_directory(device.segments)
        except OSError as error:
            with suppress(OSError):  # the first error is raised, and a recovery removes the file
                os.unlink(temporary)
            self.discard()
            raise store_error(error, "creating a segment") from error

    def has_room(self, size: int) -> bool:
        """Whether a record of `size` bytes fits below the size limit. The first record always does."""
        return self.end == PAGE or self.end + size <= self._device.segment_bytes_max

    def is_lost(self) -> bool:
        """Whether another program has deleted, replaced, truncated or overwritten the file."""
        with suppress(OSError):  # the next write reports a disk that fails
            found = os.fstat(self.fd)
            self._holes = self._allocated - found.st_blocks * 512
            return not found.st_nlink or found.st_size < self.end or os.pread(self.fd, PAGE, 0) != self._first_page
        return False

    def is_reserved(self, size: int) -> bool:
        """Whether `size` more bytes need no further allocation."""
        return self.end + size <= self._allocated

    def reserve(self, size: int) -> None:
        """Allocate space for `size` more bytes. Raises Full (the segment stays usable) or Unavailable."""
        if self.is_reserved(size):
            return
        if self._is_btrfs:
            self._allocated = self.end + size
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
                with suppress(OSError):  # sealing also frees a partial allocation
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

    def append_records(self, records: list[Pieces]) -> None:
        """As `append`, for the pieces of each record. btrfs makes one extent of all adjacent pages that are dirty."""
        for pieces in records if self._is_btrfs else [[piece for record in records for piece in record]]:
            size = sum(map(len, pieces))
            offset = self.append(pieces, size)
            if self._is_btrfs:
                start_writeback(self.fd, offset, size)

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
        with suppress(OSError):  # the caller raises the first error, and maintenance verifies the last batch
            os.ftruncate(self.fd, good_end)
        self.close()

    def discard(self) -> None:
        """Delete a segment that no index entry refers to."""
        with warn_on_error("an unused segment could not be deleted", OSError, path=str(self._device.root)):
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
    except OSError:  # the writes then use the page cache, and report their own errors
        return -1
