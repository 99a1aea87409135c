"""SQL that releases the contents of deleted versions, and queues the blobs of chunks that lose their last reference.

A step handles a set of contents in a fixed number of round trips. It skips the outbox rows that
another transaction has locked, so several gateways can share the work. The caller begins and commits the transaction.

Manual: docs/internals/storage.md (Garbage collection).
"""

from collections import defaultdict
from collections.abc import Collection, Sequence
from itertools import repeat
from typing import Final

from app.adapters.metadata import references
from app.adapters.metadata.database import FOR_UPDATE, INTENT_ABORTED, RELEASED_PARTS, SKIP_LOCKED, SqlSession
from app.adapters.metadata.row_sets import execute_for, rows_of
from app.adapters.metadata.totals import BACKGROUND_SLOT, Tally, listed_bytes
from app.core.model import ChunkId, RefId
from app.core.partitions import partition_of

_QUEUED: Final = (  # rows that a large read holds must stay: it looks up their chunks as it proceeds
    f"SELECT ref_id, kind FROM release_outbox WHERE {references.NOT_BEING_READ} ORDER BY ref_id LIMIT ?{SKIP_LOCKED}"
)
_CHUNKS: Final = "chunk c INDEXED BY sqlite_autoindex_chunk_1 WHERE c.chunk_id IN ({keys})"
_CONTENTS: Final = "content INDEXED BY sqlite_autoindex_content_1 WHERE ref_id IN ({keys})"
_UNREFERENCED: Final = (  # asks two b-trees: damage to one of them must not look like the last reference
    f"SELECT c.chunk_id, c.blob_id, c.length FROM {_CHUNKS} "
    "AND (SELECT 1 FROM chunk_ref r INDEXED BY sqlite_autoindex_chunk_ref_1 WHERE r.chunk_id = c.chunk_id LIMIT 1) "
    "IS NULL AND (SELECT 1 FROM chunk_ref r INDEXED BY chunk_ref_copy WHERE r.chunk_id = c.chunk_id LIMIT 1) IS NULL"
)
_QUEUE_BLOBS: Final = (  # MySQL's translation assigns the first column, which must not be one of `chunk`
    "INSERT INTO blob_gc (not_before_ms, blob_id, chunk_id /*! , shard */) "  # the chunks are of any partitions
    f"SELECT ?, c.blob_id, c.chunk_id /*! , c.shard */ FROM {_CHUNKS} AND c.blob_id IS NOT NULL ON CONFLICT DO NOTHING"
)


def outbox_step(db: SqlSession, now_ms: int, grace_ms: int, limit: int) -> int:
    """Release the oldest queued contents and parts, at most `limit` rows. The number released; 0 when none is left."""
    handled = 0
    while handled < limit:
        queued = db.execute(_QUEUED, ((limit - handled + 1) // 2,)).fetchall()  # most contents have one reference
        if not queued:
            break
        if contents := [ref_id for ref_id, kind in queued if kind != RELEASED_PARTS]:
            handled += _release_contents(db, contents, now_ms + grace_ms, limit - handled)
        else:
            handled += _release_parts(db, [ref_id for ref_id, _ in queued], limit - handled)
    return handled


def release_chunks(db: SqlSession, chunk_ids: Collection[ChunkId], not_before_ms: int, tally: Tally) -> None:
    """Delete those of these chunks that have no reference left, and queue their blobs for `not_before_ms`."""
    execute_for(db, f"SELECT c.state FROM {_CHUNKS} ORDER BY c.chunk_id{FOR_UPDATE}", chunk_ids)
    unreferenced = rows_of(execute_for(db, _UNREFERENCED, chunk_ids))
    for chunk_id, blob_id, length in unreferenced:
        if blob_id is not None:
            tally.chunk(chunk_id, -length)
    dead = [chunk_id for chunk_id, _, _ in unreferenced]
    execute_for(db, _QUEUE_BLOBS, dead, not_before_ms)
    db.executemany("DELETE FROM chunk WHERE chunk_id = ?", zip(dead))


def _release_contents(db: SqlSession, ref_ids: Sequence[RefId], not_before_ms: int, limit: int) -> int:
    """Delete references of contents, in order; after the last one of a content its pages, intent and outbox row."""
    listed = _lock_references(db, ref_ids, limit)
    complete: list[RefId] = []
    links: list[tuple[ChunkId, RefId]] = []
    for ref_id in ref_ids:
        links += [(chunk_id, ref_id) for chunk_id in listed[ref_id][: limit - len(links) - len(complete)]]
        if len(links) + len(complete) == limit:
            break
        complete.append(ref_id)

    tally = Tally()
    for link in links:
        tally.reference(*link, -1)
    db.executemany("DELETE FROM chunk_ref WHERE chunk_id = ? AND ref_id = ?", links)
    pages = execute_for(db, f"SELECT ref_id, page, entries FROM {_CONTENTS}", complete)
    release_chunks(db, {chunk_id for chunk_id, _ in links}, not_before_ms, tally)
    for ref_id, page, entries in rows_of(pages):
        tally.page(ref_id, page, -listed_bytes(entries))
        if page:
            db.execute("DELETE FROM content WHERE ref_id = ? AND page = ?", (ref_id, page))
    db.executemany("DELETE FROM content WHERE ref_id = ? AND page = 0", zip(complete))
    db.executemany("DELETE FROM intent WHERE ref_id = ? AND state = ?", zip(complete, repeat(INTENT_ABORTED)))
    db.executemany("DELETE FROM release_outbox WHERE ref_id = ?", zip(complete))
    tally.write_sums(db, BACKGROUND_SLOT)
    return len(links) + len(complete)


def _lock_references(db: SqlSession, ref_ids: Sequence[RefId], limit: int) -> dict[RefId, list[ChunkId]]:
    """The first `limit` references of these contents. The lock keeps `chunk_move` from changing them."""
    execute_for(db, f"SELECT more FROM {_CONTENTS}{FOR_UPDATE}", ref_ids)
    statement = (
        "SELECT ref_id, chunk_id FROM chunk_ref INDEXED BY chunk_ref_by_ref WHERE ref_id IN ({keys}) "
        f"ORDER BY ref_id, chunk_id LIMIT {int(limit)}"
    )
    listed: dict[RefId, list[ChunkId]] = defaultdict(list)
    for ref_id, chunk_id in rows_of(execute_for(db, statement, ref_ids)):
        listed[ref_id].append(chunk_id)
    return listed


def _release_parts(db: SqlSession, upload_ids: Sequence[RefId], limit: int) -> int:
    """Delete parts of uploads, in order, and queue their contents; after the last part of an upload its outbox row."""
    statement = (
        "SELECT upload_id, number, ref_id FROM part INDEXED BY sqlite_autoindex_part_1 WHERE upload_id IN ({keys}) "
        f"ORDER BY upload_id, number LIMIT {int(limit)}"
    )
    listed: dict[RefId, list[tuple[int, RefId]]] = defaultdict(list)
    for upload_id, number, ref_id in rows_of(execute_for(db, statement, upload_ids)):
        listed[upload_id].append((number, ref_id))

    complete: list[RefId] = []
    handled = 0
    for upload_id in upload_ids:
        own = listed[upload_id][: limit - handled]
        handled += len(own)
        if own:
            db.execute("DELETE FROM part WHERE upload_id = ? AND number <= ?", (upload_id, own[-1][0]))
        db.partition = partition_of(upload_id)
        for _, ref_id in own:
            references.content_release(db, ref_id)
        if handled == limit:
            break
        complete.append(upload_id)
        handled += 1
    db.executemany("DELETE FROM release_outbox WHERE ref_id = ?", zip(complete))
    return handled
