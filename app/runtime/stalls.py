"""Distinguishes a disk that has failed from a busy one, and from a stall of all storage, as during a snapshot."""

import errno
import os
import time
from collections.abc import Iterable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

from app.runtime import physical_disks
from app.runtime.durable_files import sync_directory
from app.runtime.side_thread import SideCall, SideThread, call_within

_LOOKUP_SECONDS_MAX: Final = 0.5  # for the attributes of a directory, which the kernel has cached
_READS_FIELD: Final = 0
_WRITES_FIELD: Final = 4


class Completions(NamedTuple):
    """Numbers of completed block requests. Only their changes have a meaning."""

    reads: int = 0
    writes: int = 0


class BlockCounters:
    """The requests that the kernel has completed for a file system, on behalf of any process.

    Reading them does not access the disk. They never change where the kernel has none, as for ZFS and NFS. See
    https://docs.kernel.org/block/stat.html.
    """

    def __init__(self, devices: Sequence[Path] = ()) -> None:
        self._devices = devices

    @classmethod
    def of(cls, directory: Path) -> "BlockCounters":
        """The counters of a directory whose disk may hang. Blocks for _LOOKUP_SECONDS_MAX at most."""
        with suppress(OSError):  # without counters, a busy disk gets no more time than one that hangs
            return cls(call_within(_LOOKUP_SECONDS_MAX, physical_disks.block_devices, directory))
        return cls()

    def read(self) -> Completions:
        """The sums over the devices."""
        reads = 0
        writes = 0
        for device in self._devices:
            with suppress(OSError):  # a device that was removed completes nothing
                fields = (device / "stat").read_bytes().split()
                reads += int(fields[_READS_FIELD])
                writes += int(fields[_WRITES_FIELD])
        return Completions(reads, writes)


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
