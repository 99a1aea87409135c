"""Start-up warnings about directories on a network file system and disks that are nearly full."""

import os
from collections.abc import Iterable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final

from app.cli.output import format_size, print_error
from app.core.limits import MIB

_MOUNTS: Final = Path("/proc/self/mountinfo")
_REMOTE: Final = frozenset(
    {"9p", "afs", "beegfs", "ceph", "cifs", "gpfs", "lustre", "nfs", "nfs4", "smb3", "smbfs", "fuse.ceph"}
    | {"fuse.ceph-fuse", "fuse.gcsfuse", "fuse.glusterfs", "fuse.grpcfuse", "fuse.juicefs", "fuse.rclone"}
    | {"fuse.s3fs", "fuse.sshfs"}
)


def warn_about_disks(directories: Iterable[Path], reserve_bytes: int = 0) -> None:
    """Print a line for each problem of a directory. `reserve_bytes`: with less free space, uploads are refused."""
    for path in directories:
        with suppress(OSError):  # without access there is nothing to check
            for line in _warnings(path, reserve_bytes):
                print_error(f"{path} {line}")


def _warnings(path: Path, reserve_bytes: int) -> Iterator[str]:
    """Problems of a directory, or of the place where it will be created. Raises OSError."""
    path = next(one for one in (path.resolve(), *path.resolve().parents) if one.exists())
    kind = file_system_type(path, _MOUNTS.read_text())
    if kind in _REMOTE:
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


def file_system_type(path: Path, mounts: str) -> str:
    """The type of the file system of an absolute path without links. `mounts`: see proc_pid_mountinfo(5)."""
    found, length = "", 0
    for line in mounts.splitlines():
        mount, _, source = line.partition(" - ")
        point = Path(mount.split()[4].encode().decode("unicode_escape"))  # a blank is \040
        if path.is_relative_to(point) and len(point.parts) >= length:  # the last mount at a point covers earlier ones
            found, length = source.split()[0], len(point.parts)
    return found
