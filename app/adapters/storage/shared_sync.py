"""Makes changes to many segments of a device durable with a constant number of cache flushes. Functions block.

Each fdatasync flushes the disk's cache. syncfs flushes it once for all files, but it also writes the data of other
programs, reports their errors, and reports no errors at all on older kernels.
"""

from collections.abc import Sequence
from pathlib import Path
from typing import Final

from app.adapters.storage.device_files import DeviceFiles
from app.core.limits import KIB, MIB
from app.runtime import disk_space
from app.runtime.durable_files import check_writeback, sync_file_system
from app.runtime.telemetry.tolerated import warn_on_error

_FILES_MIN: Final = 4  # syncfs takes as many flushes as about three fdatasyncs
_DIRTY_BYTES_MAX: Final = 256 * MIB  # of the whole machine; a hard disk writes them in about two seconds
_SYNCED_AS_A_WHOLE: Final = (disk_space.EXT4_MAGIC, disk_space.XFS_MAGIC, disk_space.BTRFS_MAGIC)


def sync_segments(device: DeviceFiles, fds: Sequence[int]) -> None:
    """Has the effect of fdatasync on each descriptor, which must have been open during the changes. Raises OSError."""
    if not fds:
        return
    is_worthwhile = len(fds) >= _FILES_MIN or device.is_btrfs()  # see `release_freed_space`
    if is_worthwhile and _sync_file_system(device, fds[0]) and all(map(check_writeback, fds)):
        device.sync(fds[-1])  # fails if the file system could not commit its journal, which syncfs may not report
        return
    for fd in fds:
        device.sync(fd)


def can_share_sync(fd: int) -> bool:
    """Whether syncfs is known to make all files on the file system of a descriptor durable."""
    return disk_space.file_system_magic(fd) in _SYNCED_AS_A_WHOLE


def release_freed_space(device: DeviceFiles) -> None:
    """Btrfs reuses freed blocks only after its next commit, up to 30 s later. A sync of one file does not commit."""
    if device.is_btrfs():
        _sync_file_system(device, device.directory)


def _sync_file_system(device: DeviceFiles, fd: int) -> bool:
    """False if the files must be synced one by one. An error may be that of another program's file."""
    if not can_share_sync(fd):
        return False
    if _has_much_dirty_data() and not (device.is_btrfs() and device.is_space_low()):
        return False
    with warn_on_error("the file system of a device could not be synced", OSError, path=str(device.root)):
        sync_file_system(device.segments)
        return True
    return False


def _has_much_dirty_data() -> bool:
    try:
        lines = Path("/proc/meminfo").read_text().splitlines()
    except OSError:  # the amount is unknown, so the files are synced one by one
        return True
    dirty_kib = sum(int(line.split()[1]) for line in lines if line.startswith(("Dirty:", "Writeback:")))
    return dirty_kib * KIB > _DIRTY_BYTES_MAX
