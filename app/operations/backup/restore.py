"""Restores a server backup into an empty data directory and empty devices, of any number.

The data directory gets its marker last, so no server starts on a partial restore. Until then `restoring/` has the
progress, and the same command resumes. See docs/internals/backup.md.
"""

import json
import os
import shutil
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, contextmanager
from dataclasses import replace
from itertools import islice
from pathlib import Path
from typing import NamedTuple

from blake3 import blake3
from gevent.pool import Pool

from app.adapters.backup import contents
from app.adapters.backup.blocks import BlockStore
from app.adapters.backup.catalog import Catalog
from app.adapters.backup.chunk_map import ChunkMap, finish_database
from app.adapters.backup.repository import Repository
from app.adapters.backup.snapshot import SqliteSnapshot, file_digest
from app.adapters.cluster.local import StateFileFollower, StateFileWriter
from app.adapters.storage.recovery import read_marker
from app.core import limits
from app.core.backup.manifests import KEY_BYTES, BackupManifest
from app.core.backup.progress import Progress
from app.core.cluster import ClusterState
from app.core.cluster.commands import PutProfile
from app.core.errors import Corrupt, StoreError
from app.core.garbage_collection import PAUSE_NOTE, Pause
from app.core.model import ChunkEntry
from app.core.placement.cluster_map import (
    EMPTY_PLACEMENT,
    STANDARD,
    Placement,
    blob_id_for,
    chunk_id_for,
    fragment_index,
)
from app.core.placement.local_disks import profile_for_disks
from app.operations.backup import master_keys, offline
from app.operations.backup.offline import ObjectList
from app.operations.backup.server_backups import OWNER_NOTE
from app.operations.clock import CLOCK_AND_IDS, new_id, now_ms
from app.operations.node import credentials, data_dir
from app.operations.node.data_dir import RESTORING, CannotStart, DataDir
from app.operations.options import NodeOptions
from app.operations.storage import local_devices
from app.operations.storage.disk_preparation import prepare_storage
from app.ports.storage import BlobName, ChunkStore
from app.runtime.durable_files import sync_directory, sync_file, write_durably
from app.runtime.new_directories import is_litter
from app.runtime.tasks import ThreadPool
from app.services.backup.isolation import ISOLATION_NOTE, RESTORE_PAUSE

_PLAN = "plan.json"
_IGNORED = frozenset({data_dir.LOCK})


class RestoreRequest(NamedTuple):
    """The parameters of a server restore.

    `keys`: master keys that the operator gave besides those of the settings. `say` gets lines for the operator.
    """

    repository: Repository
    manifest: BackupManifest
    keys: Sequence[bytes]
    progress: Progress
    say: Callable[[str], object]


def unfinished_backup(settings: NodeOptions) -> str:
    """The name of the backup whose restore was interrupted in this data directory, "" for none."""
    return str(_read_plan(settings).get("backup", ""))


def restore_backup(settings: NodeOptions, request: RestoreRequest, offload: ThreadPool) -> ObjectList:
    """Returns the objects whose data the backup lacks. Raises CannotStart, StoreError, OSError, sqlite3.Error."""
    directory, manifest = DataDir(settings.data_dir), request.manifest
    work = directory.root / RESTORING
    with (
        _claimed(settings, request),
        closing(Catalog(work / "catalog.db")) as catalog,
        closing(BlockStore(request.repository.files, catalog, offload.call, os.urandom)) as blocks,
    ):
        request.progress.begin("reading the destination")
        blocks.load(request.progress)
        keys = [*request.keys, *master_keys.available_keys(settings)]
        document = contents.read_small_file(blocks, manifest.control_blocks)
        original, keys = master_keys.decrypt_state(document, keys, manifest.master_keys)
        _require_configured_keys(settings, original)
        _restore_database(blocks, request, work / "zapfs.db")
        state = _prepare_server(settings, original, keys, request)
        with closing(ChunkMap(work / "chunks.db")) as moved:
            with (
                closing(SqliteSnapshot(work / "zapfs.db")) as snapshot,
                offline.open_chunks(settings, state, offload) as chunks,
            ):
                _ChunkRestore(snapshot, moved, chunks, original.placement, state.placement).run(blocks, request)
            request.progress.begin("updating the database")
            lost = offline.write_object_list(
                moved.lost_objects(work / "zapfs.db", request.manifest.database.damaged_objects),
                directory.root / "lost-objects.jsonl",
            )
            moved.rewrite(work / "zapfs.db")
        _install_database(settings, request, work / "zapfs.db")
    return lost


# --- the target


def _read_plan(settings: NodeOptions) -> dict[str, object]:
    try:
        return dict(json.loads((settings.data_dir / RESTORING / _PLAN).read_bytes()))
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
    begun = {} if (settings.data_dir / data_dir.MARKER).exists() else _read_plan(settings)
    if begun and begun != _plan(settings, manifest):
        raise CannotStart(
            f"{settings.data_dir} has an unfinished restore of backup {begun.get('backup')} to devices "
            f"{begun.get('devices')}: repeat that command, or empty the data directory and those devices"
        )
    devices = [Path(path) for path in settings.devices]
    for root in () if begun else (settings.data_dir, *devices):
        ignored = _IGNORED | ({RESTORING} if root == settings.data_dir else set())
        for path in root.iterdir() if root.exists() else ():
            if (
                path.name not in ignored
                and not is_litter(path.name)
                and not (path.is_dir() and _only_holds(path, devices))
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
    (root / RESTORING).mkdir(mode=0o700, parents=True, exist_ok=True)
    lock = data_dir.take_lock(root)
    try:
        _require_empty(settings, request.manifest)
        yield
        _give_to_owner(root, [root, *map(Path, settings.devices)])
        data_dir.create_marker(root, new_id().hex(), now_ms())
        _give_to_owner(root, [root / data_dir.MARKER])
        shutil.rmtree(root / RESTORING)
    except BaseException:
        if not (root / RESTORING / _PLAN).exists():  # nothing but `restoring` was written
            shutil.rmtree(root / RESTORING, ignore_errors=True)
        raise
    finally:
        os.close(lock)


def _give_to_owner(root: Path, paths: Sequence[Path]) -> None:
    """After a restore by root, the files belong to the user who owns the data directory."""
    owner = root.stat()
    if os.geteuid() == 0 and owner.st_uid != 0:
        for top in paths:
            for path in (top, *top.rglob("*")):
                if path.name != "lost+found":
                    os.lchown(path, owner.st_uid, owner.st_gid)


def _require_configured_keys(settings: NodeOptions, state: ClusterState) -> None:
    """A server with a configured master key reads no other, so that one must fit."""
    if master_keys.is_key_configured(settings):
        keys = credentials.master_keys(settings, DataDir(settings.data_dir), create=False)
        if problem := credentials.undecryptable(state, keys):
            raise CannotStart(
                f"the master key in {master_keys.key_location(settings)} does not match the backup: {problem}"
            )


def _prepare_server(
    settings: NodeOptions, original: ClusterState, keys: Sequence[bytes], request: RestoreRequest
) -> ClusterState:
    """Write the master key and the control state, and enter the devices into a new layout."""
    directory = DataDir(settings.data_dir)
    work = directory.root / RESTORING
    write_durably(work / _PLAN, json.dumps(_plan(settings, request.manifest)).encode())
    sync_directory(directory.root)
    data_dir.create_directories(directory)
    if not master_keys.is_key_configured(settings):
        write_durably(directory.secrets / credentials.MASTER_KEY_FILE, master_keys.key_file_content(keys))
    if not any(directory.cluster.iterdir()):
        shutil.rmtree(work / "cluster", ignore_errors=True)
        state = replace(original, cluster_id="", database_id="", placement=EMPTY_PLACEMENT, formats=0)
        offline.write_control_state(work / "cluster", state)
        (work / "cluster").replace(directory.cluster)
        sync_directory(directory.root)
    prepare_storage(settings, CLOCK_AND_IDS, request.say)
    for device in local_devices.host_devices(settings):
        if read_marker(device) is None:
            raise CannotStart(f"{device.root} has lost the data of the interrupted restore: mount its disk")
    _restore_profiles(settings, original.placement, request.say)
    return StateFileFollower(directory.cluster).state()


def _restore_profiles(settings: NodeOptions, original: Placement, say: Callable[[str], object]) -> None:
    """Define the storage classes that the operator had defined; with the default redundancy if disks are too few."""
    disks = len(settings.devices)
    defaults = [profile_for_disks(count) for count in range(1, len(original.devices) + 1)]
    with closing(StateFileWriter(DataDir(settings.data_dir).cluster)) as cluster:
        submitter = credentials.command_submitter(cluster, CLOCK_AND_IDS)
        for name, number in original.classes.items():
            profile = replace(original.profiles[number], number=0)
            if name == STANDARD and profile in defaults:
                continue
            if profile.width > disks:
                say(
                    f"the redundancy of storage class {name} needs {profile.width} devices; the default redundancy is "
                    "used instead"
                )
                default = profile_for_disks(max(1, disks))
                profile = replace(profile, data=default.data, parity=default.parity, erasure=default.erasure)
            if disks:
                submitter.submit(lambda command_id, profile=profile: PutProfile(command_id, profile))  # type: ignore[misc]


# --- the database


def _restore_database(blocks: BlockStore, request: RestoreRequest, path: Path) -> None:
    summary = request.manifest.database
    if path.exists() and file_digest(path) == summary.digest:
        return
    for stale in path.parent.glob(f"{path.name}*"):
        stale.unlink()
    request.progress.begin("restoring the database", summary.file_bytes)
    contents.assemble_file(blocks, request.manifest.database_blocks, path, request.progress)
    if file_digest(path) != summary.digest:
        raise Corrupt(f"checksum mismatch after writing {path}")


def _install_database(settings: NodeOptions, request: RestoreRequest, path: Path) -> None:
    notes = {ISOLATION_NOTE: request.manifest.name.encode(), OWNER_NOTE: (request.repository.owner() or "").encode()}
    notes[PAUSE_NOTE] = Pause(RESTORE_PAUSE, now_ms(), lifecycle=True).encode()
    finish_database(path, notes, is_new_server=True)
    sync_file(path)
    with closing(SqliteSnapshot(path)) as snapshot:
        snapshot.verify()
    database = DataDir(settings.data_dir).database
    path.replace(database)
    sync_directory(database.parent)


# --- the chunks


class _ChunkRestore:
    """Stores each chunk under the profile that its storage class has on the new devices. Ids of chunks and blobs
    contain the profile, so both are new."""

    def __init__(
        self, snapshot: SqliteSnapshot, moved: ChunkMap, chunks: ChunkStore, original: Placement, placement: Placement
    ) -> None:
        self._snapshot = snapshot
        self._moved = moved
        self._chunks = chunks
        self._original = original
        self._placement = placement

    def run(self, blocks: BlockStore, request: RestoreRequest) -> None:
        """Afterwards the map has every chunk, as stored or as lost."""
        self._moved.forget_lost()
        self._reconcile()
        blocks.catalog.want_nothing()
        blocks.catalog.want(entry.chunk_id[:KEY_BYTES] for entry in self._remaining())
        request.progress.begin("restoring object data", blocks.catalog.wanted_bytes())
        for found in blocks.read_wanted():
            self._store(found)
            request.progress.advance(sum(len(data) for _, data in found))
        for entry in self._remaining():
            self._moved.record(entry.chunk_id, self._new_entry(entry, entry.chunk_id), lost=True)
        self._moved.commit()

    def _remaining(self) -> Iterator[ChunkEntry]:
        return (entry for entry in self._snapshot.chunks() if self._moved.find(entry.chunk_id) is None)

    def _reconcile(self) -> None:
        """Delete what an interrupted run stored after its last commit; the devices were empty before that run. Raises
        CannotStart unless everything that it recorded is still there."""
        names, recorded = self._chunks.names(), 0
        while page := list(islice(names, limits.SWEEP_ROWS)):
            others = [name.blob_id for name in page if not self._moved.has_blob(name.chunk_id, name.blob_id)]
            recorded += len(page) - len(others)
            self._chunks.delete_many(others)
        if recorded < self._moved.count_blobs():
            raise CannotStart("data of the interrupted restore is gone: empty the data directory and the devices")

    def _store(self, found: Sequence[tuple[bytes, bytes]]) -> None:
        """Store the chunks of one pack, then record them."""
        puts: dict[bytes, tuple[ChunkEntry, bytes]] = {}
        moves = []
        for key, data in found:
            digest = blake3(data).digest()
            for old in self._snapshot.chunks_with_key(key):
                new = self._new_entry(old, digest)
                moves.append((old.chunk_id, puts.setdefault(new.chunk_id, (new, data))[0]))
        for error in Pool(limits.RESTORE_PUTS_AT_ONCE).map(self._put, puts.values()):
            if error is not None:
                raise error
        for old_id, new in moves:
            self._moved.record(old_id, new)
        self._moved.commit()

    def _put(self, chunk: tuple[ChunkEntry, bytes]) -> StoreError | None:
        entry, data = chunk
        try:
            self._chunks.put(BlobName(entry.blob_id, entry.chunk_id, new_id()), memoryview(data))
        except StoreError as error:
            return error
        return None

    def _new_entry(self, old: ChunkEntry, digest: bytes) -> ChunkEntry:
        before = self._original.profile(old.blob_id)
        was_placed = before is not None and old.chunk_id[-1] == before.number and not fragment_index(old.blob_id)
        profile = self._placement.profile_for(before.storage_class if before and was_placed else STANDARD)
        number = 0 if profile is None else profile.number
        return ChunkEntry(chunk_id_for(number, digest), blob_id_for(number, new_id()), old.length)
