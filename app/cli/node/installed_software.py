"""Finds out whether ZapFS, MariaDB or a library was replaced while the node runs, so that it needs a restart."""

import os
import re
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
from typing import Final

from app.adapters.galera import programs
from app.core.placement.machine_check import MachineCheck
from app.runtime import process

_MAPPED_CODE: Final = re.compile(r"^\S+ ..x. \S+ \S+ \S+ +(/(?:usr|lib|opt).*?)( \(deleted\))?$", re.MULTILINE)
_NAMES_MAX: Final = 3
_NAME_CHARS_MAX: Final = 40


class InstalledSoftware:
    """The software of this process and its descendants. `launcher`: the program that a restart executes."""

    def __init__(self, launcher: Path) -> None:
        self._launcher = launcher
        self._started_with = _signatures([launcher])
        paths = [*_mapped_code(os.getpid()), programs.find_program(programs.SERVER), programs.find_provider()]
        self._directories = sorted({Path(path).parent for path in paths if path})
        self._unchanged = _signatures(self._directories)

    def check(self) -> MachineCheck:
        """Raises OSError."""
        replaced = self._replaced_code()
        names = [name[:_NAME_CHARS_MAX] for name in replaced[:_NAMES_MAX]]
        if len(replaced) > _NAMES_MAX:
            names.append(f"{len(replaced) - _NAMES_MAX} more")
        if _signatures([self._launcher]) != self._started_with:
            names.insert(0, "ZapFS")
        return MachineCheck(programs.installed_version(), ", ".join(names))

    def _replaced_code(self) -> list[str]:
        """Reading the maps of a process can wait for its disk, so it happens only after a directory has changed."""
        current = _signatures(self._directories)
        if current == self._unchanged:
            return []
        mapped = (item for pid in (os.getpid(), *process.descendants()) for item in _mapped_code(pid).items())
        replaced = {Path(path).name for path, is_deleted in mapped if is_deleted}
        if not replaced:
            self._unchanged = current
        return sorted(replaced, key=lambda name: (name != programs.SERVER, name))


def _mapped_code(pid: int) -> dict[str, bool]:
    """The installed programs and libraries that a process runs, and whether each was deleted or replaced."""
    with suppress(FileNotFoundError, ProcessLookupError, PermissionError):  # it has ended, or is ending
        maps = Path(f"/proc/{pid}/maps").read_text(errors="replace")
        return {path: bool(deleted) for path, deleted in _MAPPED_CODE.findall(maps)}
    return {}


def _signatures(paths: Iterable[Path]) -> list[tuple[int, int] | None]:
    """The inode and modification time of each; None for a missing one."""
    found: list[tuple[int, int] | None] = []
    for path in paths:
        try:
            status = path.stat()
        except FileNotFoundError:
            found.append(None)
        else:
            found.append((status.st_ino, status.st_mtime_ns))
    return found
