"""Counts physical disks instead of directories, of which several may be on one disk or pool."""

from collections import Counter
from collections.abc import Iterable, Mapping
from dataclasses import replace
from typing import NamedTuple, TypeVar

from app.core.limits import CHUNK_BYTES_MAX, NODE_NAME_CHARS_MAX
from app.core.placement.cluster_map import IN, OUT, DeviceReport, NodeHealth, Placement
from app.core.placement.margins import failures_survived

Key = TypeVar("Key")


class Backing(NamedTuple):
    """The storage below a directory.

    `disks`: the kernel's names. `pool`: identifies its free space. `is_certain`: False for virtual disks and network
    storage, which may share hardware with others.
    """

    disks: frozenset[str]
    pool: str
    is_certain: bool = True


def failure_domains(backings: Mapping[Key, Backing]) -> dict[Key, str]:
    """Name the disks of each directory. Directories that are connected by shared disks get the same name."""
    groups: list[frozenset[str]] = []
    for one in backings.values():
        merged = one.disks.union(*(group for group in groups if group & one.disks))
        groups = [*(group for group in groups if not group & merged), merged]
    return {key: "+".join(sorted(group)) for key, one in backings.items() for group in groups if group & one.disks}


def with_disks(
    reports: Iterable[DeviceReport], backings: Mapping[int, Backing], placement: Placement
) -> Iterable[DeviceReport]:
    """Add the disks to a node's reports, and divide the free space of each pool among its devices that accept data."""
    domains = failure_domains(backings)
    users = Counter(one.pool for number, one in backings.items() if placement.devices[number].state == IN)
    for report in reports:
        if (backing := backings.get(report.number)) is None:
            yield report
            continue
        # A device is not full while the pool has room for a chunk.
        free = max(report.bytes_free // max(1, users[backing.pool]), min(report.bytes_free, CHUNK_BYTES_MAX))
        total, disk = report.bytes_total - report.bytes_free + free, domains[report.number][:NODE_NAME_CHARS_MAX]
        yield replace(report, bytes_total=total, bytes_free=free, disk=disk, is_disk_certain=backing.is_certain)


def _serving(placement: Placement, health: Mapping[str, NodeHealth]) -> Iterable[tuple[str, DeviceReport]]:
    for name, node in health.items():
        for report in node.report.devices if node.report else ():
            device = placement.devices.get(report.number)
            if device is not None and device.node_id == name and device.state != OUT:
                yield name, report


def physical_losses_survived(placement: Placement, health: Mapping[str, NodeHealth], hosts: int, devices: int) -> int:
    """How many physical disks may fail, if this many hosts or this many devices may. A lower bound."""
    sizes = Counter((name, report.disk) for name, report in _serving(placement, health) if report.disk)
    disks = [*sizes.values(), *[1] * devices]
    return max(min(hosts, devices), failures_survived(disks, devices))


def count_unverified(placement: Placement, health: Mapping[str, NodeHealth]) -> int:
    """The devices whose physical disks the kernel cannot name, or whose host does not report them."""
    return sum(not report.is_disk_certain for _, report in _serving(placement, health))
