"""Start-up warnings about directories on a network file system and disks that are nearly full."""

import os
from collections.abc import Iterable, Iterator
from contextlib import suppress
from pathlib import Path

from app.cli.output import format_size, print_error
from app.core.limits import MIB
from app.runtime import mounts


def warn_about_disks(directories: Iterable[Path], reserve_bytes: int = 0) -> None:
    """Print a line for each problem of a directory. `reserve_bytes`: with less free space, uploads are refused."""
    for path in directories:
        with suppress(OSError):  # without access there is nothing to check
            for line in _warnings(path, reserve_bytes):
                print_error(f"{path} {line}")


def _warnings(path: Path, reserve_bytes: int) -> Iterator[str]:
    """Problems of a directory, or of the place where it will be created. Raises OSError."""
    if problem := mounts.missing_mount(path):
        yield f"may have the wrong data, because {problem}"
    path = mounts.nearest_existing(path.resolve())
    kind = mounts.file_system_type(path)
    if mounts.is_network_type(kind):
        yield (
            f"is on a network file system ({kind}), which can corrupt its databases. They need locks and shared "
            "memory, which network file systems do not guarantee. Use a local disk"
        )
    room = os.statvfs(path)
    free = room.f_bavail * room.f_frsize
    if free < reserve_bytes:
        yield (
            f"has {format_size(free)} free, less than disk_reserve_bytes ({format_size(reserve_bytes)}): uploads are "
            "rejected until you free some space"
        )


def full_disk_hint(path: Path) -> str:
    """A hint to add to an error when the disk is full, because SQLite reports that as an I/O error; "" otherwise."""
    room = os.statvfs(path)
    full = room.f_bavail * room.f_frsize < MIB
    return "; the disk is full: free some space, then start the server again" if full else ""
