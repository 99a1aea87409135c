"""The disks of `zapfs server`, as each of its processes sees them. Disks can be added and removed at run time."""

import os
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import closing
from pathlib import Path
from typing import Any, Final, TypeVar

import gevent

from app.adapters.storage import codecs, recovery
from app.adapters.storage.codecs import Zstd
from app.adapters.storage.device import IsolatedDevice
from app.adapters.storage.device_files import DeviceFiles
from app.adapters.storage.index_rebuild import Progress
from app.core import limits
from app.core.callbacks import do_nothing
from app.core.errors import Conflict, StoreError, Unavailable
from app.core.foreign_text import shell_word
from app.core.placement.cluster_map import IN, OUT, Placement
from app.core.placement.local_disks import NODE_ID
from app.operations.node.data_dir import DataDir
from app.operations.options import StorageOptions
from app.operations.storage import disk_paths, local_devices, stores
from app.operations.storage.known_devices import REMOVED, KnownDevices, follow_moved, relocated
from app.ports.storage import DEVICE_DOWN, DEVICE_UP, DeviceHealth, DeviceStore, PreparedDisk
from app.runtime import physical_disks
from app.runtime.mounts import nearest_existing
from app.runtime.presence import exists
from app.runtime.side_thread import call_within, require_writable
from app.runtime.tasks import ThreadPool
from app.services.placement.former_disk import GrownChunkStore
from app.services.placement.fragments import PlacementDeps
from app.services.placement.store import ClusterChunkStore

T = TypeVar("T")

_GONE: Final = DeviceHealth(DEVICE_DOWN, 0, "its path is not in use")


def uses_disks(settings: StorageOptions) -> bool:
    """Whether a server keeps objects on disks of their own, not in its data directory."""
    return bool(settings.devices or KnownDevices(settings.data_dir).read())


class ServerDisks:
    """app.ports.storage.DiskDirectories. `after_change` is called when the list of disks was changed here.
    `warn` gets a line for each damaged index that was rebuilt. `is_serving`: this process has an event loop, which
    a new disk must not block."""

    def __init__(self, settings: StorageOptions, placement: Callable[[], Placement]) -> None:
        self._settings = settings
        self._placement = placement
        self._file = KnownDevices(settings.data_dir)
        self._cluster_id = ""
        self.after_change: Callable[[], object] = do_nothing
        self.warn: Callable[[str], object] = do_nothing
        self.is_serving = False
        self.opened: dict[str, IsolatedDevice] = {}

    # --- directories

    def known(self) -> Mapping[str, str]:
        """See DiskDirectories."""
        return {path: device_id for path, device_id in self._file.read().items() if device_id != REMOVED}

    def is_removed(self, path: str) -> bool:
        """Whether an operator removed the disk at this path."""
        return self._file.read().get(path) == REMOVED

    def check_new(self, paths: Sequence[str]) -> None:
        """See DiskDirectories."""
        known = [Path(path) for path in self.known() if path not in paths]
        self._blocking(disk_paths.check_new_disks, [Path(path) for path in paths], known)

    def sharing_warnings(self, paths: Sequence[str]) -> list[str]:
        """See DiskDirectories."""
        if self._settings.dev or not paths:
            return []
        working = [Path(path) for path, one in self.known().items() if self.health(one).status == DEVICE_UP]
        return self._blocking(physical_disks.added_sharing, working, list(map(Path, paths)))

    def identify(self, path: str) -> str:
        """See DiskDirectories."""
        try:
            marker = call_within(limits.PLACE_SECONDS_MAX, recovery.read_marker, self._files(path))
        except (OSError, StoreError):
            return ""
        return "" if marker is None else marker.device_id

    def find_moved(self) -> list[str]:
        """Before a start: record where each disk is mounted now. Returns the paths that have another disk than
        before."""
        before = self._file.read()
        after = relocated(before, {path: self.identify(path) for path in self.known()})
        self._write(after)
        return [path for path in after if after[path] != before[path]]

    def record_moves(self) -> None:
        """Record where this process found the disks, so that commands and new processes use the same paths."""
        before = self._file.read()
        after = relocated(before, {str(device.root): device.found_id for device in self.opened.values()})
        if after != before:
            self._write(after)

    def size(self, path: str) -> int:
        """See DiskDirectories."""
        space = os.statvfs(nearest_existing(Path(path)))
        return space.f_blocks * space.f_frsize

    def candidates(self) -> list[dict[str, Any]]:
        """Directories on mounted file systems that have no disk of this server yet. `why_not`: "" for usable ones."""
        found = []
        for path in disk_paths.candidates([Path(path) for path in self.known()]):
            space, why_not = os.statvfs(nearest_existing(path)), ""
            try:
                self.check_new([str(path)])
            except Conflict as error:
                why_not = str(error)
            sizes = {"bytes_total": space.f_blocks * space.f_frsize, "bytes_free": space.f_bavail * space.f_frsize}
            found.append({"path": str(path), **sizes, "why_not": why_not})
        return found

    def prepare(self, path: str, cluster_id: str, progress: Progress = do_nothing) -> PreparedDisk:
        """See DiskDirectories."""
        self._blocking(local_devices.check_new_device, path)
        marker = self._blocking(recovery.prepare_device, self._files(path), cluster_id, NODE_ID, self.warn, progress)
        return PreparedDisk(marker.device_id, self.size(path))

    def prepare_known(self, path: str, cluster_id: str, progress: Progress = do_nothing) -> PreparedDisk:
        """As `prepare`, for a disk that was in use. Raises Unavailable when another one is there, or none, and OSError
        for one that hangs."""
        device_id = self.known()[path]
        marker = call_within(limits.PLACE_SECONDS_MAX, recovery.check_marker, self._files(path), cluster_id)
        if marker is None or marker.device_id != device_id:
            there = "is empty" if marker is None else "contains a different disk"
            raise Unavailable(
                f"{path} {there}: mount the original disk, or run `zapfs admin disk replace {shell_word(str(path))}` "
                "to use a new one"
            )
        require_writable(limits.COPY_SECONDS_MAX, Path(path))
        return self.prepare(path, cluster_id, progress)

    def count_needed(self) -> int:
        """How many of the known disks must work so that every object is readable."""
        placement = self._placement()
        spare = min((one.width - one.needed for one in placement.profiles_in_use()), default=0)
        return max(1, len(self.known()) - spare)

    def use(self, disks: Mapping[str, str]) -> None:
        """See DiskDirectories. A disk that was mounted at another path before leaves that one."""
        others = {path: device_id for path, device_id in self._file.read().items() if device_id not in disks.values()}
        self._write({**others, **disks})

    def forget(self, path: str) -> None:
        """See DiskDirectories."""
        self._write({**self._file.read(), path: REMOVED})

    def _write(self, known: Mapping[str, str]) -> None:
        self._file.write(known)
        self._blocking(self.after_change)  # it waits for the commit lock, which another greenlet may have to release

    def health(self, device_id: str) -> DeviceHealth:
        """See DiskDirectories."""
        device = self.opened.get(device_id)
        return _GONE if device is None else device.health()

    def _blocking(self, function: Callable[..., T], *arguments: object) -> T:
        if not self.is_serving:
            return function(*arguments)
        with closing(ThreadPool(1)) as native:  # not a shared pool, because the disk may hang
            return native.call(function, *arguments)

    def _files(self, path: str) -> DeviceFiles:
        return local_devices.disk_files(self._settings, path)

    # --- devices

    def open_all(self, cluster_id: str) -> None:
        """Open every disk now, as far as it responds in time."""
        self._cluster_id = cluster_id
        self._follow()
        gevent.joinall([gevent.spawn(one.check_health) for one in self.opened.values()], limits.DEVICE_CALL_SECONDS_MAX)

    def close(self) -> None:
        """Close all disks at the same time."""
        gevent.joinall([gevent.spawn(device.close) for device in self.opened.values()])

    def device(self, number: int) -> DeviceStore:
        """The device with this number in the layout. Raises Unavailable."""
        known = self._placement().devices.get(number)
        opened = None if known is None or known.state == OUT else self.opened.get(known.device_id)
        if opened is None:
            raise Unavailable(f"disk {number} is not in use")
        return opened

    def is_up(self, number: int) -> bool:
        """Whether this process can use the device."""
        known = self._placement().devices.get(number)
        return known is not None and self.health(known.device_id).status == DEVICE_UP

    def count_up(self) -> int:
        """The number of devices that take new data and work."""
        devices = self._placement().devices.values()
        return sum(one.state == IN and self.health(one.device_id).status == DEVICE_UP for one in devices)

    def poll(self) -> None:
        """Use what changed in the list of disks, and start a check of each. One that hangs does not delay the others.
        To be called every DEVICE_CHECK_SECONDS."""
        if self._file.has_changed():
            self._follow()
        follow_moved(self.opened.values())
        for device in self.opened.values():
            gevent.spawn(device.check_health)

    def _follow(self) -> None:
        """Open devices that are new, and close those that are no longer used."""
        known = {device_id: path for path, device_id in self.known().items()}
        for device_id in self.opened.keys() - known.keys():
            gevent.spawn(self.opened.pop(device_id).close)
        for device_id, device in self.opened.items():
            if str(device.root) != known[device_id]:
                device.move_to(Path(known[device_id]), "")
        for device_id in known.keys() - self.opened.keys():
            owner = self._cluster_id, NODE_ID
            self.opened[device_id] = IsolatedDevice(device_id, self._files(known[device_id]), owner, time.monotonic)
            self.opened[device_id].neighbours = self.opened.values


def open_chunks(
    settings: StorageOptions, disks: ServerDisks, placement: Callable[[], Placement], offload: ThreadPool
) -> ClusterChunkStore | GrownChunkStore:
    """The chunk store over opened disks; also over the data directory while that has chunks from before there were
    disks. Close it before the disks."""
    placed = ClusterChunkStore(
        PlacementDeps(
            placement=placement,
            device=disks.device,
            codec=codecs.codec_for,
            compressor=Zstd(),
            repair_queue=local_devices.repair_queue(settings),
            offload=offload,
            now_s=time.monotonic,
            is_local=lambda _: True,
            is_node_up=disks.is_up,
            devices_up=disks.count_up,
            fragment_bytes=settings.worker_budget.buffer_bytes,
        )
    )
    if not exists(DataDir(settings.data_dir).device):
        return placed
    return GrownChunkStore(placed, stores.open_chunks(settings, offload))
