"""Keeps lookups in an index that is not in memory from blocking the event loop."""

import resource
from collections import deque
from collections.abc import Callable
from functools import partial
from math import inf
from typing import Final

from app.adapters.storage.index import Index
from app.adapters.storage.segment_format import RecordLocation
from app.core.model import BlobId

_SLOW_S: Final = 0.002  # longer than a read from an SSD, shorter than a seek
_SLOW_LOOKUPS: Final = 3  # within _COLD_S
_COLD_S: Final = 30.0

InThread = Callable[[Callable[[], RecordLocation | None]], RecordLocation | None]


class IndexLookups:
    """Looks up blobs in the event loop while that is fast, and in native threads while lookups wait for a disk.

    `in_thread` makes such a call, and keeps the index open meanwhile."""

    def __init__(self, index: Index, in_thread: InThread, clock: Callable[[], float]) -> None:
        self._index = index
        self._in_thread = in_thread
        self._clock = clock
        self._slow_s = deque([-inf] * _SLOW_LOOKUPS, maxlen=_SLOW_LOOKUPS)
        self._faults = _major_faults()

    def get(self, blob_id: BlobId) -> RecordLocation | None:
        """See Index."""
        now_s = self._clock()
        if now_s - self._slow_s[0] < _COLD_S:
            return self._in_thread(partial(self._timed, blob_id, now_s))
        return self._timed(blob_id, now_s)

    def get_cached(self, blob_id: BlobId) -> RecordLocation | None:
        """As `get`, but None if the lookup would probably wait."""
        now_s = self._clock()
        return None if now_s - self._slow_s[0] < _COLD_S else self._timed(blob_id, now_s)

    def _timed(self, blob_id: BlobId, begun_s: float) -> RecordLocation | None:
        place = self._index.get(blob_id)
        if self._clock() - begun_s > _SLOW_S and (faults := _major_faults()) != self._faults:
            self._faults = faults
            self._slow_s.append(begun_s)
        return place


def _major_faults() -> int:
    return resource.getrusage(resource.RUSAGE_SELF).ru_majflt
