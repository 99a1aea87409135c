"""How many failures a blob survives, by the fragments that exist instead of those that its profile calls for."""

from collections import Counter
from collections.abc import Callable, Collection, Container, Iterable, Mapping, Sequence
from functools import partial
from itertools import accumulate
from operator import eq
from typing import Final, NamedTuple

from app.core.placement.cluster_map import IN, Placement, Profile
from app.core.placement.database_report import SYNCED, DatabaseMember
from app.core.placement.dependence import NEEDED_HOSTS_MAX, Dependence


class Margin(NamedTuple):
    """How many hosts, how many disks, and how many zones may fail at once, whichever they are."""

    hosts: int
    disks: int
    zones: int = 0

    def covers(self, other: "Margin") -> bool:
        """Whether it is at least as large for every kind of failure."""
        return self.hosts >= other.hosts and self.disks >= other.disks and self.zones >= other.zones

    def at_most(self, other: "Margin") -> "Margin":
        """The minimum for each kind of failure."""
        return Margin(*map(min, self, other))


NO_MARGIN: Final = Margin(0, 0, 0)
HOST: Final = 0
DISK: Final = 1
ZONE: Final = 2
"""The kinds of failure domains, as positions in Margin and in the result of `domains_of`."""
_KINDS: Final = (HOST, DISK, ZONE)

Where = Mapping[int, Collection[int]]
"""The numbers of the devices that have each fragment of a blob, by its index."""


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


def margin_of(placement: Placement, profile: Profile, where: Where, homes: Sequence[int] = ()) -> Margin:
    """Return how many host, disk and zone failures a blob tolerates.

    A lower bound: a fragment on several devices counts on one of them. That is its home, if it is there, because the
    others may be deleted at any time.
    """
    domains = partial(domains_of, placement)
    places = list(map(domains, counted_devices(where, homes, domains)))
    spare = len(places) - profile.needed
    return Margin(*(failures_survived(Counter(one[kind] for one in places).values(), spare) for kind in _KINDS))


class Exposure(NamedTuple):
    """The margin of some blobs, and each host whose loss alone would make one of them unreadable."""

    margin: Margin
    needed_hosts: frozenset[str]


def exposure_of(
    placement: Placement, profile: Profile, where: Where, homes: Sequence[int], up: Container[int]
) -> Exposure:
    """A move never lowers the margin, but it may change the host on which a blob without a margin depends. So a
    fragment that is away from home counts as lost with any host that has it, or that may receive it."""
    margin = margin_of(placement, profile, where, homes)
    if margin.hosts:
        return Exposure(margin, frozenset())
    fragments = {index: devices for index, devices in where.items() if devices}
    shares = Counter[str]()
    for index, devices in fragments.items():
        home = [homes[index % len(homes)]] if homes else []
        places = home if home and home[0] in devices else [*devices, *(number for number in home if number in up)]
        shares.update({placement.devices[number].node_id for number in places})
    spare = len(fragments) - profile.needed
    return Exposure(margin, frozenset(host for host, share in shares.items() if share > spare))


def assumed_exposure(placement: Placement, margin: Margin) -> Exposure:
    """For a blob whose places are unknown."""
    return Exposure(margin, frozenset(() if margin.hosts else placement.nodes))


def combined(exposures: Iterable[Exposure | None]) -> Exposure | None:
    """That of all these blobs together; None without any."""
    known = [exposure for exposure in exposures if exposure is not None]
    margin = smallest(exposure.margin for exposure in known)
    return margin and Exposure(margin, frozenset[str]().union(*(exposure.needed_hosts for exposure in known)))


def dependence_of(exposure: Exposure | None, down: Iterable[int]) -> Dependence:
    """The form for heartbeats."""
    if exposure is None:
        return Dependence(tuple(sorted(down)))
    margin, hosts = exposure
    named = tuple(sorted(hosts)) if len(hosts) <= NEEDED_HOSTS_MAX else ()
    return Dependence(tuple(sorted(down)), margin.hosts, margin.zones, named)


def counted_devices(where: Where, homes: Sequence[int], domains: Callable[[int], Sequence[str]]) -> list[int]:
    """The device on which each fragment counts: its home, or else the one that shares the fewest failure domains."""
    counted: list[int] = []
    misplaced = []
    for index, devices in where.items():
        if len(devices) == 1:
            counted.extend(devices)
        elif homes and homes[index % len(homes)] in devices:
            counted.append(homes[index % len(homes)])
        elif devices:
            misplaced.append(devices)

    def crowding(number: int) -> tuple[int, int]:
        return sum(sum(map(eq, domains(number), domains(other))) for other in counted), number

    for devices in misplaced:
        counted.append(min(devices, key=crowding))
    return counted


def margin_at_home(placement: Placement, profile: Profile, homes: Sequence[int]) -> Margin:
    """The margin of a blob that has all its fragments at their homes."""
    return margin_of(placement, profile, {index: (homes[index % len(homes)],) for index in range(profile.width)})


def largest_margin_of(placement: Placement, profile: Profile, where: Where) -> Margin:
    """An upper bound of what a blob tolerates, if a fragment counts on all its devices. Exact if each is on one."""
    fragments = [[domains_of(placement, number) for number in devices] for devices in where.values() if devices]
    by_kind = ([{domains[kind] for domains in each} for each in fragments] for kind in _KINDS)
    return Margin(*(_failures_before_loss(each, profile.needed) for each in by_kind))


def _failures_before_loss(fragments: list[set[str]], needed: int) -> int:
    """Fail the domain that holds the most, until too few fragments are left. `fragments`: the domains of each."""
    failures = 0
    while len(fragments) >= needed:
        shares = {domain: 0.0 for domains in fragments for domain in domains}
        for domains in fragments:
            for domain in domains:
                shares[domain] += 1 / len(domains)
        worst = max(sorted(shares), key=shares.__getitem__)
        fragments = [rest for domains in fragments if (rest := domains - {worst})]
        failures += 1
    return max(0, failures - 1)


def domains_of(placement: Placement, number: int) -> tuple[str, str, str]:
    """The host, the disk and the zone of a device."""
    device = placement.devices[number]
    return device.node_id, str(number), placement.nodes[device.node_id].zone


def assumed_margin(placement: Placement, profile: Profile, *, reduced: bool) -> Margin:
    """A lower bound for a blob of which only the level is known. A reduced blob has a fragment to spare."""
    if not reduced:
        return NO_MARGIN
    hosts = [device.node_id for device in placement.devices.values() if device.state == IN]
    return Margin(int(len(set(hosts)) >= profile.width), int(len(hosts) >= profile.width))
