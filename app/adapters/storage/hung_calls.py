"""Tells the process that reports a host's devices on which of them a call of a worker hangs.

Its own checks are served from the kernel's caches, and succeed on a disk that has stopped responding.
"""

import os
from collections.abc import Set
from pathlib import Path

from app.runtime.presence import exists


class HungCalls:
    """An empty file `DEVICE.PID` for each device and process, in a directory that every start empties. Methods raise
    OSError."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self.published: Set[str] = frozenset()

    def publish(self, device_ids: Set[str]) -> None:
        """Replace the devices of this process. After an error, `published` has those whose file exists."""
        for device_id in sorted(self.published - device_ids):
            self._path(device_id).unlink(missing_ok=True)
            self.published -= {device_id}
        for device_id in sorted(device_ids - self.published):
            self._path(device_id).touch()
            self.published |= {device_id}

    def device_ids(self) -> set[str]:
        """Those of all processes. A killed process exists until its call returns."""
        found = set()
        for entry in self._directory.iterdir():
            if exists(Path("/proc", entry.suffix[1:])):
                found.add(entry.stem)
            else:
                entry.unlink(missing_ok=True)
        return found

    def _path(self, device_id: str) -> Path:
        return self._directory / f"{device_id}.{os.getpid()}"
