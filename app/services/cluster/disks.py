"""Adds, replaces, drains and removes the disks of a single server while it is running.

Each disk is a device of a layout whose only node is this machine. So placement, repair and redundancy are those of a
cluster (docs/internals/cluster.md).
"""

import math
import threading
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import PurePath
from typing import Final

from app.core.callbacks import empty_dict
from app.core.cluster.commands import (
    FoundCluster,
    PutProfile,
    RaiseFormats,
    RegisterNode,
    RemoveDevices,
    ReplaceDevices,
    SetDeviceState,
)
from app.core.cluster.state import SERVER_FORMATS
from app.core.errors import CommandRefused, Conflict, StoreError, Unavailable
from app.core.metadata_copies import MetadataCopies
from app.core.placement.cluster_map import (
    DRAINING,
    IN,
    NO_COMPRESSION,
    OUT,
    SERVER_GROUP_COUNT,
    WAITING,
    Device,
    NodeReport,
    Placement,
)
from app.core.placement.local_disks import NODE_ID, profile_after_change
from app.ports.storage import DEVICE_UP, DiskDirectories, PreparedDisk
from app.services.cluster.conditions import disk_down
from app.services.cluster.last_copies import Health, require_other_copies
from app.services.cluster.moves import require_space
from app.services.cluster.rebuilds import RECONSIDER_SECONDS, Rebuild
from app.services.context import CommandSubmitter

UNDRAINABLE: Final = (
    "its data cannot be moved until it is back online. To give it up instead, check the effect with "
    "`zapfs admin disk remove PATH --lost --dry-run`"
)
_ADDRESS: Final = "local"  # a node needs one; it accepts no connections
_ZONE: Final = "default"

ReadCopies = Callable[[], MetadataCopies]


def found_layout(commands: CommandSubmitter) -> str:
    """Begin a layout unless there is one; the id of the cluster that has this machine as its only node."""
    state = commands.cluster.state()
    cluster_id = state.cluster_id or commands.identities.random(16).hex()
    if not state.cluster_id:
        commands.submit(lambda command_id: FoundCluster(command_id, cluster_id, SERVER_GROUP_COUNT))
    if state.formats < SERVER_FORMATS:  # every process of a single machine runs the same release
        commands.submit(lambda command_id: RaiseFormats(command_id, SERVER_FORMATS))
    return cluster_id


class DiskChanges:
    """Changes of the disks. Each is durable on return, and raises CommandRefused or StoreError.

    `settle`: waits until all processes have opened new disks. `copies`: where the database and its standbys are.
    `compression`: of the default profile. `health`: has the counts of the sweeps."""

    def __init__(
        self,
        commands: CommandSubmitter,
        disks: DiskDirectories,
        settle: Callable[[], object] = lambda: None,
        copies: ReadCopies | None = None,
        compression: str = NO_COMPRESSION,
        health: Callable[[], Health] = empty_dict,
    ) -> None:
        self._health = health
        self._compression = compression
        self._commands = commands
        self._disks = disks
        self._settle = settle
        self._copies = copies
        self._membership = threading.Lock()  # a returning disk must not be forgotten before it is in service
        self._preparing: set[str] = set()

    def found(self) -> str:
        """Begin a layout unless there is one; the id to which the disks belong."""
        return found_layout(self._commands)

    def register(self, prepared: Iterable[PreparedDisk]) -> None:
        """Enter disks into the layout, and the sizes of known ones."""
        capacities = {disk.device_id: disk.capacity_bytes for disk in prepared}
        self._commands.submit(
            lambda command_id: RegisterNode(command_id, NODE_ID, _ADDRESS, _ZONE, capacities, self._commands.now_ms())
        )

    def use_waiting(self, replaced: Device | None = None, returned: Collection[str] = ()) -> None:
        """Let all registered disks that store nothing yet take their share. `replaced`: a disk that is given up in the
        same epoch, so that only its fragments move. `returned`: ids of disks to use even if they were leaving."""
        placement = self._placement()
        waiting = tuple(
            number
            for number, device in placement.devices.items()
            if device.state == WAITING or (device.state != IN and device.device_id in returned)
        )
        if waiting:
            staying = [one for one in _in_use(placement) if replaced is None or one.number != replaced.number]
            self._follow_number(placement, [*staying, *(placement.devices[number] for number in waiting)])
        if replaced is not None:
            self._commands.submit(lambda command_id: ReplaceDevices(command_id, waiting, (), (replaced.number,)))
        elif waiting:
            self._commands.submit(lambda command_id: SetDeviceState(command_id, waiting, IN))

    def add(self, paths: Sequence[str]) -> None:
        """Take disks into use. They get their share of the data in the background. The data on a disk that was removed
        or replaced becomes readable again."""
        known = self._disks.known()
        leaving = {one.device_id for one in self._placement().devices.values() if one.state != IN and not one.silent}
        for path in paths:
            if path in known and not (known[path] in leaving and self._disks.identify(path) == known[path]):
                raise CommandRefused("InvalidInput", f"{path} is already a disk of this server")
            self._refuse_own_disk(path, only_working=True)
        with self._reserved(paths):
            new = [path for path in paths if path not in known]
            self._disks.check_new(new)
            opened = {path: PreparedDisk(known[path], self._disks.size(path)) for path in paths if path in known}
            prepared = opened | self._prepare(new)
            with self._membership:
                self._enter(prepared)

    def _prepare(self, paths: Sequence[str]) -> dict[str, PreparedDisk]:
        cluster_id = self.found()
        prepared = {path: self._disks.prepare(path, cluster_id) for path in paths}
        self._disks.check_new(paths)  # the operator may have unmounted a disk that did not respond
        return prepared

    @contextmanager
    def _reserved(self, paths: Sequence[str]) -> Iterator[None]:
        """A slow disk can outlast the client's timeout, after which the operator repeats the command."""
        if busy := self._preparing.intersection(paths):
            raise Conflict(
                f"an earlier command is still preparing {min(busy)}. Wait until `zapfs admin disk status` shows the "
                "new disk; if it does not appear, check the kernel log for disk errors"
            )
        self._preparing.update(paths)
        try:
            yield
        finally:
            self._preparing.difference_update(paths)

    def _enter(self, prepared: Mapping[str, PreparedDisk], replaced: Device | None = None) -> None:
        """The caller holds `_membership`."""
        self._disks.use({path: disk.device_id for path, disk in prepared.items()})
        self.register(prepared.values())
        self._settle()
        self.use_waiting(replaced, [disk.device_id for disk in prepared.values()])

    def replace(self, path: str, lost: bool = False) -> None:
        """Take the new, empty disk at `path` into use, and give up the one that was there. What was on that one is made
        again from the others. `lost`: even if it may have the only copy of some data."""
        with self._reserved([path]):
            old = self._failed_device_at(path)
            self._disks.check_new([path])
            self._require_copies(old, lost)
            try:
                new = self._prepare([path])[path]
            except Unavailable:
                self._failed_device_at(path)  # if the old disk has returned, this server holds its lock
                raise
            with self._membership:
                old = self._failed_device_at(path)  # disks may have failed or returned during the preparation
                if new.device_id == old.device_id:
                    raise _old_disk_error(path)
                self._require_copies(old, lost)
                self._enter({path: new}, replaced=old)

    def _failed_device_at(self, path: str) -> Device:
        """The device that is recorded for `path`. Raises CommandRefused if it works, or no other one does."""
        old = self._device_at(path)
        if self._disks.health(old.device_id).status == DEVICE_UP:
            raise CommandRefused(
                "InvalidInput",
                f"the disk at {path} is still working. Unmount it, mount the new disk at that path, and repeat "
                "this command",
            )
        if self._disks.identify(path) == old.device_id:
            raise _old_disk_error(path)
        self._refuse_own_disk(path, only_working=False)
        self._require_others(old, path)
        return old

    def _require_copies(self, old: Device, lost: bool) -> None:
        if not lost:
            placement = self._placement()
            up = {n for n, one in placement.devices.items() if self._disks.health(one.device_id).status == DEVICE_UP}
            require_other_copies(placement, self._health(), [old], up)

    def remove(self, path: str, lost: bool = False, force: bool = False) -> None:
        """Move everything off a disk, then stop using it; `finish_removals` does the last step. `lost`: give up what is
        on it at once. `force`: even if its data does not fit on the others."""
        device = self._device_at(path)
        self._require_others(device, path)
        if self._copies is not None and PurePath(self._copies().path).is_relative_to(path):
            raise CommandRefused(
                "DeleteConflict",
                f"{path} has held the database since a failover. Stop the server, unmount this disk and start the "
                "server, which fails over to a standby; then remove the disk with --lost",
            )
        if device.silent and not lost:
            raise CommandRefused("InvalidInput", f"the disk at {path} is down: {UNDRAINABLE}")
        if device.state == IN and not (lost or force):
            drain = SetDeviceState("", (device.number,), DRAINING)
            require_space(self._commands.cluster.state(), self._health(), drain, self._disks.known())
        if device.state == IN:
            placement = self._placement()
            self._follow_number(placement, [one for one in _in_use(placement) if one != device])
        state = OUT if lost else DRAINING
        if device.state != state or device.silent:
            self._commands.submit(lambda command_id: SetDeviceState(command_id, (device.number,), state))

    def finish_removals(self, report: NodeReport) -> list[str]:
        """Forget disks that were drained or given up once no data is expected on them; a line for each. To be called
        regularly. `report`: how much each disk holds."""
        with self._membership:
            return self._finish_removals(report)

    def _finish_removals(self, report: NodeReport) -> list[str]:
        placement, lines = self._placement(), []
        fragments = {one.number: one.fragments for one in report.devices if one.status == DEVICE_UP}
        paths = {device_id: path for path, device_id in self._disks.known().items()}
        for number, device in placement.devices.items():
            leaving = (device.state == OUT and not device.silent) or (
                device.state == DRAINING and fragments.get(number) == 0
            )
            path = paths.get(device.device_id)
            if not leaving or number in placement.mapped_devices() or (path and self._has_metadata(path)):
                continue
            self._commands.submit(lambda command_id, number=number: RemoveDevices(command_id, (number,)))  # type: ignore[misc]
            if path is not None:
                self._disks.forget(path)
            lines.append(f"disk {path or device.device_id} is no longer used")
        return lines

    def _has_metadata(self, path: str) -> bool:
        """Whether the database or a standby is still on a disk. Standbys move off disks that are draining or out."""
        if self._copies is None:
            return False
        copies = self._copies()
        return any(PurePath(one).is_relative_to(path) for one in (copies.path, *(one.path for one in copies.standbys)))

    def _refuse_own_disk(self, path: str, *, only_working: bool) -> None:
        """Raises CommandRefused when the disk at `path` is known at another path. `only_working`: accept a disk that
        is down there, because it was moved."""
        found = self._disks.identify(path)
        other = next((one for one, device_id in self._disks.known().items() if device_id == found and one != path), "")
        if other and (not only_working or self._disks.health(found).status == DEVICE_UP):
            raise CommandRefused(
                "InvalidInput",
                f"{path} contains this server's disk from {other}, or a copy of it. A moved disk is detected by its "
                "id within seconds; a new disk must be empty",
            )

    def _follow_number(self, placement: Placement, disks: Sequence[Device]) -> None:
        if wanted := profile_after_change(placement, disks, self._compression):
            self._commands.submit(lambda command_id: PutProfile(command_id, wanted))

    def _device_at(self, path: str) -> Device:
        device_id = self._disks.known().get(path)
        device = next((one for one in self._placement().devices.values() if one.device_id == device_id), None)
        if device is None:
            known = ", ".join(sorted(self._disks.known())) or "none"
            raise CommandRefused("NoSuchEntity", f"{path} is not a disk of this server; its disks are: {known}")
        return device

    def _require_others(self, device: Device, path: str) -> None:
        others = [one for one in _in_use(self._placement()) if one.number != device.number]
        if not any(self._disks.health(one.device_id).status == DEVICE_UP for one in others):
            raise CommandRefused(
                "DeleteConflict", f"{path} is the last working disk: add another one first (zapfs admin disk add)"
            )

    def _placement(self) -> Placement:
        return self._commands.cluster.state().placement


class DiskWatch:
    """Marks disks out when they have been down for long, if a rebuild on the others helps and fits (rebuilds.py), and
    in again when they are back. What they still hold then is not copied again."""

    def __init__(
        self,
        commands: CommandSubmitter,
        disks: DiskDirectories,
        monotonic: Callable[[], float],
        out_after_s: int,
        health: Callable[[], Health] = empty_dict,
    ) -> None:
        """Take disks out after `out_after_s` seconds; 0 means never. `health`: has the fill of the disks."""
        self._commands = commands
        self._disks = disks
        self._monotonic = monotonic
        self._out_after_s = out_after_s
        self._health = health
        self._down_since: dict[int, float] = {}
        self._reported: set[int] = set()
        self._kept: set[int] = set()  # the overdue disks that have been logged as staying in the layout
        self._due_s = -math.inf  # when to consider them again

    def step(self) -> list[str]:
        """To be called about every second; a line for each change."""
        placement, now, lines = self._commands.cluster.state().placement, self._monotonic(), []
        paths = {device_id: path for path, device_id in self._disks.known().items()}
        overdue = {}
        for number, device in placement.devices.items():
            path = paths.get(device.device_id, device.device_id)
            if self._is_up(device):
                self._down_since.pop(number, None)
                is_restored = device.state == OUT and device.silent and self._set_state([number], IN)
                if is_restored or (device.state != OUT and number in self._reported):
                    self._reported.discard(number)
                    lines.append(f"disk {path} is available again")
                continue
            health = self._disks.health(device.device_id)
            # Not at the first step, in which the disk may not have been opened yet.
            if device.state in (IN, DRAINING) and number in self._down_since.keys() - self._reported:
                self._reported.add(number)
                lines.append(disk_down(path, health.status, health.why).message)
            if health.recovering:
                self._down_since[number] = now
            since = self._down_since.setdefault(number, now)
            others = any(one.number != number and self._is_up(one) for one in _in_use(placement))
            if not others:  # after a stall of all disks, they return one after another
                self._down_since[number] = now
            if device.state == IN and others and 0 < self._out_after_s <= now - since:
                overdue[number] = f"disk {path} has been down for {now - since:.0f} s"
        self._kept &= overdue.keys()
        if overdue and (overdue.keys() - self._kept or now >= self._due_s):
            self._due_s = now + RECONSIDER_SECONDS
            lines += self._mark_out(overdue)
        return lines

    def _mark_out(self, overdue: Mapping[int, str]) -> list[str]:
        """All at once: the rebuild of one may gain nothing while another is down. `overdue`: the cause for each."""
        placement = self._commands.cluster.state().placement
        rebuild = Rebuild(placement, overdue.keys(), self._down_since.keys(), is_cluster=False)
        if refusal := rebuild.refusal(self._health(), self._disks.known()):
            new, self._kept = overdue.keys() - self._kept, set(overdue)
            return [
                f"{overdue[number]}: its data is not rebuilt, because {refusal.reason}. Replace it"
                for number in sorted(new)
            ]
        if not self._set_state(overdue, OUT):
            return []
        return [f"{cause}: its data is being rebuilt on the other disks" for cause in overdue.values()]

    def _is_up(self, device: Device) -> bool:
        return self._disks.health(device.device_id).status == DEVICE_UP

    def _set_state(self, numbers: Iterable[int], state: str) -> bool:
        try:
            self._commands.submit(lambda command_id: SetDeviceState(command_id, tuple(numbers), state, state == OUT))
        except (CommandRefused, StoreError):
            return False  # a later step tries again
        return True


def _in_use(placement: Placement) -> list[Device]:
    return [device for device in placement.devices.values() if device.state == IN]


def _old_disk_error(path: str) -> CommandRefused:
    return CommandRefused(
        "InvalidInput",
        f"the disk at {path} is the old disk. If it works, it returns to service automatically; check `zapfs admin "
        "disk status`. To replace it, mount an empty disk at that path and repeat this command",
    )
