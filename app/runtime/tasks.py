"""Periodic tasks, fair turns for long computations, native threads, bounded concurrency and throttles.

Exceptions of any kind are caught in two places only: here for periodic tasks, which report an error and run again after
their interval, and where a request ends.
"""

from collections import deque
from collections.abc import Callable, Iterable
from contextlib import suppress
from os import getpid
from random import random
from time import monotonic, thread_time
from typing import Any, Final, Generic, ParamSpec, TypeVar, cast

import gevent
from gevent import monkey
from gevent.event import Event
from gevent.hub import Waiter
from gevent.pool import Pool

from app.core import limits
from app.core.callbacks import always_false
from app.core.limits import LONG_PAGE_ENTRIES

JITTER = 0.1
"""Share of the interval by which a run comes early or late, so that processes started together drift apart."""
_MOMENT_S: Final = 0.25
"""Between two moments at which the periodic tasks of a process run: to wake up costs more than most of them."""
_REST_S: Final = 5.0  # between two calls of a task that is idle
_GOLDEN_RATIO: Final = 0.618034  # its multiples, less their whole parts, are far apart


def seconds_to_moment(interval_s: float, jitter_s: float = 0.0, slack_s: float = _MOMENT_S / 2) -> float:
    """Until the moment at which a timer with this interval should expire next. Each process has moments of its own.

    Intervals of whole seconds share one moment per second, and half seconds two. `interval_s + jitter_s` is rounded to
    these moments, and counted from the last one, or from one that is at most `slack_s` ahead."""
    step_s = 4 * _MOMENT_S
    while step_s > _MOMENT_S and interval_s % step_s:
        step_s /= 2
    steps = round((interval_s + jitter_s) / step_s)
    now_s = monotonic() - getpid() * _GOLDEN_RATIO % 1
    return ((now_s + slack_s) // step_s + steps) * step_s - now_s


def wait_or_set(event: Event, seconds: float) -> None:
    """Wait for an event, which is set after `seconds` at the latest. For waits that usually last that long: a timeout
    of `Event.wait` throws an exception into the greenlet, which costs more than most periodic tasks."""
    with gevent.get_hub().loop.timer(seconds) as timer:
        timer.start(event.set, update=True)
        event.wait()


class PeriodicTask:
    """Calls `function` in a greenlet of its own, about `interval_s` seconds after the last call ended; see
    `seconds_to_moment`.

    `on_error(name, error)` is called with each exception that `function` raises. After each
    consecutive failure the interval doubles, up to `backoff_s_max`. `uniform` returns numbers in [0, 1).

    While `is_idle()`, the interval is _REST_S. Whatever ends that state calls `resume`.
    """

    def __init__(
        self,
        name: str,
        interval_s: float,
        function: Callable[[], object],
        on_error: Callable[[str, Exception], object],
        *,
        uniform: Callable[[], float] = random,
    ) -> None:
        if interval_s <= 0:
            raise ValueError(f"the interval of {name} must be positive, not {interval_s}")
        self.name = name
        self._interval_s = interval_s
        self._function = function
        self._on_error = on_error
        self._uniform = uniform
        self.backoff_s_max = 0.0
        self.is_idle: Callable[[], bool] = always_false
        self._failures = 0
        self._wake = Event()
        self._resumed = Event()
        self._is_resting = False
        self._loop = gevent.get_hub().loop
        self._stopping = False
        self._greenlet: gevent.Greenlet | None = None

    def start(self) -> None:
        """Start the task; the first call comes after one interval. No effect on a task that was started already."""
        if self._greenlet is None:
            self._stopping = False
            self._wake.clear()
            self._greenlet = gevent.spawn(self._run)

    def run_now(self) -> None:
        """Make the next call now; when one is in progress, right after it."""
        self._wake.set()
        self._resumed.set()

    def resume(self) -> None:
        """Make the next call within one interval. May be called from any thread, and is cheap enough for every
        request."""
        if self._is_resting:
            self._is_resting = False
            self._loop.run_callback_threadsafe(self._resumed.set)

    def stop(self, timeout_s: float = 5.0) -> None:
        """Stop after the call in progress, which is killed after `timeout_s` seconds. Idempotent."""
        greenlet, self._greenlet = self._greenlet, None
        if greenlet is None:
            return
        self._stopping = True
        self.run_now()
        greenlet.join(timeout_s)
        greenlet.kill()

    def _pause_s(self) -> float:
        interval_s = max(self._interval_s, min(self._interval_s * (1 << min(self._failures, 20)), self.backoff_s_max))
        jitter_s = interval_s * JITTER * (2 * self._uniform() - 1)
        return interval_s + jitter_s if self._interval_s < _MOMENT_S else seconds_to_moment(interval_s, jitter_s)

    def _wait(self) -> None:
        self._is_resting = True  # before the check, so that another thread cannot add work unnoticed
        if not self.is_idle() or self._wake.is_set():
            self._is_resting = False
            wait_or_set(self._wake, self._pause_s())
            return
        self._resumed.clear()
        wait_or_set(self._resumed, seconds_to_moment(_REST_S))
        is_resumed = not self._is_resting
        self._is_resting = False
        if is_resumed:  # not at once, or a busy process would make one call for each request
            wait_or_set(self._wake, seconds_to_moment(max(self._interval_s, _MOMENT_S), slack_s=0.0))

    def _run(self) -> None:
        while not self._stopping:
            self._wait()
            self._wake.clear()
            if self._stopping:
                return
            try:
                self._function()
                self._failures = 0
            except Exception as error:  # noqa: BLE001 - a bug in one run must not end the task
                self._failures += 1
                with suppress(Exception):  # reporting may fail for the same reason, such as a full disk
                    self._on_error(self.name, error)


class TurnQueue:
    """Turns for greenlets that compute for milliseconds without yielding, such as listings, in the order they came.

    Long computations together get at most as much time as everything else between them, so that short requests do not
    wait for all of them. One queue per hub, bounded by the worker's connections.
    """

    def __init__(self) -> None:
        self._hub = gevent.get_hub()
        self._timer = self._hub.loop.timer(0)  # due once the loop has polled every socket
        self._queue: deque[Any] = deque()
        self._ended = 0.0

    def take(self) -> None:
        """Return when it is this greenlet's turn. The turn ends when the greenlet waits for something."""
        waiter = Waiter(self._hub)
        if not self._queue:
            self._ended = thread_time()
            self._timer.start(self._serve)
        self._queue.append(waiter)
        try:
            waiter.get()
        except BaseException:
            if waiter in self._queue:
                self._queue.remove(waiter)
            raise

    def _serve(self) -> None:
        """Runs in the hub, once after each poll of the sockets, while greenlets are queued."""
        begun = thread_time()
        others_took = begun - self._ended
        while self._queue:
            self._queue.popleft().switch(None)  # returns when that greenlet waits for something, or has ended
            self._ended = thread_time()
            if self._ended - begun >= others_took:
                break
        if self._queue:
            self._timer.start(self._serve)


_of_thread: Any = monkey.get_original("threading", "local")()  # gevent's `local` has a value per greenlet


def take_turn(entries: int) -> None:
    """Wait for a turn before computing over `entries` entries without yielding. Returns at once for LONG_PAGE_ENTRIES
    or fewer."""
    if entries <= LONG_PAGE_ENTRIES:
        return
    turns: TurnQueue | None = getattr(_of_thread, "turns", None)
    if turns is None:
        turns = _of_thread.turns = TurnQueue()
    turns.take()


P = ParamSpec("P")
T = TypeVar("T")

# gevent's green versions of both would run jobs in the thread that ThreadPool keeps free.
_start_native_thread: Callable[[Callable[..., object], tuple[Any, ...]], int] = monkey.get_original(
    "_thread", "start_new_thread"
)
_NativeQueue = monkey.get_original("queue", "SimpleQueue")


class ThreadJob(Generic[T]):
    """A function call in a native thread. At most one greenlet waits for it."""

    __slots__ = ("_args", "_done", "_error", "_function", "_on_done", "_result", "_waiter")

    def __init__(self, function: Callable[..., T] | None, args: tuple[Any, ...]) -> None:
        self._function = function
        self._args = args
        self._result: T | None = None
        self._error: BaseException | None = None
        self._done = False
        self._waiter: Any = None
        self._on_done: Callable[[], object] | None = None

    @property
    def done(self) -> bool:
        """Whether the call has ended and the hub knows it; `wait` then returns at once."""
        return self._done

    def when_done(self, callback: Callable[[], object]) -> None:
        """Have the hub call `callback` once the call has ended, before `wait` returns. A job has one callback."""
        if self._done:
            callback()
        else:
            self._on_done = callback

    def wait(self) -> T:
        """The function's result; raises its exception.

        An exception thrown into the waiting greenlet (gevent.Timeout, a kill) is raised only after the function has
        returned, because the function may still use the greenlet's buffers. For the same reason a greenlet must wait
        for every job it submitted, also when it fails before.
        """
        thrown: BaseException | None = None
        while not self._done:
            self._waiter = Waiter()
            try:
                self._waiter.get()
            except BaseException as error:  # noqa: BLE001 - raised below, once the buffers are unused
                thrown = error
        if thrown is not None:
            raise thrown
        if self._error is not None:
            raise self._error
        return cast("T", self._result)

    def _run(self) -> None:
        """Runs in a native thread."""
        function = self._function
        if function is None:
            return
        try:
            self._result = function(*self._args)
        except BaseException as error:  # noqa: BLE001 - raised in the waiting greenlet
            self._error = error
        self._function = None
        self._args = ()

    def _finish(self) -> None:
        """Runs in the hub."""
        self._done = True
        on_done, self._on_done = self._on_done, None
        waiter, self._waiter = self._waiter, None
        try:
            if on_done is not None:
                on_done()
        finally:
            if waiter is not None:
                waiter.switch(None)


class ThreadPool:
    """A pool of `threads` native threads for work that would block the hub, such as hashing and disk access.

    Greenlets wait for their jobs. The queue is bounded by its users: a greenlet has only a few jobs in it, and the
    worker's connections bound the number of greenlets.
    """

    def __init__(self, threads: int) -> None:
        if threads < 1:
            raise ValueError(f"a thread pool needs at least one thread, not {threads}")
        self._threads = threads
        self._queue = _NativeQueue()
        self._finished: deque[ThreadJob[Any]] = deque()
        self._watcher = gevent.get_hub().loop.async_()
        self._watcher.start(self._drain)
        self._closed = False
        self.jobs_finished = 0
        for _ in range(threads):
            _start_native_thread(self._serve, ())

    def call(self, function: Callable[P, T], *args: P.args, **kwargs: P.kwargs) -> T:
        """Run `function(*args)` in a native thread and wait for it; returns its result or raises its exception.

        TypeError for keyword arguments: use functools.partial.
        """
        if kwargs:
            raise TypeError("a thread pool passes positional arguments only; use functools.partial")
        return self._enqueue(function, args).wait()

    def submit(self, function: Callable[P, T], *args: P.args, **kwargs: P.kwargs) -> ThreadJob[T]:
        """Start `function(*args)` in a native thread. The caller must wait for the job, see ThreadJob.wait."""
        if kwargs:
            raise TypeError("a thread pool passes positional arguments only; use functools.partial")
        return self._enqueue(function, args)

    @property
    def has_backlog(self) -> bool:
        """Whether jobs are waiting for a thread."""
        return not self._queue.empty()

    def close(self) -> None:
        """Wait for all submitted jobs, and end the threads. Idempotent."""
        if self._closed:
            return
        self._closed = True
        leaving: list[ThreadJob[None]] = [ThreadJob(None, ()) for _ in range(self._threads)]
        for job in leaving:
            self._queue.put(job)
        for job in leaving:
            job.wait()
        self._watcher.stop()
        self._watcher.close()

    def _enqueue(self, function: Callable[..., T], args: tuple[Any, ...]) -> ThreadJob[T]:
        if self._closed:
            raise RuntimeError("the thread pool is closed")
        job = ThreadJob(function, args)
        self._queue.put(job)
        return job

    def _serve(self) -> None:
        """The loop of a native thread, until a job without a function ends it."""
        get, finished, send = self._queue.get, self._finished, self._watcher.send
        while True:
            job = get()
            leave = job._function is None
            job._run()
            finished.append(job)
            send()
            if leave:
                return
            del job  # an idle thread must not keep the last buffers alive

    def _drain(self) -> None:
        """Runs in the hub. Handles the jobs finished by now; those that finish meanwhile trigger the next call."""
        finished = self._finished
        for _ in range(len(finished)):
            self.jobs_finished += 1
            finished.popleft()._finish()


_BURST_S: Final = 1.0  # unused bytes of this many seconds may be spent at once
_WAIT_S_MIN: Final = 0.001
_WAIT_S_MAX: Final = 5.0  # of one pause, so that a change of the rate takes effect soon


class Throttle:
    """Limits work to `bytes_per_s()` bytes a second; 0 means no limit. `spent`: bytes since the start.

    `clock` returns monotonic seconds, `pause` sleeps for a number of seconds."""

    def __init__(
        self, bytes_per_s: Callable[[], int], clock: Callable[[], float], pause: Callable[[float], object]
    ) -> None:
        self._bytes_per_s = bytes_per_s
        self._clock = clock
        self._pause = pause
        self._saved = 0.0
        self._at = clock()
        self._mark = (self._at, 0)
        self._rate = 0.0
        self.spent = 0

    def spend(self, count: int) -> None:
        """Count `count` bytes that were read or written, and wait until the rate allows them."""
        self.spent += count
        self._accrue()
        self._saved -= count
        while self._saved < 0 and (rate := self._bytes_per_s()) > 0:
            self._pause(min(_WAIT_S_MAX, max(_WAIT_S_MIN, -self._saved / rate)))
            self._accrue()
        self._saved = max(self._saved, 0.0)

    def step_bytes(self, bytes_max: int) -> int:
        """The size of a step of work: `bytes_max`, or what the rate allows in a second if that is less."""
        return min(bytes_max, self._bytes_per_s() or bytes_max)

    @property
    def rate(self) -> int:
        """Bytes a second, measured over ten seconds or more."""
        at, spent = self._mark
        passed = self._clock() - at
        if passed >= 10:
            self._rate = (self.spent - spent) / passed
            self._mark = (self._clock(), self.spent)
        elif passed >= 1 and self._rate == 0:
            return int((self.spent - spent) / passed)
        return int(self._rate)

    def _accrue(self) -> None:
        now, rate = self._clock(), self._bytes_per_s()
        self._saved = min(self._saved + (now - self._at) * rate, _BURST_S * rate)
        self._at = now


def run_concurrently(jobs: Iterable[Callable[[], object]]) -> None:
    """Run all jobs, HEAL_AT_ONCE at a time, and raise the first exception after all have ended."""
    pool = Pool(limits.HEAL_AT_ONCE)
    greenlets = [pool.spawn(job) for job in jobs]
    gevent.joinall(greenlets)  # Pool.join would lose the errors of greenlets that ended before the call
    for greenlet in greenlets:
        greenlet.get()
