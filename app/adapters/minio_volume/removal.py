"""Deletes MinIO's files after a takeover. Other files in the volume are kept."""

import errno
import os
import re
import shutil
from contextlib import suppress
from pathlib import Path
from typing import Final

from app.adapters.minio_volume.drive import METADATA, MinioDrive, is_data_file, read_versions
from app.adapters.minio_volume.index import VolumeIndex
from app.runtime.durable_files import sync_directory, sync_file_system
from app.runtime.presence import exists, is_dir, is_file, is_symlink

BEING_DELETED: Final = ".minio.sys.deleting"
"""The name of .minio.sys during the removal, which can be repeated."""
_VERSION_FOLDER: Final = re.compile(r"[0-9a-f-]{36}")


def remove_minio_files(drive: MinioDrive, index: VolumeIndex) -> list[str]:
    """Delete the objects that are still as `index` lists them. Returns the directories that remain. Raises OSError,
    Unreadable, sqlite3.Error."""
    if exists(drive.system):
        drive.system.rename(drive.root / BEING_DELETED)
        sync_directory(drive.root)
    for bucket in sorted(index.buckets):
        top = drive.root / bucket
        for key, versions in index.objects(bucket):
            path = Path(drive.object_path(bucket, key))
            with suppress(FileNotFoundError):  # an interrupted removal has deleted it
                if [(one.version, one.modified_ms) for one in read_versions(str(path)).values()] == versions:
                    _remove_object(path)
            while path != top and _remove_if_empty(path):
                path = path.parent
        # Beside other files, empty directories may be another program's: PostgreSQL and Git need theirs.
        if not any(files for _, _, files in os.walk(top)):
            for folder, _, _ in os.walk(top, topdown=False):
                _remove_if_empty(Path(folder))
    sync_file_system(drive.root)
    if exists(drive.root / BEING_DELETED):  # an operator may have moved .minio.sys away
        shutil.rmtree(drive.root / BEING_DELETED)
    return drive.folders()


def _remove_object(path: Path) -> None:
    for folder in path.iterdir():
        if _VERSION_FOLDER.fullmatch(folder.name) and is_dir(folder) and not is_symlink(folder):
            for file in folder.iterdir():
                if is_data_file(file.name) and is_file(file):
                    file.unlink()
            _remove_if_empty(folder)
    (path / METADATA).unlink()


def _remove_if_empty(path: Path) -> bool:
    """Returns whether the directory is gone."""
    try:
        path.rmdir()
    except OSError as error:
        if error.errno not in (
            errno.ENOENT,
            errno.ENOTEMPTY,
            errno.EBUSY,
            errno.ENOTDIR,
        ):  # also a mount point or a link
            raise
        return error.errno == errno.ENOENT
    return True
