"""Starts the accounting of disk space."""

from collections.abc import Callable, Mapping
from functools import partial
from time import monotonic
from typing import NamedTuple

from app.adapters.storage.space_scan import SpaceScan
from app.adapters.storage.system_calls import store_error
from app.core import limits
from app.core.callbacks import empty_dict
from app.core.errors import StoreError, result_or_error
from app.core.placement.cluster_map import EMPTY_PLACEMENT, Placement
from app.core.space.measurements import REASONS, DeviceBlocks, MetadataSpace
from app.operations.clock import now_ms
from app.operations.storage import stores
from app.operations.storage.metadata_files import MetadataFiles
from app.ports.metadata import MetadataStore
from app.ports.storage import ChunkStore
from app.runtime.telemetry.metrics import Labels, Readings
from app.services.background.abandoned_uploads import AbandonedUploads
from app.services.background.counting import RowCounter
from app.services.background.savings import SavingsMeter
from app.services.space.devices import device_name, measure_devices
from app.services.space.meter import SpaceMeter, SpaceSources
from app.services.space.queues import QueueMeter
from roles.node.components import Component
from roles.node.process import WorkerProcess
from roles.storage.savings import parts_of


class Meters(NamedTuple):
    """The other measurements that the report uses."""

    savings: SavingsMeter
    rows: RowCounter
    uploads: AbandonedUploads


def start(
    running: WorkerProcess,
    store: MetadataStore,
    chunks: ChunkStore,
    meters: Meters,
    paths: Callable[[], Mapping[str, str]] = empty_dict,
) -> SpaceMeter:
    """For a process with the metadata database. `paths()`: the ids of a server's disks, by path."""
    settings = running.config.settings
    own, placed = parts_of(chunks)
    scan = SpaceScan(stores.server_device(settings), own.stats, running.offload) if own else None
    files = MetadataFiles(settings.data_dir)

    def placement() -> Placement:
        return EMPTY_PLACEMENT if placed is None else placed.placement()

    def name_of(number: int) -> str:
        return device_name(placement(), paths(), number)

    def devices() -> dict[str, DeviceBlocks | None]:
        found = {name_of(number): space for number, space in (measure_devices(placed) if placed else {}).items()}
        if scan is not None:
            space = result_or_error(scan.measure)
            found[str(settings.data_dir.absolute())] = None if isinstance(space, StoreError) else space
        return found

    def metadata() -> list[MetadataSpace]:
        try:
            local = running.offload.call(files.measure)
        except OSError as error:
            raise store_error(error, "measuring the data directory") from error
        return [local, MetadataSpace("", store.database_server_bytes() if settings.metadata_url else 0)]

    def is_rebalancing() -> bool:
        return placement().previous is not None

    sources = SpaceSources(devices, name_of, metadata, is_rebalancing, settings.gc_grace_s * 1000, now_ms, monotonic)
    queues = QueueMeter(store, own.stored_lengths if own else None, placed, meters.rows.rows)
    meter = SpaceMeter(store, meters.savings, queues, sources._replace(uploads=meters.uploads.space))
    running.run_job("space", limits.COUNT_SECONDS, meter.run)
    return meter


def component(meter: SpaceMeter) -> Component:
    """The metrics and conditions of the last measurement."""
    return Component("space", gauges=partial(gauges, meter), conditions=lambda: meter.alarms.conditions)


def gauges(meter: SpaceMeter) -> Readings:
    """Name -> (help, value); none before the first measurement."""
    report = meter.last
    if report is None:
        return {}
    summary = report.summary
    categories = {
        "live": summary.live_bytes,
        "overhead": summary.overhead_bytes,
        "pending": summary.pending_bytes,
        "metadata": summary.metadata_bytes,
        "unexplained": summary.unexplained_bytes,
        "other": report.other_bytes,
    }
    sizes: dict[Labels, float] = {}
    ages: dict[Labels, float] = {}
    for reason in REASONS:
        parts = [part for part in report.pending if part.reason == reason]
        oldest_ms = min((part.since_ms for part in parts if part.since_ms), default=meter.measured_ms)
        sizes[(("reason", reason),)] = sum(part.bytes for part in parts)
        ages[(("reason", reason),)] = max(0, meter.measured_ms - oldest_ms) / 1000
    by_category: dict[Labels, float] = {(("category", name),): size for name, size in categories.items()}
    return {
        "zapfs_space_bytes": ("Used disk space of the whole store, by category.", by_category),
        "zapfs_space_used_bytes": ("Used bytes of the file systems of the reachable devices.", report.used_bytes),
        "zapfs_space_pending_bytes": ("Deleted data that still occupies space, by reason.", sizes),
        "zapfs_space_pending_age_seconds": ("Age of the oldest such data, by reason.", ages),
        "zapfs_space_incomplete_upload_bytes": (
            "Size of the parts of incomplete multipart uploads.",
            meter.uploads.bytes,
        ),
        "zapfs_space_abandoned_upload_bytes": (
            "The same, without a new part for a day.",
            meter.uploads.abandoned_bytes,
        ),
        "zapfs_space_unreachable_devices": ("Devices whose space is unknown.", summary.unreachable_devices),
    }
