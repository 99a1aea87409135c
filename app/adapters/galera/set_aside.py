"""The former data of a member, in `set-aside/` of its supervisor's directory.

A *spare* copy has no acknowledged write that the running cluster lacks. It protects only against a fault beyond the
documented ones, so ZapFS keeps the newest while there is room. Only an operator deletes any other copy.
"""

import errno
import shutil
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
from typing import Final

from app.core.health.database_space import DatabaseSpace, member_space
from app.runtime.presence import is_dir, is_symlink, matching

FOLDER: Final = "set-aside"
SPARE_SUFFIX: Final = "-spare"


def size_of(files: Iterable[Path]) -> int:
    """In bytes. The files may be moved or deleted meanwhile."""
    total = 0
    for file in files:
        with suppress(FileNotFoundError):
            total += file.lstat().st_size
    return total


def space_after(directory: Path, size: int) -> DatabaseSpace:
    """Of its disk, with `size` more bytes."""
    disk = shutil.disk_usage(directory)
    return member_space(disk.free - size, disk.total)


def spares(root: Path) -> list[Path]:
    return matching(root / FOLDER, f"*{SPARE_SUFFIX}")


def can_rename(source: Path, target: Path) -> bool:
    """Between two directories. Linux refuses a rename between mounts of one disk, before it looks for the file."""
    try:
        (source / ".absent").rename(target / ".absent")
    except OSError as error:
        if error.errno == errno.EXDEV:
            return False
    return source.stat().st_dev == target.stat().st_dev


def rename_or_copy(source: Path, target: Path) -> bool:
    """False if it was copied to another file system. The source must then stay until the copy is durable."""
    try:
        source.rename(target)
    except OSError as error:
        if error.errno != errno.EXDEV:
            raise
        if _is_directory(source):
            shutil.copytree(source, target, symlinks=True)
        else:
            shutil.copy2(source, target, follow_symlinks=False)
        return False
    return True


def delete(path: Path) -> None:
    shutil.rmtree(path) if _is_directory(path) else path.unlink()


def _is_directory(path: Path) -> bool:
    return is_dir(path) and not is_symlink(path)
