"""Sets the data of a database member aside, and keeps such copies from filling its disks."""

import errno
import shutil
import time
from collections.abc import Callable

from app.adapters.galera import set_aside
from app.adapters.galera.directory import MemberDirectory
from app.core.limits import MIB
from app.runtime.durable_files import sync_directory


class SetAsideCopies:
    """Methods raise OSError. `log(level, event, reason)` writes a record."""

    def __init__(self, directory: MemberDirectory, log: Callable[[str, str, str], None]) -> None:
        self._directory = directory
        self._folder = directory.root / set_aside.FOLDER
        self._log = log

    def add(self, reason: str, *, is_spare: bool) -> None:
        """Empty the data directory. See set_aside.py for `is_spare`."""
        directory = self._directory
        if is_spare and not directory.has_marker() and set_aside.spares(directory.root):
            directory.discard()  # a part of a copy must not replace a complete one
            return
        if is_spare:
            self._delete_spares("a newer copy replaces it")
        size = (
            0 if set_aside.can_rename(directory.data, directory.root) else set_aside.size_of(directory.data.rglob("*"))
        )
        if size and not set_aside.space_after(directory.root, size).is_ample:
            if is_spare:
                directory.discard()
                self._log("warning", "database discarded", f"{reason}; {self._folder} has no room for the files")
                return
            self._delete_spares("another copy needs the space")
            if not set_aside.space_after(directory.root, size).is_ample:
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
        is_one_disk = self._directory.root.stat().st_dev == data.stat().st_dev
        if size <= 0 or not is_one_disk or set_aside.space_after(data, size).is_ample:
            return
        self._delete_spares("the copy of the database needs the space")
        if any(self._folder.glob("*")) and set_aside.space_after(data, size).is_full:
            step = f"move or delete the former data in {self._folder}, or enlarge the disk"
            raise OSError(errno.ENOSPC, f"the disk has no room for a copy of {database_bytes // MIB} MiB; {step}")

    def release_space(self) -> None:
        """Long before the disk is full."""
        if not set_aside.space_after(self._directory.root, 0).is_ample:
            self._delete_spares("its disk is nearly full")

    def keep_spares(self) -> None:
        """Once an operator has given up writes, a spare copy may be the last that has them."""
        for path in set_aside.spares(self._directory.root):
            path.rename(str(path).removesuffix(set_aside.SPARE_SUFFIX))
            sync_directory(self._folder)

    def _delete_spares(self, reason: str) -> None:
        for path in set_aside.spares(self._directory.root):
            shutil.rmtree(path)
            self._log("info", "database spare copy deleted", f"{path}: {reason}")
