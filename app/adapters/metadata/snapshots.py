"""SQL of snapshots: taking, finding, locking and deleting them, and the sweep after a deletion.

The caller begins and commits the transaction. Manual: docs/internals/snapshots.md.
"""

import struct
from bisect import bisect_right
from collections.abc import Iterable
from typing import Final

from app.adapters.metadata import background, buckets, past
from app.adapters.metadata.database import FOR_SHARE, SEQ_MAX, SqlSession
from app.core.errors import Missing
from app.core.model import BucketId, RefId, Task, iso_time
from app.core.s3.versions import MIGRATION_CONFIG
from app.core.snapshot_model import (
    SNAPSHOTS_MAX,
    BucketMigrating,
    Snapshot,
    SnapshotExists,
    SnapshotLocked,
    TooManySnapshots,
)

SWEEP_QUEUE: Final = "snapshot-sweeps"
"""Deleted snapshots. Id: the bucket's id and the number. Body: `died` and key of the last row that was examined."""

_NUMBER: Final = struct.Struct(">Q")
_COLUMNS: Final = "snapshot_id, name, created_ms, locked_until_ms, expires_ms, origin, number"
_READ: Final = (
    f"SELECT s.bucket_id, b.name, s.{_COLUMNS.replace(', ', ', s.')} "
    "FROM snapshot s JOIN bucket b ON b.bucket_id = s.bucket_id WHERE "
)
_ONE: Final = "WHERE bucket_id = ? AND number = ?"


def take(db: SqlSession, snapshot: Snapshot) -> Snapshot:
    """See SnapshotStore.snapshot_take. Writers hold the bucket's row shared, so its lock waits for them."""
    bucket_id = snapshot.bucket_id
    buckets.require(db, bucket_id)
    ((name, epoch, count, is_taken, is_migrating),) = db.execute(
        "SELECT name, epoch, (SELECT count(*) FROM snapshot s WHERE s.bucket_id = :bucket), "
        "EXISTS (SELECT 1 FROM snapshot s WHERE s.bucket_id = :bucket AND s.name = :name), "
        "EXISTS (SELECT 1 FROM bucket_config c WHERE c.bucket_id = :bucket AND c.kind = :kind) "
        "FROM bucket WHERE bucket_id = :bucket",
        {"bucket": bucket_id, "name": snapshot.name, "kind": MIGRATION_CONFIG},
    ).fetchall()
    if is_migrating:
        raise BucketMigrating(f"bucket {name} is being migrated; finish the migration first")
    if is_taken:
        raise SnapshotExists(f"bucket {name} already has a snapshot named {snapshot.name}")
    if count >= SNAPSHOTS_MAX:
        raise TooManySnapshots(f"bucket {name} has the maximum of {SNAPSHOTS_MAX} snapshots; delete one first")
    taken = snapshot._replace(bucket=name, number=epoch + 1)
    db.execute(
        "UPDATE bucket SET epoch = ?, newest_snapshot = ? WHERE bucket_id = ?", (taken.number, taken.number, bucket_id)
    )
    db.execute(f"INSERT INTO snapshot (bucket_id, {_COLUMNS}) VALUES (?, ?, ?, ?, ?, ?, ?, ?)", (bucket_id, *taken[2:]))
    return taken


def begin_epoch(db: SqlSession, bucket_id: BucketId) -> int:
    """See SnapshotStore.epoch_begin."""
    buckets.require(db, bucket_id)
    ((epoch,),) = db.execute("SELECT epoch FROM bucket WHERE bucket_id = ?", (bucket_id,)).fetchall()
    db.execute("UPDATE bucket SET epoch = ? WHERE bucket_id = ?", (epoch + 1, bucket_id))
    return int(epoch) + 1


def of_bucket(db: SqlSession, bucket_id: BucketId) -> list[Snapshot]:
    """The snapshots of a bucket, oldest first."""
    return _read(db, "s.bucket_id = ? ORDER BY s.number", bucket_id)


def get(db: SqlSession, bucket_id: BucketId, name: str) -> Snapshot:
    """Raises Missing."""
    found = _read(db, "s.bucket_id = ? AND s.name = ?", bucket_id, name)
    return _one(each for each in found if each.name == name)  # MySQL before 8.0.17 ignores trailing spaces


def by_id(db: SqlSession, snapshot_id: bytes) -> Snapshot:
    """Raises Missing."""
    return _one(_read(db, "s.snapshot_id = ?", snapshot_id))


def bucket_names(db: SqlSession, owner: str, limit: int) -> list[str]:
    """The buckets of an account that have snapshots."""
    statement = "SELECT name FROM bucket WHERE owner = ? AND newest_snapshot > 0 ORDER BY name LIMIT ?"
    return [name for (name,) in db.execute(statement, (owner, limit)).fetchall()]


def latest(db: SqlSession) -> Snapshot | None:
    """The newest snapshot of all buckets."""
    where = "s.created_ms = (SELECT max(created_ms) FROM snapshot) ORDER BY s.number DESC LIMIT 1"
    return next(iter(_read(db, where)), None)


def expired(db: SqlSession, now_ms: int, limit: int) -> list[Snapshot]:
    """Snapshots that have expired and are not locked."""
    where = "s.expires_ms > 0 AND s.expires_ms <= ? AND s.locked_until_ms <= ? ORDER BY s.expires_ms LIMIT ?"
    return _read(db, where, now_ms, now_ms, limit)


def lock(db: SqlSession, snapshot: Snapshot, until_ms: int) -> Snapshot:
    """Extend a snapshot's lock. Raises Missing, SnapshotLocked."""
    found = _locked(db, snapshot)
    if until_ms < found.locked_until_ms:
        raise SnapshotLocked(f"{_lock_text(found)}, and a lock can only be extended")
    db.execute(f"UPDATE snapshot SET locked_until_ms = ? {_ONE}", (until_ms, found.bucket_id, found.number))
    return found._replace(locked_until_ms=until_ms)


def delete(db: SqlSession, snapshot: Snapshot, now_ms: int) -> None:
    """Delete a snapshot and queue its sweep. Raises Missing, SnapshotLocked."""
    found = _locked(db, snapshot)
    if found.locked_until_ms > now_ms:
        raise SnapshotLocked(f"{_lock_text(found)}, and cannot be deleted before then")
    bucket_id, number = found.bucket_id, _NUMBER.pack(found.number)
    db.execute(f"DELETE FROM snapshot {_ONE}", (bucket_id, found.number))
    ((newest,),) = db.execute("SELECT max(number) FROM snapshot WHERE bucket_id = ?", (bucket_id,)).fetchall()
    db.execute("UPDATE bucket SET newest_snapshot = ? WHERE bucket_id = ?", (newest or 0, bucket_id))
    background.tasks_put(db, SWEEP_QUEUE, [Task(bucket_id + number, 0, number)])


def _locked(db: SqlSession, snapshot: Snapshot) -> Snapshot:
    buckets.require(db, snapshot.bucket_id)
    return _one(_read(db, "s.snapshot_id = ? AND s.bucket_id = ?", snapshot.snapshot_id, snapshot.bucket_id))


def _lock_text(snapshot: Snapshot) -> str:
    return f"snapshot {snapshot.name} of bucket {snapshot.bucket} is locked until {iso_time(snapshot.locked_until_ms)}"


def _read(db: SqlSession, where: str, *values: object) -> list[Snapshot]:
    return [Snapshot(*row) for row in db.execute(_READ + where, values).fetchall()]


def _one(found: Iterable[Snapshot]) -> Snapshot:
    for snapshot in found:
        return snapshot
    raise Missing("the snapshot does not exist")


def sweep(db: SqlSession, task: Task, limit: int) -> None:
    """Continue the sweep of a task of SWEEP_QUEUE.

    Only rows that died before the next snapshot can have lost their last one. The task merely selects rows: each is
    checked against the snapshots that exist, which are read afterwards, so that they include any that it was kept for.
    """
    bucket_id, number = task.task_id[: -_NUMBER.size], _NUMBER.unpack(task.task_id[-_NUMBER.size :])[0]
    after = _NUMBER.unpack_from(task.body)[0], task.body[_NUMBER.size :]
    ((following,),) = db.execute(
        "SELECT min(number) FROM snapshot WHERE bucket_id = ? AND number > ?", (bucket_id, number)
    ).fetchall()
    rows = db.execute(
        "SELECT died, key, born FROM obj_past INDEXED BY obj_past_by_death "
        "WHERE bucket_id = ? AND (died, key) > (?, ?) AND died < ? ORDER BY died, key LIMIT ?",
        (bucket_id, *after, following or SEQ_MAX, limit),
    ).fetchall()
    numbers = [
        each for (each,) in db.execute("SELECT number FROM snapshot WHERE bucket_id = ? ORDER BY number", (bucket_id,))
    ]
    unused = [(key, died) for died, key, born in rows if bisect_right(numbers, born) == bisect_right(numbers, died)]
    if unused:
        _remove_rows(db, bucket_id, unused)
    if len(rows) < limit:
        background.tasks_done(db, SWEEP_QUEUE, [task.task_id])
    else:
        background.tasks_put(db, SWEEP_QUEUE, [task._replace(body=_NUMBER.pack(rows[-1][0]) + rows[-1][1])])


def _remove_rows(db: SqlSession, bucket_id: BucketId, rows: list[tuple[bytes, int]]) -> None:
    """Delete past rows by key and `died`, and the held versions that no other row needs."""
    db.lock_keys(bucket_id, *(key for key, _ in rows))
    bucket = db.execute(f"SELECT 1 FROM bucket WHERE bucket_id = ?{FOR_SHARE}", (bucket_id,))
    one = "FROM obj_past WHERE bucket_id = ? AND key = ? AND died = ?"
    # Read under the locks, because an append changes `held_id`.
    results = [(key, db.execute(f"SELECT held_id {one}", (bucket_id, key, died))) for key, died in rows]
    owners = {(key, held_id) for key, result in results for (held_id,) in result.fetchall()}
    has_bucket = bool(bucket.fetchall())
    db.executemany(f"DELETE {one}", [(bucket_id, *row) for row in rows])
    released = _release_unneeded(db, bucket_id, sorted(owners))
    if has_bucket:  # it can be deleted before the sweep of its last snapshot
        buckets.add_snapshot_usage(db, bucket_id, -released)


def _release_unneeded(db: SqlSession, bucket_id: BucketId, owners: list[tuple[bytes, RefId]]) -> int:
    """Release those of these versions that are held and that no past row needs; the sum of their sizes."""
    results = [
        (key, past.holding_query(db, bucket_id, key, ref_id), past.held_query(db, bucket_id, key, ref_id))
        for key, ref_id in owners
    ]
    found = [(needed.fetchall(), past.held_from_result(bucket_id, key, held)) for key, needed, held in results]
    unneeded = [version for needed, version in found if version is not None and not needed]
    for version in unneeded:
        db.execute(
            "DELETE FROM obj_held WHERE bucket_id = ? AND key = ? AND ref_id = ?",
            (bucket_id, version.key, version.ref_id),
        )
        past.release(db, version)
    return sum(version.size for version in unneeded)
