"""Deletes MinIO's files after a takeover. Other files in the volume are kept."""

import errno
import os
import re
import shutil
from pathlib import Path
from typing import Final

from app.adapters.minio_volume.drive import METADATA, MinioDrive, is_data_file, walk
from app.core.callbacks import do_nothing
from app.runtime.durable_files import sync_directory, sync_file_system

BEING_DELETED: Final = ".minio.sys.deleting"
"""The name of .minio.sys during the removal, which can be repeated."""
_VERSION_FOLDER: Final = re.compile(r"[0-9a-f-]{36}")


def remove_minio_files(drive: MinioDrive) -> list[str]:
    """Returns the directories that remain because they have other files. Raises OSError, Unreadable."""
    if drive.system.exists():
        drive.system.rename(drive.root / BEING_DELETED)
        sync_directory(drive.root)
    for name in drive.folders():
        for path in walk(f"{drive.root}/{name}", do_nothing):
            _remove_object(Path(path))
        _remove_empty(f"{drive.root}/{name}")
    sync_file_system(drive.root)
    shutil.rmtree(drive.root / BEING_DELETED)
    return drive.folders()


def _remove_object(path: Path) -> None:
    for folder in path.iterdir():
        if _VERSION_FOLDER.fullmatch(folder.name) and folder.is_dir() and not folder.is_symlink():
            for file in folder.iterdir():
                if is_data_file(file.name) and file.is_file():
                    file.unlink()
    (path / METADATA).unlink()


def _remove_empty(path: str) -> None:
    with os.scandir(path) as entries:
        for entry in entries:
            if entry.is_dir(follow_symlinks=False):
                _remove_empty(entry.path)
    try:
        os.rmdir(path)
    except OSError as error:
        if error.errno not in (errno.ENOTEMPTY, errno.EBUSY, errno.ENOTDIR):  # also a mount point or a link
            raise
