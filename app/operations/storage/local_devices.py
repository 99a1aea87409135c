"""The devices on this machine's disks, and its repair queue.

The devices of a file host are prepared once before its processes start, then opened in each. Must not import the
metadata store, which a file host does not need.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path

from app.adapters.storage import recovery
from app.adapters.storage.repair_queue import FileRepairQueue
from app.adapters.storage.segments import DeviceFiles
from app.core.errors import Conflict, StoreError, Unavailable
from app.operations.node.data_dir import DataDir
from app.operations.options import StorageOptions
from app.operations.storage.known_devices import KnownDevices, relocated


def disk_files(settings: StorageOptions, path: str) -> DeviceFiles:
    """A device on a disk of its own."""
    locks = DataDir(settings.data_dir).run.resolve() / "indexes"
    return DeviceFiles(Path(path), reserve_bytes=settings.disk_reserve_bytes, locks=locks)


def host_devices(settings: StorageOptions) -> list[DeviceFiles]:
    """The devices of a file host, in the order of the setting."""
    return [disk_files(settings, path) for path in settings.devices]


@dataclass(frozen=True, slots=True)
class PreparedDevices:
    """The result of preparing the configured devices.

    `known`: device id by path. `down`: a line for each device that could not be prepared.
    """

    known: Mapping[str, str]
    down: tuple[str, ...]


def prepare_devices(settings: StorageOptions, cluster_id: str = "") -> PreparedDevices:
    """Recover and mark every device before any process opens one. `cluster_id`: "" while this node knows none.

    A device that this host used before and that cannot be prepared is left out, and the others serve. Raises Conflict
    for a device of another cluster, and any error of a new device; neither changes stored data.
    """
    stored = KnownDevices(DataDir(settings.data_dir).root)
    known = stored.read()
    known = relocated(known, {str(device.root): _device_id(device) for device in host_devices(settings)})
    down = []
    prepared: dict[str, Path] = {}
    for device in host_devices(settings):
        try:
            if recovery.check_marker(device, cluster_id) is None and str(device.root) in known:
                raise Unavailable(f"{device.root} is empty: device {known[str(device.root)]} is not mounted there")
            device_id = recovery.prepare_device(device, cluster_id, settings.node_id).device_id
            if device_id in prepared:
                raise Conflict(f"{prepared[device_id]} and {device.root} are the same device")
            prepared[device_id], known[str(device.root)] = device.root, device_id
        except Conflict:
            raise
        except (OSError, StoreError) as error:
            if str(device.root) not in known:
                raise
            down.append(str(error))
    stored.write(known)
    paths = [str(device.root) for device in host_devices(settings)]
    return PreparedDevices({path: known[path] for path in paths}, tuple(down))


def _device_id(device: DeviceFiles) -> str:
    """The id in a device's marker; "" when there is none or it cannot be read."""
    try:
        marker = recovery.read_marker(device)
    except (OSError, StoreError):
        return ""
    return "" if marker is None else marker.device_id


def repair_queue(settings: StorageOptions) -> FileRepairQueue:
    """The repair queue of this node: its workers add to it, its agent process repairs from it."""
    return FileRepairQueue(DataDir(settings.data_dir).root / "suspects")
