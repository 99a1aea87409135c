"""Decides how long a call may wait for a device: as long as the device makes progress.

A fixed time limit cannot tell a device that hangs from one with a long queue. With 40 MiB queued on a disk that writes
4 MiB/s, the last call takes 10 s although nothing is wrong. So the limit counts only time without progress:

- The queue moves when the oldest call ends, or when the threads finish jobs while others wait for them. A call then
  waits without a limit, because only finitely many are ahead of it.
- The kernel completes requests, perhaps of other processes. This proves that the disk works, but not that our call
  will end, so it extends the limit only to BUSY_WAIT_FACTOR times. The same holds while all disks of a server stall.

Completed reads do not excuse a write, because a frozen file system still reads.
"""

from collections.abc import Callable
from typing import Any, Final, NamedTuple

from gevent.event import AsyncResult

from app.core import limits
from app.runtime.stalls import BlockCounters, Completions
from app.runtime.tasks import ThreadPool

STEPS: Final = 10  # of DEVICE_CALL_SECONDS_MAX


class _Progress(NamedTuple):
    """What a waiting call compares from one step to the next."""

    oldest_call: int
    jobs_finished: int
    disk: Completions


class DeviceCalls:
    """The calls of one process on one device. `is_slow_alone()`: whether other disks of the server respond."""

    def __init__(self, threads: ThreadPool, clock: Callable[[], float], is_slow_alone: Callable[[], bool]) -> None:
        self.counters = BlockCounters()
        self._threads = threads
        self._clock = clock
        self._is_slow_alone = is_slow_alone
        self._count = 0
        self._running: dict[int, tuple[AsyncResult[Any], bool]] = {}  # by number, the oldest first; whether it writes
        self._disk = Completions()
        self._next_reading_s = 0.0

    def wait(self, response: "AsyncResult[Any]", *, writes: bool) -> None:
        """Return when the response is ready, or when the device has made no progress for DEVICE_CALL_SECONDS_MAX."""
        self._count += 1
        number = self._count
        self._running[number] = response, writes
        try:
            response.wait(limits.DEVICE_CALL_SECONDS_MAX / STEPS)
            if not response.ready():
                self._wait_while_progressing(response)
        finally:
            if response.ready():
                del self._running[number]
            else:  # giving up is not progress for the calls behind this one
                response.rawlink(lambda _: self._running.pop(number))

    def under_way(self) -> "list[AsyncResult[Any]]":
        """The responses of the calls that have not ended, also of those whose callers have given up."""
        return [response for response, _ in self._running.values()]

    def _wait_while_progressing(self, response: "AsyncResult[Any]") -> None:
        """Called after the first step. Steps need a turn of the event loop each, so a pause of this process is one."""
        steps_in_place = 1
        idle_steps = 1
        before = self._progress()
        while idle_steps < STEPS and steps_in_place < STEPS * limits.BUSY_WAIT_FACTOR:
            response.wait(limits.DEVICE_CALL_SECONDS_MAX / STEPS)
            if response.ready():
                return
            now = self._progress()
            if self._has_queue_moved(before, now):
                steps_in_place = 0
                idle_steps = 0
            elif self._has_disk_worked(before, now):
                steps_in_place += 1
                idle_steps = 0
            else:
                idle_steps += steps_in_place < STEPS // 3 or self._is_slow_alone()
                steps_in_place += 1
            before = now

    def _progress(self) -> _Progress:
        if self._clock() >= self._next_reading_s:  # thousands of calls may be waiting
            self._next_reading_s = self._clock() + limits.DEVICE_CALL_SECONDS_MAX / STEPS / 4
            self._disk = self.counters.read()
        return _Progress(next(iter(self._running)), self._threads.jobs_finished, self._disk)

    def _has_queue_moved(self, before: _Progress, now: _Progress) -> bool:
        if now.oldest_call != before.oldest_call:
            return True
        return now.jobs_finished != before.jobs_finished and self._threads.has_backlog

    def _has_disk_worked(self, before: _Progress, now: _Progress) -> bool:
        _, is_writing = self._running[now.oldest_call]
        return now.disk.writes != before.disk.writes or (not is_writing and now.disk.reads != before.disk.reads)
