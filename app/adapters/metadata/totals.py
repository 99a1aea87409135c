"""SQL of the chunk totals: live chunks, their bytes, their references, and the bytes that contents list.

The totals cover the rows up to a position, which `count_step` advances through the three tables. A transaction counts
its changes only for rows that are covered. The totals are the slots of a reserved id in `bucket_usage`, so they need no
schema migration. The caller begins and commits the transaction. Manual: docs/internals/background.md, Accounting.

Each shard has a position and an id of its own, named after its partitions. A new shard therefore counts its rows again.
"""

from itertools import zip_longest
from typing import Any, Final

from app.adapters.metadata.database import FOR_SHARE, FOR_UPDATE, STATE_LIVE, SqlSession, unpack_entries
from app.core.model import ChunkId, RefId
from app.core.placement.savings import ChunkTotals

BACKGROUND_SLOT: Final = -1  # requests must not wait for the long transactions of garbage collection
_COUNT_SLOT: Final = -2
_ID: Final = b"chunk totals"  # shorter than the id of a bucket
_NOTE: Final = "totals/position"  # one of these bytes, then the last primary key that was counted:
_CHUNKS, _REFERENCES, _CONTENTS, _END = b"1", b"2", b"3", b"4"
_NO_CHANGE: Final = (0, b"")
# On MySQL, the counters are in the partition of their position. In that of the writer, a Reshard would separate the
# two, and a gateway that has not noticed it yet would insert the same key on a second shard.
_SHARD: Final = " /*! , shard */"
ADD: Final = (
    f"INSERT INTO bucket_usage (bucket_id, slot, objects, bytes, part_bytes, snapshot_bytes{_SHARD}) "
    f"SELECT ?, ?, ? * (document >= ?), ? * (document >= ?), ? * (document >= ?), ? * (document >= ?){_SHARD} "
    "FROM note WHERE name = ? "
    "ON CONFLICT (bucket_id, slot) DO UPDATE SET objects = objects + excluded.objects, bytes = bytes + excluded.bytes, "
    "part_bytes = part_bytes + excluded.part_bytes, snapshot_bytes = snapshot_bytes + excluded.snapshot_bytes"
)


def _id(db: SqlSession) -> bytes:
    shard = db.shard
    return _ID if shard.is_whole else _ID + bytes([shard.first, shard.end - 1])


def _note(db: SqlSession) -> str:
    shard = db.shard
    return _NOTE if shard.is_whole else f"{_NOTE}/{shard.first}-{shard.end - 1}"


class Tally:
    """Collects the changes of one operation, so that an object of one chunk costs one statement."""

    __slots__ = ("_chunks", "_pages", "_references")

    def __init__(self) -> None:
        self._chunks: list[tuple[int, bytes]] = []
        self._references: list[tuple[int, bytes]] = []
        self._pages: list[tuple[int, bytes]] = []

    def chunk(self, chunk_id: ChunkId, length: int) -> None:
        """A chunk became live or, with its negative length, was deleted."""
        self._chunks.append((length, _CHUNKS + chunk_id))

    def reference(self, chunk_id: ChunkId, ref_id: RefId, rows: int) -> None:
        """A reference was added (1), deleted (-1) or left as it was (0)."""
        if rows:
            self._references.append((rows, _REFERENCES + chunk_id + ref_id))

    def page(self, ref_id: RefId, page: int, size: int) -> None:
        """A page of a chunk list was added or, with its negative size, deleted."""
        self._pages.append((size, _CONTENTS + ref_id + page.to_bytes(4, "big")))

    def write(self, db: SqlSession, slot: int) -> None:
        """Add the changes to the totals. Reads no result, so it needs no round trip."""
        changes = zip_longest(self._chunks, self._references, self._pages, fillvalue=_NO_CHANGE)
        for (length, position), reference, page in changes:
            chunks = (length > 0) - (length < 0)
            db.execute(ADD, (_id(db), slot, chunks, position, length, position, *reference, *page, _note(db)))

    def write_sums(self, db: SqlSession, slot: int) -> None:
        """As `write`, for many changes: one round trip, and two statements in all."""
        row = db.execute(f"SELECT document FROM note WHERE name = ?{FOR_SHARE}", (_note(db),)).fetchone()
        if row is None:
            return
        lengths, references, pages = (
            [change for change, position in changes if position <= row[0]]
            for changes in (self._chunks, self._references, self._pages)
        )
        sums = sum((length > 0) - (length < 0) for length in lengths), sum(lengths), sum(references), sum(pages)
        db.execute(ADD, (_id(db), slot, *(value for total in sums for value in (total, b"")), _note(db)))


def is_total_row(table: str, key: Any) -> bool:
    """Whether a row of any table belongs to the totals. `key`: the first column of its primary key."""
    return bool((table == "note" and key.startswith(_NOTE)) or (table == "bucket_usage" and key.startswith(_ID)))


def listed_bytes(entries: bytes | None) -> int:
    """The size of the chunks of a content page, repetitions included."""
    return sum(entry.length for entry in unpack_entries(entries or b""))


def read(db: SqlSession) -> ChunkTotals:
    """See MetadataStore.chunk_totals."""
    ((position, *sums),) = db.execute(
        "SELECT (SELECT document FROM note WHERE name = ?), sum(objects), sum(bytes), sum(part_bytes), "
        "sum(snapshot_bytes) FROM bucket_usage WHERE bucket_id = ?",
        (_note(db), _id(db)),
    ).fetchall()
    chunks, chunk_bytes, references, content_bytes = (max(0, int(each or 0)) for each in sums)
    if position == _END:
        return ChunkTotals(chunks, chunk_bytes, references, content_bytes, is_complete=True)
    if position and position.startswith(_CHUNKS):  # chunk ids are hashes, so the position is the share that was counted
        chunks = (chunks << 32) // (int.from_bytes(position[1:5], "big") + 1)
    return ChunkTotals(chunks, references=max(chunks, references))


def reset(db: SqlSession) -> None:
    """See MetadataStore.totals_reset."""
    db.execute("DELETE FROM note WHERE name = ?", (_note(db),))
    _delete_counters(db)


def _delete_counters(db: SqlSession) -> None:
    """Also those of former shards, with their positions."""
    db.execute("DELETE FROM note WHERE name >= ? AND name < ? AND name <> ?", (_NOTE, f"{_NOTE}0", _note(db)))
    db.execute("DELETE FROM bucket_usage WHERE bucket_id >= ? AND bucket_id <= ?", (_ID, _ID + b"\xff\xff"))


def read_ahead(db: SqlSession, limit: int) -> None:
    """Load the rows of the next step into the cache, so that SQLite's write lock is not held during disk reads."""
    for (position,) in db.execute("SELECT document FROM note WHERE name = ?", (_note(db),)).fetchall():
        _count(db, position, limit)


def count_step(db: SqlSession, limit: int) -> bool:
    """See MetadataStore.totals_count_step."""
    db.execute("INSERT INTO note (name, document) VALUES (?, ?) ON CONFLICT DO NOTHING", (_note(db), _CHUNKS))
    ((position,),) = db.execute(f"SELECT document FROM note WHERE name = ?{FOR_UPDATE}", (_note(db),)).fetchall()
    if position == _END:
        return False
    if position == _CHUNKS or not _CHUNKS < position < _END:  # new or damaged
        position = _CHUNKS
        _delete_counters(db)
    position, sums = _count(db, position, limit)
    db.execute("UPDATE note SET document = ? WHERE name = ?", (position, _note(db)))
    db.execute(ADD, (_id(db), _COUNT_SLOT, *(value for each in sums for value in (each, b"")), _note(db)))
    return bool(position != _END)


def _count(db: SqlSession, position: bytes, limit: int) -> tuple[bytes, list[int]]:
    """The next position, and the sums of the rows up to it. Continues with the next table when one ends."""
    sums = [0, 0, 0, 0]
    if position.startswith(_CHUNKS):
        rows = db.execute(
            "SELECT chunk_id, length FROM chunk WHERE chunk_id > ? AND state = ? ORDER BY chunk_id LIMIT ?",
            (position[1:], STATE_LIVE, limit),
        ).fetchall()
        sums[:2] = len(rows), sum(length for _, length in rows)
        position = _CHUNKS + rows[-1][0] if len(rows) == limit else _REFERENCES
    if position.startswith(_REFERENCES):
        rows = db.execute(
            "SELECT chunk_id, ref_id FROM chunk_ref WHERE (chunk_id, ref_id) > (?, ?) "
            "ORDER BY chunk_id, ref_id LIMIT ?",
            (position[1:33], position[33:], limit),
        ).fetchall()
        sums[2] = len(rows)
        position = _REFERENCES + rows[-1][0] + rows[-1][1] if len(rows) == limit else _CONTENTS
    if position.startswith(_CONTENTS):
        rows = db.execute(
            "SELECT ref_id, page, entries FROM content WHERE (ref_id, page) > (?, ?) ORDER BY ref_id, page LIMIT ?",
            (position[1:17], int.from_bytes(position[17:21], "big"), limit),
        ).fetchall()
        sums[3] = sum(listed_bytes(entries) for _, _, entries in rows)
        position = _CONTENTS + rows[-1][0] + rows[-1][1].to_bytes(4, "big") if len(rows) == limit else _END
    return position, sums
