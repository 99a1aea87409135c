"""Measures how much object data a chunk store can still take, in any process that has the store."""

from typing import NamedTuple

from app.core.errors import StoreError
from app.core.placement.capacity import Capacity
from app.core.placement.cluster_map import DeviceReport
from app.ports.storage import DEVICE_UP, ChunkStore
from app.services.placement.former_disk import GrownChunkStore
from app.services.placement.fragments import member_devices
from app.services.placement.store import ClusterChunkStore, stats_of_devices


class UsableSpace(NamedTuple):
    """Bytes of objects in STANDARD, after redundancy and disk_reserve_bytes."""

    total: int
    free: int


def usable_space(chunks: ChunkStore) -> UsableSpace | None:
    """Asks every device. None if none responds. One that does not respond is assumed to be as full as the others."""
    if isinstance(chunks, GrownChunkStore):
        chunks = chunks.placed
    if not isinstance(chunks, ClusterChunkStore):
        try:
            stats = chunks.stats()
        except StoreError:
            return None
        return UsableSpace(stats.bytes_allocated + stats.bytes_free, stats.bytes_free)
    placement = chunks.deps.placement()
    reports = [
        DeviceReport(number, DEVICE_UP, each.bytes_allocated + each.bytes_free, each.bytes_free, each.blobs)
        for number, each in stats_of_devices(chunks.deps, member_devices(placement)).items()
    ]
    if not reports:
        return None
    predicted = Capacity.of_devices(placement, reports).prediction(placement)
    return UsableSpace(predicted["bytes_usable"], predicted["bytes_usable_free"])
