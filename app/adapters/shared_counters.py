"""Counters shared by the workers of a node: requests and bytes for rate limits, and the oldest read in progress.

The counters are a mapped file with a column for each worker and a cell for each limited scope. A worker writes only to
its own column, so counting needs no lock. The file is locked only while a worker takes a column, or a scope its cell.
Its content need not survive the process.

Format, in 8-byte words: number of gateways; columns used so far; the workers' process ids; the cells' keys; then for
each cell the requests of every worker, and the bytes of every worker.
"""

import errno
import fcntl
import mmap
import os
from collections.abc import Iterator
from contextlib import contextmanager
from hashlib import blake2b
from pathlib import Path
from typing import Final

from app.core.limits import RATE_CELLS
from app.core.read_holds import NO_READ_MS
from app.runtime.durable_files import write_volatile
from app.runtime.memory_file import create_memory_file

_WORD: Final = 8
_USED: Final = 1
_PIDS: Final = 2
_FULL: Final = frozenset({errno.ENOSPC, errno.EDQUOT})


class MappedCounters:
    """app.ports.cluster.SharedCounters in a mapped file.

    `alone`: the disk was full, and this process counts only for itself. It starts anyway, because deleting
    objects needs a running server.
    """

    def __init__(self, path: Path, columns: int, counts: bool = True) -> None:
        """Map the counter file.

        `path`: created when missing, in a directory that every start empties. Raises OSError.

        `columns`: the same in all processes. `counts`: False for a process that only sets the number of gateways.
        """
        self.alone = False
        self._columns = columns
        self._keys = _PIDS + columns
        self._counts = self._keys + RATE_CELLS
        size = (self._counts + RATE_CELLS * columns * 2) * _WORD
        try:
            self._fd = _reserve_space(os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600), size)
        except OSError as error:
            if error.errno not in _FULL:
                raise
            self._fd = _reserve_space(create_memory_file("rates"), size)
            self.alone = True
        try:
            self._words = memoryview(mmap.mmap(self._fd, size)).cast("q")
            self._column = self._take_column() if counts else 0
        except BaseException:
            os.close(self._fd)
            raise
        self._cells: dict[str, int] = {}

    def close(self) -> None:
        """Free the column for another worker. Idempotent."""
        if self._fd >= 0:
            if self._words[_PIDS + self._column] == os.getpid():
                self._words[_PIDS + self._column] = 0
            os.close(self._fd)
            self._fd = -1

    def cell(self, key: str) -> int:
        """The cell of a scope, which keeps it. When all cells are taken, two scopes share one, and their limits."""
        cell = self._cells.get(key)
        if cell is None:
            key_hash = int.from_bytes(blake2b(key.encode(), digest_size=7).digest(), "big")
            cell = self._cells[key] = self._find_cell(key_hash)
        return cell

    def add(self, cell: int, requests: int, size: int) -> None:
        """Add requests and bytes to a cell, in this worker's column."""
        at = self._counts + cell * self._columns * 2 + self._column
        self._words[at] += requests
        self._words[at + self._columns] += size

    def total(self, cell: int) -> tuple[int, int]:
        """Requests and bytes of a cell, summed over all workers."""
        requests = self._counts + cell * self._columns * 2
        sizes, words = requests + self._columns, self._words
        used = words[_USED]
        return sum(words[requests : requests + used].tolist()), sum(words[sizes : sizes + used].tolist())

    def gateway_count(self) -> int:
        """The number of gateways in the cluster, as the node agent last set it; at least 1."""
        return max(1, self._words[0])

    def set_gateway_count(self, number: int) -> None:
        """Set the number of gateways. Called by the node agent."""
        self._words[0] = number

    def _find_cell(self, key_hash: int) -> int:
        with self._locked():
            for step in range(RATE_CELLS):
                cell = (key_hash + step) % RATE_CELLS
                stored = self._words[self._keys + cell]
                if stored == key_hash + 1:
                    return cell
                if stored == 0:
                    self._words[self._keys + cell] = key_hash + 1
                    return cell
        return key_hash % RATE_CELLS

    def _take_column(self) -> int:
        """A column that no living process has.

        With more workers than columns, the rest share the last one. Concurrent additions there may be lost.
        """
        with self._locked():
            for column in range(self._columns):
                pid = self._words[_PIDS + column]
                if pid in (0, os.getpid()) or not Path("/proc", str(pid)).exists():
                    self._words[_PIDS + column] = os.getpid()
                    self._words[_USED] = max(self._words[_USED], column + 1)
                    return column
        return self._columns - 1

    @contextmanager
    def _locked(self) -> Iterator[None]:
        fcntl.flock(self._fd, fcntl.LOCK_EX)
        try:
            yield
        finally:
            fcntl.flock(self._fd, fcntl.LOCK_UN)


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


class OldestReads:
    """The start of each process's oldest read, for the other gateways: one file per process, in a directory that every
    start of the server empties."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._own = directory / str(os.getpid())
        self._published: int | None = None

    def publish(self, oldest_ms: int | None) -> None:
        """Publish when this process's oldest read began, None without any. Writes only when that has changed."""
        if oldest_ms == self._published:
            return
        if oldest_ms is None:
            self._own.unlink(missing_ok=True)
        else:
            write_volatile(self._own, str(oldest_ms))
        self._published = oldest_ms

    def oldest_ms(self) -> int:
        """When the oldest read of all processes began, NO_READ_MS without any. Removes entries of dead processes."""
        oldest = NO_READ_MS
        for entry in self._directory.iterdir():
            if not entry.name.isdigit():
                continue
            if not Path("/proc", entry.name).exists():
                entry.unlink(missing_ok=True)
                continue
            try:
                oldest = min(oldest, int(entry.read_text()))
            except FileNotFoundError:
                continue  # withdrawn between listing and reading
        return oldest
