"""Finds the data directory in a volume that is laid out as MinIO's: its visible directories are buckets."""

import os
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Final

from app.config import values as form
from app.config.settings import Settings
from app.runtime.minio_drives import HIDDEN, MINIO_SYSTEM
from app.runtime.new_directories import is_litter
from app.runtime.presence import is_dir, is_file

MINIO_INDEX: Final = "minio-index.db"
"""In the data directory, from the start of a takeover until MinIO's files are deleted."""
_MARKER: Final = "zapfs.json"
_OWN_FILES: Final = (_MARKER, "position", "server.json")


def find_data_dir(path: Path) -> Path:
    """The hidden directory of a volume that has one or has MinIO's data; otherwise `path`."""
    is_volume = any(os.path.lexists(path / name) for name in (HIDDEN, MINIO_SYSTEM))
    return path / HIDDEN if is_volume and not os.path.lexists(path / _MARKER) else path


def minio_volume(settings: Settings) -> Path | None:
    """The directory in which MinIO's files are, if there are any to take over."""
    return settings.minio_takeover_from or (settings.data_dir.parent if settings.data_dir.name == HIDDEN else None)


def choose_data_dir(volume: Path) -> Path:
    """As `find_data_dir`, but a new installation is hidden too. A volume with files in its directories is not new: it
    may be an installation that has lost its marker."""
    if volume.name == HIDDEN or find_data_dir(volume) != volume:
        return find_data_dir(volume)
    try:
        is_new = not any(is_file(volume / name) for name in _OWN_FILES) and all(map(_is_empty, _folders(volume)))
    except FileNotFoundError:
        is_new = not os.path.lexists(volume)
    except OSError:  # the start reports the cause
        is_new = False
    return volume / HIDDEN if is_new else volume


def with_volume_buckets(settings: Settings) -> tuple[Settings, list[str]]:
    """The settings with the volume's empty directories in `buckets`, and warnings about the other directories."""
    if settings.data_dir.name != HIDDEN:
        return settings, []
    volume, names, warnings = settings.data_dir.parent, list(settings.buckets), []
    with suppress(FileNotFoundError, PermissionError):  # the start creates the volume, or reports the cause
        for folder in _folders(volume):
            if os.path.lexists(volume / MINIO_SYSTEM / "buckets" / folder.name):
                continue  # the takeover creates it, once
            try:
                if _is_empty(folder):
                    names += form.bucket_names([folder.name])
                elif not os.path.lexists(volume / MINIO_SYSTEM):
                    warnings.append(f"warning: the files in {folder} are not served; {_remedy(settings)}")
            except (OSError, ValueError) as error:
                warnings.append(f"warning: {folder} does not become a bucket: {error}")
    return replace(settings, buckets=tuple(dict.fromkeys(names))), warnings


def _remedy(settings: Settings) -> str:
    if settings.minio_takeover_from is None and os.path.lexists(settings.data_dir / MINIO_INDEX):
        return "`zapfs migrate --delete-minio-files` deletes those that were taken over from MinIO"
    return "upload them with an S3 client"


def _folders(volume: Path) -> list[Path]:
    return sorted(one for one in volume.iterdir() if one.name[0] != "." and not is_litter(one.name) and is_dir(one))


def _is_empty(folder: Path) -> bool:
    """Whether it has only empty directories and placeholders."""
    with os.scandir(folder) as entries:
        return all(
            entry.name in (".gitkeep", ".keep", ".gitignore")
            or is_litter(entry.name)
            or (entry.is_dir(follow_symlinks=False) and _is_empty(Path(entry)))
            for entry in entries
        )
