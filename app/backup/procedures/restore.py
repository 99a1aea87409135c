"""Restores a backup as a server, into an empty data directory and empty devices, of any number.

The data directory gets its marker last, so no server starts on a partial restore. Until then `restoring/` has the
progress, and the same command resumes. See docs/internals/backup.md.
"""

import json
import os
import shutil
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, contextmanager
from dataclasses import replace
from pathlib import Path

from app.adapters.cluster.local import StateFileFollower, StateFileWriter
from app.adapters.storage.recovery import read_marker
from app.backup.procedures import master_keys, offline
from app.backup.procedures.chunk_restore import ChunkRestore
from app.backup.procedures.offline import ObjectList
from app.backup.procedures.restore_source import (
    LOST_OBJECTS,
    OpenBackup,
    RestoreRequest,
    open_backup,
    profile_command,
    without_object_data,
)
from app.backup.procedures.revived_keys import KEYS_FILE, active_secrets, report_keys, with_root_key
from app.backup.procedures.target_database import TargetDatabase
from app.backup.rules.manifests import BackupManifest
from app.backup.stores.chunk_map import ChunkMap
from app.core.cluster import ClusterState
from app.core.placement.cluster_map import (
    EMPTY_PLACEMENT,
    STANDARD,
    Placement,
)
from app.core.placement.local_disks import profile_for_disks
from app.operations.clock import CLOCK_AND_IDS, new_id, now_ms
from app.operations.node import credentials, data_dir
from app.operations.node.credentials import sealer_of
from app.operations.node.data_dir import RESTORING, CannotStart, DataDir
from app.operations.node.root_history import RootKeyHistory
from app.operations.options import NodeOptions
from app.operations.storage import local_devices
from app.operations.storage.disk_preparation import prepare_storage
from app.runtime.durable_files import make_directory, sync_directory, write_durably
from app.runtime.new_directories import is_litter
from app.runtime.presence import exists, is_dir
from app.runtime.tasks import ThreadPool

PLAN = "plan.json"
_IGNORED = frozenset({data_dir.LOCK})


def unfinished_backup(settings: NodeOptions) -> str:
    """The name of the backup whose restore was interrupted in this data directory, "" for none."""
    return str(read_plan(settings).get("backup", ""))


def restore_backup(settings: NodeOptions, request: RestoreRequest, offload: ThreadPool) -> ObjectList:
    """Returns the objects whose data the backup lacks. Raises CannotStart, MigrationError, StoreError, OSError,
    sqlite3.Error."""
    directory, target = DataDir(settings.data_dir), TargetDatabase(settings, request)
    work = directory.root / RESTORING
    if request.manifest.metadata_only:
        raise without_object_data(request.manifest)
    with _claimed(settings, request), open_backup(settings, request, work, offload) as backup:
        if settings.metadata_url:
            target.require_unused()
        keys = credentials.unique_keys([*request.keys[:1], *backup.keys])  # an older backup may have a retired key
        if master_keys.is_key_configured(settings):
            keys = credentials.master_keys(settings, directory, create=False)
        configured = dict([settings.root_keys] if settings.root_keys else [])
        backup.require_new_keys(configured, "set another root_access_key and root_secret_key, or neither")
        backup.fetch_database()
        state = _prepare_server(settings, backup.state_for(sealer_of(keys)), keys, request)
        if problem := credentials.undecryptable(state, keys):
            raise CannotStart(f"the interrupted restore used another master key: {problem}")
        resumed = "the interrupted restore has kept it. Empty the data directory and the devices"
        backup.require_new_keys(active_secrets(state, sealer_of(keys)), resumed)
        if request.disables_keys:
            _forbid_root_keys(directory, backup, state)
        target.claim()
        with closing(ChunkMap(work / "chunks.db")) as moved:
            with offline.open_chunks(settings, state, offload) as chunks:
                copying = ChunkRestore(backup, moved, chunks, state.placement)
                copying.resume_on_own_devices()
                copying.run(is_in_place=False)
            request.progress.begin("updating the database")
            lost = offline.write_object_list(
                moved.lost_objects(backup.database, request.manifest.database.damaged_objects),
                directory.root / LOST_OBJECTS,
            )
            moved.rewrite(backup.database)
        backup.finish_database(sealer_of(keys), {}, is_new=True)
        target.install(backup.database)
        request.report(report_keys(backup.state, state, directory.root / KEYS_FILE))
    return lost


# --- the target


def read_plan(settings: NodeOptions) -> dict[str, object]:
    """The plan of an interrupted restore; empty without one. Raises CannotStart."""
    try:
        return dict(json.loads((settings.data_dir / RESTORING / PLAN).read_bytes()))
    except (FileNotFoundError, NotADirectoryError):
        return {}
    except (ValueError, TypeError) as error:
        raise CannotStart(
            f"{settings.data_dir / RESTORING} is damaged: empty the data directory and devices"
        ) from error


def _plan(settings: NodeOptions, manifest: BackupManifest) -> dict[str, object]:
    return {"backup": manifest.name, "database": manifest.database.digest, "devices": sorted(settings.devices)}


def _require_empty(settings: NodeOptions, manifest: BackupManifest) -> None:
    """Raises CannotStart unless the directories are empty, or hold an interrupted restore of the same backup."""
    begun = {} if exists(settings.data_dir / data_dir.MARKER) else read_plan(settings)
    if begun and begun != _plan(settings, manifest):
        raise CannotStart(
            f"{settings.data_dir} has an unfinished restore of backup {begun.get('backup')} to devices "
            f"{begun.get('devices')}: repeat that command, or empty the data directory and those devices"
        )
    for standby in (Path(path, "server") for path in settings.standby_dirs):
        if exists(standby) and any(standby.iterdir()):
            raise CannotStart(f"{standby} has the standby of another server: set standby_dirs to empty directories")
    devices = [Path(path) for path in settings.devices]
    for root in () if begun else (settings.data_dir, *devices):
        ignored = _IGNORED | ({RESTORING} if root == settings.data_dir else set())
        for path in root.iterdir() if exists(root) else ():
            if (
                path.name not in ignored
                and not is_litter(path.name)
                and not (is_dir(path) and _only_holds(path, devices))
            ):
                raise CannotStart(f"{root} is not empty (it contains {path.name}): a restore needs empty directories")


def _only_holds(path: Path, devices: Sequence[Path]) -> bool:
    """Whether a directory is one of the devices, which are checked separately, or has nothing but devices."""
    is_above = any(device.is_relative_to(path) for device in devices)
    return path in devices or (is_above and all(_only_holds(child, devices) for child in path.iterdir()))


@contextmanager
def _claimed(settings: NodeOptions, request: RestoreRequest) -> Iterator[None]:
    """Lock the empty data directory. If the body succeeds, the directory becomes one that a server starts on."""
    root = settings.data_dir
    data_dir.require_mounted(root, *map(Path, settings.devices))
    _require_empty(settings, request.manifest)
    data_dir.require_suitable(root)
    make_directory(root / RESTORING, 0o700, parents=True)
    lock = data_dir.take_lock(root)
    try:
        _require_empty(settings, request.manifest)
        yield
        give_to_owner(root, [root, *map(Path, settings.devices)])
        data_dir.create_marker(root, new_id().hex(), now_ms())
        give_to_owner(root, [root / data_dir.MARKER])
        shutil.rmtree(root / RESTORING)
        sync_directory(root)
    except BaseException:
        if not exists(root / RESTORING / PLAN):  # nothing but `restoring` was written
            shutil.rmtree(root / RESTORING, ignore_errors=True)
        raise
    finally:
        os.close(lock)


def give_to_owner(root: Path, paths: Sequence[Path]) -> None:
    """After a restore by root, the files belong to the user who owns the data directory."""
    owner = root.stat()
    if os.geteuid() == 0 and owner.st_uid != 0:
        for top in paths:
            for path in (top, *top.rglob("*")):
                if path.name != "lost+found":
                    os.lchown(path, owner.st_uid, owner.st_gid)


def _prepare_server(
    settings: NodeOptions, original: ClusterState, keys: Sequence[bytes], request: RestoreRequest
) -> ClusterState:
    """Write the master key and the control state, and enter the devices into a new layout."""
    directory = DataDir(settings.data_dir)
    work = directory.root / RESTORING
    write_durably(work / PLAN, json.dumps(_plan(settings, request.manifest)).encode())
    data_dir.create_directories(directory)
    if not master_keys.is_key_configured(settings):
        write_durably(directory.secrets / credentials.MASTER_KEY_FILE, master_keys.key_file_content(keys))
    if not any(directory.cluster.iterdir()):
        shutil.rmtree(work / "cluster", ignore_errors=True)
        state = replace(
            original,
            cluster_id="",
            database_id="",
            database_position=0,
            partition_positions=(),
            placement=EMPTY_PLACEMENT,
            formats=original.formats if original.is_finalized else 0,
        )
        if request.disables_keys and not settings.root_keys:
            root = credentials.generate_root(directory, sealer_of(keys))
            state = with_root_key(state, root, sealer_of(keys), now_ms())
            for line in credentials.credential_lines(root):
                request.show(line)
        offline.write_control_state(work / "cluster", state)
        (work / "cluster").replace(directory.cluster)
        sync_directory(directory.root)
    prepare_storage(settings, CLOCK_AND_IDS, request.say)
    for device in local_devices.host_devices(settings):
        if read_marker(device) is None:
            raise CannotStart(f"{device.root} has lost the data of the interrupted restore: mount its disk")
    _restore_profiles(settings, original.placement, request.say)
    return StateFileFollower(directory.cluster).state()


def _forbid_root_keys(directory: DataDir, backup: OpenBackup, state: ClusterState) -> None:
    """The settings of the service may still have a stolen pair that this command cannot see."""
    history = RootKeyHistory(directory.secrets / credentials.HISTORY_FILE)
    root = credentials.root_account(backup.state)
    for key in root.keys if root else ():
        secret = sealer_of(backup.keys).unseal(key.access_key, key.sealed_secret)
        history.record_removed(credentials.RootCredentials(key.access_key, secret))
    history.save(state)


def _restore_profiles(settings: NodeOptions, original: Placement, say: Callable[[str], object]) -> None:
    """Define the storage classes that the operator had defined; with the default redundancy if disks are too few."""
    disks = len(settings.devices)
    defaults = [profile_for_disks(count) for count in range(1, len(original.devices) + 1)]
    with closing(StateFileWriter(DataDir(settings.data_dir).cluster)) as cluster:
        submitter = credentials.command_submitter(cluster, CLOCK_AND_IDS)
        for name, number in original.classes.items():
            profile = replace(original.profiles[number], number=0)
            if name != STANDARD or not (original.automatic or profile in defaults):
                command = profile_command(profile, disks, profile_for_disks(max(1, disks)), say)
                if disks:
                    submitter.submit(command)
