"""Keeps files that ZapFS replaces in `set-aside/TIME/` of their directory. Only an operator deletes them."""

import itertools
from collections.abc import Iterable
from datetime import UTC, datetime
from pathlib import Path
from typing import Final

from app.runtime.abandonment import stop_if_abandoned
from app.runtime.durable_files import make_directory, sync_directory
from app.runtime.presence import exists

FOLDER: Final = "set-aside"


def set_aside(directory: Path, names: Iterable[str], now_ms: int) -> Path | None:
    """Move those of `names` that exist into a new folder, durably; returns it, or None if none exists. A name may have
    one parent folder. Raises OSError."""
    found = [name for name in names if exists(directory / name, follow_symlinks=False)]
    if not found:
        return None
    target = new_folder(directory, now_ms)
    for name in found:
        make_directory((target / name).parent, 0o700)
        stop_if_abandoned()
        (directory / name).rename(target / name)
        sync_directory((target / name).parent)
        sync_directory((directory / name).parent)
    return target


def new_folder(directory: Path, now_ms: int) -> Path:
    """Create an empty folder for files that are set aside. Raises OSError."""
    (directory / FOLDER).mkdir(mode=0o700, exist_ok=True)
    stamp = datetime.fromtimestamp(now_ms // 1000, UTC).strftime("%Y%m%dT%H%M%SZ")
    names = (f"{stamp}-{number}" if number else stamp for number in itertools.count())
    target = next(path for name in names if not exists(path := directory / FOLDER / name))
    target.mkdir(mode=0o700)
    sync_directory(directory / FOLDER)
    sync_directory(directory)
    return target


def folders_in(directory: Path) -> list[Path]:
    """What was set aside in a directory, oldest first. Raises OSError."""
    try:
        return sorted((directory / FOLDER).iterdir())
    except (FileNotFoundError, NotADirectoryError):
        return []
