"""Finds chunks that the database refers to but that have no fragment on any disk.

Sweeps start from the fragments on the disks, so they cannot see such a chunk. The census starts from the database.
"""

import json
from collections.abc import Callable, Sequence
from itertools import islice
from typing import Final, NamedTuple

from app.core import limits
from app.core.model import BlobId, ChunkId
from app.core.placement.cluster_map import Placement, fragment_id
from app.ports.metadata import MetadataStore
from app.services.healing.redundancy import CursorStore, DeviceByNumber

_AWAKE_STEPS: Final = 12  # after a start or a write: a minute, which is less than disks wait before they spin down

FindAbsent = Callable[[Sequence[BlobId]], Sequence[BlobId] | None]
"""Those of the blobs that no disk has a fragment of; None while a disk is down. Raises StoreError."""


def absent_blobs(
    placement: Placement, device: DeviceByNumber, serving: Sequence[int], blob_ids: Sequence[BlobId]
) -> list[BlobId]:
    """FindAbsent over the `serving` devices. Only a blob whose first fragment is not at its home is looked for
    everywhere."""

    def is_held(blob_id: BlobId) -> bool:
        profile, homes = placement.profile(blob_id), placement.homes(blob_id)
        if homes and homes[0] in serving and device(homes[0]).has_many([fragment_id(blob_id, 0)])[0]:
            return True
        fragments = [fragment_id(blob_id, index) for index in range(0 if profile is None else profile.width)]
        return any(any(device(number).has_many(fragments)) for number in serving)

    return [blob_id for blob_id in blob_ids if not is_held(blob_id)]


class CensusSchedule(NamedTuple):
    """When the census may read the indexes, which can be on disks that spin down.

    `fragments`: a value that changes when the disks are written to. `period_ms`: between two passes in the window."""

    fragments: Callable[[], object]
    is_scrub_time: Callable[[], bool]
    now_ms: Callable[[], int]
    period_ms: int


class ChunkCensus:
    """Walks all chunks from a stored position: while the disks are in use anyway, and once in each period during the
    window for scrubs. Keeps at most HEAL_DAMAGED_KEPT_MAX absent chunks."""

    def __init__(
        self, store: MetadataStore, find_absent: FindAbsent, cursor: CursorStore, schedule: CensusSchedule
    ) -> None:
        self._store = store
        self._find_absent = find_absent
        self._cursor = cursor
        self._schedule = schedule
        self._after, self._ended_ms, suspects = _load_progress(cursor.load())
        # With whether the absence was confirmed; oldest check first.
        self._absent: dict[ChunkId, tuple[BlobId, bool]] = dict.fromkeys(suspects, (b"", False))
        self._fragments: object = None
        self._awake_steps = _AWAKE_STEPS
        self._unsaved_steps = 0

    def lost(self) -> list[BlobId]:
        """Blobs that were absent in two steps. One miss may be a fragment on its way to another disk."""
        return [blob_id for blob_id, confirmed in self._absent.values() if confirmed]

    def step(self) -> None:
        """Check some absent chunks again, then the next CENSUS_ROWS if they are due. Raises StoreError."""
        again = list(islice(self._absent, limits.CENSUS_ROWS))
        still = self._absent_of(again) if again else {}
        if still is not None:
            for chunk_id in again:
                del self._absent[chunk_id]
            self._absent |= {chunk_id: (blob_id, True) for chunk_id, blob_id in still.items()}
        else:
            self._absent = dict.fromkeys(self._absent, (b"", False))  # the status shows the disk that is down
        if self._is_due():
            self._check_page()

    def _is_due(self) -> bool:
        schedule = self._schedule
        if (fragments := schedule.fragments()) != self._fragments:
            self._fragments, self._awake_steps = fragments, _AWAKE_STEPS
        is_recent = 0 <= schedule.now_ms() - self._ended_ms < schedule.period_ms
        return self._awake_steps > 0 or (not is_recent and schedule.is_scrub_time())

    def _check_page(self) -> None:
        page = [row.chunk_id for row in self._store.chunks_walk(self._after, limits.CENSUS_ROWS)]
        absent = self._absent_of(page) if page else {}
        if absent is None:
            return
        for chunk_id, blob_id in absent.items():
            if len(self._absent) < limits.HEAL_DAMAGED_KEPT_MAX:
                self._absent.setdefault(chunk_id, (blob_id, False))
        before, self._after = self._after, page[-1] if len(page) == limits.CENSUS_ROWS else b""
        self._awake_steps -= 1
        self._unsaved_steps += 1
        if not self._after:
            self._ended_ms = self._schedule.now_ms()
        is_time = self._unsaved_steps * limits.CENSUS_SECONDS >= limits.PROGRESS_SAVE_SECONDS or not self._after
        if is_time and before != self._after:  # a pass of one page has no position
            self._unsaved_steps = 0
            suspects = [chunk_id.hex() for chunk_id in self._absent]
            self._cursor.store(json.dumps([self._after.hex(), self._ended_ms, suspects]).encode())

    def _absent_of(self, chunk_ids: Sequence[ChunkId]) -> dict[ChunkId, BlobId] | None:
        live = self._store.chunks_live(chunk_ids)
        absent = self._find_absent(list(live.values()))
        return None if absent is None else {chunk_id: blob for chunk_id, blob in live.items() if blob in absent}


def _load_progress(document: bytes) -> tuple[ChunkId, int, list[ChunkId]]:
    """The position, the end of the last pass, and the absent chunks. A damaged document starts a new pass."""
    try:
        after, ended_ms, suspects = json.loads(document)
        return bytes.fromhex(after), int(ended_ms), [bytes.fromhex(one) for one in suspects]
    except (ValueError, TypeError):
        return b"", 0, []
