"""Renews Object Lock at a backup destination. New backups depend on old files, whose first locks end."""

from collections.abc import Callable
from typing import Final

from app.backup.procedures.history import BackupHistory
from app.backup.services.jobs import BackupJob
from app.backup.stores.object_locks import DestinationObjectLocks, Lock
from app.backup.stores.past_files import FileVersion
from app.backup.stores.repository import LOCK, MARKER
from app.core.errors import DestinationRefusal
from app.operations.clock import now_ms

_GRANT_ADVICE: Final = (
    "If the bucket has it, allow s3:GetObjectRetention, s3:PutObjectRetention and s3:ListBucketVersions"
)
_SERVER_ADVICE: Final = (
    "The locks of older files end as they were set. Check that the destination supports PutObjectRetention and "
    "ListObjectVersions"
)


def renew_object_locks(
    job: BackupJob,
    locks: DestinationObjectLocks,
    history: BackupHistory,
    interval_s: int,
    on_file: Callable[[FileVersion], object],
) -> None:
    """Call right after the destination's lock file was written: its retention is that of any new file. A refusal is
    only a warning, because a backup without locks is better than none. Raises StoreError."""
    try:
        fresh = locks.of(LOCK)
        if fresh is None:
            _record_unlocked(job, history)
        else:
            _renew(job, locks, history, fresh, interval_s * 1000, on_file)
    except DestinationRefusal as refusal:
        advice = _GRANT_ADVICE if refusal.is_denied else _SERVER_ADVICE
        job.warn(f"Object Lock was not checked or renewed ({refusal}). {advice}")


def _renew(
    job: BackupJob,
    locks: DestinationObjectLocks,
    history: BackupHistory,
    fresh: Lock,
    interval_ms: int,
    on_file: Callable[[FileVersion], object],
) -> None:
    """The marker alone proves too little, because a new master key rewrites it. The note alone may be of another
    bucket, or of an older database."""
    marker = locks.of(MARKER)
    noted_ms = history.own(job.destination).get("locked_until_ms", 0)
    until_ms = min(fresh.until_ms, marker.until_ms if marker else 0, noted_ms)
    history.record(job.destination, locked_until_ms=until_ms, lock_period_ms=fresh.period_ms)
    third_ms = fresh.period_ms // 3
    if until_ms - fresh.written_ms < third_ms + max(third_ms, interval_ms):
        job.progress.begin("renewing Object Lock")
        job.result = {**job.result, "renewed_locks": locks.extend_all(fresh, MARKER, on_file)}
        until_ms = fresh.until_ms
        history.record(job.destination, locked_until_ms=until_ms)
    job.result = {**job.result, "locked_until_ms": until_ms}


def _record_unlocked(job: BackupJob, history: BackupHistory) -> None:
    """An attacker may have removed the bucket's default retention. The warning lasts for one period."""
    known = history.of(job.destination)
    if period_ms := known.get("lock_period_ms", 0):
        ended_ms = min(known.get("locked_until_ms") or job.started_ms, job.started_ms)
        is_accepted = now_ms() - ended_ms > period_ms
        history.record(job.destination, locked_until_ms=ended_ms, lock_period_ms=0 if is_accepted else period_ms)
        job.warn("the bucket no longer locks new files: set its default retention again")
