"""Complete writes, and durable directory entries."""

import os
from pathlib import Path


def write_whole(fd: int, data: bytes | bytearray | memoryview, offset: int | None = None) -> None:
    """Write all of `data`, at `offset` or else at the file's position. A single write may store only a part and report
    no error, as on a nearly full file system. Raises OSError."""
    view, done = memoryview(data).cast("B"), 0
    while done < len(view):
        done += os.write(fd, view[done:]) if offset is None else os.pwrite(fd, view[done:], offset + done)


def sync_directory(path: Path) -> None:
    """Make the directory's entries durable. Raises OSError."""
    fd = os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        os.fsync(fd)
    finally:
        os.close(fd)
