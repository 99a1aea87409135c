"""Decides whether a server marks out disks that have been down for long, so that their data is rebuilt on the others.

With one fragment on each disk, a rebuild only puts two on one: 2+2 on three disks survives one more failure, with or
without it. It would fill the disks for nothing. See docs/reference/disks.md.
"""

from collections.abc import Set
from dataclasses import replace

from app.core.cluster import ClusterState, apply
from app.core.cluster.commands import SetDeviceState
from app.core.limits import CHUNK_BYTES_MAX, DISK_NEARLY_FULL_PERCENT
from app.core.placement.capacity import Capacity, Fill
from app.core.placement.cluster_map import OUT, STANDARD, Placement, Profile
from app.core.placement.margins import margin_of
from app.services.cluster.last_copies import Health
from app.services.cluster.long_outages import is_empty
from app.services.cluster.moves import DiskPaths, device_name


def why_not_rebuilt(state: ClusterState, health: Health, overdue: Set[int], down: Set[int], paths: DiskPaths) -> str:
    """Why the `overdue` disks stay in the layout; "" if they are to be marked out. `down`: all that do not work."""
    changed, outcome = apply(replace(state, outcomes={}), SetDeviceState("", tuple(sorted(overdue)), OUT, silent=True))
    if outcome.error:
        return outcome.message
    before, after = state.placement, changed.placement
    standard = before.profile_for(STANDARD)
    used = (one for one in before.profiles_in_use() if one == standard or not is_empty(one, health.values()))
    gains = [_gain(before, after, profile, down) for profile in used]
    if min(gains, default=0) < 0 or not any(gains):
        return "objects would survive no more failures than they do now"
    capacity = Capacity(before, health)
    now = capacity.projected(before)
    for number, fill in capacity.projected(after).items():
        if number not in down and fill.used > (now[number].used if number in now else 0) and _is_nearly_full(fill):
            return f"{device_name(after.devices[number], paths)} would be {fill.percent} % full"
    return ""


def _gain(before: Placement, after: Placement, profile: Profile, down: Set[int]) -> int:
    """How many more disk failures the weakest readable chunks would survive."""

    def survived(placement: Placement, group: int) -> int:
        homes = placement.current.homes(profile.width, group)
        where = {index: {homes[index % len(homes)]} - down for index in range(profile.width if homes else 0)}
        return margin_of(placement, profile, where).disks if sum(map(len, where.values())) >= profile.needed else -1

    readable = {group: now for group in range(before.groups) if (now := survived(before, group)) >= 0}
    return min(survived(after, group) for group in readable) - min(readable.values()) if readable else 0


def _is_nearly_full(fill: Fill) -> bool:
    return fill.percent >= DISK_NEARLY_FULL_PERCENT or fill.size - fill.used < CHUNK_BYTES_MAX
