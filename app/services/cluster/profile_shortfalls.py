"""What the devices in service lack for a profile. A cluster accepts it anyway, because they may be added afterwards."""

from collections import Counter

from app.core.placement.cluster_map import Placement, Profile
from app.core.placement.group_assignment import host_losses_survived
from app.core.placement.zones import devices_in


def quorum_shortfall(placement: Placement, profile: Profile) -> str:
    """Why a cluster has too few devices for any write with this profile; "" if it has enough."""
    inside = len(devices_in(placement))
    if profile.quorum <= inside:
        return ""
    verb = "is" if inside == 1 else "are"
    counts = f"the write quorum is {profile.quorum} devices, but only {inside} {verb} in service"
    return f"{profile.storage_class} ({profile.text}) cannot accept writes: {counts}"


def profile_shortfall(placement: Placement, profile: Profile) -> str:
    """Why reads or writes with this profile fail, now or without one host; "" if they do not."""
    if shortfall := quorum_shortfall(placement, profile):
        return shortfall
    devices_of = Counter(device.node_id for device in devices_in(placement))
    hosts, (largest, size) = len(devices_of), devices_of.most_common(1)[0]
    how, remaining = f"{profile.storage_class} ({profile.text})", devices_of.total() - size
    if hosts > 1 and not host_losses_survived(placement, profile):
        return f"{how} does not survive the loss of one host: with {hosts} hosts it needs another profile"
    if hosts > 2 and profile.erasure and profile.quorum > remaining:
        return (
            f"{how} cannot accept writes while {largest} is down: the write quorum is {profile.quorum} devices, and "
            f"the other hosts have {remaining}; add devices or choose another profile"
        )
    return ""
