"""Reconciles the page cache of a database with its disk after a writeback error.

Linux reports a writeback error once, marks the pages clean, and keeps them in the cache. Reads then return data that
the disk lacks, and the next fsync succeeds without writing it. Such pages are evicted before they are written again,
because the file system may also have cached a wrong state of their blocks.

The process that does this must have no SQLite connection to the database: closing the file drops SQLite's locks.

Manual: docs/internals/standbys.md.
"""

import errno
import mmap
import os
from collections.abc import Callable
from contextlib import closing, suppress
from pathlib import Path
from typing import Final

from app.adapters.standby.page_sums import START_BYTES, SUFFIX, PageSums
from app.adapters.standby.wal_frames import PAGE_BYTES, frame_heads, log_bytes, page_checksum
from app.runtime.durable_files import write_whole
from app.runtime.presence import exists

_STEP_BYTES: Final = 4 << 20  # compared at once; a multiple of the size of a folio, which is evicted only as a whole


def read_from_disk(path: Path, length: int, offset: int) -> bytes | None:
    """Read whole pages without using or evicting the page cache. Returns None if the file system does not support
    direct I/O. Raises OSError."""
    try:
        fd = os.open(path, os.O_RDONLY | os.O_DIRECT | os.O_CLOEXEC)
        with open(fd, "rb", buffering=0) as file, mmap.mmap(-1, length) as aligned:
            file.seek(offset)
            return aligned[: file.readinto(aligned)]
    except OSError as error:
        if error.errno != errno.EINVAL:
            raise
        return None


def evict_database(database: Path) -> None:
    """Evict the file of a database whose whole log will be copied into it again. Raises OSError."""
    with database.open("rb", buffering=0) as file:
        _flush(file.fileno())
        os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


def reconcile_cache(database: Path, *, had_fault: bool) -> None:
    """Make the cached log and checksums of an unused database durable, and evict pages that a checkpoint may have
    failed to write. After a fault, also repair pages that are intact only in the cache. Raises OSError."""
    log, sums = Path(f"{database}-wal"), Path(f"{database}{SUFFIX}")
    frames = []
    with suppress(FileNotFoundError), log.open("rb", buffering=0) as file:
        frames = frame_heads(file.fileno())
    if frames:
        _rewrite_differences(log, log_bytes(len(frames)), _any_page)
    if exists(sums):
        with sums.open("rb", buffering=0) as file:  # no run syncs it, so its writeback errors are still unreported
            is_suspect = not _flush(file.fileno()) or had_fault
        size = sums.stat().st_size
        _rewrite_differences(sums, size if is_suspect else min(size, START_BYTES), _any_page)
        if had_fault:
            _repair_pages(database, {page for page, _ in frames})
    if frames:
        evict_database(database)
    if had_fault:
        # The index records which frames were copied. SQLite would keep it while another process has it open.
        Path(f"{database}-shm").unlink(missing_ok=True)


def _any_page(_page: int, _data: bytes) -> bool:
    return True


def _repair_pages(database: Path, in_log: set[int]) -> None:
    with closing(PageSums(database)) as sums:

        def is_needed(page: int, data: bytes) -> bool:
            entry = sums.entries(range(page, page + 1)).get(page)
            return page not in in_log and entry is not None and entry.checksum == page_checksum(data)

        _rewrite_differences(database, database.stat().st_size, is_needed)


def _rewrite_differences(path: Path, length: int, is_needed: Callable[[int, bytes], bool]) -> None:
    """Durably write the cached pages that differ from the disk, if `is_needed(number, contents)`."""
    with path.open("r+b", buffering=0) as file:
        fd = file.fileno()
        _flush(fd)
        for begin in range(0, length, _STEP_BYTES):
            cached = _read_pages(fd, begin, length)
            os.posix_fadvise(fd, begin, _STEP_BYTES, os.POSIX_FADV_DONTNEED)
            stored = _read_pages(fd, begin, length)
            for offset, data in cached.items():
                if data != stored.get(offset) and is_needed(offset // PAGE_BYTES + 1, data):
                    write_whole(fd, data, offset)
        os.fdatasync(fd)


def _read_pages(fd: int, begin: int, end: int) -> dict[int, bytes]:
    """The readable pages of one step, by offset. Writing an unreadable page may repair its sector."""
    pages = {}
    for offset in range(begin, min(begin + _STEP_BYTES, end, os.fstat(fd).st_size), PAGE_BYTES):
        with suppress(OSError):  # the caller rewrites it from the cache; otherwise the next read reports it
            pages[offset] = os.pread(fd, PAGE_BYTES, offset)
    return pages


def _flush(fd: int) -> bool:
    """Make all pages clean, so that they can be evicted. False if a writeback error was reported."""
    try:
        os.fdatasync(fd)
    except OSError:
        return False
    return True
