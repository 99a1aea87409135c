"""Decides whether hosts can be stopped while the cluster continues to serve. Manual: docs/reference/health.md."""

from collections.abc import Iterator, Mapping, Sequence, Set
from dataclasses import dataclass
from typing import Final, NamedTuple

from app.core.cluster import ClusterState
from app.core.errors import CommandRefused
from app.core.placement.cluster_map import IN, NodeHealth, NodeReport, Profile, RedundancyCounts
from app.core.placement.database_report import SYNCED, UNKNOWN, UNREACHABLE, UP, DatabaseMember, ShardReport
from app.core.placement.dependence import Dependence
from app.core.placement.upload_room import can_store
from app.services.cluster.availability import drives_of, upload_devices
from app.services.cluster.catch_up import compared_counts, down_devices
from app.services.cluster.redundancy_levels import has_unreachable_group, sum_ledgers
from app.services.cluster.rollout import Releases
from app.services.cluster.shard_status import shards_of_cluster
from app.services.cluster.zone_status import NodeZones, host_of
from app.services.placement.fragments import member_devices

_ZONE: Final = "zone="


class StopObstacle(NamedTuple):
    """A reason not to stop. `is_inherent`: it would remain if every node were up, so waiting does not help."""

    component: str
    message: str
    is_inherent: bool = False


@dataclass(frozen=True, slots=True)
class StopCheck:
    """One decision. `confirmed`: the nodes that have sent a heartbeat since the question was asked. Only those count as
    remaining, whereas any node that is up counts as being stopped."""

    state: ClusterState
    health: Mapping[str, NodeHealth]
    managers: Releases
    confirmed: Set[str]

    def resolve(self, names: Sequence[str]) -> set[str]:
        """The node ids and database addresses that node ids, addresses, host names or `zone=NAME` stand for.
        Raises CommandRefused."""
        addresses = {name: [one.address] for name, one in self.state.placement.nodes.items()}
        addresses |= {one.node_id: [one.address, one.admin_url, one.s3_url] for one in self._gateways()}
        addresses |= {
            one.address: [one.address, one.host]
            for members in self._databases()
            for one in members
            if one.host or one.address not in addresses
        }
        addresses |= {_shard_node(shard): [shard.host] for shard in self._shards()}
        addresses |= {name: [*addresses.get(name, ()), address] for name, address in self.state.managers.items()}
        hosts = {name: {host_of(one) for one in each} - {"", "0.0.0.0", "::"} for name, each in addresses.items()}  # noqa: S104 -- no bind
        found = set()
        for name in (one.strip().lower() for one in names):
            if name.startswith(_ZONE):
                found |= self._nodes_of_zone(name.removeprefix(_ZONE))
                continue
            machine = self.state.roster.named(name)
            aliases = {machine.address if machine else name.strip("[]")}
            for node, each in hosts.items():  # Ansible names a node after its role and host
                if name in each or (node.partition("-")[1:] == ("-", name) and not name.isdigit()):
                    aliases |= each
            matches = {node for node, each in hosts.items() if node.lower() == name or each & aliases}
            if not matches:
                raise CommandRefused(
                    "NoSuchEntity", f"No node or host is named {name!r}. The nodes are: {', '.join(sorted(hosts))}."
                )
            found |= matches
        return found

    def _zones(self) -> list[tuple[str, str]]:
        """The name and zone of each node. One name can have several roles."""
        zones = NodeZones(self.state, self.health, self.managers)
        members: dict[str, str] = {}
        for view in self._databases():
            servers = zones.of_members(member for member in view if member.address not in zones.gateways)  # not SQLite
            members |= {name: zone or members.get(name, "") for name, zone in servers.items()}
        members |= {_shard_node(shard): "" for shard in self._shards()}
        return [*zones.file_hosts.items(), *zones.gateways.items(), *zones.managers.items(), *members.items()]

    def _nodes_of_zone(self, wanted: str) -> set[str]:
        zones = self._zones()
        found = {name for name, zone in zones if zone and zone.lower() == wanted}
        if not found:
            names = ", ".join(sorted({zone for _, zone in zones if zone}))
            raise CommandRefused("NoSuchEntity", f"No zone is named {wanted!r}. The zones are: {names}.")
        return found

    def obstacles(self, names: Sequence[str]) -> list[StopObstacle]:
        """All reasons not to stop these together. A node that is already down has none. Raises as `resolve`."""
        stopping = self.resolve(names)
        found = self._obstacles(stopping, is_host=stopping != set(names))
        if any(name.strip().lower().startswith(_ZONE) for name in names):
            unknown = {name for name, zone in self._zones() if not zone} - stopping
            if set(self._obstacles(stopping | unknown, is_host=True)) - set(found):
                text = (
                    f"the zone of {', '.join(sorted(unknown))} is unknown; set `zone` there, or name the hosts instead"
                )
                found.append(StopObstacle("zones", text))
        return found

    def _obstacles(self, stopping: Set[str], *, is_host: bool) -> list[StopObstacle]:
        database = [*self._database(stopping, is_host=is_host), *self._shard_obstacles(stopping, is_host=is_host)]
        return list(
            dict.fromkeys([*self._data(stopping), *self._managers(stopping), *database, *self._gateway(stopping)])
        )

    def _managers(self, stopping: Set[str]) -> Iterator[StopObstacle]:
        known, up = self.state.managers.keys(), {name for name, release in self.managers.items() if release is not None}
        if up & stopping and 2 * len(up - stopping) <= len(known):
            text = f"{len(up - stopping)} of {len(known)} managers would remain, which is not a majority"
            yield StopObstacle("managers", text, 2 * len(known - stopping) <= len(known))

    def _gateway(self, stopping: Set[str]) -> Iterator[StopObstacle]:
        known = {one.node_id for one in self._gateways()}
        ready = {one.node_id for one in self._gateways() if self.health[one.node_id].up and not one.unready}
        if ready & stopping and not (ready - stopping) & self.confirmed:
            yield StopObstacle("gateways", "no other gateway is ready", known <= stopping)

    def _database(self, stopping: Set[str], *, is_host: bool) -> Iterator[StopObstacle]:
        views = self._databases(only_confirmed=True)
        is_member = any(one.address in stopping for each in self._databases() for one in each)
        if not views and (is_member or (is_host and not self._databases())):
            yield StopObstacle("database", "no gateway has a current observation of the database's members")
        for members in views:
            others = [one for one in members if one.address not in stopping]
            synced = sum(one.state == SYNCED or (one.state == UNKNOWN and one.is_writer) for one in others)
            is_affected = any(one.address in stopping and (one.votes or one.state != UNREACHABLE) for one in members)
            if is_affected and 2 * synced <= len(members):
                text = f"{synced} of {len(members)} database members would remain synced, which is not a majority"
                yield StopObstacle("database", text, 2 * len(others) <= len(members))

    def _shard_obstacles(self, stopping: Set[str], *, is_host: bool) -> Iterator[StopObstacle]:
        """Gateways see only the primary of each shard."""
        current = {shard.name: shard for shard in self._shards(only_confirmed=True)}
        for known in self._shards():
            shard = current.get(known.name)
            if shard is None or (is_host and shard.state == UP and not shard.host):
                yield StopObstacle("database", f"no gateway has a current observation of shard {known.name}")
            elif shard.state != UP:
                yield StopObstacle("database", f"shard {shard.name} is {shard.state}")
            elif _shard_node(shard) in stopping:
                text = f"the primary of shard {shard.name} would stop; make a replica the primary first"
                yield StopObstacle("database", text, is_inherent=True)

    def _data(self, stopping: Set[str]) -> Iterator[StopObstacle]:
        placement, drives = self.state.placement, drives_of(self.state.placement, self.health)
        hosts = {number: placement.devices[number].node_id for number in member_devices(placement)}
        leaving = {number for number, host in hosts.items() if host in stopping}
        running = {
            hosts[number] for number in leaving if hosts[number] not in self.health or self.health[hosts[number]].up
        }
        if not running:
            return
        remaining = {
            number for number in hosts.keys() - leaving if drives[number].up and hosts[number] in self.confirmed
        }
        if placement.previous is not None:
            yield StopObstacle("data", "data is being moved; `zapfs admin cluster status` shows the progress")
        # The comparisons have not counted on the devices that are down, but on all others.
        lost = running | {hosts[number] for number in hosts.keys() - remaining - down_devices(placement, self.health)}
        for profile in placement.profiles_in_use():  # a count of zero may be older than the profile's objects
            name, ledgers = profile.storage_class, compared_counts(placement, self.health, profile)
            if ledgers is None:
                yield StopObstacle("data", "the fragments are still being compared")
            if has_unreachable_group(placement, profile, placement.devices.keys() - remaining):
                is_inherent = has_unreachable_group(placement, profile, leaving)
                yield StopObstacle("data", f"objects of {name} would be unreadable", is_inherent)
            elif not all(self._survives(profile, counts, lost) for counts in ledgers or ()):
                text = f"objects of {name} are still being repaired, and could become unreadable"
                yield StopObstacle("data", f"{text}; `zapfs admin check` shows what the repair needs")
            if profile.number in placement.classes.values():
                yield from self._uploads(profile, leaving, remaining)

    def _survives(self, profile: Profile, counts: RedundancyCounts, hosts: Set[str]) -> bool:
        """Whether the incomplete chunks that one file host has counted stay readable without these hosts."""
        placement, dependence = self.state.placement, counts.dependence
        if dependence is None:  # release 0.6.0 reports only the smallest margin
            if not (counts.reduced or counts.critical):
                return True
            known = sum_ledgers(placement, profile, [counts])
            dependence = Dependence((), known.hosts_survived or 0, known.zones_survived)
        return dependence.survives(hosts, {placement.nodes[host].zone for host in hosts})

    def _uploads(self, profile: Profile, leaving: Set[int], remaining: Set[int]) -> Iterator[StopObstacle]:
        """Uploads that already fail are no obstacle. Waiting does not empty a full device."""
        placement = self.state.placement
        up, writable = upload_devices(placement, drives_of(placement, self.health))
        if not self._can_store(profile, up, writable) or self._can_store(profile, up & remaining, writable & remaining):
            return
        staying = {number for number, device in placement.devices.items() if device.state == IN} - leaving
        with_room = staying - (up - writable)
        is_inherent = not self._can_store(profile, staying, with_room)
        lacking = " with free space" if is_inherent and self._can_store(profile, staying, staying) else ""
        text = f"too few hosts or devices{lacking} would remain to store objects of {profile.storage_class}"
        yield StopObstacle("data", text, is_inherent)

    def _can_store(self, profile: Profile, up: Set[int], with_room: Set[int]) -> bool:
        """Whether these devices accept uploads, without all copies of a new object being on one host."""
        hosts = {self.state.placement.devices[number].node_id for number in with_room}
        return can_store(self.state.placement, profile, up, with_room) and len(hosts) >= min(2, profile.quorum)

    def _gateways(self) -> list[NodeReport]:
        return [one.report for one in self.health.values() if one.report and one.report.role == "metadata"]

    def _shards(self, *, only_confirmed: bool = False) -> Sequence[ShardReport]:
        names = self.confirmed if only_confirmed else {name for name, node in self.health.items() if node.up}
        return shards_of_cluster([gateway for gateway in self._gateways() if gateway.node_id in names])

    def _databases(self, *, only_confirmed: bool = False) -> list[Sequence[DatabaseMember]]:
        """The members, as each gateway last saw them."""
        return [
            one.database_report.members
            for one in self._gateways()
            if one.database_report
            and one.database_report.members
            and (one.node_id in self.confirmed or not only_confirmed)
        ]


def _shard_node(shard: ShardReport) -> str:
    return f"shard {shard.name}"
