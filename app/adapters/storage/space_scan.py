"""Compares the counters of a device with the blocks that its files occupy.

The files are examined only after the counters or the file system's usage have changed, so an idle disk stays asleep.
Each measurement examines segments for a limited time, and reports the last complete pass.
"""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from gevent.lock import Semaphore

from app.adapters.storage.device_files import DeviceFiles
from app.adapters.storage.system_calls import store_error
from app.core.space.measurements import DeviceBlocks
from app.ports.storage import ChunkStoreStats
from app.runtime import disk_usage
from app.runtime.tasks import ThreadPool

_STEP_SECONDS: Final = 0.1  # about 10,000 cached segments
_METADATA: Final = ("journal", "pending", "server")  # the last has a standby of the database


@dataclass(slots=True)
class _Pass:
    """The blocks of the files that were examined, and the names of the others."""

    remaining: list[str]
    explained_before: int
    allocated: int = 0


class SpaceScan:
    """Measures one device. `stats()` returns its counters."""

    def __init__(self, device: DeviceFiles, stats: Callable[[], ChunkStoreStats], offload: ThreadPool) -> None:
        self._device = device
        self._stats = stats
        self._offload = offload
        self._lock = Semaphore()
        self._names: tuple[str, str] | None = None
        self._seen: tuple[int, int] | None = None
        self._pass: _Pass | None = None
        self._excess = 0  # of the files over what the counters explain; negative if they count too much
        self._metadata = (0, 0)

    def measure(self) -> DeviceBlocks:
        """Raises StoreError."""
        with self._lock:
            try:
                space: DeviceBlocks = self._offload.call(self._measure, self._stats())
            except OSError as error:
                raise store_error(error, "measuring the used space") from error
        return space

    def _measure(self, stats: ChunkStoreStats) -> DeviceBlocks:
        self._names = self._names or disk_usage.file_system_names(self._device.root)
        file_system = disk_usage.file_system_space(self._device.files, self._names)
        space = stats.space
        dead = 0 if space is None else space.dead
        explained = stats.bytes_allocated if space is None else space.records + space.tables + space.preallocated + dead
        if self._seen != (file_system.used_bytes, explained):
            self._metadata = self._measure_metadata()
            self._continue_pass(explained)
            self._seen = (file_system.used_bytes, explained)
        spare = max(0, explained - stats.bytes_live + min(0, self._excess))
        dead = min(dead, spare)
        return DeviceBlocks(file_system, stats.bytes_live, spare - dead, dead, max(0, self._excess), *self._metadata)

    def _measure_metadata(self) -> tuple[int, int]:
        """On the device's file system, and elsewhere."""
        device = self._device
        local = sum(disk_usage.allocated_below(device.files / name) for name in _METADATA)
        index = sum(disk_usage.allocated_below(device.index / name) for name in disk_usage.names_in(device.index))
        is_external = index and device.index.stat().st_dev != device.files.stat().st_dev
        return (local, index) if is_external else (local + index, 0)

    def _continue_pass(self, explained: int) -> None:
        """A difference counts only if it exceeds what the counters have changed by during the pass."""
        directory = self._device.segments
        scan = self._pass = self._pass or _Pass(disk_usage.names_in(directory), explained)
        deadline = self._device.clock() + _STEP_SECONDS
        while scan.remaining:
            scan.allocated += disk_usage.allocated_below(directory / scan.remaining.pop())
            if scan.remaining and self._device.clock() > deadline:
                return
        self._pass = None
        low, high = sorted((scan.explained_before, explained))
        self._excess = max(0, scan.allocated - high) + min(0, scan.allocated - low)
