"""The steps that `zapfs node add-disk` and `zapfs node replace-disk` share. Manual: docs/reference/disks.md."""

import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Final, TypeVar

from app.adapters.cluster.client import RemoteCluster
from app.cli.node import service
from app.cli.node.plan import MachinePlan
from app.cli.node.service import UNIT
from app.cli.output import print_error
from app.cli.serve.role_plan import FILE_HOST
from app.config.settings import Settings, resolve_settings
from app.core.placement.cluster_map import Device
from app.operations.clock import CLOCK_AND_IDS
from app.operations.node import credentials
from app.operations.node.data_dir import CannotStart, InvalidSetting
from app.operations.storage import replaced_disks
from app.operations.storage.disk_paths import disk_size
from app.operations.storage.replaced_disks import device_with_id
from app.ports.cluster import Cluster, HeartbeatClient
from app.runtime import process
from app.services.cluster.changes import ClusterChanges
from app.services.cluster.last_copies import working_devices
from app.services.cluster.space_warnings import SpaceWarning, warning_for_disks
from roles.control.cluster_client import manager_access
from roles.control.observed_nodes import ObservedNodes

DRY_RUN: Final = "dry run: nothing was changed. The checks have passed"
_POLL_SECONDS: Final = 0.5
_POLLS_MAX: Final = 120  # a file host opens and reports a new device within a few seconds
_Command = TypeVar("_Command", bound="NewDisks")


@contextmanager
def connected(plan: MachinePlan, command: type[_Command], without_devices: str) -> Iterator[_Command]:
    """The command, with a connection to the managers. `without_devices`: the next step on a machine that has no file
    host. Raises CannotStart, OSError, StoreError."""
    if FILE_HOST not in plan.roles():
        raise InvalidSetting(f"this machine has no devices; {without_devices}")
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

        yield command(host, cluster, nodes, wait)


class NewDisks:
    """The base of both commands. `host`: the settings of the file host. `wait` pauses, and fetches new
    heartbeats."""

    def __init__(self, host: Settings, cluster: Cluster, nodes: HeartbeatClient, wait: Callable[[], object]) -> None:
        self._host = host
        self._cluster = cluster
        self._nodes = nodes
        self._wait = wait
        self._changes = ClusterChanges(credentials.command_submitter(cluster, CLOCK_AND_IDS), nodes)

    def _require_running(self, sign: str) -> None:
        """Raises CannotStart. `sign` shows the operator when to repeat the command."""
        node = self._nodes.health().get(self._host.node_id)
        if node is None or not node.up:
            raise CannotStart(
                f"the managers do not hear from {self._host.node_id}. Run `systemctl start {UNIT}`, and repeat the "
                f"command once {sign}"
            )

    def _is_working(self, device_id: str) -> bool:
        device = device_with_id(self._cluster.state(), device_id)
        return device is not None and device.number in working_devices(self._nodes.health())

    def _others(self, present: Mapping[str, str], path: str = "") -> list[Path]:
        """The paths of the working devices, except `path`."""
        return [Path(other) for other, device_id in present.items() if other != path and self._is_working(device_id)]

    def _is_joining_or_leaving(self) -> bool:
        """The coordinator then decides about the machine's devices."""
        machines = self._cluster.state().roster.machines
        return any(one.file_host == self._host.node_id and (one.is_new or one.is_leaving) for one in machines)

    def _warn(self, paths: Sequence[str], replaced: Sequence[int] = ()) -> SpaceWarning:
        """Say so if these disks reduce the usable space, or add none. Raises CommandRefused, OSError."""
        state = self._cluster.state()
        node = state.placement.nodes.get(self._host.node_id)
        if node is None or self._is_joining_or_leaving():
            return SpaceWarning()
        sizes = [disk_size(Path(path)) for path in paths]
        warning = warning_for_disks(state, self._nodes.health(), node, sizes, replaced)
        if warning.text:
            print_error(f"warning: {warning.text}")
        return warning

    def _accept(self, paths: Sequence[str]) -> dict[str, str]:
        """Prepare directories that have passed the checks, and return the ID of each device. From here on, this process
        has only the rights of the service."""
        assert self._host.node_dir is not None
        for path in paths:
            replaced_disks.create_directory(Path(path), like=self._host.data_dir)
        service.grant_access(self._host.node_dir, list(map(Path, paths)))
        process.act_as_owner(self._host.data_dir)
        return {path: replaced_disks.accept(self._host, self._cluster.state().cluster_id, path) for path in paths}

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
