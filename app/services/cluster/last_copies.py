"""Decides whether devices can be given up without losing data.

Sweeps count only chunks of which a working device has a fragment. The layout must therefore show that every placement
group remains readable, for every profile that may have chunks.
"""

from collections import Counter
from collections.abc import Mapping, Sequence, Set
from typing import Final

from app.core.errors import CommandRefused
from app.core.harm import UNREADABLE, Harm
from app.core.placement.cluster_map import OUT, WAITING, Device, NodeHealth, NodeReport, Placement, Profile
from app.core.placement.group_assignment import spread_bounds
from app.core.placement.zones import most_fragments_per_node
from app.ports.storage import DEVICE_DOWN, DEVICE_UP

Health = Mapping[str, NodeHealth]

NOT_SWEPT: Final = (
    "it is not known yet whether the remaining devices have all data; repeat the command when "
    "`zapfs admin cluster status` shows no unswept groups"
)


def require_other_copies(
    placement: Placement, health: Health, leaving: Sequence[Device], up: Set[int] | None = None
) -> None:
    """Raise CommandRefused if there is a `harm_of_loss`. The error code is that of earlier releases."""
    risk = risk_of_loss(placement, health, leaving, up)
    if risk == NOT_SWEPT:  # waiting is enough, so the refusal does not suggest giving up data
        raise CommandRefused("DeleteConflict", risk)
    for harm in _harm_of(risk):
        advice = "Bring the devices back online, or use --lost to give up their data"
        raise CommandRefused("DeleteConflict", f"{harm.explanation} would become {harm.kind}. {advice}")


def harm_of_loss(
    placement: Placement, health: Health, leaving: Sequence[Device], up: Set[int] | None = None
) -> list[Harm]:
    """The `risk_of_loss` as a preview. Devices know only chunks, so the number of objects is unknown."""
    return _harm_of(risk_of_loss(placement, health, leaving, up))


def _harm_of(risk: str) -> list[Harm]:
    return [Harm(UNREADABLE, f"objects that depend on these devices ({risk})", 0, complete=False)] if risk else []


def risk_of_loss(placement: Placement, health: Health, leaving: Sequence[Device], up: Set[int] | None = None) -> str:
    """Why giving up these devices may lose data; "" if the others are known to have enough fragments.

    `up`: the numbers of the working devices, if the caller has newer information than the heartbeats.
    """
    numbers = {device.number for device in leaving if not is_given_up(device)}
    if not numbers:
        return ""
    reports = [one.report for one in health.values() if one.up and one.report and one.node_id in placement.nodes]
    if missing := sum(counts.lost + counts.unreadable for report in reports for counts in report.ledger.values()):
        return (
            f"{missing} chunks cannot be read and may exist only on devices that are down; "
            "`zapfs fsck` shows whether any object needs them, but does not check metadata-only backups"
        )
    if up is None:
        up = {device.number for report in reports for device in report.devices if device.status == DEVICE_UP}
    absent = numbers | {n for n, device in placement.devices.items() if n not in up or is_given_up(device)}
    missed = _absent_by_profile(placement, numbers, absent)
    for profile, count in missed.items():
        if profile.width - count < profile.needed:
            return (
                f"objects of {profile.storage_class} (profile {profile.number}) may be lost, because the remaining "
                f"working devices {'may' if placement.previous else 'do'} not have enough copies or fragments of them"
            )
    remaining = placement.devices.keys() - absent
    records = [each for one in health.values() for each in one.degraded_writes]
    if any(_depends_on_absent(placement, each, remaining) for each in records if each):
        return "objects that were written while other disks were down may be lost, because they may not be repaired yet"
    # Without a record, sweeps count such chunks, unless all their fragments can be on absent devices.
    unrecorded = [] if all(records) else [one for one in missed if one.needed < one.quorum]
    if any(len(absent) >= one.needed for one in unrecorded):
        return (
            "objects may be lost, because it is unknown whether any were written while other disks were down, and "
            "redundancy has not been full since"
        )
    for profile in missed:
        smallest, _ = _before_marking_out(placement, profile, numbers, absent)
        missed[profile] = profile.width if profile in unrecorded else max(missed[profile], smallest)
    if any(count and _needs_sweep(placement, reports, profile, count) for profile, count in missed.items()):
        return NOT_SWEPT
    return ""


def working_devices(health: Health) -> set[int]:
    """The numbers of the devices that are reported to respond. Those that are failing can still be read."""
    reports = (node.report for node in health.values() if node.up and node.report)
    return {device.number for report in reports for device in report.devices if device.status != DEVICE_DOWN}


def may_hold_quorum(placement: Placement, health: Health, leaving: Sequence[Device]) -> bool:
    """Whether a write may have been acknowledged with too few fragments on the remaining devices. If they have none,
    no sweep can find it."""
    numbers = {device.number for device in leaving}
    given_up = {number for number, device in placement.devices.items() if is_given_up(device)}
    absent = numbers | given_up | (placement.devices.keys() - working_devices(health))
    missed = _absent_by_profile(placement, numbers, absent)
    return any(profile.quorum - count < profile.needed for profile, count in missed.items())


def classes_on_devices(placement: Placement, numbers: Set[int]) -> list[str]:
    """The storage classes whose objects may be unreadable without these devices."""
    missed = _absent_by_profile(placement, numbers, numbers) if numbers else {}
    return sorted({one.storage_class for one, count in missed.items() if one.width - count < one.needed})


def _absent_by_profile(placement: Placement, leaving: Set[int], absent: Set[int]) -> dict[Profile, int]:
    found = {}
    for profile in placement.profiles_in_use():
        smallest, largest = _before_marking_out(placement, profile, leaving, absent)
        earlier = smallest if smallest == profile.width else largest  # sweeps count a chunk that has a fragment left
        found[profile] = max(earlier, _most_fragments_absent(placement, profile, leaving, absent))
    return found


def is_given_up(device: Device) -> bool:
    """Whether an operator has declared that the device will not return."""
    return device.state == OUT and not device.silent


def _before_marking_out(placement: Placement, profile: Profile, leaving: Set[int], absent: Set[int]) -> tuple[int, int]:
    """Bound the fragments of one chunk that absent devices held before leaving ones were marked out automatically.

    That transition completes even if some chunks exist only on them, and the earlier layout is not stored. Hosts may
    have been added since. So there are two bounds: for a layout with one other host, and for one with all of them.
    """
    if not any(placement.devices[number].silent for number in leaving):
        return 0, 0
    used = [one for one in placement.devices.values() if one.state != WAITING]
    others = {one.node_id for one in used if one.number not in absent}
    smallest = ([one for one in used if one.number in absent or one.node_id == node_id] for node_id in others)
    return (
        max((_worst_case(placement, each, profile.width, absent) for each in smallest), default=profile.width),
        _worst_case(placement, used, profile.width, absent),
    )


def _worst_case(placement: Placement, devices: Sequence[Device], width: int, absent: Set[int]) -> int:
    """The most fragments of one chunk that any layout of these devices puts on absent ones."""
    bounds = spread_bounds(devices, placement.nodes, width, most_fragments_per_node(placement, devices, width))
    by_node = Counter(one.node_id for one in devices if one.number in absent)
    homes = min(bounds.width, sum(min(count, bounds.of_node) for count in by_node.values()))
    each, rest = divmod(width, bounds.width)  # with too few devices, some hold several fragments
    return homes * each + min(homes, rest)


def _most_fragments_absent(placement: Placement, profile: Profile, leaving: Set[int], absent: Set[int]) -> int:
    """The most fragments of one chunk that belong on absent devices, among the groups that use a leaving device."""
    groups = (placement.holders(profile.width, group) for group in range(placement.groups))
    affected = (holders for holders in groups if not all(map(leaving.isdisjoint, holders)))
    return max((sum(not absent.isdisjoint(each) for each in holders) for holders in affected), default=0)


def _depends_on_absent(placement: Placement, holders: Set[int], remaining: Set[int]) -> bool:
    """Whether chunks that were written only to `holders` would be unreadable."""
    written = (one for one in placement.profiles_in_use() if one.needed <= len(holders) < one.quorum)
    return any(len(holders & remaining) < one.needed for one in written)


def _needs_sweep(placement: Placement, reports: Sequence[NodeReport], profile: Profile, absent: int) -> bool:
    """Whether incomplete chunks may be unreadable and are not counted yet. A write guarantees only its quorum."""
    ledgers = [report.ledger.get(str(profile.number)) for report in reports]
    if profile.quorum - absent >= profile.needed and not any(counts and counts.critical for counts in ledgers):
        return False
    is_current = bool(reports) and all(report.epoch == placement.current.epoch for report in reports)
    return not is_current or any(counts is None or counts.unswept for counts in ledgers)
