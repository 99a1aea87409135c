"""Distinguishes a bad sector from a disk that has failed. Both make a read fail with EIO. Functions block.

A sector counts as bad only if the disk still reads another one. Otherwise a loose cable would make every record look
damaged. Manual: docs/internals/device-index.md.
"""

import errno
import mmap
import os
from collections.abc import Callable
from pathlib import Path
from typing import Final, TypeVar

from app.adapters.storage.device_files import MARKER, DeviceFiles
from app.adapters.storage.segment_format import PAGE
from app.runtime.page_cache import read_direct
from app.runtime.telemetry.tolerated import warn

T = TypeVar("T")
_ERRNOS: Final = (errno.EIO, errno.EBADMSG, errno.ENODATA)


def read_twice(read: Callable[[], T], fd: int, device: DeviceFiles | None = None) -> T | None:
    """The result of reading from `fd`; None for a bad sector. A reset fails the read in progress, and the disk works
    again afterwards, so a failed read is repeated. `device`: needed if the first page is read. Raises OSError."""
    try:
        return read()
    except OSError as error:
        _require_working_disk(error, fd, device)
    try:
        return read()
    except OSError as error:
        confirm(error, fd, device)
    return None


def confirm(error: OSError, fd: int, device: DeviceFiles | None = None) -> None:
    """Log a bad sector. Raises OSError if the failed read had another cause. `device`: as for `read_twice`."""
    _require_working_disk(error, fd, device)
    warn("a file has an unreadable sector", error, path=os.readlink(f"/proc/self/fd/{fd}"))


def _require_working_disk(error: OSError, fd: int, device: DeviceFiles | None) -> None:
    if error.errno not in _ERRNOS:
        raise error
    if device is None:
        _read_first_page(fd)
    else:
        with (device.files / MARKER).open("rb", buffering=0) as marker:
            _read_first_page(marker.fileno())


def _read_first_page(fd: int) -> None:
    """From the disk. Advice does not evict a page that is in use, or is part of a larger folio."""
    if not read_direct(fd, 0, memoryview(mmap.mmap(-1, PAGE, mmap.MAP_PRIVATE))):
        os.posix_fadvise(fd, 0, PAGE, os.POSIX_FADV_DONTNEED)
        os.pread(fd, PAGE, 0)


def is_unreadable(device: DeviceFiles, path: Path, length: int) -> bool:
    """Whether a file exists, and has a bad sector within its first `length` bytes. Raises OSError."""
    try:
        file = path.open("rb", buffering=0)
    except FileNotFoundError:
        return False
    with file:
        fd = file.fileno()
        return read_twice(lambda: os.pread(fd, min(length, os.fstat(fd).st_size), 0), fd, device) is None
