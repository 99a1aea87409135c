"""Finds blobs that the digests of a group's homes can miss, because full homes left them to other devices.

Such a blob stays on its handoffs until the homes have room above their reserve. See docs/internals/cluster.md.
"""

from typing import NamedTuple

from app.core import limits
from app.core.placement.cluster_map import group_range, profile_number_of
from app.services.healing.digests import HeldDigests, profiles_of
from app.services.healing.redundancy import (
    ClusterView,
    DeviceByNumber,
    FragmentLocations,
    GroupKey,
    every_fragment,
    query_device,
    walk_blobs,
)


class HandoffCheck(NamedTuple):
    """The result of `check_handoffs`. `to_list`: the handoffs to list with the homes; empty if no blob depends on them.
    `is_partial`: a device that is up did not respond, so its blobs are unknown."""

    to_list: list[int]
    is_partial: bool = False


def depends_on_handoffs(view: ClusterView, key: GroupKey, blob: FragmentLocations) -> bool:
    """Whether a handoff has a part of the blob, and a reachable home has none. Handoffs that only stand in for homes
    that are down do not count."""
    holders = set[int]().union(*blob.where.values())
    return not holders.issubset(view.all_homes(key)) and not view.up.intersection(view.homes(key)) <= holders


def check_handoffs(device: DeviceByNumber, view: ClusterView, key: GroupKey, held: HeldDigests) -> HandoffCheck:
    """Find out whether a blob of the group may depend on handoffs. `held`: the known digests of all devices.

    Only the handoffs are listed, and only one page, so that a host that has just failed causes no listing of homes."""
    profiles = {profile.number for profile in profiles_of(view, key)}
    others = sorted(view.up.difference(view.all_homes(key)))
    handoffs = [number for number in others if number not in held or any(one in profiles for one, _ in held[number])]
    if not handoffs:
        return HandoffCheck([])
    if any(sum(one.count for one in held.get(number, {}).values()) >= limits.HEAL_PAGE_NAMES for number in handoffs):
        return HandoffCheck(handoffs)
    pages = walk_blobs(device, handoffs, group_range(key[1], view.placement.groups))
    first = next(pages)
    responding = [number for number in handoffs if number not in first.silent]
    if next(pages, None) is not None:
        return HandoffCheck(responding, bool(first.silent))
    blobs = [blob for blob in first.blobs if profile_number_of(blob.blob_id) in profiles]
    for number in sorted(view.up.intersection(view.homes(key))):
        query_device(device, number, every_fragment(blobs, key[0]))  # one that does not respond seems to lack them
    is_needed = any(depends_on_handoffs(view, key, blob) for blob in blobs)
    return HandoffCheck(responding if is_needed else [], bool(first.silent))
