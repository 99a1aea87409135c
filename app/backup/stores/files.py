"""The files of a backup destination, and their form in a directory. bucket_files.py has that in a bucket.

The child process of file_process.py loads this module for each backup, so its imports count toward a server's memory.
"""

import errno
import os
import shutil
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any, Final, Protocol

from app.core.errors import Conflict, Corrupt, DestinationOutage, DestinationRefusal, Full, Missing, Unavailable
from app.core.limits import MIB
from app.runtime.durable_files import delete_durably, make_directory, sync_directory, write_durably
from app.runtime.minio_drives import why_in_bucket
from app.runtime.new_directories import is_litter
from app.runtime.physical_disks import backing_of
from app.runtime.presence import exists, is_dir

_PARTIAL: Final = ".partial"
_NETWORK_ERRORS: Final = frozenset(
    {errno.ETIMEDOUT, errno.ESTALE, errno.ENOTCONN, errno.ECONNRESET, errno.ECONNREFUSED, errno.ECONNABORTED}
    | {errno.EHOSTDOWN, errno.EHOSTUNREACH, errno.ENETDOWN, errno.ENETUNREACH}
)


class BackupFiles(Protocol):
    """Files by relative path. Methods raise Unavailable and Full, with the name of the destination."""

    name: str

    def read(self, path: str, start: int = 0, length: int = 0) -> bytes:
        """A range of a file, all of it for `length` 0. Raises Missing, and Corrupt for bytes that cannot be read."""

    def write(self, path: str, data: bytes) -> bool:
        """Create or replace a file atomically and durably. Returns whether the destination retains old versions."""

    def remove(self, path: str) -> bool:
        """Delete a file if it exists. Returns whether the destination retains its data, as a versioned bucket does."""

    def scan(self, folder: str) -> Iterator[tuple[str, int]]:
        """Path and size of the files below a folder; "" for all."""

    def remove_partial_files(self) -> None:
        """Delete what interrupted writes left. The caller holds the destination's lock."""


@contextmanager
def translating_os_errors(where: object) -> Iterator[None]:
    """Raises Full or Unavailable for an OSError."""
    try:
        yield
    except OSError as error:
        if error.errno in (errno.ENOSPC, errno.EDQUOT):
            raise Full(f"{where} is full") from error
        hint = "; under systemd, add it to ReadWritePaths of the unit" if error.errno == errno.EROFS else ""
        kind = DestinationOutage if error.errno in _NETWORK_ERRORS else Unavailable
        raise kind(f"{where}: {error.strerror or error}{hint}") from error


def private_opener(path: str, flags: int) -> int:
    """For `open`: new files get mode 600."""
    return os.open(path, flags, 0o600)


def prepare_directory(path: Path, own: Iterable[Path], mount_points: Iterable[Path], *, create: bool) -> bool:
    """Check a directory that backups are written to. `own`: the server's data directory and devices. `create`: make the
    directory, but not its parents. Returns whether it exists. Blocks. Raises StoreError."""
    with translating_os_errors(path):
        for directory in own:
            if path.resolve().is_relative_to(directory.resolve()):
                raise Conflict(
                    f"{path} is inside {directory.resolve()}, which is part of the data to back up; use another disk"
                )
        for point in mount_points:
            if path.resolve().is_relative_to(point) and not point.is_mount():
                raise Unavailable(f"the disk of {path} is not mounted: mount {point} first")
        if not os.path.lexists(path):
            if not create:
                return False
            if not is_dir(path.parent):
                raise Unavailable(f"{path.parent} does not exist: mount its disk, or create the directory")
            refuse_minio_bucket(path)
            make_directory(path, 0o700)
        elif create and (problem := why_in_bucket(path)) and all(map(is_litter, os.listdir(path))):
            raise Conflict(problem)
    return True


def refuse_minio_bucket(path: Path) -> None:
    """Raises Conflict for a new directory that MinIO could erase. Blocks."""
    if not os.path.lexists(path) and (problem := why_in_bucket(path)):
        raise Conflict(problem)


def on_same_disk(path: Path, own: Iterable[Path]) -> str:
    """The first of the directories `own` that would be lost with the disk of `path`; "" for none. Blocks."""
    for directory in own:
        with suppress(OSError):  # the disk monitor reports an own disk that fails, and the backup its destination
            if exists(directory) and backing_of(directory).disks & backing_of(path).disks:
                return str(directory.absolute())
    return ""


def remove_if_permitted(files: BackupFiles, path: str) -> bool:
    """Returns False if the destination's key may not delete. Raises StoreError."""
    try:
        files.remove(path)
    except DestinationRefusal as refusal:
        if not refusal.is_denied:
            raise
        return False
    return True


class DirectoryFiles:
    """BackupFiles in an existing directory. Large files leave `reserve_bytes` free: a disk may hold other data too."""

    def __init__(self, root: Path, run: Callable[..., Any], reserve_bytes: int = 0) -> None:
        self.name = str(root)
        self._root = root
        self._run = run
        self._reserve_bytes = reserve_bytes
        with translating_os_errors(root):
            self._identity: os.stat_result = run(root.stat)

    def read(self, path: str, start: int = 0, length: int = 0) -> bytes:
        """See BackupFiles."""
        with translating_os_errors(self._root / path):
            data: bytes = self._run(self._read, self._root / path, start, length)
            return data

    def write(self, path: str, data: bytes) -> bool:
        """See BackupFiles."""
        with translating_os_errors(self._root):
            self._run(self._write, self._root / path, data)
        return False

    def remove(self, path: str) -> bool:
        """See BackupFiles."""
        with translating_os_errors(self._root):
            self._run(self._remove, self._root / path)
        return False

    def scan(self, folder: str) -> Iterator[tuple[str, int]]:
        """See BackupFiles."""
        return ((path, size) for path, size in self._walk(folder) if not path.endswith(_PARTIAL))

    def remove_partial_files(self) -> None:
        """See BackupFiles."""
        for path, _ in self._walk(""):
            if path.endswith(_PARTIAL):
                self.remove(path)

    def scan_names(self, prefix: str) -> list[tuple[str, int]]:
        """Name and size of the files at the top whose names begin with `prefix`, including half-written ones."""
        with translating_os_errors(self._root):
            entries = self._run(self._entries, self._root)
        return [(name, size) for name, size in entries if size is not None and name.startswith(prefix)]

    def _walk(self, folder: str) -> Iterator[tuple[str, int]]:
        with translating_os_errors(self._root / folder):
            entries = self._run(self._entries, self._root / folder)
        for name, size in entries:
            path = f"{folder}/{name}".lstrip("/")
            if is_litter(name):
                continue
            if size is not None:
                yield path, size
            else:
                yield from self._walk(path)

    def _entries(self, directory: Path) -> list[tuple[str, int | None]]:
        """Names and sizes; None for a directory."""
        self._require_mounted()
        found: list[tuple[str, int | None]] = []
        with suppress(FileNotFoundError), os.scandir(directory) as entries:
            for entry in entries:
                with suppress(FileNotFoundError):
                    found.append((entry.name, None if entry.is_dir(follow_symlinks=False) else entry.stat().st_size))
        return sorted(found)

    def _read(self, path: Path, start: int, length: int) -> bytes:
        try:
            with path.open("rb") as file:
                file.seek(start)
                return file.read(length or -1)
        except FileNotFoundError:
            self._require_mounted()
            raise Missing(f"{path} does not exist") from None
        except OSError as error:
            if error.errno == errno.EIO:
                raise Corrupt(f"{path}: {error.strerror}") from error
            raise

    def _write(self, path: Path, data: bytes) -> None:
        self._require_mounted()
        if len(data) > MIB and shutil.disk_usage(self._root).free - len(data) < self._reserve_bytes:
            raise Full(f"{self._root} is full: less than disk_reserve_bytes would remain free")
        for directory in reversed(path.relative_to(self._root).parents[:-1]):
            with suppress(FileExistsError):
                (self._root / directory).mkdir(mode=0o700)
                sync_directory((self._root / directory).parent)
        write_durably(path, data, suffix=_PARTIAL)

    def _remove(self, path: Path) -> None:
        self._require_mounted()
        with suppress(FileNotFoundError):
            delete_durably(path)

    def _require_mounted(self) -> None:
        if not os.path.samestat(self._root.stat(), self._identity):
            raise Unavailable(f"{self._root} was unmounted or replaced while it was in use")
