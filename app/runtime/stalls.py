"""Distinguishes a disk that has failed from a stall of all storage, as during a snapshot of the machine."""

import errno
import os
import time
from collections.abc import Iterable
from pathlib import Path

from app.runtime.durable_files import sync_directory
from app.runtime.side_thread import SideCall, SideThread


def touch_durably(directory: Path) -> None:
    """Make a write that reaches the disk. A full disk counts as responding. Raises OSError."""
    try:
        os.utime(directory)
        sync_directory(directory)
    except OSError as error:
        if error.errno not in (errno.ENOSPC, errno.EDQUOT):
            raise


def is_slow(directory: Path, seconds: float) -> bool:
    """Wait for `touch_durably`, and return whether it took longer than `seconds`. Raises OSError."""
    began = time.monotonic()
    touch_durably(directory)
    return time.monotonic() - began > seconds


class OtherDisks:
    """Probes other disks while one is slow. Never blocks, and uses at most one thread for each directory."""

    def __init__(self) -> None:
        self._probes: dict[Path, SideCall[None]] = {}

    def poll(self, directories: Iterable[Path]) -> bool:
        """Whether any of them has completed a write since the last call. Starts the next writes."""
        return sum(map(self._has_responded, directories)) > 0

    def _has_responded(self, directory: Path) -> bool:
        has_responded = directory in self._probes
        try:
            if has_responded:
                self._probes[directory].wait(0)
        except OSError as error:
            if error.errno is None:  # still running
                return False
            has_responded = False
        thread = SideThread()
        self._probes[directory] = thread.begin(touch_durably, directory)
        thread.close()
        return has_responded
