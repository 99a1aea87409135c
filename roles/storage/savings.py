"""Starts the measurement of what deduplication and compression save."""

from time import monotonic

from app.core import limits
from app.operations.clock import now_ms
from app.ports.metadata import MetadataStore
from app.ports.storage import ChunkStore
from app.runtime.telemetry.metrics import Readings
from app.services.background.savings import SavingsMeter
from app.services.placement.compressed_disk import CompressedDisk
from app.services.placement.former_disk import GrownChunkStore
from app.services.placement.fragments import PlacementDeps
from app.services.placement.store import ClusterChunkStore
from roles.node.process import WorkerProcess


def start(running: WorkerProcess, store: MetadataStore, chunks: ChunkStore) -> SavingsMeter:
    """For a process with the metadata database."""
    own, placed = parts_of(chunks)
    meter = SavingsMeter(store, own.stored_lengths if own else None, placed, now_ms, monotonic)
    running.run_job("savings", limits.COUNT_SECONDS, meter.run)
    return meter


def parts_of(chunks: ChunkStore) -> tuple[CompressedDisk | None, PlacementDeps | None]:
    """The device in the data directory, and the devices of the layout."""
    own, placed = (chunks.former, chunks.placed) if isinstance(chunks, GrownChunkStore) else (chunks, chunks)
    return own if isinstance(own, CompressedDisk) else None, placed.deps if isinstance(
        placed, ClusterChunkStore
    ) else None


def gauges(meter: SavingsMeter) -> Readings:
    """Name -> (help, value); none before the first measurement."""
    last = meter.last
    if last is None:
        return {}
    return {
        "zapfs_object_bytes": ("Bytes of objects in chunks, before deduplication and compression.", last.object_bytes),
        "zapfs_deduplication_saved_bytes": ("Bytes that deduplication saves.", last.deduplication_bytes),
        "zapfs_compression_saved_bytes": ("Bytes that compression saves.", last.compression_bytes),
    }
