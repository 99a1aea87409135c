"""SQL of the deletions that wait for a device. The caller begins and commits the transaction.

The row of `blob_gc` remains the only authority to delete a blob: a task of a device merely says where to try again.
Tasks and totals are in partition 0. Formats: app/core/device_queues.py.
"""

from collections.abc import Callable, Collection, Mapping, Sequence
from typing import Final

from app.adapters.metadata.background import UNPROVEN, blobs_removed, note_put, notes_scan, tasks_add, tasks_done
from app.adapters.metadata.database import FOR_UPDATE, SqlSession
from app.adapters.metadata.row_sets import execute_for, rows_of
from app.core.device_queues import MARKER_NOTE, TOTAL_NOTE, WAITING_MS, QueueTotal, queue_of
from app.core.model import BlobId, Task

_ROWS: Final = "blob_gc g INDEXED BY sqlite_autoindex_blob_gc_1 WHERE g.blob_id IN ({keys})"
_TASKS: Final = "task INDEXED BY sqlite_autoindex_task_1 WHERE queue = ? AND task_id IN ({keys})"
_DEVICES_MAX: Final = 1_000_000


OnRows = Callable[[SqlSession, Callable[[SqlSession, Collection[BlobId]], int], Collection[BlobId]], int]
"""Applies an operation to the rows that these blobs have in `blob_gc`, on whichever shards; the sum of its results."""


def in_session(
    db: SqlSession, operation: Callable[[SqlSession, Collection[BlobId]], int], blob_ids: Collection[BlobId]
) -> int:
    """OnRows for a single shard."""
    return operation(db, blob_ids)


def defer(db: SqlSession, by_device: Mapping[int, Mapping[BlobId, int]], now_ms: int) -> None:
    """See MetadataStore.deletions_defer."""
    add_tasks(db, by_device, now_ms)
    _mark_waiting(db, {blob_id for sizes in by_device.values() for blob_id in sizes})


def leave_to_tasks(db: SqlSession, by_device: Mapping[int, Collection[BlobId]], on_rows: OnRows) -> None:
    """The rest of `defer` on several shards, once `add_tasks` is committed. A blob whose task was finished meanwhile
    stays due, because nothing would end its wait."""
    _lock_queues(db)
    results = [
        execute_for(db, f"SELECT task_id FROM {_TASKS}", blob_ids, queue_of(device))
        for device, blob_ids in by_device.items()
    ]
    on_rows(db, _mark_waiting, {blob_id for result in results for (blob_id,) in rows_of(result)})


def _mark_waiting(db: SqlSession, blob_ids: Collection[BlobId]) -> int:
    update = f"UPDATE blob_gc SET not_before_ms = {WAITING_MS} WHERE blob_id = ? AND not_before_ms < {WAITING_MS}"
    db.executemany(update, zip(sorted(blob_ids)))
    return len(blob_ids)


def add_tasks(db: SqlSession, by_device: Mapping[int, Mapping[BlobId, int]], now_ms: int) -> None:
    """The first part of `defer`."""
    _lock_queues(db)
    totals = _totals(db)
    for device, sizes in by_device.items():
        queue = queue_of(device)
        known = {row[0] for row in rows_of(execute_for(db, f"SELECT task_id FROM {_TASKS}", sizes, queue))}
        added = {blob_id: size for blob_id, size in sizes.items() if blob_id not in known}
        tasks_add(db, queue, [Task(blob_id, now_ms, b"%d" % size) for blob_id, size in sorted(added.items())])
        total = totals.get(device, QueueTotal()).plus(len(added), sum(added.values()))
        note_put(db, f"{TOTAL_NOTE}{device}", total.encode())


def waiting(db: SqlSession, blob_ids: Collection[BlobId]) -> list[BlobId]:
    """See MetadataStore.deletions_waiting."""
    statement = f"SELECT g.blob_id FROM {_ROWS} AND g.not_before_ms = {WAITING_MS} AND NOT {UNPROVEN}"
    return [blob_id for (blob_id,) in rows_of(execute_for(db, statement, blob_ids))]


def finish(db: SqlSession, device: int, blob_ids: Sequence[BlobId], on_rows: OnRows = in_session) -> int:
    """See MetadataStore.deletions_finish. Other shards commit first: a task without its row is finished again."""
    _lock_queues(db)
    queue = queue_of(device)
    sizes = rows_of(execute_for(db, f"SELECT body FROM {_TASKS}", blob_ids, queue))
    tasks_done(db, queue, blob_ids)
    totals = _totals(db)
    total = totals.pop(device, QueueTotal()).plus(-len(sizes), -sum(int(size) for (size,) in sizes if size.isdigit()))
    is_empty = db.execute("SELECT 1 FROM task WHERE queue = ? LIMIT 1", (queue,)).fetchone() is None
    note_put(db, f"{TOTAL_NOTE}{device}", None if is_empty else total.encode())
    if is_empty and not totals:
        note_put(db, MARKER_NOTE, None)

    results = [execute_for(db, f"SELECT task_id FROM {_TASKS}", blob_ids, queue_of(other)) for other in totals]
    elsewhere = {blob_id for result in results for (blob_id,) in rows_of(result)}
    return on_rows(db, _remove_waiting, set(blob_ids) - elsewhere)


def _remove_waiting(db: SqlSession, blob_ids: Collection[BlobId]) -> int:
    statement = f"SELECT g.blob_id FROM {_ROWS} AND g.not_before_ms = {WAITING_MS}"
    removed = [blob_id for (blob_id,) in rows_of(execute_for(db, statement, blob_ids))]
    blobs_removed(db, removed)
    return len(removed)


def _lock_queues(db: SqlSession) -> None:
    """One transaction at a time: two devices that finish together must not each leave a blob to the other."""
    db.execute("INSERT INTO note (name, document) VALUES (?, ?) ON CONFLICT DO NOTHING", (MARKER_NOTE, b"0"))
    db.execute(f"SELECT 1 FROM note WHERE name = ?{FOR_UPDATE}", (MARKER_NOTE,))


def _totals(db: SqlSession) -> dict[int, QueueTotal]:
    notes = notes_scan(db, TOTAL_NOTE, "", _DEVICES_MAX)
    return QueueTotal.by_device({name.removeprefix(TOTAL_NOTE): document for name, document in notes})
