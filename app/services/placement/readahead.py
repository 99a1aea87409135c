"""Fetches the ranges of a chunk that its reader will ask for next, within a memory budget."""

from collections.abc import Callable, Sequence
from functools import partial
from typing import TypeAlias

from gevent.event import AsyncResult

from app.core.errors import StoreError, result_or_error
from app.core.limits import BLOCK_BYTES, SLICE_BYTES
from app.runtime.buffers import MemoryBudget
from app.runtime.greenlets import run_beside

Fetch = Callable[[int, int], Sequence[memoryview]]
"""Returns bytes [start, end) as consecutive pieces."""
_Fetching: TypeAlias = "AsyncResult[Sequence[memoryview] | StoreError]"


class _Window:
    """Bytes [start, end) being fetched. They count against the budget until the window is dropped and its fetch
    ended."""

    __slots__ = ("end", "fetching", "start")

    def __init__(self, start: int, end: int, fetching: _Fetching) -> None:
        self.start = start
        self.end = end
        self.fetching = fetching


class Readahead:
    """Fetches what a reader announced it will read, or what follows when it reads sequentially.

    `step`: bytes fetched by one call; `calls_max` are made at a time. Errors of a fetch are raised by the `read` that
    needs its bytes."""

    def __init__(self, fetch: Fetch, budget: MemoryBudget, step: int, calls_max: int) -> None:
        self._fetch = fetch
        self._budget = budget
        self._calls_max = calls_max
        self._windows: list[_Window] = []
        self._next = -1  # where a sequential reader reads next
        self._expected = (0, 0)
        self._wanted = (0, 0, 0)  # start, end and size of the windows to be opened
        self.step = step

    def expect(self, start: int, end: int) -> None:
        """Announce that bytes [start, end) will be read in order."""
        self._expected = (start, end)

    def read(self, offset: int, length: int, limit: int) -> Sequence[memoryview]:
        """Bytes [offset, offset + length), in pieces. A sequential reader gets readahead up to `limit`."""
        end = offset + length
        window = self._window(offset, end)
        if window is None:
            self.close()
            if self._expected[0] <= offset and end < self._expected[1]:
                self._want(offset, self._expected[1], length)
            elif offset == self._next and length >= BLOCK_BYTES:
                self._want(offset, limit, length)
            window = self._window(offset, end)
        self._next = end
        if window is None:
            return self._fetch(offset, end)
        data = window.fetching.get()
        if isinstance(data, StoreError):
            self._drop(window)
            raise data
        if end == window.end:
            self._drop(window)
            self._open()
        return _cut(data, offset - window.start, end - window.start)

    def close(self) -> None:
        """Drop everything that was read ahead."""
        self._wanted = (0, 0, 0)
        for window in list(self._windows):
            self._drop(window)

    def _window(self, start: int, end: int) -> _Window | None:
        return next((each for each in self._windows if each.start <= start and end <= each.end), None)

    def _want(self, start: int, end: int, length: int) -> None:
        """Fetch [start, end) in windows. Their size is a multiple of `length`, so that each further read of that length
        is within one window."""
        self._wanted = (start, end, max(length, self.step // SLICE_BYTES * length))
        self._open()

    def _open(self) -> None:
        """Start fetching the next windows."""
        start, limit, size = self._wanted
        while start < limit and len(self._windows) < self._calls_max:
            end = min(start + size, limit)
            if not self._budget.try_take(end - start):
                break
            fetching: _Fetching = run_beside(result_or_error, partial(self._fetch, start, end))
            self._windows.append(_Window(start, end, fetching))
            start = end
        self._wanted = (start, limit, size)

    def _drop(self, window: _Window) -> None:
        self._windows.remove(window)
        size = window.end - window.start
        window.fetching.rawlink(lambda _: self._budget.give(size))


def _cut(pieces: Sequence[memoryview], start: int, end: int) -> list[memoryview]:
    """Bytes [start, end) of consecutive pieces, without a copy."""
    found = []
    for piece in pieces:
        if start < len(piece) and end > 0:
            found.append(piece[max(start, 0) : end])
        start, end = start - len(piece), end - len(piece)
    return found
