"""Large buffers that are reused as soon as they are no longer referenced.

To map and clear new memory takes as long as copying into it several times. Buffers are mappings, so they begin with a
page: some processors receive six times slower into memory that begins 16 bytes later, as that of a bytearray does. For
greenlets of one thread; other threads may use what was taken.
"""

from collections.abc import Callable
from mmap import MAP_ANONYMOUS, MAP_PRIVATE, mmap
from time import monotonic
from typing import Final

import gevent

from app.core.limits import BLOCK_BYTES
from app.runtime.pages import prefer_huge_pages

KEPT_SECONDS: Final = 1.0
"""After the last request, or up to twice as long. The next one often follows at once."""


Allocate = Callable[[int], memoryview]


def new_buffer(length: int) -> memoryview:
    """Writable memory that is not reused."""
    return memoryview(bytearray(length))


class ReusedMemory:
    """Keeps buffers while requests are under way and for KEPT_SECONDS after the last one. Those not in use are reduced
    to `idle_bytes_max` whenever another is mapped, and otherwise every KEPT_SECONDS."""

    def __init__(self, idle_bytes_max: int) -> None:
        self._idle_bytes_max = idle_bytes_max
        self._buffers: list[mmap] = []
        self._requests = 0
        self._trimmed_s = 0.0
        self._ending = False  # whether `_clear` will be called
        self._was_used = False  # whether a request has ended since that call was scheduled

    @property
    def buffers(self) -> int:
        """How many are kept, in use or not."""
        return len(self._buffers)

    def begin(self) -> None:
        """A request begins."""
        self._requests += 1

    def end(self) -> None:
        """A request has ended."""
        self._requests -= 1
        self._was_used = self._ending
        if not self._requests and not self._ending:
            self._ending = True
            gevent.spawn_later(KEPT_SECONDS, self._clear)

    def _clear(self) -> None:
        if self._was_used:
            self._was_used = False
            gevent.spawn_later(KEPT_SECONDS, self._clear)
            return
        self._ending = False
        if not self._requests:
            self._buffers.clear()  # each ends with its last view

    def take(self, length: int) -> memoryview:
        """Writable memory of this length, with old bytes in it. Never memory that a view still refers to.

        A buffer smaller than a block is new each time and not kept: it costs little, and `take` would have to search
        many of them.
        """
        if length < BLOCK_BYTES:
            return new_buffer(length)
        capacity = _size_class(length)
        buffer = next((each for each in self._buffers if len(each) == capacity and _is_unused(each)), None)
        is_new = buffer is None
        if buffer is None:
            buffer = mmap(-1, capacity, MAP_PRIVATE | MAP_ANONYMOUS)
            prefer_huge_pages(buffer, 0, capacity)
            self._buffers.append(buffer)
        view = memoryview(buffer)[:length]
        if is_new or monotonic() - self._trimmed_s > KEPT_SECONDS:
            self._trim()
        return view

    def lend(self, length: int) -> memoryview:
        """As `take`, for a caller that does not report when its request begins and ends."""
        self.begin()
        try:
            return self.take(length)
        finally:
            self.end()

    def _trim(self) -> None:
        """Drop the oldest unused buffers that exceed the limit."""
        self._trimmed_s = monotonic()
        kept, idle_bytes = [], 0
        for buffer in reversed(self._buffers):
            is_idle = _is_unused(buffer)
            idle_bytes += len(buffer) if is_idle else 0
            if not is_idle or idle_bytes <= self._idle_bytes_max:
                kept.append(buffer)
        self._buffers = kept[::-1]


def _size_class(length: int) -> int:
    """Return `length` rounded up by less than a quarter, so that objects of different sizes share buffers."""
    step = 1 << (length.bit_length() - 3)
    return -(-length // step) * step


def _is_unused(buffer: mmap) -> bool:
    """Whether no view of it is left: while there is one, Python refuses to give it a length, even the same."""
    try:
        buffer.resize(len(buffer))
    except BufferError:
        return False
    return True
