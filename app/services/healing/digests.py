"""Judges placement groups by the digests of their devices, at a cost that does not depend on the number of blobs."""

from collections import Counter, defaultdict
from collections.abc import Collection, Mapping, Sequence
from functools import partial
from typing import NamedTuple

from app.core.errors import StoreError
from app.core.placement.cluster_map import Profile, group_range
from app.ports.storage import FragmentDigest, GroupDigests
from app.runtime.tasks import run_concurrently
from app.services.healing.redundancy import ClusterView, DeviceByNumber, FragmentPlace, GroupKey, fragment_homes

HeldDigests = Mapping[int, GroupDigests]
"""The digests of one group, by device."""


class AgreeingBlobs(NamedTuple):
    """All blobs of a profile in one group. Each has its fragments on the same devices."""

    profile: Profile
    total: int
    where: dict[int, set[int]]  # device numbers by fragment index


def digests_of(
    device: DeviceByNumber, view: ClusterView, number: int, groups: Sequence[int]
) -> dict[int, GroupDigests]:
    """The digests of a device by group, without those that are unknown for any reason."""
    try:
        found = device(number).group_digests([group_range(group, view.placement.groups) for group in groups])
    except StoreError:
        return {}
    return {group: digests for group, digests in zip(groups, found, strict=True) if digests is not None}


def digests_by_group(
    device: DeviceByNumber, view: ClusterView, wanted: Mapping[GroupKey, Collection[int]]
) -> dict[GroupKey, HeldDigests]:
    """As `known_digests`, without the groups for which a device is left out."""
    found = known_digests(device, view, wanted)
    return {key: held for key, held in found.items() if held.keys() >= set(wanted[key])}


def known_digests(
    device: DeviceByNumber, view: ClusterView, wanted: Mapping[GroupKey, Collection[int]]
) -> dict[GroupKey, HeldDigests]:
    """Fetch the digests of several groups with one request to each device. `wanted`: the devices of each group.

    Devices whose digests are unknown are left out."""
    groups: dict[int, set[int]] = defaultdict(set)
    for key, numbers in wanted.items():
        for number in numbers:
            groups[number].add(key[1])
    held: dict[int, dict[int, GroupDigests]] = {}

    def fetch(number: int) -> None:
        held[number] = digests_of(device, view, number, sorted(groups[number]))

    run_concurrently(partial(fetch, number) for number in groups)
    return {
        key: {number: held[number][key[1]] for number in numbers if key[1] in held[number]}
        for key, numbers in wanted.items()
    }


def devices_to_compare(view: ClusterView, key: GroupKey, *, asks_all: bool) -> list[int]:
    """The reachable homes of a group. Also all other devices with `asks_all`, or if the homes have no fragment to
    spare."""
    homes = [number for number in view.all_homes(key) if number in view.up]
    spares = (len(_reachable_places(view, key, profile)) - profile.needed for profile in profiles_of(view, key))
    is_reduced = not view.up.issuperset(view.homes(key)) and not view.is_pending(key)
    asks_all = asks_all or (is_reduced and 0 in spares)
    return [*homes, *sorted(view.up.difference(homes))] if asks_all else homes


def profiles_of(view: ClusterView, key: GroupKey) -> list[Profile]:
    """The profiles whose blobs belong to a group."""
    return [profile for profile in view.placement.profiles.values() if profile.width == key[0]]


def agreeing_blobs(
    view: ClusterView, key: GroupKey, held: HeldDigests, *, is_handed_off: bool
) -> list[AgreeingBlobs] | None:
    """The blobs of a group by profile, if its reachable homes have the same ones and can serve them; None if the group
    must be listed."""
    found = []
    homes, is_anywhere = set(view.all_homes(key)), view.is_pending(key) or is_handed_off
    for profile in profiles_of(view, key):
        seen: set[FragmentDigest] = set()
        where: dict[int, set[int]] = {}
        places = _reachable_places(view, key, profile)
        for number in held.keys() if len(places) == profile.needed or is_anywhere else held.keys() & homes:
            for (profile_number, index), digest in held[number].items():
                if profile_number == profile.number:
                    seen.add(digest)
                    where.setdefault(index, set()).add(number)
        if not seen:
            continue
        if len(seen) > 1 or len(places) < profile.needed or any(home not in where.get(i, ()) for i, home in places):
            return None
        if len(places) < profile.width and view.is_pending(key):  # a move treats young blobs differently
            return None
        found.append(AgreeingBlobs(profile, seen.pop().count, where))
    return found


def _reachable_places(view: ClusterView, key: GroupKey, profile: Profile) -> list[FragmentPlace]:
    return [place for place in fragment_homes(profile, view.homes(key)) if place[1] in view.up]


def count_misplaced(view: ClusterView, number: int, group: int, digests: GroupDigests) -> Counter[int]:
    """The number of a device's fragments in a group that have another home, by that home."""
    counts = Counter[int]()
    for (profile_number, index), digest in digests.items():
        profile = view.placement.profiles.get(profile_number)
        homes = () if profile is None else view.homes((profile.width, group))
        if homes and homes[index % len(homes)] != number:
            counts[homes[index % len(homes)]] += digest.count
    return counts
