"""Verifies a database and its standbys, and compares them page by page, also while they are in use. Changes nothing.

The process that does this must have no SQLite connection to the database, see seeding.py. Each function returns the
problem as the rest of a sentence about its subject, or "".

Manual: docs/internals/standbys.md.
"""

import os
import struct
from collections.abc import Callable, Collection
from contextlib import ExitStack, closing, suppress
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple

from app.adapters.standby.link import commits_stopped, read_link
from app.adapters.standby.log_files import CURRENT, DATABASE, DATABASE_FOLDER, LogFiles, verify_log
from app.adapters.standby.page_scrub import STEP_PAGES, PageScrub, steps
from app.adapters.standby.wal_frames import PAGE_BYTES, frame_heads, log_salts, page_offset
from app.core.errors import Corrupt

_TRUNK: Final = struct.Struct(f">{PAGE_BYTES // 4}I")  # of the list of free pages: next trunk, count, free pages
_FIRST_TRUNK: Final = slice(32, 36)
_UNUSED_PAGE: Final = (1 << 30) // PAGE_BYTES + 1  # SQLite locks bytes there and stores nothing


def verify_database(database: Path) -> str:
    """Verify all pages of a database against their checksums. Raises OSError, Corrupt."""
    with closing(PageScrub(database, partial(commits_stopped, database))) as scrub:
        return _verify_pages(scrub, set())


def verify_standby(target: Path) -> str:
    """Verify all pages of the standby in a directory, except those that a finished log replaces. The caller has the
    lock of its logs. Raises OSError, Corrupt."""
    directory = target / DATABASE_FOLDER
    with ExitStack() as files:
        finished = files.enter_context(closing(LogFiles(directory))).finished()
        replaced = {page for log in finished for page, _ in _open_log(files, directory / log.name, log.frames).heads}
        return _verify_pages(files.enter_context(closing(PageScrub(directory / DATABASE))), replaced)


def _verify_pages(scrub: PageScrub, ignored: set[int]) -> str:
    damaged = 0
    for step in steps(scrub.pages()):
        damaged += len(set(scrub.damaged(step)) - ignored)
    return describe_damage(damaged)


def describe_damage(pages: int) -> str:
    """The problem of a database with this many damaged pages."""
    return f"is damaged ({pages} of its pages failed the checksum test)" if pages else ""


def verify_logs(database: Path, target: Path, on_log: Callable[[Collection[int]], object] | None = None) -> str:
    """Verify the logs of a standby against their digests. `on_log` gets the pages of each. The caller has their lock.
    Raises OSError."""
    directory = target / DATABASE_FOLDER
    try:
        with ExitStack() as files:
            with commits_stopped(database):  # a commit may rename the current log
                finished = files.enter_context(closing(LogFiles(directory))).finished()
                logs = [(log.name, log.frames, log.digest) for log in finished]
                standby = next((one for one in read_link(database).standbys if one.target == str(target)), None)
                if standby and standby.frames and all(log.number != standby.log for log in finished):
                    logs.append((CURRENT, standby.frames, standby.digest))
                current = {name: _open(files, directory / name) for name, _, _ in logs if name == CURRENT}
            for name, frames, digest in logs:
                with ExitStack() as one:
                    fd = current[name] if name in current else _open(one, directory / name)
                    verify_log(fd, frames, digest, name)
                    if on_log is not None:
                        on_log([page for page, _ in frame_heads(fd)[:frames]])
    except Corrupt as error:
        return f"is damaged ({error})"
    return ""


class _Log(NamedTuple):
    """An open log, with the page and the database size of each of its frames."""

    fd: int
    heads: list[tuple[int, int]]


def compare_standby(database: Path, target: Path) -> str:
    """Compare a standby with the database. No log may be applied to it meanwhile. Raises OSError.

    First the files are compared while changes continue, then what differed, and all that is in logs, while commits
    wait. After a crash either side may have one more commit, which was not acknowledged.
    """
    directory = target / DATABASE_FOLDER
    suspects = _different_pages(database, directory / DATABASE)
    with ExitStack() as files, commits_stopped(database):
        logs = files.enter_context(closing(LogFiles(directory)))
        theirs = [_open_log(files, directory / log.name, log.frames) for log in logs.finished()]
        theirs += [_open_log(files, directory / name) for name in (f"{DATABASE}-wal", CURRENT)]
        theirs = [log for log in theirs if log.heads]
        own = _open_log(files, Path(f"{database}-wal"))
        same = theirs[-1] if theirs and own.heads and log_salts(theirs[-1].fd) == log_salts(own.fd) else None
        common = min(len(own.heads), len(same.heads)) if same else 0
        if _commits(own.heads[common:]) > 1:
            return "lacks commits of the database"
        if same and _commits(same.heads[common:]) > 1:
            return "has commits that the log of the database has lost"
        if same:
            theirs[-1] = _Log(same.fd, same.heads[:common])
        one = _Pages(_open(files, database), [_Log(own.fd, own.heads[:common])])
        other = _Pages(_open(files, directory / DATABASE), theirs)
        ignored = {*one.free_pages(), _UNUSED_PAGE, *(page for page, _ in own.heads[common:])}
        count = min(one.count, own.heads[-1][1]) if own.heads else one.count  # the last commit may shrink the file
        checked = {page for page in suspects | one.newest.keys() | other.newest.keys() if page <= count}
        different = sum(one.read(page) != other.read(page) for page in checked - ignored)
    return f"differs from the database in {different} of its pages" if different else ""


def _commits(heads: list[tuple[int, int]]) -> int:
    return sum(bool(size) for _, size in heads)


def _open(files: ExitStack, path: Path) -> int:
    return files.enter_context(path.open("rb", buffering=0)).fileno()


def _open_log(files: ExitStack, path: Path, frames: int | None = None) -> _Log:
    with suppress(FileNotFoundError):
        fd = _open(files, path)
        return _Log(fd, frame_heads(fd)[:frames])
    return _Log(-1, [])


def _different_pages(database: Path, standby: Path) -> set[int]:
    """The pages that differ in the two files, or are in the first one only."""
    found: set[int] = set()
    size = STEP_PAGES * PAGE_BYTES
    with database.open("rb") as own, standby.open("rb") as other:
        page = 1
        while one := own.read(size):
            two = other.read(size)
            if one != two:
                found |= {
                    page + begin // PAGE_BYTES
                    for begin in range(0, len(one), PAGE_BYTES)
                    if one[begin : begin + PAGE_BYTES] != two[begin : begin + PAGE_BYTES]
                }
            page += STEP_PAGES
    return found


class _Pages:
    """The newest version of each page of a database: in the last log that has it, or in the file."""

    def __init__(self, database: int, logs: list[_Log]) -> None:
        self._database = database
        self.newest: dict[int, tuple[int, int]] = {}
        self.count = os.fstat(database).st_size // PAGE_BYTES
        for log in logs:
            for frame, (page, size) in enumerate(log.heads, 1):
                self.newest[page] = log.fd, page_offset(frame)
                self.count = size or self.count

    def read(self, page: int) -> bytes:
        """A page; zeros behind the end of the file."""
        file, begin = self.newest.get(page, (self._database, (page - 1) * PAGE_BYTES))
        return os.pread(file, PAGE_BYTES, begin).ljust(PAGE_BYTES, b"\0")

    def free_pages(self) -> set[int]:
        """Pages without data, https://www.sqlite.org/fileformat2.html#the_freelist."""
        found: set[int] = set()
        trunk = int.from_bytes(self.read(1)[_FIRST_TRUNK], "big")
        while trunk and trunk not in found:
            following, count, *pages = _TRUNK.unpack(self.read(trunk))
            found |= {trunk, *pages[:count]}
            trunk = following
        return found
