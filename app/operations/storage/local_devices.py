"""The devices on this machine's disks, and its repair queue.

The devices of a file host are prepared once before its processes start, then opened in each. Must not import the
metadata store, which a file host does not need.
"""

import os
import shutil
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from pathlib import Path

from app.adapters.storage import recovery
from app.adapters.storage.device_files import DeviceFiles
from app.adapters.storage.index_rebuild import Progress
from app.adapters.storage.repair_queue import FileRepairQueue
from app.adapters.storage.system_calls import store_error
from app.core.callbacks import do_nothing
from app.core.errors import Conflict, StoreError, Unavailable
from app.core.health import codes
from app.core.health.conditions import Condition
from app.operations.node.data_dir import DataDir
from app.operations.options import StorageOptions
from app.operations.storage.known_devices import ADDED, KnownDevices, relocated
from app.operations.storage.parallel_recovery import recover_all
from app.runtime import crash_log
from app.runtime.new_directories import why_unsuitable
from app.runtime.telemetry.tolerated import warn_on_error


def disk_files(settings: StorageOptions, path: str) -> DeviceFiles:
    """A device on a disk of its own."""
    return DeviceFiles(
        Path(path),
        reserve_bytes=settings.disk_reserve_bytes,
        locks=DataDir(settings.data_dir).run.resolve() / "indexes",
        indexes=settings.index_dir and settings.index_dir.absolute(),
        overflow=settings.data_dir.resolve() / "overflow",
        crash_log=settings.data_dir / crash_log.FILE,
        threads=settings.worker_budget.device_threads,
    )


def index_conditions(settings: StorageOptions, node: str = "") -> list[Condition]:
    """Name a full `index_dir`, which makes all devices count as full. `node`: the name of a file host."""
    with warn_on_error("the free space of index_dir is unknown", OSError, path=str(settings.index_dir)):
        if settings.index_dir and shutil.disk_usage(settings.index_dir).free <= settings.disk_reserve_bytes:
            message = f"the disk of index_dir{node and ' on ' + node} is full, so the devices accept no new data"
            return [codes.DISK_FULL(message, subject=f"{node} index_dir".strip())]
    return []


def host_devices(settings: StorageOptions) -> list[DeviceFiles]:
    """The devices of a file host, in the order of the setting, and then those that were added. Raises Unavailable."""
    added = KnownDevices(settings.data_dir, ADDED).read()
    listed = set(map(os.path.realpath, settings.devices)) if added else set()
    paths = [*settings.devices, *(path for path in added if os.path.realpath(path) not in listed)]
    return [disk_files(settings, path) for path in paths]


@dataclass(frozen=True, slots=True)
class PreparedDevices:
    """The result of preparing the configured devices.

    `known`: device id by path. `down`: a line for each device that could not be prepared.
    """

    known: Mapping[str, str]
    down: tuple[str, ...]


def prepare_devices(
    settings: StorageOptions, cluster_id: str = "", warn: Callable[[str], object] = do_nothing
) -> PreparedDevices:
    """Recover and mark every device before any process opens one. `cluster_id`: "" while this node knows none.

    A device that this host used before and that cannot be prepared is left out, and the others serve. Raises Conflict
    for a device of another cluster, and any error of a new device; neither changes stored data.
    """
    stored = KnownDevices(DataDir(settings.data_dir).root)
    known = stored.read()
    known = relocated(known, {str(device.root): _device_id(device) for device in host_devices(settings)})
    paths = [str(device.root) for device in host_devices(settings)]
    _refuse_aliases(paths)

    def prepare(path: str, progress: Progress) -> str:
        device = disk_files(settings, path)
        if recovery.check_marker(device, cluster_id) is None and path in known:
            raise Unavailable(f"{path} is empty: device {known[path]} is not mounted there")
        check_new_device(path)
        return recovery.prepare_device(device, cluster_id, settings.node_id, warn, progress).device_id

    down = []
    prepared: dict[str, str] = {}
    # A host needs no device to send heartbeats, which keep its recovering devices from being marked out.
    for path, outcome in recover_all(paths, prepare, 0, warn).items():
        if isinstance(outcome, str):
            if outcome in prepared:
                raise Conflict(f"{prepared[outcome]} and {path} are the same device")
            prepared[outcome], known[path] = path, outcome
        elif isinstance(outcome, Conflict) or path not in known:
            raise outcome
        else:
            down.append(str(outcome))
    stored.write(known)
    return PreparedDevices({path: known[path] for path in paths}, tuple(down))


def check_new_device(path: str) -> None:
    """Raise Unavailable if a directory that is not a device yet is unmounted or on an unsuitable file system."""
    try:
        problem = "" if _device_id(DeviceFiles(Path(path))) else why_unsuitable(Path(path))
    except OSError as error:
        raise store_error(error, f"preparing {path}") from error
    if problem:
        raise Unavailable(problem)


def _refuse_aliases(paths: list[str]) -> None:
    """Two recoveries of one device, or of a device and its copy, must not run at the same time."""
    seen: dict[str, str] = {}
    for path in paths:
        identity = _device_id(DeviceFiles(Path(path))) or os.path.realpath(path)
        if identity in seen:
            raise Conflict(f"{seen[identity]} and {path} are the same device")
        seen[identity] = path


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
