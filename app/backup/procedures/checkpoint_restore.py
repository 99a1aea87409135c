"""Replaces a stopped server's database with a metadata checkpoint, and determines which objects are lost.

Everything is prepared and assessed in `recovering/` of the data directory. What is replaced moves to `set-aside/`. No
object data is changed.
"""

import fcntl
import os
import shutil
import sqlite3
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager, suppress
from dataclasses import dataclass, field, replace
from itertools import chain, islice
from pathlib import Path
from typing import Final, NamedTuple

from app.adapters.cluster.state_journal import read_recovered_state
from app.adapters.standby.set_aside import new_folder
from app.adapters.storage import recovery
from app.adapters.storage.device_files import DeviceFiles
from app.backup.procedures import master_keys, offline, stored_checkpoints
from app.backup.procedures.offline import ObjectList
from app.backup.procedures.rollback_harm import Rollback, control_state_harm, database_harm
from app.backup.rules.manifests import KEY_BYTES
from app.backup.rules.progress import Progress
from app.backup.services.chunks import is_readable
from app.backup.stores import checkpoints
from app.backup.stores.checkpoints import Checkpoint
from app.backup.stores.chunk_map import ChunkMap, finish_database, newer_objects
from app.backup.stores.files import private_opener
from app.backup.stores.snapshot import SqliteSnapshot
from app.core import limits
from app.core.cluster import ClusterState
from app.core.errors import Corrupt, Missing, StoreError
from app.core.garbage_collection import PAUSE_NOTE, Pause
from app.core.harm import Harm, require_consent, summarize
from app.core.model import ChunkEntry
from app.operations.clock import new_id, now_ms
from app.operations.database.database_recovery import accept_database
from app.operations.node import credentials, data_dir, server_places
from app.operations.node.credentials import root_account
from app.operations.node.data_dir import CannotStart, DataDir, DataDirInUse
from app.operations.options import NodeOptions
from app.operations.storage import known_devices
from app.operations.storage.disk_preparation import recover_storage
from app.operations.storage.known_devices import REMOVED, KnownDevices
from app.ports.storage import ChunkStore
from app.runtime.durable_files import make_directory, sync_directory, sync_file, write_durably
from app.runtime.new_directories import is_litter
from app.runtime.presence import exists
from app.runtime.tasks import ThreadPool
from app.runtime.telemetry.tolerated import warn_on_error

_STAGE: Final = "recovering"
_LOST: Final = "lost-objects.jsonl"
_NEWER: Final = "newer-objects.jsonl"
_EXAMPLES_MAX: Final = 1_000  # of each harm; the operator needs the names to apply the protection again
_KEY: Final = f"secrets/{credentials.MASTER_KEY_FILE}"


class CheckpointRestoreRequest(NamedTuple):
    """The parameters of a checkpoint restore.

    `candidates`: the first one with an intact copy is used. `keys`: master keys that the operator gave.
    `with_control_state`: use the checkpoint's even if a newer one exists. `allow`: the accepted kinds of harm.
    `show_harm`: called before anything is changed or refused.
    """

    candidates: Sequence[Checkpoint]
    keys: Sequence[bytes]
    with_control_state: bool
    dry_run: bool
    progress: Progress
    say: Callable[[str], object]
    allow: Sequence[str]
    show_harm: Callable[[Sequence[Harm]], object]


@dataclass(slots=True)
class CheckpointRestoreReport:
    """The result of a checkpoint restore.

    `lost`: objects of the checkpoint whose data is gone. `newer`: objects that only the replaced database has; None
    if that cannot be read. `unnamed_…`: data on the devices that the checkpoint does not refer to.
    """

    checkpoint: Checkpoint
    lost: ObjectList = field(default_factory=ObjectList)
    newer: ObjectList | None = None
    unnamed_chunks: int = 0
    unnamed_bytes: int = 0
    set_aside: Path | None = None
    has_tiers: bool = False

    @property
    def has_losses(self) -> bool:
        """Whether anything is known to be lost."""
        return bool(self.lost.count or self.unnamed_chunks or (self.newer and self.newer.count))


def restore_checkpoint(
    settings: NodeOptions, request: CheckpointRestoreRequest, offload: ThreadPool
) -> CheckpointRestoreReport:
    """Raises CannotStart, CommandRefused, StoreError, OSError, sqlite3.Error."""
    current = stored_checkpoints.database_directory(settings)
    with _stopped(settings, current) as stage:
        checkpoint, source = _unpack(request, stage)
        state, lost_keys = _stage_control_state(settings, current, (checkpoint, source), request)
        staged = _stage_devices(settings, checkpoint, state, request.say)
        report = CheckpointRestoreReport(checkpoint, has_tiers=bool(state.tiers))
        with closing(ChunkMap(stage.root / "chunks.db")) as moved:
            with (
                closing(SqliteSnapshot(stage.database)) as snapshot,
                offline.open_chunks(staged, state, offload) as chunks,
            ):
                _assess(_Stored(snapshot, chunks, state), moved, report, request.progress)
            lost = moved.lost_objects(stage.database, checkpoint.manifest.database.damaged_objects)
            report.lost = offline.write_object_list(lost, stage.root / _LOST)
            with suppress(sqlite3.Error):  # the report then says that the replaced database cannot be read
                replaced = newer_objects(DataDir(current).database, stage.database)
                report.newer = offline.write_object_list(replaced, stage.root / _NEWER)
            rollback = Rollback(DataDir(current).database, stage.database, state, moved.is_lost, now_ms())
            _review(chain(lost_keys, database_harm(rollback)), request)
            if request.dry_run:
                return report
            moved.rewrite(stage.database)
        _install(settings, stage, report, request.say)
    return report


def restore_control_state(settings: NodeOptions, request: CheckpointRestoreRequest) -> bool:
    """Restore only the master key and the control state, as far as they are lost. The database is not changed. Returns
    whether the control state was replaced. Raises as `restore_checkpoint`."""
    root = settings.data_dir
    if (current := stored_checkpoints.database_directory(settings)).resolve() != root.resolve():
        raise CannotStart(
            f"the database has been in {current} since a failover; `zapfs database status` shows the next step"
        )
    with _stopped(settings, root) as stage:
        if not exists(DataDir(root).database):
            raise CannotStart(f"{root} has no database to keep: repeat the command without --keep-database")
        checkpoint, source = _unpack(request, stage)
        state, lost_keys = _stage_control_state(settings, root, (checkpoint, source), request)
        surviving = _surviving_states([root], checkpoint.manifest.root_id, request)
        is_replaced = not surviving or surviving[0][0].version != state.version
        in_layout = {device.device_id for device in state.placement.devices.values()}
        if is_replaced and set(stored_checkpoints.known_devices(settings).values()) - in_layout - {REMOVED}:
            raise CannotStart(
                "disks were added after this checkpoint, so its control state does not match the database"
            )
        _review(lost_keys, request)
        if not request.dry_run:
            kept = new_folder(root, now_ms())
            for name in (_KEY, "cluster") if is_replaced else (_KEY,):
                if exists(stage.root / name):
                    if exists(root / name, follow_symlinks=False):
                        _move(root / name, kept / name)
                    _move(stage.root / name, root / name)
            if any(kept.iterdir()):
                request.say(f"The replaced files are in {kept}.")
            else:
                kept.rmdir()
    return is_replaced


def _review(found: Iterable[Harm], request: CheckpointRestoreRequest) -> None:
    harms = summarize(found, request.allow, _EXAMPLES_MAX)
    request.show_harm(harms)
    if not request.dry_run:
        require_consent(harms)


@contextmanager
def _stopped(settings: NodeOptions, current: Path) -> Iterator[DataDir]:
    """Keep the server from starting, and provide an empty staging directory. Raises DataDirInUse."""
    root = settings.data_dir
    data_dir.check_creation("data_dir", root, initialize=True)
    make_directory(root, parents=True)
    names = {path.name for path in root.iterdir() if not is_litter(path.name)} - {data_dir.LOCK}
    if names and not names & {data_dir.MARKER, _STAGE, checkpoints.FOLDER, "metadata", "cluster", "server.json"}:
        raise CannotStart(f"{root} is not empty and not a ZapFS data directory")
    if original := server_places.survey_places(settings, is_accepting=True).original:
        raise CannotStart(f"{root} is a copy of {original}; start `zapfs server` on it first")
    with ExitStack() as stack:
        for directory in dict.fromkeys([root.resolve(), current.resolve()]):
            stack.callback(os.close, data_dir.take_lock(directory))
        for path in {*settings.devices, *stored_checkpoints.known_devices(settings)}:
            with (
                warn_on_error("the lock of a device cannot be checked", OSError),
                suppress(FileNotFoundError),
                Path(path, "lock").open("rb") as lock,
            ):
                try:
                    fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
                except BlockingIOError:
                    raise DataDirInUse(f"device {path} is in use by a running server") from None
        stage = DataDir(root / _STAGE)
        shutil.rmtree(stage.root, ignore_errors=True)
        stack.callback(shutil.rmtree, stage.root, ignore_errors=True)
        stage.root.mkdir(mode=0o700)
        for directory in (stage.database.parent, stage.secrets, stage.run):
            directory.mkdir(mode=0o700)
        yield stage


def _unpack(request: CheckpointRestoreRequest, stage: DataDir) -> tuple[Checkpoint, Path]:
    """Write the database of the first intact copy; returns its checkpoint and its directory."""
    request.progress.begin("verifying the checkpoint")
    for checkpoint in request.candidates:
        for directory in checkpoint.copies:
            try:
                with open(stage.database, "wb", opener=private_opener) as file:
                    checkpoints.verify_copy(directory, checkpoint.manifest, file)
                    file.flush()
                    os.fsync(file.fileno())
                with closing(SqliteSnapshot(stage.database)) as snapshot:
                    snapshot.verify()
            except Corrupt as error:
                request.say(f"skipping a damaged copy of checkpoint {checkpoint.manifest.name}: {error}")
            else:
                return checkpoint, directory
    raise Corrupt("no intact copy was found; nothing was changed")


# --- control state, master key and devices


def _stage_control_state(
    settings: NodeOptions, current: Path, chosen: tuple[Checkpoint, Path], request: CheckpointRestoreRequest
) -> tuple[ClusterState, list[Harm]]:
    """Stage the newest usable control state, and a master key file that decrypts it. A newer state than the
    checkpoint's has the present layout of the disks, and does not revive deleted access keys. Also returns the harm
    of replacing the newest surviving state."""
    manifest, source = chosen[0].manifest, chosen[1]
    stage = DataDir(settings.data_dir / _STAGE)
    standbys = [Path(disk, "server") for disk in (*settings.devices, *settings.standby_dirs)]
    places = list(dict.fromkeys([current, settings.data_dir, *standbys]))
    key_sets = _key_sets(settings, request.keys, [*(place / _KEY for place in places), source / checkpoints.MASTER_KEY])
    surviving = _surviving_states(places, manifest.root_id, request)
    usable = (
        (state, place, keys)
        for state, place in surviving
        for keys in key_sets
        if not credentials.undecryptable(state, keys)
    )
    found = None if request.with_control_state else next(usable, None)
    if found is not None and found[0].version >= manifest.control_version:
        state, place, keys = found
        request.say(f"control state: keeping the one in {place}")
    else:
        document = (source / checkpoints.CONTROL_STATE).read_bytes()
        state, keys = master_keys.decrypt_state(
            document, (key for keys in key_sets for key in keys), manifest.master_keys
        )
        if surviving and (newest := surviving[0][0]).version > state.version:
            state = replace(state, version=newest.version + 1, cluster_id=newest.cluster_id, placement=newest.placement)
        state = replace(state, formats=max(each.formats for each in (state, *(found for found, _ in surviving))))
        request.say(
            "control state: restoring it from the checkpoint; later changes to accounts, keys and policies are lost"
        )
    offline.write_control_state(stage.cluster, state)
    if not master_keys.is_key_configured(settings):
        write_durably(stage.root / _KEY, master_keys.key_file_content(keys))
    return state, list(control_state_harm(surviving[0][0], state)) if surviving else []


def _key_sets(settings: NodeOptions, given: Sequence[bytes], files: Sequence[Path]) -> list[list[bytes]]:
    """The keys of each source, most recent source first. A server with a configured key reads no other."""
    if master_keys.is_key_configured(settings):
        return [list(credentials.master_keys(settings, DataDir(settings.data_dir), create=False))]
    found = [list(given)] if given else []
    for path in files:
        with suppress(CannotStart):
            found.append(
                list(dict.fromkeys([*master_keys.read_key_file(path), *settings.iam_master_keys_decrypt_only]))
            )
    return found


def _surviving_states(
    places: Sequence[Path], root_id: str, request: CheckpointRestoreRequest
) -> list[tuple[ClusterState, Path]]:
    """The readable control states of this server, newest first."""
    found = []
    for place in places:
        # A missing state is a reason for the restore. An unreadable one may be newer than the one that is used.
        with warn_on_error("a copy of the control state cannot be read", StoreError, OSError), suppress(Missing):
            state = read_recovered_state(DataDir(place).cluster)
            root = root_account(state)
            if root is not None and root.canonical_id == root_id:
                found.append((state, place))
            elif root is not None and not request.with_control_state:
                raise CannotStart(
                    f"the checkpoint and the control state in {place} belong to different servers. If the "
                    "checkpoint is the right one, add --with-control-state"
                )
    return sorted(found, key=lambda each: each[0].version, reverse=True)


def _stage_devices(
    settings: NodeOptions, checkpoint: Checkpoint, state: ClusterState, say: Callable[[str], object]
) -> NodeOptions:
    """Find the devices by their ids and recover their indexes. Returns settings for the staging directory."""
    staged = replace(settings, data_dir=settings.data_dir / _STAGE)
    if exists(DataDir(settings.data_dir).device):
        DataDir(staged.data_dir).device.parent.symlink_to(DataDir(settings.data_dir).device.parent)
    ids = {device.device_id for device in state.placement.devices.values()}
    recorded = stored_checkpoints.known_devices(settings) or checkpoint.manifest.devices
    present: dict[str, str] = {}
    for path in dict.fromkeys([*settings.devices, *recorded]):
        with warn_on_error("a device cannot be read", OSError, StoreError):
            marker = recovery.read_marker(DeviceFiles(Path(path)))
            if marker is not None and marker.device_id in ids and marker.device_id not in present.values():
                present[path] = marker.device_id
    absent = {path: each for path, each in recorded.items() if path not in present and each not in present.values()}
    absent = {path: each for path, each in absent.items() if each in ids or each == REMOVED}
    if ids and not present:
        raise CannotStart("none of the devices of this checkpoint was found: mount them and list them with --devices")
    for path in (path for path, each in absent.items() if each != REMOVED):
        say(f"device {path} is missing; objects that depend on it are reported as lost")
    KnownDevices(staged.data_dir).write(present | absent)
    recover_storage(staged)
    return staged


# --- what is lost


class _Stored(NamedTuple):
    snapshot: SqliteSnapshot
    chunks: ChunkStore
    state: ClusterState

    def is_readable(self, entry: ChunkEntry) -> bool:
        profile = self.state.placement.profile(entry.blob_id)
        return is_readable(self.chunks, entry, 1 if profile is None else profile.needed)


def _assess(stored: _Stored, moved: ChunkMap, report: CheckpointRestoreReport, progress: Progress) -> None:
    """Look for every chunk of the checkpoint. One that was rewritten since, as after adding disks or uploading it
    again, is found by its hash."""
    snapshot = stored.snapshot
    progress.begin("listing the devices")
    for name in stored.chunks.names():
        named = {entry.blob_id for entry in snapshot.chunks_with_key(name.chunk_id[:KEY_BYTES])}
        if name.blob_id not in named and not snapshot.is_released(name.blob_id):
            moved.add_unnamed(name.chunk_id, name.blob_id)
    progress.begin("looking for object data", sum(entry.length for entry in snapshot.chunks()))
    for entry in snapshot.chunks():
        if not stored.is_readable(entry):
            others = [ChunkEntry(*ids, entry.length) for ids in moved.unnamed(entry.chunk_id[:KEY_BYTES])]
            others += [other for other in snapshot.chunks_with_key(entry.chunk_id[:KEY_BYTES]) if other != entry]
            substitute = next(filter(stored.is_readable, others), None)
            moved.record(entry.chunk_id, substitute or entry, lost=substitute is None)
        progress.advance(entry.length)
    unnamed = moved.unnamed()
    while page := [blob_id for _, blob_id in islice(unnamed, limits.SWEEP_ROWS)]:
        report.unnamed_chunks += len(page)
        report.unnamed_bytes += sum(each.stored_bytes for each in stored.chunks.footprints(page))


# --- the replacement


def _install(
    settings: NodeOptions, stage: DataDir, report: CheckpointRestoreReport, say: Callable[[str], object]
) -> None:
    """The database moves out first and in last, so an interruption never leaves a mixture that a server starts on."""
    root, reason = settings.data_dir, f"checkpoint {report.checkpoint.manifest.name} was restored"
    finish_database(stage.database, {PAUSE_NOTE: Pause(reason, now_ms(), lifecycle=True).encode()}, is_new_server=False)
    sync_file(stage.database)
    sync_directory(stage.database.parent)
    kept = report.set_aside = new_folder(root, now_ms())
    names = [name for name in ("metadata", "cluster", _KEY, known_devices.FILE) if exists(stage.root / name)]
    for name in names:
        if exists(root / name, follow_symlinks=False):
            _move(root / name, kept / name)
    for name in reversed(names):
        _move(stage.root / name, root / name)
    for objects in (report.lost, report.newer):
        if objects is not None and objects.file is not None:
            objects.file = _move(objects.file, kept / objects.file.name)
    if data_dir.read_owner(root) is None:
        data_dir.create_marker(root, new_id().hex(), now_ms())
    data_dir.create_directories(DataDir(root))
    accept_database(settings, reason, say)


def _move(source: Path, target: Path) -> Path:
    make_directory(target.parent, 0o700)
    source.rename(target)
    sync_directory(target.parent)
    sync_directory(source.parent)
    return target
