"""How many zones may fail, for each component of a cluster. Manual: docs/reference/zones.md."""

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any, Final, NamedTuple
from urllib.parse import urlsplit

from app.core.cluster import ClusterState
from app.core.health import codes
from app.core.health.conditions import Condition
from app.core.placement.cluster_map import NodeHealth, Placement, Profile
from app.core.placement.database_report import SYNCED, DatabaseMember
from app.core.placement.margins import failures_survived
from app.core.placement.zones import (
    devices_in,
    spare_of,
    weak_profiles,
    zone_losses_survived,
    zone_losses_with_quorum,
    zone_of,
    zones_in_service,
)
from app.services.cluster.metadata_status import MetadataStatus
from app.services.cluster.rollout import Releases

_UNSET: Final = ("", "default")


def host_of(address: str) -> str:
    """The host of an address or URL; "" if it is malformed."""
    try:
        return urlsplit(address if "//" in address else f"//{address}").hostname or ""
    except ValueError:
        return ""


class NodeZones:
    """The zone of each node, or "" if it is unknown. A node without the setting is in the zone of the file hosts that
    share its address."""

    def __init__(self, state: ClusterState, health: Mapping[str, NodeHealth], managers: Releases) -> None:
        self._by_host: dict[str, set[str]] = {}
        self.file_hosts = {name: node.zone for name, node in state.placement.nodes.items()}
        for node in state.placement.nodes.values():
            self._by_host.setdefault(host_of(node.address), set()).add(node.zone)
        self.managers = {
            name: self._zone(release.zone if (release := managers.get(name)) else "", address)
            for name, address in state.managers.items()
        }
        reports = [node.report for node in health.values() if node.report and node.report.role == "metadata"]
        self.gateways = {
            report.node_id: self._zone(report.zone, report.address, report.admin_url, report.s3_url)
            for report in reports
        }

    def of_members(self, members: Iterable[DatabaseMember]) -> dict[str, str]:
        """The zones of database members, by address."""
        return {member.address: self._zone(member.zone, member.address, member.host) for member in members}

    def _zone(self, setting: str, *addresses: str) -> str:
        if setting not in _UNSET:
            return setting
        zones = {zone for address in addresses for zone in self._by_host.get(host_of(address), ())}
        return zones.pop() if len(zones) == 1 else ""


class ZoneSpread(NamedTuple):
    """The working members of a component. `zones`: by name. `needed`: how many must remain."""

    zones: Mapping[str, str]
    needed: int

    @property
    def unknown(self) -> list[str]:
        return sorted(name for name, zone in self.zones.items() if not zone)

    @property
    def may_fail(self) -> int | None:
        """None if it depends on the members whose zone is unknown."""
        known = Counter(filter(None, self.zones.values())).values()
        at_best = failures_survived([*known, *[1] * len(self.unknown)], len(self.zones) - self.needed)
        return None if self.unknown and at_best else at_best


def component_spreads(
    state: ClusterState, health: Mapping[str, NodeHealth], managers: Releases, metadata: MetadataStatus
) -> dict[str, ZoneSpread]:
    """The spread of the database, the gateways and the managers."""
    zones = NodeZones(state, health, managers)
    ready = {name for name, node in health.items() if node.up and node.report and not node.report.unready}
    gateways = {name: zone for name, zone in zones.gateways.items() if name in ready}
    reachable = {name: zone for name, zone in zones.managers.items() if managers.get(name) is not None}
    return {
        "database": _database_spread(zones, metadata),
        "gateways": ZoneSpread(gateways, 1),
        "managers": ZoneSpread(reachable, len(state.managers) // 2 + 1),
    }


def _database_spread(zones: NodeZones, metadata: MetadataStatus) -> ZoneSpread:
    if not metadata.replication:  # a managed database may have replicas that gateways cannot see
        return ZoneSpread({f"database server {number + 1}": "" for number in range(metadata.replicas + 1)}, 1)
    synced = zones.of_members(member for member in metadata.members if member.state == SYNCED)
    return ZoneSpread(synced, sum(member.votes for member in metadata.members) // 2 + 1)


def zone_summary(
    placement: Placement, data_reads: int | None, data_writes: int, spreads: Mapping[str, ZoneSpread]
) -> dict[str, Any]:
    """For the admin API. In `may_fail`, None means unknown. Requests do not need the managers."""
    names = sorted(zones_in_service(placement))
    components = {name: spread.may_fail for name, spread in spreads.items()}
    reads = _fewest([data_reads, components["database"], components["gateways"]])
    may_fail = {
        "reads": reads,
        "writes": _fewest([reads, data_writes]),
        "data_reads": data_reads,
        "data_writes": _fewest([data_reads, data_writes]),
        **components,
    }
    unknown = [name for spread in spreads.values() if spread.may_fail is None for name in spread.unknown]
    return {"names": names, "may_fail": may_fail, "without_zone": unknown}


def _fewest(numbers: Sequence[int | None]) -> int | None:
    known = [number for number in numbers if number is not None]
    return min(known) if 0 in known or len(known) == len(numbers) else None


def n_zones(count: int) -> str:
    return f"{count or 'no'} zone{'' if count <= 1 else 's'}"


def has_shared_zones(placement: Placement) -> bool:
    """Whether zones say more than hosts do: there are several, and one of them has several hosts."""
    return 1 < len(zones_in_service(placement)) < len({device.node_id for device in devices_in(placement)})


def layout_zone_conditions(placement: Placement) -> Iterator[Condition]:
    """Report the profiles that tolerate no zone failure, or fewer than they could."""
    if not has_shared_zones(placement):
        return
    weak = weak_profiles(placement)
    for profile in placement.profiles_in_use():
        name = f"{profile.storage_class} ({profile.text})"
        if profile.number in weak:
            survived = zone_losses_survived(placement, profile)
            yield codes.ZONE_TOLERANCE_LOW(
                f"{name} survives the loss of {n_zones(survived)}, although the devices allow {weak[profile.number]}",
                subject=name,
                remedy="run `zapfs admin cluster spread-zones`; preview it with --dry-run",
            )
        elif profile.number in placement.classes.values() and spare_of(profile):
            yield from _profile_conditions(placement, profile, name)


def _profile_conditions(placement: Placement, profile: Profile, name: str) -> Iterator[Condition]:
    copies = f"`zapfs admin cluster profile {profile.storage_class} 3"
    if not zone_losses_survived(placement, profile):
        yield codes.ZONE_TOLERANCE_LOW(
            f"{name} does not survive the loss of a zone",
            subject=name,
            remedy=f"add hosts so that there are more zones, or run {copies} --convert`",
        )
    elif not zone_losses_with_quorum(placement, profile):
        sizes = Counter(zone_of(placement, device.number) for device in devices_in(placement))
        zone, size = sizes.most_common(1)[0]
        alternative = f", or run {copies}`" if profile.erasure and sizes.total() - size >= 2 else ""
        yield codes.ZONE_TOLERANCE_LOW(
            f"{name} cannot accept writes while zone {zone} is down: the write quorum is {profile.quorum} devices, "
            f"and the other zones have {sizes.total() - size}",
            subject=name,
            remedy=f"add devices to the other zones{alternative}",
        )


def component_zone_conditions(placement: Placement, spreads: Mapping[str, ZoneSpread]) -> Iterator[Condition]:
    """Report the zones on which a component depends, because several of its members are there."""
    for component, spread in spreads.items() if len(zones_in_service(placement)) > 1 else ():
        for zone, count in Counter(filter(None, spread.zones.values())).most_common(1):
            if count > 1 and len(spread.zones) - count < spread.needed:
                what = "database members" if component == "database" else component
                crowd = f"{count} of {len(spread.zones)} working {what} are in zone {zone}"
                yield codes.SINGLE_POINT_OF_FAILURE(
                    f"{crowd}, so it is a single point of failure",
                    subject=f"zone of {component}",
                    remedy=f"run the {what} in three or more zones",
                )
