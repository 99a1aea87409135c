"""Checks a directory before it receives state: its mount, its contents, and the features of its file system."""

import errno
import fcntl
import mmap
import os
import tempfile
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from fnmatch import fnmatchcase
from pathlib import Path
from typing import Final

from app.runtime import mounts
from app.runtime.durable_files import make_directory, sync_directory, write_whole
from app.runtime.minio_drives import why_in_bucket

_PROBE: Final = ".zapfs-probe-"
_LITTER: Final = (
    *("lost+found", ".zfs", ".snapshot", ".snapshots", ".Trash-*", ".recycle", ".fuse_hidden*", ".nfs*"),
    *("@eaDir", "#recycle", "#snapshot", "@tmp"),  # Synology
    *("@Recycle", "@Recently-Snapshot", ".@__thumb", ".streams"),  # QNAP
    *(".DS_Store", "._*", ".AppleDouble", ".Spotlight-V100", ".Trashes", ".fseventsd", ".TemporaryItems"),
    *("Thumbs.db", "desktop.ini", "$RECYCLE.BIN", "System Volume Information"),
    f"{_PROBE}*",
)
_DISK_ERRORS: Final = (errno.ENOSPC, errno.EDQUOT, errno.EIO, errno.EROFS)


def is_litter(name: str) -> bool:
    """Whether a file system, NAS or file manager creates entries of this name in otherwise empty directories."""
    return any(fnmatchcase(name, pattern) for pattern in _LITTER)


def why_unsuitable(path: Path) -> str:
    """An error message if a new directory cannot hold data, else "". Creates it unless it is misplaced.

    Raises OSError if it is not writable.
    """
    if problem := why_misplaced(path):
        return problem
    make_directory(path, parents=True)
    return why_unsupported(path)


def why_misplaced(path: Path) -> str:
    """An error message if a new directory is below a missing mount, or where MinIO could delete it; else ""."""
    return mounts.missing_mount(path) or why_in_bucket(path)


def why_unsupported(path: Path) -> str:
    """An error message if the file system of a directory cannot hold databases, else "".

    Raises OSError if it is not writable. No test can show whether a successful sync reaches the disk.
    """
    for feature, probe in _FEATURES.items():
        with _probe_file(path) as (fd, file):
            write_whole(fd, bytes(mmap.PAGESIZE))
            try:
                probe(fd, file)
            except OSError as error:
                if error.errno in _DISK_ERRORS:
                    raise
                kind = mounts.file_system_type(path.resolve()) or "unknown type"
                option = ", or mount it with cache.files=partial" if kind == "fuse.mergerfs" else ""
                return (
                    f"the file system of {path} ({kind}) does not support {feature}: {error.strerror}. Use a "
                    f"directory on ext4, XFS, btrfs or ZFS{option}"
                )
    return ""


def keeps_files_private(directory: Path) -> bool:
    """False on a file system with fixed modes. Raises OSError."""
    with _probe_file(directory) as (fd, _):
        with suppress(OSError):  # the resulting mode decides
            os.fchmod(fd, 0o600)
        return not os.fstat(fd).st_mode & 0o077


@contextmanager
def _probe_file(directory: Path) -> Iterator[tuple[int, Path]]:
    fd, name = tempfile.mkstemp(prefix=_PROBE, dir=directory)
    try:
        yield fd, Path(name)
    finally:
        os.close(fd)
        os.unlink(name)


def _probe_mapping(fd: int, _path: Path) -> None:
    with mmap.mmap(fd, mmap.PAGESIZE) as mapped:
        before = mapped[0]
        write_whole(fd, b"x", 0)
        if mapped[0] == before:
            raise OSError(errno.EOPNOTSUPP, "a mapping does not show later writes")


def _probe_locks(fd: int, path: Path) -> None:
    fcntl.lockf(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
    fcntl.lockf(fd, fcntl.LOCK_UN)
    fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
    with path.open("r+b") as other, suppress(BlockingIOError, PermissionError):
        fcntl.flock(other, fcntl.LOCK_EX | fcntl.LOCK_NB)
        raise OSError(errno.ENOLCK, "an exclusive lock was granted twice")


def _probe_sync(fd: int, path: Path) -> None:
    os.fsync(fd)
    sync_directory(path.parent)


_FEATURES: Final[dict[str, Callable[[int, Path], None]]] = {
    "shared memory mappings (mmap)": _probe_mapping,
    "file locks": _probe_locks,
    "syncing files and directories (fsync)": _probe_sync,
}
