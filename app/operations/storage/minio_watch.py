"""Reports directories of a node that MinIO could delete: those of earlier releases, or if MinIO came later."""

import os
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Final

from app.core.health import codes
from app.core.health.conditions import Condition
from app.operations.storage.known_devices import REMOVED, KnownDevices
from app.runtime.minio_drives import drive_around
from app.runtime.side_thread import SideCall, SideThread

CHECK_SECONDS: Final = 60.0


class MinioWatch:
    """Each directory is checked in a thread of its own, because its disk may hang. `others`: beside the devices."""

    def __init__(self, data_dir: Path, others: Iterable[Path], node: str = "") -> None:
        self._configured = [path.absolute() for path in (data_dir, *others)]
        self._devices = KnownDevices(data_dir)
        self._node = node
        self._calls: dict[Path, SideCall[Path | None]] = {}
        self._drives: dict[Path, Path | None] = {}

    def step(self) -> None:
        """Begin the next check. Raises Unavailable."""
        devices = [Path(path) for path, device_id in self._devices.read().items() if device_id != REMOVED]
        self._collect()
        paths = {*self._configured, *devices}
        self._drives = {path: drive for path, drive in self._drives.items() if path in paths}
        for path in paths - self._calls.keys():
            thread = SideThread()
            self._calls[path] = thread.begin(_drive_with, path)
            thread.close()

    def conditions(self) -> Iterator[Condition]:
        """Never waits."""
        self._collect()
        if exposed := sorted(str(path) for path, drive in self._drives.items() if drive is not None):
            where = self._node and f"on {self._node}, "
            message = f"{where}MinIO would list {', '.join(exposed)} as an empty bucket, and `mc rb` would erase that"
            yield codes.IN_MINIO_DRIVE(message, subject=self._node)

    def _collect(self) -> None:
        for path in [path for path, call in self._calls.items() if call.is_ready]:
            self._drives[path] = self._calls.pop(path).wait(0)


def _drive_with(path: Path) -> Path | None:
    """A role does not create the directories of the other roles."""
    return drive_around(path) if os.path.isdir(path) else None
