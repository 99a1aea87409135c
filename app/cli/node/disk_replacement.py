"""Accepts an empty disk at the path of a device that has failed: `zapfs node replace-disk`. Manual:
docs/reference/disks.md.

Each step finds out whether it is done, so the command can be repeated. The new device is prepared here, the running
file host registers it, and the guards of `replace-devices` then decide whether it takes the place of the old one.
"""

import argparse
import os
import time
from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from typing import Final

from app.adapters.cluster.client import RemoteCluster
from app.cli.node.plan import MachinePlan
from app.cli.node.service import UNIT
from app.cli.output import print_line
from app.cli.serve.role_plan import FILE_HOST
from app.config.settings import Settings, resolve_settings
from app.core.errors import CommandRefused
from app.core.placement.cluster_map import IN, WAITING, Device
from app.operations.clock import CLOCK_AND_IDS
from app.operations.node import credentials
from app.operations.node.data_dir import CannotStart, InvalidSetting
from app.operations.storage import replaced_disks
from app.operations.storage.replaced_disks import device_with_id
from app.ports.cluster import Cluster, HeartbeatClient
from app.runtime import process
from app.services.cluster.changes import ClusterChanges, DeviceSelection
from app.services.cluster.last_copies import require_other_copies, working_devices
from roles.control.cluster_client import manager_access
from roles.control.observed_nodes import ObservedNodes

_POLL_SECONDS: Final = 0.5
_POLLS_MAX: Final = 120  # a file host opens and reports a new device within a few seconds


def run(given: argparse.Namespace, plan: MachinePlan) -> int:
    """Returns the exit code. Raises CannotStart, OSError, StoreError."""
    if FILE_HOST not in plan.roles():
        raise InvalidSetting("this machine has no devices; run the command on the machine that the status names")
    host = resolve_settings({}, {}, plan.config(FILE_HOST))
    with closing(RemoteCluster(manager_access(host, host.managers), time.monotonic)) as cluster:
        cluster.start()
        if not cluster.wait_known():
            raise CannotStart("no manager responds. Start the voting nodes, and repeat the command")
        cluster.read_barrier()
        nodes = ObservedNodes(cluster)
        nodes.refresh()

        def wait() -> None:
            time.sleep(_POLL_SECONDS)
            nodes.refresh()

        print_line(DiskReplacement(host, cluster, nodes, wait).run(os.path.abspath(given.path), lost=given.lost))
    return 0


class DiskReplacement:
    """The steps of the command. `host`: the settings of the file host. `wait` pauses, and fetches new heartbeats."""

    def __init__(self, host: Settings, cluster: Cluster, nodes: HeartbeatClient, wait: Callable[[], object]) -> None:
        self._host = host
        self._cluster = cluster
        self._nodes = nodes
        self._wait = wait
        self._changes = ClusterChanges(credentials.command_submitter(cluster, CLOCK_AND_IDS), nodes)

    def run(self, path: str, *, lost: bool) -> str:
        """Returns the result, for the operator. `lost`: even if the old disk may have the only copy of some data.
        Raises CannotStart, OSError, StoreError."""
        present = replaced_disks.present_devices(self._host)
        if path not in present:
            raise InvalidSetting(f"{path} is not a device of this machine; its devices are: {', '.join(present)}")
        node = self._nodes.health().get(self._host.node_id)
        if node is None or not node.up:
            raise CannotStart(
                f"the managers do not hear from {self._host.node_id}. Run `systemctl start {UNIT}`, and repeat the "
                "command once `zapfs admin check` names the disk"
            )
        try:
            if not self._is_accepted(path, present[path]):
                present[path] = self._accept(path, present, lost=lost)
            return self._put_in_service(path, present, lost=lost)
        except CommandRefused as refusal:
            raise CannotStart(refusal.message) from refusal

    def _is_accepted(self, path: str, device_id: str) -> bool:
        """Whether the recorded device is at its path, and is new or working."""
        if replaced_disks.identify(Path(path)) != device_id:
            return False
        device = device_with_id(self._cluster.state(), device_id)
        return device is None or device.state == WAITING or self._is_working(device_id)

    def _is_working(self, device_id: str) -> bool:
        device = device_with_id(self._cluster.state(), device_id)
        return device is not None and device.number in working_devices(self._nodes.health())

    def _accept(self, path: str, present: dict[str, str], *, lost: bool) -> str:
        """Nothing is changed before all checks have passed. Returns the ID of the new device."""
        state = self._cluster.state()
        working = [Path(other) for other in present if other != path and self._is_working(present[other])]
        replaced_disks.check_replacement(self._host, state, Path(path), present[path], working)
        if self._is_working(present[path]):
            raise CannotStart(
                f"{self._host.node_id} still uses the old disk at {path}. Repeat the command once `zapfs admin check` "
                f"names the disk. If it does not, run `systemctl restart {UNIT}`"
            )
        old = device_with_id(state, present[path])
        if old is not None and old.state != WAITING and not lost:
            require_other_copies(state.placement, self._nodes.health(), [old])
        replaced_disks.create_directory(Path(path), like=self._host.data_dir)
        process.act_as_owner(self._host.data_dir)
        return replaced_disks.accept(self._host, state.cluster_id, path)

    def _put_in_service(self, path: str, present: dict[str, str], *, lost: bool) -> str:
        new = self._await_report(path, present[path])
        if new.state != WAITING:
            return f"{path} is device {new.number}, which is {new.state}; `zapfs admin cluster status` shows any repair"
        state = self._cluster.state()
        if any(one.file_host == new.node_id and (one.is_new or one.is_leaving) for one in state.roster.machines):
            return f"{path} is now device {new.number}; it waits, because this machine is joining or leaving"
        own = (device for device in state.placement.devices.values() if device.node_id == new.node_id)
        absent = (device for device in own if device.device_id not in present.values())
        old = next((device for device in absent if device.state in (IN, WAITING) or device.silent), None)
        try:
            self._exchange(old, new, lost=lost)
        except CommandRefused:
            if self._cluster.state().placement.devices[new.number].state != IN:  # else the file host came first
                raise
        return f"{path} is now device {new.number}; `zapfs admin cluster status` shows the progress of the rebuild"

    def _await_report(self, path: str, device_id: str) -> Device:
        for _ in range(_POLLS_MAX):
            device = device_with_id(self._cluster.state(), device_id)
            if device is not None and self._is_working(device_id):
                return device
            self._wait()
        raise CannotStart(
            f"{self._host.node_id} has not opened the new disk at {path}. Run `systemctl restart {UNIT}`, and repeat "
            "the command"
        )

    def _exchange(self, old: Device | None, new: Device, *, lost: bool) -> None:
        if old is not None and old.state == IN:
            self._changes.replace(DeviceSelection((old.number,), lost=lost), (new.number,))
            return
        if old is not None:  # it was marked out automatically, or never used
            self._changes.remove(DeviceSelection((old.number,), lost=lost))
        self._changes.add(DeviceSelection((new.number,)))
