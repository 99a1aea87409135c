"""Whether the devices with free space can store new chunks safely.

Other devices take the fragments of a full one. Once whole hosts are full, those are on fewer hosts: with three
copies and two of three hosts full, all copies would be on the third. Such an upload is refused. See
docs/internals/cluster.md.
"""

from collections import Counter
from collections.abc import Collection, Iterable, Set
from itertools import takewhile
from typing import Final

from app.core.placement.cluster_map import IN, Device, Placement, Profile
from app.core.placement.margins import HOST, ZONE, domains_of, failures_survived
from app.core.placement.zones import zone_losses_survived

_HOSTS_MIN: Final = 3  # with fewer, the loss of one stops the cluster anyway


def is_guarded(placement: Placement, profile: Profile, kind: int) -> bool:
    """Whether a lack of space must not make a new chunk depend on one HOST, or on one ZONE."""
    hosts = {device.node_id for device in _in_service(placement)}
    return len(hosts) >= _HOSTS_MIN and (kind == HOST or zone_losses_survived(placement, profile) > 0)


def survives_one(shares: Collection[int], profile: Profile) -> bool:
    """Whether a chunk stays readable without any one failure domain. `shares`: the fragments in each."""
    return failures_survived(shares, sum(shares) - profile.needed) > 0


def lacks_room(placement: Placement, profile: Profile, up: Collection[int], with_room: Collection[int]) -> bool:
    """Whether uploads are refused because only these of the devices that are `up` have free space."""
    full = set(up).difference(with_room)
    return bool(full) and any(
        is_guarded(placement, profile, kind) and lacks_room_for(placement, profile, up, full, kind)
        for kind in (HOST, ZONE)
    )


def lacks_room_for(placement: Placement, profile: Profile, up: Collection[int], full: Set[int], kind: int) -> bool:
    """Whether a chunk would depend on one HOST or ZONE without the `full` devices: now, or even if all others were up.
    A chunk that a failed host weakens anyway would then stay weak after its return."""
    in_service = [device.number for device in _in_service(placement)]
    return any(_needs_full_devices(placement, profile, numbers, full, kind) for numbers in (up, in_service))


def _needs_full_devices(
    placement: Placement, profile: Profile, numbers: Collection[int], full: Set[int], kind: int
) -> bool:
    """Whether a chunk on these devices survives the loss of one failure domain, but not if it avoids the `full`."""
    on_all, on_rest = (_even_shares(placement, profile, each, kind).values() for each in (numbers, set(numbers) - full))
    return survives_one(on_all, profile) and not survives_one(on_rest, profile)


def _in_service(placement: Placement) -> list[Device]:
    return [device for device in placement.devices.values() if device.state == IN or device.silent]


def can_store(placement: Placement, profile: Profile, up: Collection[int], with_room: Collection[int]) -> bool:
    """Whether a cluster accepts uploads with this profile."""
    return len(with_room) >= profile.quorum and not lacks_room(placement, profile, up, with_room)


def losses_with_uploads(
    placement: Placement, profile: Profile, up: Collection[int], with_room: Collection[int], kind: int
) -> int:
    """How many hosts or zones may fail while uploads are still accepted. The first is any one, and the further ones are
    those with the most devices that have free space."""
    domain_of = {number: domains_of(placement, number)[kind] for number in up}
    largest = [domain for domain, _ in Counter(domain_of[number] for number in with_room).most_common()]

    def accepts_without(lost: Collection[str]) -> bool:
        remaining = ([number for number in each if domain_of[number] not in lost] for each in (up, with_room))
        return can_store(placement, profile, *remaining)

    if not all(accepts_without([domain]) for domain in largest):
        return 0
    return sum(1 for _ in takewhile(accepts_without, (set(largest[: count + 1]) for count in range(len(largest)))))


def full_hosts(placement: Placement, profile: Profile, up: Collection[int], with_room: Collection[int]) -> list[str]:
    """The hosts that have too few devices with free space for their share of a chunk."""
    devices, roomy = (Counter(placement.devices[number].node_id for number in each) for each in (up, with_room))
    share = -(-profile.width // max(1, len(devices)))
    return sorted(host for host, count in devices.items() if roomy[host] < min(count, share))


def _even_shares(placement: Placement, profile: Profile, numbers: Iterable[int], kind: int) -> Counter[str]:
    """The fragments in each failure domain if a chunk is spread as evenly as these devices allow."""
    sizes = Counter(domains_of(placement, number)[kind] for number in numbers)
    places = sorted((level, domain) for domain, size in sizes.items() for level in range(min(size, profile.width)))
    return Counter(domain for _, domain in places[: profile.width])
