"""The chunk store of a server that had a single disk before it had several.

New chunks are placed on the disks. Older ones are read from where they are until they have been moved
(app/services/background/former_disk_move.py).
"""

from collections.abc import Iterator, Sequence
from heapq import merge
from typing import Protocol

from app.core.model import BlobId, ChunkId
from app.core.placement.cluster_map import fragment_index, profile_number_of
from app.ports.storage import BlobFootprint, BlobName, ChunkReader, ChunkStore, ChunkStoreStats
from app.services.placement.fragments import PlacementDeps
from app.services.placement.store import ClusterChunkStore


class FormerChunks(ChunkStore, Protocol):
    """The store that had all chunks before."""

    def has_many(self, blob_ids: Sequence[BlobId]) -> list[bool]:
        """Whether it has each blob, in order. Cheap."""
        ...


class GrownChunkStore:
    """app.ports.storage.ChunkStore over both, which it closes.

    The ids of older blobs do not say where they are stored, so the former store is asked first."""

    def __init__(self, placed: ChunkStore, former: FormerChunks) -> None:
        self.placed = placed
        self.former = former

    def put(self, name: BlobName, data: memoryview) -> None:
        """See ChunkStore."""
        self.placed.put(name, data)

    def open(self, blob_id: BlobId, length: int = 0) -> ChunkReader:
        """See ChunkStore."""
        return self._store_of(blob_id).open(blob_id, length)

    def delete(self, blob_id: BlobId) -> bool:
        """See ChunkStore."""
        return self._store_of(blob_id).delete(blob_id)

    def delete_many(self, blob_ids: list[BlobId]) -> list[bool]:
        """See ChunkStore."""
        in_former = self.former.has_many(blob_ids)
        deleted: dict[BlobId, bool] = {}
        for store, wanted in ((self.former, True), (self.placed, False)):
            chosen = [blob_id for blob_id, held in zip(blob_ids, in_former, strict=True) if held == wanted]
            if chosen:
                deleted.update(zip(chosen, store.delete_many(chosen), strict=True))
        return [deleted[blob_id] for blob_id in blob_ids]

    def footprints(self, blob_ids: Sequence[BlobId]) -> list[BlobFootprint]:
        """See ChunkStore."""
        both = zip(self.former.footprints(blob_ids), self.placed.footprints(blob_ids), strict=True)
        return [former if former.stored_bytes else placed for former, placed in both]

    def names(self, after: BlobId = b"") -> Iterator[BlobName]:
        """See ChunkStore."""
        return merge(self.former.names(after), self.placed.names(after), key=lambda name: name.blob_id)

    def maintain(self) -> int:
        """See ChunkStore."""
        return self.former.maintain() + self.placed.maintain()

    def stats(self) -> ChunkStoreStats:
        """See ChunkStore. Free bytes are those of the disks, which take all new chunks."""
        placed, former = self.placed.stats(), self.former.stats()
        return ChunkStoreStats(
            placed.blobs + former.blobs,
            placed.bytes_live + former.bytes_live,
            placed.bytes_allocated + former.bytes_allocated,
            placed.bytes_free,
            placed.segments + former.segments,
        )

    def bytes_free(self) -> int:
        """See ChunkStore."""
        return self.placed.bytes_free()

    def close(self) -> None:
        """See ChunkStore."""
        self.placed.close()
        self.former.close()

    def _store_of(self, blob_id: BlobId) -> ChunkStore:
        return self.former if self.former.has_many([blob_id])[0] else self.placed


def is_on_former_disk(chunks: ChunkStore, blob_id: BlobId) -> bool:
    """False for a store without one."""
    return isinstance(chunks, GrownChunkStore) and chunks.former.has_many([blob_id])[0]


def is_placed(chunks: ChunkStore, chunk_id: ChunkId, blob_id: BlobId) -> bool:
    """Whether a blob was made for the devices, with the profile that the chunk's id names.

    The ids of a single disk end with random bytes, so they can look like that by chance."""
    has_form = not fragment_index(blob_id) and profile_number_of(blob_id) == chunk_id[-1]
    return has_form and not is_on_former_disk(chunks, blob_id)


def layout_of(chunks: ChunkStore) -> PlacementDeps | None:
    """The devices of a store; None for a single disk."""
    placed = chunks.placed if isinstance(chunks, GrownChunkStore) else chunks
    return placed.deps if isinstance(placed, ClusterChunkStore) else None


def placed_store(chunks: ChunkStore) -> ClusterChunkStore:
    """The part of a store that is on the devices of a layout. Raises TypeError for a single disk."""
    placed = chunks.placed if isinstance(chunks, GrownChunkStore) else chunks
    if not isinstance(placed, ClusterChunkStore):
        raise TypeError("the chunk store has no layout")
    return placed
