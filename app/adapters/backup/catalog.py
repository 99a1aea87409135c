"""Which blocks a destination has and which ones a run needs, in a temporary SQLite file, so that memory stays flat.

Every run builds its catalog from the destination: no cached claim about a block can outlive the block.
"""

import sqlite3
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Final, NamedTuple

from app.adapters.backup.snapshot import open_work_database
from app.core.model import ChunkEntry

_SCHEMA: Final = """
CREATE TABLE pack (number INTEGER PRIMARY KEY, path TEXT NOT NULL UNIQUE);
CREATE TABLE block (
    key BLOB, pack INTEGER, start INTEGER, stored INTEGER, length INTEGER, damaged INTEGER DEFAULT 0,
    PRIMARY KEY (key, pack)
) WITHOUT ROWID;
CREATE INDEX block_by_pack ON block (pack, start);
CREATE TABLE wanted (key BLOB PRIMARY KEY, found INTEGER DEFAULT 0) WITHOUT ROWID;
CREATE TABLE position (key BLOB, number INTEGER, PRIMARY KEY (key, number)) WITHOUT ROWID;
CREATE TABLE pending (
    rank INTEGER, chunk_id BLOB, blob_id BLOB, length INTEGER, PRIMARY KEY (rank, chunk_id)
) WITHOUT ROWID;
"""
_BLOCK: Final = "SELECT b.key, b.start, b.stored, b.length"


class Block(NamedTuple):
    """A block in a pack. It is compressed if `stored` is less than `length`."""

    key: bytes
    start: int
    stored: int
    length: int


class Catalog:
    """Used by one thread at a time. Methods raise sqlite3.Error."""

    def __init__(self, path: Path) -> None:
        path.unlink(missing_ok=True)
        self._db: sqlite3.Connection = open_work_database(path, durable=False)
        self._db.executescript(_SCHEMA)
        self._db.execute("BEGIN")  # never committed: pages are written only when the cache is full

    def close(self) -> None:
        self._db.close()

    # --- what the destination has

    def add_pack(self, path: str, blocks: Iterable[Block]) -> None:
        number = self._db.execute("INSERT INTO pack (path) VALUES (?)", (path,)).lastrowid
        rows = ((number, *block) for block in blocks)
        self._db.executemany("INSERT INTO block (pack, key, start, stored, length) VALUES (?, ?, ?, ?, ?)", rows)

    def mark_damaged(self, path: str, keys: Iterable[bytes]) -> None:
        self._db.executemany(
            "UPDATE block SET damaged = 1 WHERE key = ? AND pack = (SELECT number FROM pack WHERE path = ?)",
            ((key, path) for key in keys),
        )

    def has(self, key: bytes) -> bool:
        """Whether a copy of the block exists that is not known to be damaged."""
        return self._db.execute("SELECT 1 FROM block WHERE key = ? AND NOT damaged", (key,)).fetchone() is not None

    def copies(self, key: bytes) -> list[tuple[str, Block]]:
        """Every copy of a block, with the path of its pack."""
        rows = self._db.execute(f"{_BLOCK}, p.path FROM block b JOIN pack p ON p.number = b.pack WHERE key = ?", (key,))
        return [(path, Block(*fields)) for *fields, path in rows]

    def last_pack(self) -> int:
        """The number of the pack that was added last."""
        return int(self._db.execute("SELECT coalesce(max(number), 0) FROM pack").fetchone()[0])

    def packs(self, after: int = 0) -> Iterator[tuple[int, str]]:
        """Number and path of the packs that are known when the iteration begins."""
        for number in range(after + 1, self.last_pack() + 1):
            yield number, self._db.execute("SELECT path FROM pack WHERE number = ?", (number,)).fetchone()[0]

    def stored_bytes(self, pack: int) -> int:
        ((count,),) = self._db.execute("SELECT coalesce(sum(stored), 0) FROM block WHERE pack = ?", (pack,))
        return int(count)

    # --- what a run needs

    def want(self, keys: Iterable[bytes]) -> None:
        self._db.executemany("INSERT OR IGNORE INTO wanted (key) VALUES (?)", ((key,) for key in keys))

    def want_nothing(self) -> None:
        self._db.execute("DELETE FROM wanted")
        self._db.execute("DELETE FROM position")

    def wanted_bytes(self) -> int:
        """The length of the wanted blocks that exist."""
        query = "SELECT coalesce(sum((SELECT length FROM block b WHERE b.key = w.key)), 0) FROM wanted w"
        return int(self._db.execute(query).fetchone()[0])

    def wanted_in(self, pack: int) -> list[Block]:
        """The blocks of a pack that are wanted and were not found yet, in their order. A damaged one is left out if an
        undamaged copy exists."""
        rows = self._db.execute(
            f"{_BLOCK} FROM block b CROSS JOIN wanted w ON w.key = b.key WHERE b.pack = ? AND NOT w.found "
            "AND NOT (b.damaged AND EXISTS (SELECT 1 FROM block o WHERE o.key = b.key AND NOT o.damaged)) "
            "ORDER BY b.start",
            (pack,),
        )
        return [Block(*row) for row in rows]

    def mark_found(self, keys: Iterable[bytes]) -> None:
        self._db.executemany("UPDATE wanted SET found = 1 WHERE key = ?", ((key,) for key in keys))

    def is_found(self, key: bytes) -> bool:
        return self._db.execute("SELECT 1 FROM wanted WHERE key = ? AND found", (key,)).fetchone() is not None

    def add_position(self, key: bytes, number: int) -> None:
        """Note that block `number` of the file that is being assembled has this key."""
        self._db.execute("INSERT INTO position VALUES (?, ?)", (key, number))

    def positions(self, key: bytes) -> Iterator[int]:
        return (number for (number,) in self._db.execute("SELECT number FROM position WHERE key = ?", (key,)))

    def add_pending(self, rank: int, entry: ChunkEntry) -> None:
        """Queue a chunk to be copied."""
        self._db.execute("INSERT INTO pending VALUES (?, ?, ?, ?)", (rank, *entry))

    def pending(self) -> Iterator[ChunkEntry]:
        """The queued chunks, by rank."""
        rows = self._db.execute("SELECT chunk_id, blob_id, length FROM pending ORDER BY rank, chunk_id")
        return (ChunkEntry(*row) for row in rows)
