"""SQL that postpones queued deletions for backups and reads. The caller begins and commits the transaction."""

from collections.abc import Callable, Collection, Mapping, Sequence

from app.adapters.metadata.background import note_put
from app.adapters.metadata.database import FOR_UPDATE, SqlSession
from app.core.backup_holds import BLOB_QUEUE, HELD_MS, TOTALS_NOTE
from app.core.model import BlobId, RefId


def blobs_queued(db: SqlSession, blob_ids: Sequence[BlobId]) -> dict[BlobId, int]:
    """See MetadataStore.blobs_queued."""
    results = [db.execute("SELECT blob_id, not_before_ms FROM blob_gc WHERE blob_id = ?", (one,)) for one in blob_ids]
    return dict(row for result in results for row in result.fetchall())


def contents_released(db: SqlSession, ref_ids: Collection[RefId]) -> set[RefId]:
    """See MetadataStore.contents_released."""
    statement = (
        "SELECT EXISTS (SELECT 1 FROM release_outbox WHERE ref_id = ?) "
        "OR NOT (EXISTS (SELECT 1 FROM content WHERE ref_id = ?) OR EXISTS (SELECT 1 FROM part WHERE upload_id = ?))"
    )
    results = {ref_id: db.execute(statement, (ref_id,) * 3) for ref_id in ref_ids}
    return {ref_id for ref_id, result in results.items() if result.fetchall()[0][0]}


def hold(db: SqlSession, queue: str, number: int, sizes: Mapping[bytes, int]) -> None:
    """See MetadataStore.deletions_hold."""
    note, total = _lock_total(db, queue, number)
    note_put(db, note, b"%d" % (total + postpone(db, queue, number, sizes)))


def postpone(db: SqlSession, queue: str, number: int, sizes: Mapping[bytes, int]) -> int:
    """The part of `hold` that each shard does. Returns the bytes that it has postponed."""
    table, key, due, scope, values = _columns(queue)
    statement = f"UPDATE {table} SET {due} = ? WHERE {scope}{key} = ? AND {due} < ?"
    results = {one: db.execute(statement, (HELD_MS + number, *values, one, HELD_MS)) for one in sorted(sizes)}
    return sum(sizes[one] for one, result in results.items() if result.rowcount)


def add_to_total(db: SqlSession, queue: str, number: int, size: int) -> None:
    """The part of `hold` that the first shard does. The deletions of a hold are released only while it has a total."""
    note, total = _lock_total(db, queue, number)
    note_put(db, note, b"%d" % (total + size))


def release_step(
    db: SqlSession, queue: str, number: int, limit: int, on_others: Callable[[SqlSession], list[int]] | None = None
) -> int:
    """See MetadataStore.deletions_release_step. `on_others` runs `make_due` on the other shards."""
    note, _ = _lock_total(db, queue, number)
    released = [make_due(db, queue, number, limit), *(on_others(db) if on_others else ())]
    if max(released) < limit:
        note_put(db, note, None)
    return sum(released)


def make_due(db: SqlSession, queue: str, number: int, limit: int) -> int:
    """The part of `release_step` that each shard does."""
    table, key, due, scope, values = _columns(queue)
    held = (*values, HELD_MS + number)
    rows = db.execute(f"SELECT {key} FROM {table} WHERE {scope}{due} = ? LIMIT ?", (*held, limit)).fetchall()
    statement = f"UPDATE {table} SET {due} = ? WHERE {scope}{due} = ? AND {key} = ?"
    db.executemany(statement, [(-number, *held, one) for (one,) in rows])
    return len(rows)


def _lock_total(db: SqlSession, queue: str, number: int) -> tuple[str, int]:
    note = f"{TOTALS_NOTE}{number}/{queue}"
    row = db.execute(f"SELECT document FROM note WHERE name = ?{FOR_UPDATE}", (note,)).fetchone()
    return note, int(row[0]) if row is not None and row[0].isdigit() else 0


def _columns(queue: str) -> tuple[str, str, str, str, tuple[str, ...]]:
    """Table, id column, time column, and the condition that selects the queue with its values."""
    if queue == BLOB_QUEUE:
        return "blob_gc", "blob_id", "not_before_ms", "", ()
    return "task", "task_id", "due_ms", "queue = ? AND ", (queue,)
