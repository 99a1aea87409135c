"""Validates the directories that are to become disks of a server."""

import os
from collections.abc import Iterable, Sequence
from contextlib import suppress
from itertools import combinations
from pathlib import Path
from typing import Final

from app.core.errors import Conflict
from app.operations.node.data_dir import MARKER

_FSTAB: Final = Path("/etc/fstab")
_MOUNTS: Final = Path("/proc/self/mounts")
_NETWORK_FILE_SYSTEMS: Final = ("nfs", "cifs", "smb", "ceph", "lustre", "gfs2", "ocfs2", "fuse.")


def check_new_disks(new: Sequence[Path], known: Sequence[Path], fstab: Path = _FSTAB) -> None:
    """Raises Conflict, with what to do, for a directory that must not become a disk beside the others. Changes
    nothing."""
    every = [*known, *new]
    for one, other in combinations(every, 2):
        if nearest_existing(one).samefile(nearest_existing(other)) and one.exists() and other.exists():
            raise Conflict(f"{one} and {other} are the same directory: list each disk once")
        inner, outer = (one, other) if one.resolve().is_relative_to(other.resolve()) else (other, one)
        if inner.resolve().is_relative_to(outer.resolve()):
            raise Conflict(f"{inner} is inside {outer}, on the same disk: use a separate directory for each disk")
    points = mount_points(fstab)
    root = os.stat("/").st_dev
    elsewhere = [path for path in every if nearest_existing(path).stat().st_dev != root]
    for path in new:
        if path.exists() and not path.is_dir():
            raise Conflict(f"{path} is not a directory")
        if (path / MARKER).exists():
            raise Conflict(
                f"{path} is the data directory of a server: set it as data_dir, and use another directory for this disk"
            )
        for point in points:
            if path.resolve().is_relative_to(point) and not point.is_mount():
                raise Conflict(f"the disk of {path} is not mounted: mount {point} first")
        if elsewhere and path not in elsewhere:
            raise Conflict(
                f"{path} is on the root file system, but {elsewhere[0]} is on a separate one. Mount the intended disk "
                f"at {path}, or omit that path"
            )


def candidates(known: Sequence[Path], mounts: Path = _MOUNTS) -> list[Path]:
    """A directory on each mounted disk that has none of the known ones, named like those: /disks/e/zapfs beside
    /disks/a/zapfs."""
    taken = {nearest_existing(path).stat().st_dev for path in known}
    names = {path.name for path in known if not path.is_mount()}
    name = names.pop() if len(names) == 1 else "zapfs"
    found: dict[int, Path] = {}
    for point in mounted_disks(mounts):
        with suppress(OSError):
            found.setdefault(point.stat().st_dev, point / name)
    return [path for device, path in found.items() if device not in taken]


def mounted_disks(mounts: Path) -> list[Path]:
    """Where block devices are mounted for writing, without the system's own."""
    lines = [line.split() for line in mounts.read_text().splitlines()]
    points = [
        Path(_unescaped(fields[1]))
        for fields in lines
        if fields[0].startswith("/dev/") and "rw" in fields[3].split(",")
    ]
    return [point for point in points if point.is_dir() and not point.is_relative_to("/boot") and str(point) != "/"]


def is_on_network(path: Path, mounts: Path = _MOUNTS) -> bool:
    """Whether a path is on a file system that other machines can mount. Does not access that file system."""
    try:
        lines = [line.split() for line in mounts.read_text().splitlines()]
    except OSError:
        return False
    kinds = {Path(_unescaped(fields[1])): fields[2] for fields in lines}
    kind = next((kinds[point] for point in (path, *path.parents) if point in kinds), "")
    return kind.startswith(_NETWORK_FILE_SYSTEMS)


def _unescaped(field: str) -> str:
    """Spaces and tabs of a path are octal escapes in a table of mounts."""
    return field.encode().decode("unicode_escape").encode("latin-1").decode("utf-8", "surrogateescape")


def shared_file_systems(paths: Iterable[Path]) -> list[tuple[Path, Path]]:
    """Pairs of directories that are lost together."""
    found: dict[int, Path] = {}
    pairs = []
    for path in paths:
        if path.exists():
            first = found.setdefault(path.stat().st_dev, path)
            if first != path:
                pairs.append((first, path))
    return pairs


def nearest_existing(path: Path) -> Path:
    """The directory, or the nearest one above it that exists."""
    return next(one for one in (path, *path.parents) if one.exists())


def mount_points(fstab: Path = _FSTAB) -> list[Path]:
    """Where the machine's own table mounts file systems, without the root."""
    try:
        lines = [line.split() for line in fstab.read_text().splitlines() if not line.lstrip().startswith("#")]
    except OSError:
        return []
    points = [fields[1].encode().decode("unicode_escape") for fields in lines if len(fields) > 1]
    return [Path(point) for point in points if point.startswith("/") and point != "/"]
