"""Applies the commands on nodes, devices, storage classes and placement groups.

A change of devices supersedes the transition in progress. Below the format level LAYOUT_CHANGES it is staged until that
transition ends, because managers of earlier releases must compute the same state from the same log.
"""

import re
from collections.abc import Callable, Iterable, Mapping
from dataclasses import replace
from itertools import zip_longest
from typing import Any, Final

from app.core.cluster.commands import (
    BindDatabase,
    FoundCluster,
    GroupsMoved,
    MoveDevices,
    PutConversion,
    PutHealSettings,
    PutProfile,
    RecordDatabase,
    RecordPartitions,
    RegisterNode,
    RemoveDevices,
    ReplaceDevices,
    RetireProfiles,
    SetDeviceState,
    SpreadOverZones,
)
from app.core.cluster.state import (
    LAYOUT_CHANGES,
    ZONES,
    ClusterState,
    Refused,
    check_limit,
    with_entry,
    without_entries,
)
from app.core.limits import (
    CAPACITY_CHANGE_PERCENT,
    DEVICES_MAX,
    DEVICES_OF_NODE_MAX,
    INLINE_BYTES_MAX,
    NODE_NAME_CHARS_MAX,
    NODES_MAX,
    PARITY_MAX,
    PLACEMENT_GROUPS_MAX,
    PROFILES_MAX,
)
from app.core.placement.cluster_map import (
    DRAINING,
    FRAGMENTS_MAX,
    IN,
    NO_COMPRESSION,
    OUT,
    REBALANCE,
    REPAIR,
    SCRUB,
    STANDARD,
    WAITING,
    ZONES_FIRST,
    ZONES_KEPT,
    ZSTD,
    Device,
    Node,
    Placement,
    Profile,
)
from app.core.placement.group_assignment import (
    interim_maps,
    next_epoch,
    number_for_profile,
    whole_maps,
    with_missing_maps,
    with_profile,
)
from app.core.placement.zones import weak_profiles

_ID: Final = re.compile(r"[0-9a-f]{32}")
_NAME: Final = re.compile(rf"[!-~]{{1,{NODE_NAME_CHARS_MAX}}}")
_CLASS: Final = re.compile(r"[A-Z][A-Z0-9_-]{0,63}")
_ALLOWED: Final[Mapping[str, tuple[str, ...]]] = {
    IN: (WAITING, DRAINING, OUT),
    DRAINING: (IN,),
    OUT: (WAITING, IN, DRAINING),
}
"""State -> the states from which a device can change to it."""


def _bind_database(state: ClusterState, command: BindDatabase) -> ClusterState:
    if not _ID.fullmatch(command.database_id):
        raise _invalid("a database id must have 32 hex digits")
    if state.database_id not in ("", command.database_id):
        raise _invalid(f"the metadata of this cluster is in database {state.database_id}")
    return replace(state, database_id=command.database_id)


def _record_database(state: ClusterState, command: RecordDatabase) -> ClusterState:
    if command.replace and command.database_id != state.database_id:
        state = replace(state, database_id="", database_position=0, partition_positions=())
    bound = _bind_database(state, BindDatabase(command.command_id, command.database_id))
    return replace(bound, database_position=max(bound.database_position, command.position))


def _record_partitions(state: ClusterState, command: RecordPartitions) -> ClusterState:
    bound = _bind_database(state, BindDatabase(command.command_id, command.database_id))
    positions = tuple(map(max, zip_longest(bound.partition_positions, command.positions, fillvalue=0)))
    return replace(bound, partition_positions=positions)


def _found_cluster(state: ClusterState, command: FoundCluster) -> ClusterState:
    if state.cluster_id not in ("", command.cluster_id):
        raise _invalid(f"the cluster is already bootstrapped as {state.cluster_id}")
    groups = command.groups
    if not _ID.fullmatch(command.cluster_id):
        raise _invalid("a cluster id must have 32 hex digits")
    if groups < 1 or groups > PLACEMENT_GROUPS_MAX or groups & (groups - 1):
        raise _invalid(f"groups must be a power of two up to {PLACEMENT_GROUPS_MAX}")
    if state.cluster_id:
        return state
    return replace(state, cluster_id=command.cluster_id, placement=replace(state.placement, groups=groups))


# --- nodes and devices


def _register_node(state: ClusterState, command: RegisterNode) -> ClusterState:
    placement = state.placement
    _check_node(state, command)
    known = placement.nodes.get(command.node_id)
    since = command.now_ms if known is None else known.registered_ms
    node = Node(command.node_id, command.address, command.zone, since)
    devices, last_number, weight_changed = _devices_after_registration(placement, command)
    zone_changed = (
        known is not None
        and known.zone != node.zone
        and any(device.state == IN for device in devices.values() if device.node_id == node.node_id)
    )
    nodes = with_entry(placement.nodes, node.node_id, node)
    changed = replace(placement, nodes=nodes, devices=devices, numbered=last_number)
    return _with_placement(state, _begin_epoch(state, changed) if zone_changed or weight_changed else changed)


def _check_node(state: ClusterState, command: RegisterNode) -> None:
    if not state.cluster_id:
        raise _invalid("the cluster is not bootstrapped yet")
    if command.node_id in state.roster.former_nodes:
        raise _invalid(f"the machine of {command.node_id} was removed from the cluster")
    for what, value in (("node id", command.node_id), ("address", command.address), ("zone", command.zone)):
        if not _NAME.fullmatch(value):
            raise _invalid(f"the {what} must be 1..{NODE_NAME_CHARS_MAX} printable characters without spaces")
    owners = {device.device_id: device for device in state.placement.devices.values()}
    for device_id, capacity in command.devices.items():
        if not _ID.fullmatch(device_id) or capacity < 0:
            raise _invalid(
                f"device {device_id[:40]!r}: the id must have 32 hex digits and the capacity must not be negative"
            )
        owner = owners.get(device_id)
        if owner is not None and owner.node_id != command.node_id:
            raise _invalid(f"device {device_id} (number {owner.number}) belongs to node {owner.node_id}")
    fresh = len(command.devices.keys() - owners.keys())
    of_node = sum(device.node_id == command.node_id for device in owners.values())
    check_limit(len({*state.placement.nodes, command.node_id}), NODES_MAX, "Nodes")
    check_limit(len(owners) + fresh, DEVICES_MAX, "Devices")
    check_limit(of_node + fresh, DEVICES_OF_NODE_MAX, "DevicesPerNode")


def _devices_after_registration(placement: Placement, command: RegisterNode) -> tuple[dict[int, Device], int, bool]:
    """The devices after a node's registration, the highest number, and whether a weight in the layout changed."""
    devices, last_number, weight_changed = dict(placement.devices), placement.numbered, False
    numbers = {device.device_id: number for number, device in devices.items()}
    for device_id, capacity in sorted(command.devices.items()):
        if device_id not in numbers:
            last_number += 1
            devices[last_number] = Device(last_number, device_id, command.node_id, capacity)
            continue
        known = devices[numbers[device_id]]
        if abs(capacity - known.capacity_bytes) * 100 > known.capacity_bytes * CAPACITY_CHANGE_PERCENT:
            devices[known.number] = replace(known, capacity_bytes=capacity)
            weight_changed |= known.state == IN
    return devices, last_number, weight_changed


def _set_device_state(state: ClusterState, command: SetDeviceState) -> ClusterState:
    if command.state not in _ALLOWED:
        raise _invalid(f"unknown device state {command.state[:40]!r}: use {', '.join(_ALLOWED)}")
    wanted = dict.fromkeys(command.numbers, command.state)
    return _with_placement(state, _with_device_states(state, wanted, silent=command.silent))


def _replace_devices(state: ClusterState, command: ReplaceDevices) -> ClusterState:
    groups = {IN: set(command.added), DRAINING: set(command.draining), OUT: set(command.out)}
    wanted = {number: new_state for new_state, numbers in groups.items() for number in sorted(numbers)}
    if len(wanted) < sum(map(len, groups.values())):
        raise _invalid("a device cannot replace itself")
    return _with_placement(state, _with_device_states(state, wanted, silent=False))


def _with_device_states(state: ClusterState, wanted: Mapping[int, str], *, silent: bool) -> Placement:
    """Change the states of devices. `wanted`: the new state by device number. At most one epoch begins."""
    placement = state.placement
    named = _devices(placement, wanted)
    changing = [device for device in named if device.state != wanted[device.number]]
    for device in changing:
        if device.state not in _ALLOWED[wanted[device.number]]:
            raise _invalid(f"device {device.number} is {device.state} and cannot become {wanted[device.number]}")
    devices = dict(placement.devices)
    for device in named:
        new_state = wanted[device.number]
        undo = _undo_of(device, wanted) if state.formats >= LAYOUT_CHANGES else ""
        devices[device.number] = replace(device, state=new_state, silent=silent and new_state == OUT, undo=undo)
    leaves_layout = any(device.state == IN for device in changing)
    if leaves_layout and not any(device.state == IN for device in devices.values()):
        raise _invalid("at least one device must remain in service")
    changed = replace(placement, devices=devices)
    going_out = {device.number for device in changing if wanted[device.number] == OUT}
    urgent = any(not going_out.isdisjoint(homes) for groups in placement.current.maps.values() for homes in groups)
    if not (urgent or leaves_layout or any(wanted[device.number] == IN for device in changing)):
        return changed
    reverts = all(device.undo == wanted[device.number] for device in changing)
    return _begin_epoch(state, changed, urgent=urgent, reverts=reverts)


def _undo_of(device: Device, wanted: Mapping[int, str]) -> str:
    """Device.undo after a change. A cancellation, a loss, its replacement and a return cannot be cancelled."""
    new_state = wanted[device.number]
    if new_state == device.state:
        return device.undo
    if device.undo or device.state == OUT or OUT in wanted.values():
        return ""
    return DRAINING if new_state == IN else IN


def _remove(state: ClusterState, command: RemoveDevices) -> ClusterState:
    placement = state.placement
    leaving = _devices(placement, command.numbers)
    used = placement.mapped_devices()
    for device in leaving:
        if device.state == IN:
            raise _invalid(f"device {device.number} is in service: drain it first")
        if device.number in used:
            raise _invalid(f"device {device.number} is still part of the layout: wait for the end of the transition")
    numbers = {device.number for device in leaving}
    if placement.whole:  # the maps must not name a device that no longer exists
        given_up = {device.number: replace(device, silent=False) for device in leaving}
        placement = replace(placement, devices={**placement.devices, **given_up})
        placement = replace(placement, whole=whole_maps(placement, placement.current.maps))
    devices = {number: device for number, device in placement.devices.items() if number not in numbers}
    staying = {device.node_id for device in devices.values()}
    emptied = {device.node_id for device in leaving} - staying
    return _with_placement(state, replace(placement, devices=devices, nodes=without_entries(placement.nodes, *emptied)))


def _devices(placement: Placement, numbers: Iterable[int]) -> list[Device]:
    found = [placement.devices.get(number) for number in dict.fromkeys(numbers)]
    if not found:
        raise _invalid("specify at least one device")
    for number, device in zip(dict.fromkeys(numbers), found, strict=True):
        if device is None:
            raise Refused("NoSuchEntity", f"There is no device {number}.")
    return [device for device in found if device is not None]


def _move_devices(state: ClusterState, command: MoveDevices) -> ClusterState:
    placement = state.placement
    if command.node_id not in placement.nodes:
        raise Refused("NoSuchEntity", f"There is no node {command.node_id}.")
    moving, devices = _devices(placement, command.numbers), dict(placement.devices)
    for device in moving:
        devices[device.number] = replace(device, node_id=command.node_id, state=IN, silent=False, undo="")
    check_limit(sum(one.node_id == command.node_id for one in devices.values()), DEVICES_OF_NODE_MAX, "DevicesPerNode")
    emptied = {one.node_id for one in moving} - {one.node_id for one in devices.values()}
    changed = replace(placement, devices=devices, nodes=without_entries(placement.nodes, *emptied))
    return _with_placement(state, _begin_epoch(state, changed))


def _spread_over_zones(state: ClusterState, command: SpreadOverZones) -> ClusterState:
    if state.is_single_server:  # it has one zone
        return state
    if state.formats < ZONES:
        raise _invalid(
            "spreading data over zones needs release 0.5.0 on all nodes: finish the upgrade first, and wait a minute "
            "for the format upgrade"
        )
    if not weak_profiles(state.placement):
        return state
    state = _with_placement(state, replace(state.placement, zoning=ZONES_FIRST))
    return _with_placement(state, _begin_epoch(state, state.placement))


def _zoning_of(state: ClusterState) -> str:
    """Placement.zoning for the next maps. A weak layout of an earlier release is corrected only on request, because
    that can move much of the data, and the smaller zones may lack the space."""
    if state.layout_formats < ZONES or state.placement.zoning == ZONES_FIRST:
        return state.placement.zoning
    return ZONES_KEPT if weak_profiles(state.placement) else ZONES_FIRST


# --- profiles


def _put_profile(state: ClusterState, command: PutProfile) -> ClusterState:
    placement, profile = state.placement, command.profile
    _check_profile(profile)
    if number_for_profile(placement, profile) is None:
        check_limit(PROFILES_MAX + 1, PROFILES_MAX, "Profiles")
    automatic = placement.automatic and profile.storage_class != STANDARD
    changed = with_profile(replace(placement, zoning=_zoning_of(state)), profile)
    conversions = tuple(
        one
        if one.finished or changed.classes[one.storage_class] == placement.classes[one.storage_class]
        else replace(one, finished=True, failed=0, problem="the profile was changed again")
        for one in placement.conversions
    )
    return _with_placement(state, with_missing_maps(replace(changed, automatic=automatic, conversions=conversions)))


def _check_profile(profile: Profile) -> None:
    if not _CLASS.fullmatch(profile.storage_class):
        raise _invalid("a storage class must have up to 64 capital letters, digits, _ and -, and begin with a letter")
    if profile.data < 1 or profile.parity < 0 or profile.width > FRAGMENTS_MAX:
        raise _invalid(f"a chunk must have 1..{FRAGMENTS_MAX} fragments or copies")
    if profile.erasure and (profile.data < 2 or not 1 <= profile.parity <= PARITY_MAX):
        raise _invalid(f"erasure coding needs 2 or more data fragments and 1..{PARITY_MAX} parity fragments")
    if not profile.erasure and profile.data != 1:
        raise _invalid("data must be 1 for copies")
    if profile.compression not in (NO_COMPRESSION, ZSTD):
        raise _invalid(f"compression must be {NO_COMPRESSION} or {ZSTD}")
    if not 0 <= profile.inline_bytes <= INLINE_BYTES_MAX:
        raise _invalid(f"inline_bytes must be 0..{INLINE_BYTES_MAX}")


def _put_conversion(state: ClusterState, command: PutConversion) -> ClusterState:
    placement, new = state.placement, command.conversion
    if new.storage_class not in placement.classes:
        raise Refused("NoSuchEntity", f"The storage class {new.storage_class[:64]} has no profile.")
    by_class = {one.storage_class: one for one in placement.conversions}
    old = by_class.get(new.storage_class)
    if old is not None and (old.number > new.number or (old.number == new.number and old.finished)):
        return state
    by_class[new.storage_class] = new
    return _with_placement(state, replace(placement, conversions=tuple(by_class[name] for name in sorted(by_class))))


def _retire_profiles(state: ClusterState, command: RetireProfiles) -> ClusterState:
    placement = state.placement
    named = (placement.profiles.keys() & command.numbers) - set(placement.classes.values())
    retired = set(placement.retired) | named if command.retired else set(placement.retired) - named
    return _with_placement(state, replace(placement, retired=tuple(sorted(retired))))


# --- transitions


def _groups_moved(state: ClusterState, command: GroupsMoved) -> ClusterState:
    placement = state.placement
    if command.epoch != placement.current.epoch or command.width not in placement.pending:
        return state
    pending = dict(placement.pending)
    pending[command.width] = pending[command.width].difference(command.groups)
    if not pending[command.width]:
        del pending[command.width]
    if pending:
        return _with_placement(state, replace(placement, pending=pending))
    ended = _without_transition(placement)
    return _with_placement(state, next_epoch(ended) if ended.staged else ended)


def _begin_epoch(state: ClusterState, changed: Placement, *, urgent: bool = False, reverts: bool = False) -> Placement:
    """Begin the next epoch after a change of devices. `urgent`: it is never staged. `reverts`: see next_epoch."""
    if state.formats < LAYOUT_CHANGES:
        return next_epoch(changed) if urgent or changed.previous is None else replace(changed, staged=True)
    changed = replace(changed, zoning=_zoning_of(state))
    begun = next_epoch(changed, reverts=reverts, keeps_places=state.is_finalized)
    begun = replace(begun, interim=interim_maps(changed))
    return begun if begun.pending else _without_transition(begun)


def _without_transition(placement: Placement) -> Placement:
    devices = {number: replace(device, undo="") for number, device in placement.devices.items()}
    return replace(placement, devices=devices, pending={}, previous=None, interim={})


def with_upgraded_layout(state: ClusterState) -> ClusterState:
    """Adopt the rules of a new format level, and begin an epoch that was staged before. No other data moves."""
    state = _with_placement(state, replace(state.placement, zoning=_zoning_of(state)))
    is_due = state.placement.staged and state.formats >= LAYOUT_CHANGES
    return _with_placement(state, _begin_epoch(state, state.placement)) if is_due else state


def _put_heal_settings(state: ClusterState, command: PutHealSettings) -> ClusterState:
    settings = command.settings
    if command.kind not in (REPAIR, REBALANCE, SCRUB):
        raise _invalid(f"unknown kind of healing {command.kind[:40]!r}: use {REPAIR}, {REBALANCE} or {SCRUB}")
    if min(settings.bytes_per_s, settings.days, settings.asked_ms) < 0:
        raise _invalid("rates, days and times must not be negative")
    healing = with_entry(state.placement.healing, command.kind, settings)
    return _with_placement(state, replace(state.placement, healing=healing))


def _with_placement(state: ClusterState, placement: Placement) -> ClusterState:
    return replace(state, placement=placement)


def _invalid(message: str) -> Refused:
    return Refused("InvalidInput", message)


LAYOUT_TRANSITIONS: Final[Mapping[type, Callable[[ClusterState, Any], ClusterState]]] = {
    FoundCluster: _found_cluster,
    BindDatabase: _bind_database,
    RecordDatabase: _record_database,
    RecordPartitions: _record_partitions,
    RegisterNode: _register_node,
    SetDeviceState: _set_device_state,
    ReplaceDevices: _replace_devices,
    RemoveDevices: _remove,
    MoveDevices: _move_devices,
    SpreadOverZones: _spread_over_zones,
    PutProfile: _put_profile,
    PutConversion: _put_conversion,
    RetireProfiles: _retire_profiles,
    GroupsMoved: _groups_moved,
    PutHealSettings: _put_heal_settings,
}
"""Command -> the function that applies it. Raises Refused."""
