"""The machine's mount tables, and which file system a path is on."""

import os
import re
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

from app.runtime.presence import exists

FSTAB: Final = Path("/etc/fstab")
MOUNTS: Final = Path("/proc/self/mounts")
UNITS: Final = Path("/etc/systemd/system")
_NETWORK_TYPES: Final = frozenset(
    {"9p", "afs", "beegfs", "ceph", "cifs", "gfs2", "gpfs", "lustre", "nfs", "nfs4", "ocfs2", "smb3", "smbfs"}
    | {"fuse.ceph", "fuse.ceph-fuse", "fuse.gcsfuse", "fuse.glusterfs", "fuse.grpcfuse", "fuse.juicefs"}
    | {"fuse.rclone", "fuse.s3fs", "fuse.sshfs"}
)


class Mount(NamedTuple):
    """One line of a table in the format of fstab(5)."""

    source: str
    point: Path
    type: str
    options: list[str]


def read_mounts(table: Path) -> list[Mount]:
    """Parse a mount table. It is empty if it cannot be read, as in many containers."""
    try:
        lines = [line.split() for line in table.read_bytes().splitlines()]
    except OSError:
        return []
    rows = [[*map(_unescape, fields), "", ""] for fields in lines if len(fields) > 1 and not fields[0].startswith(b"#")]
    return [Mount(row[0], Path(row[1]), row[2], row[3].split(",")) for row in rows]


def _unescape(field: bytes) -> str:
    return os.fsdecode(re.sub(rb"\\([0-3][0-7]{2})", lambda octal: bytes([int(octal[1], 8)]), field))


def _configured_mounts(fstab: Path | None) -> list[Mount]:
    """The entries of fstab and the administrator's systemd mount units, without the root."""
    found = read_mounts(fstab or FSTAB)
    for unit in UNITS.glob("*.mount"):
        with suppress(OSError):  # a dangling link or a private unit; a known device is still checked by its ID
            keys = dict(re.findall(r"^[ \t]*(\w+)[ \t]*=[ \t]*(.*?)\s*$", os.fsdecode(unit.read_bytes()), re.MULTILINE))
            found.append(Mount("", Path(keys.get("Where", "")), "", keys.get("Options", "").split(",")))
    return [mount for mount in found if mount.point.is_absolute() and mount.point != Path("/")]


def mount_points(fstab: Path | None = None) -> list[Path]:
    """The mount points that the machine is configured to have, without the root."""
    return [mount.point for mount in _configured_mounts(fstab)]


def missing_mount(path: Path, fstab: Path | None = None) -> str:
    """An error message if the path is below a configured mount point that is not mounted, else ""."""
    names = path.absolute(), Path(os.path.realpath(path))
    for mount in _configured_mounts(fstab):
        if any(name.is_relative_to(mount.point) for name in names) and not _is_mounted(mount):
            return f"the disk of {path} is not mounted: mount {mount.point} first"
    return ""


def _is_mounted(mount: Mount) -> bool:
    """Neither test suffices alone: a btrfs subvolume has its own device number without being mounted, and systemd's
    sandbox binds the writable directories of a service onto themselves."""
    point, present = Path(os.path.realpath(mount.point)), {one.point for one in read_mounts(MOUNTS)}
    if present and point not in present:
        return False
    return os.path.ismount(point) or not {"bind", "rbind"}.isdisjoint(mount.options)


def mounted_disks(table: Path = MOUNTS) -> list[Path]:
    """The mount points of writable block devices, without the system's own."""
    points = [mount.point for mount in read_mounts(table) if mount.source.startswith("/dev/") and "rw" in mount.options]
    return [one for one in points if os.path.isdir(one) and not one.is_relative_to("/boot") and one != Path("/")]


def mount_of(path: Path) -> Mount | None:
    """The mount of an absolute path without links; None if unknown. Does not access the path."""
    found = {mount.point: mount for mount in read_mounts(MOUNTS)}  # the last mount at a point covers the others
    return next((found[point] for point in (path, *path.parents) if point in found), None)


def file_system_type(path: Path) -> str:
    """The type of `mount_of(path)`; "" if unknown."""
    mount = mount_of(path)
    return "" if mount is None else mount.type


def is_network_type(name: str) -> bool:
    """Whether file systems of this type are known to be shared between machines."""
    return name in _NETWORK_TYPES


def may_be_shared(path: Path) -> bool:
    """Whether other machines may see the same files at `path`. Any FUSE file system may be a network client."""
    name = file_system_type(path)
    return is_network_type(name) or name.startswith("fuse.")


def nearest_existing(path: Path) -> Path:
    """The path itself, or its nearest parent that exists."""
    return next(one for one in (path, *path.parents) if exists(one))


def file_system(path: Path) -> int:
    """Identify the file system of a directory that may not exist yet. Raises OSError.

    Partitions and subvolumes of one disk have different identities.
    """
    return nearest_existing(path).stat().st_dev
