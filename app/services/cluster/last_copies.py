"""Decides whether devices can be given up without losing data.

Sweeps count only chunks of which a working device has a fragment. The layout must therefore show that every placement
group remains readable, for every profile that was ever in force.
"""

from collections.abc import Iterator, Mapping, Sequence, Set
from dataclasses import replace

from app.core.errors import CommandRefused
from app.core.placement.cluster_map import IN, OUT, Device, NodeHealth, NodeReport, Placement, Profile
from app.core.placement.group_assignment import next_epoch
from app.ports.storage import DEVICE_UP

Health = Mapping[str, NodeHealth]


def require_other_copies(
    placement: Placement, health: Health, leaving: Sequence[Device], up: Set[int] | None = None
) -> None:
    """Raise CommandRefused if there is a `risk_of_loss`."""
    if risk := risk_of_loss(placement, health, leaving, up):
        advice = "Bring the devices back online, or use --lost to give up their data permanently"
        raise CommandRefused("DeleteConflict", f"{risk}. {advice}")


def risk_of_loss(placement: Placement, health: Health, leaving: Sequence[Device], up: Set[int] | None = None) -> str:
    """Why giving up these devices may lose data; "" if the others are known to have enough fragments.

    `up`: the numbers of the working devices, if the caller has newer information than the heartbeats.
    """
    numbers = {device.number for device in leaving if not is_given_up(device)}
    if not numbers:
        return ""
    reports = [one.report for one in health.values() if one.up and one.report and one.node_id in placement.nodes]
    if missing := sum(counts.lost + counts.unreadable for report in reports for counts in report.ledger.values()):
        return f"{missing} chunks cannot be read and may exist only on devices that are down"
    if up is None:
        up = {device.number for report in reports for device in report.devices if device.status == DEVICE_UP}
    absent = numbers | {n for n, device in placement.devices.items() if n not in up or is_given_up(device)}
    missed = _absent_by_profile(placement, numbers, absent)
    for profile, count in missed.items():
        if profile.width - count < profile.needed:
            return (
                f"objects of {profile.storage_class} (profile {profile.number}) may be lost, because the remaining "
                "working devices do not have enough copies or fragments of them"
            )
    remaining = placement.devices.keys() - absent
    if any(_depends_on_absent(placement, each, remaining) for one in health.values() for each in one.degraded_writes):
        return "objects that were written while other disks were down may be lost, because they may not be repaired yet"
    if any(count and _needs_sweep(placement, reports, profile, count) for profile, count in missed.items()):
        return (
            "it is not known yet whether the remaining devices have all data; repeat the command when "
            "`zapfs admin cluster status` shows no unswept groups"
        )
    return ""


def classes_on_silent_devices(placement: Placement) -> list[str]:
    """The storage classes whose objects may need devices that were marked out automatically. Computes a layout."""
    silent = {number for number, device in placement.devices.items() if device.silent}
    missed = _absent_by_profile(placement, silent, silent) if silent else {}
    return sorted({one.storage_class for one, count in missed.items() if one.width - count < one.needed})


def _absent_by_profile(placement: Placement, leaving: Set[int], absent: Set[int]) -> dict[Profile, int]:
    views = [placement, *_before_marking_out(placement, leaving)]
    return {
        profile: max(_most_fragments_absent(view, profile, leaving, absent) for view in views)
        for profile in placement.profiles.values()
    }


def is_given_up(device: Device) -> bool:
    """Whether an operator has declared that the device will not return."""
    return device.state == OUT and not device.silent


def _before_marking_out(placement: Placement, leaving: Set[int]) -> Iterator[Placement]:
    """A layout like the one from which unreachable devices were removed automatically. That transition completes even
    if some chunks exist only on them, and the earlier layout is not stored."""
    silent = {n: replace(device, state=IN, silent=False) for n, device in placement.devices.items() if device.silent}
    if leaving & silent.keys():
        restored = next_epoch(replace(placement, devices={**placement.devices, **silent}, previous=None, pending={}))
        yield replace(restored, previous=None, pending={})


def _most_fragments_absent(placement: Placement, profile: Profile, leaving: Set[int], absent: Set[int]) -> int:
    """The most fragments of one chunk that belong on absent devices, among the groups that use a leaving device."""
    width = profile.width
    groups = set(placement.current.maps.get(width, ()))
    if placement.previous is not None:
        groups |= {placement.previous.homes(width, group) for group in placement.pending.get(width, ())}
    affected = (homes for homes in groups if not leaving.isdisjoint(homes))
    return max((sum(homes[index % len(homes)] in absent for index in range(width)) for homes in affected), default=0)


def _depends_on_absent(placement: Placement, holders: Set[int], remaining: Set[int]) -> bool:
    """Whether chunks that were written only to `holders` would be unreadable. An empty set is an unknown one."""
    written = (one for one in placement.profiles.values() if one.needed <= len(holders) < one.quorum)
    return not holders or any(len(holders & remaining) < one.needed for one in written)


def _needs_sweep(placement: Placement, reports: Sequence[NodeReport], profile: Profile, absent: int) -> bool:
    """Whether incomplete chunks may be unreadable and are not counted yet. A write guarantees only its quorum."""
    ledgers = [report.ledger.get(str(profile.number)) for report in reports]
    if profile.quorum - absent >= profile.needed and not any(counts and counts.critical for counts in ledgers):
        return False
    is_current = bool(reports) and all(report.epoch == placement.current.epoch for report in reports)
    return not is_current or any(counts is None or counts.unswept for counts in ledgers)
