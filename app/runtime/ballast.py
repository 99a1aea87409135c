"""Holds back disk space, and releases it when another program has filled the file system.

Ballast files are empty and have their blocks beyond the end, so they cost no writes, and copies of them take no space.
ZFS and some other file systems cannot allocate such blocks.
"""

import os
import tempfile
import threading
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Final

from app.runtime import disk_space
from app.runtime.telemetry.tolerated import warn_on_error

_CHECK_SECONDS: Final = 0.25
_CHECK_SECONDS_MAX: Final = 2.0
_FILL_BYTES_PER_S: Final = 10**10  # faster than a disk can be written, so that it cannot fill up between two checks
_CLOSE_SECONDS: Final = 2.0  # the disk may hang


@contextmanager
def holding_ballast(path: Path, size: int, directory: Path | None = None) -> Iterator[None]:
    """Keep two files of `size` bytes. An unnamed one in `directory` (by default beside `path`) is released when the
    disk is full. The other program may take that space too, so `path` stays until the next start deletes it."""
    done = threading.Event()

    def hold() -> None:
        with warn_on_error("no disk space is held back for a full disk", OSError, path=str(path)), ExitStack() as files:
            for_start = files.enter_context(path.open("ab")).fileno()
            for_now = files.enter_context(tempfile.TemporaryFile(dir=directory or path.parent)).fileno()
            _adjust_until(done, for_start, for_now, size)
            os.ftruncate(for_now, 0)
            _fill(for_start, size, size)

    thread = threading.Thread(target=hold, name="ballast", daemon=True)
    thread.start()
    try:
        yield
    finally:
        done.set()
        thread.join(_CLOSE_SECONDS)


def _adjust_until(done: threading.Event, for_start: int, for_now: int, size: int) -> None:
    has_start = has_now = False
    while size and not done.is_set():
        has_start = has_start or _fill(for_start, size, 2 * size)
        has_now = has_now or _fill(for_now, size, 2 * size)
        free_bytes = disk_space.free_bytes(for_now)
        if has_now and free_bytes < size // 4:
            os.ftruncate(for_now, 0)
            has_now = False
        done.wait(min(max((free_bytes - size) / _FILL_BYTES_PER_S, _CHECK_SECONDS), _CHECK_SECONDS_MAX))


def _fill(fd: int, size: int, free_min: int) -> bool:
    """Returns whether it was tried, so that a file system without support is not asked again."""
    has_room = disk_space.free_bytes(fd) >= free_min
    if has_room:
        disk_space.reserve(fd, 0, size)
    return has_room
