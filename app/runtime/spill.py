"""Spill files: the contents of buffers whose memory other requests need.

The files have no name, so a process that is killed leaves none behind. They are read and written in native threads of
their own, so that a slow disk does not delay hashing.
"""

import os
import tempfile
from pathlib import Path
from typing import BinaryIO, Final

from app.core.errors import Full, Unavailable
from app.core.limits import DISK_RESERVE_BYTES, SPILL_BYTES_MAX
from app.runtime.tasks import ThreadPool

_THREADS: Final = 2


class SpillDirectory:
    """The spill files of one process, in `directory`: at most `bytes_max` bytes together. For greenlets of one
    thread."""

    def __init__(self, directory: Path, bytes_max: int = SPILL_BYTES_MAX) -> None:
        self._directory = directory
        self._bytes_max = bytes_max
        self._bytes = 0
        self._native: ThreadPool | None = None  # started for the first file

    def open(self) -> "SpillFile":
        """A new, empty file. Raises Unavailable."""
        if self._native is None:
            self._native = ThreadPool(_THREADS)
        try:
            return SpillFile(self, self._native, self._native.call(_open, self._directory))
        except OSError as error:
            raise Unavailable(f"no spill file can be created in {self._directory}: {error}") from error

    def close(self) -> None:
        """End the native threads. Idempotent."""
        native, self._native = self._native, None
        if native is not None:
            native.close()

    def adjust_usage(self, size: int) -> None:
        """Count `size` bytes more in spill files, or fewer when it is negative. Raises Full beyond `bytes_max`."""
        if size > 0 and self._bytes + size > self._bytes_max:
            raise Full(f"spill files may have at most {self._bytes_max} bytes")
        self._bytes += size


class SpillFile:
    """One spill file, written sequentially."""

    def __init__(self, directory: SpillDirectory, native: ThreadPool, file: BinaryIO) -> None:
        self._directory = directory
        self._native = native
        self._file = file
        self.size = 0

    def append(self, view: memoryview) -> None:
        """Append `view`. Raises Full or Unavailable; `size` is then unchanged."""
        self._directory.adjust_usage(len(view))
        try:
            self._native.call(_write, self._file.fileno(), self.size, view)
        except BaseException as error:
            self._directory.adjust_usage(-len(view))
            if isinstance(error, OSError):
                raise Unavailable(f"a spill file cannot be written: {error}") from error
            raise
        self.size += len(view)

    def read(self, offset: int, view: memoryview) -> None:
        """Fill `view` with the bytes from `offset` on. Raises Unavailable."""
        try:
            self._native.call(_read, self._file.fileno(), offset, view)
        except OSError as error:
            raise Unavailable(f"a spill file cannot be read: {error}") from error

    def close(self) -> None:
        """Delete the file; returns before its disk space is freed."""
        self._directory.adjust_usage(-self.size)
        self.size = 0
        self._native.submit(self._file.close)


def _open(directory: Path) -> BinaryIO:
    return tempfile.TemporaryFile(dir=directory, buffering=0)


def _write(fd: int, offset: int, view: memoryview) -> None:
    file_system = os.fstatvfs(fd)
    if file_system.f_bavail * file_system.f_frsize < DISK_RESERVE_BYTES + len(view):
        raise Full(f"less than {DISK_RESERVE_BYTES} bytes would remain free on the disk that holds spill files")
    while view:
        count = os.pwrite(fd, view, offset)
        view, offset = view[count:], offset + count


def _read(fd: int, offset: int, view: memoryview) -> None:
    while view:
        count = os.preadv(fd, [view], offset)
        if not count:
            raise OSError(f"the file ends at {offset}")
        view, offset = view[count:], offset + count
