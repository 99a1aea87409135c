"""Reads and removes directories in which a running server creates and deletes files."""

import os
import shutil
from contextlib import suppress
from pathlib import Path

_ATTEMPTS = 10


def read_tree(root: Path, pattern: str = "*") -> dict[Path, bytes]:
    """The contents of the regular files below `root`, without those that disappear meanwhile."""
    contents = {}
    for path in (Path(directory, name) for directory, _, names in os.walk(root) for name in names):
        with suppress(FileNotFoundError):
            if path.match(pattern) and path.is_file():
                contents[path] = path.read_bytes()
    return contents


def remove_tree(root: Path) -> None:
    """As `shutil.rmtree`, but continues if a file was created or deleted meanwhile."""
    for _ in range(_ATTEMPTS - 1):
        with suppress(OSError):
            return shutil.rmtree(root)
    return shutil.rmtree(root)
