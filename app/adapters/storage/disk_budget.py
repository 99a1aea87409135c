"""Shares a disk between clients and background work, over all processes that use it.

Without clients, background work has the whole disk. With clients, it makes small requests, one at a time, during a part
of the time. Processes announce their activity with byte locks on the device's directory, which cause no I/O and end
with the process.
"""

import fcntl
import os
import struct
from collections.abc import Callable
from contextlib import suppress
from typing import Final, TypeVar

import gevent
from gevent.lock import BoundedSemaphore

from app.core import limits

T = TypeVar("T")
_FLOCK: Final = struct.Struct("hhqqi4x")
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
            now_s, processes = self._clock(), 1 + _count_locks(self._directory, _BACKGROUND_BYTES)
            self._rested_s = now_s + min(_WAIT_SECONDS_MAX, (now_s - begun_s) * (processes / _SHARE - 1))
            return result
        finally:
            if has_turn:
                self._turn.release()

    def close(self) -> None:
        """Stop using the descriptor."""
        self.clients.close()
        self._background.close()
        self._directory = -1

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
            self._set_lock(fcntl.F_RDLCK)
            self._timer.start(self._expire)

    def close(self) -> None:
        """Idempotent."""
        if self._fd >= 0:
            self._timer.close()
            self._set_lock(fcntl.F_UNLCK)
            self._fd = -1

    def _expire(self) -> None:
        if not self._is_recent:
            self._timer.stop()
            self._set_lock(fcntl.F_UNLCK)
        self._is_recent = False

    def _set_lock(self, kind: int) -> None:
        self.is_announced = kind != fcntl.F_UNLCK
        with suppress(OSError):  # see _count_locks
            fcntl.fcntl(self._fd, fcntl.F_OFD_SETLK, _FLOCK.pack(kind, os.SEEK_SET, self._byte, 1, 0))


def _count_locks(fd: int, span: range) -> int:
    """The number of bytes that other stores have locked. 1 on a file system without such locks, so that background work
    always yields there."""
    if not span or fd < 0:
        return 0
    try:
        found = fcntl.fcntl(fd, fcntl.F_OFD_GETLK, _FLOCK.pack(fcntl.F_WRLCK, os.SEEK_SET, span.start, len(span), 0))
    except OSError:
        return 1
    kind, _, start, length, _ = _FLOCK.unpack(found)
    if kind == fcntl.F_UNLCK:
        return 0
    end = start + length if length else span.stop
    return 1 + _count_locks(fd, range(span.start, start)) + _count_locks(fd, range(end, span.stop))
