"""Makes directories behave like hard disks, by replacing the file functions of `os` in this process.

A disk serves one request at a time, in order of arrival. A request that does not begin where the last one ended is a
seek, and so is each sync. Reads pass through a page cache without readahead; writes reach the disk with the next sync.
Indexes are memory-mapped and file system metadata is invisible here, so both are free, as if they were on an SSD.
"""

import math
import os
import random
import re
import time
from collections import defaultdict
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from unittest.mock import patch

from gevent import monkey

SEEK_S = 1 / 150
BYTES_PER_S = 180e6
CLIENT_S = SEEK_S + 100 * 1024 / BYTES_PER_S
PAGE = 4096
ABSENT, CACHED, DIRTY = b"a", b"c", b"d"
_sleep = monkey.get_original("time", "sleep")
_new_lock = monkey.get_original("_thread", "allocate_lock")


class HardDisk:
    """Counts always, and delays its callers while `waits`."""

    def __init__(self) -> None:
        self._lock = _new_lock()
        self.reset(waits=False)

    def reset(self, *, waits: bool, clients_per_s: float = 0.0, seed: int = 0) -> None:
        """Empty the cache and the counters. Clients read 100 KiB at random times and places; `latencies` gets the time
        of each, and `undisturbed` the time that it would have taken without other work."""
        self.waits = waits
        self.seeks = self.bytes_read = self.busy_s = 0
        self.latencies, self.undisturbed = [], []
        self._pages = defaultdict(bytearray)
        self._head = (0, 0)
        self._free_s = self._undisturbed_free_s = 0.0
        self._random, self._clients_per_s = random.Random(seed), clients_per_s
        self._client_s = time.monotonic() if clients_per_s else math.inf

    def transfer(self, file: int, offset: int, length: int, state: bytes) -> None:
        """Read the ABSENT pages of a range, or write the DIRTY ones."""
        with self._lock:
            runs = self.change(file, offset, length, state, CACHED)
            for first, end in runs:
                self._request(file, first, end)
                self.bytes_read += (end - first) * PAGE * (state == ABSENT)
            if state == DIRTY:
                self._request(-1, 0, 0)
                self._head = (0, 0)
            wait_s = self._free_s - time.monotonic() if runs or state == DIRTY else 0
        if self.waits and wait_s > 0:
            _sleep(wait_s)

    def change(self, file: int, offset: int, length: int, before: bytes, after: bytes) -> list[tuple[int, int]]:
        """Change the state of pages; returns their runs. A `length` of 0 means the rest of the file."""
        pages, first = self._pages[file], offset // PAGE
        end = -(-(offset + length) // PAGE) if length else len(pages)
        pages += ABSENT * (end - len(pages))
        runs = [(first + run.start(), first + run.end()) for run in re.finditer(before + b"+", pages[first:end])]
        for start, stop in runs:
            pages[start:stop] = after * (stop - start)
        return runs

    def _request(self, file: int, first: int, end: int) -> None:
        now_s = time.monotonic()
        while self._client_s <= now_s:
            self._serve_client()
        skipped = first - self._head[1] if file == self._head[0] and first >= self._head[1] else math.inf
        self.seeks += skipped > 0
        took_s = min(SEEK_S, skipped * PAGE / BYTES_PER_S) + (end - first) * PAGE / BYTES_PER_S
        self.busy_s += took_s
        self._head, self._free_s = (file, end), max(self._free_s, now_s) + took_s

    def _serve_client(self) -> None:
        self._head, self._free_s = (0, 0), max(self._free_s, self._client_s) + CLIENT_S
        self._undisturbed_free_s = max(self._undisturbed_free_s, self._client_s) + CLIENT_S
        self.latencies.append(self._free_s - self._client_s)
        self.undisturbed.append(self._undisturbed_free_s - self._client_s)
        self._client_s += self._random.expovariate(self._clients_per_s)


class HardDisks:
    """A disk for each directory. `sync` is for DeviceFiles; it does not sync the real file."""

    def __init__(self, roots: Sequence[Path]) -> None:
        self.by_root = {f"{root.resolve()}/": HardDisk() for root in roots}

    def sync(self, fd: int) -> None:
        for disk, file in self._find(fd):
            disk.transfer(file, 0, 0, DIRTY)

    def _find(self, fd: int) -> list[tuple[HardDisk, int]]:
        path = os.readlink(f"/proc/self/fd/{fd}")
        return [(disk, os.fstat(fd).st_ino) for root, disk in self.by_root.items() if path.startswith(root)]

    @contextmanager
    def installed(self) -> Iterator[None]:
        real_pread, real_preadv, real_pwritev = os.pread, os.preadv, os.pwritev

        def pread(fd, length, offset):
            data = real_pread(fd, length, offset)
            for disk, file in self._find(fd) if data else ():
                disk.transfer(file, offset, len(data), ABSENT)
            return data

        def preadv(fd, buffers, offset, flags=0):
            count = real_preadv(fd, buffers, offset)
            for disk, file in self._find(fd) if count else ():
                if flags and disk.change(file, offset, count, ABSENT, ABSENT):
                    raise BlockingIOError
                disk.transfer(file, offset, count, ABSENT)
            return count

        def pwritev(fd, buffers, offset):
            count = real_pwritev(fd, buffers, offset)
            for disk, file in self._find(fd) if count else ():
                disk.change(file, offset, count, b".", DIRTY)
            return count

        def advise(fd, offset, length, advice):
            for disk, file in self._find(fd) if advice == os.POSIX_FADV_DONTNEED else ():
                disk.change(file, offset, length, CACHED, ABSENT)

        def pwrite(fd, data, offset):
            return pwritev(fd, [data], offset)

        with patch.multiple(
            os, pread=pread, preadv=preadv, pwrite=pwrite, pwritev=pwritev, posix_fadvise=advise, fsync=self.sync
        ):
            yield
