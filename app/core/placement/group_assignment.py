"""Assigns placement groups to devices, and computes the next epoch.

Every manager computes maps while it applies a command, and all must get the same result: no clocks, no random
numbers, no dependence on the order of dictionaries. See docs/internals/cluster.md.
"""

from array import array
from collections import Counter, deque
from collections.abc import Callable, Container, Mapping, Sequence
from dataclasses import dataclass, replace
from hashlib import blake2b
from operator import attrgetter
from typing import Final

from app.core.limits import PROFILES_MAX
from app.core.model import BlobId
from app.core.placement.cluster_map import (
    DRAINING,
    EMPTY_PLACEMENT,
    IN,
    STANDARD,
    ZONES_FIRST,
    Device,
    GroupMap,
    Layout,
    Node,
    Placement,
    Profile,
    erasure_coded_profile,
    group_of,
    replicated_profile,
)
from app.core.placement.kept_places import devices_of, in_former_order, with_places_of, with_successors
from app.core.placement.margins import failures_survived
from app.core.placement.zones import (
    ZoneGoal,
    ZonePlan,
    devices_in,
    guaranteed_tolerance,
    keeps_zone_tolerance,
    plan_for_map,
    room_of_zones,
    smallest_bound,
    spare_of,
    tolerance_of_shares,
    zone_of,
)


def assign_groups(
    devices: Mapping[int, Device],
    nodes: Mapping[str, Node],
    width: int,
    groups: int,
    former: GroupMap | None,
    plan: ZonePlan | None = None,
) -> GroupMap:
    """The map for profiles of a width over the devices that are IN; () for every group without such a device.

    Each device gets groups in proportion to its capacity, within the bounds: a device at most once in a group, and as
    few fragments of a group on one node, then in one zone, as possible. `former`: the previous map. Only what shares
    and bounds require is changed, and a device that stays in a group keeps its position. `plan`: the zone
    failures that the map must tolerate, and the bound per node that they need.
    """
    members = [devices[number] for number in sorted(devices) if devices[number].state == IN]
    if not members:
        return ((),) * groups
    spread = spread_bounds(members, nodes, width, plan.of_node if plan else 0)
    capacities = [device.capacity_bytes for device in members]
    index = {device.number: position for position, device in enumerate(members)}
    slots = [_remaining_slots(homes, index, spread.width) for homes in former or ()]
    if any(device != EMPTY_SLOT for group in slots for device in group):
        shares = device_shares(capacities, spread, groups, _counts(slots, len(members)))
        room = room_of_zones(members, nodes, spread.of_node)
        MapAdjuster(slots, shares, spread, _goals_beyond_bounds(plan, shares, spread, room) if plan else ()).settle()
    else:
        slots = assign_from_scratch(device_shares(capacities, spread, groups, [0] * len(members)), spread, groups)
    return tuple(tuple(members[device].number for device in group) for group in slots)


def _goals_beyond_bounds(
    plan: ZonePlan, shares: Sequence[int], spread: "SpreadBounds", room: Sequence[int]
) -> list[ZoneGoal]:
    """The goals that the bound per zone does not ensure. Four copies in three zones, for example, survive the loss of
    two zones only if every zone has one."""
    by_zone = [0] * len(room)
    for zone, share in zip(spread.zone, shares, strict=True):
        by_zone[zone] += share
    goals = []
    for spare, zones in plan.goals:
        free = tolerance_of_shares(by_zone, sum(shares) // spread.width, spare) if plan.may_raise else 0
        if max(zones, free) > guaranteed_tolerance(room, spread.width, spare):
            goals.append(ZoneGoal(spare, max(zones, free)))
    return goals


def _with_moves_inside_zones(placement: Placement, before: tuple[int, ...], after: tuple[int, ...]) -> tuple[int, ...]:
    """The homes `after`, with each new device at a position that its zone had before, where there is one.

    Fragments move independently. A zone that gained one before it lost another would hold too many in between.
    """
    if len(before) != len(after):
        return after
    positions = [position for position, number in enumerate(after) if number != before[position]]
    coming = [after[position] for position in positions]
    chosen = {}
    for position in positions:
        zone = zone_of(placement, before[position])
        successor = next((number for number in coming if zone_of(placement, number) == zone), None)
        if successor is not None:
            chosen[position] = successor
            coming.remove(successor)
    chosen.update(zip([position for position in positions if position not in chosen], coming, strict=True))
    return tuple(chosen.get(position, number) for position, number in enumerate(after))


def _remaining_slots(homes: tuple[int, ...], index: Mapping[int, int], width: int) -> list[int]:
    """The remaining devices of a group by position. Devices beyond the new width move to empty positions."""
    slots = [index.get(number, EMPTY_SLOT) for number in homes[:width]] + [EMPTY_SLOT] * (width - len(homes))
    for number in homes[width:]:
        if number in index and EMPTY_SLOT in slots:
            slots[slots.index(EMPTY_SLOT)] = index[number]
    return slots


def _counts(slots: list[list[int]], devices: int) -> list[int]:
    """The number of groups of each device."""
    counts = [0] * (devices + 1)
    for group in slots:
        for device in group:
            counts[device] += 1  # EMPTY_SLOT is counted in the last element
    return counts[:devices]


def handoffs(placement: Placement, blob_id: BlobId, limit: int | None = None) -> tuple[int, ...]:
    """The first `limit` devices for fragments of a blob whose home is not available, see `handoffs_of_group`; ()
    without a profile."""
    profile = placement.profile(blob_id)
    if profile is None:
        return ()
    return handoffs_of_group(placement, profile.width, group_of(blob_id, placement.groups), limit)


def handoffs_of_group(placement: Placement, width: int, group: int, limit: int | None = None) -> tuple[int, ...]:
    """The first `limit` devices IN or DRAINING that are not a home of the group, in an order specific to the group.
    Devices on nodes without a home of the group come first, and zones take turns."""
    orders = _HANDOFF_CACHE.orders_of(placement)
    if (width, group) not in orders:
        orders[width, group] = array("I", _rank_handoffs(placement, width, group))
    return tuple(orders[width, group][:limit])


_HandoffOrders = dict[tuple[int, int], Sequence[int]]  # by width and group


class _HandoffCache:
    """The orders for the latest placement. With 1,000 devices and 1,024 groups, they take 4 MB for each width."""

    def __init__(self) -> None:
        self._latest: tuple[Placement, _HandoffOrders] = EMPTY_PLACEMENT, {}

    def orders_of(self, placement: Placement) -> _HandoffOrders:
        """The known orders, to which the caller adds. They outlast changes such as the progress of a rebalancing."""
        known, orders = self._latest
        if placement is not known:
            if _handoff_inputs(placement) != _handoff_inputs(known):
                orders = {}
            self._latest = placement, orders
        return orders


_HANDOFF_CACHE: Final = _HandoffCache()
_handoff_inputs: Final = attrgetter("zoning", "devices", "nodes", "current")  # all that `_rank_handoffs` reads


def _rank_handoffs(placement: Placement, width: int, group: int) -> tuple[int, ...]:
    """Takes 0.3 ms for a hundred devices."""
    homes = placement.current.homes(width, group)
    devices = placement.devices
    used = {devices[number].node_id for number in homes if number in devices}
    seed = group.to_bytes(2, "big")

    def rank(number: int) -> tuple[bool, bytes]:
        return devices[number].node_id in used, blake2b(seed + number.to_bytes(4, "big"), digest_size=8).digest()

    others = (n for n, device in devices.items() if device.state in (IN, DRAINING) and n not in homes)
    ranked = sorted(others, key=rank)
    if not placement.zoning:
        return tuple(ranked)
    homes_by_zone = Counter(zone_of(placement, number) for number in homes if number in devices)
    turns = Counter[str]()
    keys = {}
    for number in ranked:
        zone = zone_of(placement, number)
        turns[zone] += 1
        keys[number] = turns[zone], homes_by_zone[zone]
    return tuple(sorted(ranked, key=keys.__getitem__))


# Shares: the number of groups of each device, and the bounds on fragments per node and zone.

_FINE: Final = 1 << 16  # loads are computed in fractions of a group, then rounded


@dataclass(frozen=True, slots=True)
class SpreadBounds:
    """The limits that spread a group's fragments over nodes and zones.

    `of_node`, `of_zone`: most fragments of one group there. `node`, `zone`: index of each device's node and zone.
    """

    width: int
    of_node: int
    of_zone: int
    node: tuple[int, ...]
    zone: tuple[int, ...]


def spread_bounds(devices: Sequence[Device], nodes: Mapping[str, Node], width: int, of_node: int = 0) -> SpreadBounds:
    """The tightest bounds for groups of min(width, len(devices)) fragments. `of_node`: a looser bound per node."""
    width = min(width, len(devices))
    node_ids = sorted({device.node_id for device in devices})
    zones = sorted({nodes[node_id].zone for node_id in node_ids})
    node = tuple(node_ids.index(device.node_id) for device in devices)
    zone = tuple(zones.index(nodes[device.node_id].zone) for device in devices)
    node_sizes = [node.count(index) for index in range(len(node_ids))]
    of_node = max(of_node, smallest_bound(node_sizes, width))
    return SpreadBounds(width, of_node, smallest_bound(room_of_zones(devices, nodes, of_node), width), node, zone)


def device_shares(capacities: Sequence[int], spread: SpreadBounds, groups: int, held: Sequence[int]) -> list[int]:
    """The number of groups of each device, by capacity within the bounds. Their sum is groups * width.

    `held`: the present numbers. Where rounding leaves a choice, a device that has one more already keeps it.
    """
    shares = [0] * len(capacities)
    weights = [max(1, each) for each in capacities]
    _ShareAllocator(weights, held, groups, shares).allocate(_failure_domains(spread, groups), groups * spread.width)
    return shares


@dataclass(frozen=True, slots=True)
class _FailureDomain:
    """A device (a leaf), a node, a zone, or the cluster. `most`: the fragments it can take. `parts`: its
    sub-domains."""

    most: int
    devices: tuple[int, ...]
    parts: tuple["_FailureDomain", ...] = ()


def _failure_domains(spread: SpreadBounds, groups: int) -> _FailureDomain:
    everything = tuple(range(len(spread.node)))
    zones = []
    for zone in sorted(set(spread.zone)):
        inside = [device for device in everything if spread.zone[device] == zone]
        nodes = []
        for node in sorted({spread.node[device] for device in inside}):
            here = tuple(device for device in inside if spread.node[device] == node)
            leaves = tuple(_FailureDomain(groups, (device,)) for device in here)
            nodes.append(_FailureDomain(spread.of_node * groups, here, leaves))
        zones.append(_FailureDomain(spread.of_zone * groups, tuple(inside), tuple(nodes)))
    return _FailureDomain(groups * spread.width, everything, tuple(zones))


@dataclass(frozen=True, slots=True)
class _ShareAllocator:
    weights: Sequence[int]
    held: Sequence[int]
    groups: int
    shares: list[int]

    def allocate(self, domain: _FailureDomain, count: int) -> None:
        """Distribute `count` fragments over the devices of a domain that can take them."""
        if not domain.parts:
            self.shares[domain.devices[0]] = count
            return
        total_weight = sum(self.weights[device] for device in domain.devices)

        def loads(level: int) -> list[int]:
            return [self._load(part, level, total_weight) for part in domain.parts]

        level = _smallest_where(lambda at: sum(loads(at)) >= count * _FINE, total_weight * self.groups * _FINE)
        for part, rounded in zip(domain.parts, self._rounded(domain.parts, loads(level), count), strict=True):
            self.allocate(part, rounded)

    def _load(self, domain: _FailureDomain, level: int, total_weight: int) -> int:
        if domain.parts:
            return min(domain.most * _FINE, sum(self._load(part, level, total_weight) for part in domain.parts))
        return min(domain.most * _FINE, self.weights[domain.devices[0]] * level // total_weight)

    def _rounded(self, domains: Sequence[_FailureDomain], loads: Sequence[int], count: int) -> list[int]:
        """The loads rounded to integers with the sum `count`.

        One step of the level adds less than one fraction to each load, so the loads exceed `count` by less than one,
        and their floors never do.
        """
        rounded = [load // _FINE for load in loads]

        def priority(index: int) -> tuple[bool, int, int]:
            held = sum(self.held[device] for device in domains[index].devices)
            return held <= rounded[index], -(loads[index] % _FINE), index

        undecided = [index for index, load in enumerate(loads) if load % _FINE]
        for index in sorted(undecided, key=priority)[: count - sum(rounded)]:
            rounded[index] += 1
        return rounded


def _smallest_where(holds: Callable[[int], bool], most: int) -> int:
    """The smallest number up to `most` for which `holds` is true. It must be true for all larger ones."""
    low, high = 0, most
    while low < high:
        middle = (low + high) // 2
        low, high = (low, middle) if holds(middle) else (middle + 1, high)
    return low


# Maps: the groups of each device, given its share; from scratch, or with few moves from an existing map.

EMPTY_SLOT: Final = -1
_MASK: Final = (1 << 64) - 1


def placement_hash(group: int, device: int) -> int:
    """64 bits from a group and a device, the same on every machine (splitmix64's constants)."""
    mixed = (group * 0x9E3779B97F4A7C15 + (device + 1) * 0xBF58476D1CE4E5B9) & _MASK
    mixed = (mixed ^ mixed >> 30) * 0x94D049BB133111EB & _MASK
    return mixed ^ mixed >> 31


def assign_from_scratch(shares: Sequence[int], spread: SpreadBounds, groups: int) -> list[list[int]]:
    """A map without a predecessor.

    For each group the devices are arranged on a line, each as long as its remaining share, nodes and zones together, in
    an order that depends on the group. The group takes the devices at equidistant points of the line. Of r remaining
    groups, a stretch of length s is hit s/r times, rounded up or down. No bound is therefore exceeded, and every device
    gets exactly its share.
    """
    remaining_shares = list(shares)
    places = {device: (spread.zone[device], spread.node[device]) for device in range(len(remaining_shares))}
    slots = []
    for group in range(groups):
        remaining = groups - group
        zones = {zone: placement_hash(group, ~zone) for zone in set(spread.zone)}
        nodes = {node: placement_hash(group, ~node << 20) for node in set(spread.node)}
        draws = [placement_hash(group, device) for device in range(len(remaining_shares))]
        line = [(zones[zone], nodes[node], draws[device], device) for device, (zone, node) in places.items()]
        line.sort()
        taken, point, end = [], placement_hash(group, _MASK) % remaining, 0
        for *_, device in line:
            end += remaining_shares[device]
            if point < end:
                taken.append(device)
                point += remaining
        for device in taken:
            remaining_shares[device] -= 1
        slots.append(sorted(taken, key=draws.__getitem__))
    return slots


class MapAdjuster:
    """Changes a map to new shares and bounds. `slots`: devices of each group, EMPTY_SLOT for missing ones."""

    def __init__(
        self, slots: list[list[int]], shares: Sequence[int], spread: SpreadBounds, goals: Sequence[ZoneGoal] = ()
    ) -> None:
        self.slots = slots
        self._goals = goals
        self._spread = spread
        self._node = spread.node
        self._zone = [~zone for zone in spread.zone]  # nodes are >= 0 and zones < 0, so one table holds both
        self._lacks = list(shares)
        self._domain_lacks: dict[int, int] = {}
        self._at: list[dict[int, None]] = [{} for _ in shares]
        self._held: list[dict[int, int]] = [{} for _ in slots]
        for device, share in enumerate(shares):
            for domain in (self._node[device], self._zone[device]):
                self._domain_lacks[domain] = self._domain_lacks.get(domain, 0) + share
        for group, devices in enumerate(slots):
            for device in devices:
                if device != EMPTY_SLOT:
                    self._count(group, device, 1)

    def settle(self) -> None:
        """Enforce the bounds, fill the empty slots, then move groups from devices above their share to devices below
        it."""
        for group in range(len(self.slots)):
            self._enforce_bounds(group)
            self._enforce_goals(group)
        empties = [
            (placement_hash(group, _MASK), group) for group, devices in enumerate(self.slots) if EMPTY_SLOT in devices
        ]
        for _, group in sorted(empties):
            self._fill(group)
        self._balance()

    # --- one change

    def _count(self, group: int, device: int, by: int) -> None:
        held = self._held[group]
        for domain in (self._node[device], self._zone[device]):
            held[domain] = held.get(domain, 0) + by
            self._domain_lacks[domain] -= by
        self._lacks[device] -= by
        if by > 0:
            self._at[device][group] = None
        else:
            del self._at[device][group]

    def _put(self, group: int, position: int, device: int) -> None:
        """Replace the device at a position."""
        before = self.slots[group][position]
        if before != EMPTY_SLOT:
            self._count(group, before, -1)
        self.slots[group][position] = device
        if device != EMPTY_SLOT:
            self._count(group, device, 1)

    def _fits(self, group: int, device: int, instead_of: int = EMPTY_SLOT) -> bool:
        """Whether a device can join a group, with `instead_of` leaving it."""
        is_within_bounds = self._is_within_bounds(group, device, instead_of)
        return is_within_bounds and (not self._goals or self._meets_goals(group, device, instead_of))

    def _meets_goals(self, group: int, device: int = EMPTY_SLOT, instead_of: int = EMPTY_SLOT) -> bool:
        members = [member for member in (*self.slots[group], device) if member not in (EMPTY_SLOT, instead_of)]
        by_zone = Counter(self._zone[member] for member in members)
        return all(goal.is_met(by_zone.values()) for goal in self._goals)

    def _is_within_bounds(self, group: int, device: int, instead_of: int = EMPTY_SLOT) -> bool:
        if device in self.slots[group]:
            return False
        node, zone, held = self._node[device], self._zone[device], self._held[group]
        if instead_of != EMPTY_SLOT and self._node[instead_of] == node:
            return True
        if held.get(node, 0) >= self._spread.of_node:
            return False
        same_zone = instead_of != EMPTY_SLOT and self._zone[instead_of] == zone
        return same_zone or held.get(zone, 0) < self._spread.of_zone

    # --- bounds and empty slots

    def _enforce_bounds(self, group: int) -> None:
        """Empty slots of nodes and zones with too many fragments of the group, first those of devices above their
        share."""
        for domains, most in ((self._node, self._spread.of_node), (self._zone, self._spread.of_zone)):
            for domain in [domain for domain, count in self._held[group].items() if count > most and domain in domains]:
                crowd = [member for member in self.slots[group] if member != EMPTY_SLOT and domains[member] == domain]
                crowd.sort(key=lambda member: (self._lacks[member], placement_hash(group, member)))
                for device in crowd[: len(crowd) - most]:
                    self._put(group, self.slots[group].index(device), EMPTY_SLOT)

    def _enforce_goals(self, group: int) -> None:
        """Empty slots of the fullest zones until the group meets the goals."""
        held = self._held[group]
        while self._goals and not self._meets_goals(group):
            members = [member for member in self.slots[group] if member != EMPTY_SLOT]
            device = min(
                members,
                key=lambda member: (-held[self._zone[member]], self._lacks[member], placement_hash(group, member)),
            )
            self._put(group, self.slots[group].index(device), EMPTY_SLOT)

    def _fill(self, group: int) -> None:
        """Fill empty slots from the zone, then the node, then the device that is furthest below its share."""
        for position, device in enumerate(self.slots[group]):
            if device == EMPTY_SLOT:
                self._put(group, position, self._best(group))

    def _best(self, group: int) -> int:
        fitting = [device for device in range(len(self._lacks)) if self._is_within_bounds(group, device)]
        if self._goals:  # the emptiest zones lead to the most even spread, which meets every goal
            fewest = min(self._held[group].get(self._zone[device], 0) for device in fitting)
            fitting = [device for device in fitting if self._held[group].get(self._zone[device], 0) == fewest]
        lacking = [device for device in fitting if self._lacks[device] > 0]
        lacks, domains = self._lacks, self._domain_lacks
        if not lacking:
            return max(fitting, key=lambda one: (lacks[one], placement_hash(group, one)))
        node, zone = self._node, self._zone
        return max(
            lacking, key=lambda one: (domains[zone[one]], domains[node[one]], lacks[one], placement_hash(group, one))
        )

    # --- balance

    def _balance(self) -> None:
        """Move groups from devices above their share to devices below it, directly or through other devices."""
        for device in range(len(self._lacks)):
            while self._lacks[device] < 0 and self._give(device):
                pass
        # Each detour reduces the excess by one. Where none exists, the bounds take precedence over balance.
        for device in range(len(self._lacks)):
            while self._lacks[device] < 0 and self._give_by_detour(device):
                pass

    def _give(self, device: int) -> bool:
        """Offer the groups of a device to all devices below their share. Returns whether any group moved."""
        moved = False
        takers = [one for one, lack in enumerate(self._lacks) if lack > 0]
        for group in self._drawn(device):
            takers.sort(key=lambda one: (-self._lacks[one], placement_hash(group, one)))
            taker = next((o for o in takers if self._lacks[o] > 0 and self._fits(group, o, device)), EMPTY_SLOT)
            if taker != EMPTY_SLOT:
                self._replace(group, device, taker)
                moved = True
            if self._lacks[device] >= 0:
                break
        return moved

    def _replace(self, group: int, device: int, taker: int) -> None:
        self._put(group, self.slots[group].index(device), taker)

    def _drawn(self, device: int) -> list[int]:
        return sorted(self._at[device], key=lambda group: placement_hash(group, device))

    def _give_by_detour(self, device: int) -> bool:
        """Find the shortest chain of devices, each taking a group from the one before, that ends at one below its
        share."""
        # Device -> the device that gives to it, and the group.
        givers: dict[int, tuple[int, int]] = {device: (EMPTY_SLOT, EMPTY_SLOT)}
        waiting = deque([device])
        while waiting:
            giver = waiting.popleft()
            for group, taker in self._edges(giver, givers):
                givers[taker] = (giver, group)
                if self._lacks[taker] > 0:
                    return self._move_along(taker, givers)
                waiting.append(taker)
        return False

    def _edges(self, giver: int, known: Container[int]) -> list[tuple[int, int]]:
        """(group, device) for each device that is not in `known` and can take a group from the giver."""
        open_ends = [device for device in range(len(self._lacks)) if device not in known]
        found = []
        for group in self._drawn(giver):
            if not open_ends:
                break
            fitting = [device for device in open_ends if self._fits(group, device, giver)]
            found += [(group, device) for device in fitting]
            open_ends = [device for device in open_ends if device not in fitting]
        return found

    def _move_along(self, last: int, givers: dict[int, tuple[int, int]]) -> bool:
        """Move the groups along a chain, from its end. Returns False when a bound stops it, which happens when the
        chain uses a group twice."""
        taker = last
        giver, group = givers[taker]
        while giver != EMPTY_SLOT:
            if not self._fits(group, taker, giver):
                return False
            self._replace(group, giver, taker)
            taker = giver
            giver, group = givers[taker]
        return True


# Epochs: the next layout, the groups that still have to move, and the default profile.


def next_epoch(placement: Placement, *, reverts: bool = False, keeps_places: bool = False) -> Placement:
    """The next epoch, computed from the devices that are IN.

    During a transition, `previous` gets the present place of each group's data: the homes under `current` for a group
    that was reported complete, else the homes before. Groups that were pending stay pending. Without moves the
    transition ends at once. `reverts`: derive the maps from the previous ones, where the data is known to fit.
    `keeps_places`: apply the rules of a finalized upgrade, which only such a placement can have `whole` maps for.
    """
    placement = with_default_profile(placement)
    former = maps_of_data(placement)
    base = {**placement.current.maps, **(placement.previous.maps if reverts and placement.previous else {})}
    if keeps_places or placement.whole:
        placement, maps = _maps_with_kept_places(placement, base, former)
    else:
        maps = {width: _map(placement, width, base.get(width)) for width in widths(placement)}
    pending = {
        width: frozenset(group for group, homes in enumerate(groups) if _has_moved(former.get(width), group, homes))
        | placement.pending.get(width, frozenset())
        for width, groups in maps.items()
    }
    pending = {width: groups for width, groups in pending.items() if groups}
    current = Layout(placement.current.epoch + 1, maps)
    previous = Layout(placement.current.epoch, former) if pending else None
    return replace(placement, current=current, previous=previous, pending=pending, staged=False)


def _maps_with_kept_places(
    placement: Placement, base: Mapping[int, GroupMap], data: Mapping[int, GroupMap]
) -> tuple[Placement, dict[int, GroupMap]]:
    """The placement with its next `whole` maps, and the next maps. `base`: the maps to derive them from."""
    whole, maps = whole_maps(placement, base), {}
    for width in widths(placement):
        if width not in base:
            maps[width] = _map(placement, width, None)
            continue
        former, kept = base[width], placement.whole.get(width)
        coming = {device.number for device in devices_in(placement)} - devices_of(former)
        is_return = not coming.isdisjoint(devices_of(kept))
        if is_return and not whole:
            maps[width] = _whole_map(placement, width, former)
            continue
        start = with_places_of(former, whole[width], coming) if whole else former
        maps[width] = _adjusted(placement, width, [former], start, [start] if is_return else [data[width], start])
    return replace(placement, whole=whole), maps


def whole_maps(placement: Placement, base: Mapping[int, GroupMap]) -> dict[int, GroupMap]:
    """Placement.whole after a change of devices. `base`: the maps without the change."""
    returned = {n: replace(device, state=IN) for n, device in placement.devices.items() if device.silent}
    complete = replace(placement, devices={**placement.devices, **returned})
    return {width: _whole_map(complete, width, groups) for width, groups in base.items()} if returned else {}


def _whole_map(placement: Placement, width: int, groups: GroupMap) -> GroupMap:
    """The successor of `groups`, in which the devices that are IN again have the places that were kept for them."""
    kept, inside = placement.whole.get(width, ()), {device.number for device in devices_in(placement)}
    if (inside - devices_of(groups)).isdisjoint(devices_of(kept)):
        kept = groups
    start = with_successors(kept, groups, inside)
    return _adjusted(placement, width, [kept, groups], start, [start])


def _adjusted(
    placement: Placement, width: int, formers: Sequence[GroupMap], start: GroupMap, order: Sequence[GroupMap]
) -> GroupMap:
    """The map that is closest to `start`, and tolerates the most zone failures that any of `formers` does. `order`:
    see in_former_order."""
    plans = filter(None, (_plan(placement, width, former) for former in formers))
    plan = max(plans, key=lambda plan: sum(goal.zones for goal in plan.goals), default=None)
    groups = assign_groups(placement.devices, placement.nodes, width, placement.groups, start, plan)
    return in_former_order(placement, groups, order)


def maps_of_data(placement: Placement) -> dict[int, GroupMap]:
    """By width, the homes under which each group was last complete."""
    return {width: _homes_of_bytes(placement, width, groups) for width, groups in placement.current.maps.items()}


def interim_maps(placement: Placement) -> dict[int, GroupMap]:
    """Placement.interim for an epoch that supersedes the current one. Its size is bounded by the number of devices,
    however many epochs are superseded."""

    def homes(width: int, group: int) -> tuple[int, ...]:
        current, earlier = placement.current.homes(width, group), placement.interim_homes(width, group)
        columns = [sorted({current[index % len(current)], *earlier[index::width]}) for index in range(width)]
        return tuple(column[row % len(column)] for row in range(max(map(len, columns))) for column in columns)

    return {
        width: tuple(homes(width, group) if group in pending else () for group in range(placement.groups))
        for width, pending in sorted(placement.pending.items())
    }


def with_missing_maps(placement: Placement) -> Placement:
    """The same epoch with a map for every width. Nothing was written with a new width, so nothing moves."""
    maps = dict(placement.current.maps)
    for width in widths(placement):
        if width not in maps and placement.current.epoch:
            maps[width] = _map(placement, width, None)
    return replace(placement, current=replace(placement.current, maps=maps))


def widths(placement: Placement) -> list[int]:
    """The widths of all profiles ever defined, because blobs of each may exist."""
    return sorted({profile.width for profile in placement.profiles.values()})


def _plan(placement: Placement, width: int, former: GroupMap | None) -> ZonePlan | None:
    may_raise = placement.zoning == ZONES_FIRST or former is None
    return plan_for_map(placement, width, former, may_raise=may_raise) if placement.zoning else None


def _map(placement: Placement, width: int, former: GroupMap | None) -> GroupMap:
    plan = _plan(placement, width, former)
    groups = assign_groups(placement.devices, placement.nodes, width, placement.groups, former, plan)
    if plan is None or former is None:
        return groups
    return tuple(_with_moves_inside_zones(placement, *homes) for homes in zip(former, groups, strict=True))


def bounds_of_new_map(placement: Placement, width: int) -> SpreadBounds:
    """Those within which `with_missing_maps` would assign the groups of this width. A device must be IN."""
    plan = _plan(placement, width, None)
    return spread_bounds(devices_in(placement), placement.nodes, width, plan.of_node if plan else 0)


def _homes_of_bytes(placement: Placement, width: int, groups: GroupMap) -> GroupMap:
    """The homes that hold each group's data at present."""
    still = placement.pending.get(width, frozenset())
    before = None if placement.previous is None else placement.previous.maps.get(width)
    if before is None:
        return groups
    return tuple(before[group] if group in still else homes for group, homes in enumerate(groups))


def _has_moved(former: GroupMap | None, group: int, homes: tuple[int, ...]) -> bool:
    """Whether a group has data at other devices than its new homes. A group without former homes has no data."""
    return former is not None and bool(former[group]) and former[group] != homes


# --- profiles


def with_default_profile(placement: Placement) -> Placement:
    """The placement with the default profile for its size, unless an operator defined STANDARD."""
    if not placement.automatic:
        return placement
    chosen = default_profile(placement)
    return placement if chosen is None else with_profile(placement, chosen)


def default_profile(placement: Placement) -> Profile | None:
    """The default by the number of nodes with a device IN: erasure coding 4+2 from six on if the zones allow it,
    3 copies from three on, else 2 copies, or 1 with a single device. None without a device."""
    members = [device for device in placement.devices.values() if device.state == IN]
    nodes = len({device.node_id for device in members})
    if nodes >= 6 and _zones_allow(placement, erasure_coded_profile(0, STANDARD, 4, 2)):
        return erasure_coded_profile(0, STANDARD, 4, 2)
    if nodes >= 3 or _awaits_third_node(placement):
        return replicated_profile(0, STANDARD, 3)
    return replicated_profile(0, STANDARD, min(2, len(members))) if members else None


def _awaits_third_node(placement: Placement) -> bool:
    """Whether a cluster with zones has fewer than three nodes only because some are unreachable. Objects that were
    written with fewer copies meanwhile would tolerate fewer zone failures for good."""
    nodes = {device.node_id for device in placement.devices.values() if device.state == IN or device.silent}
    return bool(placement.zoning) and len(nodes) >= 3 and len({placement.nodes[name].zone for name in nodes}) > 1


def _zones_allow(placement: Placement, coded: Profile) -> bool:
    """Whether STANDARD may change from three copies to this profile. It must tolerate as many zone failures; in a new
    cluster, one is enough. If objects are already stored with it, the change lowers nothing."""
    if not placement.zoning or any(replace(profile, number=0) == coded for profile in placement.profiles_in_use()):
        return True
    copies = replicated_profile(0, STANDARD, 3)
    return keeps_zone_tolerance(placement, copies, coded, at_most=copies.width if STANDARD in placement.classes else 1)


def host_losses_survived(placement: Placement, profile: Profile) -> int:
    """How many hosts, whichever they are, can be lost at once while every chunk written with the profile now stays
    readable."""
    node_of = {number: device.node_id for number, device in placement.devices.items()}
    shares: set[tuple[int, ...]] = set()
    for homes in placement.current.maps.get(profile.width, ()):
        if not homes:
            return 0
        of_hosts = Counter(node_of[homes[index % len(homes)]] for index in range(profile.width))
        shares.add(tuple(sorted(of_hosts.values(), reverse=True)))
    return min((failures_survived(share, spare_of(profile)) for share in shares), default=0)


def disk_losses_survived(placement: Placement, profile: Profile) -> int:
    """As `host_losses_survived`, for devices."""
    shares = {
        tuple(sorted(Counter(homes[index % len(homes)] for index in range(profile.width)).values(), reverse=True))
        for homes in placement.current.maps.get(profile.width, ())
        if homes
    }
    return min((failures_survived(share, spare_of(profile)) for share in shares), default=0)


def with_profile(placement: Placement, profile: Profile) -> Placement:
    """The placement with this profile for its storage class. Unchanged when no profile number is left."""
    number = number_for_profile(placement, profile)
    if number is None:
        return placement
    profiles = {**placement.profiles, number: replace(profile, number=number)}
    classes = {**placement.classes, profile.storage_class: number}
    retired = tuple(one for one in placement.retired if one != number)
    return replace(placement, profiles=profiles, classes=classes, retired=retired)


def number_for_profile(placement: Placement, profile: Profile) -> int | None:
    """The number of an otherwise equal profile, else the next one; None when none is left. A profile that a restore
    has lost gets its own reserved number again."""
    profiles = placement.profiles
    if 0 < profile.number <= placement.reserved and profile.number not in profiles:
        return profile.number
    equal = next((n for n, one in profiles.items() if one == replace(profile, number=n)), None)
    if equal is not None:
        return equal
    next_number = max([placement.reserved, *profiles]) + 1
    return next_number if next_number <= PROFILES_MAX else None
