"""Opens the devices of a file host in each of its processes."""

import time

from app.adapters.storage import recovery
from app.adapters.storage.device import IsolatedDevice
from app.core import limits
from app.operations.node.data_dir import DataDir
from app.operations.storage.known_devices import KnownDevices, follow_moved
from app.operations.storage.local_devices import host_devices
from roles.node.process import WorkerProcess


def open_devices(running: WorkerProcess, cluster_id: str) -> dict[str, IsolatedDevice]:
    """The prepared devices by id. Each is opened in the background as soon as possible, and checked regularly."""
    settings = running.config.settings
    known = KnownDevices(DataDir(settings.data_dir).root).read()
    opened: dict[str, IsolatedDevice] = {}
    for device in host_devices(settings):
        found = None if str(device.root) in known else recovery.read_marker(device)
        device_id = known.get(str(device.root), "" if found is None else found.device_id)
        if not device_id:
            running.log.write("error", f"device {device.root} was never prepared")
            continue
        guarded = IsolatedDevice(device_id, device, (cluster_id, settings.node_id), time.monotonic)
        running.run_every(f"device {device_id}", limits.DEVICE_CHECK_SECONDS, guarded.check_health).run_now()
        running.at_end(guarded.close)
        opened[device_id] = guarded
    running.run_every("moved devices", limits.DEVICE_CHECK_SECONDS, lambda: follow_moved(opened.values()))
    return opened
