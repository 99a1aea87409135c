"""How many failures a blob survives, by the fragments that exist instead of those that its profile calls for."""

from collections import Counter
from collections.abc import Collection, Iterable, Mapping
from itertools import accumulate
from typing import NamedTuple

from app.core.placement.cluster_map import IN, Placement, Profile


class Margin(NamedTuple):
    """How many hosts, and how many disks, may fail at once, whichever they are."""

    hosts: int
    disks: int


def smallest(margins: Iterable[Margin | None]) -> Margin | None:
    """The minimum for hosts and for disks; None without a margin."""
    known = [margin for margin in margins if margin is not None]
    return Margin(min(one.hosts for one in known), min(one.disks for one in known)) if known else None


def margin_of(placement: Placement, profile: Profile, where: Mapping[int, Collection[int]]) -> Margin:
    """Return how many host and disk failures a blob tolerates.

    `where`: device numbers by fragment index. A lower bound: a fragment on several devices counts on one of them.
    """
    disks = [min(devices) for devices in where.values() if devices]
    spare = len(disks) - profile.needed

    def survived(holders: Iterable[object]) -> int:
        return sum(lost <= spare for lost in accumulate(sorted(Counter(holders).values(), reverse=True)))

    return Margin(survived(placement.devices[number].node_id for number in disks), survived(disks))


def assumed_margin(placement: Placement, profile: Profile, *, reduced: bool) -> Margin:
    """A lower bound for a blob of which only the level is known. A reduced blob has a fragment to spare."""
    if not reduced:
        return Margin(0, 0)
    hosts = [device.node_id for device in placement.devices.values() if device.state == IN]
    return Margin(int(len(set(hosts)) >= profile.width), int(len(hosts) >= profile.width))
