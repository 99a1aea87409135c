"""SQL that measures the queues of garbage collection. Every statement reads a bounded number of rows."""

from typing import Final

from app.adapters.metadata.database import RELEASED_PARTS, SqlSession
from app.adapters.metadata.references import NOT_BEING_READ
from app.adapters.metadata.totals import listed_bytes
from app.core.model import BlobId, RefId
from app.core.space.measurements import QueuedBlobs, ReleaseSample

_PAGES: Final = 16  # of a sample, evenly spaced in time
_PAGE_ROWS: Final = 128
_SHARERS_MAX: Final = 8  # references of one chunk that are examined
_RANGE: Final = "FROM blob_gc WHERE not_before_ms >= ? AND not_before_ms < ?"


def queued_blobs(db: SqlSession, first_ms: int, end_ms: int, most: int) -> QueuedBlobs:
    """See MetadataStore.blobs_measure."""
    bounds = (first_ms, end_ms)
    counted = db.execute(f"SELECT count(*) FROM (SELECT 1 {_RANGE} LIMIT {int(most)}) AS counted", bounds)
    extremes = [
        db.execute(f"SELECT not_before_ms {_RANGE} ORDER BY not_before_ms {order} LIMIT 1", bounds)
        for order in ("ASC", "DESC")
    ]
    ((blobs,),) = counted.fetchall()
    times = [due_ms for result in extremes for (due_ms,) in result.fetchall()]
    if not blobs or not times:
        return QueuedBlobs()
    pages = 1 if blobs <= _PAGES * _PAGE_ROWS else _PAGES
    statement = f"SELECT blob_id {_RANGE} ORDER BY not_before_ms LIMIT {_PAGES * _PAGE_ROWS // pages}"
    starts = [times[0] + (times[-1] - times[0]) * page // pages for page in range(pages)]
    results = [db.execute(statement, (start_ms, end_ms)) for start_ms in starts]
    sample: set[BlobId] = {blob_id for result in results for (blob_id,) in result.fetchall()}
    return QueuedBlobs(int(blobs), times[0], times[-1], tuple(sample))


def release_sample(db: SqlSession, limit: int) -> ReleaseSample:
    """See MetadataStore.outbox_sample. The first chunk of an object decides whether it shares its data."""
    statement = f"SELECT ref_id, kind FROM release_outbox WHERE {NOT_BEING_READ} ORDER BY ref_id LIMIT ?"
    rows = db.execute(statement, (limit,)).fetchall()
    sizes = [_size_and_content(db, ref_id, kind) for ref_id, kind in rows]
    return ReleaseSample(len(rows), sum(int(size * _share(db, content)) for size, content in sizes if size))


def server_bytes(db: SqlSession) -> int:
    """See MetadataStore.database_server_bytes."""
    if not db.shard.is_whole and db.execute("SHOW VARIABLES LIKE 'information_schema_stats_expiry'").fetchall():
        db.execute("SET SESSION information_schema_stats_expiry = 0")  # otherwise MySQL caches the sizes for a day
    statement = "SELECT sum(data_length + index_length) FROM information_schema.tables WHERE table_schema = DATABASE()"
    return int(db.execute(statement).fetchall()[0][0] or 0)


def _size_and_content(db: SqlSession, ref_id: RefId, kind: str) -> tuple[int, RefId]:
    """The size of a released object, and one of its contents."""
    if kind == RELEASED_PARTS:
        ((size, part),) = db.execute(
            "SELECT sum(size), min(ref_id) FROM part WHERE upload_id = ?", (ref_id,)
        ).fetchall()
        return int(size or 0), part
    pages = db.execute("SELECT entries FROM content WHERE ref_id = ?", (ref_id,)).fetchall()
    return sum(listed_bytes(entries) for (entries,) in pages), ref_id


def _share(db: SqlSession, content: RefId) -> float:
    """The part of its first chunk that the release of a content frees."""
    sharers = db.execute(
        "SELECT r.ref_id = ? OR EXISTS (SELECT 1 FROM release_outbox o WHERE o.ref_id = r.ref_id) FROM chunk_ref r "
        "WHERE r.chunk_id = (SELECT min(f.chunk_id) FROM chunk_ref f WHERE f.ref_id = ?) LIMIT ?",
        (content, content, _SHARERS_MAX),
    ).fetchall()
    is_freed = 0 < len(sharers) < _SHARERS_MAX and all(is_released for (is_released,) in sharers)
    return 1 / len(sharers) if is_freed else 0
