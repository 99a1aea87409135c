"""Divides the used disk space into categories. Manual: docs/reference/garbage-collection.md, "Where is my space?"."""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, replace

from app.core.space.measurements import COMPACTION, DeviceBlocks, LiveData, MetadataSpace, PendingSpace


@dataclass(frozen=True, slots=True)
class SpaceSummary:
    """The categories of ZapFS's own files on the reachable devices. Heartbeats and the admin API send them by name."""

    live_bytes: int = 0  # one copy of the objects, after deduplication and compression
    overhead_bytes: int = 0  # redundancy, headers, padding and preallocation
    pending_bytes: int = 0  # deleted data that awaits deletion or is held
    metadata_bytes: int = 0
    unexplained_bytes: int = 0
    estimated: bool = False
    unreachable_devices: int = 0  # their space is unknown, and is in no figure


@dataclass(frozen=True, slots=True)
class SpaceReport:
    """The categories of `summary`, plus `other_bytes`, minus the last two sizes, add up to `used_bytes`."""

    summary: SpaceSummary
    pending: tuple[PendingSpace, ...]
    unreachable: tuple[str, ...]
    used_bytes: int  # as `df` shows for the file systems of the reachable devices
    free_bytes: int
    other_bytes: int  # files of other programs, and the file systems' own structures
    device_bytes: Mapping[str, int]  # the files of each reachable device
    unexplained_blocks: Mapping[str, int]  # by device; the rest of the unexplained bytes are unknown fragments
    external_metadata_bytes: int  # the part of the metadata that is on none of these file systems
    file_system_saved_bytes: int  # by a file system that compresses or shares blocks


def account(
    devices: Mapping[str, DeviceBlocks | None],
    live: LiveData,
    pending: Sequence[PendingSpace],
    metadata: Sequence[MetadataSpace],
) -> SpaceReport:
    """Compare what the database expects with what the devices have. `devices`: by name; None if unreachable."""
    reachable = {name: device for name, device in devices.items() if device is not None}
    measured = list(reachable.values())
    payload = sum(device.payload_bytes for device in measured)
    live, pending = _limited_to(payload, live, pending)
    unknown_fragments = payload - live.stored_bytes - _counted(pending)
    if dead := sum(device.dead_bytes for device in measured):
        pending.append(PendingSpace(COMPACTION, dead))
    used = {device.file_system.name: device.file_system.used_bytes for device in measured}
    external = sum(device.external_metadata_bytes for device in measured)
    external += sum(part.bytes for part in metadata if part.file_system not in used)
    local = sum(device.metadata_bytes for device in measured)
    local += sum(part.bytes for part in metadata if part.file_system in used)
    blocks = {name: device.unexplained_bytes for name, device in reachable.items() if device.unexplained_bytes}
    rest = [used[name] - _own_bytes(name, measured, metadata) for name in used]
    summary = SpaceSummary(
        live_bytes=live.data_bytes,
        overhead_bytes=live.stored_bytes - live.data_bytes + sum(device.overhead_bytes for device in measured),
        pending_bytes=_counted(pending),
        metadata_bytes=local + external,
        unexplained_bytes=unknown_fragments + sum(blocks.values()),
        estimated=live.estimated or any(part.estimated and part.counted for part in pending),
        unreachable_devices=len(devices) - len(reachable),
    )
    return SpaceReport(
        summary,
        tuple(part for part in pending if part.bytes),
        tuple(name for name in devices if name not in reachable),
        used_bytes=sum(used.values()),
        free_bytes=sum({device.file_system.pool: device.file_system.free_bytes for device in measured}.values()),
        other_bytes=sum(size for size in rest if size > 0),
        device_bytes={name: device.total_bytes for name, device in reachable.items()},
        unexplained_blocks=blocks,
        external_metadata_bytes=external,
        file_system_saved_bytes=-sum(size for size in rest if size < 0),
    )


def _limited_to(payload: int, live: LiveData, pending: Sequence[PendingSpace]) -> tuple[LiveData, list[PendingSpace]]:
    """The devices have less than expected while fragments are missing or unreachable, or if an estimate is too high.
    Redundancy and deleted data then shrink in proportion, and live data only when nothing else is left."""
    expected = live.stored_bytes - live.data_bytes + _counted(pending)
    if live.data_bytes + expected <= payload:
        return live, list(pending)
    data = min(live.data_bytes, payload)
    room = payload - data
    reduced = [replace(part, bytes=part.bytes * room // max(1, expected)) if part.counted else part for part in pending]
    return LiveData(data, payload - _counted(reduced), estimated=True), reduced


def _counted(pending: Iterable[PendingSpace]) -> int:
    return sum(part.bytes for part in pending if part.counted)


def _own_bytes(file_system: str, devices: Iterable[DeviceBlocks], metadata: Iterable[MetadataSpace]) -> int:
    own = sum(device.total_bytes for device in devices if device.file_system.name == file_system)
    return own + sum(part.bytes for part in metadata if part.file_system == file_system)
