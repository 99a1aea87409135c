"""Adds empty disks to a running machine: `zapfs node add-disk`. Manual: docs/reference/disks.md.

Each step finds out whether it is done, so the command can be repeated. The devices are prepared and recorded here, the
running file host registers them, and one epoch then takes them all into service.
"""

import argparse
import json
import os
from collections.abc import Collection, Mapping, Sequence
from pathlib import Path

from app.cli.node import service
from app.cli.node.new_disks import DRY_RUN, NewDisks, connected
from app.cli.node.plan import MachinePlan
from app.cli.output import print_error, print_lines
from app.core.cluster.upgrade import ROLLBACK_RELEASE
from app.core.errors import CommandRefused
from app.core.foreign_text import shell_word
from app.core.placement.cluster_map import DRAINING, OUT, WAITING
from app.operations.node.data_dir import CannotStart, InvalidSetting
from app.operations.storage import disk_paths, replaced_disks
from app.operations.storage.replaced_disks import device_with_id
from app.runtime import physical_disks
from app.services.cluster.changes import DeviceSelection
from app.services.cluster.space_warnings import SpaceWarning


def run(given: argparse.Namespace, plan: MachinePlan) -> int:
    """Returns the exit code. Raises CannotStart, OSError, StoreError."""
    paths = [os.path.abspath(path) for path in given.paths]
    first = f"set `devices` in its node.toml, and run `zapfs admin node restart {plan.machine.name} --wait`"
    with connected(plan, DiskAddition, first) as command:
        print_lines(command.run(paths, plan.settings.devices, force=given.force, is_dry_run=given.dry_run))
    return 0


class DiskAddition(NewDisks):
    """The steps of the command."""

    def run(
        self, paths: Sequence[str], listed: Collection[str] = (), *, force: bool = False, is_dry_run: bool = False
    ) -> list[str]:
        """Returns the result, for the operator. `listed`: the machine's own setting `devices`. `force`: even if the
        usable space falls. Raises CannotStart, OSError, StoreError."""
        if len(set(map(os.path.realpath, paths))) < len(paths):
            raise InvalidSetting("a directory is named twice; list one directory on each disk")
        self._require_running("`zapfs admin node list` shows the machine as up")
        present = replaced_disks.present_devices(self._host)
        try:
            new = [path for path in paths if not self._is_accepted(path, present)]
            warning = SpaceWarning()
            if new:
                self._check(new, present, listed)
                for line in physical_disks.added_sharing(self._others(present), list(map(Path, new))):
                    print_error(f"warning: {line}")
                warning = self._warn(new)
                if warning.is_reduction and not force:
                    raise CannotStart("nothing was changed. Add larger or more disks, or use --force to add these")
            if is_dry_run:
                return [DRY_RUN]
            for path, device_id in self._accept(new).items() if new else ():
                replaced_disks.record_added(self._host, path, device_id)
                present[path] = device_id
            return self._put_in_service({path: present[path] for path in paths}, warning)
        except CommandRefused as refusal:
            raise CannotStart(refusal.message) from refusal

    def _is_accepted(self, path: str, present: Mapping[str, str]) -> bool:
        """Raises CannotStart if the path is that of a device which is not there, and which the cluster still has."""
        if path not in present:
            return False
        old = device_with_id(self._cluster.state(), present[path])
        if replaced_disks.identify(Path(path)) == present[path]:
            if old and old.state in (DRAINING, OUT):
                raise CannotStart(
                    f"{path} is device {old.number}, which is {old.state}. To use it again, run "
                    f"`zapfs admin cluster add-devices {old.number}`"
                )
            return True
        if old:
            raise CannotStart(
                f"{path} is the path of device {old.number}. To put a new disk in its place, run "
                f"`zapfs node replace-disk {shell_word(path)}`"
            )
        return False

    def _check(self, paths: Sequence[str], present: Mapping[str, str], listed: Collection[str]) -> None:
        """Nothing is changed before all checks have passed."""
        assert self._host.node_dir is not None
        state, new, working = self._cluster.state(), list(map(Path, paths)), self._others(present)
        disk_paths.check_new_disks(new, working)
        for path in new:
            replaced_disks.check_replacement(self._host, state, path, "", working)
        service.check_new_directories(self._host.node_dir, new)
        if not state.is_finalized and not set(paths) <= set(listed):
            every = json.dumps(list(dict.fromkeys([*present, *paths])))
            raise CannotStart(
                f"release {ROLLBACK_RELEASE} would not find the new disks if you went back to it. Set `devices = "
                f"{every}` in this machine's node.toml, or run `zapfs admin upgrade --finalize`. Then repeat the "
                "command; no restart is needed"
            )

    def _put_in_service(self, disks: Mapping[str, str], shown: SpaceWarning) -> list[str]:
        devices = {path: self._await_report(path, device_id) for path, device_id in disks.items()}
        waiting = tuple(device.number for device in devices.values() if device.state == WAITING)
        lines = [
            f"{path} is now device {one.number}"
            if one.number in waiting
            else f"{path} is device {one.number}, which is {one.state}"
            for path, one in devices.items()
        ]
        if waiting and self._is_joining_or_leaving():
            return [*lines, "The new devices wait, because this machine is joining or leaving."]
        effects = self._changes.add(DeviceSelection(waiting), was_warned=bool(shown.text))["effects"] if waiting else []
        notes = (f"note: {line}" for line in effects)
        return [*lines, *notes, "`zapfs admin cluster status` shows the progress of the rebalancing."]
