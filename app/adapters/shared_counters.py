"""Counters shared by the workers of a node: requests and bytes for rate limits, and the oldest read in progress.

The counters are in a file of worker_columns.py, with a cell for each limited scope. The file is locked only while a
scope takes its cell.

Format: the first word is the number of gateways. The owner's words are the cells' keys; then for each cell the
requests of every worker, and the bytes of every worker.
"""

import os
from hashlib import blake2b
from pathlib import Path

from app.adapters.worker_columns import USED, WorkerColumns
from app.core.limits import RATE_CELLS
from app.core.read_holds import NO_READ_MS
from app.runtime.durable_files import write_volatile
from app.runtime.presence import exists


class MappedCounters:
    """app.ports.cluster.SharedCounters in a mapped file. `alone`: see WorkerColumns."""

    def __init__(self, path: Path, columns: int, counts: bool = True) -> None:
        """As WorkerColumns. `counts`: False for a process that only sets the number of gateways."""
        self._file = WorkerColumns(path, columns, RATE_CELLS + RATE_CELLS * columns * 2, is_worker=counts)
        self.alone = self._file.alone
        self._words = self._file.words
        self._column = self._file.column or 0
        self._columns = columns
        self._keys = self._file.first
        self._counts = self._keys + RATE_CELLS
        self._cells: dict[str, int] = {}

    def close(self) -> None:
        """See WorkerColumns."""
        self._file.close()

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
        used = words[USED]
        return sum(words[requests : requests + used].tolist()), sum(words[sizes : sizes + used].tolist())

    def gateway_count(self) -> int:
        """The number of gateways in the cluster, as the node agent last set it; at least 1."""
        return max(1, self._words[0])

    def set_gateway_count(self, number: int) -> None:
        """Set the number of gateways. Called by the node agent."""
        self._words[0] = number

    def _find_cell(self, key_hash: int) -> int:
        with self._file.locked():
            for step in range(RATE_CELLS):
                cell = (key_hash + step) % RATE_CELLS
                stored = self._words[self._keys + cell]
                if stored == key_hash + 1:
                    return cell
                if stored == 0:
                    self._words[self._keys + cell] = key_hash + 1
                    return cell
        return key_hash % RATE_CELLS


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
            if not exists(Path("/proc", entry.name)):
                entry.unlink(missing_ok=True)
                continue
            try:
                oldest = min(oldest, int(entry.read_text()))
            except FileNotFoundError:
                continue  # withdrawn between listing and reading
        return oldest
