"""Whether enough devices are up to read and write, and the details that MinIO's APIs show."""

from collections.abc import Container, Iterator, Mapping
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Final

from app.core.health import codes
from app.core.health.conditions import UNKNOWN, Condition
from app.core.limits import CHUNK_BYTES_MAX
from app.core.placement.cluster_map import DRAINING, IN, STANDARD, NodeHealth, Placement, Profile
from app.core.placement.upload_room import can_store, full_hosts, lacks_room
from app.ports.storage import DEVICE_UP
from app.services.cluster.redundancy_levels import has_unreachable_group


@dataclass(frozen=True, slots=True)
class Drive:
    """A device in service. `up`: it is known to work. `bytes_free`: without the reserve (disk_reserve_bytes)."""

    name: str
    up: bool
    bytes_total: int
    bytes_free: int

    @property
    def bytes_used(self) -> int:
        return self.bytes_total - self.bytes_free

    @property
    def takes_data(self) -> bool:
        """Whether it can store any chunk. A device that uploads have filled keeps a remainder of less than one."""
        return self.up and self.bytes_free >= CHUNK_BYTES_MAX


_WORKING: Final = Drive("", True, CHUNK_BYTES_MAX, CHUNK_BYTES_MAX)


@dataclass(frozen=True, slots=True)
class Availability:
    """The view of health for MinIO's APIs. `ready`, `writable`, `readable` and `state` are those of the verdict.
    `replaceable`: another gateway is ready.

    The other fields are details for administrators. `nodes`: whether each node of a cluster is up. `parity`: of
    STANDARD.
    """

    ready: bool = False
    writable: bool = False
    readable: bool = False
    replaceable: bool = False
    state: str = UNKNOWN
    drives: tuple[Drive, ...] = ()
    nodes: Mapping[str, bool] = field(default_factory=dict)
    parity: int = 0
    uptime_s: int = 0
    version: str = ""


def drives_of(placement: Placement, health: Mapping[str, NodeHealth]) -> dict[int, Drive]:
    """The devices in service, by number. A device without a recent report does not count as up."""
    reports = {each.number: each for node in health.values() if node.up and node.report for each in node.report.devices}
    drives: dict[int, Drive] = {}
    for number, device in sorted(placement.devices.items()):
        if device.state in (IN, DRAINING) or device.silent:
            name, report = f"{device.node_id}/device-{number}", reports.get(number)
            is_up = report is not None and report.status == DEVICE_UP
            drives[number] = Drive(name, is_up, *((report.bytes_total, report.bytes_free) if report else (0, 0)))
    return drives


def device_details(placement: Placement, health: Mapping[str, NodeHealth]) -> Availability:
    """The fields `drives` and `parity`."""
    standard = placement.profile_for(STANDARD)
    return Availability(drives=tuple(drives_of(placement, health).values()), parity=standard.parity if standard else 0)


def only_disk_conditions(drive: Drive) -> Iterator[Condition]:
    """Report whether the only disk of a server prevents reads or writes."""
    if not drive.up:
        yield codes.READS_UNAVAILABLE()
    if not drive.takes_data:
        yield codes.WRITES_UNAVAILABLE()


def quorum_conditions(
    placement: Placement, health: Mapping[str, NodeHealth], *, is_cluster: bool
) -> Iterator[Condition]:
    """Report whether too few devices work to read every placement group, or to store objects of the class STANDARD.

    The result is only unconfirmed if the devices that have not reported yet would be enough.
    """
    drives = drives_of(placement, health)
    awaited = (number for number in drives if _is_awaited(placement, health, number))
    return _quorum_conditions(placement, drives, drives | dict.fromkeys(awaited, _WORKING), is_cluster=is_cluster)


def probed_quorum_conditions(
    placement: Placement, responding: Container[str], intact: Container[str]
) -> Iterator[Condition]:
    """As `quorum_conditions`, from the file hosts that respond to a probe, and those whose devices are all up. A probe
    does not show the free space, so it cannot confirm writes."""
    drives = drives_of(placement, {})
    hosts = {number: placement.devices[number].node_id for number in drives}
    confirmed = {number: replace(drive, up=hosts[number] in intact) for number, drive in drives.items()}
    at_best = drives | {number: _WORKING for number in drives if hosts[number] in responding}
    return _quorum_conditions(placement, confirmed, at_best, is_cluster=True)


def _quorum_conditions(
    placement: Placement, drives: Mapping[int, Drive], at_best: Mapping[int, Drive], *, is_cluster: bool
) -> Iterator[Condition]:
    standard = placement.profile_for(STANDARD)
    if standard is None:
        yield from (codes.READS_UNCONFIRMED(), codes.WRITES_UNCONFIRMED())
        return
    if not _is_readable(placement, drives):
        yield codes.READS_UNCONFIRMED() if _is_readable(placement, at_best) else codes.READS_UNAVAILABLE()
    is_writable = partial(_is_writable, placement, standard, is_cluster=is_cluster)
    if not is_writable(drives):
        cause = _full_hosts_text(placement, standard, at_best) if is_cluster else ""
        yield codes.WRITES_UNCONFIRMED() if is_writable(at_best) else codes.WRITES_UNAVAILABLE(cause)
    for name, number in sorted(placement.classes.items()):
        profile = placement.profiles[number]
        if name != STANDARD and lacks_room(placement, profile, *upload_devices(placement, at_best)):
            yield codes.LAYOUT_DEGRADED(_full_hosts_text(placement, profile, at_best), subject=name)


def upload_devices(placement: Placement, drives: Mapping[int, Drive]) -> tuple[set[int], set[int]]:
    """The devices that are in and up, and those of them that have free space."""
    up = {number for number, drive in drives.items() if drive.up and placement.devices[number].state == IN}
    return up, {number for number in up if drives[number].takes_data}


def _full_hosts_text(placement: Placement, profile: Profile, drives: Mapping[int, Drive]) -> str:
    """Why uploads are refused; "" if no host lacks space."""
    up, with_room = upload_devices(placement, drives)
    hosts = full_hosts(placement, profile, up, with_room)
    if not hosts:
        return ""
    cause = f"disks of {', '.join(hosts)} are full"
    if len(with_room) < profile.quorum:
        return f"{codes.WRITES_UNAVAILABLE.summary} of {profile.storage_class}: {cause}"
    return (
        f"uploads of {profile.storage_class} are refused: {cause}, so new objects would not survive the loss of one "
        "host or zone"
    )


def _is_awaited(placement: Placement, health: Mapping[str, NodeHealth], number: int) -> bool:
    """Whether a device has had no opportunity to report: after a start, an election or its addition."""
    device = placement.devices[number]
    node = health.get(device.node_id)
    if node is None or (node.up and node.report is None):
        return not device.silent
    if node.report is None:
        return False
    is_listed = any(each.number == number for each in node.report.devices)
    return node.up and not is_listed and node.report.epoch < placement.current.epoch


def _is_readable(placement: Placement, drives: Mapping[int, Drive]) -> bool:
    down = placement.devices.keys() - {number for number, drive in drives.items() if drive.up}
    return not any(
        has_unreachable_group(placement, placement.profiles[one], down) for one in placement.classes.values()
    )


def _is_writable(placement: Placement, profile: Profile, drives: Mapping[int, Drive], *, is_cluster: bool) -> bool:
    up, with_room = upload_devices(placement, drives)
    if is_cluster:
        return can_store(placement, profile, up, with_room)
    # See WriteProgress.has_quorum: a single server lowers its quorum for devices that are down, not for full ones.
    return len(with_room) >= max(profile.needed, min(profile.quorum, len(up)))
