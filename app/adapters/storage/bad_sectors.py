"""Distinguishes a bad sector from a disk that has failed. Both make a read fail with EIO. Functions block.

A sector counts as bad only if the disk still reads another one. Otherwise a loose cable would make every record look
damaged. Manual: docs/internals/device-index.md.
"""

import errno
import os
from pathlib import Path
from typing import Final

from app.adapters.storage.device_files import MARKER, DeviceFiles
from app.adapters.storage.segment_format import PAGE
from app.runtime.telemetry.tolerated import warn

_ERRNOS: Final = (errno.EIO, errno.EBADMSG, errno.ENODATA)


def confirm(error: OSError, fd: int) -> None:
    """Log a bad sector after the first page of a file. Raises OSError if the failed read had another cause."""
    _confirm(error, fd, fd)


def confirm_anywhere(error: OSError, fd: int, device: DeviceFiles) -> None:
    """As `confirm`, for a sector that may be in the first page."""
    with (device.files / MARKER).open("rb", buffering=0) as marker:
        _confirm(error, fd, marker.fileno())


def _confirm(error: OSError, fd: int, readable: int) -> None:
    if error.errno not in _ERRNOS:
        raise error
    os.posix_fadvise(readable, 0, PAGE, os.POSIX_FADV_DONTNEED)
    os.pread(readable, PAGE, 0)
    warn("a file has an unreadable sector", error, path=os.readlink(f"/proc/self/fd/{fd}"))


def is_unreadable(device: DeviceFiles, path: Path, length: int) -> bool:
    """Whether a file exists, and has a bad sector within its first `length` bytes. Raises OSError."""
    try:
        file = path.open("rb", buffering=0)
    except FileNotFoundError:
        return False
    with file:
        for _ in range(2):  # the caller discards the file, so one failed read is not enough
            try:
                os.pread(file.fileno(), min(length, os.fstat(file.fileno()).st_size), 0)
            except OSError as error:
                confirm_anywhere(error, file.fileno(), device)
            else:
                return False
    return True
