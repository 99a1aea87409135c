"""Warns of new devices that reduce the usable space, or add none. Manual: docs/reference/cluster.md.

The layouts are compared as if all devices worked, so that a failed disk does not hide that its successor is smaller.
"""

from collections import Counter
from collections.abc import Collection, Sequence
from dataclasses import replace
from typing import Final, NamedTuple

from app.core.cluster import ClusterState, Command, apply
from app.core.cluster.commands import RegisterNode, ReplaceDevices
from app.core.errors import CommandRefused
from app.core.placement.capacity import ROUNDING, Capacity
from app.core.placement.cluster_map import IN, STANDARD, WAITING, Node, Placement
from app.core.sizes import rounded_size
from app.services.cluster.last_copies import Health
from app.services.cluster.moves import DiskPaths, device_name, settled

_GAIN_MIN: Final = 0.1  # of what the added bytes could hold; less counts as none
_NAMES_MAX: Final = 3


class SpaceWarning(NamedTuple):
    """The text is "" if the change adds usable space, or does not try to."""

    text: str = ""
    is_reduction: bool = False


def space_warning(before: Placement, after: Placement, health: Health, paths: DiskPaths) -> SpaceWarning:
    """For the change from `before` to the settled placement `after`."""
    had, has = ({n: one for n, one in each.devices.items() if one.state == IN} for each in (before, after))
    added = sum(has[number].capacity_bytes for number in has.keys() - had.keys())
    former, profile = before.profile_for(STANDARD), after.profile_for(STANDARD)
    if not (added and had and former and profile):
        return SpaceWarning()
    capacity = Capacity(before, health)
    now, then = capacity.bound(settled(before)), capacity.bound(after)
    growth = added - sum(had[number].capacity_bytes for number in had.keys() - has.keys())
    is_reduction = then.usable_bytes * ROUNDING < now.usable_bytes
    is_useless = then.usable_bytes - now.usable_bytes < _GAIN_MIN * growth * profile.needed / profile.width
    if not (is_reduction or (is_useless and growth > _GAIN_MIN * added)):
        return SpaceWarning()
    little = "almost " * (then.usable_bytes > now.usable_bytes)
    effect = "reduces the usable space" if is_reduction else f"adds {little}no usable space"
    figures = f"{rounded_size(now.usable_bytes)} now, {rounded_size(then.usable_bytes)} afterwards"
    stored = f", with {profile.text} instead of {former.text}" if profile.text != former.text else ""
    limit = f"The limit is the size of {_names(after, then.devices, paths)}"
    return SpaceWarning(f"this change {effect}: {figures}{stored}. {limit}", is_reduction)


def warning_for_disks(
    state: ClusterState, health: Health, node: Node, sizes: Sequence[int], replaced: Collection[int] = ()
) -> SpaceWarning:
    """For disks of these sizes that `node` has not registered yet. `replaced`: the devices whose places they take.
    Raises CommandRefused as the change would."""
    disks = {f"{index:f>32x}": size for index, size in enumerate(sizes, 1 << 16)}  # IDs that no real disk has
    registered = _applied(state, RegisterNode("", node.node_id, node.address, node.zone, disks, 0))
    joining = {one.file_host for one in state.roster.machines if one.is_new and not one.is_leaving}
    devices = registered.placement.devices
    waiting = (one for one in devices.values() if one.state == WAITING and one.number not in replaced)
    added = tuple(one.number for one in waiting if one.device_id in disks or one.node_id in joining)
    out = tuple(number for number in replaced if devices[number].state == IN)
    changed = _applied(registered, ReplaceDevices("", added, (), out))
    return space_warning(state.placement, settled(changed.placement), health, {})


def _applied(state: ClusterState, command: Command) -> ClusterState:
    changed, outcome = apply(replace(state, outcomes={}), command)
    if outcome.error:
        raise CommandRefused(outcome.error, outcome.message)
    return changed


def _names(placement: Placement, numbers: Sequence[int], paths: DiskPaths) -> str:
    """A host stands for its devices if all of them are meant."""
    devices = [placement.devices[number] for number in numbers]
    others = Counter(one.node_id for one in placement.devices.values() if one.state == IN)
    others.subtract(one.node_id for one in devices)
    named = (device_name(one, paths) if paths or others[one.node_id] else f"host {one.node_id}" for one in devices)
    names = list(dict.fromkeys(named))
    rest = f" and {len(names) - _NAMES_MAX} more" if len(names) > _NAMES_MAX else ""
    return ", ".join(names[:_NAMES_MAX]) + rest
