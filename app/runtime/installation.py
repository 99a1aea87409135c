"""Detects that ZapFS was upgraded while it runs."""

import time
from collections.abc import Sequence
from pathlib import Path

from app.core.errors import Unavailable


class Installation:
    """The source files of `packages` in the directory `root`, as they are now. Reads no file until it is checked."""

    def __init__(self, root: Path, packages: Sequence[str]) -> None:
        self._root = root
        self._packages = packages
        self._resolved = root.resolve()
        self._since_ns = time.time_ns()

    def require_unchanged(self) -> None:
        """Raises Unavailable if a file was written since, or if `root` now leads to another directory."""
        files = (file for package in self._packages for file in (self._root / package).rglob("*.py"))
        # Installers may preserve the modification time, but cannot set the change time.
        if self._root.resolve() != self._resolved or any(file.stat().st_ctime_ns > self._since_ns for file in files):
            raise Unavailable(f"the installation in {self._root} has changed since the start: restart the server")
