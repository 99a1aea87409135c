"""The hooks by which every change of a marked bucket is refused, or is queued for the follower.

The caller has locked the bucket's row, and has read the mark under that lock. Manual: docs/internals/second-site.md.
"""

from os import urandom
from time import time_ns
from typing import Final

from app.adapters.metadata.database import SqlSession
from app.core.errors import ReadOnlySite
from app.core.model import BucketId, make_id
from app.core.partitions import beside
from app.core.site_changes import MARK_CONFIG, QUEUE_PREFIX, QueuedChange, parse_mark

JOIN: Final = f"LEFT JOIN bucket_config m ON m.bucket_id = b.bucket_id AND m.kind = '{MARK_CONFIG}' AND m.name = ''"
"""Gives a row `b` of `bucket` its mark, `m.document`. A subquery would not see a change that it has waited for."""
_QUEUE: Final = "INSERT INTO task (queue, task_id, due_ms, body) VALUES (?, ?, ?, ?)"


def require_writable(mark: bytes | None) -> None:
    """Raises ReadOnlySite."""
    if mark is not None and parse_mark(mark).is_read_only:
        raise ReadOnlySite("the bucket is read-only at this site")


def require_mark(mark: bytes | None, expected: bytes) -> None:
    """Raises ReadOnlySite for a copier that was replaced, or whose site was promoted."""
    if mark != expected:
        raise ReadOnlySite("the role of this site has changed")


def record(db: SqlSession, mark: bytes | None, bucket_id: BucketId, key: bytes = b"", *seqs: int) -> None:
    """Queue a change if the mark asks for it."""
    if mark is not None:
        parsed = parse_mark(mark)
        if parsed.queue and not parsed.is_read_only:
            enqueue(db, parsed.queue, QueuedChange(b"", time_ns() // 1_000_000, bucket_id, key, seqs))


def enqueue(db: SqlSession, queue: str, change: QueuedChange) -> None:
    """Queue a change under a new id."""
    change_id = beside(make_id(time_ns() // 1_000_000, urandom(10)), change.bucket_id)
    db.execute(_QUEUE, (QUEUE_PREFIX + queue, *change._replace(change_id=change_id).queued()))
