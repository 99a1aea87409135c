"""The reads in progress in one process. They are only in memory until garbage collection asks for them."""

from collections.abc import Collection, Sequence
from dataclasses import dataclass
from typing import Final

import gevent

from app.core import limits
from app.core.model import BlobId, RefId
from app.core.read_holds import READ_NUMBERS, ReadHold
from app.runtime.tasks import take_turn
from app.services.context import ClockAndIds

_POLL_SECONDS: Final = 0.01


@dataclass(slots=True)
class ActiveRead:
    """One read. `blob_ids` is None until it has looked up its chunks. `ref_id`: as in ReadHold."""

    number: int
    since_ms: int
    blob_ids: Sequence[BlobId] | None = None
    ref_id: RefId = b""


class ActiveReads:
    """app.ports.storage.ReadTracker of one process.

    `questions`: how often it was asked about blobs. Chunks that were looked up before `begin` must be looked up again
    if this has changed since. Waiting for such a lookup could take as long as copying an object from a remote."""

    def __init__(self, sources: ClockAndIds) -> None:
        self.questions = 0
        self._now_ms = sources.now_ms
        self._reads: dict[int, ActiveRead] = {}  # in order of start
        self._last_number = int.from_bytes(sources.new_id()[-8:]) % (READ_NUMBERS // 2)  # differs between processes

    def begin(self) -> ActiveRead:
        """Register a read, before it looks up its chunks."""
        self._last_number += 1
        read = self._reads[self._last_number] = ActiveRead(self._last_number, self._now_ms())
        return read

    def end(self, read: ActiveRead) -> None:
        """Idempotent."""
        self._reads.pop(read.number, None)

    def oldest_ms(self) -> int | None:
        """When the oldest read began; None when there is none."""
        return next((read.since_ms for read in self._reads.values()), None)

    def holds(self, blob_ids: Collection[BlobId]) -> list[ReadHold] | None:
        """See ReadTracker."""
        polls_left = limits.READ_LOOKUP_SECONDS_MAX / _POLL_SECONDS
        self.questions += bool(blob_ids)
        for read in list(self._reads.values()):
            while read.blob_ids is None and read.number in self._reads:
                if polls_left <= 0:
                    return None
                polls_left -= 1
                gevent.sleep(_POLL_SECONDS)
        asked = frozenset(blob_ids)
        holds = []
        for read in list(self._reads.values()):
            if read.blob_ids is not None:
                take_turn(len(read.blob_ids))
                holds.append(
                    ReadHold(read.number, read.since_ms, read.ref_id, tuple(asked.intersection(read.blob_ids)))
                )
        return holds
