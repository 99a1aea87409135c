"""The log files of a standby, and how they are applied to its database.

    zapfs.db, zapfs.db.sums     the database and its page checksums; older than the logs
    0000000007-1830-DIGEST.log  a finished log: its number, its frames and their digest (none in release 0.2.0)
    current.log                 repeats SQLite's write-ahead log from its first byte to the last commit
    spare.log                   an applied log, overwritten by the next one: syncing a file that grows takes longer

Manual: docs/internals/standbys.md.
"""

import fcntl
import os
import re
from collections.abc import Callable, Sequence
from contextlib import ExitStack, closing, suppress
from pathlib import Path
from typing import Final, NamedTuple

from app.adapters.standby.page_sums import PageSums, SumsHead
from app.adapters.standby.wal_frames import LOG_HEAD_BYTES, PAGE_BYTES, log_bytes, log_salts, page_offset, read_frames
from app.core.callbacks import do_nothing
from app.core.errors import Corrupt
from app.core.limits import WAL_BYTES_MAX
from app.runtime.abandonment import stop_if_abandoned
from app.runtime.durable_files import write_whole

DATABASE_FOLDER: Final = "metadata"
DATABASE: Final = "zapfs.db"
CURRENT: Final = "current.log"
SPARE: Final = "spare.log"
_FINISHED: Final = re.compile(r"(\d{10})-(\d+)(?:-([0-9a-f]{16}))?\.log")
_PAGES_PER_SYNC: Final = 1_024  # so that a commit's sync never waits for more
_COPY_BYTES: Final = 4 << 20
_PASS_FRAMES: Final = 1 << 18  # merged in one pass: 1 GiB of logs, and up to 70 MiB of memory
_SPARE_BYTES_MAX: Final = 2 * WAL_BYTES_MAX  # a log that grew during a backup is not kept
_PASS_LOGS_MAX: Final = 64  # open at once


class FinishedLog(NamedTuple):
    """A finished log file, in the order of their numbers."""

    number: int
    frames: int
    name: str
    digest: int | None


class LogFiles:
    """The logs in one directory. They are reached through its descriptor: a call that hung and comes too late cannot
    touch a newer standby at the same path. All methods raise OSError."""

    def __init__(self, directory: Path) -> None:
        self._fd = os.open(directory, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)

    def close(self) -> None:
        """Close the directory, which releases its lock."""
        os.close(self._fd)

    def lock(self, *, wait: bool) -> bool:
        """Exclude other processes that apply or verify the logs, until `close`. False if one is at work."""
        try:
            fcntl.flock(self._fd, fcntl.LOCK_EX | (0 if wait else fcntl.LOCK_NB))
        except BlockingIOError:
            return False
        return True

    def open_current(self) -> int:
        """A descriptor of the current log."""
        return os.open(CURRENT, os.O_RDWR | os.O_CLOEXEC, dir_fd=self._fd)

    def begin(self, number: int, frames: int, digest: int) -> None:
        """Finish the current log, which has this number, frames and digest, and begin the next one. Durable on return.

        Can be repeated until the next log's number is known to all processes: finished logs are applied after that.
        """
        names = set(os.listdir(self._fd))
        finished = _finished_name(number, frames, digest)
        if frames and finished not in names:
            self._rename(CURRENT, finished)
        elif CURRENT in names:
            return
        if SPARE in names:
            self._clear_spare()
            self._rename(SPARE, CURRENT)
        os.close(os.open(CURRENT, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600, dir_fd=self._fd))
        os.fsync(self._fd)

    def _clear_spare(self) -> None:
        """Erase its head. Otherwise, after a failover before the next log is written, it would replace newer pages."""
        fd = os.open(SPARE, os.O_RDWR | os.O_CLOEXEC, dir_fd=self._fd)
        try:
            write_whole(fd, bytes(LOG_HEAD_BYTES), 0)
            os.fdatasync(fd)
        finally:
            os.close(fd)

    def add_finished(self, source: Path, head: SumsHead) -> None:
        """Copy the recorded frames of SQLite's log `source` here as one finished log, atomically. For a standby that
        has no logs and is not in use."""
        target = os.open(SPARE, os.O_WRONLY | os.O_CREAT | os.O_CLOEXEC, 0o600, dir_fd=self._fd)
        try:
            with source.open("rb") as log:
                for begin in range(0, log_bytes(head.frames), _COPY_BYTES):
                    write_whole(target, log.read(min(_COPY_BYTES, log_bytes(head.frames) - begin)), begin)
            os.fdatasync(target)
        finally:
            os.close(target)
        self._rename(SPARE, _finished_name(0, head.frames, head.digest))
        os.fsync(self._fd)

    def finished(self) -> list[FinishedLog]:
        """The finished logs in their order."""
        found = filter(None, map(_FINISHED.fullmatch, os.listdir(self._fd)))
        logs = [FinishedLog(int(one[1]), int(one[2]), one[0], int(one[3], 16) if one[3] else None) for one in found]
        return sorted(logs, key=lambda log: log.number)

    def apply(self, logs: Sequence[FinishedLog], spend: Callable[[int], object] = do_nothing) -> None:
        """Verify the oldest logs, copy their pages into the database, durably, then remove them. Can be repeated.

        Logs are merged, so that each page is written once and in file order: the further a slow disk falls behind, the
        less work it has per commit. `spend` is called with the number of bytes written, and may wait. Raises Corrupt
        too, before any page of the damaged log is written.
        """
        merged: list[FinishedLog] = []
        for log in logs:
            merged.append(log)
            if log is logs[-1] or len(merged) == _PASS_LOGS_MAX or sum(each.frames for each in merged) >= _PASS_FRAMES:
                self._write_pages(merged, spend)
                while merged:
                    self._remove(merged.pop(0))

    def _write_pages(self, logs: Sequence[FinishedLog], spend: Callable[[int], object]) -> None:
        newest: dict[int, tuple[int, int, int]] = {}
        with ExitStack() as files:
            database = files.enter_context(open(DATABASE, "r+b", buffering=0, opener=self._open))
            for log in logs:
                source = files.enter_context(open(log.name, "rb", buffering=0, opener=self._open)).fileno()
                size, versions = verify_log(source, log.frames, log.digest, log.name)
                newest.update((page, (source, *version)) for page, version in versions.items())
                spend(1)  # shows progress
            pages = sorted(page for page in newest if page <= size)
            for count, page in enumerate(pages, 1):
                stop_if_abandoned()
                source, frame, _ = newest[page]
                write_whole(
                    database.fileno(), os.pread(source, PAGE_BYTES, page_offset(frame)), (page - 1) * PAGE_BYTES
                )
                if count % _PAGES_PER_SYNC == 0:
                    os.fdatasync(database.fileno())
                    spend(_PAGES_PER_SYNC * PAGE_BYTES)
            before = os.fstat(database.fileno()).st_size // PAGE_BYTES
            database.truncate(size * PAGE_BYTES)
            os.fdatasync(database.fileno())
        stop_if_abandoned()
        with suppress(FileNotFoundError), closing(PageSums(DATABASE, dir_fd=self._fd)) as sums:  # none in 0.2.0
            sums.put({page: newest.pop(page)[2] for page in pages})
            sums.forget(range(size + 1, max(before, (sums.head() or SumsHead()).pages) + 1))
            sums.write_head(SumsHead(pages=size))

    def _remove(self, log: FinishedLog) -> None:
        """Durably and oldest first: a log that outlived a newer one would bring back old pages."""
        stop_if_abandoned()
        if SPARE in os.listdir(self._fd) or os.stat(log.name, dir_fd=self._fd).st_size > _SPARE_BYTES_MAX:
            os.unlink(log.name, dir_fd=self._fd)
        else:
            self._rename(log.name, SPARE)
        os.fsync(self._fd)

    def settle(self) -> None:
        """Give a standby the layout of a database after a crash: apply the finished logs, and make the current one
        SQLite's log, whose end may be torn. No other process may use the standby. Can be repeated, and does nothing
        for a database that is no standby. Raises Corrupt too."""
        self.apply(self.finished())
        names = set(os.listdir(self._fd))
        if SPARE in names:
            os.unlink(SPARE, dir_fd=self._fd)
        if CURRENT in names:
            with suppress(FileNotFoundError):
                os.unlink(f"{DATABASE}-shm", dir_fd=self._fd)
            self._rename(CURRENT, f"{DATABASE}-wal")
            os.fsync(self._fd)

    def _open(self, name: str, flags: int) -> int:
        return os.open(name, flags, dir_fd=self._fd)

    def _rename(self, old: str, new: str) -> None:
        os.rename(old, new, src_dir_fd=self._fd, dst_dir_fd=self._fd)


def verify_log(fd: int, frames: int, digest: int | None, name: str) -> tuple[int, dict[int, tuple[int, int]]]:
    """The size of the database after this many frames of a log, and the frame and checksum of each page's newest
    version. Raises OSError, and Corrupt unless the frames have this digest and end with a commit."""
    newest: dict[int, tuple[int, int]] = {}
    last = 0, 0
    try:
        for number, page, size, checksum, found in read_frames(fd, log_salts(fd), (0, frames)):
            newest[page], last = (number, checksum), (size, found)
    except Corrupt as error:
        raise Corrupt(f"{name}: {error}") from error
    if not last[0] or digest not in (None, last[1]):
        raise Corrupt(f"{name} does not match its checksum")
    return last[0], {page: version for page, version in newest.items() if page <= last[0]}


def _finished_name(number: int, frames: int, digest: int) -> str:
    return f"{number:010}-{frames}-{digest:016x}.log"
