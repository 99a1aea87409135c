"""Operator commands that change devices, storage profiles and healing. See docs/reference/cluster.md."""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, replace
from functools import partial
from typing import Any

from app.core.cluster.commands import (
    Command,
    MoveDevices,
    PutConversion,
    PutHealSettings,
    PutProfile,
    RemoveDevices,
    ReplaceDevices,
    SetDeviceState,
    SpreadOverZones,
)
from app.core.cluster.state import DEVICE_REPLACEMENT, LAYOUT_CHANGES
from app.core.errors import CommandRefused
from app.core.health import codes
from app.core.limits import INLINE_BYTES_MAX, SCRUB_DAYS_MAX, TIB
from app.core.placement.capacity import Capacity
from app.core.placement.cluster_map import (
    DRAINING,
    IN,
    NO_COMPRESSION,
    OUT,
    WAITING,
    Conversion,
    Device,
    HealSettings,
    NodeHealth,
    Placement,
    Profile,
)
from app.core.placement.group_assignment import (
    disk_losses_survived,
    host_losses_survived,
    with_default_profile,
    with_missing_maps,
)
from app.core.placement.local_disks import profile_after_change
from app.core.placement.zones import devices_in, weak_profiles, zone_losses_survived, zone_losses_with_quorum
from app.ports.cluster import HeartbeatClient
from app.ports.storage import DEVICE_DOWN
from app.services.cluster.admin import n_hosts, reports_by_device
from app.services.cluster.last_copies import require_other_copies
from app.services.cluster.moves import (
    conversion_command,
    device_name,
    overflow_text,
    require_space,
    settled,
)
from app.services.cluster.profile_shortfalls import profile_shortfall
from app.services.cluster.space_warnings import space_warning
from app.services.cluster.zone_status import has_shared_zones, n_zones
from app.services.context import CommandSubmitter


@dataclass(frozen=True, slots=True)
class DeviceSelection:
    """Devices chosen by number or node. `waiting`: only those that are waiting, all of them if none is named. `lost`:
    give them up although their node is up, or although they may have the only copy of some data. `force`: drain them
    although their data does not fit on the others."""

    devices: tuple[int, ...] = ()
    nodes: tuple[str, ...] = ()
    waiting: bool = False
    lost: bool = False
    force: bool = False


DeviceChanges = dict[str, list[int] | list[str]]
"""The numbers of changed devices by their new state, and `effects`: see change_effects."""


class ClusterChanges:
    """Changes of devices, profiles and healing. They are durable on return, and raise CommandRefused or Unavailable."""

    def __init__(
        self,
        commands: CommandSubmitter,
        heartbeats: HeartbeatClient,
        *,
        wide: bool = True,
        compression: str = NO_COMPRESSION,
    ) -> None:
        """Set up the changes. `wide` allows a profile with more fragments than devices, because more may be added. It
        is False on a server, whose default profile follows the number of its disks, and has this `compression`."""
        self._compression = compression
        self._commands = commands
        self._heartbeats = heartbeats
        self._wide = wide

    def add(self, chosen: DeviceSelection, *, was_warned: bool = False) -> DeviceChanges:
        """Put devices in: from the next epoch on they store their share. Also for devices that are draining or out, and
        for disks that were moved to a chosen node from another one. `was_warned`: omit the warning about the usable
        space, which the operator has seen."""
        before = self._placement()
        moved = {} if chosen.waiting else self._moved_devices(chosen)
        adopted = [number for numbers in moved.values() for number in numbers]
        devices = self._devices(chosen, WAITING, DRAINING, OUT, may_be_none=bool(moved))
        for node_id, numbers in moved.items():
            self._commands.submit(partial(MoveDevices, numbers=tuple(numbers), node_id=node_id))
        added = sorted({*adopted, *self._set_device_state(devices, IN)})
        return self._finish(before, {"added": added}, was_warned=was_warned)

    def _moved_devices(self, chosen: DeviceSelection) -> dict[str, list[int]]:
        """The chosen devices that are attached to another host than their own, by that host."""
        placement, health = self._placement(), self._heartbeats.health()
        conditions = (each for one in health.values() if one.up and one.report for each in one.report.conditions)
        moved: dict[str, list[int]] = {}
        for subject in (one.subject for one in conditions if one.code == codes.FOREIGN_DEVICE.code):
            node_id, _, number = subject.rpartition("/device-")
            device = placement.devices.get(int(number))
            if device and device.node_id != node_id and (node_id in chosen.nodes or device.number in chosen.devices):
                self._require_upgraded("moving a disk to another host")
                if _is_reported_working(device, health):
                    text = f"{device_name(device, {})} still works there, so {node_id} has a copy of it"
                    raise CommandRefused("InvalidInput", f"{text}: remove the copy from that host's `devices`")
                moved.setdefault(node_id, []).append(device.number)
        return moved

    def drain(self, chosen: DeviceSelection) -> DeviceChanges:
        """Drain devices: the next epoch does not use them, and they serve until it is complete. It may be repeated."""
        before = self._placement()
        devices = self._devices(chosen, IN, DRAINING)
        if any(device.state != DRAINING for device in devices) and not chosen.force:
            self._require_space(SetDeviceState("", tuple(one.number for one in devices), DRAINING))
        return self._finish(before, {"draining": self._set_device_state(devices, DRAINING)})

    def spread_over_zones(self, *, force: bool = False) -> DeviceChanges:
        """Move data so that as many zones may fail as the devices allow. `force`: even if it does not fit."""
        before = self._placement()
        weak = weak_profiles(before)
        if weak and not force:
            self._require_space(SpreadOverZones(""))
        if weak:
            self._commands.submit(SpreadOverZones)
        spread = [
            f"{profile.storage_class} ({profile.text}) will survive the loss of {n_zones(weak[number])}"
            for number, profile in before.profiles.items()
            if number in weak
        ]
        if not weak:
            return {
                "spread": [],
                "effects": ["the layout already tolerates as many zone failures as the devices allow"],
            }
        return self._finish(before, {}) | {"spread": spread}

    def cancel(self) -> DeviceChanges:
        """Cancel all unfinished drains and additions: draining devices return to service, and new ones are drained.
        Without any, stop the running conversions."""
        self._require_upgraded("cancelling a change")
        before = self._placement()
        added, draining = ([n for n, one in sorted(before.devices.items()) if one.undo == to] for to in (IN, DRAINING))
        if not added and not draining:
            return self._stop_conversions()
        self._commands.submit(lambda command_id: ReplaceDevices(command_id, tuple(added), tuple(draining), ()))
        return self._finish(before, {"added": added, "draining": draining})

    def _stop_conversions(self) -> DeviceChanges:
        running = [one for one in self._placement().conversions if not one.finished]
        if not running:
            text = "no drain, addition or conversion is in progress. To return a device to service, add it again"
            raise CommandRefused("InvalidInput", text)
        for one in running:
            stopped = replace(one, finished=True, failed=0, problem="it was cancelled")
            self._commands.submit(partial(PutConversion, conversion=stopped))
        return {"added": [], "draining": [], "stopped": [one.storage_class for one in running], "effects": []}

    def remove(self, chosen: DeviceSelection) -> DeviceChanges:
        """Remove devices that are waiting, out, or drained and empty.

        Devices that are in use go out first, when they or their node are down or `lost` is set. That begins a
        transition; repeat the call when it has ended."""
        placement = self._placement()
        devices = self._devices(chosen, WAITING, IN, DRAINING, OUT)
        used = placement.mapped_devices()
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
            drained = [device for device in devices if device.state == DRAINING and device not in lost]
            require_other_copies(placement, health, [*lost, *still_out, *_not_known_empty(drained, health)])
        out = self._set_device_state([*lost, *still_out], OUT) if lost or still_out else []
        used = self._placement().mapped_devices()
        free = [device.number for device in devices if device.number not in used]
        if free:
            self._commands.submit(lambda command_id: RemoveDevices(command_id, tuple(free)))
        return self._finish(placement, {"removed": free, "out": [number for number in out if number not in free]})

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
        added, draining, out = (tuple(one.number for one in each) for each in (coming, working, broken))
        if working and not chosen.force:
            self._require_space(ReplaceDevices("", added, draining, out))
        if coming and self._commands.cluster.state().all_nodes_read(DEVICE_REPLACEMENT):
            self._commands.submit(lambda command_id: ReplaceDevices(command_id, added, draining, out))
            return self._finish(before, {"added": list(added), "draining": list(draining), "out": list(out)})
        numbers = {
            "added": self._set_device_state(coming, IN),
            "draining": self._set_device_state(working, DRAINING),
            "out": self._set_device_state(broken, OUT),
        }
        return self._finish(before, numbers)

    def put_profile(self, storage_class: str, options: Mapping[str, Any]) -> Conversion | None:
        """Define the profile of a storage class for new objects. `options`: `copies`, or `data` and `parity`; optional
        `compression` and `inline_bytes`. With `convert`, start the conversion of existing objects and return it; with
        `force`, even if they do not fit."""
        erasure = "data" in options or "parity" in options
        if erasure == ("copies" in options):
            raise CommandRefused("InvalidInput", "specify either copies, or data and parity")
        data, parity = (options.get("data", 0), options.get("parity", 0)) if erasure else (1, options["copies"] - 1)
        compression = options.get("compression", NO_COMPRESSION)
        inline_bytes = options.get("inline_bytes", INLINE_BYTES_MAX)
        number, placement = options.get("number", 0), self._placement()
        if number and (number in placement.profiles or not 0 < number <= placement.reserved):
            raise CommandRefused("InvalidInput", f"profile {number} was not lost in a restore: omit the number")
        profile = Profile(number, storage_class, data, parity, erasure, compression, inline_bytes)
        inside = sum(device.state == IN for device in self._placement().devices.values())
        if profile.width > inside and not self._wide:
            text = f"{profile.text} needs {profile.width} disks, and there are {inside}: add disks first"
            raise CommandRefused("InvalidInput", text)
        if options.get("convert"):
            self._require_upgraded("converting objects")
            if profile.width > inside:
                text = f"converting to {profile.text} needs {profile.width} devices, and there are {inside}"
                raise CommandRefused("InvalidInput", f"{text}: add devices first")
            if not options.get("force"):
                self._require_space(PutProfile("", profile), storage_class)
        self._commands.submit(lambda command_id: PutProfile(command_id, profile))
        if not options.get("convert"):
            return None
        # Based on the clock, so that a restored control state does not resume from another conversion's position.
        number = max([self._commands.now_ms(), *(one.number + 1 for one in self._placement().conversions)])
        conversion = Conversion(storage_class, number)
        self._commands.submit(partial(PutConversion, conversion=conversion))
        return conversion

    def profile_warnings(self, storage_class: str) -> list[str]:
        """What the devices of a cluster lack for the profile of this storage class, with the next step."""
        placement = self._placement()
        profile = placement.profile_for(storage_class)
        shortfall = profile_shortfall(placement, profile) if profile and self._wide else ""
        return [f"{shortfall}. Next step: {codes.LAYOUT_DEGRADED.remedy}"] if shortfall else []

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

    def _finish(self, before: Placement, numbers: dict[str, list[int]], *, was_warned: bool = False) -> DeviceChanges:
        """End a change of devices. In a cluster, the command itself has adapted the default profile."""
        disks = devices_in(self._placement())
        if not self._wide and (profile := profile_after_change(before, disks, self._compression)):
            self._commands.submit(partial(PutProfile, profile=profile))
        after, health = settled(self._placement()), self._heartbeats.health()
        fill = Capacity(before, health).overflow(after)
        overflow = [overflow_text(after, fill, {})] if fill else []
        effects = [*change_effects(before, after), *_weakened_profiles(before, after), *overflow]
        warning = "" if was_warned else space_warning(before, after, health, {}).text
        return {**numbers, "effects": list(filter(None, [warning, *effects]))}

    def _require_space(self, change: Command, converted: str = "") -> None:
        require_space(self._commands.cluster.state(), self._heartbeats.health(), change, {}, converted)

    def _require_upgraded(self, action: str) -> None:
        if not self._commands.cluster.state().all_nodes_read(LAYOUT_CHANGES):
            raise CommandRefused("InvalidInput", f"{action} needs release 0.4.0 on all nodes: finish the upgrade first")

    def _set_device_state(self, devices: list[Device], state: str) -> list[int]:
        numbers = tuple(device.number for device in devices)
        if numbers:
            self._commands.submit(lambda command_id: SetDeviceState(command_id, numbers, state))
        return list(numbers)

    def _devices(self, chosen: DeviceSelection, *states: str, may_be_none: bool = False) -> list[Device]:
        """The chosen devices: those given by number in any state, those of nodes only in one of `states`. There may be
        none only with `may_be_none`, or when those that are waiting were asked for."""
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
        if not found and not may_be_none:
            raise CommandRefused("InvalidInput", f"the selection contains no device that is {' or '.join(states)}")
        return found


def _may_work(placement: Placement, device: Device, health: Mapping[str, NodeHealth]) -> bool:
    """False when the device, or its node, is known to be down."""
    node_health = health.get(device.node_id)
    if node_health is None or not node_health.up:
        return False
    report = reports_by_device(placement, health).get(device.number)
    return report is None or report.status != DEVICE_DOWN


def _is_reported_working(device: Device, health: Mapping[str, NodeHealth]) -> bool:
    node = health.get(device.node_id)
    reports = node.report.devices if node and node.up and node.report else ()
    return any(one.number == device.number and one.status != DEVICE_DOWN for one in reports)


def _not_known_empty(drained: list[Device], health: Mapping[str, NodeHealth]) -> list[Device]:
    """The drained devices without a report. Raises CommandRefused for one that had fragments at its last report.

    Gateways with the previous epoch may have written to it, and fragments that are damaged or whose home device is full
    cannot be moved: these may be the last ones of their blobs."""
    reports = (each for one in health.values() if one.report for each in one.report.devices)
    fragments = {each.number: each.fragments for each in reports if each.fragments or each.status != DEVICE_DOWN}
    for device in drained:
        if count := fragments.get(device.number):
            host = health.get(device.node_id)
            step = "wait" if host and host.up else f"start {device.node_id} and wait"
            text = f"device {device.number} still has {count} fragments: {step} until they are moved"
            raise CommandRefused("DeleteConflict", f"{text}, or declare it lost")
    return [device for device in drained if device.number not in fragments]


def change_effects(before: Placement, after: Placement) -> list[str]:
    """How a change of devices affects the redundancy of new objects, a line for each effect; also when the epoch of the
    change has not begun yet."""
    after = with_missing_maps(with_default_profile(after))
    previous, lines = _redundancy_by_class(before), []
    for storage_class, (text, losses) in _redundancy_by_class(after).items():
        text_before, losses_before = previous.get(storage_class, (text, losses))
        if text != text_before:
            lines.append(f"new objects of {storage_class} are stored as {text} instead of {text_before}")
        if losses < losses_before:
            lines.append(
                f"new objects of {storage_class} survive the loss of {n_hosts(losses)} instead of {losses_before}"
            )
    return [*lines, *_zone_effects(before, after)]


def _weakened_profiles(before: Placement, after: Placement) -> Iterator[str]:
    """The profiles whose objects survive fewer disk failures than before, and than they would after a conversion."""
    after = with_missing_maps(with_default_profile(after))
    for profile in before.profiles_in_use():
        current = after.profile_for(profile.storage_class) or profile
        disks, disks_before = disk_losses_survived(after, profile), disk_losses_survived(before, profile)
        if disks < min(disks_before, disk_losses_survived(after, current)):
            yield (
                f"objects stored as {profile.text} survive {disks} instead of {disks_before} disk failures until you "
                f"run `{conversion_command(current)}`"
            )


def _zone_effects(before: Placement, after: Placement) -> Iterator[str]:
    if not (has_shared_zones(before) or has_shared_zones(after)):
        return
    for storage_class in sorted(before.classes.keys() & after.classes.keys()):
        reads_before, writes_before = _zone_tolerance(before, storage_class)
        reads, writes = _zone_tolerance(after, storage_class)
        if reads < reads_before:
            yield f"new objects of {storage_class} survive the loss of {n_zones(reads)} instead of {reads_before}"
        elif writes < writes_before:
            yield f"writes of {storage_class} continue after the loss of {n_zones(writes)} instead of {writes_before}"


def _zone_tolerance(placement: Placement, storage_class: str) -> tuple[int, int]:
    """For reads and for writes."""
    profile = placement.profiles[placement.classes[storage_class]]
    reads = zone_losses_survived(placement, profile)
    return reads, min(reads, zone_losses_with_quorum(placement, profile))


def _redundancy_by_class(placement: Placement) -> dict[str, tuple[str, int]]:
    """(redundancy, the number of lost hosts it survives) by storage class."""
    in_force = {name: placement.profiles[number] for name, number in placement.classes.items()}
    return {name: (one.text, host_losses_survived(placement, one)) for name, one in in_force.items()}
