"""Decides whether the surviving versions of a key show its state at a point in time.

Versions are numbered consecutively, so a removed one leaves a gap. The numbers start again when a key loses all its
versions, and are dates in buckets that share versions with another store.
"""

from enum import Enum, auto
from typing import Final

from app.core.model import NULL_VERSION, Bucket, Version
from app.core.s3.lifecycle import DAY_MS
from app.services.jobs.guards import lifecycle_rules

_DATED_SEQ_MIN: Final = 2**40  # above every consecutive number, and below `dated_seq` of any time after 1970


class KeyHistory(Enum):
    """How much is known of a key at a time. UNCERTAIN: the removal of a version would have left no trace."""

    COMPLETE = auto()
    UNCERTAIN = auto()
    INCOMPLETE = auto()


def history_at(bucket: Bucket, at_ms: int, before: Version | None, after: Version | None) -> KeyHistory:
    """Judge the history from the two versions or delete markers that are adjacent to the time."""
    if after is None:
        return KeyHistory.COMPLETE
    if after.seq >= _DATED_SEQ_MIN:
        return KeyHistory.UNCERTAIN
    if before is not None:
        return KeyHistory.COMPLETE if after.seq == before.seq + 1 else KeyHistory.INCOMPLETE
    if after.seq != 1 or after.version_id == NULL_VERSION:  # the latter: versioning was not enabled at that time
        return KeyHistory.INCOMPLETE
    for rule in lifecycle_rules(bucket):
        days = 0 if rule.all_versions else rule.noncurrent_days
        if days is not None and after.key.startswith(rule.prefix) and at_ms + days * DAY_MS <= after.modified_ms:
            return KeyHistory.UNCERTAIN
    return KeyHistory.COMPLETE
