"""Pooled, page-aligned buffers under one memory budget per worker process.

Buffers are anonymous mappings, so freed memory returns to the kernel at once, and O_DIRECT may use them. For greenlets
of one thread.

Slow clients do not keep memory from others. While requests wait for memory, the received bytes of a buffer that is
filled slowly are moved to a spill file, and only the pages being filled stay in memory. Without a spill file the
received bytes stay, and the pages not filled yet are freed. A recalled buffer waits for its memory again, so together
they must leave room for one whole chunk. Otherwise they would wait for each other. See docs/internals/storage.md.
"""

from collections import OrderedDict, deque
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from mmap import PAGESIZE
from time import monotonic
from types import TracebackType
from typing import Final, NamedTuple, Self

import gevent
from gevent.event import Event

from app.core.errors import StoreError, Unavailable
from app.core.limits import (
    BODY_PIECE_BYTES,
    BODY_PIECE_BYTES_MIN,
    BUFFER_IDLE_BYTES_MAX,
    BUFFER_RECALL_SECONDS,
    BUFFER_WAIT_SECONDS_MAX,
    CHUNK_BYTES_MAX,
    KIB,
    MIB,
)
from app.runtime.lifetime import Lifetime, Release
from app.runtime.pages import Pages, map_pages
from app.runtime.spill import SpillDirectory, SpillFile
from app.runtime.telemetry.tolerated import warn

SIZE_CLASSES: Final = (64 * KIB, 256 * KIB, 1 * MIB, CHUNK_BYTES_MAX, 2 * CHUNK_BYTES_MAX)


class NoMemory(Unavailable):
    """No memory became free within the longest time a request may wait for it."""


class _Recallable(NamedTuple):
    """Which bytes of a buffer are needed while its owner waits: [0, valid) has contents to keep, [start, end) is being
    filled."""

    valid: int
    start: int
    end: int


class Buffer:
    """A buffer lent by a BufferPool. `view` is writable, page-aligned, and has the length of its size class.

    It returns to the pool at the end of the `with` block or by `give_back`. No slice of `view` may be used after that:
    the next owner gets the same pages, with the old bytes still in them. A thread or another greenlet therefore uses it
    only under a `hold`, during which the buffer neither returns to the pool nor loses a page.

    The whole buffer is in memory, unless its owner allowed the pool to recall it.
    """

    __slots__ = (
        "_file",
        "_is_unspillable",
        "_lifetime",
        "_pages",
        "_pool",
        "_range_in_memory",
        "_since",
        "_size",
        "_spill_ended",
        "view",
    )

    def __init__(self, pool: "BufferPool", pages: Pages) -> None:
        self._pool: BufferPool | None = pool
        self._lifetime = Lifetime(partial(self._return_to_pool, pool))
        self._pages = pages
        self._size = len(pages.view)
        self._range_in_memory = (0, self._size)  # the pages in memory, which count against the budget
        self._since = monotonic()
        self._file: SpillFile | None = None
        self._is_unspillable = False  # no spill file could be written
        self._spill_ended: Event | None = None  # set when the write to the spill file in progress has ended
        self.view = pages.view

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        self.give_back()

    def give_back(self) -> None:
        """Return the buffer to its pool, now or after its last hold. Never waits. Idempotent."""
        pool, self._pool = self._pool, None
        if pool is not None:
            pool.recallable.pop(self, None)
            self._lifetime.end()

    def hold(self) -> Release:
        """Keep the pages that are in memory until the result is called."""
        return self._lifetime.hold()

    @property
    def is_in_memory(self) -> bool:
        return self._range_in_memory == (0, self._size)

    @contextmanager
    def recallable_during_fill(self, valid: int, start: int, end: int) -> Iterator[None]:
        """Allow the pool to recall memory while a client, perhaps a slow one, fills [start, end).

        Of the rest only [0, valid) has contents. Call `ensure_in_memory` before using the buffer again.
        """
        pool = self._pool
        if pool is None:
            raise ValueError("the buffer was already released")
        pool.recallable[self] = _Recallable(valid, start, end)
        try:
            yield
        finally:
            pool.recallable.pop(self, None)

    def ensure_in_memory(self, start: int, end: int) -> None:
        """Bring [start, end) into memory with its contents. Raises NoMemory, and Unavailable when the spill file cannot
        be read."""
        while self._spill_ended is not None:
            self._spill_ended.wait()
        low, high = start - start % PAGESIZE, min(end - end % -PAGESIZE, self._size)
        kept_low, kept_high = self._range_in_memory
        if kept_low <= low and high <= kept_high:
            return
        if kept_low == kept_high:
            kept_low = kept_high = high
        low, high = min(low, kept_low), max(high, kept_high)
        if self._is_unspillable:
            low, high = 0, self._size  # all at once: buffers that grow piece by piece would wait for each other
        if self._pool is None:
            raise ValueError("the buffer was already released")
        self._pool.reserve(high - low - (self._range_in_memory[1] - self._range_in_memory[0]))
        self._pool.trim_if_over_budget()
        self._set_range(self._pool, low, high)
        if self._file is not None and low < min(self._file.size, kept_low):
            self._file.read(low, self.view[low : min(self._file.size, kept_low)])

    def fill_in_pieces(self, length: int, receive: Callable[[memoryview], object]) -> None:
        """Fill the first `length` bytes from a client, perhaps a slow one: `receive` fills one piece after the
        other."""
        start = 0
        while start < length:
            end = min(length, start + (BODY_PIECE_BYTES if self.is_in_memory else BODY_PIECE_BYTES_MIN))
            self.ensure_in_memory(start, end)
            with self.recallable_during_fill(start, start, end):
                receive(self.view[start:end])
            self.ensure_in_memory(start, end)
            if not self.is_in_memory:
                self.spill(end, end, end)
            start = end
        self.ensure_in_memory(0, length)

    def is_recall_due(self, wait: _Recallable) -> bool:
        """Whether the buffer has kept memory it does not need for BUFFER_RECALL_SECONDS."""
        kept = self._range_in_memory[1] - self._range_in_memory[0]
        due = self._since + BUFFER_RECALL_SECONDS
        return kept > wait.end - wait.start + PAGESIZE and monotonic() >= due

    def spill(self, valid: int, start: int, end: int) -> None:
        """Write [0, valid) to the spill file and keep only [start, end) in memory; without a spill file keep [0,
        end). Does nothing while the buffer is held."""
        pool = self._pool
        if pool is None or self._lifetime.is_held:
            return
        release = self.hold()  # the owner may give the buffer back meanwhile
        moved = self._spill_ended = Event()
        saved = False
        try:
            self._is_unspillable = bool(valid) and not self._save(pool, valid)
            saved = True
        finally:
            self._spill_ended = None
            self._since = monotonic()
            if saved:
                self._free_outside(pool, 0 if self._is_unspillable else start, end)
            release()
            moved.set()

    def _save(self, pool: "BufferPool", valid: int) -> bool:
        try:
            if self._file is None:
                if pool.spill_directory is None:
                    return False
                self._file = pool.spill_directory.open()
            if self._file.size < valid:
                self._file.append(self.view[self._file.size : valid])
        except StoreError as error:
            warn("the bytes of a slow upload cannot be spilled to a file, and stay in memory", error)
            return False
        return True

    def _free_outside(self, pool: "BufferPool", start: int, end: int) -> None:
        """Free every page outside [start, end), unless too much is kept by recalled buffers already."""
        kept_low, kept_high = self._range_in_memory
        low = max(start - start % PAGESIZE, kept_low)
        high = min(end - end % -PAGESIZE, kept_high)
        if start >= end or low >= high:
            low = high = 0
        if self.is_in_memory and not pool.may_recall(high - low):
            return
        self._pages.free(0, low)
        self._pages.free(high, self._size)
        self._set_range(pool, low, high)
        pool.release(kept_high - kept_low - (high - low))

    def _set_range(self, pool: "BufferPool", low: int, high: int) -> None:
        self._range_in_memory = (low, high)
        if self.is_in_memory:
            pool.recalled.pop(self, None)
        else:
            pool.recalled[self] = high - low

    def _return_to_pool(self, pool: "BufferPool") -> None:
        self.view = memoryview(b"")
        if self._file is not None:
            self._file.close()
        pool.recalled.pop(self, None)
        pool.take_back(self._pages, self._range_in_memory[1] - self._range_in_memory[0])


class _Waiting:
    """A greenlet in the queue for `size` bytes. `granted`: the bytes are counted as lent to it."""

    __slots__ = ("event", "granted", "size")

    def __init__(self, size: int) -> None:
        self.size = size
        self.granted = False
        self.event = Event()


class BufferPool:
    """Lends buffers of at most `budget_bytes` together, in the order they are requested.

    Returned buffers stay mapped for reuse, within the budget: up to `idle_bytes_max` bytes, or as many as are lent.
    `recallable`: buffers whose memory may be recalled, oldest first. `recalled`: the bytes that each of those keeps
    which are not wholly in memory.
    """

    def __init__(
        self,
        budget_bytes: int,
        *,
        idle_bytes_max: int = BUFFER_IDLE_BYTES_MAX,
        wait_seconds_max: float = BUFFER_WAIT_SECONDS_MAX,
        spill_directory: SpillDirectory | None = None,
    ) -> None:
        self.spill_directory = spill_directory
        self.recallable: dict[Buffer, _Recallable] = {}
        self.recalled: dict[Buffer, int] = {}
        self._budget = budget_bytes
        self._idle_bytes_max = idle_bytes_max
        self._wait_seconds_max = wait_seconds_max
        self._lent = 0
        self._idle_bytes = 0
        self._idle: OrderedDict[int, list[Pages]] = OrderedDict((size, []) for size in SIZE_CLASSES)
        """Size class -> returned buffers. The class that was returned to last is at the end."""
        self._queue: deque[_Waiting] = deque()
        self._recalling: gevent.Greenlet[..., None] | None = None

    @property
    def lent_bytes(self) -> int:
        """Bytes of lent buffers that are in memory."""
        return self._lent

    @property
    def idle_bytes(self) -> int:
        """Bytes of returned buffers that are still mapped."""
        return self._idle_bytes

    @property
    def is_recalling(self) -> bool:
        """Whether slow clients have had to give up memory. A piece that is being received stays in memory, so further
        clients should then begin with small ones."""
        return bool(self.recalled)

    def has_waiters(self) -> bool:
        """Whether a greenlet is waiting for memory."""
        return bool(self._queue)

    def may_recall(self, kept: int) -> bool:
        """Whether a chunk still fits beside the recalled buffers if one more keeps `kept` bytes."""
        return not kept or sum(self.recalled.values()) + kept + CHUNK_BYTES_MAX <= self._budget

    def take(self, size: int) -> Buffer:
        """A buffer of at least `size` bytes, 0 <= size <= 2 * CHUNK_BYTES_MAX.

        Waits for memory, at most `wait_seconds_max`, then raises NoMemory. ValueError for a size above the budget.
        """
        size_class = _size_class(size)
        if size_class > self._budget:
            raise ValueError(f"a buffer of {size_class} bytes exceeds the memory budget of {self._budget}")
        self.reserve(size_class)
        try:
            return Buffer(self, self._take_pages(size_class))
        except OSError as error:
            self.release(size_class)
            raise NoMemory(f"the system has no memory for a buffer of {size_class} bytes") from error

    def trim(self) -> None:
        """Unmap every idle buffer, for a process that had no requests for a while."""
        self._keep_idle(0)

    def trim_if_over_budget(self) -> None:
        """Unmap idle buffers when they and the lent ones exceed the budget."""
        if self._lent + self._idle_bytes > self._budget:
            self.trim()

    def reserve(self, size: int) -> None:
        """Count `size` more bytes as lent; waits and raises as `take`."""
        if self._queue or self._lent + size > self._budget:
            self._wait_for(size)
        else:
            self._lent += size

    def release(self, size: int) -> None:
        """Count `size` fewer bytes as lent, and grant them to waiting greenlets."""
        self._lent -= size
        self._grant()

    def take_back(self, pages: Pages, counted: int) -> None:
        """Take the memory of a returned buffer, of which `counted` bytes are in memory."""
        size = len(pages.view)
        self._lent -= counted
        if pages.is_whole:
            self._idle[size].append(pages)
            self._idle.move_to_end(size)  # so that sizes no longer in use are unmapped first
            self._idle_bytes += size
        else:
            pages.free(0, size)  # a view of it may outlive the buffer
        self._keep_idle(max(self._idle_bytes_max, self._lent))  # running uploads reuse each other's buffers
        self._grant()

    def _keep_idle(self, bytes_max: int) -> None:
        """Free idle buffers until they have at most `bytes_max` bytes.

        Mappings are never closed explicitly: they end with their last view. A view that is used by mistake after its
        buffer was returned then reads zeros instead of crashing the process.
        """
        for size, stack in self._idle.items():
            while stack and self._idle_bytes > bytes_max:
                stack.pop().free(0, size)
                self._idle_bytes -= size

    def _wait_for(self, size: int) -> None:
        """Wait until `size` bytes of the budget are granted to this greenlet."""
        waiting = _Waiting(size)
        self._queue.append(waiting)
        if self._recalling is None:
            self._recalling = gevent.spawn(self._recall)
        try:
            waiting.event.wait(self._wait_seconds_max)
        except BaseException:
            self._leave(waiting)
            raise
        if not waiting.granted:
            self._leave(waiting)
            raise NoMemory(f"no memory for a buffer of {size} bytes within {self._wait_seconds_max} s")

    def _recall(self) -> None:
        """Recall memory of slowly filled buffers while greenlets wait for it."""
        try:
            while self._queue:
                for buffer, wait in list(self.recallable.items()):
                    if self.recallable.get(buffer) is wait and buffer.is_recall_due(wait):
                        buffer.spill(wait.valid, wait.start, wait.end)
                    if not self._queue:
                        return
                gevent.sleep(BUFFER_RECALL_SECONDS / 5)
        finally:
            self._recalling = None

    def _leave(self, waiting: _Waiting) -> None:
        """Remove a greenlet that gave up from the queue, or take back bytes granted to it in the same moment."""
        if waiting.granted:
            self._lent -= waiting.size
        else:
            self._queue.remove(waiting)
        self._grant()

    def _grant(self) -> None:
        """Grant free bytes strictly in order, so that small requests never starve a large one."""
        while self._queue and self._lent + self._queue[0].size <= self._budget:
            waiting = self._queue.popleft()
            self._lent += waiting.size
            waiting.granted = True
            waiting.event.set()

    def _take_pages(self, size: int) -> Pages:
        stack = self._idle[size]
        if not stack:
            self.trim_if_over_budget()
            stack += map_pages(size)
            self._idle_bytes += len(stack) * size
        self._idle_bytes -= size
        return stack.pop()


def _size_class(size: int) -> int:
    for size_class in SIZE_CLASSES:
        if size <= size_class:
            return size_class
    raise ValueError(f"no buffer is larger than {SIZE_CLASSES[-1]} bytes, and {size} were requested")


class MemoryBudget:
    """A number of bytes that greenlets of one thread share, granted in the order of requests."""

    def __init__(self, bytes_max: int, wait_seconds_max: float) -> None:
        self._bytes_max = bytes_max
        self._left = bytes_max
        self._wait_seconds_max = wait_seconds_max
        self._queue: deque[tuple[int, Event]] = deque()

    def has_to_spare(self, size: int) -> bool:
        """Whether half of the bytes would still be free without `size` more."""
        return 2 * (self._left - size) >= self._bytes_max

    def try_take(self, size: int) -> bool:
        """Take `size` bytes if they are free; never waits."""
        if self._queue or size > self._left:
            return False
        self._left -= size
        return True

    def take(self, size: int) -> None:
        """Take `size` bytes, to be returned by `give`. Waits for them, at most `wait_seconds_max`, then raises
        Unavailable."""
        if self.try_take(size):
            return
        place = (size, Event())
        self._queue.append(place)
        try:
            place[1].wait(self._wait_seconds_max)
        except BaseException:
            self._leave(place)
            raise
        if not place[1].is_set():
            self._leave(place)
            raise Unavailable(f"no memory for {size} bytes within {self._wait_seconds_max} s")

    def give(self, size: int) -> None:
        """Return `size` bytes."""
        self._left += size
        self._serve()

    def _leave(self, place: tuple[int, Event]) -> None:
        if place[1].is_set():  # granted in the same moment
            self._left += place[0]
        else:
            self._queue.remove(place)
        self._serve()

    def _serve(self) -> None:
        while self._queue and self._queue[0][0] <= self._left:
            size, event = self._queue.popleft()
            self._left -= size
            event.set()
