"""An SQLite copy of a MySQL or MariaDB database, so that the backups of all installations have one format.

An update compares every row and writes only those that differ. Unchanged pages therefore stay unchanged, which keeps
backups incremental, and damage to the copy cannot survive an update and an integrity check.
"""

import sqlite3
from collections.abc import Iterator, Sequence
from itertools import chain, pairwise
from pathlib import Path
from typing import Any, Final, NamedTuple

from blake3 import blake3

from app.backup.stores.snapshot import SqliteSnapshot, open_work_database
from app.core.errors import Corrupt, Unavailable
from app.core.limits import DATABASE_BACKUP_ROWS_AT_ONCE

Row = tuple[Any, ...]
_CACHE_KIB: Final = 16_384


class TableLayout(NamedTuple):
    """A table of both SQL engines. The first `key_length` columns are its primary key."""

    name: str
    columns: tuple[str, ...]
    key_length: int

    @property
    def key(self) -> str:
        """The columns of the primary key, as SQL."""
        return _quoted(self.columns[: self.key_length])

    def select(self, where: str = "1") -> str:
        """A query for rows in the order of the primary key."""
        return f"SELECT {_quoted(self.columns)} FROM `{self.name}` WHERE {where} ORDER BY {self.key}"


class KeySpan(NamedTuple):
    """The rows whose first column is at least `start` and below `end`. b"" is no bound."""

    start: bytes
    end: bytes

    def contains(self, value: bytes) -> bool:
        """Whether a row with this first column is in the range."""
        return self.start <= value and (not self.end or value < self.end)


ALL_KEYS: Final = KeySpan(b"", b"")


def table_layout(db: sqlite3.Connection, name: str) -> TableLayout:
    """Read the layout of a table. Raises sqlite3.Error."""
    rows = db.execute("SELECT name, pk FROM pragma_table_info(?) ORDER BY NOT pk, pk, cid", (name,)).fetchall()
    return TableLayout(name, tuple(column for column, _ in rows), sum(bool(rank) for _, rank in rows))


def open_mirror(path: Path) -> sqlite3.Connection:
    """Open a migrated database for an update. A crash can damage it. Raises sqlite3.Error."""
    db = open_work_database(path, durable=False)
    db.execute(f"PRAGMA cache_size=-{_CACHE_KIB}")
    db.execute("PRAGMA secure_delete=ON")  # free pages are backed up too
    db.execute("BEGIN")
    return db


class TableUpdate:
    """Makes a range of a table equal to rows that arrive in key order. Methods block, and raise StoreError and
    sqlite3.Error."""

    def __init__(self, db: sqlite3.Connection, layout: TableLayout, keys: KeySpan = ALL_KEYS) -> None:
        self._db = db
        self._keys = keys
        self._layout = layout
        self._after: Row = ()
        self._count = 0
        self._marks = ", ".join("?" * layout.key_length)

    def merge(self, rows: Sequence[Row]) -> None:
        """Apply the next rows, and delete those that lie between them."""
        layout, length = self._layout, self._layout.key_length
        changed = {row[:length]: row for row in rows}
        if any(first >= second for first, second in pairwise([self._after, *changed])):
            raise Unavailable(f"the database does not sort {layout.name} by bytes; check the collation of that table")
        last = rows[-1][:length]
        for old in self._stored(last):
            if (new := changed.get(old[:length])) is None:
                self._delete(old)
            elif new == old:
                del changed[old[:length]]
        marks = ", ".join("?" * len(layout.columns))
        self._db.executemany(
            f"REPLACE INTO `{layout.name}` ({_quoted(layout.columns)}) VALUES ({marks})", changed.values()
        )
        self._after, self._count = last, self._count + len(rows)

    def finish(self) -> None:
        """Delete the rows after the last one."""
        for old in self._stored(()):
            self._delete(old)
        condition, values = self._between((), ())
        count = self._db.execute(f"SELECT count(*) FROM `{self._layout.name}` WHERE {condition}", values).fetchone()
        if count != (self._count,):
            raise Corrupt(f"the copy of {self._layout.name} has the wrong number of rows")

    def _stored(self, last: Row) -> Iterator[Row]:
        layout, after = self._layout, self._after
        while True:
            condition, values = self._between(after, last)
            page = self._db.execute(
                f"{layout.select(condition)} LIMIT {DATABASE_BACKUP_ROWS_AT_ONCE}", values
            ).fetchall()
            yield from page
            if len(page) < DATABASE_BACKUP_ROWS_AT_ONCE:
                return
            after = page[-1][: layout.key_length]

    def _between(self, after: Row, last: Row) -> tuple[str, Row]:
        """A condition and its values. Where a key is empty, the bound of the range applies."""
        key, first_column = self._layout.key, self._layout.columns[0]
        bounds: dict[str, Row] = {}
        if after:
            bounds[f"({key}) > ({self._marks})"] = after
        elif self._keys.start:
            bounds[f"`{first_column}` >= ?"] = (self._keys.start,)
        if last:
            bounds[f"({key}) <= ({self._marks})"] = last
        elif self._keys.end:
            bounds[f"`{first_column}` < ?"] = (self._keys.end,)
        return " AND ".join(bounds) or "1", tuple(chain.from_iterable(bounds.values()))

    def _delete(self, row: Row) -> None:
        layout = self._layout
        self._db.execute(
            f"DELETE FROM `{layout.name}` WHERE ({layout.key}) = ({self._marks})", row[: layout.key_length]
        )


class MirrorSnapshot(SqliteSnapshot):
    """The updated copy, as rows and as a file. Methods raise OSError and sqlite3.Error."""

    def __init__(self, path: Path) -> None:
        super().__init__(path)
        self._file = path.open("rb")
        self._hashing = blake3()

    def close(self) -> None:
        """Idempotent."""
        self._file.close()
        super().close()

    def read(self, length: int, /) -> bytes:
        """The next bytes of the file; b"" at its end."""
        data = self._file.read(length)
        self._hashing.update(data)
        return data

    @property
    def digest(self) -> str:
        """BLAKE3 of the file, after all of it was read."""
        return self._hashing.hexdigest()


def _quoted(columns: Sequence[str]) -> str:
    return ", ".join(f"`{column}`" for column in columns)
