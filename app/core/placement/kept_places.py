"""Keeps devices at the places where their data is, from one epoch to the next. See docs/internals/cluster.md.

A place is a position in a group. Fragment i belongs at position i, so a device that changes its position exchanges all
its data of that group, and holds two fragments of a chunk in between.

Maps depend on these functions, so their results must never change.
"""

from collections.abc import Callable, Sequence, Set

from app.core.placement.cluster_map import GroupMap, Placement

Homes = tuple[int, ...]


def devices_of(groups: GroupMap | None) -> set[int]:
    """The devices that have a place in a map."""
    return {number for homes in groups or () for number in homes}


def with_places_of(groups: GroupMap, other: GroupMap, coming: Set[int]) -> GroupMap:
    """Give the `coming` devices the places that they have in `other`."""
    return _merged(groups, other, lambda _, new: new in coming)


def with_successors(groups: GroupMap, other: GroupMap, staying: Set[int]) -> GroupMap:
    """Give the place of each device that is not `staying` to the one that has it in `other`."""
    return _merged(groups, other, lambda old, _: old not in staying)


def _merged(groups: GroupMap, other: GroupMap, is_replaced: Callable[[int, int], bool]) -> GroupMap:
    def merged(homes: Homes, others: Homes) -> Homes:
        pairs = zip(homes, others, strict=False)
        shared = [new if new not in homes and is_replaced(old, new) else old for old, new in pairs]
        return (*shared, *homes[len(shared) :])

    return tuple(map(merged, groups, other))


def in_former_order(placement: Placement, groups: GroupMap, former: Sequence[GroupMap]) -> GroupMap:
    """The same devices in each group. Each gets a position that it had, else one of its host, else one of its zone.

    If the hosts (A, D, B) of a group become A, B and C, their order is thus (A, C, B), even if A has another disk in
    it. `former`: the maps that give the positions, the one that takes precedence first.
    """
    hosts = {number: device.node_id for number, device in placement.devices.items()}
    zones = {number: placement.nodes[host].zone for number, host in hosts.items()}
    domains: list[Callable[[int], object]] = [int, hosts.get, zones.get]

    def ordered(homes: Homes, *earlier: Homes) -> Homes:
        if homes == earlier[0]:
            return homes
        unplaced, chosen = list(homes), dict[int, int]()
        for domain_of, before in ((domain_of, before) for domain_of in domains for before in earlier):
            for position, holder in enumerate(before[: len(homes)]):
                alike = (number for number in unplaced if domain_of(number) == domain_of(holder))
                if position not in chosen and (successor := next(alike, None)) is not None:
                    chosen[position] = successor
                    unplaced.remove(successor)
        return tuple(chosen[position] if position in chosen else unplaced.pop(0) for position in range(len(homes)))

    return tuple(map(ordered, groups, *former))
