"""The redundancy of stored chunks: the layout's, less what is down, and at most that of the fragments that exist."""

from collections.abc import Collection, Sequence, Set
from dataclasses import asdict, fields
from typing import NamedTuple

from app.core.placement.cluster_map import OUT, Device, Placement, Profile, RedundancyCounts
from app.core.placement.margins import NO_MARGIN, Margin, assumed_margin, smallest
from app.core.placement.zones import host_losses_survived_now, zone_losses_survived_now
from app.services.cluster.redundancy_history import CRITICAL, LOST, REDUCED, UNKNOWN, level_of


class Redundancy(NamedTuple):
    """The current redundancy of a set of chunks.

    `level`: see redundancy_history.py. `waiting`: the work whose progress can be shown, 0 for none. `margin`: None
    while it is unknown.
    """

    level: str
    waiting: int
    margin: Margin | None


class DeviceFacts(NamedTuple):
    """The cluster state that affects the redundancy level.

    `down`: devices that are in and do not work. `reported`: all others have reported on the current epoch.
    `by_hosts`: more than one host is in. `repairing`: repair is neither paused nor blocked.
    """

    down: Sequence[Device]
    reported: bool
    by_hosts: bool
    repairing: bool


def sum_ledgers(placement: Placement, profile: Profile, ledgers: Sequence[RedundancyCounts]) -> RedundancyCounts:
    """The counts of a profile over several nodes."""
    names = {field.name for field in fields(RedundancyCounts)} - {"hosts_survived", "disks_survived", "zones_survived"}
    sums = {name: sum(getattr(one, name) for one in ledgers) for name in names - {"dependence"}}
    sums["verified_ms"] = min((one.verified_ms for one in ledgers), default=0)
    hosts, disks, zones = smallest(_reported_margin(placement, profile, one) for one in ledgers) or (None, None, None)
    return RedundancyCounts(**sums, hosts_survived=hosts, disks_survived=disks, zones_survived=zones)


def _reported_margin(placement: Placement, profile: Profile, ledger: RedundancyCounts) -> Margin | None:
    if ledger.lost:
        return NO_MARGIN
    if ledger.hosts_survived is not None and ledger.disks_survived is not None:
        return Margin(ledger.hosts_survived, ledger.disks_survived, ledger.zones_survived or 0)
    return assumed_margin(placement, profile, reduced=not ledger.critical) if ledger.reduced + ledger.critical else None


def layout_margin(placement: Placement, profile: Profile, survived: tuple[int, int], down: Set[int]) -> Margin:
    """Of full chunks while these devices are down. `survived`: the hosts and disks that may fail while all work."""
    absent = {*down, *(number for number, device in placement.devices.items() if device.state == OUT)}
    zones = zone_losses_survived_now(placement, profile, absent)
    hosts = survived[0] - len({placement.devices[number].node_id for number in down})
    if down:  # one failed disk costs a wide profile less than its whole host would
        hosts = max(hosts, min(survived[0], host_losses_survived_now(placement, profile, absent)))
    # Whatever survives the loss of a zone also survives the loss of one of its hosts or disks.
    return Margin(max(zones, hosts), max(zones, survived[1] - len(down)), zones)


def redundancy_of(counts: RedundancyCounts, margin: Margin, facts: DeviceFacts, *, settled: bool) -> Redundancy:
    """Derive the redundancy from the chunk counts. `margin`: see layout_margin. `settled`: nothing is compared or
    moved."""
    down = facts.down
    level = level_of(asdict(counts), len(down), margin.hosts if facts.by_hosts else margin.disks, settled=settled)
    if counts.hosts_survived is not None and counts.disks_survived is not None:
        margin = Margin(
            min(margin.hosts, counts.hosts_survived),
            min(margin.disks, counts.disks_survived),
            min(margin.zones, counts.zones_survived or 0),
        )
    if counts.unreadable:
        level = LOST
    is_known = margin == NO_MARGIN or (facts.reported and not counts.unswept)
    return Redundancy(level, _waiting(level, counts, facts), margin if is_known else None)


def _waiting(level: str, counts: RedundancyCounts, facts: DeviceFacts) -> int:
    """Groups to compare while nothing is known to be missing; otherwise chunks to restore, once all are counted and as
    long as repair can complete them. It cannot while their home devices are down."""
    if level == UNKNOWN:
        return counts.unswept
    can_finish = level in (REDUCED, CRITICAL) and facts.repairing and not facts.down and not counts.unswept
    return counts.reduced + counts.critical if can_finish else 0


def has_unreachable_group(placement: Placement, profile: Profile, down: Collection[int]) -> bool:
    """Whether too few home devices of some placement group work to read its chunks. Sweeps cannot count a chunk of
    which no working device has a fragment. A group that is being moved has chunks in several layouts."""
    if not down:
        return False
    groups = placement.current.maps.get(profile.width, ())
    moving = (placement.holders(profile.width, group) for group in placement.pending.get(profile.width, ()))
    if any(sum(each.isdisjoint(down) for each in holders) < profile.needed for holders in moving):
        return True
    return any(
        sum(homes[index % len(homes)] not in down for index in range(profile.width)) < profile.needed
        for homes in groups
        if homes
    )
