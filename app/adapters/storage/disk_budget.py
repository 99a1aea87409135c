"""Shares a disk between clients and background work, over all processes that use it.

Without clients, background work has the whole disk. With clients, it makes small requests, one at a time, during a part
of the time. Processes announce their activity with byte locks on the device's directory, which cause no I/O and end
with the process.
"""

import os
from collections.abc import Callable
from contextlib import suppress
from typing import Final, TypeVar

import gevent
from gevent import monkey
from gevent.lock import BoundedSemaphore

from app.adapters.storage import system_calls
from app.core import limits

T = TypeVar("T")
_sleep = monkey.get_original("time", "sleep")
_CLIENTS_BYTE: Final = 0
_BACKGROUND_BYTES: Final = range(1, 1 << 23)  # one for each process ID
_ACTIVE_SECONDS: Final = 2.0  # an announcement lasts for one to two such intervals
_SHARE: Final = 0.4  # of the time of a disk with clients, for the background work of all processes
_SHARED_REQUEST_BYTES: Final = limits.MIB  # a hard disk transfers them in about the time of one seek
_WAIT_SECONDS_MAX: Final = 0.5  # for other calls, and for one rest; a remote caller must get its response in time


class DiskBudget:
    """One per open store, for the greenlets of one thread. `directory`: a descriptor that stays open until `close`."""

    def __init__(self, directory: int, clock: Callable[[], float]) -> None:
        self._directory = directory
        self._clock = clock
        self.clients = _Activity(directory, _CLIENTS_BYTE)
        self._background = _Activity(directory, _BACKGROUND_BYTES[os.getpid()])
        self._turn = BoundedSemaphore(1)
        self._rested_s = 0.0

    def request_bytes(self, without_clients: int = limits.BULK_BYTES_MAX) -> int:
        """The most bytes that background work should read or write with one request now."""
        return _SHARED_REQUEST_BYTES if self._has_clients() else without_clients

    def call_seconds(self) -> float | None:
        """How long a call may continue to start reads, so that one rest makes up for it; None without clients."""
        return _WAIT_SECONDS_MAX * _SHARE / 2 if self._has_clients() else None

    def run(self, work: Callable[[], T]) -> T:
        """Run background work when its turn comes. Its time includes waiting for the disk, so it gets less of a disk
        that clients keep busy."""
        if not self._has_clients():
            return work()
        self._background.note()
        has_turn = self._turn.acquire(timeout=_WAIT_SECONDS_MAX)
        try:
            gevent.sleep(max(0.0, self._rested_s - self._clock()))
            begun_s = self._clock()
            result = work()
            now_s = self._clock()
            self._rested_s = now_s + self._rest_seconds(now_s - begun_s)
            return result
        finally:
            if has_turn:
                self._turn.release()

    def rest(self, worked_s: float) -> None:
        """Leave the disk to clients after a part of a long task. Blocks, and is called in a native thread."""
        if self._has_clients():
            _sleep(self._rest_seconds(worked_s))

    def close(self) -> None:
        """Stop using the descriptor."""
        self.clients.close()
        self._background.close()
        self._directory = -1

    def _rest_seconds(self, worked_s: float) -> float:
        processes = 1 + _count_locks(self._directory, _BACKGROUND_BYTES)
        return min(_WAIT_SECONDS_MAX, worked_s * (processes / _SHARE - 1))

    def _has_clients(self) -> bool:
        return self.clients.is_announced or bool(_count_locks(self._directory, range(_CLIENTS_BYTE, _CLIENTS_BYTE + 1)))


class _Activity:
    """Holds a shared lock on one byte while `note` is called regularly."""

    def __init__(self, fd: int, byte: int) -> None:
        self._fd = fd
        self._byte = byte
        self._timer = gevent.get_hub().loop.timer(_ACTIVE_SECONDS, _ACTIVE_SECONDS, ref=False)
        self._is_recent = False
        self.is_announced = False

    def note(self) -> None:
        """Announce activity. Only the first call after a pause makes a system call."""
        self._is_recent = True
        if not self.is_announced and self._fd >= 0:
            self._announce(is_active=True)
            self._timer.start(self._expire)

    def close(self) -> None:
        """Idempotent."""
        if self._fd >= 0:
            self._timer.close()
            self._announce(is_active=False)
            self._fd = -1

    def _expire(self) -> None:
        if not self._is_recent:
            self._timer.stop()
            self._announce(is_active=False)
        self._is_recent = False

    def _announce(self, *, is_active: bool) -> None:
        self.is_announced = is_active
        with suppress(OSError):  # see _count_locks
            (system_calls.try_lock_byte_shared if is_active else system_calls.unlock_byte)(self._fd, self._byte)


def _count_locks(fd: int, span: range) -> int:
    """The number of bytes that other stores have locked. 1 on a file system without such locks, so that background work
    always yields there."""
    if not span or fd < 0:
        return 0
    try:
        locked = system_calls.find_lock(fd, span)
    except OSError:
        return 1
    if locked is None:
        return 0
    return 1 + _count_locks(fd, range(span.start, locked.start)) + _count_locks(fd, range(locked.stop, span.stop))
