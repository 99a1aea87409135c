"""SQL of the quarantine, which keeps unreferenced blobs for days before they are deleted.

The quarantine does not take part in the protocol of references. A blob leaves it through `blobs_queue_orphans`, which
decides under locks. All its rows are in partition 0, and every shard is asked about its blobs.

The caller begins and commits the transaction. Manual: docs/internals/storage.md.
"""

from collections.abc import Sequence
from typing import Final, NamedTuple

from app.adapters.metadata.background import KEPT, kept_values
from app.adapters.metadata.database import SqlSession
from app.core.garbage_collection import ExpiredBlob, QuarantinedBlob, QuarantineTotals
from app.core.model import BlobId, FoundBlob
from app.core.partitions import created_ms_of

_REFERENCED: Final = (  # asks two b-trees: damage to one of them must not look like the last reference
    "SELECT 1 FROM chunk_ref INDEXED BY sqlite_autoindex_chunk_ref_1 WHERE chunk_id = ? "
    "UNION ALL SELECT 1 FROM chunk_ref INDEXED BY chunk_ref_copy WHERE chunk_id = ? LIMIT 1"
)
_CURRENT: Final = "SELECT blob_id FROM chunk WHERE chunk_id = ?"
_LISTED: Final = (
    "SELECT EXISTS (SELECT 1 FROM blob_gc WHERE blob_id = ?), EXISTS (SELECT 1 FROM blob_quarantine WHERE blob_id = ?)"
)


class BlobState(NamedTuple):
    """What the rows of a shard say of a blob. `is_kept`: see KEPT."""

    is_kept: bool
    is_queued: bool
    is_quarantined: bool


class ChunkState(NamedTuple):
    """What the rows of a shard say of a chunk. `blob_id`: None unless it is live."""

    blob_id: BlobId | None
    is_referenced: bool


def blob_states(db: SqlSession, blobs: Sequence[FoundBlob]) -> list[BlobState]:
    """The state of each blob."""
    results = [
        (db.execute(KEPT, kept_values(blob)), db.execute(_LISTED, (blob.blob_id, blob.blob_id))) for blob in blobs
    ]
    return [BlobState(bool(kept.fetchall()), *map(bool, listed.fetchone())) for kept, listed in results]


def classify(blobs: Sequence[FoundBlob], shards: Sequence[list[BlobState]]) -> tuple[list[FoundBlob], list[BlobId]]:
    """See MetadataStore.blobs_classify. `shards`: the states on every shard."""
    orphans = []
    in_use = []
    for blob, *states in zip(blobs, *shards, strict=True):
        state = BlobState(*map(any, zip(*states, strict=True)))
        if state.is_kept and state.is_quarantined:
            in_use.append(blob.blob_id)
        elif not any(state):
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


def expired(db: SqlSession, before_ms: int, limit: int) -> list[FoundBlob]:
    """Blobs that were quarantined before `before_ms`, oldest first."""
    statement = "SELECT blob_id, chunk_id, ref_id FROM blob_quarantine WHERE since_ms <= ? ORDER BY since_ms LIMIT ?"
    return [FoundBlob(*row) for row in db.execute(statement, (before_ms, limit)).fetchall()]


def chunk_states(db: SqlSession, blobs: Sequence[FoundBlob]) -> list[ChunkState]:
    """The state of each blob's chunk."""
    results = [
        (db.execute(_CURRENT, (blob.chunk_id,)), db.execute(_REFERENCED, (blob.chunk_id, blob.chunk_id)))
        for blob in blobs
    ]
    return [ChunkState((current.fetchone() or (None,))[0], bool(used.fetchall())) for current, used in results]


def with_chunks(blobs: Sequence[FoundBlob], shards: Sequence[list[ChunkState]]) -> list[ExpiredBlob]:
    """See MetadataStore.quarantine_expired. `shards`: the states on every shard."""
    return [
        ExpiredBlob(
            blob,
            next((state.blob_id for state in states if state.blob_id), None),
            any(state.is_referenced for state in states),
        )
        for blob, *states in zip(blobs, *shards, strict=True)
    ]


def totals(db: SqlSession, after_ms: int) -> QuarantineTotals:
    """The totals of the blobs that were quarantined after `after_ms`."""
    rows = db.execute(  # only ids of one partition are in order of time
        "SELECT count(*), sum(bytes), min(ref_id) FROM blob_quarantine WHERE since_ms > ? "
        "GROUP BY substr(ref_id, 1, 1)",
        (after_ms,),
    ).fetchall()
    if not rows:
        return QuarantineTotals()
    blobs, stored_bytes, oldest = zip(*rows, strict=True)
    return QuarantineTotals(int(sum(blobs)), int(sum(stored_bytes)), min(map(created_ms_of, oldest)))


def oldest_ms(db: SqlSession) -> int:
    """See MetadataStore.quarantine_oldest_ms."""
    return int(db.execute("SELECT min(since_ms) FROM blob_quarantine").fetchall()[0][0] or 0)
