"""Reads the live SQLite database as of one instant, as rows and as a file, without copying it.

An open read transaction keeps SQLite from changing any page of the database file that is not in the write-ahead log,
and from restarting a log that the file still lacks. The file, overlaid with the frames that were committed when the
transaction began, is therefore constant. Source: https://www.sqlite.org/fileformat2.html#reader_algorithm
"""

import os
import shutil
import sqlite3
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Final

from blake3 import blake3

from app.adapters.backup.snapshot import DatabaseRows, read_only_uri
from app.adapters.standby.link import commits_stopped
from app.adapters.standby.wal_frames import PAGE_BYTES, page_offset, read_frames
from app.adapters.standby.wal_index import Committed, WalIndex, permanent_descriptor
from app.core.errors import Corrupt, Full, Unavailable
from app.core.limits import SQL_BUSY_SECONDS_MAX, WAL_BYTES_MAX

_BEGIN_ATTEMPTS: Final = 10  # only a program that ignores the commit lock causes a second one


class LiveSnapshot(DatabaseRows):
    """Writers continue, but the log grows until `close`. For one thread at a time. Methods block, and raise
    StoreError, OSError and sqlite3.Error."""

    def __init__(self, database: Path, reserve_bytes: int) -> None:
        """Reading fails with Full once the log has grown so much that less than `reserve_bytes` is free."""
        self._directory = database.parent
        self._reserve_bytes = reserve_bytes
        self._hashing = blake3()
        self._offset = 0
        with ExitStack() as files:
            uri = read_only_uri(database)
            db = sqlite3.connect(uri, SQL_BUSY_SECONDS_MAX, isolation_level=None, check_same_thread=False, uri=True)
            super().__init__(files.enter_context(closing(db)))
            committed = self._begin(database)
            self._size = int(db.execute("PRAGMA page_count").fetchone()[0]) * PAGE_BYTES
            self._file = permanent_descriptor(database)
            self._log = files.enter_context(open(f"{database}-wal", "rb", buffering=0)).fileno()
            self._log_bytes = max(WAL_BYTES_MAX, os.fstat(self._log).st_size)
            span = 0, committed.frames if committed.backfilled < committed.frames else 0  # a copied log may restart
            self._frames = {page: frame for frame, page, *_ in read_frames(self._log, committed.salts, span)}
            self._files = files.pop_all()

    def _begin(self, database: Path) -> Committed:
        """Begin the read transaction; returns the state of the log that it sees."""
        self._db.execute("PRAGMA schema_version").fetchall()  # creates the index of the log
        index = WalIndex(str(database))
        with commits_stopped(database):
            for _ in range(_BEGIN_ATTEMPTS):
                before = index.committed()
                self._db.execute("BEGIN")
                self._db.execute("SELECT count(*) FROM sqlite_master").fetchall()
                after = index.committed()
                if (before.salts, before.frames) == (after.salts, after.frames):
                    return after
                self._db.execute("ROLLBACK")
        raise Unavailable("another program is writing to the database")

    def close(self) -> None:
        """End the transaction. Idempotent."""
        self._files.close()

    def read(self, length: int, /) -> bytes:
        """The next bytes of the database file; b"" at its end. `length`: a multiple of the page size."""
        self._require_space()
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

    def _require_space(self) -> None:
        has_grown = os.fstat(self._log).st_size > self._log_bytes
        if has_grown and shutil.disk_usage(self._directory).free < self._reserve_bytes:
            raise Full(
                "the disk of the data directory does not have enough free space for the write-ahead log, which grows "
                "while the database is read"
            )
