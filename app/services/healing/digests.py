"""Judges placement groups by the digests of their devices, at a cost that does not depend on the number of blobs."""

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence

from app.core.errors import StoreError
from app.core.placement.cluster_map import Profile, group_range
from app.ports.storage import GroupDigests
from app.services.healing.redundancy import ClusterView, DeviceByNumber, GroupKey, fragment_homes


def digests_of(
    device: DeviceByNumber, view: ClusterView, number: int, groups: Sequence[int]
) -> dict[int, GroupDigests]:
    """The digests of a device by group, without those that are unknown for any reason."""
    try:
        found = device(number).group_digests([group_range(group, view.placement.groups) for group in groups])
    except StoreError:
        return {}
    return {group: digests for group, digests in zip(groups, found, strict=True) if digests is not None}


def group_digests(
    device: DeviceByNumber, view: ClusterView, group: int, numbers: Iterable[int]
) -> dict[int, GroupDigests] | None:
    """The digests of a group by device; None unless all are known."""
    found = {}
    for number in numbers:
        digests = digests_of(device, view, number, [group]).get(group)
        if digests is None:
            return None
        found[number] = digests
    return found


def profiles_of(view: ClusterView, key: GroupKey) -> list[Profile]:
    """The profiles whose blobs belong to a group."""
    return [profile for profile in view.placement.profiles.values() if profile.width == key[0]]


def count_if_full(view: ClusterView, key: GroupKey, held: Mapping[int, GroupDigests]) -> dict[int, int] | None:
    """The number of blobs by profile, if each blob that these devices know has all its fragments at their homes."""
    counts = {}
    for profile in profiles_of(view, key):
        seen = {digest for each in held.values() for (number, _), digest in each.items() if number == profile.number}
        if not seen:
            continue
        places = fragment_homes(profile, view.homes(key))
        if len(seen) > 1 or not places or any((profile.number, i) not in held.get(home, ()) for i, home in places):
            return None
        counts[profile.number] = seen.pop().count
    return counts


def count_misplaced(view: ClusterView, number: int, group: int, digests: GroupDigests) -> Counter[int]:
    """The number of a device's fragments in a group that have another home, by that home."""
    counts = Counter[int]()
    for (profile_number, index), digest in digests.items():
        profile = view.placement.profiles.get(profile_number)
        homes = () if profile is None else view.homes((profile.width, group))
        if homes and homes[index % len(homes)] != number:
            counts[homes[index % len(homes)]] += digest.count
    return counts
