"""Operator commands that change devices, storage profiles and healing. See docs/cluster.md."""

from collections.abc import Mapping
from dataclasses import dataclass, replace
from typing import Any

from app.core.cluster.commands import PutHealSettings, PutProfile, RemoveDevices, ReplaceDevices, SetDeviceState
from app.core.cluster.state import DEVICE_REPLACEMENT
from app.core.errors import CommandRefused
from app.core.limits import INLINE_BYTES_MAX, SCRUB_DAYS_MAX, TIB
from app.core.placement.cluster_map import (
    DRAINING,
    IN,
    NO_COMPRESSION,
    OUT,
    WAITING,
    Device,
    HealSettings,
    NodeHealth,
    Placement,
    Profile,
)
from app.core.placement.group_assignment import (
    host_losses_survived,
    with_default_profile,
    with_missing_maps,
)
from app.ports.cluster import HeartbeatClient
from app.services.cluster.admin import n_hosts, redundancy_text, reports_by_device
from app.services.cluster.last_copies import require_other_copies
from app.services.context import CommandSubmitter


@dataclass(frozen=True, slots=True)
class DeviceSelection:
    """Devices chosen by number or node. `waiting`: only those that are waiting, all of them if none is named. `lost`:
    give them up although their node is up, or although they may have the only copy of some data."""

    devices: tuple[int, ...] = ()
    nodes: tuple[str, ...] = ()
    waiting: bool = False
    lost: bool = False


DeviceChanges = dict[str, list[int] | list[str]]
"""The numbers of changed devices by their new state, and `effects`: see change_effects."""


class ClusterChanges:
    """Changes of devices, profiles and healing. They are durable on return, and raise CommandRefused or Unavailable."""

    def __init__(self, commands: CommandSubmitter, heartbeats: HeartbeatClient, *, wide: bool = True) -> None:
        """Set up the changes. `wide` allows a profile with more fragments than devices, because more may be added."""
        self._commands = commands
        self._heartbeats = heartbeats
        self._wide = wide

    def add(self, chosen: DeviceSelection) -> DeviceChanges:
        """Put devices in: from the next epoch on they store their share. Also for devices that are draining or out."""
        before, devices = self._placement(), self._devices(chosen, WAITING, DRAINING, OUT)
        return self._with_effects(before, {"added": self._set_device_state(devices, IN)})

    def drain(self, chosen: DeviceSelection) -> DeviceChanges:
        """Drain devices: the next epoch does not use them, and they serve until it is complete."""
        before, devices = self._placement(), self._devices(chosen, IN)
        return self._with_effects(before, {"draining": self._set_device_state(devices, DRAINING)})

    def remove(self, chosen: DeviceSelection) -> DeviceChanges:
        """Remove devices that are waiting, out, or drained and empty.

        Devices that are in use go out first, when they or their node are down or `lost` is set. That begins a
        transition; repeat the call when it has ended."""
        placement = self._placement()
        devices = self._devices(chosen, WAITING, IN, DRAINING, OUT)
        used = devices_in_maps(placement)
        lost = [d for d in devices if d.state == IN or (d.state == DRAINING and d.number in used)]
        health = self._heartbeats.health()
        for device in lost:
            if not chosen.lost and _may_work(placement, device, health):
                text = (
                    "in service: drain it first" if device.state == IN else f"{device.state}: wait until it is drained"
                )
                text = f"device {device.number} is {text}, or declare it lost"
                raise CommandRefused("DeleteConflict", text)
        still_out = [d for d in devices if d.state == OUT and d.silent]
        if not chosen.lost:
            _check_empty([device for device in devices if device.state == DRAINING and device not in lost], health)
            require_other_copies(placement, health, [*lost, *still_out])
        out = self._set_device_state([*lost, *still_out], OUT) if lost or still_out else []
        used = devices_in_maps(self._placement())
        free = [device.number for device in devices if device.number not in used]
        if free:
            self._commands.submit(lambda command_id: RemoveDevices(command_id, tuple(free)))
        return self._with_effects(placement, {"removed": free, "out": [number for number in out if number not in free]})

    def replace(self, chosen: DeviceSelection, by: tuple[int, ...]) -> DeviceChanges:
        """Put the devices `by` in, and empty the chosen ones in the same transition. Those that are down are given up;
        their data is made again from the others."""
        before, health = self._placement(), self._heartbeats.health()
        leaving = self._devices(chosen, IN)
        coming = self._devices(DeviceSelection(by), WAITING, DRAINING, OUT)
        if {one.number for one in leaving} & set(by):
            raise CommandRefused("InvalidInput", "a device cannot replace itself")
        working = [device for device in leaving if _may_work(before, device, health)]
        broken = [device for device in leaving if device not in working]
        if not chosen.lost:
            require_other_copies(before, health, broken)
        if coming and self._commands.cluster.state().written_formats >= DEVICE_REPLACEMENT:
            added, draining, out = (tuple(one.number for one in each) for each in (coming, working, broken))
            self._commands.submit(lambda command_id: ReplaceDevices(command_id, added, draining, out))
            return self._with_effects(before, {"added": list(added), "draining": list(draining), "out": list(out)})
        numbers = {
            "added": self._set_device_state(coming, IN),
            "draining": self._set_device_state(working, DRAINING),
            "out": self._set_device_state(broken, OUT),
        }
        return self._with_effects(before, numbers)

    def put_profile(self, storage_class: str, options: Mapping[str, Any]) -> None:
        """Define the profile of a storage class for new objects. `options`: `copies`, or `data` and `parity`; optional
        `compression` and `inline_bytes`."""
        erasure = "data" in options or "parity" in options
        if erasure == ("copies" in options):
            raise CommandRefused("InvalidInput", "specify either copies, or data and parity")
        data, parity = (options.get("data", 0), options.get("parity", 0)) if erasure else (1, options["copies"] - 1)
        compression = options.get("compression", NO_COMPRESSION)
        inline_bytes = options.get("inline_bytes", INLINE_BYTES_MAX)
        profile = Profile(0, storage_class, data, parity, erasure, compression, inline_bytes)
        inside = sum(device.state == IN for device in self._placement().devices.values())
        if profile.width > inside and not self._wide:
            text = f"{redundancy_text(profile)} needs {profile.width} disks, and there are {inside}: add disks first"
            raise CommandRefused("InvalidInput", text)
        self._commands.submit(lambda command_id: PutProfile(command_id, profile))

    def heal(self, kind: str, options: Mapping[str, Any]) -> HealSettings:
        """Change the settings of one kind of healing; returns all of them. `options`, all optional: `rate` (bytes a
        second of each host, 0 = as in its settings file), `paused`, `days`, and `now`, which starts a new scrub
        pass."""
        before = self._placement().heal_settings(kind)
        settings = replace(
            before,
            bytes_per_s=options.get("rate", before.bytes_per_s),
            paused=options.get("paused", before.paused),
            days=options.get("days", before.days),
            asked_ms=self._commands.now_ms() if options.get("now") else before.asked_ms,
        )
        if settings.bytes_per_s > TIB or settings.days > SCRUB_DAYS_MAX:
            raise CommandRefused(
                "InvalidInput",
                f"the rate must be at most {TIB} bytes per second, and the scrub period at most {SCRUB_DAYS_MAX} days",
            )
        if settings != before:
            self._commands.submit(lambda command_id: PutHealSettings(command_id, kind, settings))
        return settings

    def _placement(self) -> Placement:
        return self._commands.cluster.state().placement

    def _with_effects(self, before: Placement, numbers: dict[str, list[int]]) -> DeviceChanges:
        return {**numbers, "effects": change_effects(before, self._placement())}

    def _set_device_state(self, devices: list[Device], state: str) -> list[int]:
        numbers = tuple(device.number for device in devices)
        if numbers:
            self._commands.submit(lambda command_id: SetDeviceState(command_id, numbers, state))
        return list(numbers)

    def _devices(self, chosen: DeviceSelection, *states: str) -> list[Device]:
        """The chosen devices: those given by number in any state, those of nodes only in one of `states`. There may be
        none only when those that are waiting were asked for."""
        placement = self._placement()
        unknown = [str(number) for number in chosen.devices if number not in placement.devices]
        unknown += [node_id for node_id in chosen.nodes if node_id not in placement.nodes]
        if unknown:
            raise CommandRefused("NoSuchEntity", f"There is no device or node {unknown[0]}.")
        found = [
            device
            for number, device in sorted(placement.devices.items())
            if number in chosen.devices
            or (device.node_id in chosen.nodes and device.state in states)
            or (chosen.waiting and not chosen.devices and not chosen.nodes)
        ]
        if chosen.waiting:
            return [device for device in found if device.state == WAITING]
        if not found:
            raise CommandRefused("InvalidInput", f"the selection contains no device that is {' or '.join(states)}")
        return found


def _may_work(placement: Placement, device: Device, health: Mapping[str, NodeHealth]) -> bool:
    """False when the device, or its node, is known to be down."""
    node_health = health.get(device.node_id)
    if node_health is None or not node_health.up:
        return False
    report = reports_by_device(placement, health).get(device.number)
    return report is None or report.status != "down"


def _check_empty(drained: list[Device], health: Mapping[str, NodeHealth]) -> None:
    """Raise CommandRefused for a drained device that still has fragments, as far as its node is up and reports them.

    Gateways with the previous epoch may have written to it, and fragments that are damaged or whose home device is full
    cannot be moved: these may be the last ones of their blobs."""
    reports = {each.number: each for one in health.values() if one.up and one.report for each in one.report.devices}
    for device in drained:
        fragments = reports[device.number].fragments if device.number in reports else 0
        if fragments:
            text = f"device {device.number} still has {fragments} fragments: wait until they are moved"
            raise CommandRefused("DeleteConflict", f"{text}, or declare it lost")


def devices_in_maps(placement: Placement) -> set[int]:
    """The numbers of devices that are homes of a group, in the current or in the previous epoch."""
    layouts = [placement.current] if placement.previous is None else [placement.current, placement.previous]
    return {n for one in layouts for groups in one.maps.values() for homes in groups for n in homes}


def change_effects(before: Placement, after: Placement) -> list[str]:
    """How a change of devices affects the redundancy of new objects, a line for each effect; also when the epoch of the
    change has not begun yet."""
    previous, lines = _redundancy_by_class(before), []
    for storage_class, (text, losses) in _redundancy_by_class(with_missing_maps(with_default_profile(after))).items():
        text_before, losses_before = previous.get(storage_class, (text, losses))
        if text != text_before:
            lines.append(f"new objects of {storage_class} are stored as {text} instead of {text_before}")
        if losses < losses_before:
            lines.append(
                f"new objects of {storage_class} survive the loss of {n_hosts(losses)} instead of {losses_before}"
            )
    return lines


def _redundancy_by_class(placement: Placement) -> dict[str, tuple[str, int]]:
    """(redundancy, the number of lost hosts it survives) by storage class."""
    in_force = {name: placement.profiles[number] for name, number in placement.classes.items()}
    return {name: (redundancy_text(one), host_losses_survived(placement, one)) for name, one in in_force.items()}
