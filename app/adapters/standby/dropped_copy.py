"""Reads a copy of the database that is no longer in use, without writing to its disk.

A standby is often dropped because its disk is full, perhaps in the middle of applying a log. SQLite could read it only
after the logs were applied, and with a new index file. The newest version of each page is therefore looked up here, and
the few rows that identify the copy are decoded directly.

Source: https://www.sqlite.org/fileformat2.html#b_tree_pages
"""

import os
import sqlite3
import struct
from collections.abc import Callable, Iterator
from contextlib import closing, suppress
from pathlib import Path
from typing import Final

from app.adapters.standby.copy_check import describe_damage
from app.adapters.standby.lineage_notes import read_lineage
from app.adapters.standby.log_files import CURRENT, DATABASE, LogFiles, verify_log
from app.adapters.standby.page_scrub import steps
from app.adapters.standby.page_sums import SUFFIX, PageSums
from app.adapters.standby.wal_frames import PAGE_BYTES, frame_heads, log_bytes, page_checksum, page_offset
from app.core.errors import Corrupt
from app.core.lineage import Lineage
from app.runtime.presence import exists

_INDEX_INTERIOR: Final = 2
_TABLE_INTERIOR: Final = 5
_INDEX_LEAF: Final = 10
_TABLE_LEAF: Final = 13
_FILE_HEAD_BYTES: Final = 100
_LOCAL_BYTES_MIN: Final = (PAGE_BYTES - 12) * 32 // 255 - 23  # of a row that continues in overflow pages
_INDEX_LOCAL_BYTES_MAX: Final = (PAGE_BYTES - 12) * 64 // 255 - 23
_TABLE_LOCAL_BYTES_MAX: Final = PAGE_BYTES - 35
_NUMBER_BYTES: Final = (0, 1, 2, 3, 4, 6, 8, 8, 0, 0)  # by serial type
_FIRST_STRING_TYPE: Final = 12


class DroppedCopy:
    """The database in a folder, as of the last commit in its logs. Raises OSError and Corrupt.

    `spend` is called with the number of bytes read, and may wait.
    """

    def __init__(self, folder: Path, spend: Callable[[int], object]) -> None:
        self._database = folder / DATABASE
        self._spend = spend
        self._logged: dict[int, tuple[Path, int]] = {}  # the log and frame of each page's newest version
        self._pages = self._database.stat().st_size // PAGE_BYTES
        with closing(LogFiles(folder)) as logs:
            finished = logs.finished()
        for log in finished:
            with (folder / log.name).open("rb") as file:
                self._pages, versions = verify_log(file.fileno(), log.frames, log.digest, log.name)
            self._logged.update((page, (folder / log.name, frame)) for page, (frame, _) in versions.items())
            spend(log_bytes(log.frames))
        for name in (f"{DATABASE}-wal", CURRENT):
            with suppress(FileNotFoundError):
                self._add_open_log(folder / name)

    def _add_open_log(self, path: Path) -> None:
        """A full disk may have cut its last commit short, which was then not acknowledged with this copy."""
        with path.open("rb") as file:
            heads, size = frame_heads(file.fileno()), os.fstat(file.fileno()).st_size
        while heads and (log_bytes(len(heads)) > size or not heads[-1][1]):
            heads.pop()
        self._logged.update((page, (path, frame)) for frame, (page, _) in enumerate(heads, 1))
        self._pages = heads[-1][1] if heads else self._pages

    def lineage(self) -> Lineage:
        """Without runs for a database of release 0.2.0 or earlier."""
        try:
            roots = [int.from_bytes(row[3], "big") for row in self._rows(1) if row[:2] == [b"table", b"note"]]
            notes = [(name.decode(), document) for root in roots for name, document in self._rows(root)]
        except (ValueError, LookupError, struct.error) as error:
            raise Corrupt(f"its id and position cannot be read: {error!r}") from error
        with closing(sqlite3.connect(":memory:")) as db:
            db.executescript("CREATE TABLE note (name, document); CREATE TABLE lease (expires_ms)")
            db.executemany("INSERT INTO note VALUES (?, ?)", notes)
            return read_lineage(db)

    def damage(self) -> str:
        """Compare all pages that are not in a log with their checksums. Returns the rest of a sentence, or ""."""
        if not exists(f"{self._database}{SUFFIX}"):
            return "has no page checksums"
        damaged = 0
        with closing(PageSums(self._database)) as sums, self._database.open("rb") as file:
            for step in steps(range(1, self._pages + 1)):
                data = memoryview(file.read(len(step) * PAGE_BYTES))
                for page, entry in sums.entries(step).items():
                    stored = data[(page - step.start) * PAGE_BYTES :][:PAGE_BYTES]
                    damaged += page not in self._logged and page_checksum(stored) != entry.checksum
                self._spend(len(step) * PAGE_BYTES)
        return describe_damage(damaged)

    def _page(self, page: int, seen: set[int]) -> bytes:
        if page in seen or not 0 < page <= self._pages:
            raise Corrupt(f"it has an invalid reference to page {page}")
        seen.add(page)
        path, frame = self._logged.get(page, (self._database, 0))
        with path.open("rb", buffering=0) as file:
            data = os.pread(file.fileno(), PAGE_BYTES, page_offset(frame) if frame else (page - 1) * PAGE_BYTES)
        if len(data) < PAGE_BYTES:
            raise Corrupt(f"page {page} is missing")
        self._spend(PAGE_BYTES)
        return data

    def _rows(self, root: int) -> Iterator[list[bytes]]:
        """The columns of each row of a table, in any order."""
        waiting, seen = [root], set[int]()
        while waiting:
            page = waiting.pop()
            data, head = self._page(page, seen), _FILE_HEAD_BYTES if page == 1 else 0
            kind, _, count, _, _, last_child = struct.unpack_from(">BHHHBI", data, head)
            if kind not in (_INDEX_INTERIOR, _TABLE_INTERIOR, _INDEX_LEAF, _TABLE_LEAF):
                raise Corrupt(f"page {page} is not part of a table")
            has_children = kind in (_INDEX_INTERIOR, _TABLE_INTERIOR)
            cells = struct.unpack_from(f">{count}H", data, head + (12 if has_children else 8))
            if has_children:
                waiting += [last_child, *(int.from_bytes(data[at : at + 4], "big") for at in cells)]
            for at in cells if kind != _TABLE_INTERIOR else ():
                yield _columns(self._row(data, at + 4 if has_children else at, kind, seen))

    def _row(self, data: bytes, at: int, kind: int, seen: set[int]) -> bytes:
        size, at = _varint(data, at)
        if kind == _TABLE_LEAF:
            _, at = _varint(data, at)  # the rowid
        most = _TABLE_LOCAL_BYTES_MAX if kind == _TABLE_LEAF else _INDEX_LOCAL_BYTES_MAX
        if size <= most:
            return data[at : at + size]
        local = _LOCAL_BYTES_MIN + (size - _LOCAL_BYTES_MIN) % (PAGE_BYTES - 4)
        end = at + (local if local <= most else _LOCAL_BYTES_MIN)
        row, following = bytearray(data[at:end]), data[end : end + 4]
        while len(row) < size:
            overflow = self._page(int.from_bytes(following, "big"), seen)
            following = overflow[:4]
            row += overflow[4:]
        return bytes(row[:size])


def _columns(row: bytes) -> list[bytes]:
    """Numbers stay big-endian."""
    offset, at = _varint(row, 0)
    columns, end = [], offset
    while at < end:
        kind, at = _varint(row, at)
        size = _NUMBER_BYTES[kind] if kind < _FIRST_STRING_TYPE else (kind - _FIRST_STRING_TYPE) // 2
        columns.append(row[offset : offset + size])
        offset += size
    return columns


def _varint(data: bytes, at: int) -> tuple[int, int]:
    """The value, and the offset after it."""
    value = 0
    for offset in range(at, at + 8):
        value = value << 7 | data[offset] & 0x7F
        if data[offset] < 0x80:
            return value, offset + 1
    return value << 8 | data[at + 8], at + 9
