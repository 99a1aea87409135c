"""Metadata checkpoints on disk: one directory each, in the folder `checkpoints` of a device or the data directory.

Functions block, and raise OSError unless they say otherwise.
"""

import os
import shutil
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import BinaryIO, Final, NamedTuple

import zstandard
from blake3 import blake3

from app.adapters.backup.files import private_opener
from app.adapters.backup.snapshot import file_digest
from app.core.backup.manifests import CheckpointManifest, encode_manifest
from app.core.backup.retention import Retention, most_redundant, retained
from app.core.errors import Corrupt, Full
from app.core.limits import MIB
from app.runtime.durable_files import sync_directory, write_synced

FOLDER: Final = "checkpoints"
MANIFEST: Final = "checkpoint.json"
DATABASE: Final = "zapfs.db.zst"
CONTROL_STATE: Final = "control.backup"
MASTER_KEY: Final = "master.key"
_PARTIAL: Final = ".partial"
_KEPT_MIN: Final = 2  # on a disk, however short space is


class Checkpoint(NamedTuple):
    """A checkpoint and the directories of its copies."""

    manifest: CheckpointManifest
    copies: tuple[Path, ...]


class FolderContents(NamedTuple):
    """The checkpoints found in one folder.

    `manifests`: by directory. `unreadable`: a line for each directory whose manifest cannot be used.
    """

    manifests: dict[Path, CheckpointManifest]
    unreadable: list[str]


def read_folder(root: Path) -> FolderContents:
    """The checkpoints of a device or data directory."""
    found = FolderContents({}, [])
    with suppress(FileNotFoundError, NotADirectoryError):
        for directory in sorted((root / FOLDER).iterdir()):
            if not directory.name.endswith(_PARTIAL):
                try:
                    found.manifests[directory] = CheckpointManifest.decode((directory / MANIFEST).read_bytes())
                except (OSError, Corrupt) as error:
                    found.unreadable.append(f"{directory / MANIFEST} cannot be used: {_reason(error)}")
    return found


def group_copies(folders: Iterable[FolderContents]) -> list[Checkpoint]:
    """The checkpoints of several folders, newest first."""
    found: dict[tuple[int, str, str], Checkpoint] = {}
    for folder in folders:
        for directory, manifest in folder.manifests.items():
            key = manifest.sequence, manifest.name, manifest.database.digest
            found[key] = Checkpoint(manifest, (*(found[key].copies if key in found else ()), directory))
    return [found[key] for key in sorted(found, reverse=True)]


def pack_files(snapshot: Path, small_files: Mapping[str, bytes], directory: Path) -> tuple[dict[str, str], int]:
    """Write the files of a checkpoint into a temporary directory. Returns their digests by name, and their size."""
    directory.mkdir(mode=0o700)
    with snapshot.open("rb") as source, open(directory / DATABASE, "wb", opener=private_opener) as target:
        zstandard.ZstdCompressor(level=1).copy_stream(source, target, read_size=MIB, write_size=MIB)
    for name, data in small_files.items():
        write_synced(directory / name, data)
    paths = sorted(directory.iterdir())
    return {path.name: file_digest(path) for path in paths}, sum(path.stat().st_size for path in paths)


def write_copy(root: Path, manifest: CheckpointManifest, packed: Path, reserve_bytes: int) -> None:
    """Copy a packed checkpoint into the folder of `root`. It gets its name only after it was read back from the disk.
    Raises Full rather than leave less than `reserve_bytes` free, Corrupt."""
    folder = root / FOLDER
    folder.mkdir(mode=0o700, exist_ok=True)
    sync_directory(root)
    for leftover in folder.glob(f"*{_PARTIAL}"):
        shutil.rmtree(leftover)
    if shutil.disk_usage(folder).free - manifest.stored_bytes < reserve_bytes:
        size_mib = manifest.stored_bytes // MIB + 1
        raise Full(f"{root.absolute()} does not have enough free space for a checkpoint of {size_mib} MiB")
    partial = folder / (manifest.name + _PARTIAL)
    partial.mkdir(mode=0o700)
    try:
        for name in manifest.files:
            with (packed / name).open("rb") as source, open(partial / name, "wb", opener=private_opener) as target:
                shutil.copyfileobj(source, target, MIB)
                target.flush()
                os.fsync(target.fileno())
                os.posix_fadvise(target.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)  # verify the disk, not the cache
        write_synced(partial / MANIFEST, encode_manifest(manifest))
        verify_copy(partial, manifest)
        sync_directory(partial)
        partial.rename(folder / manifest.name)
    finally:
        shutil.rmtree(partial, ignore_errors=True)
    sync_directory(folder)


def verify_copy(directory: Path, manifest: CheckpointManifest, database: BinaryIO | None = None) -> None:
    """Check every file, and that the database has the bytes that passed the integrity check. `database` receives them.
    Raises Corrupt for a copy that is damaged or unreadable, OSError for a failed write."""
    try:
        wrong = [name for name, digest in manifest.files.items() if file_digest(directory / name) != digest]
    except OSError as error:
        raise Corrupt(f"{error.filename or directory}: {_reason(error)}") from error
    if wrong:
        raise Corrupt(f"{directory / wrong[0]}: checksum mismatch")
    hashing = blake3()
    try:
        with (directory / DATABASE).open("rb") as file, zstandard.ZstdDecompressor().stream_reader(file) as reader:
            while piece := reader.read(MIB):
                hashing.update(piece)
                if database is not None:
                    database.write(piece)
    except zstandard.ZstdError as error:
        raise Corrupt(f"{directory / DATABASE}: {error}") from error
    if hashing.hexdigest() != manifest.database.digest:
        raise Corrupt(f"{directory / DATABASE}: checksum mismatch")


def remove_copy(directory: Path) -> None:
    """Delete one copy. An interruption leaves no directory that looks like a checkpoint."""
    shutil.rmtree(directory.rename(directory.with_name(directory.name + _PARTIAL)))


def expired(own: Sequence[Checkpoint], retention: Retention) -> list[Checkpoint]:
    """Those checkpoints of one database, given newest first, that the retention does not keep."""
    kept = retained([checkpoint.manifest.created_ms for checkpoint in own], retention)
    return [checkpoint for index, checkpoint in enumerate(own) if index not in kept]


def thin_folder(root: Path, is_own: Callable[[CheckpointManifest], bool], percent: int, free_bytes_min: int) -> None:
    """Delete copies while they take more than `percent` of the file system or less than `free_bytes_min` is free. The
    newest, the oldest and those of other databases stay."""
    checkpoints = group_copies([read_folder(root)])
    used = sum(checkpoint.manifest.stored_bytes for checkpoint in checkpoints)
    own = [checkpoint for checkpoint in checkpoints if is_own(checkpoint.manifest)]
    while len(own) > _KEPT_MIN:
        space = shutil.disk_usage(root)
        if used * 100 <= space.total * percent and space.free >= free_bytes_min:
            return
        surplus = own.pop(most_redundant([checkpoint.manifest.created_ms for checkpoint in own]))
        remove_copy(surplus.copies[0])
        used -= surplus.manifest.stored_bytes


def _reason(error: Exception) -> str:
    return str(getattr(error, "strerror", None) or error)
