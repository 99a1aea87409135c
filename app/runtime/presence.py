"""Tells whether a file exists, and raises OSError if that is unknown, as on a disk that has failed.

The functions of `os.path` report such a file as absent. So do the methods of `Path`: `glob` since Python 3.12, and the
others since 3.14.
"""

import errno
import os
import stat
from fnmatch import fnmatchcase
from pathlib import Path
from typing import Final

_ABSENT: Final = (errno.ENOENT, errno.ENOTDIR, errno.ELOOP)


def exists(path: Path | str, *, follow_symlinks: bool = True) -> bool:
    """Without `follow_symlinks`, a broken link exists too."""
    return _mode(path, follow_symlinks=follow_symlinks) is not None


def is_dir(path: Path) -> bool:
    """Follows symbolic links."""
    return stat.S_ISDIR(_mode(path) or 0)


def is_file(path: Path) -> bool:
    """Whether it is a regular file. Follows symbolic links."""
    return stat.S_ISREG(_mode(path) or 0)


def is_symlink(path: Path) -> bool:
    """Whether or not its target exists."""
    return stat.S_ISLNK(_mode(path, follow_symlinks=False) or 0)


def matching(directory: Path, pattern: str = "*") -> list[Path]:
    """The entries whose names match a shell pattern, in order; none if the directory does not exist."""
    try:
        names = os.listdir(directory)
    except OSError as error:
        if error.errno not in _ABSENT:
            raise
        return []
    return [directory / name for name in sorted(names) if fnmatchcase(name, pattern)]


def _mode(path: Path | str, *, follow_symlinks: bool = True) -> int | None:
    try:
        return os.stat(path, follow_symlinks=follow_symlinks).st_mode
    except OSError as error:
        if error.errno not in _ABSENT:
            raise
    except ValueError:  # no file has a name with a null character
        pass
    return None
