"""SQL of chunk references: intents, pins, publishing, releasing.

- Every function runs inside a transaction that the caller begins and commits.
- On MySQL a chunk's row is locked before anything that a decision depends on is read, by its insert or by a locking
  read, in the order of chunk ids.
- Statements for all chunks are issued before the first result is read, so that they share a round trip.

The steps of a write are in docs/internals/storage.md, section Deduplication.
"""

from collections.abc import Sequence
from typing import Final

from app.adapters.metadata.database import (
    FOR_UPDATE,
    INTENT_ABORTED,
    INTENT_OPEN,
    RELEASED_CONTENT,
    STATE_LIVE,
    STATE_WANTED,
    Result,
    SqlSession,
    pack_entries,
)
from app.adapters.metadata.totals import Tally
from app.core.errors import Conflict
from app.core.limits import MANIFEST_PAGE_ENTRIES
from app.core.model import BlobId, ChunkEntry, ChunkId, Content, RefId
from app.core.partitions import partition_of
from app.core.read_holds import CONTENT_HOLDS

AT_ONCE: Final = 0  # not_before_ms of a blob that no committed row ever named: no reader can be using it
NOT_BEING_READ: Final = (  # of a row of release_outbox: no large read holds it
    f"(SELECT 1 FROM task t WHERE t.queue = '{CONTENT_HOLDS}' AND t.task_id = release_outbox.ref_id) IS NULL"
)

_INTENT_HELD: Final = f"SELECT 1 FROM intent WHERE ref_id = ? AND state = ?{FOR_UPDATE}"
_CHUNK_HELD: Final = f"SELECT 1 FROM chunk WHERE chunk_id = ?{FOR_UPDATE}"
_LIVE: Final = "SELECT blob_id FROM chunk WHERE chunk_id = ? AND state = ?"
_LIVE_HELD: Final = _LIVE + FOR_UPDATE
# With only key columns, MariaDB may scan the index for a batch, and wait for unrelated rows.
_ORPHAN_HELD: Final = f"SELECT chunk_id FROM blob_gc WHERE blob_id = ?{FOR_UPDATE}"
PUBLISH: Final = (  # the column in the condition is assigned last: see `translate_statement` in mysql.py
    "INSERT INTO chunk (chunk_id, state, blob_id, length) VALUES (?, ?, ?, ?) ON CONFLICT (chunk_id) DO UPDATE SET "
    "blob_id = excluded.blob_id, length = excluded.length, state = excluded.state "
    f"WHERE chunk.state = '{STATE_WANTED}'"
)


def intent_open(db: SqlSession, ref_id: RefId, expires_ms: int) -> None:
    """Begin a write attempt that pins chunks."""
    db.execute(
        "INSERT INTO intent (ref_id, shard, state, expires_ms) VALUES (?, 0, ?, ?)", (ref_id, INTENT_OPEN, expires_ms)
    )


def intent_close(db: SqlSession, ref_id: RefId) -> None:
    """End a write attempt at its commit. Raises Conflict when it was aborted."""
    closed = db.execute("DELETE FROM intent WHERE ref_id = ? AND state = ?", (ref_id, INTENT_OPEN))
    if closed.rowcount != 1:
        raise Conflict("the write was aborted: its intent expired or was closed")


def intent_abort(db: SqlSession, ref_id: RefId) -> bool:
    """Abort an open intent and queue its references for release. False when it is not open."""
    aborted = db.execute(
        "UPDATE intent SET state = ? WHERE ref_id = ? AND state = ?", (INTENT_ABORTED, ref_id, INTENT_OPEN)
    )
    if aborted.rowcount == 1:
        db.partition = partition_of(ref_id)  # expired intents of all partitions share a transaction
        queue_release(db, ref_id, RELEASED_CONTENT)
    return aborted.rowcount == 1


def pin(db: SqlSession, ref_id: RefId, chunk_ids: Sequence[ChunkId]) -> dict[ChunkId, BlobId]:
    """Reference each chunk; the blobs of those that are live. Raises Conflict when the intent is not open."""
    if db.execute(_INTENT_HELD, (ref_id, INTENT_OPEN)).fetchone() is None:
        raise Conflict("the write was aborted: its intent expired or was closed")
    results, added, tally = {}, {}, Tally()
    for chunk_id in sorted(set(chunk_ids)):
        db.execute(
            "INSERT INTO chunk (chunk_id, state, blob_id, length) VALUES (?, ?, NULL, 0) ON CONFLICT DO NOTHING",
            (chunk_id, STATE_WANTED),
        )
        added[chunk_id] = _reference(db, chunk_id, ref_id)
        results[chunk_id] = db.execute(_LIVE, (chunk_id, STATE_LIVE))
    for chunk_id, result in added.items():
        tally.reference(chunk_id, ref_id, result.rowcount)
    tally.write(db, db.usage_slot)
    rows = {chunk_id: result.fetchone() for chunk_id, result in results.items()}
    return {chunk_id: row[0] for chunk_id, row in rows.items() if row is not None}


def publish(
    db: SqlSession, ref_id: RefId, blobs: Sequence[tuple[ChunkId, BlobId, int]]
) -> tuple[dict[ChunkId, BlobId], bool]:
    """Publish durable blobs. Returns the blob that each chunk now has, and whether every chunk was still referenced.

    A chunk that the attempt no longer references is not published, and its blob is queued for removal. The caller
    commits that, then fails the attempt.
    """
    published, tally = {}, Tally()
    for chunk_id, blob_id, length in sorted(blobs):
        db.execute(_CHUNK_HELD, (chunk_id,))  # locks the row, which every referenced chunk has
        own = db.execute("SELECT 1 FROM chunk_ref WHERE chunk_id = ? AND ref_id = ?", (chunk_id, ref_id)).fetchone()
        if own is None:
            queue_blob(db, chunk_id, blob_id, AT_ONCE)
        else:
            results = _publish(db, chunk_id, blob_id, length)
            published[chunk_id] = _published_blob(db, chunk_id, blob_id, results)
            if results[0].rowcount > 0:
                tally.chunk(chunk_id, length)
    tally.write(db, db.usage_slot)
    return published, len(published) == len({chunk_id for chunk_id, _, _ in blobs})


def commit_content(db: SqlSession, content: Content, uploaded: frozenset[ChunkId], pinned: bool) -> Content:
    """Insert a content with its references; the content with its final blobs. Raises as `commit_references`."""
    tally = Tally()
    content = commit_references(db, content, uploaded, pinned, tally)
    _insert_content(db, content, tally)
    tally.write(db, db.usage_slot)
    return content


def commit_references(
    db: SqlSession, content: Content, uploaded: frozenset[ChunkId], pinned: bool, tally: Tally
) -> Content:
    """Reference and publish the chunks of a content that is being committed; the content with their final blobs.

    A pinned attempt must still be open, and still reference what it publishes here. An unpinned one references and
    publishes its chunks only now. Until then no row named its blobs, and only their age protected them from the orphan
    scan (ATTEMPT_SECONDS_MAX < ORPHAN_SECONDS_MIN). Raises Conflict when the scan queued one anyway, because a
    clock jumped.
    """
    if pinned:
        intent_close(db, content.ref_id)
    if not content.chunks:
        return content
    if pinned:
        return _commit_pinned(db, content, uploaded)
    committed = _with_blobs(content, _commit_unpinned(db, content, uploaded, tally))
    if content.is_unchecked and committed.chunks != content.chunks:
        raise Conflict("the chunk is stored already, in a blob that the writer has not verified")
    return committed


def _insert_content(db: SqlSession, content: Content, tally: Tally) -> None:
    """Insert the content: its inline bytes, or its chunk list in pages."""
    if content.inline is not None:
        db.execute(
            "INSERT INTO content (ref_id, page, shard, start, more, inline, entries) VALUES (?, 0, 0, 0, 0, ?, NULL)",
            (content.ref_id, content.inline),
        )
        return
    start = 0
    for first in range(0, len(content.chunks), MANIFEST_PAGE_ENTRIES):
        entries = content.chunks[first : first + MANIFEST_PAGE_ENTRIES]
        more = first + MANIFEST_PAGE_ENTRIES < len(content.chunks)
        db.execute(
            "INSERT INTO content (ref_id, page, shard, start, more, inline, entries) VALUES (?, ?, 0, ?, ?, NULL, ?)",
            (content.ref_id, first // MANIFEST_PAGE_ENTRIES, start, more, pack_entries(entries)),
        )
        size = sum(entry.length for entry in entries)
        tally.page(content.ref_id, first // MANIFEST_PAGE_ENTRIES, size)
        start += size


def content_release(db: SqlSession, ref_id: RefId) -> None:
    """Delete an inline content; queue one with chunks for release.

    No result is read, which saves a round trip. `kind` is the first column because MySQL's translation assigns the
    first one, and a column that both tables have would be ambiguous there.
    """
    db.execute("DELETE FROM content WHERE ref_id = ? AND page = 0 AND inline IS NOT NULL", (ref_id,))
    db.execute(
        "INSERT INTO release_outbox (kind, ref_id, shard) "
        f"SELECT '{RELEASED_CONTENT}', ref_id, 0 FROM content WHERE ref_id = ? AND page = 0 ON CONFLICT DO NOTHING",
        (ref_id,),
    )


def queue_release(db: SqlSession, ref_id: RefId, kind: str) -> None:
    """Queue a content (RELEASED_CONTENT) or an upload's parts (RELEASED_PARTS) for release. Idempotent."""
    db.execute(
        "INSERT INTO release_outbox (ref_id, shard, kind) VALUES (?, 0, ?) ON CONFLICT DO NOTHING", (ref_id, kind)
    )


def queue_blob(db: SqlSession, chunk_id: ChunkId, blob_id: BlobId, not_before_ms: int) -> bool:
    """Queue a blob for removal from its device. False when it was queued already."""
    queued = db.execute(
        "INSERT INTO blob_gc (blob_id, chunk_id, not_before_ms) VALUES (?, ?, ?) ON CONFLICT DO NOTHING",
        (blob_id, chunk_id, not_before_ms),
    )
    return queued.rowcount == 1


def add_reference(db: SqlSession, ref_id: RefId, entry: ChunkEntry, uploaded: bool, tally: Tally) -> BlobId:
    """Reference one more chunk, and publish it when it was `uploaded`; the blob that it now has.

    Raises Conflict as an unpinned commit does.
    """
    blobs = _commit_unpinned(
        db, Content(ref_id, entry.length, None, (entry,)), frozenset([entry.chunk_id] if uploaded else []), tally
    )
    return blobs[entry.chunk_id]


def replace_blob(db: SqlSession, chunk_id: ChunkId, old: BlobId, new: BlobId) -> BlobId | None:
    """See MetadataStore.chunk_replace."""
    row = db.execute(_LIVE_HELD, (chunk_id, STATE_LIVE)).fetchone()
    if row is not None and row[0] == old:
        if db.execute(_ORPHAN_HELD, (new,)).fetchone() is not None:
            raise Conflict("the blob is being garbage-collected")
        db.execute("UPDATE chunk SET blob_id = ? WHERE chunk_id = ?", (new, chunk_id))
        queue_blob(db, chunk_id, old, AT_ONCE)
        return new
    if row is None:
        return None
    queue_blob(db, chunk_id, new, AT_ONCE)
    return bytes(row[0])


def replace_inline(db: SqlSession, ref_id: RefId, data: bytes) -> None:
    """See MetadataStore.inline_replace."""
    db.execute("UPDATE content SET inline = ? WHERE ref_id = ? AND page = 0 AND inline IS NOT NULL", (data, ref_id))


def live_blobs(db: SqlSession, chunk_ids: Sequence[ChunkId]) -> dict[ChunkId, BlobId]:
    """The blobs of those chunks that are live. Outside a transaction this is only a hint."""
    results = {chunk_id: db.execute(_LIVE, (chunk_id, STATE_LIVE)) for chunk_id in chunk_ids}
    rows = {chunk_id: result.fetchone() for chunk_id, result in results.items()}
    return {chunk_id: row[0] for chunk_id, row in rows.items() if row is not None}


def _commit_unpinned(
    db: SqlSession, content: Content, uploaded: frozenset[ChunkId], tally: Tally
) -> dict[ChunkId, BlobId]:
    """Reference every chunk, and publish the uploaded ones; their blobs. Raises Conflict when another is not live."""
    results: dict[ChunkId, tuple[BlobId, tuple[Result, Result] | None, Result | None]] = {}
    added = []
    for entry in sorted(content.chunks, key=_chunk_id):
        if entry.chunk_id in results:
            continue
        if entry.chunk_id in uploaded:
            published = _publish(db, entry.chunk_id, entry.blob_id, entry.length)
            results[entry.chunk_id] = entry.blob_id, published, None
        else:
            results[entry.chunk_id] = entry.blob_id, None, db.execute(_LIVE_HELD, (entry.chunk_id, STATE_LIVE))
        added.append((entry, _reference(db, entry.chunk_id, content.ref_id)))
    for entry, reference in added:
        tally.reference(entry.chunk_id, content.ref_id, reference.rowcount)
        if (publishing := results[entry.chunk_id][1]) and publishing[0].rowcount > 0:
            tally.chunk(entry.chunk_id, entry.length)
    return {
        chunk_id: _live_or_conflict(live) if published is None else _published_blob(db, chunk_id, blob_id, published)
        for chunk_id, (blob_id, published, live) in results.items()
    }


def _publish(db: SqlSession, chunk_id: ChunkId, blob_id: BlobId, length: int) -> tuple[Result, Result]:
    """Make a chunk live in `blob_id`, unless it is live already. The results are for `_published_blob`."""
    published = db.execute(PUBLISH, (chunk_id, STATE_LIVE, blob_id, length))
    return published, db.execute(_ORPHAN_HELD, (blob_id,))


def _published_blob(db: SqlSession, chunk_id: ChunkId, blob_id: BlobId, results: tuple[Result, Result]) -> BlobId:
    """The blob that the chunk now has. When it was live in another one, `blob_id` is queued for removal.

    Raises Conflict when the orphan scan has queued `blob_id`.
    """
    published, orphan = results
    if published.rowcount > 0:
        if orphan.fetchone() is not None:
            raise Conflict("the blob is being garbage-collected")
        return blob_id
    row = db.execute(_LIVE, (chunk_id, STATE_LIVE)).fetchone()
    if row is None:
        raise Conflict("the chunk's row disappeared while it was locked")
    if row[0] != blob_id:
        queue_blob(db, chunk_id, blob_id, AT_ONCE)
    return bytes(row[0])


def _live_or_conflict(live: Result | None) -> BlobId:
    row = None if live is None else live.fetchone()
    if row is None:
        raise Conflict("a chunk that was not uploaded has been garbage-collected")
    return bytes(row[0])


def _commit_pinned(db: SqlSession, content: Content, uploaded: frozenset[ChunkId]) -> Content:
    if not uploaded:
        return content
    blobs = {
        entry.chunk_id: (entry.chunk_id, entry.blob_id, entry.length)
        for entry in content.chunks
        if entry.chunk_id in uploaded
    }
    published, complete = publish(db, content.ref_id, list(blobs.values()))
    if not complete:
        raise Conflict("a chunk's reference was released: the write was aborted")
    return _with_blobs(content, published)


def _with_blobs(content: Content, blobs: dict[ChunkId, BlobId]) -> Content:
    if all(blobs.get(entry.chunk_id, entry.blob_id) == entry.blob_id for entry in content.chunks):
        return content
    chunks = tuple(
        ChunkEntry(entry.chunk_id, blobs.get(entry.chunk_id, entry.blob_id), entry.length) for entry in content.chunks
    )
    return Content(content.ref_id, content.size, None, chunks)


def _reference(db: SqlSession, chunk_id: ChunkId, ref_id: RefId) -> Result:
    return db.execute(
        "INSERT INTO chunk_ref (chunk_id, ref_id) VALUES (?, ?) ON CONFLICT DO NOTHING", (chunk_id, ref_id)
    )


def _chunk_id(entry: ChunkEntry) -> ChunkId:
    return entry.chunk_id
