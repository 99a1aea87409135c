"""Large buffers that are reused as soon as they are no longer referenced.

To map and clear new memory takes as long as copying into it several times. Buffers are mappings, so they begin with a
page: some processors receive six times slower into memory that begins 16 bytes later, as that of a bytearray does. For
greenlets of one thread; other threads may use what was taken.
"""

from mmap import MAP_ANONYMOUS, MAP_PRIVATE, mmap
from typing import Final

import gevent

from app.core.limits import BLOCK_BYTES

KEPT_SECONDS: Final = 1.0
"""After the last request. The next one often follows at once."""


class ReusedMemory:
    """Keeps buffers while requests are under way and for KEPT_SECONDS after the last one, of those not in use at most
    `idle_bytes_max`."""

    def __init__(self, idle_bytes_max: int) -> None:
        self._idle_bytes_max = idle_bytes_max
        self._buffers: list[mmap] = []
        self._requests = 0
        self._ending = False  # whether `_clear` will be called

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
        if not self._requests and not self._ending:
            self._ending = True
            gevent.spawn_later(KEPT_SECONDS, self._clear)

    def _clear(self) -> None:
        self._ending = False
        if not self._requests:
            self._buffers.clear()  # each ends with its last view

    def take(self, length: int) -> memoryview:
        """Writable memory of this length, with old bytes in it. Never memory that a view still refers to.

        A buffer smaller than a block is new each time and not kept: it costs little, and `take` would have to search
        many of them.
        """
        if length < BLOCK_BYTES:
            return memoryview(bytearray(length))
        found, idle_bytes = None, 0
        for buffer in self._buffers:
            if _is_unused(buffer):
                if found is None and len(buffer) == length:
                    found = memoryview(buffer)
                else:
                    idle_bytes += len(buffer)
        if idle_bytes > self._idle_bytes_max:
            self._drop(idle_bytes - self._idle_bytes_max)
        if found is None:
            buffer = mmap(-1, length, MAP_PRIVATE | MAP_ANONYMOUS)
            self._buffers.append(buffer)
            found = memoryview(buffer)
        return found

    def _drop(self, excess: int) -> None:
        """Drop the oldest unused buffers, of at least `excess` bytes."""
        kept: list[mmap] = []
        while self._buffers and excess > 0:
            buffer = self._buffers.pop(0)
            if _is_unused(buffer):
                excess -= len(buffer)
            else:
                kept.append(buffer)
        self._buffers[:0] = kept


def _is_unused(buffer: mmap) -> bool:
    """Whether no view of it is left: while there is one, Python refuses to give it a length, even the same."""
    try:
        buffer.resize(len(buffer))
    except BufferError:
        return False
    return True
