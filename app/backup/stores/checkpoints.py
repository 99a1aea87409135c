"""Metadata checkpoints on disk: one directory each, in the folder `checkpoints` of a device or the data directory.

Functions block, and raise OSError unless they say otherwise.
"""

import shutil
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from itertools import islice
from pathlib import Path
from typing import BinaryIO, Final, NamedTuple

import zstandard
from blake3 import blake3

from app.backup.rules.manifests import CheckpointManifest
from app.backup.rules.retention import Retention, most_redundant, retained
from app.backup.stores import layers
from app.backup.stores.snapshot import file_digest
from app.core.errors import Corrupt
from app.core.limits import MIB
from app.runtime.abandonment import stop_if_abandoned
from app.runtime.durable_files import sync_directory

FOLDER: Final = "checkpoints"
MANIFEST: Final = "checkpoint.json"
DATABASE: Final = "zapfs.db.zst"  # format 1
CONTROL_STATE: Final = "control.backup"
MASTER_KEY: Final = "master.key"
PARTIAL: Final = ".partial"
KEPT_MIN: Final = 2  # on a disk, however short space is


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
            if not directory.name.endswith(PARTIAL):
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
    ordered = [found[key] for key in sorted(found, reverse=True)]
    old = [each for each in ordered if not each.manifest.layers]
    merged = []
    for checkpoint in (each for each in ordered if each.manifest.layers):
        while old and _is_after_rollback(old[0].manifest, checkpoint.manifest):
            merged.append(old.pop(0))
        merged.append(checkpoint)
    return merged + old


def _is_after_rollback(old: CheckpointManifest, new: CheckpointManifest) -> bool:
    """Whether a checkpoint of format 1 is newer than one of format 2. Release 0.3.0 cannot read the latter, so after a
    rollback it reuses their sequence numbers."""
    return old.name not in new.follows and old.created_ms > new.created_ms


def used_bytes(manifests: Iterable[CheckpointManifest]) -> int:
    """The disk space of the copies in one folder. Shared layers count once."""
    shared: dict[str, int] = {}
    own = 0
    for manifest in manifests:
        shared |= {layer.name: layer.stored_bytes for layer in manifest.layers}
        own += manifest.stored_bytes - sum(layer.stored_bytes for layer in manifest.layers)
    return own + sum(shared.values())


def file_attributes(manifest: CheckpointManifest, directory: Path) -> list[tuple[int, int]]:
    """Size and modification time of each file of a copy. The kernel caches them, so an idle disk is not woken."""
    found = ((directory / name).stat() for name in (MANIFEST, *manifest.files))
    return [(each.st_size, each.st_mtime_ns) for each in found]


def verify_copy(directory: Path, manifest: CheckpointManifest, database: BinaryIO | None = None) -> None:
    """Check every file, and that the database has the bytes that passed the integrity check. `database` receives them.
    `manifest`: of any copy. Raises Corrupt for a copy that is damaged or unreadable, OSError for a failed write."""
    hashing = blake3()
    for piece in _read_database(directory):
        hashing.update(piece)
        if database is not None:
            database.write(piece)
    if hashing.hexdigest() != manifest.database.digest:
        raise Corrupt(f"{directory}: checksum mismatch of the database")


def _read_database(directory: Path) -> Iterator[bytes]:
    """Raises only Corrupt."""
    try:
        manifest = CheckpointManifest.decode((directory / MANIFEST).read_bytes())
        for name, digest in manifest.files.items():
            if file_digest(directory / name) != digest:
                raise Corrupt(f"{directory / name}: checksum mismatch")
        if manifest.layers:
            count = -(-manifest.database.file_bytes // layers.BLOCK_BYTES)
            yield from islice(layers.read_blocks(directory, [layer.name for layer in manifest.layers]), count)
            return
        with (directory / DATABASE).open("rb") as file, zstandard.ZstdDecompressor().stream_reader(file) as reader:
            yield from iter(lambda: reader.read(MIB), b"")
    except OSError as error:
        raise Corrupt(f"{error.filename or directory}: {_reason(error)}") from error
    except zstandard.ZstdError as error:
        raise Corrupt(f"{directory / DATABASE}: {error}") from error


def remove_copy(directory: Path) -> None:
    """Delete one copy. An interruption leaves no directory that looks like a checkpoint."""
    partial = directory.rename(directory.with_name(directory.name + PARTIAL))
    sync_directory(directory.parent)
    shutil.rmtree(partial)


def expired(own: Sequence[Checkpoint], retention: Retention) -> list[Checkpoint]:
    """Those checkpoints of one database, given newest first, that the retention does not keep."""
    kept = retained([checkpoint.manifest.created_ms for checkpoint in own], retention)
    spared = _last_complete(own)
    return [each for index, each in enumerate(own) if index not in kept and each.manifest.name not in spared]


def _last_complete(own: Sequence[Checkpoint]) -> list[str]:
    """If the newest checkpoint has damaged objects, the name of the one that may have their only intact copy."""
    if not own or not own[0].manifest.database.damaged_objects:
        return []
    return [each.manifest.name for each in own if not each.manifest.database.damaged_objects][:1]


def thin_folder(root: Path, is_own: Callable[[CheckpointManifest], bool], percent: int, free_bytes_min: int) -> None:
    """Delete copies while they take more than `percent` of the file system or less than `free_bytes_min` is free. The
    newest, the oldest and those of other databases stay, and so do those whose layers the newest needs anyway."""
    checkpoints = group_copies([read_folder(root)])
    own = [checkpoint for checkpoint in checkpoints if is_own(checkpoint.manifest)]
    needed = {layer.name for newest in own[:1] for layer in newest.manifest.layers[:-1]}.union(_last_complete(own))
    own = [checkpoint for checkpoint in own if checkpoint.manifest.name not in needed]
    while len(own) > KEPT_MIN:
        space, used = shutil.disk_usage(root), used_bytes(checkpoint.manifest for checkpoint in checkpoints)
        if used * 100 <= space.total * percent and space.free >= free_bytes_min:
            return
        surplus = own.pop(most_redundant([checkpoint.manifest.created_ms for checkpoint in own]))
        stop_if_abandoned()
        remove_copy(surplus.copies[0])
        checkpoints.remove(surplus)


def _reason(error: Exception) -> str:
    return str(getattr(error, "strerror", None) or error)
