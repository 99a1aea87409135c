"""Watches the index of an open device, so that damage leads to a rebuild instead of repeated crashes."""

import os
from collections.abc import Callable
from contextlib import suppress
from typing import Final

import gevent

from app.adapters.storage import index_check, segments
from app.adapters.storage.index import Index
from app.adapters.storage.segments import DeviceFiles
from app.core.errors import Corrupt, StoreError, Unavailable
from app.core.limits import INDEX_CHECK_REST_SECONDS_MIN, INDEX_CHECK_SECONDS
from app.runtime.tasks import ThreadPool

_REST_FACTOR: Final = 20  # a process waits at least this many times the duration of its last check


class IndexDamaged(Unavailable):
    """The store must be closed; the next recovery rebuilds the index."""


def check_index(device: DeviceFiles, index: Index | None) -> None:
    """Verify the whole index, and mark the device if it is damaged. `index`: None to skip the comparison with the
    segments. Blocks. Raises IndexDamaged, Unavailable, OSError."""
    try:
        summary = index_check.walk_index(device)
        if index is not None:
            index_check.compare_with_segments(device, index, summary)
    except Corrupt as error:
        index_check.mark_damaged(device, str(error))
        raise _damaged(device, str(error)) from error


def _damaged(device: DeviceFiles, reason: str) -> IndexDamaged:
    return IndexDamaged(f"the index of {device.root} is damaged and is being rebuilt ({reason})")


class IndexWatch:
    """One per open store. `scrubs`: this process maintains the device, and verifies the index regularly."""

    def __init__(self, device: DeviceFiles, index: Index, offload: ThreadPool) -> None:
        self.scrubs = False
        self._device = device
        self._index = index
        self._offload = offload
        self._file = os.stat(device.index / "data.mdb")
        self._transaction = 0
        self._rested_s = 0.0
        self._scrub_s: float | None = None
        self._checking: gevent.Greenlet[..., None] | None = None

    def poll(self, clock: Callable[[], float]) -> None:
        """To be called every second. Starts a check in the background when the index is suspect. `clock`: monotonic
        seconds. Raises IndexDamaged, DiskError."""
        try:
            reason = self._offload.call(self._damage)
        except OSError as error:
            raise segments.store_error(error, f"checking {self._device.root}") from error
        if reason:
            raise _damaged(self._device, reason)
        if self.scrubs and clock() >= (self._scrub_s or 0.0):
            self._index.is_suspect |= self._scrub_s is not None
            self._scrub_s = clock() + INDEX_CHECK_SECONDS
        if self._index.is_suspect and not self._checking and clock() >= self._rested_s:
            self._index.is_suspect = False
            self._checking = gevent.spawn(self._check, clock)

    def close(self) -> None:
        """Wait for a running check, which uses the index and the device's directory."""
        if self._checking is not None:
            self._checking.join()

    def _damage(self) -> str:
        """Why the index must be rebuilt, by what can be seen without reading it; "" for no reason."""
        state = index_check.read_state(self._device)
        if state != self._device.boot():
            return index_check.damage_of(state) or "the state file was changed"
        reason = self._change_of_file()
        if reason:
            index_check.mark_damaged(self._device, reason)
        return reason

    def _change_of_file(self) -> str:
        try:
            before, self._file = self._file, os.stat(self._device.index / "data.mdb")
        except FileNotFoundError:
            return "its file was deleted"
        if self._file.st_ino != before.st_ino or self._file.st_size < before.st_size:
            return "its file was replaced or truncated"
        seen, self._transaction = self._transaction, self._index.last_transaction()
        return "its file was overwritten" if self._transaction < seen else ""

    def _check(self, clock: Callable[[], float]) -> None:
        begun_s = clock()
        with suppress(StoreError, OSError):  # the next check finds the mark; a check that could not run proves nothing
            self._offload.call(check_index, self._device, self._index)
        self._rested_s = clock() + max(INDEX_CHECK_REST_SECONDS_MIN, _REST_FACTOR * (clock() - begun_s))
