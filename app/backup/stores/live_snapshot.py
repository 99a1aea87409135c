"""Reads the live SQLite database as of one instant, as rows and as a file, without copying it.

An open read transaction keeps SQLite from changing any page of the database file that is not in the write-ahead log,
and from restarting a log that the file still lacks. The file, overlaid with the frames that were committed when the
transaction began, is therefore constant. Source: https://www.sqlite.org/fileformat2.html#reader_algorithm
"""

import os
import shutil
import sqlite3
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from pathlib import Path
from typing import Final

from blake3 import blake3
from gevent import monkey

from app.adapters.standby.link import commits_stopped, read_link
from app.adapters.standby.locked_files import LockedFile, close_deleted
from app.adapters.standby.wal_frames import PAGE_BYTES, page_offset, read_frames
from app.adapters.standby.wal_index import Committed, WalIndex
from app.backup.stores.snapshot import DatabaseRows, read_only_uri
from app.core.errors import Corrupt, Full, Unavailable
from app.core.limits import SQL_BUSY_SECONDS_MAX, WAL_BYTES_MAX
from app.core.model import ChunkEntry
from app.runtime.side_thread import call_within

_STANDBY_SECONDS: Final = 1.0  # for its free space
_BEGIN_ATTEMPTS: Final = 10  # only a program that ignores the commit lock causes a second one


class LiveSnapshot(DatabaseRows):
    """Writers continue, but the log grows until `close`. One thread reads, and another may call `check_space`.
    Methods block, and raise StoreError, OSError and sqlite3.Error."""

    def __init__(self, database: Path, reserve_bytes: int) -> None:
        """Begin the snapshot. `reserve_bytes`: the free space below which uploads are refused."""
        self.is_closed = False
        self._database = database
        self._free_bytes_min = reserve_bytes + max(reserve_bytes, WAL_BYTES_MAX)
        self._full_disk: Path | None = None
        self._lock = monkey.get_original("_thread", "allocate_lock")()
        self._hashing = blake3()
        self._offset = 0
        with ExitStack() as files:
            files.callback(close_deleted)  # after the connection is closed
            uri = read_only_uri(database)
            db = sqlite3.connect(
                uri, timeout=SQL_BUSY_SECONDS_MAX, isolation_level=None, check_same_thread=False, uri=True
            )
            super().__init__(files.enter_context(closing(db)))
            db.execute("PRAGMA schema_version").fetchall()  # creates the index of the log
            self._index = files.enter_context(closing(WalIndex(str(database))))
            committed = self._begin(database)
            self._size = int(db.execute("PRAGMA page_count").fetchone()[0]) * PAGE_BYTES
            self._file = files.enter_context(closing(LockedFile(database))).fd
            self._log = files.enter_context(open(f"{database}-wal", "rb", buffering=0)).fileno()
            self._log_bytes = max(WAL_BYTES_MAX, os.fstat(self._log).st_size)
            span = 0, committed.frames if committed.backfilled < committed.frames else 0  # a copied log may restart
            self._frames = {page: frame for frame, page, *_ in read_frames(self._log, committed.salts, span)}
            self._files = files.pop_all()

    def _begin(self, database: Path) -> Committed:
        """Begin the read transaction; returns the state of the log that it sees."""
        with commits_stopped(database):
            for _ in range(_BEGIN_ATTEMPTS):
                before = self._index.committed()
                self._db.execute("BEGIN")
                self._db.execute("SELECT count(*) FROM sqlite_master").fetchall()
                after = self._index.committed()
                if (before.salts, before.frames) == (after.salts, after.frames):
                    return after
                self._db.execute("ROLLBACK")
        raise Unavailable("another program is writing to the database")

    def close(self) -> None:
        """End the transaction. Idempotent."""
        self.is_closed = True  # interrupts `verify`
        with self._lock:
            self._files.close()

    def check_space(self) -> None:
        """Close the snapshot if the growing log is about to fill a disk. Reading then raises Full."""
        size = os.stat(f"{self._database}-wal").st_size
        self._log_bytes = max(WAL_BYTES_MAX, min(self._log_bytes, size))  # it may have been truncated
        if size > self._log_bytes and (disk := self._find_full_disk()):
            self._full_disk = disk
            self.close()

    def _find_full_disk(self) -> Path | None:
        """The log is freed only after its new pages were added to the database file, so they need space too."""
        with closing(WalIndex(str(self._database))) as index:  # another thread may close those of the snapshot
            growth = index.database_pages() * PAGE_BYTES - self._database.stat().st_size
        needed = self._free_bytes_min + max(0, growth)
        if shutil.disk_usage(self._database.parent).free < needed:
            return self._database.parent
        for standby in read_link(self._database).standbys:
            with suppress(OSError):  # the next commit drops a standby whose disk fails
                if call_within(_STANDBY_SECONDS, shutil.disk_usage, standby.target).free < needed:
                    return Path(standby.target)
        return None

    @contextmanager
    def _stoppable(self, should_stop: Callable[[], bool]) -> Iterator[None]:
        with self._reading(), super()._stoppable(lambda: self.is_closed or should_stop()):
            yield

    def _chunks_after(self, after: bytes) -> list[ChunkEntry]:
        with self._reading():
            return super()._chunks_after(after)

    def read(self, length: int, /) -> bytes:
        """The next bytes of the database file; b"" at its end. `length`: a multiple of the page size."""
        with self._reading():
            return self._read(length)

    def _read(self, length: int) -> bytes:
        length, first = min(length, self._size - self._offset), self._offset // PAGE_BYTES + 1
        data = os.pread(self._file, length, self._offset)
        if len(data) < length:  # new pages are only in the log; a short read must not be taken for the end of the file
            while len(data) < length and (more := os.pread(self._file, length - len(data), self._offset + len(data))):
                data += more
            data = data.ljust(length, b"\0")
        if logged := [page for page in range(first, first + length // PAGE_BYTES) if page in self._frames]:
            pages = memoryview(bytearray(data))
            for page in logged:
                target = pages[(page - first) * PAGE_BYTES :][:PAGE_BYTES]
                if os.preadv(self._log, [target], page_offset(self._frames[page])) < PAGE_BYTES:
                    raise Corrupt("its log was truncated")
            data = bytes(pages)
        self._offset += length
        self._hashing.update(data)
        return data

    @property
    def digest(self) -> str:
        """BLAKE3 of the file, after all of it was read."""
        assert self._offset == self._size
        return self._hashing.hexdigest()

    @contextmanager
    def _reading(self) -> Iterator[None]:
        with self._lock:
            self._require_open()
            try:
                yield
            except Unavailable:
                self._require_open()  # the reason for an interruption
                raise

    def _require_open(self) -> None:
        if self._full_disk is not None:
            raise Full(
                f"{self._full_disk.absolute()} does not have enough free space for the write-ahead log, which grows "
                "while the database is read"
            )
        if self.is_closed:
            raise Unavailable("the snapshot of the database was closed; see the server log")
