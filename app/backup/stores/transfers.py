"""Concurrent requests to a backup destination, in bounded memory."""

from collections import deque
from collections.abc import Callable, Iterable, Iterator
from typing import Any, Final, NamedTuple, TypeVar, cast

import gevent

from app.core import limits
from app.core.callbacks import do_nothing
from app.runtime.processors import machine_budget, usable_memory
from app.runtime.transfer_activity import on_activity

Item = TypeVar("Item")
Result = TypeVar("Result")

REQUESTS_AT_ONCE: Final = 32  # for indexes, small blocks and deletions
_PACKS_AT_ONCE: Final = 2, 8  # the fewest and the most
_MEMORY_SHARE: Final = 16  # the packs in transit take about this fraction of the machine's memory
_PACK_SHARE: Final = 64  # below 1 GiB, packs are closed earlier
_POLL_SECONDS: Final = 1.0


class _Outcome(NamedTuple):
    result: Any
    error: Exception | None


class ConcurrentRequests:
    """Runs requests in greenlets, for one caller. A directory gets one request at a time, because disks seek.

    While the caller waits, `on_progress` is called after each second in which bytes have moved. It may raise.
    Requests are never killed, because that would also end the access to a directory, and the retries of later requests.
    """

    def __init__(self, destination: str, on_progress: Callable[[], object] = do_nothing) -> None:
        fewest, most = _PACKS_AT_ONCE
        affordable = usable_memory() // _MEMORY_SHARE // limits.PACK_BYTES
        is_directory = destination.startswith("/")
        self._packs_max = 1 if is_directory else max(fewest, min(most, affordable))
        self.pack_bytes = min(limits.PACK_BYTES, usable_memory() // _PACK_SHARE)
        self._requests_max = 1 if is_directory else REQUESTS_AT_ONCE
        self._on_progress = on_progress
        self._has_moved = False
        self._writes: list[Any] = []

    def read(
        self, fetch: Callable[[Item], Result], items: Iterable[Item], size: Callable[[Item], int] = lambda _: 0
    ) -> Iterator[tuple[Item, Result]]:
        """Each item with its result, in order. `size`: the bytes that a result takes. `items` is consumed ahead of the
        results, in the caller's greenlet. Raises what `fetch` raises; the other results are then discarded."""
        if self._requests_max == 1:
            for item in items:
                yield item, fetch(item)
            return
        running: deque[tuple[Item, Any]] = deque()
        running_bytes = 0
        for item in items:
            running.append((item, gevent.spawn(self._attempt, fetch, item)))
            running_bytes += size(item)
            while len(running) >= self._requests_max or running_bytes >= self._packs_max * limits.PACK_BYTES:
                running_bytes -= size(running[0][0])
                yield self._take_first(running)
        while running:
            yield self._take_first(running)

    def _take_first(self, running: deque[tuple[Item, Any]]) -> tuple[Item, Any]:
        item, request = running.popleft()
        self._await_any([request])
        return item, _result_of(request)

    def write(self, change: Callable[[], object], *, is_large: bool = True) -> None:
        """Start a change of the destination as soon as there is room. Raises the error of an earlier one."""
        self._await_writes((self._packs_max if is_large else self._requests_max) - 1)
        self._writes.append(gevent.spawn(self._attempt, change))
        if is_large and machine_budget().is_small:  # it has no memory to fill the next pack meanwhile
            self.flush()

    def flush(self) -> None:
        """Wait for all changes. Raises the first error."""
        self._await_writes(0)

    def close(self) -> None:
        """Wait for all changes, whatever their results, so that none outlives the lock of the destination."""
        gevent.joinall(self._writes)

    def _await_writes(self, remaining: int) -> None:
        while True:
            for request in [request for request in self._writes if request.ready()]:
                self._writes.remove(request)
                _result_of(request)
            if len(self._writes) <= remaining:
                return
            self._await_any(self._writes)

    def _await_any(self, requests: list[Any]) -> None:
        while not gevent.wait(requests, timeout=_POLL_SECONDS, count=1):
            if self._has_moved:
                self._has_moved = False
                self._on_progress()

    def _attempt(self, function: Callable[..., object], *arguments: object) -> _Outcome:
        try:
            with on_activity(self._note_activity):
                return _Outcome(function(*arguments), None)
        except Exception as error:  # noqa: BLE001 -- raised in the greenlet that waits
            return _Outcome(None, error)

    def _note_activity(self) -> None:
        self._has_moved = True


def _result_of(request: Any) -> Any:
    outcome = cast("_Outcome", request.get())
    if outcome.error is not None:
        raise outcome.error
    return outcome.result
