"""The fixture `durable`, which fails an operation that returns with a change that a power failure could undo.

    with durable("witness.write_evidence"):
        write_evidence(tmp_path, evidence)

Everything below `tmp_path` counts as durable when the block begins. Each sync then records what it makes durable by
POSIX, and no more: the content of one file, or the entries of one directory. At the end, that record must equal the
files. So it does not matter how they were written, truncated, created, renamed, linked or deleted, or by which thread
or library. The syncs of other processes are not seen, and neither are modes and owners.
"""

import ctypes
import errno
import fcntl
import os
import re
import stat
import sys
import threading
import traceback
from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from dataclasses import dataclass, field
from fnmatch import translate
from functools import cache
from itertools import chain, product
from pathlib import Path
from typing import Any, Final, NamedTuple
from unittest.mock import patch

import pytest

from app.runtime import durable_files
from tests.support.storage.libc_calls import callback, intercepted

VOLATILE: Final = (
    *("lock", "*.lock", "*-lock", "lock.mdb", "upkeep", "*.commit", "*.checkpoint", "*.migrate"),  # only locked
    *("*-shm", "*.namespace"),  # shared memory
    "run",  # emptied by each start
)
"""The files that never need a sync."""

SERVER_FILES: Final = {
    "volatile": ["index/confirmed", "*.spare", "*.replaced", "*.link", "crashes.log"],
    "leftovers": ["pending/*", "index/runs", ".zapfs-probe-*", "*-wal", "spare.log", "root.sealed"],
}
"""The options of `durable` for the start of a server. These files are hints, spares or temporary. SQLite's log is
deleted only when the database file has all of it."""

_PAGE: Final = 4096
_READ_BYTES: Final = 64 * _PAGE
_ZEROS: Final = bytes(_READ_BYTES)
_RWF_SYNCING: Final = 2 | 4  # RWF_DSYNC and RWF_SYNC
_REMOVAL: Final = "deletion"

Inode = tuple[int, int]


@dataclass
class _Content:
    """Of a file. `pages`: those that are not all zeros, by offset."""

    size: int = 0
    pages: dict[int, bytes] = field(default_factory=dict)

    def __bytes__(self) -> bytes:
        return b"".join(self.pages.get(at, _ZEROS[:_PAGE]) for at in range(0, self.size, _PAGE))[: self.size]


class _Unsynced(NamedTuple):
    path: str
    change: str

    def __str__(self) -> str:
        return f"the {self.change} of {self.path}"


def function_name(file: str, qualified_name: str) -> str:
    """How a test names a function of the source: `Class.method`, or `module.function`."""
    name = qualified_name.partition(".<locals>")[0]
    return name if "." in name else f"{Path(file).stem}.{name}"


def _matches(path: str, patterns: Iterable[str]) -> bool:
    """Whether a pattern matches the last parts of the path, or, unless it ends with `$`, of one of its parents."""
    return bool(_expression(*patterns).match(f"/{path}/"))


@cache
def _expression(*patterns: str) -> re.Pattern[str]:
    globs = (f"*/{pattern[:-1]}/" if pattern.endswith("$") else f"*/{pattern}/*" for pattern in patterns)
    return re.compile("|".join(map(translate, globs)) or "$")


class _Files:
    """Reads files as they are now. Each stays open until the test ends: its inode number must not be used again, and
    closing it would release the POSIX locks of SQLite and LMDB."""

    def __init__(self) -> None:
        self._open: dict[Inode, int] = {}

    def close(self) -> None:
        for fd in self._open.values():
            os.close(fd)

    def inode(self, path: str | Path, dir_fd: int | None = None, *, follow: bool = False) -> Inode:
        status = os.stat(path, dir_fd=dir_fd, follow_symlinks=follow)
        if (inode := (status.st_dev, status.st_ino)) in self._open:
            return inode
        handle = os.open(path, os.O_PATH | (0 if follow else os.O_NOFOLLOW), dir_fd=dir_fd)
        try:
            status = os.fstat(handle)
            if (inode := (status.st_dev, status.st_ino)) not in self._open:
                is_readable = stat.S_ISREG(status.st_mode) or stat.S_ISDIR(status.st_mode)
                self._open[inode] = os.open(f"/proc/self/fd/{handle}", os.O_RDONLY) if is_readable else os.dup(handle)
            return inode
        finally:
            os.close(handle)

    def is_directory(self, inode: Inode) -> bool:
        return stat.S_ISDIR(os.fstat(self._open[inode]).st_mode)

    def entries(self, inode: Inode) -> dict[str, Inode]:
        found = {}
        for name in os.listdir(self._open[inode]):
            with suppress(FileNotFoundError):  # another thread has deleted it
                found[name] = self.inode(name, self._open[inode])
        return found

    def content(self, inode: Inode) -> _Content:
        status = os.fstat(fd := self._open[inode])
        content, offset = _Content(status.st_size if stat.S_ISREG(status.st_mode) else 0), 0
        while offset < content.size and (offset := _next_data(fd, offset)) >= 0:
            block = os.pread(fd, _READ_BYTES, offset)
            for at in range(0, len(block) if block != _ZEROS else 0, _PAGE):
                if not _ZEROS.startswith(page := block[at : at + _PAGE]):
                    content.pages[offset + at] = page.ljust(_PAGE, b"\0")
            offset += _READ_BYTES
        return content


def _next_data(fd: int, offset: int) -> int:
    """The page at which the next data begins; -1 if only a hole follows."""
    try:
        os.posix_fadvise(fd, 0, 0, os.POSIX_FADV_RANDOM)  # readahead would turn allocated space into data
        return os.lseek(fd, offset, os.SEEK_DATA) // _PAGE * _PAGE
    except OSError as error:
        if error.errno != errno.ENXIO:
            raise
        return -1


class _Disk:
    """What a power failure is certain to leave of the files below `root`."""

    def __init__(self, root: Path, files: _Files, volatile: Collection[str], apart: Collection[tuple[str, str]]):
        self.root = root
        self.lock = threading.RLock()
        self.problems: list[str] = []
        self.syncing_functions: set[str] = set()
        self._files = files
        self._volatile = volatile
        self._apart = apart
        self._top = files.inode(root)
        self._entries: dict[Inode, dict[str, Inode]] = {}
        self._contents: defaultdict[Inode, list[_Content]] = defaultdict(list)  # after each sync
        self._store_tree(self._top, "")

    def path_of(self, fd: int) -> str | None:
        """Relative to the root; None for a file elsewhere."""
        with suppress(FileNotFoundError, ValueError):
            return str(Path(os.readlink(f"/proc/self/fd/{fd}")).relative_to(self.root))
        return None

    def sync(self, fd: int) -> None:
        self._before_sync()
        self._store(self._files.inode(f"/proc/self/fd/{fd}", follow=True))

    def sync_range(self, fd: int, offset: int, length: int) -> None:
        self._before_sync()
        inode = self._files.inode(f"/proc/self/fd/{fd}", follow=True)
        old, span = self._content(inode), range(offset // _PAGE * _PAGE, offset + length)
        pages = {at: page for at, page in old.pages.items() if at not in span}
        pages |= {at: page for at, page in self._files.content(inode).pages.items() if at in span}
        self._contents[inode].append(_Content(max(old.size, span.stop), pages))

    def sync_all(self) -> None:
        self._before_sync()
        self._store_tree(self._top, "")

    def check_naming(self, source: Any, source_fd: int | None, target: Any, target_fd: int | None) -> None:
        """A new name may become durable at once, so what it names must be durable already."""
        old, new = self._relative(source, source_fd), self._relative(target, target_fd)
        if old is None or new is None or _matches(new, self._volatile):
            return
        with suppress(FileNotFoundError):  # the call itself fails
            for each in self._unsynced_in(self._files.inode(source, source_fd), new, ("*",)):
                if each.change != _REMOVAL and not _matches(each.path, self._volatile):
                    self.problems.append(f"{old} was named {new} before {each} was synced")

    def unsynced(self, wanted: Collection[str] = ("*",)) -> list[_Unsynced]:
        return list(self._unsynced_in(self._top, "", wanted))

    def versions(self, path: Path) -> list[bytes]:
        """The durable content of a file at the beginning, if it existed, and after each sync."""
        return list(map(bytes, self._contents[self._files.inode(path)]))

    def _content(self, inode: Inode) -> _Content:
        return self._contents[inode][-1] if self._contents[inode] else _Content()

    def _before_sync(self) -> None:
        for frame, _ in traceback.walk_stack(sys._getframe()):
            self.syncing_functions.add(function_name(frame.f_code.co_filename, frame.f_code.co_qualname))
        unsynced = self.unsynced(list(chain(*self._apart))) if self._apart else []
        for (first, second), one, other in product(self._apart, unsynced, unsynced):
            if one != other and _matches(one.path, [first]) and _matches(other.path, [second]):
                self.problems.append(f"{one} and {other} were unsynced at the same time")

    def _relative(self, name: Any, dir_fd: int | None) -> str | None:
        path = Path("." if dir_fd is None else f"/proc/self/fd/{dir_fd}", os.fsdecode(name))
        path = path.parent.resolve() / path.name
        return str(path.relative_to(self.root)) if path.is_relative_to(self.root) else None

    def _store(self, inode: Inode) -> None:
        if self._files.is_directory(inode):
            self._entries[inode] = self._files.entries(inode)
        else:
            self._contents[inode].append(self._files.content(inode))

    def _store_tree(self, inode: Inode, path: str) -> None:
        if not _matches(path, VOLATILE):
            self._store(inode)
            for name, child in self._entries.get(inode, {}).items():
                self._store_tree(child, os.path.join(path, name))

    def _unsynced_in(self, inode: Inode, path: str, wanted: Collection[str]) -> Iterator[_Unsynced]:
        if not self._files.is_directory(inode):
            if _matches(path, wanted) and self._files.content(inode) != self._content(inode):
                yield _Unsynced(path, "content")
            return
        present, stored = self._files.entries(inode), self._entries.get(inode, {})
        for name in sorted({*present, *stored}):
            if _matches(child := f"{path}/{name}".lstrip("/"), VOLATILE):
                continue
            if present.get(name) != stored.get(name) and _matches(child, wanted):
                yield _Unsynced(child, "directory entry" if name in present else _REMOVAL)
            if name in present:
                yield from self._unsynced_in(present[name], child, wanted)


_watched: list[_Disk] = []
"""The disk of the running block."""


def _record(fd: int, change: Callable[[_Disk], None]) -> bool:
    """False if the file is not below the root. ctypes would only print an exception, so it becomes a problem."""
    for disk in _watched[:]:
        if disk.path_of(fd) is not None:
            with disk.lock:
                try:
                    change(disk)
                except Exception:  # noqa: BLE001 -- reported at the end of the block
                    disk.problems.append(traceback.format_exc())
            return True
    return False


def _on_sync(real: Callable[..., int], fd: int) -> int:
    """The real call is left out, because it may take seconds beside other tests."""
    return 0 if _record(fd, lambda disk: disk.sync(fd)) else real(fd)


def _on_syncfs(real: Callable[..., int], fd: int) -> int:
    return 0 if _record(fd, _Disk.sync_all) else real(fd)


def _on_write(real: Callable[..., int], fd: int, data: int, count: int, offset: int, *flags: int) -> int:
    """With O_DSYNC or RWF_DSYNC, a write syncs its own pages."""
    written = real(fd, data, count, offset, *flags)
    if written > 0 and (sum(flags) & _RWF_SYNCING or fcntl.fcntl(fd, fcntl.F_GETFL) & os.O_DSYNC):
        _record(fd, lambda disk: disk.sync_range(fd, offset, written))
    return written


_INT, _SIZE, _POINTER = ctypes.c_int, ctypes.c_ssize_t, ctypes.c_void_p
_SYNCFS: Final = callback("syncfs", _INT, (_INT,), _on_syncfs)
_CALLBACKS: Final = {
    name: callback(name, result, arguments, handler)
    for names, result, arguments, handler in (
        (("fsync", "fdatasync"), _INT, (_INT,), _on_sync),
        (("pwrite", "pwrite64"), _SIZE, (_INT, _POINTER, _SIZE, _SIZE), _on_write),
        (("pwritev2", "pwritev64v2"), _SIZE, (_INT, _POINTER, _INT, _SIZE, _INT), _on_write),
    )
    for name in names
}


@contextmanager
def _watching(disk: _Disk) -> Iterator[None]:
    def checking(real: Callable[..., None]) -> Callable[..., None]:
        def call(source: Any, target: Any, **options: Any) -> None:
            with disk.lock:
                disk.check_naming(source, options.get("src_dir_fd"), target, options.get("dst_dir_fd"))
            real(source, target, **options)

        return call

    with ExitStack() as stack:
        _watched.append(disk)
        stack.callback(_watched.remove, disk)
        stack.enter_context(intercepted(_CALLBACKS))
        stack.enter_context(patch.object(durable_files._libc, "syncfs", _SYNCFS))  # ctypes has its own address of it
        for name in ("rename", "replace", "link"):
            stack.enter_context(patch.object(os, name, checking(getattr(os, name))))
        yield


@pytest.fixture
def durable(tmp_path: Path) -> Iterator[Callable[..., Any]]:
    """A context manager for one operation below `tmp_path`."""

    @contextmanager
    def operation(
        *functions: str,
        volatile: Collection[str] = (),
        leftovers: Collection[str] = (),
        apart: Collection[tuple[str, str]] = (),
    ) -> Iterator[_Disk]:
        """Fails if the block ends with an unsynced change, or renames or links something that is not synced.

        `functions`: those of the source that must sync in the block; see `function_name`. The options have patterns for
        the last parts of a path, which also apply to everything below it unless they end with `$`. `volatile`: needs no
        sync. `leftovers`: its deletion needs no sync. `apart`: pairs, even of volatile files, that must never be
        unsynced at the same time, because a power failure could keep the later change and lose the earlier one.
        """
        disk = _Disk(tmp_path.resolve(), files, (*VOLATILE, *volatile), apart)
        with _watching(disk):
            yield disk
        with disk.lock:
            left = [one for one in disk.unsynced() if not _matches(one.path, volatile)]
        left = [one for one in left if one.change != _REMOVAL or not _matches(one.path, leftovers)]
        problems = [*disk.problems, *(f"{one} was not synced" for one in left)]
        problems += [f"{name} made no sync" for name in functions if name not in disk.syncing_functions]
        if problems:
            pytest.fail("\n".join(dict.fromkeys(problems)))

    with closing(_Files()) as files:
        yield operation
