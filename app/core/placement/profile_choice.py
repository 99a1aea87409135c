"""Compares profiles for the disks of an installation, and recommends one. Manual: docs/reference/cluster.md.

Three machines with four disks each hold 33 % of their size as three copies. 4+2 holds 67 %, but has no redundancy left
during every reboot. 5+4 puts three fragments on each machine, so it survives a machine and a further disk, and holds
56 %. It is recommended there, but not with three disks each: its write quorum is seven, and only six would remain.

No map is computed, which takes a second for 1,200 disks. The shares of the devices determine every figure.
"""

from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import cache
from typing import Final, NamedTuple

from app.core.placement.capacity import ROUNDING, Capacity
from app.core.placement.cluster_map import (
    STANDARD,
    NodeHealth,
    Placement,
    Profile,
    erasure_coded_profile,
    replicated_profile,
)
from app.core.placement.group_assignment import (
    SpreadBounds,
    bounds_of_new_map,
    default_profile,
    device_shares,
    disk_losses_survived,
    host_losses_survived,
    with_profile,
)
from app.core.placement.local_disks import profile_for_disks
from app.core.placement.margins import HOST, ZONE, Margin, domains_of, failures_survived
from app.core.placement.shared_disks import physical_losses_survived
from app.core.placement.zones import (
    devices_in,
    spare_of,
    tolerance_of_shares,
    zone_losses_survived,
    zone_losses_with_quorum,
)

GAIN_PERCENT_MIN: Final = 30  # of usable space; less does not pay for slower reads and a conversion
_WIDTH_MAX: Final = 9  # each fragment costs a seek and an index entry, and wider codes gain little


@dataclass(frozen=True, slots=True)
class Suggestion:
    """What a profile of STANDARD gives on the devices in service, while all of them work.

    `margin`: it counts physical disks. `writes_after_failure`: uploads work without any one host of a cluster, or
    without any one disk of a server. `survives_zone`: both reads and uploads work without any one zone.
    """

    profile: Profile
    usable_bytes: int
    margin: Margin
    survives_host_and_disk: bool
    writes_after_failure: bool
    survives_zone: bool

    def is_as_safe_as(self, other: "Suggestion") -> bool:
        """In every respect."""
        return (
            self.margin.covers(other.margin)
            and self.profile.parity >= other.profile.parity
            and self.survives_host_and_disk >= other.survives_host_and_disk
            and self.writes_after_failure >= other.writes_after_failure
            and self.survives_zone >= other.survives_zone
        )

    def gain_percent(self, other: "Suggestion") -> int:
        """How much more it holds than `other`; 0 if that holds nothing."""
        return round(100 * self.usable_bytes / other.usable_bytes) - 100 if other.usable_bytes else 0


class ProfileChoice(NamedTuple):
    """The `suggestions` ascend by usable space, and include the other two. `raw_bytes`: of the devices in use."""

    suggestions: tuple[Suggestion, ...]
    present: Suggestion
    recommended: Suggestion
    raw_bytes: int


def choose_profile(placement: Placement, health: Mapping[str, NodeHealth], *, is_cluster: bool) -> ProfileChoice | None:
    """None without devices, and while the layout is not the lasting one: a change is queued, or devices that may return
    are marked out."""
    present, devices = placement.profile_for(STANDARD), devices_in(placement)
    if not (present and devices) or placement.staged or any(device.silent for device in placement.devices.values()):
        return None
    default = (default_profile(placement) if is_cluster else None) or profile_for_disks(len(devices))
    sizes = list(Counter(device.node_id for device in devices).values())
    others = _for_hosts(sizes) if is_cluster else map(profile_for_disks, range(2, len(devices) + 1))
    copies = replicated_profile(0, STANDARD, min(3, len(devices)))
    assessor = _Assessor(placement, health, is_cluster=is_cluster)
    found = {
        text: assessor.assess(replace(present, number=0, data=one.data, parity=one.parity, erasure=one.erasure))
        for text, one in {one.text: one for one in (present, default, copies, *others)}.items()
    }
    every, now, usual = list(found.values()), found[present.text], found[default.text]
    recommended = _recommend(every, now, usual, is_cluster=is_cluster)
    useful = [one for one in every if one.margin.hosts or not is_cluster]
    shown = {now, usual, recommended, *(one for one in useful if not any(_is_better(each, one) for each in useful))}
    ordered = sorted(shown, key=lambda one: (one.usable_bytes, one.profile.width, one.profile.text))
    return ProfileChoice(tuple(ordered), now, recommended, assessor.raw_bytes)


def _for_hosts(sizes: Sequence[int]) -> Iterator[Profile]:
    """For each number of fragments on a host, the widest code that survives a host and a disk, and the one that
    survives a host or two disks. `sizes`: the number of devices of each host."""
    remaining = sum(sizes) - max(sizes)
    for of_host in range(1, _WIDTH_MAX // 2):
        width = min(_WIDTH_MAX, sum(min(size, of_host) for size in sizes))
        codes = [(width - parity, parity) for parity in (of_host + 1, max(2, of_host))]
        codes.append((min(width - 2, remaining - 1), 2))  # as wide as uploads without a host allow
        yield from (erasure_coded_profile(0, STANDARD, data, parity) for data, parity in codes if data >= parity)


def _recommend(
    suggestions: Sequence[Suggestion], present: Suggestion, default: Suggestion, *, is_cluster: bool
) -> Suggestion:
    """A safe profile has redundancy left after one failure, and accepts uploads then. The present profile is preferred
    to the default, and that to the others, unless the gain is clear."""

    def is_safe(one: Suggestion) -> bool:
        has_spare = one.survives_host_and_disk if is_cluster else one.margin.disks > 1
        keeps_zones = all(
            one.survives_zone >= other.survives_zone and one.margin.zones >= min(1, other.margin.zones)
            for other in (present, default)
        )
        return has_spare and one.writes_after_failure and keeps_zones

    chosen = present if is_safe(present) or present.is_as_safe_as(default) else default
    safe = list(filter(is_safe, suggestions))
    most = max((one.usable_bytes for one in safe), default=0)
    largest = sorted((one for one in safe if one.usable_bytes * ROUNDING >= most), key=lambda one: one.profile.width)
    for one in (*filter(is_safe, [default]), *largest[:1]):
        if one.gain_percent(chosen) >= GAIN_PERCENT_MIN:
            chosen = one
    return chosen


def _is_better(one: Suggestion, other: Suggestion) -> bool:
    """Whether `one` leaves no reason to choose `other`."""
    is_larger = one.usable_bytes > other.usable_bytes * ROUNDING
    is_narrower = one.usable_bytes * ROUNDING >= other.usable_bytes and one.profile.width < other.profile.width
    return one.is_as_safe_as(other) and (is_larger or is_narrower)


class _Spread(NamedTuple):
    """How a profile lies on the devices. `places`: the fragments of each, with one chunk in each group. `margin`: it
    counts devices. `devices_after_host`: how many may fail in addition to any one host; below 1 if none."""

    places: Mapping[int, int]
    margin: Margin
    devices_after_host: int


class _Assessor:
    """Profiles of the same width share a map, so one that exists is used as it is."""

    def __init__(self, placement: Placement, health: Mapping[str, NodeHealth], *, is_cluster: bool) -> None:
        self._placement = placement
        self._health = health
        self._is_cluster = is_cluster
        self._devices = devices_in(placement)
        self._capacity = Capacity(placement, health)
        self._shares: Callable[[SpreadBounds], Mapping[int, int]] = cache(self._compute_shares)
        self.raw_bytes = sum(self._capacity.size(placement, device.number) for device in self._devices)

    def assess(self, profile: Profile) -> Suggestion:
        placement, health = self._placement, self._health
        has_map = profile.width in placement.current.maps
        places, margin, after_host = self._of_map(profile) if has_map else self._of_new_map(profile)
        if self._is_cluster:
            sizes = Counter(device.node_id for device in self._devices).values()
            writes = failures_survived(sizes, len(self._devices) - profile.quorum) > 0
        else:  # a server lowers its quorum
            writes = physical_losses_survived(placement, health, 0, len(self._devices) - profile.needed) > 0
        disks_after_host = physical_losses_survived(placement, health, margin.hosts - 1, after_host)
        return Suggestion(
            profile,
            self._capacity.usable_with(profile, places),
            margin._replace(disks=physical_losses_survived(placement, health, margin.hosts, margin.disks)),
            survives_host_and_disk=margin.hosts > 1 or disks_after_host > 0,
            writes_after_failure=writes,
            survives_zone=margin.zones > 0 and zone_losses_with_quorum(placement, profile) > 0,
        )

    def _of_map(self, profile: Profile) -> _Spread:
        placement, width = self._placement, profile.width
        groups = [[homes[index % len(homes)] for index in range(width)] for homes in placement.current.maps[width]]

        def after_host(group: list[int]) -> int:
            hosts = {number: placement.devices[number].node_id for number in group}
            return min(
                failures_survived(rest.values(), rest.total() - profile.needed)
                for host in set(hosts.values())
                for rest in [Counter(number for number in group if hosts[number] != host)]
            )

        counts = host_losses_survived, disk_losses_survived, zone_losses_survived
        margin = Margin(*(count(placement, profile) for count in counts))
        places = Counter(number for group in groups for number in group)
        return _Spread(places, margin, min(map(after_host, groups)))

    def _of_new_map(self, profile: Profile) -> _Spread:
        """In a new map, a host or zone has its average share of every group, rounded either way."""
        placement, spare = self._placement, spare_of(profile)
        places = self._shares(bounds_of_new_map(with_profile(placement, profile), profile.width))
        hosts, zones = Counter[str](), Counter[str]()
        for number, share in places.items():
            domains = domains_of(placement, number)
            hosts[domains[HOST]] += share
            zones[domains[ZONE]] += share
        of_hosts, of_zones = (tolerance_of_shares([*one.values()], placement.groups, spare) for one in (hosts, zones))
        most_on_host = -(-max(hosts.values()) // placement.groups)
        return _Spread(places, Margin(of_hosts, spare, of_zones), spare - most_on_host)

    def _compute_shares(self, bounds: SpreadBounds) -> Mapping[int, int]:
        capacities = [device.capacity_bytes for device in self._devices]
        shares = device_shares(capacities, bounds, self._placement.groups, [0] * len(capacities))
        return {device.number: share for device, share in zip(self._devices, shares, strict=True) if share}
