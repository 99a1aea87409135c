"""Whether enough devices are up to read and write, as a node that serves S3 sees it. MinIO's health checks ask this."""

from collections.abc import Collection, Mapping
from dataclasses import dataclass, field

from app.core.limits import CHUNK_BYTES_MAX
from app.core.placement.cluster_map import DRAINING, IN, STANDARD, NodeHealth, Placement, Profile
from app.ports.storage import DEVICE_UP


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


@dataclass(frozen=True, slots=True)
class Availability:
    """`ready`: as /ready. `writable`: enough devices are up for new objects of the class STANDARD. `readable`: every
    placement group has enough devices up. `replaceable`: another gateway is ready.

    The other fields are details for administrators. `nodes`: whether each node of a cluster is up. `parity`: of
    STANDARD.
    """

    ready: bool = False
    writable: bool = False
    readable: bool = False
    replaceable: bool = False
    drives: tuple[Drive, ...] = ()
    nodes: Mapping[str, bool] = field(default_factory=dict)
    parity: int = 0
    uptime_s: int = 0
    version: str = ""


def device_availability(placement: Placement, health: Mapping[str, NodeHealth], *, is_cluster: bool) -> Availability:
    """The fields that depend on devices. A device without a recent report does not count as up."""
    reports = {each.number: each for node in health.values() if node.up and node.report for each in node.report.devices}
    drives: dict[int, Drive] = {}
    for number, device in sorted(placement.devices.items()):
        if device.state in (IN, DRAINING) or device.silent:
            name, report = f"{device.node_id}/device-{number}", reports.get(number)
            is_up = report is not None and report.status == DEVICE_UP
            drives[number] = Drive(name, is_up, *((report.bytes_total, report.bytes_free) if report else (0, 0)))
    up = {number for number, drive in drives.items() if drive.up}
    standard = placement.profile_for(STANDARD)
    if standard is None:
        return Availability(drives=tuple(drives.values()))
    working = [drives[number] for number in up if placement.devices[number].state == IN]
    # See WriteProgress.has_quorum: a single server lowers its quorum for devices that are down, not for full ones.
    quorum = standard.quorum if is_cluster else max(standard.needed, min(standard.quorum, len(working)))
    return Availability(
        writable=sum(drive.takes_data for drive in working) >= quorum,
        readable=all(_is_readable(placement, placement.profiles[each], up) for each in placement.classes.values()),
        drives=tuple(drives.values()),
        parity=standard.parity,
    )


def _is_readable(placement: Placement, profile: Profile, up: Collection[int]) -> bool:
    pending = placement.pending.get(profile.width, frozenset())
    for group in range(placement.groups):
        former = placement.previous.homes(profile.width, group) if placement.previous and group in pending else ()
        homes = former or placement.current.homes(profile.width, group)
        if not homes or sum(homes[index % len(homes)] in up for index in range(profile.width)) < profile.needed:
            return False
    return True
