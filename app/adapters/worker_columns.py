"""A mapped file of 8-byte words, in which each worker of a node has a column of its own.

A worker writes only to its own column, so it needs no lock. The content need not survive the processes.

Format: one word for the owner; the number of columns used so far; the workers' process ids; then the owner's words.
"""

import errno
import fcntl
import mmap
import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from app.runtime.memory_file import create_memory_file
from app.runtime.presence import exists

USED: Final = 1
"""The word with the number of columns used so far."""

_WORD: Final = 8
_PIDS: Final = 2
_FULL: Final = frozenset({errno.ENOSPC, errno.EDQUOT})


class WorkerColumns:
    """The open file. `first`: the first of the owner's `words`. `column`: this worker's; None for an observer.

    `alone`: the disk was full, and this process shares nothing. It starts anyway, because deleting objects needs a
    running server.
    """

    def __init__(self, path: Path, columns: int, words: int, *, is_worker: bool) -> None:
        """Map the file. Raises OSError.

        `path`: created when missing, in a directory that every start empties. `columns`, `words`: the same in all
        processes.
        """
        self.alone = False
        self.first = _PIDS + columns
        self._columns = columns
        size = (self.first + words) * _WORD
        try:
            self._fd = _reserve_space(os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600), size)
        except OSError as error:
            if error.errno not in _FULL:
                raise
            self._fd = _reserve_space(create_memory_file(path.name), size)
            self.alone = True
        try:
            self.words = memoryview(mmap.mmap(self._fd, size)).cast("q")
            self.column = self._take_column() if is_worker else None
        except BaseException:
            os.close(self._fd)
            raise

    def close(self) -> None:
        """Free the column for another worker. Idempotent."""
        if self._fd >= 0:
            if self.column is not None and self.words[_PIDS + self.column] == os.getpid():
                self.words[_PIDS + self.column] = 0
            os.close(self._fd)
            self._fd = -1

    @contextmanager
    def locked(self) -> Iterator[None]:
        """Exclude the other processes that take this lock."""
        fcntl.flock(self._fd, fcntl.LOCK_EX)
        try:
            yield
        finally:
            fcntl.flock(self._fd, fcntl.LOCK_UN)

    def _take_column(self) -> int:
        """A column that no living process has.

        With more workers than columns, the rest share the last one. Concurrent changes there may be lost.
        """
        with self.locked():
            for column in range(self._columns):
                pid = self.words[_PIDS + column]
                if pid in (0, os.getpid()) or not exists(Path("/proc", str(pid))):
                    self.words[_PIDS + column] = os.getpid()
                    self.words[USED] = max(self.words[USED], column + 1)
                    return column
        return self._columns - 1


def _reserve_space(fd: int, size: int) -> int:
    """Allocate the whole file, and return its descriptor. Raises OSError, and closes the file then.

    Writing to a hole in a mapped file kills the process (SIGBUS) when the disk is full.
    """
    try:
        fcntl.flock(fd, fcntl.LOCK_EX)
        if os.fstat(fd).st_size < size:  # only once: glibc may write zeros over the counts of others
            os.posix_fallocate(fd, 0, size)
        fcntl.flock(fd, fcntl.LOCK_UN)
    except OSError:
        os.close(fd)
        raise
    return fd
