"""SQL of the quarantine, which keeps unreferenced blobs for days before they are deleted.

The quarantine does not take part in the protocol of references. A blob leaves it through `blobs_queue_orphans`, which
decides under locks. The caller begins and commits the transaction. Manual: docs/internals/storage.md.
"""

from collections.abc import Sequence
from typing import Final

from app.adapters.metadata.background import KEPT, kept_values
from app.adapters.metadata.database import SqlSession
from app.core.garbage_collection import ExpiredBlob, QuarantinedBlob, QuarantineTotals
from app.core.model import BlobId, FoundBlob, id_time_ms

_REFERENCED: Final = (  # asks two b-trees: damage to one of them must not look like the last reference
    "SELECT 1 FROM chunk_ref INDEXED BY sqlite_autoindex_chunk_ref_1 WHERE chunk_id = ? "
    "UNION ALL SELECT 1 FROM chunk_ref INDEXED BY chunk_ref_copy WHERE chunk_id = ? LIMIT 1"
)
_LISTED: Final = (
    "SELECT EXISTS (SELECT 1 FROM blob_gc WHERE blob_id = ?), EXISTS (SELECT 1 FROM blob_quarantine WHERE blob_id = ?)"
)


def classify(db: SqlSession, blobs: Sequence[FoundBlob]) -> tuple[list[FoundBlob], list[BlobId]]:
    """See MetadataStore.blobs_classify."""
    results = [
        (blob, db.execute(KEPT, kept_values(blob)), db.execute(_LISTED, (blob.blob_id, blob.blob_id))) for blob in blobs
    ]
    orphans, in_use = [], []
    for blob, kept, listed in results:
        is_kept, ((queued, quarantined),) = bool(kept.fetchall()), listed.fetchall()
        if is_kept and quarantined:
            in_use.append(blob.blob_id)
        elif not (is_kept or queued or quarantined):
            orphans.append(blob)
    return orphans, in_use


def put(db: SqlSession, blobs: Sequence[QuarantinedBlob], now_ms: int) -> None:
    """Quarantine blobs. One that is there already keeps its time."""
    db.executemany(
        "INSERT INTO blob_quarantine (blob_id, chunk_id, ref_id, bytes, since_ms) VALUES (?, ?, ?, ?, ?) "
        "ON CONFLICT DO NOTHING",
        [(found.blob_id, found.chunk_id, found.ref_id, stored_bytes, now_ms) for found, stored_bytes in blobs],
    )


def remove(db: SqlSession, blob_ids: Sequence[BlobId]) -> None:
    """Remove blobs from the quarantine."""
    db.executemany("DELETE FROM blob_quarantine WHERE blob_id = ?", [(blob_id,) for blob_id in blob_ids])


def extend(db: SqlSession, blob_ids: Sequence[BlobId], now_ms: int) -> None:
    """Begin the quarantine of these blobs again."""
    rows = [(now_ms, blob_id) for blob_id in blob_ids]
    db.executemany("UPDATE blob_quarantine SET since_ms = ? WHERE blob_id = ?", rows)


def expired(db: SqlSession, before_ms: int, limit: int) -> list[ExpiredBlob]:
    """Blobs that were quarantined before `before_ms`, oldest first."""
    rows = db.execute(
        "SELECT q.blob_id, q.chunk_id, q.ref_id, (SELECT c.blob_id FROM chunk c WHERE c.chunk_id = q.chunk_id) "
        "FROM blob_quarantine q WHERE q.since_ms <= ? ORDER BY q.since_ms LIMIT ?",
        (before_ms, limit),
    ).fetchall()
    results = [db.execute(_REFERENCED, (chunk_id, chunk_id)) for _, chunk_id, _, _ in rows]
    return [
        ExpiredBlob(FoundBlob(*row[:3]), row[3], bool(result.fetchall()))
        for row, result in zip(rows, results, strict=True)
    ]


def totals(db: SqlSession, after_ms: int) -> QuarantineTotals:
    """The totals of the blobs that were quarantined after `after_ms`."""
    ((blobs, stored_bytes, oldest),) = db.execute(
        "SELECT count(*), sum(bytes), min(ref_id) FROM blob_quarantine WHERE since_ms > ?", (after_ms,)
    ).fetchall()
    return QuarantineTotals(int(blobs), int(stored_bytes), id_time_ms(oldest)) if blobs else QuarantineTotals()


def oldest_ms(db: SqlSession) -> int:
    """See MetadataStore.quarantine_oldest_ms."""
    return int(db.execute("SELECT min(since_ms) FROM blob_quarantine").fetchall()[0][0] or 0)
