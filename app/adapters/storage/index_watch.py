"""Watches the index of an open device, so that damage leads to a rebuild instead of repeated crashes."""

import os
from collections.abc import Callable
from typing import Final

import gevent

from app.adapters.storage import index_check, system_calls
from app.adapters.storage.device_files import DeviceFiles
from app.adapters.storage.device_state import INTERRUPTED, OPEN, DeviceState, mark_damaged, read_state, write_state
from app.adapters.storage.index import Index
from app.adapters.storage.index_layers import FILES
from app.adapters.storage.index_rebuild import Progress
from app.adapters.storage.index_walk import RECENT_FILE
from app.core.callbacks import do_nothing
from app.core.errors import Corrupt, StoreError, Unavailable
from app.core.limits import INDEX_CHECK_REST_SECONDS_MIN
from app.runtime.durable_files import writeback_error
from app.runtime.tasks import ThreadPool
from app.runtime.telemetry.tolerated import warn
from app.runtime.unchanged import WhileUnchanged

_REST_FACTOR: Final = 20  # a process waits at least this many times the duration of its last check


class MustReopen(Unavailable):
    """The store must be closed and opened again."""


class IndexDamaged(MustReopen):
    """The next recovery rebuilds the index."""


def check_index(device: DeviceFiles, index: Index | None, progress: Progress = do_nothing) -> None:
    """Verify the whole index, and mark the device if it is damaged. `index`: None to skip the comparison with the
    segments. Blocks. Raises IndexDamaged, Unavailable, OSError."""
    try:
        summary = index_check.walk_index(device, progress)
        if index is not None:
            index_check.compare_with_segments(device, index, summary, progress)
    except Corrupt as error:
        mark_damaged(device, str(error))
        raise _damaged(device, str(error)) from error


def _damaged(device: DeviceFiles, reason: str) -> IndexDamaged:
    return IndexDamaged(f"the index of {device.root} is damaged and is being rebuilt ({reason})")


class IndexWatch:
    """One per open store."""

    def __init__(self, device: DeviceFiles, index: Index, offload: ThreadPool) -> None:
        self._is_closing = False
        self._device = device
        self._index = index
        self._offload = offload
        self._files = self._stat_files()
        self._state = WhileUnchanged[DeviceState](device.clock)
        self._lost_writes = ""  # the kernel reports this error only once
        self._versions = (0, 0)
        self._rested_s = 0.0
        self._checking: gevent.Greenlet[..., None] | None = None

    def poll(self, clock: Callable[[], float]) -> None:
        """To be called every second. Starts a check in the background when the index is suspect. `clock`: monotonic
        seconds. Raises MustReopen, DiskError."""
        self.handle(self._offload.call(self.find_problem), clock)

    def find_problem(self) -> MustReopen | None:
        """The first half of `poll`, for a native thread. Raises DiskError."""
        try:
            return self._problem()
        except OSError as error:
            raise system_calls.store_error(error, f"checking {self._device.root}") from error

    def handle(self, problem: MustReopen | None, clock: Callable[[], float]) -> None:
        """The second half of `poll`."""
        if problem is not None:
            raise problem
        if self._index.is_suspect and not self._checking and clock() >= self._rested_s:
            self._index.is_suspect = False
            self._checking = gevent.spawn(self._check, clock)

    def wait(self) -> None:
        """Wait for a running check."""
        if self._checking is not None:
            self._checking.join()

    def close(self) -> None:
        """Interrupt a running check, which uses the index and the device's directory."""
        self._is_closing = True
        self.wait()

    def _progress(self, _: str) -> None:
        if self._is_closing:
            raise Unavailable("the chunk store is closing")

    def _problem(self) -> MustReopen | None:
        """What can be seen without reading the index."""
        device = self._device
        state = self._state.get(device.files / "state", lambda: read_state(device))
        if state.word == OPEN:
            if reason := self._change_of_file():
                mark_damaged(device, reason)
                return _damaged(device, reason)
            if not self._has_lost_writes():
                is_outgrown = self._index.is_outgrown()
                return MustReopen(f"{device.root} is reopened, because its index has grown") if is_outgrown else None
            state = DeviceState(INTERRUPTED, self._lost_writes)
            write_state(device, *state)
        if state.word == INTERRUPTED:
            return MustReopen(f"{device.root} lost writes to its index and is being recovered ({state.detail})")
        return _damaged(device, state.damage or "the state file was changed")

    def _has_lost_writes(self) -> bool:
        """The kernel keeps pages that it failed to write only until it needs the memory."""
        if not self._lost_writes and (error := writeback_error(self._device.index / RECENT_FILE)):
            self._lost_writes = os.strerror(error)
        return bool(self._lost_writes)

    def _change_of_file(self) -> str:
        try:
            before, self._files = self._files, self._stat_files()
            self._device.pending.stat()
        except FileNotFoundError:
            return "its file was deleted"
        if any(
            new.st_ino != old.st_ino or new.st_size < old.st_size for old, new in zip(before, self._files, strict=True)
        ):
            return "its file was replaced or truncated"
        seen, self._versions = self._versions, self._index.versions()
        return "its file was overwritten" if any(map(int.__lt__, self._versions, seen)) else ""

    def _stat_files(self) -> list[os.stat_result]:
        return [os.stat(self._device.index / name) for name in FILES]

    def _check(self, clock: Callable[[], float]) -> None:
        begun_s = clock()
        try:
            self._offload.call(check_index, self._device, self._index, self._progress)
        except IndexDamaged:  # the next poll finds the mark
            pass
        except (StoreError, OSError) as error:
            if not self._is_closing:
                warn("the index of a device could not be verified", error, path=str(self._device.root))
        self._rested_s = clock() + max(INDEX_CHECK_REST_SECONDS_MIN, _REST_FACTOR * (clock() - begun_s))
