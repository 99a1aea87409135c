"""Gathers the operations of many greenlets into batches, so that they share one sync or one request.

Nothing waits for a batch to fill: a batch consists of what arrived while the previous one was being processed.
"""

from collections import deque
from collections.abc import Callable, Sequence
from math import inf
from time import monotonic
from typing import Any, Generic, NamedTuple, TypeVar

from gevent.event import Event

from app.core.errors import Overloaded, Unavailable
from app.core.limits import COMMIT_QUEUE_MAX
from app.runtime.greenlets import run_beside, wait_uninterrupted

T = TypeVar("T")
R = TypeVar("R")


class BatchLimits(NamedTuple):
    """A batch has at most `items` items, and at most `size` in all unless its only item is larger.

    `overtake_s`: an item that arrives this long after the latest batch began does not wait for that batch to end.
    """

    items: int
    size: int
    overtake_s: float = inf


class _QueuedItem(Generic[T]):
    __slots__ = ("done", "error", "item", "outcome")

    def __init__(self, item: T) -> None:
        self.item = item
        self.done = Event()
        self.outcome: Any = None
        self.error: Exception | None = None


class BatchQueue(Generic[T, R]):
    """Processes concurrently submitted items in batches.

    `process(items)` returns one outcome per item, in order. If it raises, so does `submit` for each item.
    """

    def __init__(self, process: Callable[[list[T]], Sequence[R]], size_of: Callable[[T], int], limits: BatchLimits):
        self._process = process
        self._size_of = size_of
        self._limits = limits
        self._pending: deque[_QueuedItem[T]] = deque()
        self._runners = 0
        self._begun_s = 0.0
        self._idle = Event()
        self._idle.set()
        self._closed = False

    def submit(self, item: T) -> R:
        """Process an item and return its outcome. Raises as `submit_many`."""
        return self.submit_many((item,))[0]

    def submit_many(self, items: Sequence[T]) -> list[R]:
        """Process items and return their outcomes. Raises Unavailable if too many items wait or the queue is closed.

        An exception thrown into the waiting greenlet is raised only after the batch, which may still be reading the
        greenlet's buffer.
        """
        queued = self._enqueue(items)
        wait_uninterrupted(*[waiting.done for waiting in reversed(queued)])
        for waiting in reversed(queued):
            if waiting.error is not None:
                raise waiting.error
        return [waiting.outcome for waiting in queued]

    def close(self) -> None:
        """Refuse new items and wait until all accepted ones are processed."""
        self._closed = True
        self._idle.wait()

    def _enqueue(self, items: Sequence[T]) -> list[_QueuedItem[T]]:
        if self._closed:
            raise Unavailable("the chunk store is closing")
        if len(self._pending) >= COMMIT_QUEUE_MAX:
            raise Overloaded("too many operations are waiting for the device")
        queued = [_QueuedItem(item) for item in items]
        self._pending.extend(queued)
        if not self._runners or monotonic() - self._begun_s > self._limits.overtake_s:
            self._runners += 1
            self._begun_s = monotonic()
            self._idle.clear()
            run_beside(self._run_batches)
        return queued

    def _run_batches(self) -> None:
        """Process batches until no item waits. Runs in a greenlet of its own, which no request can kill."""
        try:
            while self._pending:
                self._begun_s = monotonic()
                self._run(self._next_batch())
        finally:
            self._runners -= 1
            if not self._runners:
                self._idle.set()

    def _run(self, batch: list[_QueuedItem[T]]) -> None:
        try:
            for waiting, outcome in zip(batch, self._process([each.item for each in batch]), strict=True):
                waiting.outcome = outcome
        except Exception as error:  # noqa: BLE001 - raised again in every greenlet of the batch
            for waiting in batch:
                waiting.error = error
        for waiting in batch:
            waiting.done.set()

    def _next_batch(self) -> list[_QueuedItem[T]]:
        batch = [self._pending.popleft()]
        size = self._size_of(batch[0].item)
        while self._pending and len(batch) < self._limits.items:
            size += self._size_of(self._pending[0].item)
            if size > self._limits.size:
                break
            batch.append(self._pending.popleft())
        return batch
