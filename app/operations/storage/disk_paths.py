"""Validates the directories that are to become disks of a server."""

import os
from collections.abc import Sequence
from contextlib import suppress
from itertools import combinations
from pathlib import Path

from app.core.errors import Conflict
from app.operations.node.data_dir import MARKER
from app.runtime import physical_disks
from app.runtime.minio_drives import HIDDEN, drive_around, why_in_bucket
from app.runtime.mounts import MOUNTS, file_system, missing_mount, mounted_disks, nearest_existing
from app.runtime.presence import exists, is_dir


def check_new_disks(new: Sequence[Path], known: Sequence[Path], fstab: Path | None = None) -> None:
    """Raises Conflict, with what to do, for a directory that must not become a disk beside the others. Changes
    nothing. A known disk that has failed is no obstacle."""
    every = [*_working(known), *new]
    for one, other in combinations(every, 2):
        if nearest_existing(one).samefile(nearest_existing(other)) and exists(one) and exists(other):
            raise Conflict(f"{one} and {other} are the same directory: list each disk once")
        inner, outer = (one, other) if one.resolve().is_relative_to(other.resolve()) else (other, one)
        if inner.resolve().is_relative_to(outer.resolve()):
            raise Conflict(f"{inner} is inside {outer}, on the same disk: use a separate directory for each disk")
    root = file_system(Path("/"))
    elsewhere = [path for path in every if file_system(path) != root]
    for path in new:
        if exists(path) and not is_dir(path):
            raise Conflict(f"{path} is not a directory")
        if exists(path / MARKER):
            raise Conflict(
                f"{path} is the data directory of a server: set it as data_dir, and use another directory for this disk"
            )
        if problem := missing_mount(path, fstab) or why_in_bucket(path):
            raise Conflict(problem)
        if elsewhere and path not in elsewhere:
            raise Conflict(
                f"{path} is on the root file system, but {elsewhere[0]} is on a separate one. Mount the intended disk "
                f"at {path}"
            )


def disk_size(path: Path) -> int:
    """The bytes of the file system on which a directory is, or would be created. Raises OSError."""
    space = os.statvfs(nearest_existing(path))
    return space.f_blocks * space.f_frsize


def candidates(known: Sequence[Path], mounts: Path = MOUNTS) -> list[Path]:
    """A directory on each mounted disk that has none of the known ones, named like those: /disks/e/zapfs beside
    /disks/a/zapfs, or /disks/e/.zapfs on a drive of MinIO."""
    known = _working(known)
    taken = {disk for path in known for disk in physical_disks.backing_of(path).disks}
    names = {path.name for path in known if not path.is_mount()}
    name = names.pop() if len(names) == 1 else "zapfs"
    found: dict[frozenset[str], Path] = {}
    for point in mounted_disks(mounts):
        with suppress(OSError):  # a disk that fails is not suggested
            found.setdefault(physical_disks.backing_of(point).disks, point / (HIDDEN if drive_around(point) else name))
    return [path for disks, path in found.items() if taken.isdisjoint(disks)]


def _working(paths: Sequence[Path]) -> list[Path]:
    """On an XFS that has shut down, even `stat` fails."""
    found = []
    for path in paths:
        with suppress(OSError):  # the disk's own checks report it
            file_system(path)
            found.append(path)
    return found
