"""Reads large ranges of lent segments from the disk, past the page cache. That saves two copies of each byte.

The threads do nothing else, so a disk that hangs holds only them. Without a free thread, and after any failure, the
file host reads the range and reports what it finds. Manual: docs/internals/cluster.md.
"""

import os
from collections.abc import Callable
from functools import cached_property, partial

from app.adapters.storage import large_reads, segment_format
from app.adapters.storage.segment_format import PAGE
from app.core import limits
from app.core.errors import Corrupt, Unavailable
from app.runtime.greenlets import run_beside
from app.runtime.read_memory import READ_MEMORY
from app.runtime.tasks import ThreadPool
from app.runtime.telemetry.tolerated import warn


class LoadedRange:
    """Verified blocks, with the methods of BodyStream. `release` is called when they are no longer needed."""

    def __init__(self, data: memoryview, release: Callable[[], object]) -> None:
        self._rest: memoryview | None = data
        self._release = release

    def read(self, length: int) -> memoryview:
        """The next bytes. Raises Corrupt."""
        rest = self._rest
        if rest is None or length > len(rest):
            raise Corrupt("the loaded part of a fragment is shorter than the range")
        self._rest = rest[length:]
        return rest[:length]

    def close(self) -> None:
        """Idempotent."""
        if self._rest is not None:
            self._rest = None
            self._release()


class DirectLoads:
    """One per process. A load that takes more than `seconds_max` is abandoned, and keeps its thread and memory."""

    def __init__(self, seconds_max: float = limits.DEVICE_CALL_SECONDS_MAX) -> None:
        self._seconds_max = seconds_max
        self._running = 0

    @property
    def has_free_thread(self) -> bool:
        return self._running < limits.DIRECT_LOADS_MAX

    def load(self, fd: int, payload_at: int, blocks: range, table: bytes) -> LoadedRange | None:
        """The bytes `blocks` of a payload, which are whole blocks. None if the file host must read them. Raises
        Unavailable if the disk does not respond."""
        budget = READ_MEMORY.budget
        length = len(blocks)
        if not self.has_free_thread or not budget.try_take(length):
            return None
        release = partial(budget.give, length)
        try:
            room = READ_MEMORY.buffers.lend(length + -length % PAGE)
            own_fd = os.dup(fd)  # the caller's may be closed meanwhile
        except OSError:  # no memory or too many open files; the file host needs less of both
            release()
            return None
        self._running += 1
        loading = run_beside(self._load, own_fd, payload_at, blocks, table, room)
        data = None
        try:
            loading.wait(self._seconds_max)
            if not loading.ready():
                raise Unavailable(f"a disk of this machine did not respond within {self._seconds_max:g} s")
            data = loading.get()
        finally:
            if data is None:
                loading.rawlink(lambda _: release())
        return None if data is None else LoadedRange(data, release)

    def _load(self, fd: int, payload_at: int, blocks: range, table: bytes, room: memoryview) -> memoryview | None:
        try:
            return self._threads.call(_read_and_close, fd, payload_at, blocks, table, room)
        except OSError as error:
            warn("a read from a disk of this machine failed, and is left to the file host", error)
            return None
        finally:
            self._running -= 1

    @cached_property
    def _threads(self) -> ThreadPool:
        return ThreadPool(limits.DIRECT_LOADS_MAX)


def _read_and_close(fd: int, payload_at: int, blocks: range, table: bytes, room: memoryview) -> memoryview | None:
    """None if the record is damaged, or was deleted meanwhile. Raises OSError."""
    try:
        count = large_reads.read_past_cache(fd, payload_at + blocks.start, len(blocks), room)
    finally:
        os.close(fd)
    data = room[: len(blocks)]
    first = blocks.start // limits.BLOCK_BYTES
    return data if count == len(data) and segment_format.damaged_block(table, first, data) is None else None
