"""Accepts an empty disk at the path of a device that has failed: `zapfs node replace-disk`. Manual:
docs/reference/disks.md.

Each step finds out whether it is done, so the command can be repeated. The new device is prepared here, the running
file host registers it, and the guards of `replace-devices` then decide whether it takes the place of the old one.
"""

import argparse
import os
from pathlib import Path
from typing import Final

from app.cli.node.new_disks import DRY_RUN, NewDisks, connected
from app.cli.node.plan import MachinePlan
from app.cli.node.service import UNIT
from app.cli.output import print_error, print_line
from app.core.errors import CommandRefused
from app.core.placement.cluster_map import IN, WAITING, Device
from app.operations.node.data_dir import CannotStart, InvalidSetting
from app.operations.storage import replaced_disks
from app.operations.storage.replaced_disks import device_with_id
from app.services.cluster.changes import DeviceSelection
from app.services.cluster.last_copies import NOT_SWEPT, require_other_copies, risk_of_loss

_SWEEP_POLLS_MAX: Final = 600  # of half a second


def run(given: argparse.Namespace, plan: MachinePlan) -> int:
    """Returns the exit code. Raises CannotStart, OSError, StoreError."""
    with connected(plan, DiskReplacement, "run the command on the machine that the status names") as command:
        print_line(command.run(os.path.abspath(given.path), lost=given.lost, is_dry_run=given.dry_run))
    return 0


class DiskReplacement(NewDisks):
    """The steps of the command."""

    def run(self, path: str, *, lost: bool, is_dry_run: bool = False) -> str:
        """Returns the result, for the operator. `lost`: even if the old disk may have the only copy of some data.
        Raises CannotStart, OSError, StoreError."""
        present = replaced_disks.present_devices(self._host)
        if path not in present:
            raise InvalidSetting(
                f"{path} is not a device of this machine; its devices are: {', '.join(present)}. To add a disk, run "
                "`zapfs node add-disk`"
            )
        self._require_running("`zapfs admin check` names the disk")
        try:
            is_new = not self._is_accepted(path, present[path])
            if is_new:
                self._check(path, present, lost=lost)
            if is_dry_run:
                return DRY_RUN
            if is_new:
                present |= self._accept([path])
            return self._put_in_service(path, present, lost=lost)
        except CommandRefused as refusal:
            raise CannotStart(refusal.message) from refusal

    def _is_accepted(self, path: str, device_id: str) -> bool:
        """Whether the recorded device is at its path, and is new or working."""
        if replaced_disks.identify(Path(path)) != device_id:
            return False
        device = device_with_id(self._cluster.state(), device_id)
        return device is None or device.state == WAITING or self._is_working(device_id)

    def _check(self, path: str, present: dict[str, str], *, lost: bool) -> None:
        """Nothing is changed before all checks have passed."""
        self._check_directory(path, present)
        old = device_with_id(self._cluster.state(), present[path])
        self._require_other_copies(old, lost=lost)
        self._check_directory(path, present)  # minutes may have passed
        self._warn([path], [old.number] if old else [])

    def _check_directory(self, path: str, present: dict[str, str]) -> None:
        state = self._cluster.state()
        replaced_disks.check_replacement(self._host, state, Path(path), present[path], self._others(present, path))
        if self._is_working(present[path]):
            raise CannotStart(
                f"{self._host.node_id} still uses the old disk at {path}. Repeat the command once `zapfs admin check` "
                f"names the disk. If it does not, run `systemctl restart {UNIT}`"
            )

    def _require_other_copies(self, old: Device | None, *, lost: bool) -> None:
        """Raises CommandRefused. It waits, because each change of the layout, such as a disk that was just added, has
        all groups compared again."""
        if old is None or old.state == WAITING or lost:
            return
        for poll in range(_SWEEP_POLLS_MAX):
            if risk_of_loss(self._cluster.state().placement, self._nodes.health(), [old]) != NOT_SWEPT:
                break
            if not poll:
                print_error("waiting at most 5 minutes until it is known that the remaining devices have all data")
            self._wait()
        require_other_copies(self._cluster.state().placement, self._nodes.health(), [old])

    def _put_in_service(self, path: str, present: dict[str, str], *, lost: bool) -> str:
        new = self._await_report(path, present[path])
        if new.state != WAITING:
            return f"{path} is device {new.number}, which is {new.state}; `zapfs admin cluster status` shows any repair"
        state = self._cluster.state()
        if self._is_joining_or_leaving():
            return f"{path} is now device {new.number}; it waits, because this machine is joining or leaving"
        own = (device for device in state.placement.devices.values() if device.node_id == new.node_id)
        absent = (device for device in own if device.device_id not in present.values())
        old = next((device for device in absent if device.state in (IN, WAITING) or device.silent), None)
        try:
            self._require_other_copies(old, lost=lost)
            self._exchange(old, new, lost=lost)
        except CommandRefused:
            if self._cluster.state().placement.devices[new.number].state != IN:  # else the file host came first
                raise
        return f"{path} is now device {new.number}; `zapfs admin cluster status` shows the progress of the rebuild"

    def _exchange(self, old: Device | None, new: Device, *, lost: bool) -> None:
        if old is not None and old.state == IN:
            self._changes.replace(DeviceSelection((old.number,), lost=lost), (new.number,))
            return
        if old is not None:  # it was marked out automatically, or never used
            self._changes.remove(DeviceSelection((old.number,), lost=lost))
        self._changes.add(DeviceSelection((new.number,)))
