"""Sets the data of a database member aside, and keeps such copies from filling its disks."""

import errno
import time
from collections.abc import Callable

from app.adapters.galera import set_aside
from app.adapters.galera.directory import MemberDirectory
from app.core.limits import MIB


class SetAsideCopies:
    """Methods raise OSError. `log(level, event, reason)` writes a record."""

    def __init__(self, directory: MemberDirectory, log: Callable[[str, str, str], None]) -> None:
        self._directory = directory
        self._folder = directory.root / set_aside.FOLDER
        self._log = log

    def add(self, reason: str, *, is_spare: bool) -> None:
        """Empty the data directory. See set_aside.py for `is_spare`."""
        directory = self._directory
        if is_spare:
            self._delete_spares("a newer copy replaces it")
        size = 0 if self._is_one_disk() else set_aside.size_of(directory.data.rglob("*"))
        if size and not set_aside.has_room(directory.root, size):
            if is_spare:
                directory.discard()
                self._log("warning", "database discarded", f"{reason}; {self._folder} has no room for the files")
                return
            self._delete_spares("another copy needs the space")
            if not set_aside.has_room(directory.root, size):
                step = f"make room there, or move the files out of {directory.data}"
                raise OSError(errno.ENOSPC, f"{self._folder} has no room for {size // MIB} MiB of former data; {step}")
        suffix = set_aside.SPARE_SUFFIX if is_spare else ""
        target = directory.set_aside(time.strftime("%Y%m%dT%H%M%SZ", time.gmtime()) + suffix)
        end = "kept until the space is needed" if is_spare else "delete them when not needed"
        self._log("warning", "database set aside", f"{reason}; the files are in {target}, {end}")

    def make_room(self, database_bytes: int) -> None:
        """For a full copy of that size, which replaces the present tables."""
        data = self._directory.data
        size = database_bytes - self._directory.table_bytes()
        if size <= 0 or not self._is_one_disk() or set_aside.has_room(data, size):
            return
        self._delete_spares("the copy of the database needs the space")
        if any(self._folder.glob("*")) and not set_aside.has_room(data, size):
            step = f"move or delete the former data in {self._folder}, or enlarge the disk"
            raise OSError(errno.ENOSPC, f"the disk has no room for a copy of {database_bytes // MIB} MiB; {step}")

    def release_space(self) -> None:
        """Long before the disk is full."""
        if not set_aside.has_room(self._directory.root, 0):
            self._delete_spares("its disk is nearly full")

    def _is_one_disk(self) -> bool:
        return self._directory.root.stat().st_dev == self._directory.data.stat().st_dev

    def _delete_spares(self, reason: str) -> None:
        for path in set_aside.delete_spares(self._directory.root):
            self._log("info", "database spare copy deleted", f"{path}: {reason}")
