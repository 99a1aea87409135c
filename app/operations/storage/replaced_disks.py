"""Recognizes and prepares an empty disk of a file host: a further one, or one in place of a device.

Manual: docs/reference/disks.md.
"""

import os
from collections.abc import Sequence
from fnmatch import fnmatchcase
from pathlib import Path

from app.adapters.storage import recovery
from app.adapters.storage.device_files import DeviceFiles
from app.core import limits
from app.core.cluster import ClusterState
from app.core.errors import Conflict, StoreError
from app.core.foreign_text import inert
from app.core.placement.cluster_map import Device
from app.operations.options import StorageOptions
from app.operations.storage import disk_paths, local_devices
from app.operations.storage.known_devices import ADDED, KnownDevices, relocated
from app.runtime import mounts
from app.runtime.durable_files import sync_file_system
from app.runtime.new_directories import is_litter
from app.runtime.presence import exists, is_dir
from app.runtime.side_thread import call_within


def device_with_id(state: ClusterState, device_id: str) -> Device | None:
    return next((device for device in state.placement.devices.values() if device.device_id == device_id), None)


def present_devices(settings: StorageOptions) -> dict[str, str]:
    """The ID of the device that is expected at each configured path, after any moves of disks. Raises Unavailable."""
    known = KnownDevices(settings.data_dir).read()
    paths = [str(device.root) for device in local_devices.host_devices(settings)]
    current = relocated(known, {path: identify(Path(path)) for path in paths})
    return {path: current[path] for path in paths if path in current}


def identify(path: Path) -> str:
    """The ID of the device at a path; "" if there is none, or it cannot be read."""
    try:
        marker = call_within(limits.PLACE_SECONDS_MAX, recovery.read_marker, DeviceFiles(path))
    except (OSError, StoreError):  # a disk that fails or hangs keeps its recorded path
        return ""
    return "" if marker is None else marker.device_id


def check_replacement(
    settings: StorageOptions, state: ClusterState, path: Path, old_id: str, working: Sequence[Path]
) -> None:
    """Raise Conflict unless `path` is on a mounted disk, and is empty or was partly prepared by `accept`. Changes
    nothing. `old_id`: "" for a further disk. `working`: the paths of the host's other devices. Also raises
    StoreError, OSError."""
    disk_paths.check_new_disks([path], working)
    _require_own_disk(path, settings.data_dir, device_with_id(state, old_id))
    files = DeviceFiles(path)
    marker = recovery.check_marker(files, state.cluster_id)
    if marker is None:
        _require_empty(files)
    elif marker.device_id == old_id:
        raise Conflict(f"{path} is still on the old disk. To replace it, mount an empty disk in its place")
    elif device_with_id(state, marker.device_id) or _has_entries(files.segments):
        raise Conflict(f"{path} contains another device of this cluster, or a copy of one. Mount an empty disk there")


def _require_own_disk(path: Path, data_dir: Path, old: Device | None) -> None:
    """A mount point that no table lists is only an empty directory. The size shows that the old device was not on the
    file system that contains it."""
    if old is None or mounts.file_system(path) not in map(mounts.file_system, (Path("/"), data_dir)):
        return
    difference = abs(disk_paths.disk_size(path) - old.capacity_bytes)
    if difference * 100 > old.capacity_bytes * limits.CAPACITY_CHANGE_PERCENT:
        raise Conflict(f"the disk of {path} is not mounted, so that path is on the system's disk. Mount it first")


def _require_empty(files: DeviceFiles) -> None:
    for entry in sorted(files.root.iterdir()) if exists(files.root) else ():
        is_unfinished = entry == files.segments and is_dir(entry) and not _has_entries(entry)
        if not (is_litter(entry.name) or is_unfinished or fnmatchcase(entry.name, f"{recovery.MARKER}.*.new")):
            raise Conflict(f"{files.root} is not empty: it contains {inert(entry.name)}. Mount an empty disk there")


def _has_entries(directory: Path) -> bool:
    return is_dir(directory) and any(directory.iterdir())


def create_directory(path: Path, like: Path) -> None:
    """Create a device's directory durably, for the owner of `like`. It may be repeated. Raises OSError."""
    owner = like.stat()
    mask = os.umask(0o022)  # the owner must be able to pass through new parents
    try:
        path.mkdir(parents=True, exist_ok=True)
    finally:
        os.umask(mask)
    os.chown(path, owner.st_uid, owner.st_gid)
    path.chmod(0o700)
    sync_file_system(path)


def accept(settings: StorageOptions, cluster_id: str, path: str) -> str:
    """Make a directory that has passed `check_replacement` a device, and return its ID. The running file host then
    opens it in place of the old one. It may be repeated. Raises StoreError, OSError."""
    local_devices.check_new_device(path)
    marker = recovery.prepare_device(local_devices.disk_files(settings, path), cluster_id, settings.node_id)
    stored = KnownDevices(settings.data_dir)
    stored.write({**stored.read(), **present_devices(settings), path: marker.device_id})
    return marker.device_id


def record_added(settings: StorageOptions, path: str, device_id: str) -> None:
    """Make an accepted device one of the host's, whatever the setting `devices` says. Raises StoreError."""
    added = KnownDevices(settings.data_dir, ADDED)
    added.write({**added.read(), path: device_id})


def forget_added(settings: StorageOptions, path: str) -> None:
    """Undo `record_added`, once the cluster has removed the device. Raises StoreError."""
    added = KnownDevices(settings.data_dir, ADDED)
    added.write({other: device_id for other, device_id in added.read().items() if other != path})
