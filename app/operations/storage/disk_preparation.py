"""Before `zapfs server` starts: its disks are checked, recovered and entered into the layout."""

import shutil
from collections.abc import Callable
from contextlib import closing, suppress
from pathlib import Path

from app.adapters.cluster.local import StateFileWriter
from app.adapters.storage.recovery import abandon_locks, recover
from app.core.callbacks import do_nothing
from app.core.errors import CommandRefused, Conflict, Full, Unavailable
from app.core.limits import PLACE_SECONDS_MAX
from app.core.placement.cluster_map import STANDARD, ZSTD, Placement
from app.operations.node.credentials import command_submitter
from app.operations.node.data_dir import DataDir
from app.operations.options import StorageOptions
from app.operations.storage import local_devices, stores
from app.operations.storage.parallel_recovery import progress_lines, recover_all
from app.operations.storage.server_disks import ServerDisks, uses_disks
from app.ports.storage import PreparedDisk
from app.runtime import physical_disks
from app.runtime.presence import exists
from app.runtime.side_thread import require_writable
from app.services.cluster.disks import DiskChanges
from app.services.context import ClockAndIds

PrintLine = Callable[[str], object]


def prepare_storage(settings: StorageOptions, sources: ClockAndIds, warn: PrintLine) -> None:
    """Make the disks ready, or the one device in the data directory. `warn` gets a line for each disk that is missing.
    Raises StoreError, OSError."""
    if not uses_disks(settings):
        recover(stores.server_device(settings), warn, progress_lines(settings.data_dir, warn))
        return
    directory = DataDir(settings.data_dir)
    if exists(directory.device):
        _recover_former_device(settings, directory, warn)
    with closing(StateFileWriter(directory.cluster)) as cluster:
        disks = ServerDisks(settings, lambda: cluster.state().placement)
        changes = DiskChanges(command_submitter(cluster, sources), disks, compression=settings.compression)
        try:
            _enter_disks(settings, disks, changes, warn)
        except CommandRefused as error:
            raise Conflict(error.message) from error
        standard = cluster.state().placement.profile_for(STANDARD)
        if settings.compression == ZSTD and standard is not None and standard.compression != ZSTD:
            warn(
                "compression is set, but the storage class STANDARD already exists without it; enable it with `zapfs "
                "admin cluster profile STANDARD REDUNDANCY --compression zstd`"
            )


def _recover_former_device(settings: StorageOptions, directory: DataDir, warn: PrintLine) -> None:
    """The chunks from before there were disks; the directory is removed once all of them were moved."""
    recover(stores.server_device(settings), warn, progress_lines(settings.data_dir, warn))
    if not any((directory.device / "segments").iterdir()):
        shutil.rmtree(directory.device)


def abandon_disk_locks(settings: StorageOptions) -> None:
    """During a failover, when killed processes hang on the failed disk. Raises StoreError."""
    for path in ServerDisks(settings, Placement).known():
        with suppress(OSError):  # a disk that fails stays locked, and its recovery reports that
            require_writable(PLACE_SECONDS_MAX, Path(path))
            abandon_locks(Path(path))


def recover_storage(settings: StorageOptions) -> None:
    """Recover all disks that are there, or the one device in the data directory, while no server runs. Raises
    StoreError, OSError."""
    if exists(DataDir(settings.data_dir).device) or not uses_disks(settings):
        recover(stores.server_device(settings))
    paths = ServerDisks(settings, Placement).known()  # the caller's check reports those that are missing
    recover_all(paths, lambda path, _: recover(local_devices.disk_files(settings, path)), len(paths), do_nothing)


def _prepare_known(disks: ServerDisks, cluster_id: str, warn: PrintLine) -> tuple[dict[str, PreparedDisk], list[str]]:
    """The usable disks, and the errors of the others. Raises Conflict for a disk of another server.

    A marker with the right device id and the wrong cluster id is damaged, provided that another disk confirms the
    control state."""
    prepared: dict[str, PreparedDisk] = {}
    errors: dict[str, Exception] = {}
    known = disks.known()
    outcomes = recover_all(
        known, lambda path, progress: disks.prepare_known(path, cluster_id, progress), disks.count_needed(), warn
    )
    for path, outcome in outcomes.items():
        if isinstance(outcome, PreparedDisk):
            prepared[path] = outcome
        elif isinstance(outcome, Conflict) and disks.identify(path) != known[path]:
            raise outcome
        else:
            errors[path] = outcome
    if not prepared and (full := [path for path, error in errors.items() if isinstance(error, Full)]):
        raise Full(
            f"there is no space to update the indexes of {', '.join(full)}. Free a few megabytes on their disks, "
            "without deleting files of ZapFS, and start again"
        )
    for failure in errors.values():
        if isinstance(failure, Conflict) and not prepared:
            raise failure
        warn(f"starting without a disk: {failure}")
    return prepared, [str(failure) for failure in errors.values()]


def _enter_disks(settings: StorageOptions, disks: ServerDisks, changes: DiskChanges, warn: PrintLine) -> None:
    disks.warn = warn
    if moved := disks.find_moved():
        warn(f"the disks at {', '.join(moved)} have changed paths; each is identified by its ID")
    known, cluster_id = disks.known(), changes.found()
    removed = [path for path in settings.devices if disks.is_removed(path)]
    for path in removed:
        warn(f"{path} was removed from this server and is not used: remove it from `devices`, or add it again")
    new = [path for path in settings.devices if path not in known and path not in removed]
    disks.check_new(new)
    prepared, failures = _prepare_known(disks, cluster_id, warn)
    for path in new:
        disk = disks.prepare(path, cluster_id)
        twin = next((other for other, one in prepared.items() if one.device_id == disk.device_id), None)
        if twin is not None:
            raise Conflict(f"{path} and {twin} are the same disk, or one is a copy of the other: list only one of them")
        prepared[path] = disk
    if not prepared:
        raise Unavailable(
            f"all disks are absent: {', '.join(known)} ({'; '.join(failures[:1])}). Mount them and start again"
        )
    disks.use({path: prepared[path].device_id for path in new})
    changes.register(prepared.values())
    changes.use_waiting(returned=[prepared[path].device_id for path in new])
    if not settings.dev:
        backings = {path: physical_disks.backing_of(path) for path in map(Path, prepared)}
        for line in physical_disks.sharing_warnings(backings):
            warn(line)
