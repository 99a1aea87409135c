"""Blobs that writers reported as incomplete and that are not repaired yet, usually because a device is unreachable.

Sweeps do not count blobs that may still be being written, and come back to a group only after a while. So these are
counted here until sweeps do, and tried again as soon as a device returns.
"""

from collections import deque

from app.core import limits
from app.core.model import BlobId
from app.services.healing.redundancy import REDUCED, is_write_in_progress

_COUNTED_MS = limits.HEAL_RETRY_SECONDS * 1000


class IncompleteBlobs:
    """Bounded: the oldest are left to the sweeps."""

    def __init__(self) -> None:
        self._kept: dict[BlobId, None] = {}
        self._due: deque[BlobId] = deque()
        self._up: frozenset[int] = frozenset()

    def note(self, blob_id: BlobId, complete: bool) -> None:
        """Keep a blob that is incomplete, and forget one that is complete or gone."""
        if complete:
            self._kept.pop(blob_id, None)
            return
        self._kept[blob_id] = None
        while len(self._kept) > limits.HEAL_DAMAGED_KEPT_MAX:
            del self._kept[next(iter(self._kept))]

    def take_due(self, up: frozenset[int], limit: int) -> list[BlobId]:
        """At most `limit` blobs to try again. All of them are due when a device is up that was not before."""
        if up - self._up:
            self._due = deque(self._kept)
        self._up = up
        return [self._due.popleft() for _ in range(min(limit, len(self._due)))]

    def levels(self, now_ms: int) -> dict[BlobId, str]:
        """The redundancy of those that sweeps have not counted yet, by their age."""
        return {blob_id: REDUCED for blob_id in self._kept if is_write_in_progress(blob_id, now_ms - _COUNTED_MS)}
