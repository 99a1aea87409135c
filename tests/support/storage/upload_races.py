"""Puts the events of an upload into a chosen order: threads that run late, clients that pause, recalls of memory."""

from collections.abc import Callable, Mapping
from typing import Any

import gevent

from app.runtime.buffers import BufferPool
from app.runtime.tasks import ThreadJob
from tests.support.waiting import until


class LateThreads:
    """Stands for the ThreadPool of hashers. A job reads its bytes only after `delay(job)` has returned."""

    def __init__(self, delay: Callable[[ThreadJob[Any]], object]) -> None:
        self._delay = delay

    def submit(self, function: Callable[..., Any], *args: Any) -> ThreadJob[Any]:
        job = ThreadJob(function, args)
        gevent.spawn(self._run, job)
        return job

    def _run(self, job: ThreadJob[Any]) -> None:
        try:
            self._delay(job)
        finally:
            job._run()
            gevent.get_hub().loop.run_callback(job._finish)


def until_awaited(job: ThreadJob[Any]) -> None:
    """The longest delay that a thread can have without stopping its upload."""
    until(lambda: job._waiter is not None)


def let_others_run(times: int) -> None:
    for _ in range(times):
        gevent.sleep(0)


def demand_memory(pool: BufferPool, size: int) -> None:
    """Return once `size` bytes of the pool were free. The pool recalls buffers for that."""
    pool.reserve(size)
    pool.release(size)


class PausingBody:
    """A body whose client calls `pauses[offset]` before it sends the byte at that offset."""

    def __init__(self, data: bytes, pauses: Mapping[int, Callable[[], object]]) -> None:
        self.length = len(data)
        self._data = memoryview(data)
        self._sent = 0
        self._pauses = sorted(pauses.items(), reverse=True)

    def receive(self, view: memoryview) -> int:
        start, end = self._sent, min(self._sent + len(view), self.length)
        while self._sent < end:
            if self._pauses and self._pauses[-1][0] == self._sent:
                self._pauses.pop()[1]()
            stop = min(end, self._pauses[-1][0]) if self._pauses else end
            view[self._sent - start : stop - start] = self._data[self._sent : stop]
            self._sent = stop
        return end - start
