"""Writes one copy of a checkpoint: hard links to the layers of the previous copy on that disk, and one new layer.

Every directory has all the files that it needs, so any checkpoint can be deleted or copied on its own. No existing file
is modified. Manual: docs/internals/backup.md.
"""

import errno
import os
import shutil
from collections.abc import Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Final, NamedTuple

from blake3 import blake3

from app.backup.rules.manifests import CheckpointManifest, Layer, encode_manifest
from app.backup.stores import checkpoints, layers
from app.backup.stores.checkpoints import FOLDER, KEPT_MIN, MANIFEST, PARTIAL
from app.core.errors import Corrupt, Full
from app.core.limits import MIB
from app.runtime.abandonment import stop_if_abandoned
from app.runtime.durable_files import sync_directory, write_synced

_DAY_MS: Final = 86_400_000
VERIFY_INTERVAL_MS: Final = _DAY_MS
_BASE_AGE_MS_MAX: Final = 7 * _DAY_MS  # so that the weekly checkpoints share no file
_LAYERS_MAX: Final = 200  # more than a week of hourly checkpoints; a restore opens all of them
_ALWAYS_VERIFIED_BYTES: Final = 256 * MIB  # larger layers are read once a day
_NO_LINKS: Final = (errno.EPERM, errno.EOPNOTSUPP, errno.ENOSYS, errno.EMLINK, errno.EXDEV)


class CheckpointPlan(NamedTuple):
    """The parameters of all copies of one checkpoint.

    `name`, `created_ms`: of its layer. The checkpoint itself is dated later, when its snapshot is opened.
    `free_bytes_min`, `percent`: limits for each disk. `verifies_all`: read all shared layers, even if that is not due.
    """

    name: str
    created_ms: int
    database_id: str
    free_bytes_min: int
    percent: int
    verifies_all: bool = False


class CheckpointWriter:
    """Call `prepare`, `add` for the whole database, `finish`, and in any case `close`. They block, and raise OSError
    and StoreError.

    `damage`: what is wrong with the previous copy; this one then shares nothing with it. For other threads: `steps`
    increases while a call makes progress.
    """

    def __init__(self, root: Path, plan: CheckpointPlan) -> None:
        self.damage = ""
        self.steps = 0
        self._root = root
        self._plan = plan
        self._partial = root / FOLDER / (plan.name + PARTIAL)
        self._shared: tuple[Layer, ...] = ()
        self._digests: dict[str, str] = {}
        self._layer: layers.LayerWriter | None = None

    def prepare(self) -> None:
        """Verify and link the layers that can be shared. Deletes no checkpoint."""
        folder = self._partial.parent
        folder.mkdir(mode=0o700, exist_ok=True)
        sync_directory(self._root)
        for leftover in folder.glob(f"*{PARTIAL}"):
            self._step()
            self._step()
            shutil.rmtree(leftover)
        found = checkpoints.group_copies([checkpoints.read_folder(self._root)])
        own = [each for each in found if self._is_own(each.manifest)]
        if len(own) <= KEPT_MIN:
            self._require_space(0)
        self._step()
        self._partial.mkdir(mode=0o700)
        if own and self._can_extend(own[0].manifest.layers):
            self._share(own[0].copies[0], own[0].manifest)
        self._layer = layers.LayerWriter(self._partial, self._plan.name, [each.name for each in self._shared])

    def add(self, blocks: Sequence[layers.HashedBlock]) -> None:
        """Store the changed ones among the next blocks of a verified database. May delete checkpoints to make room."""
        assert self._layer is not None
        encoded = self._layer.encode(blocks)
        if size := sum(map(len, encoded)):
            try:
                self._require_space(size)
            except Full:
                self._thin(size)
                self._require_space(size)
            self._layer.append(encoded)

    def finish(self, manifest: CheckpointManifest, small_files: Mapping[str, bytes]) -> CheckpointManifest:
        """Read the new files back, then give the copy its name. Returns `manifest` with the files of this copy."""
        assert self._layer is not None
        plan = self._plan
        self._layer.sync()
        for _ in self._layer.read_back():
            self._step()
        stack = (*self._shared, Layer(plan.name, self._layer.stored_bytes, plan.created_ms, plan.created_ms))
        small = {name: blake3(data).hexdigest() for name, data in small_files.items()}
        manifest = replace(
            manifest,
            layers=stack,
            files=self._digests | self._layer.digests() | small,
            stored_bytes=sum(each.stored_bytes for each in stack) + sum(map(len, small_files.values())),
        )
        for name, data in {**small_files, MANIFEST: encode_manifest(manifest)}.items():
            write_synced(self._partial / name, data)
            self._verify_file(self._partial / name, blake3(data).hexdigest())
        sync_directory(self._partial)
        self._step()
        self._partial.rename(self._partial.with_name(manifest.name))
        sync_directory(self._partial.parent)
        self._thin(0)
        return manifest

    def close(self) -> None:
        """Remove an unfinished copy."""
        if self._layer is not None:
            self._layer.close()
        shutil.rmtree(self._partial, ignore_errors=True)  # else the next checkpoint removes it, or fails

    def _can_extend(self, stack: Sequence[Layer]) -> bool:
        """A new base is written when the changes have become larger than the old one."""
        return (
            0 < len(stack) < _LAYERS_MAX
            and 0 <= self._plan.created_ms - stack[0].created_ms < _BASE_AGE_MS_MAX
            and sum(each.stored_bytes for each in stack[1:]) < stack[0].stored_bytes
            and all(each.name != self._plan.name for each in stack)
        )

    def _share(self, directory: Path, previous: CheckpointManifest) -> None:
        try:
            shared = tuple(self._verified(directory, each, previous) for each in previous.layers)
        except (OSError, Corrupt) as error:
            self.damage = str(error)
            return
        digests = {name: previous.files[name] for each in shared for name in layers.file_names(each.name)}
        try:
            for name in digests:
                os.link(directory / name, self._partial / name)
        except OSError as error:
            if error.errno not in _NO_LINKS:
                raise
            for name in digests:
                (self._partial / name).unlink(missing_ok=True)
        else:
            self._shared, self._digests = shared, digests

    def _verified(self, directory: Path, layer: Layer, previous: CheckpointManifest) -> Layer:
        blocks, index = (directory / name for name in layers.file_names(layer.name))
        self._verify_file(index, previous.files[index.name])
        if blocks.stat().st_size + index.stat().st_size != layer.stored_bytes:
            raise Corrupt(f"{blocks} has the wrong size")
        is_recent = 0 <= self._plan.created_ms - layer.verified_ms < VERIFY_INTERVAL_MS
        if is_recent and previous.stored_bytes > _ALWAYS_VERIFIED_BYTES and not self._plan.verifies_all:
            return layer
        self._verify_file(blocks, previous.files[blocks.name])
        return layer._replace(verified_ms=self._plan.created_ms)

    def _verify_file(self, path: Path, digest: str) -> None:
        hashing = blake3()
        with path.open("rb", buffering=0) as file:
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)  # verify the disk, not the cache
            while piece := file.read(MIB):
                hashing.update(piece)
                self._step()
        if hashing.hexdigest() != digest:
            raise Corrupt(f"{path}: checksum mismatch")

    def _step(self) -> None:
        self.steps += 1
        stop_if_abandoned()

    def _is_own(self, manifest: CheckpointManifest) -> bool:
        return manifest.database.database_id == self._plan.database_id

    def _thin(self, size: int) -> None:
        checkpoints.thin_folder(self._root, self._is_own, self._plan.percent, self._plan.free_bytes_min + size)

    def _require_space(self, size: int) -> None:
        if shutil.disk_usage(self._root).free - size < self._plan.free_bytes_min:
            raise Full(f"{self._root.absolute()} does not have enough free space for a checkpoint")
