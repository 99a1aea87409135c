"""The state of SQLite's write-ahead log, read from its index in shared memory (the file that ends in -shm).

Source: https://www.sqlite.org/walformat.html
"""

import os
import struct
from typing import Final, NamedTuple

from app.adapters.standby.locked_files import LockedFile
from app.runtime.cached_io import CachedReader

_HEAD: Final = struct.Struct("=12xB3xI12x8s56xI28xI")  # isInit, mxFrame, aSalt, nBackfill, nBackfillAttempted
_PAGES: Final = struct.Struct("=20xI")  # nPage
_FIRST_COPY: Final = slice(0, 48)  # of the header, which SQLite writes twice
_SECOND_COPY: Final = slice(48, 96)


class Committed(NamedTuple):
    """The commit and checkpoint progress of the write-ahead log.

    `frames`: how many are committed. `backfilled`: how many of them a checkpoint has copied into the database.
    `attempted`: how many a checkpoint may have begun to copy.
    """

    frames: int = 0
    salts: int = 0
    backfilled: int = 0
    attempted: int = 0


class WalIndex:
    """The index of a database that this process has connections to. For one thread at a time."""

    def __init__(self, database: str) -> None:
        """Open the WAL index of the database at the path `database`. Raises OSError."""
        self._file = LockedFile(f"{database}-shm")
        self._reader = CachedReader(_HEAD.size)

    def committed(self) -> Committed:
        """What the log has now. Exact only under the commit lock. Raises OSError."""
        return _decode(self._reader.read(self._file.fd, _HEAD.size, 0))

    def database_pages(self) -> int:
        """The size of the database after the last commit in the log. Raises OSError."""
        return int(_PAGES.unpack(os.pread(self._file.fd, _PAGES.size, 0).ljust(_PAGES.size, b"\0"))[0])

    def is_copied(self) -> bool:
        """Whether the whole log may be in the database already, so that the next commit would restart it.

        False is certain as long as no other connection makes a checkpoint: commits only add frames then. A commit that
        restarts the log resets the number of frames first, then that of copied ones, so the latter is read first.
        """
        backfilled = self.committed().backfilled
        return self.committed().frames <= backfilled

    def close(self) -> None:
        """Release the index. The locks of this process's connections stay. Idempotent."""
        self._file.close()


def read_index(database: str | os.PathLike[str]) -> Committed:
    """As WalIndex.committed; no frames without an index, or with one whose log is gone. Drops the locks of this
    process's connections, so it is for processes that have none, or that are alone with the database. Raises OSError.
    """
    return _decode(_read_head(database))


def read_valid_index(database: str | os.PathLike[str]) -> Committed | None:
    """As `read_index`, but None if the index says nothing about the log: it is absent, or SQLite must rebuild it. The
    first connection does that without the commit lock."""
    data = _read_head(database)
    is_valid = len(data) == _HEAD.size and _HEAD.unpack(data)[0] and data[_FIRST_COPY] == data[_SECOND_COPY]
    return _decode(data) if is_valid else None


def _read_head(database: str | os.PathLike[str]) -> bytes:
    try:
        os.stat(f"{os.fspath(database)}-wal")
        with open(f"{os.fspath(database)}-shm", "rb", buffering=0) as file:
            return file.read(_HEAD.size)
    except FileNotFoundError:
        return b""


def _decode(data: bytes | memoryview) -> Committed:
    if len(data) < _HEAD.size:
        return Committed()
    is_init, frames, salts, backfilled, attempted = _HEAD.unpack(data)
    return Committed(frames, int.from_bytes(salts, "big"), backfilled, attempted) if is_init else Committed()
