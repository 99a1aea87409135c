"""Opens the devices of a file host in each of its processes."""

import time
from collections.abc import Callable, Mapping

import gevent

from app.adapters.storage import recovery
from app.adapters.storage.device import IsolatedDevice
from app.adapters.storage.device_files import DeviceFiles
from app.adapters.storage.hung_calls import HungCalls
from app.core import limits
from app.core.callbacks import do_nothing
from app.core.cluster import ClusterState
from app.core.placement.cluster_map import Placement
from app.operations.node.data_dir import DataDir
from app.operations.storage.known_devices import ADDED, KnownDevices, follow_moved
from app.operations.storage.local_devices import host_devices
from app.ports.storage import DEVICE_DOWN
from app.runtime.tasks import PeriodicTask
from app.services.cluster.last_copies import is_given_up
from roles.node.process import WorkerProcess


def open_devices(
    running: WorkerProcess, state: Callable[[], ClusterState], opened: dict[str, IsolatedDevice]
) -> "HostDevices":
    """Keep the prepared devices in `opened`, by id. Each is opened in the background as soon as possible, and checked
    regularly. Raises StoreError."""
    devices = HostDevices(running, state, opened)
    devices.open_all()
    running.at_end(devices.close)
    running.run_every("moved devices", limits.DEVICE_CHECK_SECONDS, devices.follow)
    return devices


def publish_hung_calls(running: WorkerProcess, opened: Mapping[str, IsolatedDevice]) -> None:
    """In a worker: tell the agent about the devices that do not respond."""
    calls = HungCalls(DataDir(running.config.settings.data_dir).hung_calls)

    def step() -> None:
        hung = {device_id for device_id, device in opened.items() if device.has_hung_call}
        if hung != calls.published:
            running.offload.call(calls.publish, hung)

    running.run_every("hung calls", limits.DEVICE_CHECK_SECONDS, step)


def follow_hung_calls(running: WorkerProcess, opened: Mapping[str, IsolatedDevice]) -> None:
    """In the agent: keep a device down while a call of a worker hangs on it."""
    calls = HungCalls(DataDir(running.config.settings.data_dir).hung_calls)

    def step() -> None:
        for device_id in calls.device_ids() & opened.keys():
            opened[device_id].mark_hung()

    running.run_every("hung calls", limits.DEVICE_CHECK_SECONDS, step)


class HostDevices:
    """The devices of one process. `configured`: the number of the host's paths. `on_removed` gets the path of each
    device that the cluster removes."""

    def __init__(
        self, running: WorkerProcess, state: Callable[[], ClusterState], opened: dict[str, IsolatedDevice]
    ) -> None:
        self._running = running
        self._settings = running.config.settings
        self._state = state
        self._last = state()
        self._cluster_id = self._last.cluster_id
        self._opened = opened
        self._known = KnownDevices(DataDir(self._settings.data_dir).root)
        self._added = KnownDevices(DataDir(self._settings.data_dir).root, ADDED)
        self._checks: dict[str, PeriodicTask] = {}
        self.configured = 0
        self.on_removed: Callable[[str], object] = do_nothing

    def open_all(self) -> None:
        known = self._known.read()
        found = []
        for device in host_devices(self._settings):
            marker = None if str(device.root) in known else recovery.read_marker(device)
            found.append((known.get(str(device.root), "" if marker is None else marker.device_id), device))
        self.configured = len(found)
        for device_id, device in found:
            if device_id:
                self._open(device_id, device)
            else:
                self._running.log.write("error", f"device {device.root} was never prepared")

    def follow(self) -> None:
        """Follow disks that were moved or given up, or that `zapfs node replace-disk` or `add-disk` has accepted.
        Raises StoreError."""
        follow_moved(self._opened.values())
        if self._settings.node_dir and self._known.has_changed() | self._added.has_changed():
            self._follow_accepted()
        state = self._state()
        if state.placement.devices is not self._last.placement.devices and state.restored == self._last.restored:
            self._follow_given_up(self._last.placement, state.placement)
        self._last = state

    def close(self) -> None:
        for device in list(self._opened.values()):
            device.close()

    def _follow_accepted(self) -> None:
        known = self._known.read()
        configured = {str(files.root): files for files in host_devices(self._settings)}
        self.configured = len(configured)
        for device in list(self._opened.values()):
            is_replaced = str(device.root) in known and device.device_id not in known.values()
            if is_replaced or str(device.root) not in configured:
                del self._opened[device.device_id]
                gevent.spawn(self._release, device)  # its disk may hang
        for path, files in configured.items():
            device_id = known.get(path)
            if device_id and device_id not in self._opened:
                self._open(device_id, files)

    def _follow_given_up(self, before: Placement, after: Placement) -> None:
        """Only the change closes a device. One that returns later is opened, so that an operator can add it again."""
        for number, former in before.devices.items():
            device, present = self._opened.get(former.device_id), after.devices.get(number)
            if device is None or present == former:
                continue
            is_unused = present is None or is_given_up(present)
            device.is_given_up = is_unused and (device.is_given_up or device.health().status != DEVICE_DOWN)
            if present is None:
                self.on_removed(str(device.root))

    def _open(self, device_id: str, files: DeviceFiles) -> None:
        device = IsolatedDevice(device_id, files, (self._cluster_id, self._settings.node_id), time.monotonic)
        check = self._running.run_every(f"device {device_id}", limits.DEVICE_CHECK_SECONDS, device.check_health)
        check.run_now()
        self._checks[device_id] = check
        self._opened[device_id] = device

    def _release(self, device: IsolatedDevice) -> None:
        self._checks.pop(device.device_id).stop()
        device.close()
