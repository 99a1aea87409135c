"""How many failures a blob survives, by the fragments that exist instead of those that its profile calls for."""

from collections import Counter
from collections.abc import Collection, Iterable, Mapping, Sequence
from itertools import accumulate
from typing import Final, NamedTuple

from app.core.placement.cluster_map import IN, Placement, Profile
from app.core.placement.database_report import SYNCED, DatabaseMember


class Margin(NamedTuple):
    """How many hosts, how many disks, and how many zones may fail at once, whichever they are."""

    hosts: int
    disks: int
    zones: int = 0


NO_MARGIN: Final = Margin(0, 0, 0)


def failures_survived(shares: Iterable[int], spare: int) -> int:
    """How many failure domains can fail in the worst case. `shares`: what each holds. `spare`: how much may be lost."""
    return sum(lost <= spare for lost in accumulate(sorted(shares, reverse=True)))


def host_failures_survived(members: Sequence[DatabaseMember]) -> int:
    """How many hosts may fail at the same time, so that the synced members on the others still are a majority."""
    by_host = Counter(member.host for member in members if member.state == SYNCED)
    majority = sum(member.votes for member in members) // 2 + 1
    return failures_survived(by_host.values(), by_host.total() - majority)


def smallest(margins: Iterable[Margin | None]) -> Margin | None:
    """The minimum for each kind of failure; None without a margin."""
    known = [margin for margin in margins if margin is not None]
    return Margin(*map(min, zip(*known, strict=True))) if known else None


def margin_of(placement: Placement, profile: Profile, where: Mapping[int, Collection[int]]) -> Margin:
    """Return how many host, disk and zone failures a blob tolerates.

    `where`: device numbers by fragment index. A lower bound: a fragment on several devices counts on one of them.
    """
    disks = [min(devices) for devices in where.values() if devices]
    hosts = [placement.devices[number].node_id for number in disks]
    zones = [placement.nodes[host].zone for host in hosts]
    spare = len(disks) - profile.needed
    return Margin(*(failures_survived(Counter(domains).values(), spare) for domains in (hosts, disks, zones)))


def assumed_margin(placement: Placement, profile: Profile, *, reduced: bool) -> Margin:
    """A lower bound for a blob of which only the level is known. A reduced blob has a fragment to spare."""
    if not reduced:
        return NO_MARGIN
    hosts = [device.node_id for device in placement.devices.values() if device.state == IN]
    return Margin(int(len(set(hosts)) >= profile.width), int(len(hosts) >= profile.width))
