"""SQL that assigns bucket names to partitions, on MySQL. It runs in partition 0.

A name keeps its partition for good. Two buckets of one name therefore meet on one shard, where the unique key refuses
the second, and no interruption needs a recovery. A bucket from before schema 9 has no entry, and is in partition 0.
The caller begins and commits the transaction. Manual: docs/internals/sharding.md.
"""

from collections.abc import Sequence
from typing import Final

from app.adapters.metadata import background, buckets
from app.adapters.metadata.database import FOR_UPDATE, SqlSession
from app.adapters.metadata.row_sets import execute_for, rows_of
from app.core.errors import Conflict
from app.core.model import Bucket
from app.core.partitions import FIRST_SPREAD, partition_of, spread_partition

_SPREAD_NOTE: Final = "partitions/spread"  # how many names were spread


def find(db: SqlSession, name: str) -> int | None:
    """The partition of a name; None if it was never used."""
    entries = db.execute("SELECT number FROM bucket_name WHERE name = ?", (name.encode(),))
    existing = db.execute("SELECT bucket_id FROM bucket WHERE name = ?", (name,))
    partitions = [partition_of(bucket_id) for (bucket_id,) in existing] + [int(number) for (number,) in entries]
    return partitions[-1] if partitions else None


def assign(db: SqlSession, name: str, wanted: int) -> int:
    """Give a name this partition unless it has one; its partition."""
    found = find(db, name)
    row = name.encode(), wanted if found is None else found
    db.execute("INSERT INTO bucket_name (name, number) VALUES (?, ?) ON CONFLICT DO NOTHING", row)
    return int(db.execute(f"SELECT number FROM bucket_name WHERE name = ?{FOR_UPDATE}", row[:1]).fetchone()[0])


def spread(db: SqlSession, name: str) -> int:
    """As `assign`, with the next partition in turn."""
    db.execute("INSERT INTO note (name, document) VALUES (?, ?) ON CONFLICT DO NOTHING", (_SPREAD_NOTE, b"0"))
    ((document,),) = db.execute(f"SELECT document FROM note WHERE name = ?{FOR_UPDATE}", (_SPREAD_NOTE,)).fetchall()
    sequence = int(document) + 1 if document.isdigit() else 1
    background.note_put(db, _SPREAD_NOTE, b"%d" % sequence)
    return assign(db, name, spread_partition(sequence))


def require(db: SqlSession, bucket: Bucket) -> None:
    """Give a new bucket's name its partition. Raises Conflict if the name has another."""
    partition = partition_of(bucket.bucket_id)
    if assign(db, bucket.name, partition) != partition:
        raise Conflict(f"the bucket name {bucket.name} is taken")


def create_in_first(db: SqlSession, bucket: Bucket) -> None:
    """Create a bucket of partition 0. Raises Conflict."""
    require(db, bucket)
    buckets.create(db, bucket)


def spread_buckets(db: SqlSession, after: bytes, limit: int) -> list[tuple[bytes, str]]:
    """Ids and names of a shard's buckets outside partition 0, by id > `after`."""
    statement = "SELECT bucket_id, name FROM bucket WHERE bucket_id > ? ORDER BY bucket_id LIMIT ?"
    result = db.execute(statement, (max(after, bytes([FIRST_SPREAD])), limit))
    db.require_shard()
    return result.fetchall()


def in_use(db: SqlSession, names: Sequence[str]) -> list[str]:
    """Those of these names that a bucket of the session's shard has."""
    results = execute_for(db, "SELECT name FROM bucket WHERE name IN ({keys})", names)
    db.require_shard()
    return [name for (name,) in rows_of(results)]


def restore(db: SqlSession, existing: Sequence[tuple[bytes, str]]) -> None:
    """Write the entries of buckets, from `spread_buckets`."""
    rows = [(name.encode(), partition_of(bucket_id)) for bucket_id, name in existing]
    db.executemany("REPLACE INTO bucket_name (name, number) VALUES (?, ?)", rows)
