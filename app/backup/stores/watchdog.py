"""Bounds the wait for a backup destination that hangs or is unreachable."""

from collections.abc import Callable, Iterator
from contextvars import copy_context
from functools import partial
from hashlib import sha256
from itertools import islice
from typing import Any, Final, TypeVar, cast

import gevent

from app.backup.stores.files import BackupFiles
from app.core.callbacks import always_false
from app.core.errors import Unavailable
from app.runtime.outage_retries import OutageRetries
from app.runtime.transfer_activity import on_activity

T = TypeVar("T")
_POLL_SECONDS: Final = 0.2
_CANCELLED_SECONDS: Final = 2.0  # enough for a working destination to release its lock


class CallWatchdog:
    """Abandons a call after `seconds` without progress, or soon after `is_cancelled()`. All later calls then fail."""

    def __init__(self, name: str, seconds: float, is_cancelled: Callable[[], bool] = always_false) -> None:
        self._name = name
        self._seconds = seconds
        self._is_cancelled = is_cancelled
        self._has_given_up = False

    def at_least(self, seconds: float) -> "CallWatchdog":
        """Another watchdog, whose time limit is not below `seconds`."""
        return CallWatchdog(self._name, max(self._seconds, seconds), self._is_cancelled)

    def call(self, function: Callable[..., T], *arguments: Any) -> T:
        """Call `function` under the time limit.

        `function` must wait cooperatively. Raises what it raises, and Unavailable.
        """
        self._require_response()
        waited_s = silent_s = 0.0

        def note_activity() -> None:
            nonlocal silent_s
            silent_s = 0.0

        with on_activity(note_activity):
            running = gevent.spawn(copy_context().run, _outcome, function, arguments)
        try:
            while not gevent.wait([running], timeout=_POLL_SECONDS):
                waited_s += _POLL_SECONDS
                silent_s += _POLL_SECONDS
                if waited_s > _CANCELLED_SECONDS if self._is_cancelled() else silent_s > self._seconds:
                    self._has_given_up = True
                self._require_response()
        finally:
            running.kill(block=False)
        result, error = running.value
        if error is not None:
            raise error
        return cast("T", result)

    def _require_response(self) -> None:
        if self._has_given_up:
            raise Unavailable(f"{self._name} does not respond: check its disk, mount or network")


def _outcome(function: Callable[..., Any], arguments: tuple[Any, ...]) -> tuple[Any, Exception | None]:
    try:
        return function(*arguments), None
    except Exception as error:  # noqa: BLE001 -- raised in the greenlet that waits
        return None, error


class WatchedFiles:
    """BackupFiles whose every call is retried during an outage, and each attempt is under the watchdog, if any."""

    def __init__(self, files: BackupFiles, retries: OutageRetries, watchdog: CallWatchdog | None = None) -> None:
        self.name = files.name
        self._files = files
        self._retries = retries
        self._watchdog = watchdog

    def _call(self, function: Callable[..., T], *arguments: Any) -> T:
        attempt = function if self._watchdog is None else partial(self._watchdog.call, function)
        return self._retries.call(attempt, *arguments)

    def read(self, path: str, start: int = 0, length: int = 0) -> bytes:
        """See BackupFiles."""
        return self._call(self._files.read, path, start, length)

    def write(self, path: str, data: bytes) -> bool:
        """See BackupFiles."""
        return self._call(self._files.write, path, data)

    def remove(self, path: str) -> bool:
        """See BackupFiles."""
        return self._call(self._files.remove, path)

    def scan(self, folder: str) -> Iterator[tuple[str, int]]:
        """See BackupFiles."""
        entries = _ResumedScan(self._files, folder)
        while (entry := self._call(entries.next_entry)) is not None:
            yield entry

    def remove_partial_files(self) -> None:
        """See BackupFiles."""
        self._call(self._files.remove_partial_files)


class _ResumedScan:
    """After an error, lists again and skips the entries that were returned. It verifies that they are the same ones,
    because a prune that missed a manifest would delete the data of that backup."""

    def __init__(self, files: BackupFiles, folder: str) -> None:
        self._files = files
        self._folder = folder
        self._entries: Iterator[tuple[str, int]] | None = None
        self._count = 0
        self._returned = sha256()

    def next_entry(self) -> tuple[str, int] | None:
        entries, self._entries = self._entries or self._resume(), None
        entry = next(entries, None)
        self._entries, self._count = entries, self._count + 1
        self._returned.update(ascii(entry).encode())
        return entry

    def _resume(self) -> Iterator[tuple[str, int]]:
        entries, skipped = self._files.scan(self._folder), sha256()
        for entry in islice(entries, self._count):
            skipped.update(ascii(entry).encode())
        if skipped.digest() != self._returned.digest():
            raise Unavailable(f"the files of {self._files.name} changed during an outage; repeat the command")
        return entries
