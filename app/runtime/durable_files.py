"""Complete writes, syncs, and atomic replacement of small files."""

import ctypes
import errno
import os
import threading
from contextlib import suppress
from itertools import takewhile
from pathlib import Path
from typing import Final

_WAIT_BEFORE: Final = 1  # sync_file_range(2)
_WRITE: Final = 2
_BEYOND_ANY_END: Final = 1 << 40

_libc = ctypes.CDLL(None, use_errno=True)
_libc.sync_file_range.argtypes = [ctypes.c_int, ctypes.c_int64, ctypes.c_int64, ctypes.c_uint]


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


def sync_entry(path: Path) -> None:
    """Make the name of a new file or directory durable, in a parent that an operator has chosen. Raises OSError."""
    try:
        sync_directory(path.parent)
    except PermissionError:  # the parent is writable, but not readable
        sync_file_system(path)
    except OSError as error:
        if error.errno != errno.EINVAL:  # no such sync exists there; `why_unsupported` refuses that place for data
            raise


def make_directory(path: Path, mode: int = 0o777, *, parents: bool = False) -> None:
    """Create a directory durably, unless it exists. Syncing files in it does not do that. Raises OSError."""
    missing = list(takewhile(lambda each: not os.path.lexists(each), (path, *path.parents)))
    path.mkdir(mode, parents=parents, exist_ok=True)
    for each in missing:
        sync_entry(each)


def sync_file(path: Path) -> None:
    """Make the content of a file durable. Raises OSError."""
    with path.open("rb") as file:
        os.fsync(file.fileno())


def sync_file_system(path: Path) -> None:
    """Make all files on the file system of `path` durable. Raises OSError."""
    fd = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
    try:
        if _libc.syncfs(fd) != 0:
            raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()), str(path))
    finally:
        os.close(fd)


def writeback_error(path: Path) -> int:
    """The errno of a failed writeback of the file that the kernel has not reported yet; 0 for none, and where the
    system call is unavailable. Does no I/O, unlike a sync. Raises OSError if the file cannot be opened."""
    with path.open("rb", buffering=0) as file:
        return _sync_range(file.fileno(), _BEYOND_ANY_END, 1, _WAIT_BEFORE) or 0


def check_writeback(fd: int) -> bool:
    """Raises OSError if a writeback of the open file has failed. False where the kernel cannot be asked."""
    error = _sync_range(fd, _BEYOND_ANY_END, 1, _WAIT_BEFORE)
    if error:
        raise OSError(error, os.strerror(error))
    return error is not None


def start_writeback(fd: int, offset: int, length: int) -> None:
    """Begin to write a range to the disk, where the system call is available. Not durable. Raises OSError."""
    if error := _sync_range(fd, offset, length, _WRITE):
        raise OSError(error, os.strerror(error))


def _sync_range(fd: int, offset: int, length: int, flags: int) -> int | None:
    """The errno of sync_file_range(2); 0 for success, None if the call is unavailable."""
    if _libc.sync_file_range(fd, offset, length, flags) == 0:
        return 0
    error = ctypes.get_errno()
    return None if error in (errno.ENOSYS, errno.EPERM, errno.EINVAL, errno.ESPIPE) else error


def write_synced(path: Path, data: bytes, dir_fd: int | None = None, mode: int = 0o600) -> None:
    """Write and sync a new file, in place of any leftover of that name.

    The directory is not synced. Raises OSError, after removing the incomplete file, which would take space on a full
    disk.
    """
    with suppress(FileNotFoundError):
        os.unlink(path, dir_fd=dir_fd)
    fd = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, mode, dir_fd=dir_fd)
    try:
        write_whole(fd, data)
        os.fsync(fd)
    except OSError:
        _discard(path, dir_fd)
        raise
    finally:
        os.close(fd)


def write_durably(
    path: Path, data: bytes, *, suffix: str = ".tmp", dir_fd: int | None = None, mode: int = 0o600
) -> None:
    """Create or replace a small file atomically. It is durable on return.

    The temporary file is named with `suffix`, so concurrent writers need different ones. With `dir_fd`, `path` is a
    name in that directory. Raises OSError; the file then has either its old or its new content.
    """
    temporary = path.with_name(path.name + suffix)
    write_synced(temporary, data, dir_fd, mode)
    try:
        os.replace(temporary, path, src_dir_fd=dir_fd, dst_dir_fd=dir_fd)
    except OSError:
        _discard(temporary, dir_fd)
        raise
    if dir_fd is None:
        sync_entry(path)
    else:
        os.fsync(dir_fd)


def write_shared(path: Path, data: bytes) -> None:
    """As `write_durably`, for a file that several processes or threads may replace at the same time."""
    write_durably(path, data, suffix=f".{threading.get_native_id()}.new")


def delete_durably(path: Path) -> None:
    """Delete a file whose return after a power failure would do harm. Raises OSError."""
    path.unlink()
    sync_directory(path.parent)


def write_volatile(path: Path, text: str) -> None:
    """Replace a file atomically without syncing it, for state that a restart discards. Raises OSError."""
    temporary = path.with_suffix(".new")
    temporary.write_text(text)
    temporary.replace(path)


def _discard(path: Path, dir_fd: int | None) -> None:
    with suppress(OSError):  # the caller raises the original error
        os.unlink(path, dir_fd=dir_fd)
