"""Finds chunks that the database refers to but that have no fragment on any disk.

Sweeps start from the fragments on the disks, so they cannot see such a chunk. The census starts from the database.
"""

from collections.abc import Callable, Sequence
from itertools import islice

from app.core import limits
from app.core.model import BlobId, ChunkId
from app.core.placement.cluster_map import Placement, fragment_id
from app.ports.metadata import MetadataStore
from app.services.healing.redundancy import DeviceByNumber

FindAbsent = Callable[[Sequence[BlobId]], Sequence[BlobId]]
"""Those of the blobs that no disk has a fragment of. Raises StoreError unless every disk has responded."""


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


class ChunkCensus:
    """Walks all chunks, again and again. Keeps at most HEAL_DAMAGED_KEPT_MAX absent ones."""

    def __init__(self, store: MetadataStore, find_absent: FindAbsent) -> None:
        self._store = store
        self._find_absent = find_absent
        self._after: ChunkId = b""
        self._absent: dict[ChunkId, tuple[BlobId, bool]] = {}  # with whether that was confirmed; oldest check first

    def lost(self) -> list[BlobId]:
        """Blobs that were absent in two steps. One miss may be a fragment on its way to another disk."""
        return [blob_id for blob_id, confirmed in self._absent.values() if confirmed]

    def step(self) -> None:
        """Check some absent chunks again, then the next CENSUS_ROWS. Raises StoreError."""
        again = list(islice(self._absent, limits.CENSUS_ROWS))
        still = self._absent_of(again) if again else {}
        for chunk_id in again:
            del self._absent[chunk_id]
        self._absent |= {chunk_id: (blob_id, True) for chunk_id, blob_id in still.items()}
        page = [row.chunk_id for row in self._store.chunks_walk(self._after, limits.CENSUS_ROWS)]
        for chunk_id, blob_id in self._absent_of(page).items() if page else ():
            if len(self._absent) < limits.HEAL_DAMAGED_KEPT_MAX:
                self._absent.setdefault(chunk_id, (blob_id, False))
        self._after = page[-1] if len(page) == limits.CENSUS_ROWS else b""

    def _absent_of(self, chunk_ids: Sequence[ChunkId]) -> dict[ChunkId, BlobId]:
        live = self._store.chunks_live(chunk_ids)
        absent = set(self._find_absent(list(live.values())))
        return {chunk_id: blob_id for chunk_id, blob_id in live.items() if blob_id in absent}
