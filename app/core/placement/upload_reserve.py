"""The free space of each device that only uploads may use. Manual: docs/internals/cluster.md.

Background writes leave a chunk and UPLOAD_RESERVE_PERCENT of each device free: 400 GB of 20 TB. That alone would
deadlock. If all disks are 99 % full, one that returns or is replaced must reach 99 % too, although it takes nothing
from uploads, which end when the others are full. So a device may become as full as those that limit uploads.

A *level* is the share of a device that is free beyond one chunk. Below 0, the device counts as full.
"""

from bisect import bisect_left
from collections.abc import Mapping

from app.core import limits
from app.core.placement.cluster_map import IN, DeviceReport, NodeHealth, Placement, Profile
from app.core.placement.upload_room import lacks_room


def reserve_bytes(size: int, level: float = 1.0) -> int:
    """What background writes leave free on a device of this size. `level`: see `upload_level`."""
    if level < 0:
        return 0
    return limits.CHUNK_BYTES_MAX + int(size * min(level, limits.UPLOAD_RESERVE_PERCENT / 100))


def reserve_for_move(size: int, source: DeviceReport) -> int:
    """As `reserve_bytes`, for a move that frees a device in service: its target may become as full as that one. The
    tolerance of a chunk lets equally full devices begin."""
    return max(limits.CHUNK_BYTES_MAX, int(size * _level_of(source)))


def measured_devices(placement: Placement, health: Mapping[str, NodeHealth]) -> dict[int, DeviceReport]:
    """The reports of the devices that are in, and whose free space is known."""
    reports = (each for node in health.values() if node.up and node.report for each in node.report.devices)
    inside = {number for number, device in placement.devices.items() if device.state == IN}
    return {each.number: each for each in reports if each.bytes_total and each.number in inside}


def receiving_devices(placement: Placement) -> set[int]:
    """The new homes of the groups that have not completed the transition."""
    found = set[int]()
    for width, groups in placement.pending.items():
        for group in groups:
            homes = placement.current.homes(width, group)
            moving = (index for index, each in enumerate(placement.holders(width, group)) if homes and len(each) > 1)
            found.update(homes[index % len(homes)] for index in moving)
    return found


def upload_level(placement: Placement, reports: Mapping[int, DeviceReport]) -> float:
    """The highest level that enough devices have to store an upload.

    A device without a report counts as empty. So does one that the transition fills: several of them would otherwise
    follow each other into the reserve."""
    receiving = receiving_devices(placement)
    levels = {
        number: _level_of(reports[number]) if number in reports and number not in receiving else 1.0
        for number, device in placement.devices.items()
        if device.state == IN
    }
    in_force = (placement.profiles[number] for number in placement.classes.values())
    return max((_level_for(placement, profile, levels) for profile in in_force if levels), default=1.0)


def _level_for(placement: Placement, profile: Profile, levels: Mapping[int, float]) -> float:
    emptiest_first = sorted(levels, key=levels.__getitem__, reverse=True)

    def is_enough(count: int) -> bool:
        return not lacks_room(placement, profile, levels, emptiest_first[:count])

    count = bisect_left(range(len(levels)), True, lo=min(profile.quorum, len(levels)), key=is_enough)
    return levels[emptiest_first[count - 1]]


def _level_of(report: DeviceReport) -> float:
    return (report.bytes_free - limits.CHUNK_BYTES_MAX) / report.bytes_total
