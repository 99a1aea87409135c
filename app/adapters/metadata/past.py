"""SQL that preserves objects for snapshots: hooks for every change of a version.

- `obj_past` has former heads. A row is in snapshot n when born < n <= died.
- The data of a past row is owned by the version whose `ref_id` is the row's `held_id`. That version is in
  `obj_version`, or in `obj_held` once it was removed from there, never in both.
- The caller begins and commits the transaction, and has locked the key.

Manual: docs/internals/snapshots.md.
"""

from dataclasses import replace
from typing import Final

from app.adapters.metadata import buckets, references, tiers
from app.adapters.metadata.database import (
    RELEASED_PARTS,
    SEQ_MAX,
    VALUE_COLUMNS,
    Result,
    SqlSession,
    attributes_of,
    attributes_text,
    version_of,
    version_values,
)
from app.core.model import BucketId, RefId, Version
from app.ports.snapshots import PastCursor

BY_KEY: Final = "obj_past INDEXED BY sqlite_autoindex_obj_past_1"
"""The planner would choose the index by death wherever a statement limits `died`."""

_MARKS: Final = ", ?" * (VALUE_COLUMNS.count(",") + 1)
_KEEP: Final = (
    f"INSERT INTO obj_past (bucket_id, key, died, born, held_id, seq, {VALUE_COLUMNS}) "
    f"VALUES (?, ?, ?, ?, ?, ?{_MARKS})"
)
_PUT_HELD: Final = f"REPLACE INTO obj_held (bucket_id, key, seq, {VALUE_COLUMNS}) VALUES (?, ?, ?{_MARKS})"
_HOLDING: Final = "WHERE bucket_id = ? AND key = ? AND held_id = ?"


def keep(db: SqlSession, head: Version, born: int, died: int) -> None:
    """Copy a head that is about to change."""
    db.execute(_KEEP, (head.bucket_id, head.key, died, born, head.ref_id, head.seq, *version_values(head)))


def holding_query(db: SqlSession, bucket_id: BucketId, key: bytes, ref_id: RefId) -> Result:
    """Finds a row if a past row needs the data of this version."""
    return db.execute(f"SELECT 1 FROM {BY_KEY} {_HOLDING} LIMIT 1", (bucket_id, key, ref_id))


def hold(db: SqlSession, version: Version) -> None:
    """Keep a removed version, and with it its data."""
    write_held(db, version)
    buckets.add_snapshot_usage(db, version.bucket_id, version.size)


def write_held(db: SqlSession, version: Version) -> None:
    """Write the columns of a held version."""
    db.execute(_PUT_HELD, (version.bucket_id, version.key, version.seq, *version_values(version)))


def release(db: SqlSession, version: Version) -> None:
    """Release the content or parts of a version that nothing needs, and its object at a remote."""
    tiers.free_object(db, version)
    if version.part_count > 0:
        references.queue_release(db, version.ref_id, RELEASED_PARTS)
    else:
        references.content_release(db, version.ref_id)


def follow(db: SqlSession, old: Version, new: Version) -> None:
    """Let past rows follow a change of the version that owns their data: its id, storage class and tier."""
    key = old.bucket_id, old.key
    if new.ref_id != old.ref_id:
        db.execute(f"UPDATE obj_past SET held_id = ? {_HOLDING}", (new.ref_id, *key, old.ref_id))
    storage_class, tier = new.attributes.storage_class, new.attributes.tier
    if (storage_class, tier) == (old.attributes.storage_class, old.attributes.tier):
        return
    rows = db.execute(f"SELECT died, attributes FROM {BY_KEY} {_HOLDING}", (*key, new.ref_id)).fetchall()
    db.executemany(
        "UPDATE obj_past SET storage_class = ?, attributes = ? WHERE bucket_id = ? AND key = ? AND died = ?",
        [
            (storage_class, attributes_text(replace(attributes_of(storage_class, text), tier=tier)), *key, died)
            for died, text in rows
        ],
    )


def held_query(db: SqlSession, bucket_id: BucketId, key: bytes, ref_id: RefId) -> Result:
    """The query of a held version, for `held_from_result`."""
    return db.execute(
        f"SELECT seq, {VALUE_COLUMNS} FROM obj_held WHERE bucket_id = ? AND key = ? AND ref_id = ?",
        (bucket_id, key, ref_id),
    )


def held_from_result(bucket_id: BucketId, key: bytes, result: Result) -> Version | None:
    """The held version, None when there is none."""
    row = result.fetchone()
    return None if row is None else version_of(bucket_id, key, row[0], row[1:])


def walk_held(db: SqlSession, after: tuple[BucketId, bytes, RefId], limit: int) -> list[Version]:
    """Held versions of all buckets by bucket id, key and `ref_id`."""
    rows = db.execute(
        f"SELECT bucket_id, key, seq, {VALUE_COLUMNS} FROM obj_held "
        "WHERE (bucket_id, key, ref_id) > (?, ?, ?) ORDER BY bucket_id, key, ref_id LIMIT ?",
        (*after, limit),
    ).fetchall()
    return [version_of(row[0], row[1], row[2], row[3:]) for row in rows]


def held_of_key(db: SqlSession, bucket_id: BucketId, key: bytes) -> list[Version]:
    """The held versions of a key. Once deleted snapshots are swept, there is at most one for each snapshot."""
    rows = db.execute(f"SELECT seq, {VALUE_COLUMNS} FROM obj_held WHERE bucket_id = ? AND key = ?", (bucket_id, key))
    return [version_of(bucket_id, key, row[0], row[1:]) for row in rows.fetchall()]


def check_step(db: SqlSession, after: PastCursor | None, limit: int) -> tuple[list[Version], PastCursor | None]:
    """See SnapshotStore.snapshot_check_step. One statement, because owners move between the two tables."""
    owns = "o.bucket_id = p.bucket_id AND o.key = p.key AND o.ref_id = p.held_id AND o.size >= p.size"
    rows = db.execute(
        f"SELECT bucket_id, key, died, EXISTS (SELECT 1 FROM obj_held o WHERE {owns}) "
        f"OR EXISTS (SELECT 1 FROM obj_version o WHERE {owns} AND o.seq_down = {SEQ_MAX} - p.seq), "
        f"seq, {VALUE_COLUMNS} FROM obj_past p "
        "WHERE (bucket_id, key, died) > (?, ?, ?) ORDER BY bucket_id, key, died LIMIT ?",
        (*(after or (b"", b"", 0)), limit),
    ).fetchall()
    ownerless = [version_of(row[0], row[1], row[4], row[5:]) for row in rows if not row[3]]
    return ownerless, tuple(rows[-1][:3]) if len(rows) == limit else None
