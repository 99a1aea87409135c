"""Checksums of the pages of a SQLite database, which has none of its own, in the file `zapfs.db.sums`.

Format, little-endian: a head of 128 bytes, then 16 bytes for each page: its checksum, the log (32 bits of its salts)
and frame of its newest version, and a check of the entry itself. An invalid entry means that the checksum is unknown.

The file is not synced while commits change it. It is valid after a clean stop, and otherwise until its file system is
unmounted.

Manual: docs/internals/standbys.md.
"""

import errno
import mmap
import os
import struct
import zlib
from collections.abc import Callable, Mapping
from typing import Final, NamedTuple

from xxhash import xxh3_64_intdigest

from app.adapters.standby.wal_frames import (
    FRAME_BYTES,
    FRAME_HEAD_BYTES,
    LOG_HEAD_BYTES,
    PAGE_BYTES,
    Frame,
    log_bytes,
    read_frames,
)
from app.adapters.standby.wal_index import Committed
from app.core.errors import Corrupt
from app.runtime import disk_space
from app.runtime.cached_io import CachedReader
from app.runtime.durable_files import write_whole

SUFFIX: Final = ".sums"
CLEAN: Final = b""
"""In place of a cache id: the file is durable."""

_MAGIC: Final = b"ZAPFSUM1"
_HEAD: Final = struct.Struct("<8s32s16sQQIQI")
_HEAD_BYTES: Final = 128
_CRC: Final = struct.Struct("<I")
_ENTRY: Final = struct.Struct("<IIII")
_ENTRY_BYTES: Final = _ENTRY.size
_PAGE_0: Final = _HEAD_BYTES - _ENTRY_BYTES  # where its entry would be; pages count from 1
_CHECK: Final = 0xA5F5_0000  # above any page number, so that an entry of zeros is invalid
_LOW_32: Final = (1 << 32) - 1
_MAPPED_FRAMES: Final = 1_024  # 4 MiB; mapped pages count as memory of the process
_GROW_BYTES: Final = 64 << 10
START_BYTES: Final = 1 << 20  # the entries of 256 MiB; a start reads and writes no more of the file


class SumsHead(NamedTuple):
    """The header of the page checksum file.

    - `boot`: the `cache_id` while commits change the file, or CLEAN.
    - `run`, `position`: of the last recorded commit; they show that the file belongs to the database.
    - `salts`, `frames`, `digest`: the log, how many of its frames are recorded, and their digest.
    - `pages`: the size of the database.
    """

    boot: bytes = CLEAN
    run: bytes = b""
    position: int = 0
    salts: int = 0
    frames: int = 0
    digest: int = 0
    pages: int = 0

    def recorded(self, committed: Committed) -> int:
        """How many frames of this log are recorded."""
        return self.frames if self.salts == committed.salts else 0

    def lacks(self, committed: Committed) -> bool:
        """Whether the log has other frames than the recorded ones."""
        return self.recorded(committed) != committed.frames


class Entry(NamedTuple):
    """The checksum of one page, and its origin. `frame`: 0 for a page that was read from the database file."""

    checksum: int
    log: int = 0
    frame: int = 0

    def frame_in(self, committed: Committed) -> int:
        """The frame from which SQLite reads the page; 0 if it reads the database file."""
        is_in_log = self.log == committed.salts & _LOW_32 and committed.backfilled < self.frame <= committed.frames
        return self.frame if is_in_log else 0


class PageSums:
    """The open file. All methods raise OSError."""

    def __init__(self, database: str | os.PathLike[str], *, create: bool = False, dir_fd: int | None = None) -> None:
        flags = os.O_RDWR | os.O_CLOEXEC | (os.O_CREAT if create else 0)
        self.fd = os.open(f"{os.fspath(database)}{SUFFIX}", flags, 0o600, dir_fd=dir_fd)

    def head(self) -> SumsHead | None:
        """None if it is damaged."""
        return _decode_head(os.pread(self.fd, _HEAD_BYTES, 0))

    def write_head(self, head: SumsHead) -> None:
        """Make all entries durable, then this head."""
        os.fdatasync(self.fd)
        write_whole(self.fd, _encode_head(head), 0)
        os.fdatasync(self.fd)

    def clear(self, head: SumsHead) -> None:
        """Forget every checksum. The space stays allocated."""
        size = os.fstat(self.fd).st_size
        write_whole(self.fd, bytes(min(size, START_BYTES)), 0)
        if size > START_BYTES:
            os.ftruncate(self.fd, START_BYTES)
            try:
                disk_space.allocate(self.fd, START_BYTES, size - START_BYTES)
            except OSError as error:  # `reserve` extends the file when there is space again
                if error.errno not in (errno.ENOSPC, errno.EDQUOT):
                    raise
        self.write_head(head)

    def entries(self, pages: range) -> dict[int, Entry]:
        """The known checksums among these pages."""
        data = os.pread(self.fd, len(pages) * _ENTRY.size, _offset(pages.start))
        whole = _ENTRY.iter_unpack(data[: len(data) - len(data) % _ENTRY.size])
        return {
            page: Entry(checksum, log, frame)
            for page, (checksum, log, frame, check) in zip(pages, whole, strict=False)
            if checksum ^ log ^ frame ^ page ^ _CHECK == check
        }

    def put(self, checksums: Mapping[int, int]) -> None:
        """Record the checksums of pages in the database file. Neighbours are written together."""
        self.reserve(max(checksums, default=0))
        run, first = bytearray(), 0
        for page, checksum in sorted(checksums.items()):
            if page != first + len(run) // _ENTRY.size:
                write_whole(self.fd, run, _offset(first))
                run, first = bytearray(), page
            run += _ENTRY.pack(checksum, 0, 0, checksum ^ page ^ _CHECK)
        write_whole(self.fd, run, _offset(first))

    def forget(self, pages: range) -> None:
        """Make the checksums of these pages unknown."""
        end = min(_offset(pages.stop), os.fstat(self.fd).st_size)
        write_whole(self.fd, bytes(max(0, end - _offset(pages.start))), _offset(pages.start))

    def reserve(self, pages: int) -> None:
        """Allocate the entries of this many pages. They are written, because a hole in a mapped file on a full disk
        raises SIGBUS. For a database in use, the caller holds the commit lock."""
        size, needed = os.fstat(self.fd).st_size, _offset(pages + 1)
        if size < needed:
            write_whole(self.fd, bytes(needed + -needed % _GROW_BYTES - size), size)

    def close(self) -> None:
        """Close the file."""
        os.close(self.fd)


class _MappedLog:
    """SQLite's log in memory, which saves a system call for each page. Only recently used pages stay mapped."""

    def __init__(self, fd: int) -> None:
        self._fd = fd
        self._map: mmap.mmap | None = None
        self._frames = 0
        self.view = memoryview(b"")

    def cover(self, done: int, frames: int) -> None:
        """Called before the frames after `done` are read. Raises OSError."""
        self._frames += frames - done
        if log_bytes(frames) > len(self.view) and os.fstat(self._fd).st_size:
            self._map = mmap.mmap(self._fd, 0, prot=mmap.PROT_READ)
            self.view = memoryview(self._map)
        elif self._map is not None and self._frames > _MAPPED_FRAMES:
            self._map.madvise(mmap.MADV_DONTNEED)
            self._frames = 0

    def read(self, _fd: int, length: int, offset: int) -> memoryview:
        """As os.pread."""
        return self.view[offset : offset + length]

    def close(self) -> None:
        """Drop the mapping, which has a descriptor of its own and keeps a deleted log on the disk."""
        self.view = memoryview(b"")
        self._map = None


class SumsRecorder:
    """Records the pages of each commit, and verifies the versions that they replace. Used under the commit lock.

    Close it after the connections of this process: closing the database file drops SQLite's locks.
    """

    def __init__(self, database: str | os.PathLike[str], *, verifies: bool = True) -> None:
        """The database must have a log and checksums. Raises OSError, and Corrupt if the checksums have no head.

        `verifies`: False for a standby, whose frames were not derived from its own pages. Each check costs a seek.
        """
        self._verifies = verifies
        self._sums = PageSums(database)
        if self._sums.head() is None:
            self._sums.close()
            raise Corrupt(f"{os.fspath(database)}{SUFFIX} is damaged; restart the server to create it again")
        self._table = mmap.mmap(self._sums.fd, 0)
        self._database = os.open(database, os.O_RDONLY | os.O_CLOEXEC)
        self._log = os.open(f"{os.fspath(database)}-wal", os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
        self._head: tuple[bytes, SumsHead | None] = b"", None
        self._mapped_log = _MappedLog(self._log)
        self._read_page = CachedReader(PAGE_BYTES).read

    def head(self) -> SumsHead | None:
        """As PageSums.head."""
        data = self._table[:_HEAD_BYTES]
        if data != self._head[0]:
            self._head = data, _decode_head(data)
        return self._head[1]

    def record(self, index: Callable[[], Committed], position: int = 0, before: Committed | None = None) -> SumsHead:
        """Record the frames that were committed since the last call. `position`: of the last one, 0 if unknown.
        `before`: the state of the log before its transaction began, if known.

        Raises OSError and Corrupt. If a frame replaces a damaged page, SQLite may have copied the damage into it. The
        new commits are not acknowledged yet, and are invalidated so that the next recovery of the log drops them.
        """
        committed, head = index(), self.head()
        if head is None:
            raise Corrupt("the header of the page checksums is damaged")
        done = head.recorded(committed)
        if done > committed.frames:
            raise Corrupt(f"its log is damaged: {committed.frames} of {done} frames are valid")
        if done == committed.frames:
            return head
        self._mapped_log.cover(done, committed.frames)
        span = done, committed.frames
        frames = list(read_frames(self._log, committed.salts, span, head.digest, self._mapped_log.read))
        self._reserve(max(frames[-1][2], head.pages))
        copied = before.backfilled if before is not None and before.salts == committed.salts else 0
        damaged = self._damaged_before(frames, committed, done, copied) if self._verifies else 0
        if damaged and index().attempted <= done:  # else a checkpoint has overwritten the old versions meanwhile
            write_whole(self._log, bytes(FRAME_HEAD_BYTES), log_bytes(done))
            os.fdatasync(self._log)
            raise Corrupt(f"page {damaged} of the database does not match its checksum")
        table, log, size, pack = self._table, committed.salts & _LOW_32, head.pages, _ENTRY.pack_into
        end = len(table) - _ENTRY.size
        for number, page, new_size, checksum, _ in frames:
            if (begin := _PAGE_0 + page * _ENTRY_BYTES) <= end:
                pack(table, begin, checksum, log, number, checksum ^ log ^ number ^ page ^ _CHECK)
            if new_size:
                if new_size < size:
                    self._sums.forget(range(new_size + 1, size + 1))
                size = new_size
        head = SumsHead(*head[:2], position or head.position, committed.salts, committed.frames, frames[-1][4], size)
        self._head = _encode_head(head), head
        table[:_HEAD_BYTES] = self._head[0]
        return head

    def close(self) -> None:
        """Close the files."""
        self._table.close()
        self._sums.close()
        self._mapped_log.close()
        os.close(self._database)
        os.close(self._log)

    def _damaged_before(self, frames: list[Frame], committed: Committed, done: int, copied: int) -> int:
        """A page whose version before these frames does not match its checksum; 0 if there is none.

        Only the first `copied` frames are known to be in the database file. A checkpoint that began after the commit
        skips a page whose new frame a reader holds back, but counts the older frames of that page as backfilled.
        """
        table, read, own_log = self._table, self._read_page, committed.salts & _LOW_32
        end, logged, backfilled = len(table) - _ENTRY.size, self._mapped_log.view, committed.backfilled
        for _, page, _, _, _ in frames:
            if (begin := _PAGE_0 + page * _ENTRY_BYTES) > end:
                continue
            checksum, log, frame, check = _ENTRY.unpack_from(table, begin)
            if checksum ^ log ^ frame ^ page ^ _CHECK != check:
                continue
            if log != own_log or frame <= backfilled:
                if xxh3_64_intdigest(read(self._database, PAGE_BYTES, (page - 1) * PAGE_BYTES)) & _LOW_32 == checksum:
                    continue
                if log != own_log or frame <= copied:
                    return page
            if frame > done:  # recorded by a process that was killed before it wrote the head
                continue
            end_of_page = LOG_HEAD_BYTES + frame * FRAME_BYTES
            if xxh3_64_intdigest(logged[end_of_page - PAGE_BYTES : end_of_page]) & _LOW_32 != checksum:
                return page
        return 0

    def _reserve(self, pages: int) -> None:
        """Map the entries of this many pages. Those that do not fit on a full disk stay unknown."""
        if _offset(pages + 1) <= len(self._table):
            return
        try:
            self._sums.reserve(pages)
        except OSError as error:
            if error.errno not in (errno.ENOSPC, errno.EDQUOT):
                raise
        self._table.close()
        self._table = mmap.mmap(self._sums.fd, 0)


def _offset(page: int) -> int:
    return _PAGE_0 + page * _ENTRY_BYTES


def _encode_head(head: SumsHead) -> bytes:
    data = _HEAD.pack(_MAGIC, *head)
    return (data + _CRC.pack(zlib.crc32(data))).ljust(_HEAD_BYTES, b"\0")


def _decode_head(data: bytes) -> SumsHead | None:
    if len(data) < _HEAD_BYTES or _CRC.unpack_from(data, _HEAD.size)[0] != zlib.crc32(data[: _HEAD.size]):
        return None
    magic, boot, run, *numbers = _HEAD.unpack_from(data)
    return SumsHead(boot.rstrip(b"\0"), run.rstrip(b"\0"), *numbers) if magic == _MAGIC else None
