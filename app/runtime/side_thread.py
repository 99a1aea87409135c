"""Runs calls that may hang, such as those to a failing disk, in a dedicated native thread with a timeout.

Callers are native threads or processes without gevent. Greenlets use tasks.ThreadPool.
"""

import os
import time
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Any, Generic, ParamSpec, TypeVar, cast

from gevent import monkey

from app.runtime.abandonment import Abandonable, current_call
from app.runtime.telemetry.tolerated import warn_on_error

P = ParamSpec("P")
T = TypeVar("T")

_start_native_thread: Callable[..., int] = monkey.get_original("_thread", "start_new_thread")
_NativeQueue: Any = monkey.get_original("queue", "SimpleQueue")
_Empty: Any = monkey.get_original("queue", "Empty")


class SideCall(Abandonable, Generic[T]):
    """A running call. A caller that continues without its result must `abandon` it."""

    __slots__ = ("_answers", "_args", "_function")

    def __init__(self, function: Callable[..., T], args: tuple[Any, ...]) -> None:
        super().__init__()
        self._function = function
        self._args = args
        self._answers = _NativeQueue()

    def run(self) -> None:
        """Called by the side thread."""
        outer = current_call.set(self)
        try:
            self._answers.put((self._function(*self._args), None))
        except BaseException as error:  # noqa: BLE001 - raised in the thread that waits
            self._answers.put((None, error))
        finally:
            current_call.reset(outer)

    @property
    def is_ready(self) -> bool:
        """Whether `wait` would return or raise the outcome at once. The function may raise TimeoutError too."""
        return not self._answers.empty()

    def wait(self, seconds: float | None) -> T:
        """The result; raises the function's exception, and TimeoutError after `seconds`, which allows a retry."""
        try:
            result, error = self._answers.get(timeout=seconds)
        except _Empty:
            raise TimeoutError(f"no response within {seconds:g} s") from None
        if error is not None:
            raise error
        return cast("T", result)


class SideThread:
    """One native thread that makes calls in their order. One that hangs is left behind: use another SideThread then."""

    def __init__(self) -> None:
        self._calls = _NativeQueue()
        _start_native_thread(self._serve, ())

    def begin(self, function: Callable[P, T], *args: P.args, **kwargs: P.kwargs) -> SideCall[T]:
        """Start `function(*args)`. TypeError for keyword arguments."""
        if kwargs:
            raise TypeError("a side thread passes positional arguments only")
        call = SideCall(function, args)
        self._calls.put(call)
        return call

    def close(self) -> None:
        """End the thread after its calls, without waiting for them."""
        self._calls.put(None)

    def _serve(self) -> None:
        while (call := self._calls.get()) is not None:
            call.run()
            del call  # an idle thread must not keep buffers alive


def call_within(seconds: float, function: Callable[P, T], *args: P.args, **kwargs: P.kwargs) -> T:
    """Call `function(*args)` in a new thread. After `seconds`, abandon the call and raise TimeoutError."""
    thread = SideThread()
    try:
        call = thread.begin(function, *args, **kwargs)
        try:
            return call.wait(seconds)
        finally:
            call.abandon()
    finally:
        thread.close()


def call_all(seconds: float, functions: Iterable[Callable[[], object]], *ignored: type[Exception]) -> None:
    """Call the functions at the same time, and wait at most `seconds` for all. OSError and `ignored` are logged."""
    calls = []
    for function in functions:
        thread = SideThread()
        calls.append(thread.begin(function))
        thread.close()
    deadline = time.monotonic() + seconds
    for call in calls:
        with warn_on_error("a disk was not updated", OSError, *ignored):
            call.wait(max(0.0, deadline - time.monotonic()))
        call.abandon()


def map_concurrently(function: Callable[[Any], T], items: Iterable[Any]) -> list[T]:
    """Call the function for all items at the same time, without a timeout. Raises the first exception."""
    calls = []
    for item in items:
        thread = SideThread()
        calls.append(thread.begin(function, item))
        thread.close()
    return [call.wait(None) for call in calls]


_probes: dict[Path, SideCall[None]] = {}
"""Those that have not returned."""


def require_writable(seconds: float, directory: Path) -> None:
    """Raises OSError unless a directory takes a write in time; a disk that hangs may still respond to reads. While an
    earlier probe of it hangs, this fails at once and starts no further thread."""
    earlier = _probes.pop(directory, None)
    if earlier is None:
        thread = SideThread()
        call = thread.begin(os.utime, directory)
        thread.close()
    try:
        (earlier or call).wait(0 if earlier else seconds)
    except TimeoutError as error:
        if error.errno is not None:  # the disk's own response
            raise
        _probes[directory] = earlier or call
        raise TimeoutError(f"{directory} does not respond to writes") from None
