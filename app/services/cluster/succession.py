"""Replaces the devices that a file host no longer has with its new ones: the setting `replace_devices`.

An empty volume does not prove that the previous one is lost, because its disk may only be unmounted. A device is
therefore given up only if every acknowledged write is known to be readable without it. See docs/internals/cluster.md.
"""

from collections.abc import Callable, Set
from functools import partial
from typing import NamedTuple

from app.core.cluster import ClusterState, Command
from app.core.cluster.commands import RemoveDevices, ReplaceDevices, SetDeviceState
from app.core.cluster.state import LAYOUT_CHANGES
from app.core.placement.cluster_map import IN, OUT, WAITING, Device, Placement
from app.services.cluster.census_exchange import without_settled_losses
from app.services.cluster.last_copies import Health, is_given_up, may_hold_quorum, risk_of_loss, working_devices


class SuccessionStep(NamedTuple):
    description: str  # for the log
    command: Callable[[str], Command]  # takes the command's ID


def succession_steps(state: ClusterState, health: Health, node_id: str, present: Set[str]) -> list[SuccessionStep]:
    """The commands that are due, in order. `present`: the IDs of all devices that the host is configured with."""
    placement = state.placement
    own = [device for device in placement.devices.values() if device.node_id == node_id]
    absent = [device for device in own if device.device_id not in present]
    if not absent or not state.all_nodes_read(LAYOUT_CHANGES):
        return []
    health = without_settled_losses(state, health)
    working = working_devices(health)
    if len(present) != sum(device.device_id in present and device.number in working for device in own):
        return []
    new = [device for device in own if device.device_id in present and device.state == WAITING]
    return _replacement(placement, health, absent, new) if new else _removal(placement, health, absent)


def _replacement(placement: Placement, health: Health, absent: list[Device], new: list[Device]) -> list[SuccessionStep]:
    """Devices that an operator is draining or has given up get no successor."""
    inside = [device for device in absent if device.state == IN]
    silent = [device for device in absent if device.silent]
    if not (inside or silent) or len(inside) > len(new) or risk_of_loss(placement, health, inside + silent):
        return []
    replacement = partial(ReplaceDevices, added=_numbers(new), draining=(), out=_numbers(inside))
    steps = [SuccessionStep(f"replacing {_names(inside + silent)} with {_names(new)}", replacement)]
    if inside and may_hold_quorum(placement, health, inside):
        # As for an unreachable host: the data is rebuilt, and the devices are used again if they return.
        keeping = partial(SetDeviceState, numbers=_numbers(inside), state=OUT, silent=True)
        steps.append(
            SuccessionStep(f"not giving up {_names(inside)}, which may have the only copies of recent writes", keeping)
        )
    return steps


def _removal(placement: Placement, health: Health, absent: list[Device]) -> list[SuccessionStep]:
    """A device that may return is removed only if no other is absent: together, they could hold the only copies."""
    if placement.previous is not None:
        return []
    if any(device.silent for device in placement.devices.values()):
        is_alone = len(placement.devices.keys() - working_devices(health)) == 1
        removable = absent if is_alone and absent[0].silent and not risk_of_loss(placement, health, absent) else []
    else:
        removable = [device for device in absent if is_given_up(device)]
    removal = partial(RemoveDevices, numbers=_numbers(removable))
    return [SuccessionStep(f"removing {_names(removable)}, whose data has been rebuilt", removal)] if removable else []


def _names(devices: list[Device]) -> str:
    return ", ".join(f"device {device.number}" for device in devices)


def _numbers(devices: list[Device]) -> tuple[int, ...]:
    return tuple(device.number for device in devices)
