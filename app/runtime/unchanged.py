"""Lets a periodic check skip a file that has not changed, so that an idle disk stays asleep.

The kernel may evict a page between two checks, however frequent they are, and the next read then wakes the disk.
"""

import os
from collections.abc import Callable
from pathlib import Path
from typing import Final, Generic, NamedTuple, TypeVar

T = TypeVar("T")
_TIMESTAMP_SECONDS: Final = 2.0  # two changes within this time can have the same timestamp


class _Stamp(NamedTuple):
    """The attributes that change with a file, or with the entries of a directory."""

    device: int
    inode: int
    size: int
    modified_ns: int
    changed_ns: int


class WhileUnchanged(Generic[T]):
    """The result of reading one file or directory. `clock`: monotonic seconds. Not thread-safe."""

    def __init__(self, clock: Callable[[], float]) -> None:
        self._clock = clock
        self._stamp: _Stamp | None = None
        self._stamped_s = 0.0  # when that was first seen
        self._result: list[T] = []  # if it was read late enough that any later change alters the stamp

    def get(self, path: Path, read: Callable[[], T]) -> T:
        """The result of `read()`, which is reused while `path` is unchanged. Raises OSError, and as `read`."""
        stamp = _stamp_of(path)
        if stamp is None or stamp != self._stamp:
            self._stamp = stamp
            self._stamped_s = self._clock()
            self._result = []
        elif not self._result and self._clock() - self._stamped_s > _TIMESTAMP_SECONDS:
            self._result = [read()]
        return self._result[0] if self._result else read()


def _stamp_of(path: Path) -> _Stamp | None:
    """The file is opened, because `stat` succeeds even on a file system that has shut down."""
    try:
        fd = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
    except FileNotFoundError:
        return None
    try:
        found = os.fstat(fd)
    finally:
        os.close(fd)
    return _Stamp(found.st_dev, found.st_ino, found.st_size, found.st_mtime_ns, found.st_ctime_ns)
