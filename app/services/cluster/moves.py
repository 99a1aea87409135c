"""Whether the data of a layout change fits, and what keeps a move or a conversion from finishing."""

from collections.abc import Iterator, Mapping
from dataclasses import replace
from typing import NamedTuple

from app.core.cluster import ClusterState, Command, apply
from app.core.errors import CommandRefused
from app.core.foreign_text import inert
from app.core.health import codes
from app.core.health.conditions import Condition
from app.core.limits import CHUNK_BYTES_MAX
from app.core.placement.capacity import Capacity, Fill
from app.core.placement.cluster_map import DRAINING, IN, Device, DeviceReport, Placement, Profile
from app.core.placement.group_assignment import next_epoch, with_default_profile, with_missing_maps
from app.ports.storage import DEVICE_DOWN
from app.services.cluster.last_copies import Health

DiskPaths = Mapping[str, str]
"""The device ids of a server's disks by path; empty in a cluster."""


def device_name(device: Device, paths: DiskPaths) -> str:
    """A device in messages."""
    path = _path_of(device, paths)
    return f"disk {path}" if path else f"device {device.number} of {device.node_id}"


def subject_of(device: Device, paths: DiskPaths) -> str:
    """A device as the subject of a condition."""
    return _path_of(device, paths) or f"{device.node_id}/device-{device.number}"


def _path_of(device: Device, paths: DiskPaths) -> str:
    return next((path for path, device_id in paths.items() if device_id == device.device_id), "")


def settled(placement: Placement) -> Placement:
    """The placement that a change leads to: a staged epoch has begun, and has the default profile's map."""
    if placement.staged:
        placement = next_epoch(replace(placement, previous=None, pending={}))
    return with_missing_maps(with_default_profile(placement))


def overflow_text(placement: Placement, fill: Fill, paths: DiskPaths) -> str:
    """Describe the result of Capacity.overflow."""
    return f"the data does not fit: {device_name(placement.devices[fill.number], paths)} would be {fill.percent} % full"


def require_space(state: ClusterState, health: Health, change: Command, paths: DiskPaths, converted: str = "") -> None:
    """Raise CommandRefused if `change` would fill a device, or leave too few to store new objects.

    `converted`: see Capacity.projected."""
    changed, outcome = apply(replace(state, outcomes={}), change)
    if outcome.error:
        raise CommandRefused(outcome.error, outcome.message)
    target = settled(changed.placement)
    before, after = (sum(one.state == IN for one in each.devices.values()) for each in (state.placement, target))
    for name, number in target.classes.items() if not paths else ():  # a server lowers its quorum instead
        if after < target.profiles[number].quorum <= before:
            text = f"uploads of {name} need {target.profiles[number].quorum} devices, and {after} would remain"
            raise CommandRefused("InvalidInput", f"{text}. Add devices or change the profile first, or use --force")
    if fill := Capacity(state.placement, health).overflow(target, converted):
        advice = "Add devices or delete objects first, or use --force to start anyway"
        raise CommandRefused("InvalidInput", f"{overflow_text(target, fill, paths)}. {advice}")


class BlockingDevices(NamedTuple):
    """The devices that keep a transition from finishing. `can_cancel`: cancelling it would relieve a full one."""

    unreachable: list[int]
    full: list[int]
    can_cancel: bool


def blocking_devices(placement: Placement, health: Health, reports: Mapping[int, DeviceReport]) -> BlockingDevices:
    """No group is complete until every device in service has been asked for its fragments."""
    unreachable, without_space = [], []
    for number, device in sorted(placement.devices.items()) if placement.pending else ():
        node, report = health.get(device.node_id), reports.get(number)
        if device.state not in (IN, DRAINING) or node is None:
            continue
        if not node.up or (report and report.status == DEVICE_DOWN):
            unreachable.append(number)
        elif report and report.bytes_free < CHUNK_BYTES_MAX:
            without_space.append(number)
    needed, receiving = _need_of_space(placement, health) if without_space else (set(), set())
    full = [number for number in without_space if number in needed]
    # Cancelling an addition would take capacity away.
    only_drains = {one.state for one in placement.devices.values() if one.undo} == {DRAINING}
    return BlockingDevices(unreachable, full, only_drains and not receiving.isdisjoint(full))


def blocked_moves(
    placement: Placement, health: Health, reports: Mapping[int, DeviceReport], paths: DiskPaths
) -> Iterator[Condition]:
    """A condition for each of the `blocking_devices`."""
    blocking = blocking_devices(placement, health, reports)
    for number in sorted([*blocking.unreachable, *blocking.full]):
        device, problem = placement.devices[number], "full" if number in blocking.full else "unreachable"
        message = f"the move of data cannot finish, because {device_name(device, paths)} is {problem}"
        yield codes.MOVE_BLOCKED(message, subject=subject_of(device, paths))


def unreachable_text(
    placement: Placement, health: Health, reports: Mapping[int, DeviceReport], paths: DiskPaths
) -> str:
    """For a change that has not been made yet; "" if no device that is down would hold up its move."""
    down = blocking_devices(placement, health, reports).unreachable
    if not down:
        return ""
    names = device_name(placement.devices[down[0]], paths) + f" and {len(down) - 1} more" * (len(down) > 1)
    return f"the move of data cannot finish without {names}, which must first return, or be replaced or removed"


def _need_of_space(placement: Placement, health: Health) -> tuple[set[int], set[int]]:
    """The devices on which the move needs space and cannot free enough itself, and those that receive data."""
    capacity = Capacity(placement, health)
    with_space = {n for n, one in capacity.measured(IN).items() if one.size - one.used >= CHUNK_BYTES_MAX}
    involved: set[int] = set()
    receiving: set[int] = set()
    giving: set[int] = set()
    for width, groups in placement.pending.items():
        for group in groups:
            homes = placement.current.homes(width, group)
            involved.update(homes)
            moving = [(index, each) for index, each in enumerate(placement.holders(width, group)) if len(each) > 1]
            for number in {number for _, each in moving for number in each}:
                targets = {homes[index % len(homes)] for index, each in moving if number in each}
                if number in targets:
                    receiving.add(number)
                elif not targets.isdisjoint(with_space):  # an exchange needs space first
                    giving.add(number)
    overfull = {number for number, fill in capacity.projected(placement).items() if fill.ratio >= 1}
    return involved - (giving - overfull), receiving


def conversion_command(profile: Profile) -> str:
    """The command that converts the objects of a storage class to this profile of it."""
    redundancy = f"{profile.data}+{profile.parity}" if profile.erasure else profile.width
    options = f"--compression {profile.compression} --inline {profile.inline_bytes} --convert"
    return f"zapfs admin cluster profile {profile.storage_class} {redundancy} {options}"


def conversion_conditions(placement: Placement) -> Iterator[Condition]:
    """Report the conversions that have left objects behind, or that cannot continue."""
    for one in placement.conversions:
        profile = placement.profiles[placement.classes[one.storage_class]]
        if one.failed and one.finished:
            yield codes.CONVERSION_INCOMPLETE(
                f"{one.failed} objects of {one.storage_class} were not converted: {inert(one.problem)}",
                subject=one.storage_class,
                remedy="restore or delete the objects that `zapfs fsck` lists, then run "
                f"`{conversion_command(profile)}`",
            )
        elif one.problem and not one.finished:
            message = f"the conversion of {one.storage_class} has a problem: {inert(one.problem)}"
            yield codes.CONVERSION_INCOMPLETE(message, subject=one.storage_class)
