"""Presents the metadata of a backup as a checkpoint, so that a server's own devices can be restored with it."""

import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import zstandard

from app.adapters.storage.device_files import DeviceFiles
from app.adapters.storage.recovery import read_marker
from app.backup.procedures.restore import give_to_owner
from app.backup.procedures.restore_source import RestoreRequest, open_backup, without_object_data
from app.backup.rules.manifests import CheckpointManifest, encode_manifest
from app.backup.stores import checkpoints, contents
from app.backup.stores.checkpoints import Checkpoint
from app.backup.stores.snapshot import file_digest
from app.operations.node.credentials import root_account
from app.operations.node.data_dir import CannotStart, DataDir
from app.operations.options import NodeOptions
from app.runtime.tasks import ThreadPool


@contextmanager
def as_checkpoint(settings: NodeOptions, request: RestoreRequest, offload: ThreadPool) -> Iterator[Checkpoint]:
    """A temporary checkpoint on the server's first disk. Raises CannotStart, StoreError, OSError, sqlite3.Error."""
    disks = [Path(path) for path in settings.devices] or [DataDir(settings.data_dir).device]
    disk = next((path for path in disks if read_marker(DeviceFiles(path)) is not None), None)
    if disk is None:
        raise without_object_data(request.manifest)
    folder = (disk if settings.devices else settings.data_dir) / checkpoints.FOLDER
    folder.mkdir(mode=0o700, exist_ok=True)
    with tempfile.TemporaryDirectory(checkpoints.PARTIAL, dir=folder) as name:
        checkpoint = Checkpoint(_write(settings, request, Path(name), offload), (Path(name),))
        give_to_owner(disk, [folder])
        yield checkpoint


def _write(settings: NodeOptions, request: RestoreRequest, work: Path, offload: ThreadPool) -> CheckpointManifest:
    manifest = request.manifest
    with open_backup(settings, request, work, offload) as backup:
        if backup.state.database_id:
            raise CannotStart(f"backup {manifest.name} is not of a server on SQLite: use the original's settings")
        backup.fetch_database()
        (work / checkpoints.CONTROL_STATE).write_bytes(contents.read_small_file(backup.blocks, manifest.control_blocks))
    with backup.database.open("rb") as plain, (work / checkpoints.DATABASE).open("wb") as packed:
        zstandard.ZstdCompressor(level=1).copy_stream(plain, packed)
    backup.database.unlink()
    root = root_account(backup.state)
    written = CheckpointManifest(
        name=manifest.name,
        sequence=manifest.sequence,
        created_ms=manifest.created_ms,
        master_keys=manifest.master_keys,
        database=manifest.database,
        root_id="" if root is None else root.canonical_id,
        control_version=backup.state.version,
        devices={},
        files={checkpoints.CONTROL_STATE: file_digest(work / checkpoints.CONTROL_STATE)},
        stored_bytes=0,
    )
    (work / checkpoints.MANIFEST).write_bytes(encode_manifest(written))
    return written
