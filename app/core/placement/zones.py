"""How many zone failures a layout tolerates, and how many it could. See docs/internals/cluster.md.

Maps depend on these functions, so their results for existing commands must never change.
"""

from collections import Counter
from collections.abc import Collection, Iterable, Mapping, Sequence
from functools import lru_cache
from typing import NamedTuple

from app.core.placement.cluster_map import IN, Device, GroupMap, Node, Placement, Profile
from app.core.placement.margins import failures_survived


class ZoneGoal(NamedTuple):
    """Any `zones` zones together hold at most `spare` fragments of a group."""

    spare: int
    zones: int

    def is_met(self, fragments_by_zone: Iterable[int]) -> bool:
        return sum(sorted(fragments_by_zone, reverse=True)[: self.zones]) <= self.spare


class ZonePlan(NamedTuple):
    """How the map of one width treats zones.

    `of_node`: the most fragments of a group on one node. `goals`: one for each kind of profile. `may_raise`: the map
    may exceed the goals where that costs no capacity.
    """

    of_node: int
    goals: tuple[ZoneGoal, ...]
    may_raise: bool


def smallest_bound(sizes: Sequence[int], width: int) -> int:
    """The smallest bound per domain with which all domains together still hold `width` fragments."""
    return next(bound for bound in range(1, width + 1) if sum(min(size, bound) for size in sizes) >= width)


def room_of_zones(devices: Iterable[Device], nodes: Mapping[str, Node], of_node: int) -> list[int]:
    """How many fragments of one group each zone can hold."""
    room = Counter[str]()
    for node_id, size in Counter(device.node_id for device in devices).items():
        room[nodes[node_id].zone] += min(size, of_node)
    return [room[zone] for zone in sorted(room)]


def guaranteed_tolerance(room: Sequence[int], width: int, spare: int) -> int:
    """The zone failures that every map within the tightest bound per zone tolerates."""
    of_zone = smallest_bound(room, width)
    return failures_survived((min(size, of_zone) for size in room), spare)


def _best_tolerance(room: Sequence[int], width: int, spare: int) -> int:
    """The zone failures that the most even spread tolerates."""
    places = sorted((level, zone) for zone, size in enumerate(room) for level in range(min(size, width)))
    return failures_survived(Counter(zone for _, zone in places[:width]).values(), spare)


def tolerance_of_shares(shares: Sequence[int], groups: int, spare: int) -> int:
    """The zone failures that a map tolerates if each zone has its average share of every group, rounded either way."""
    counts = [share // groups for share in shares]
    uneven = sorted((zone for zone, share in enumerate(shares) if share % groups), key=lambda zone: -counts[zone])
    for zone in uneven[: sum(shares) // groups - sum(counts)]:
        counts[zone] += 1
    return failures_survived(counts, spare)


def plan_zones(
    devices: Sequence[Device], nodes: Mapping[str, Node], width: int, kept: Mapping[int, int], *, may_raise: bool
) -> ZonePlan | None:
    """The plan for these devices; None if they are fewer than `width`, because every group then uses all of them.

    A node holds more fragments than necessary only if more zones may fail as a result. `kept`: the zone failures that
    the former map tolerates, by the number of fragments that a profile can spare.
    """
    if len(devices) < width:
        return None
    node_sizes = list(Counter(device.node_id for device in devices).values())
    plans = []
    for of_node in range(smallest_bound(node_sizes, width), width + 1):
        room = room_of_zones(devices, nodes, of_node)
        goals = []
        for spare, former in sorted(kept.items()):
            raised = guaranteed_tolerance(room, width, spare) if may_raise else 0
            goals.append(ZoneGoal(spare, max(raised, min(former, _best_tolerance(room, width, spare)))))
        plans.append(ZonePlan(of_node, tuple(goals), may_raise))
    return max(plans, key=lambda plan: (sum(goal.zones for goal in plan.goals), -plan.of_node))


def plan_for_map(placement: Placement, width: int, former: GroupMap | None, *, may_raise: bool) -> ZonePlan | None:
    """The plan for the successor of a map."""
    spares = {spare_of(profile) for profile in placement.profiles_in_use() if profile.width == width}
    kept = {spare: _tolerance_of_map(placement, former or (), width, spare) for spare in spares}
    return plan_zones(devices_in(placement), placement.nodes, width, kept, may_raise=may_raise)


def most_fragments_per_node(placement: Placement, devices: Sequence[Device], width: int) -> int:
    """The largest bound per node that a plan for these devices may have chosen; 0 if zones had no influence."""
    spares = [spare_of(profile) for profile in placement.profiles.values() if profile.width == width]
    kept = [{spare: former} for spare in spares for former in (0, width)] if placement.zoning else []
    plans = (plan_zones(devices, placement.nodes, width, goal, may_raise=True) for goal in kept)
    return max((plan.of_node for plan in plans if plan), default=0)


def spare_of(profile: Profile) -> int:
    """The fragments of a chunk that can be lost."""
    return profile.width - profile.needed


def devices_in(placement: Placement) -> list[Device]:
    return [device for _, device in sorted(placement.devices.items()) if device.state == IN]


def zone_of(placement: Placement, number: int) -> str:
    """The zone of a device."""
    return placement.nodes[placement.devices[number].node_id].zone


def zones_in_service(placement: Placement) -> set[str]:
    """The zones that have a device that is in."""
    return {placement.nodes[device.node_id].zone for device in devices_in(placement)}


def _tolerance_of_map(placement: Placement, groups: GroupMap, width: int, spare: int) -> int:
    zones = {number: zone_of(placement, number) for number in placement.devices}
    if len(set(zones.values())) < 2 or not all(groups):
        return 0
    return _tolerance_of_groups(tuple(zones.items()), groups, width, spare)


@lru_cache(maxsize=16)  # every upload beside a full device asks, and a map has up to 1,024 groups
def _tolerance_of_groups(device_zones: tuple[tuple[int, str], ...], groups: GroupMap, width: int, spare: int) -> int:
    zones = dict(device_zones)
    spreads = {tuple(sorted(zones[homes[index % len(homes)]] for index in range(width))) for homes in groups}
    return min((failures_survived(Counter(spread).values(), spare) for spread in spreads), default=0)


def zone_losses_survived(placement: Placement, profile: Profile) -> int:
    """How many zones, whichever they are, can be lost at once while every chunk written with the profile now stays
    readable."""
    groups = placement.current.maps.get(profile.width, ())
    return _tolerance_of_map(placement, groups, profile.width, spare_of(profile))


def zone_losses_survived_now(placement: Placement, profile: Profile, down: Collection[int]) -> int:
    """As `zone_losses_survived`, for stored chunks while devices are down or data is moved. A fragment that is being
    moved may be on either device, and so depends on both."""
    zones = {number: zone_of(placement, number) for number in placement.devices}
    return _losses_survived_now(placement, profile, down, zones)


def host_losses_survived_now(placement: Placement, profile: Profile, down: Collection[int]) -> int:
    """As `zone_losses_survived_now`, for hosts."""
    hosts = {number: device.node_id for number, device in placement.devices.items()}
    return _losses_survived_now(placement, profile, down, hosts)


def _losses_survived_now(
    placement: Placement, profile: Profile, down: Collection[int], domains: Mapping[int, str]
) -> int:
    if len(set(domains.values())) < 2 or profile.width not in placement.current.maps:
        return 0
    survived = []
    for group in range(placement.groups):
        reachable = [holders for holders in placement.holders(profile.width, group) if holders.isdisjoint(down)]
        shares = Counter(domain for holders in reachable for domain in {domains[number] for number in holders})
        survived.append(failures_survived(shares.values(), len(reachable) - profile.needed))
    return min(survived)


def zone_losses_with_quorum(placement: Placement, profile: Profile) -> int:
    """How many zones can fail while the devices in the others have the write quorum."""
    usable = [device.number for device in devices_in(placement)]
    return failures_survived(
        Counter(zone_of(placement, number) for number in usable).values(), len(usable) - profile.quorum
    )


def weak_profiles(placement: Placement) -> dict[int, int]:
    """The profiles that would tolerate more zone failures after SpreadOverZones, and how many. By profile number."""
    if len(zones_in_service(placement)) < 2:
        return {}
    weak = {}
    for profile in placement.profiles_in_use():
        groups = placement.current.maps.get(profile.width)
        plan = plan_for_map(placement, profile.width, groups, may_raise=True)
        possible = dict(plan.goals)[spare_of(profile)] if plan else 0
        if possible > zone_losses_survived(placement, profile):
            weak[profile.number] = possible
    return weak


def keeps_zone_tolerance(placement: Placement, present: Profile, wider: Profile, *, at_most: int) -> bool:
    """Whether `wider` tolerates as many zone failures as `present`, up to `at_most`, for reads and for writes, with no
    two fragments on one node."""
    devices = devices_in(placement)
    tolerances = []
    for profile in (present, wider):
        plan = plan_zones(devices, placement.nodes, profile.width, {spare_of(profile): 0}, may_raise=True)
        if plan is None or plan.of_node > 1:
            return False
        reads = min(at_most, plan.goals[0].zones)
        tolerances.append((reads, min(reads, zone_losses_with_quorum(placement, profile))))
    return all(after >= before for before, after in zip(*tolerances, strict=True))
