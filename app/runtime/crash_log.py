"""Records fatal signals such as SIGSEGV and SIGBUS, with the traceback of the thread that caused them.

A damaged index can cause them. The log distinguishes such a crash from a process that was only killed.
"""

import faulthandler
import os
from pathlib import Path
from typing import Final

from app.runtime import disk_space
from app.runtime.telemetry.tolerated import warn_on_error

FILE: Final = "crashes.log"
_BYTES_MAX: Final = 1 << 20  # a longer log is cut by the next process that starts
_RESERVED_BYTES: Final = 16 << 10
_descriptors: Final[list[int]] = []  # of the log in use; a server opens another one after a failover


def record_crashes(data_dir: Path) -> None:
    """Append the traceback of a crash of this process to the log. Never raises: a node must start on a full disk."""
    with warn_on_error("crashes will not be recorded", OSError, path=str(data_dir / FILE)):
        fd = os.open(data_dir / FILE, os.O_WRONLY | os.O_CREAT | os.O_APPEND | os.O_CLOEXEC, 0o600)
        _descriptors.append(fd)
        if os.fstat(fd).st_size > _BYTES_MAX:
            os.ftruncate(fd, _BYTES_MAX // 2)
        disk_space.reserve(fd, os.fstat(fd).st_size, _RESERVED_BYTES)
        faulthandler.enable(fd, all_threads=False)
        while len(_descriptors) > 1:
            os.close(_descriptors.pop(0))
