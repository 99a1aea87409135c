"""Which blocks a destination has and which ones a run needs, in SQLite files, so that memory stays flat.

A server keeps the indexes of the packs in a cache. Packs are immutable, and every run compares the cache with a listing
of the destination, so no cached claim about a block can outlive its pack.
"""

import sqlite3
from collections.abc import Iterable, Iterator, Sequence
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Final, NamedTuple

from app.adapters.standby.inspection import is_damage
from app.backup.stores.snapshot import open_work_database
from app.core.model import ChunkEntry

_PACKS_SCHEMA: Final = """
CREATE TABLE IF NOT EXISTS {0}.pack (number INTEGER PRIMARY KEY, path TEXT NOT NULL UNIQUE, size INTEGER);
CREATE TABLE IF NOT EXISTS {0}.block (
    id INTEGER PRIMARY KEY, key BLOB, pack INTEGER, start INTEGER, stored INTEGER, length INTEGER
);
CREATE INDEX IF NOT EXISTS {0}.block_by_key ON block (key);
CREATE INDEX IF NOT EXISTS {0}.block_by_pack ON block (pack, start);
"""
_SCHEMA: Final = """
CREATE TABLE damaged (id INTEGER PRIMARY KEY);
CREATE TABLE deleting (pack INTEGER PRIMARY KEY);
CREATE TABLE unread (path TEXT PRIMARY KEY, size INTEGER) WITHOUT ROWID;
CREATE TABLE wanted (key BLOB PRIMARY KEY, found INTEGER DEFAULT 0) WITHOUT ROWID;
CREATE TABLE position (key BLOB, number INTEGER, PRIMARY KEY (key, number)) WITHOUT ROWID;
CREATE TABLE pending (
    rank INTEGER, chunk_id BLOB, blob_id BLOB, length INTEGER, PRIMARY KEY (rank, chunk_id)
) WITHOUT ROWID;
"""
_BLOCK: Final = "SELECT b.key, b.start, b.stored, b.length"
_NOT_REPLACED: Final = (
    "NOT (b.id IN damaged AND EXISTS (SELECT 1 FROM block o WHERE o.key = b.key AND o.id NOT IN damaged))"
)


class Block(NamedTuple):
    """A block in a pack. It is compressed if `stored` is less than `length`."""

    key: bytes
    start: int
    stored: int
    length: int


class NumberSet:
    """A set of row numbers that takes one bit for each."""

    def __init__(self) -> None:
        self._bits = bytearray()

    def add(self, number: int) -> None:
        self._bits.extend(bytes(max(0, number // 8 + 1 - len(self._bits))))
        self._bits[number // 8] |= 1 << number % 8

    def __contains__(self, number: int) -> bool:
        return number // 8 < len(self._bits) and bool(self._bits[number // 8] >> number % 8 & 1)


@contextmanager
def cached_catalog(path: Path, cache: Path) -> Iterator["Catalog"]:
    """A catalog that keeps the indexes in the file `cache`. That file is deleted when it is found to be damaged, or
    when it fills the disk. Raises OSError, sqlite3.Error."""
    cache.parent.mkdir(mode=0o700, exist_ok=True)
    try:
        try:
            catalog = Catalog(path, cache)
        except sqlite3.Error as error:
            if not is_damage(error):
                raise
            _remove_cache(cache)
            catalog = Catalog(path, cache)
        with closing(catalog):
            yield catalog
            catalog.commit()
    except sqlite3.Error:
        _remove_cache(cache)
        raise


def _remove_cache(cache: Path) -> None:
    for file in (cache, Path(f"{cache}-journal")):
        file.unlink(missing_ok=True)


def find_copies(db: sqlite3.Connection, key: bytes) -> list[tuple[str, Block]]:
    """As `Catalog.copies`, in a catalog or its cache."""
    rows = db.execute(f"{_BLOCK}, p.path FROM block b JOIN pack p ON p.number = b.pack WHERE key = ?", (key,))
    return [(path, Block(*fields)) for *fields, path in rows]


class Catalog:
    """Used by one thread at a time. Methods raise sqlite3.Error."""

    def __init__(self, path: Path, cache: Path | None = None) -> None:
        path.unlink(missing_ok=True)
        self._db: sqlite3.Connection = open_work_database(path, durable=False)
        self._kept = NumberSet()
        try:
            if cache is not None:
                self._db.execute("ATTACH ? AS cache", (cache.absolute().as_uri(),))
                self._db.executescript("PRAGMA cache.journal_mode=DELETE; PRAGMA cache.synchronous=FULL")
            self._db.executescript("BEGIN;" + _SCHEMA + _PACKS_SCHEMA.format("main" if cache is None else "cache"))
        except sqlite3.Error:
            self._db.close()
            raise

    def commit(self) -> None:
        """Keep the changes of the cache for the next run."""
        self._db.execute("COMMIT")
        self._db.execute("BEGIN")

    def close(self) -> None:
        self._db.close()

    # --- what the destination has

    def add_pack(self, path: str, size: int, blocks: Iterable[Block]) -> int:
        """Returns its number."""
        number = self._db.execute("INSERT INTO pack (path, size) VALUES (?, ?)", (path, size)).lastrowid
        assert number is not None
        rows = ((number, *block) for block in blocks)
        self._db.executemany("INSERT INTO block (pack, key, start, stored, length) VALUES (?, ?, ?, ?, ?)", rows)
        return number

    def find_pack(self, path: str) -> tuple[int, int]:
        """Number and size of a pack; zeros for an unknown one."""
        return self._db.execute("SELECT number, size FROM pack WHERE path = ?", (path,)).fetchone() or (0, 0)

    def add_unread(self, path: str, size: int) -> None:
        """Queue a pack whose index is to be read."""
        self._db.execute("INSERT OR REPLACE INTO unread VALUES (?, ?)", (path, size))

    def unread_size(self, path: str) -> int:
        """The size of a queued pack; 0 for any other."""
        return int((self._db.execute("SELECT size FROM unread WHERE path = ?", (path,)).fetchone() or (0,))[0])

    def remove_unread(self, path: str) -> None:
        self._db.execute("DELETE FROM unread WHERE path = ?", (path,))

    def clear_unread(self) -> None:
        self._db.execute("DELETE FROM unread")

    def take_unread(self) -> Iterator[tuple[str, int]]:
        """Path and size of the queued packs, which leave the queue."""
        while row := self._db.execute("SELECT path, size FROM unread ORDER BY path LIMIT 1").fetchone():
            self.remove_unread(row[0])
            yield row

    def forget_pack(self, number: int) -> None:
        """Only before any block is marked, because numbers are used again."""
        self._db.execute("DELETE FROM block WHERE pack = ?", (number,))
        self._db.execute("DELETE FROM pack WHERE number = ?", (number,))

    def blocks_in(self, pack: int) -> list[Block]:
        return [
            Block(*row) for row in self._db.execute(f"{_BLOCK} FROM block b WHERE pack = ? ORDER BY start", (pack,))
        ]

    def require_index(self, pack: int, blocks: Sequence[Block]) -> None:
        """Raises sqlite3.Error unless these are the blocks of a pack, and each of them can be found by its key."""
        query = "SELECT id FROM block WHERE pack = ? ORDER BY start"
        if self.blocks_in(pack) != blocks or any(
            number not in self._ids(block.key)
            for (number,), block in zip(self._db.execute(query, (pack,)), blocks, strict=True)
        ):
            raise sqlite3.DatabaseError("the cache of pack indexes is damaged; the next run rebuilds it")

    def _ids(self, key: bytes) -> list[int]:
        return [number for (number,) in self._db.execute("SELECT id FROM block WHERE key = ?", (key,))]

    def mark_damaged(self, path: str, keys: Iterable[bytes]) -> bool:
        """Returns whether any of them was not marked before."""
        pack = self.find_pack(path)[0]
        query = "INSERT OR IGNORE INTO damaged SELECT id FROM block WHERE key = ? AND +pack = ?"
        return self._db.executemany(query, ((key, pack) for key in keys)).rowcount > 0

    def mark_deleting(self, path: str) -> None:
        """Note that a prune may still delete this pack."""
        self._db.execute("INSERT OR IGNORE INTO deleting SELECT number FROM pack WHERE path = ?", (path,))

    def damaged_packs(self) -> dict[int, int]:
        """The number of damaged blocks of each pack that has any."""
        return dict(self._db.execute("SELECT pack, count(*) FROM damaged CROSS JOIN block USING (id) GROUP BY pack"))

    def has(self, key: bytes) -> bool:
        """Whether a copy of the block exists that is not known to be damaged."""
        return bool(self._db.execute("SELECT 1 FROM block WHERE key = ? AND id NOT IN damaged", (key,)).fetchall())

    def is_reusable(self, key: bytes) -> bool:
        """As `has`, without the packs that a prune may still delete."""
        query = "SELECT 1 FROM block WHERE key = ? AND id NOT IN damaged AND +pack NOT IN deleting"
        return bool(self._db.execute(query, (key,)).fetchall())

    def copies(self, key: bytes) -> list[tuple[str, Block]]:
        """Every copy of a block, with the path of its pack."""
        return find_copies(self._db, key)

    def last_pack(self) -> int:
        """The number of the pack that was added last."""
        return int(self._db.execute("SELECT coalesce(max(number), 0) FROM pack").fetchone()[0])

    def packs(self, after: int = 0) -> Iterator[tuple[int, str]]:
        """Number and path of the packs that are known when the iteration begins."""
        query, last = (
            "SELECT number, path FROM pack WHERE number > ? AND number <= ? ORDER BY 1 LIMIT 1",
            self.last_pack(),
        )
        while row := self._db.execute(query, (after, last)).fetchone():
            yield row
            after = row[0]

    def count_packs(self) -> int:
        return int(self._db.execute("SELECT count(*) FROM pack").fetchone()[0])

    def stored_bytes(self, pack: int) -> int:
        ((count,),) = self._db.execute("SELECT coalesce(sum(stored), 0) FROM block WHERE pack = ?", (pack,))
        return int(count)

    # --- what a prune keeps

    def keep(self, keys: Iterable[bytes]) -> None:
        """Mark the present copies of these blocks. Writes nothing."""
        for key in keys:
            for number in self._ids(key):
                self._kept.add(number)

    def kept_in(self, pack: int) -> list[Block]:
        """The marked blocks of a pack, in their order. A damaged one is left out if an undamaged copy exists."""
        query = f"{_BLOCK}, b.id FROM block b WHERE b.pack = ? AND {_NOT_REPLACED} ORDER BY b.start"
        return [Block(*fields) for *fields, number in self._db.execute(query, (pack,)) if number in self._kept]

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
            f"AND {_NOT_REPLACED} ORDER BY b.start",
            (pack,),
        )
        return [Block(*row) for row in rows]

    def mark_found(self, keys: Iterable[bytes]) -> None:
        self._db.executemany("UPDATE wanted SET found = 1 WHERE key = ?", ((key,) for key in keys))

    def is_found(self, key: bytes) -> bool:
        return self._db.execute("SELECT 1 FROM wanted WHERE key = ? AND found", (key,)).fetchone() is not None

    def has_found_all(self) -> bool:
        return self._db.execute("SELECT 1 FROM wanted WHERE NOT found LIMIT 1").fetchone() is None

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
