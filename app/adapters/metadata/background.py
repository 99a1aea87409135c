"""SQL of background work: garbage collection, moves of chunks, durable queues, notes, leases, row counts.

- The caller begins and commits the transaction.
- Each step of garbage collection is bounded, and may be repeated or run by several processes at once.

Manual: docs/internals/storage.md (Garbage collection) and docs/internals/background.md.
"""

from collections.abc import Callable, Sequence
from typing import Any, Final, NamedTuple

from app.adapters.metadata import references
from app.adapters.metadata.database import (
    FOR_UPDATE,
    INTENT_OPEN,
    STATE_LIVE,
    SqlSession,
    pack_entries,
    unpack_entries,
)
from app.adapters.metadata.release import release_chunks
from app.adapters.metadata.row_sets import execute_for
from app.adapters.metadata.totals import Tally
from app.core.backup_holds import HELD_MS
from app.core.errors import Conflict, Missing
from app.core.limits import BLOB_QUEUE_AHEAD_MS_MAX
from app.core.model import BlobId, ChunkEntry, ChunkId, FoundBlob, GcCounts, ReferencedBlob, RefId, Task
from app.core.partitions import partition_of
from app.ports.metadata import EVENT_QUEUE, ChunkMove, CountCursor

KEPT: Final = (  # finds a row if the blob is its chunk's, or if its write attempt still references the chunk
    "SELECT 1 FROM chunk WHERE chunk_id = ? AND blob_id = ? "
    "UNION ALL SELECT 1 FROM chunk_ref WHERE chunk_id = ? AND ref_id = ? LIMIT 1"
)
UNPROVEN: Final = (  # of a row `g` of blob_gc: its chunk is unknown, or still in this blob
    "(g.chunk_id IS NULL OR EXISTS (SELECT 1 FROM chunk c WHERE c.chunk_id = g.chunk_id AND c.blob_id = g.blob_id))"
)


def intents_expire_step(db: SqlSession, now_ms: int, limit: int) -> int:
    """Abort expired intents and queue their references for release. The number aborted."""
    rows = db.execute(
        "SELECT ref_id FROM intent WHERE state = ? AND expires_ms <= ? ORDER BY expires_ms LIMIT ?",
        (INTENT_OPEN, now_ms, limit),
    ).fetchall()
    return sum(references.intent_abort(db, ref_id) for (ref_id,) in rows)


def blobs_due(db: SqlSession, now_ms: int, limit: int) -> list[BlobId]:
    """Blobs whose grace period has ended and that their chunk's row does not name, longest waiting first."""
    rows = db.execute(
        f"SELECT g.blob_id FROM blob_gc g WHERE g.not_before_ms <= ? AND NOT {UNPROVEN} "
        "ORDER BY g.not_before_ms LIMIT ?",
        (now_ms, limit),
    ).fetchall()
    return [blob_id for (blob_id,) in rows]


def blobs_withdraw_step(db: SqlSession, now_ms: int, limit: int) -> int:
    """See MetadataStore.blobs_withdraw_step."""
    due = db.execute(
        f"SELECT g.blob_id, {UNPROVEN} FROM blob_gc g WHERE g.not_before_ms <= ? ORDER BY g.not_before_ms LIMIT ?",
        (now_ms, limit),
    )
    misdated = db.execute(
        "SELECT blob_id FROM blob_gc WHERE not_before_ms > ? AND not_before_ms < ? LIMIT ?",
        (now_ms + BLOB_QUEUE_AHEAD_MS_MAX, HELD_MS, limit),
    )
    withdrawn = [blob_id for blob_id, unproven in due if unproven] + [blob_id for (blob_id,) in misdated]
    blobs_removed(db, withdrawn)
    return len(withdrawn)


def blobs_removed(db: SqlSession, blob_ids: Sequence[BlobId]) -> None:
    """Dequeue blobs that were removed from their devices."""
    db.executemany("DELETE FROM blob_gc WHERE blob_id = ?", [(blob_id,) for blob_id in blob_ids])


def blobs_queue_orphans(db: SqlSession, claims: Sequence[FoundBlob], not_before_ms: int) -> int:
    """Queue the orphans among blobs: no chunk row names them, and their write attempt holds no reference."""
    results = [(claim, db.execute(KEPT, kept_values(claim))) for claim in claims]
    orphans = [claim for claim, kept in results if kept.fetchone() is None]
    return sum(_queue_orphan(db, claim, not_before_ms) for claim in orphans)


def references_scrub_step(
    db: SqlSession, after: tuple[ChunkId, RefId] | None, limit: int
) -> tuple[list[tuple[ChunkId, RefId]], tuple[ChunkId, RefId] | None]:
    """Check `limit` references, and find those whose attempt has no intent, content or outbox row.

    No transaction leaves such a reference, so it shows damage, and it is kept. Returns them, and the reference to
    continue after; None after the last.
    """
    rows = db.execute(
        "SELECT r.chunk_id, r.ref_id, EXISTS (SELECT 1 FROM intent i WHERE i.ref_id = r.ref_id) "
        "OR EXISTS (SELECT 1 FROM content c WHERE c.ref_id = r.ref_id AND c.page = 0) "
        "OR EXISTS (SELECT 1 FROM release_outbox o WHERE o.ref_id = r.ref_id) "
        "FROM chunk_ref r WHERE (r.chunk_id, r.ref_id) > (?, ?) ORDER BY r.chunk_id, r.ref_id LIMIT ?",
        (*(after or (b"", b"")), limit),
    ).fetchall()
    ownerless = [(chunk_id, ref_id) for chunk_id, ref_id, is_alive in rows if not is_alive]
    return ownerless, (rows[-1][0], rows[-1][1]) if len(rows) == limit else None


def chunk_move(db: SqlSession, move: ChunkMove) -> None:
    """Replace a chunk of a content by the same bytes in another redundancy profile. See MetadataStore.chunk_move."""
    row = db.execute(
        f"SELECT entries FROM content WHERE ref_id = ? AND page = ?{FOR_UPDATE}", (move.ref_id, move.page)
    ).fetchone()
    if row is None:
        raise Missing("the content no longer exists")
    before = unpack_entries(row[0] or b"")
    if move.old not in before:
        raise Conflict("the content no longer refers to this blob")
    tally = Tally()
    blob_id = references.add_reference(db, move.ref_id, move.new, move.uploaded, tally)
    new = move.new._replace(blob_id=blob_id)
    after = tuple(new if entry == move.old else entry for entry in before)
    db.execute(
        "UPDATE content SET entries = ? WHERE ref_id = ? AND page = ?", (pack_entries(after), move.ref_id, move.page)
    )
    if not _refers(db, move.old, move):
        link = (move.old.chunk_id, move.ref_id)
        deleted = db.execute("DELETE FROM chunk_ref WHERE chunk_id = ? AND ref_id = ?", link)
        release_chunks(db, [move.old.chunk_id], move.not_before_ms, tally)
        tally.reference(*link, -deleted.rowcount)
    tally.write(db, db.usage_slot)


def _refers(db: SqlSession, old: ChunkEntry, move: ChunkMove) -> bool:
    """Whether any page of the content still refers to the old chunk. Only contents over 8 GiB have several pages."""
    pages = db.execute("SELECT entries FROM content WHERE ref_id = ?", (move.ref_id,)).fetchall()
    return any(entry.chunk_id == old.chunk_id for (packed,) in pages for entry in unpack_entries(packed or b""))


def chunks_walk(db: SqlSession, after: ChunkId, limit: int) -> list[ReferencedBlob]:
    """Live chunks by id, with the number of their references."""
    rows = db.execute(
        "SELECT c.chunk_id, c.blob_id, c.length, "
        "(SELECT count(*) FROM chunk_ref r WHERE r.chunk_id = c.chunk_id) "
        "FROM chunk c WHERE c.chunk_id > ? AND c.state = ? ORDER BY c.chunk_id LIMIT ?",
        (after, STATE_LIVE, limit),
    ).fetchall()
    return [ReferencedBlob(*row) for row in rows]


def chunk_references(db: SqlSession, chunk_id: ChunkId, after: RefId, limit: int) -> list[RefId]:
    """See MetadataStore.chunk_references."""
    statement = "SELECT ref_id FROM chunk_ref WHERE chunk_id = ? AND ref_id > ? ORDER BY ref_id LIMIT ?"
    return [ref_id for (ref_id,) in db.execute(statement, (chunk_id, after, limit)).fetchall()]


def kept_values(claim: FoundBlob) -> tuple[bytes, ...]:
    """The values of the statement KEPT."""
    return claim.chunk_id, claim.blob_id, claim.chunk_id, claim.ref_id


def _queue_orphan(db: SqlSession, claim: FoundBlob, not_before_ms: int) -> bool:
    """Queue a blob, then check again that it is an orphan.

    A commit publishes a chunk first and then reads the queue. So of two concurrent transactions at least one sees the
    other, also when the chunk has no row that could be locked.
    """
    db.partition = partition_of(claim.ref_id)
    if not references.queue_blob(db, claim.chunk_id, claim.blob_id, not_before_ms):
        return False
    db.execute("SELECT 1 FROM chunk WHERE chunk_id = ?" + FOR_UPDATE, (claim.chunk_id,))
    if db.execute(KEPT, kept_values(claim)).fetchone() is None:
        return True
    db.execute("DELETE FROM blob_gc WHERE blob_id = ?", (claim.blob_id,))
    return False


# Durable queues, notes and leases.


def tasks_put(db: SqlSession, queue: str, tasks: Sequence[Task]) -> None:
    """Add tasks to a queue. A task replaces the one with the same id."""
    db.executemany(
        "REPLACE INTO task (queue, task_id, due_ms, body) VALUES (?, ?, ?, ?)", [(queue, *task) for task in tasks]
    )


def tasks_add(db: SqlSession, queue: str, tasks: Sequence[Task]) -> None:
    """Add tasks to a queue, except those whose ids it has."""
    db.executemany(
        "INSERT INTO task (queue, task_id, due_ms, body) VALUES (?, ?, ?, ?) ON CONFLICT DO NOTHING",
        [(queue, *task) for task in tasks],
    )


def tasks_update(db: SqlSession, queue: str, tasks: Sequence[Task]) -> None:
    """Change those of these tasks that a queue has."""
    rows = [(task.due_ms, task.body, queue, task.task_id) for task in sorted(tasks)]
    db.executemany("UPDATE task SET due_ms = ?, body = ? WHERE queue = ? AND task_id = ?", rows)


def tasks_due(db: SqlSession, queue: str, now_ms: int, limit: int) -> list[Task]:
    """The due tasks of a queue, longest waiting first."""
    rows = db.execute(
        "SELECT task_id, due_ms, body FROM task WHERE queue = ? AND due_ms <= ? ORDER BY due_ms, task_id LIMIT ?",
        (queue, now_ms, limit),
    ).fetchall()
    return [Task(*row) for row in rows]


def tasks_get(db: SqlSession, queue: str, task_ids: Sequence[bytes]) -> list[Task]:
    """Those of these tasks that a queue has."""
    results = [
        db.execute("SELECT task_id, due_ms, body FROM task WHERE queue = ? AND task_id = ?", (queue, task_id))
        for task_id in task_ids
    ]
    return [Task(*row) for result in results for row in result.fetchall()]


def tasks_scan(db: SqlSession, queue: str, after: bytes, limit: int) -> list[Task]:
    """The tasks of a queue by id, after `after`."""
    rows = db.execute(
        "SELECT task_id, due_ms, body FROM task WHERE queue = ? AND task_id > ? ORDER BY task_id LIMIT ?",
        (queue, after, limit),
    ).fetchall()
    return [Task(*row) for row in rows]


def has_tasks(db: SqlSession, prefix: str) -> bool:
    """See MetadataStore.has_tasks."""
    rows = db.execute("SELECT queue FROM task WHERE queue >= ? ORDER BY queue LIMIT 1", (prefix,)).fetchall()
    return any(queue.startswith(prefix) for (queue,) in rows)


def prefixes_in_use(db: SqlSession, queues: Sequence[str], notes: Sequence[str]) -> tuple[set[str], set[str]]:
    """See MetadataStore.prefixes_in_use. Each prefix costs one index lookup."""
    columns = ["(SELECT min(queue) FROM task WHERE queue >= ?)"] * len(queues)
    columns += ["(SELECT min(name) FROM note WHERE name >= ?)"] * len(notes)
    first_names = db.execute(f"SELECT {', '.join(columns) or 'NULL'}", (*queues, *notes)).fetchone()

    def in_use(prefixes: Sequence[str], names: Sequence[str | None]) -> set[str]:
        return {prefix for prefix, name in zip(prefixes, names, strict=False) if name and name.startswith(prefix)}

    return in_use(queues, first_names), in_use(notes, first_names[len(queues) :])


def tasks_done(db: SqlSession, queue: str, task_ids: Sequence[bytes]) -> None:
    """Remove tasks from a queue. Ids that it does not have are ignored."""
    db.executemany("DELETE FROM task WHERE queue = ? AND task_id = ?", [(queue, task_id) for task_id in task_ids])


def tasks_finish(db: SqlSession, queue: str, tasks: Sequence[Task]) -> None:
    """Remove tasks from a queue, except those that were put again with another body."""
    rows = [(queue, task.task_id, task.body) for task in tasks]
    db.executemany("DELETE FROM task WHERE queue = ? AND task_id = ? AND body = ?", rows)


def task_amend(db: SqlSession, queue: str, task_id: bytes, amend: Callable[[Task], Task]) -> Task:
    """See MetadataStore.task_amend."""
    where = "WHERE queue = ? AND task_id = ?"
    row = db.execute(f"SELECT task_id, due_ms, body FROM task {where}{FOR_UPDATE}", (queue, task_id)).fetchone()
    if row is None:
        raise Missing("the task is not queued")
    amended = amend(Task(*row))
    if amended.task_id == task_id:
        db.execute(f"UPDATE task SET due_ms = ?, body = ? {where}", (amended.due_ms, amended.body, queue, task_id))
    else:
        tasks_done(db, queue, [task_id])
        tasks_put(db, queue, [amended])
    return amended


def note_get(db: SqlSession, name: str) -> bytes:
    """The document of a note. Raises Missing."""
    row = db.execute("SELECT document FROM note WHERE name = ?", (name,)).fetchone()
    if row is None:
        raise Missing(f"the note {name} does not exist")
    return bytes(row[0])


def notes_get(db: SqlSession, names: Sequence[str]) -> dict[str, bytes]:
    """The documents of those notes that exist, by name."""
    results = execute_for(db, "SELECT name, document FROM note WHERE name IN ({keys})", names)
    return {name: bytes(document) for result in results for name, document in result.fetchall()}


def note_put(db: SqlSession, name: str, document: bytes | None) -> None:
    """Write a note. `document`: None deletes it."""
    if document is None:
        db.execute("DELETE FROM note WHERE name = ?", (name,))
    else:
        db.execute("REPLACE INTO note (name, document) VALUES (?, ?)", (name, document))


def notes_scan(db: SqlSession, prefix: str, after: str, limit: int) -> list[tuple[str, bytes]]:
    """Notes by name: names greater than `after` that start with `prefix`."""
    return db.execute(  # one lower bound: of two, SQLite may seek to the lower one and scan from there
        "SELECT name, document FROM note WHERE name >= ? AND name <> ? AND name < ? ORDER BY name LIMIT ?",
        (max(after, prefix), after, prefix + "\U0010ffff", limit),
    ).fetchall()


def lease_take(db: SqlSession, name: str, holder: str, now_ms: int, ttl_ms: int) -> bool:
    """Take or renew a lease for `ttl_ms`. False while another holder has it."""
    # The row is inserted first, because a missing row cannot be locked.
    db.execute("INSERT INTO lease (name, holder, expires_ms) VALUES (?, '', 0) ON CONFLICT DO NOTHING", (name,))
    ((current_holder, expires_ms),) = db.execute(
        f"SELECT holder, expires_ms FROM lease WHERE name = ?{FOR_UPDATE}", (name,)
    ).fetchall()
    if current_holder != holder and expires_ms > now_ms:
        return False
    db.execute("UPDATE lease SET holder = ?, expires_ms = ? WHERE name = ?", (holder, now_ms + ttl_ms, name))
    return True


class _Rows(NamedTuple):
    """Rows that are counted. `keys`: the columns of the primary key. `condition`: SQL that ends in AND, or ""."""

    table: str
    keys: str
    condition: str = ""


_KINDS: Final = {
    "intents": _Rows("intent", "ref_id", f"state = '{INTENT_OPEN}' AND "),
    "outbox": _Rows("release_outbox", "ref_id"),
    "blobs_waiting": _Rows("blob_gc", "blob_id"),
    "chunks": _Rows("chunk", "chunk_id"),
    "chunk_references": _Rows("chunk_ref", "chunk_id, ref_id"),
    "events": _Rows("task", "task_id", f"queue = '{EVENT_QUEUE}' AND "),
}


def gc_counts(db: SqlSession, most: int) -> GcCounts:
    """The row counts that garbage collection reports, each at most `most`."""
    counts = ", ".join(
        f"(SELECT count(*) FROM (SELECT 1 FROM {rows.table} WHERE {rows.condition}1 = 1 LIMIT {int(most)}) AS {name})"
        for name, rows in _KINDS.items()
        if name in GcCounts.__slots__
    )
    return GcCounts(*db.execute(f"SELECT {counts}").fetchone())


def tasks_count(db: SqlSession, queue: str, most: int) -> int:
    """The number of tasks in a queue, due or not, at most `most`."""
    statement = f"SELECT count(*) FROM (SELECT 1 FROM task WHERE queue = ? LIMIT {int(most)}) AS waiting"
    return int(db.execute(statement, (queue,)).fetchone()[0])


def chunks_sample(db: SqlSession, limit: int) -> dict[BlobId, int]:
    """See MetadataStore.chunks_sample."""
    statement = "SELECT blob_id, length FROM chunk WHERE state = ? ORDER BY chunk_id LIMIT ?"
    return dict(db.execute(statement, (STATE_LIVE, limit)).fetchall())


def count_step(db: SqlSession, kind: str, after: CountCursor, limit: int) -> tuple[int, CountCursor | None]:
    """Count the next rows, at most `limit`, and return the key to continue after; None after the last row."""
    table, keys, condition = _KINDS[kind]
    marks = ", ".join("?" * (keys.count(",") + 1))
    following = f"({keys}) > ({marks})" if "," in keys else f"{keys} > ?"
    rows = f"FROM {table} WHERE {condition}{following} ORDER BY {keys}"
    values: tuple[Any, ...] = after or (b"",) * (keys.count(",") + 1)
    last = db.execute(f"SELECT {keys} {rows} LIMIT 1 OFFSET {int(limit) - 1}", values).fetchone()
    if last is not None:
        return limit, tuple(last)
    ((remaining,),) = db.execute(
        f"SELECT count(*) FROM (SELECT 1 {rows} LIMIT {int(limit)}) AS counted", values
    ).fetchall()
    return int(remaining), None
