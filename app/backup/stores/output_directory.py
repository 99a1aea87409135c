"""A directory that receives objects as files.

Object keys are untrusted. Each name is opened relative to its parent without following symbolic links, so nothing is
written outside the directory. A file appears only when it is complete, and never replaces anything.
"""

import errno
import os
import stat
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import BinaryIO, Final

from app.backup.stores.files import translating_os_errors
from app.runtime.durable_files import make_directory

_DIRECTORY: Final = os.O_RDONLY | os.O_DIRECTORY
_NEW_FILE: Final = os.O_WRONLY | os.O_CREAT | os.O_EXCL
_EXISTS: Final = "something else has this name already, and is not overwritten"
_IN_THE_WAY: Final = "a file or symbolic link is in the place of one of its directories"
_INVALID: Final = "the file system does not accept this name"
_PROBLEMS: Final = {  # of one object; any other error ends the restore
    errno.EEXIST: _EXISTS,
    errno.ENOTDIR: _IN_THE_WAY,
    errno.ELOOP: _IN_THE_WAY,
    errno.ENAMETOOLONG: "a part of the key is too long for a file name",
    errno.EINVAL: _INVALID,
    errno.EILSEQ: _INVALID,
    errno.EFBIG: "the object is too large for the file system",
    errno.EACCES: "permission denied",
}
_NO_HARD_LINKS: Final = (errno.EPERM, errno.EOPNOTSUPP, errno.ENOSYS)


class NotWritten(Exception):
    """One object cannot be written. The text is the reason."""


def names_of(key: bytes) -> list[bytes]:
    """The directories and the file name for a key. Raises NotWritten."""
    names = key.split(b"/")
    if b"\0" in key or any(name in (b"", b".", b"..") for name in names):
        raise NotWritten('the key is not a file name, because it has a NUL, or a part that is empty, "." or ".."')
    return names


class OutputDirectory:
    """Creates `root` if necessary. Only the owner can access new files and directories. `names`: from `names_of`.
    Methods raise NotWritten, and Full or Unavailable for a failure of the file system."""

    def __init__(self, root: Path, random: Callable[[int], bytes]) -> None:
        self._random = random
        self._root = root
        self._unsynced: tuple[Sequence[bytes], int] | None = None  # the directory of the last file
        with translating_os_errors(root):
            make_directory(root, 0o700, parents=True)
            self._descriptor = os.open(root, _DIRECTORY)

    def close(self) -> None:
        """Make the names of the files durable."""
        try:
            self._sync_names()
        finally:
            os.close(self._descriptor)

    def has_same(self, names: Sequence[bytes], matches: Callable[[BinaryIO], bool]) -> bool:
        """Whether the name exists. Raises NotWritten unless it is then a regular file that `matches`."""
        with self._translating_errors(), suppress(FileNotFoundError), self._entered(names[:-1], create=False) as parent:
            if not stat.S_ISREG(os.stat(names[-1], dir_fd=parent, follow_symlinks=False).st_mode):
                raise NotWritten(_EXISTS)
            with open(os.open(names[-1], os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK, dir_fd=parent), "rb") as file:
                if not matches(file):
                    raise NotWritten("a different file has this name already, and is not overwritten")
            return True
        return False

    def make_directory(self, names: Sequence[bytes]) -> None:
        """It may exist."""
        with self._translating_errors(), self._entered(names, create=True):
            pass

    @contextmanager
    def new_file(self, names: Sequence[bytes], modified_ms: int) -> Iterator[Callable[[memoryview], object]]:
        """A function that appends data. The file gets its name if the block succeeds."""
        partial = f".zapfs-partial-{self._random(8).hex()}".encode()
        with self._translating_errors(), self._entered(names[:-1], create=True) as parent:
            descriptor = os.open(partial, _NEW_FILE, 0o600, dir_fd=parent)
            try:
                with open(descriptor, "wb") as file:
                    yield file.write
                    file.flush()
                    os.utime(descriptor, ns=(modified_ms * 1_000_000, modified_ms * 1_000_000))
                    os.fsync(descriptor)
                _publish(parent, partial, names[-1])
            finally:
                with suppress(FileNotFoundError):
                    os.unlink(partial, dir_fd=parent)
            if self._unsynced is None or self._unsynced[0] != names[:-1]:
                self._sync_names()
                self._unsynced = names[:-1], os.dup(parent)

    def _sync_names(self) -> None:
        if self._unsynced is not None:
            descriptor = self._unsynced[1]
            self._unsynced = None
            try:
                with translating_os_errors(self._root):
                    os.fsync(descriptor)
            finally:
                os.close(descriptor)

    @contextmanager
    def _entered(self, names: Sequence[bytes], *, create: bool) -> Iterator[int]:
        current = os.dup(self._descriptor)
        try:
            for name in names:
                if create:
                    with suppress(FileExistsError):
                        os.mkdir(name, 0o700, dir_fd=current)
                        os.fsync(current)
                parent = current
                current = os.open(name, _DIRECTORY | os.O_NOFOLLOW, dir_fd=parent)
                os.close(parent)
            yield current
        finally:
            os.close(current)

    @contextmanager
    def _translating_errors(self) -> Iterator[None]:
        with translating_os_errors(self._root):
            try:
                yield
            except OSError as error:
                if error.errno in _PROBLEMS:
                    raise NotWritten(_PROBLEMS[error.errno]) from error
                raise


def _publish(directory: int, partial: bytes, name: bytes) -> None:
    """Raises FileExistsError. Without hard links, as on exFAT, an empty file reserves the name."""
    try:
        os.link(partial, name, src_dir_fd=directory, dst_dir_fd=directory, follow_symlinks=False)
    except OSError as error:
        if error.errno not in _NO_HARD_LINKS:
            raise
        os.close(os.open(name, _NEW_FILE, 0o600, dir_fd=directory))
        os.rename(partial, name, src_dir_fd=directory, dst_dir_fd=directory)
