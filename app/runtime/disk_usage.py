"""Measures files and file systems as `du` and `df` do. Functions block, write nothing, and raise OSError."""

import os
import stat
from contextlib import suppress
from functools import cache
from pathlib import Path

from app.core.space.measurements import FileSystemSpace
from app.runtime import mounts, physical_disks


def file_system_names(path: Path) -> tuple[str, str]:
    """The `name` and `pool` of FileSystemSpace. ZFS datasets share only their free space."""
    pool = f"{_machine()}/{physical_disks.backing_of(path).pool}"
    is_dataset = mounts.file_system_type(path.resolve()) == "zfs"
    return (f"{pool}/{mounts.file_system(path)}" if is_dataset else pool), pool


def file_system_space(path: Path, names: tuple[str, str]) -> FileSystemSpace:
    """Does not access the disk. `names`: from `file_system_names`."""
    space = os.statvfs(path)
    used = (space.f_blocks - space.f_bfree) * space.f_frsize
    return FileSystemSpace(*names, used, space.f_bavail * space.f_frsize)


def names_in(directory: Path) -> list[str]:
    """The entries of a directory; none if it does not exist. Its access time is left unchanged where possible."""
    flags = os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC
    try:
        try:
            fd = os.open(directory, flags | os.O_NOATIME)
        except PermissionError:  # only the owner may use O_NOATIME
            fd = os.open(directory, flags)
    except FileNotFoundError:
        return []
    try:
        return os.listdir(fd)
    finally:
        os.close(fd)


def allocated_below(path: Path) -> int:
    """The bytes allocated to a file, or to a directory and its contents. Links are not followed."""
    with suppress(FileNotFoundError):
        status = path.lstat()
        names = names_in(path) if stat.S_ISDIR(status.st_mode) else []
        return status.st_blocks * 512 + sum(allocated_below(path / name) for name in names)
    return 0


@cache
def _machine() -> str:
    """The same in all containers of a machine."""
    return Path("/proc/sys/kernel/random/boot_id").read_text().strip()
