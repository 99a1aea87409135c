"""Recognizes directories that MinIO takes for buckets. Such a bucket has no objects, so `mc rb` deletes its files."""

import os
from pathlib import Path
from typing import Final

HIDDEN: Final = ".zapfs"
"""A directory in a drive that MinIO ignores. No bucket can have this name."""
MINIO_SYSTEM: Final = ".minio.sys"
_OWN_MARKERS: Final = ("zapfs.json", "node.json")  # of a data directory, and of the directory of `zapfs node`


def drive_around(path: Path) -> Path | None:
    """The drive of MinIO in which a directory, or each of its subdirectories, is part of a bucket."""
    inner = Path(os.path.realpath(path), "subdirectory")
    for drive in inner.parents:
        if not inner.relative_to(drive).parts[0].startswith(".") and os.path.lexists(drive / MINIO_SYSTEM):
            return drive
    return None


def why_in_bucket(path: Path) -> str:
    """An error message for a new directory that MinIO could delete, else "". A part of an existing installation is
    not new, and must not prevent its start."""
    if (drive := drive_around(path)) is None:
        return ""
    if any(os.path.lexists(parent / name) for parent in path.absolute().parents for name in _OWN_MARKERS):
        return ""
    return (
        f"{path} is in {drive}, a drive of MinIO, which would list it as an empty bucket, and could erase it. Use a "
        f"name there that begins with a dot: {drive / HIDDEN} for a device, or {drive / HIDDEN}-data for other data. "
        f"If MinIO's data is no longer needed, delete {drive / MINIO_SYSTEM} instead"
    )
