"""A restore drill: restores the metadata of the newest backup into a temporary directory, and reads some objects."""

import os
from collections import Counter
from collections.abc import Iterator
from contextlib import closing, suppress
from pathlib import Path
from random import SystemRandom
from typing import Final

from app.adapters.cluster.backups import BackupFormat
from app.backup.procedures.library import require_room, stored_database
from app.backup.procedures.source import MetadataSource
from app.backup.rules.manifests import BackupManifest
from app.backup.rules.ports import StoredBackup
from app.backup.rules.progress import Progress
from app.backup.services.jobs import BackupJob
from app.backup.services.objects import LiveStores, backup_reader, verify_object
from app.backup.stores import contents
from app.backup.stores.blocks import BlockStore
from app.backup.stores.catalog import Catalog
from app.backup.stores.damage import report_damage
from app.backup.stores.repository import Repository
from app.backup.stores.snapshot import NAMED_MAX, SqliteSnapshot, file_digest, object_name
from app.backup.stores.stored_database import LocalRows, read_only_store
from app.core.cluster import ClusterState
from app.core.errors import ArchivedAtRemote, Corrupt, DataUnavailable, Missing, RemoteUnavailable, S3Error
from app.core.limits import MIB
from app.core.model import Version
from app.operations.clock import now_ms
from app.ports.metadata import MetadataStore
from app.runtime.disk_space import free_bytes
from app.runtime.tasks import take_turn
from app.services.kms import unopenable_reason
from app.services.lookups import all_buckets
from app.services.storage.encryption import ObjectEncryption
from app.services.storage.reader import ObjectReader

SAMPLE_OBJECTS: Final = 200
_SAMPLE_BYTES: Final = 1024 * MIB
_OBJECT_BYTES: Final = 256 * MIB  # only the beginning of a larger object is read
_WRONG_CHECKSUM: Final = "an object has intact data, but a wrong checksum; run `zapfs fsck` to list such objects"
_SPACE_CHECK_STEPS: Final = 32  # blocks or packs


class IncompleteBackup(Corrupt):
    """The destination is intact, but its newest backup lacks objects that were damaged before it was made."""


class _EnoughRead(Exception):
    """Ends the reading of a large object."""


class Drill:
    """One run. It reads no local cache, and writes only to `directory` and, for damage, to the destination."""

    def __init__(
        self, job: BackupJob, source: MetadataSource, here: LiveStores, sealing: ObjectEncryption, directory: Path
    ) -> None:
        self._job = job
        self._sealer = source.sealer
        self._reserve_bytes = source.settings.disk_reserve_bytes
        self._here = here
        self._sealing = sealing
        self._directory = directory
        self._steps = 0
        self._progress = Progress(self._on_progress)
        self._is_damaged = False
        self._listed: list[BackupManifest] = []

    def _on_progress(self, progress: Progress) -> None:
        shown = self._job.progress
        shown.phase, shown.total_bytes = progress.phase, progress.total_bytes
        shown.advance(progress.done_bytes - shown.done_bytes)
        self._steps += 1
        if self._steps % _SPACE_CHECK_STEPS == 0:
            require_room(self._directory, self._reserve_bytes)

    def run(self, repository: Repository, *, reports: bool) -> None:
        """Raises StoreError unless the backup could be restored. `reports`: damage is recorded at the destination."""
        with closing(Catalog(self._directory / "catalog.db")) as catalog:
            self._blocks = BlockStore(repository.files, catalog, self._here.offload.call, os.urandom)
            try:
                self._restore(self._newest(repository))
            except Corrupt:
                if reports and (self._is_damaged or self._blocks.damaged):
                    name = self._job.result.get("backup")
                    names = contents.all_affected(self._blocks, [name], self._listed, self._progress) if name else []
                    report_damage(repository, self._blocks, names, now_ms())
                raise

    def _newest(self, repository: Repository) -> BackupManifest:
        backups, unreadable = repository.list_backups()
        if unreadable:
            self._is_damaged = True
            raise Corrupt(unreadable[0])
        if not backups:
            raise Missing(f"{repository.name} has no finished backup")
        self._listed = backups
        return backups[0]

    def _restore(self, manifest: BackupManifest) -> None:
        self._job.result = {**self._job.result, "backup": manifest.name}
        self._progress.begin("reading the destination")
        self._blocks.load(self._progress)
        try:
            control = contents.read_small_file(self._blocks, manifest.control_blocks)
            self._require_chunks(manifest)
            store = self._restore_database(manifest)
        except Corrupt:
            self._is_damaged = True
            raise
        with closing(store):
            state = BackupFormat(self._sealer).decode(control)
            if reason := unopenable_reason(state, self._sealer.unseal, self._sealer.open_material):
                raise Corrupt(f"the control state of backup {manifest.name} cannot be decrypted: {reason}")
            self._read_sample(StoredBackup(manifest, store), state)
        if not manifest.is_complete:
            raise IncompleteBackup(f"backup {manifest.name} is incomplete, because objects were already damaged")

    def _require_chunks(self, manifest: BackupManifest) -> None:
        """A sample would seldom find a lost pack, but the indexes do."""
        absent = 0
        for keys in self._blocks.walk(manifest.chunk_blocks):
            absent += sum(not self._blocks.catalog.has(key) for key in keys)
            self._progress.advance(0)
        if absent > manifest.counts.missing_chunks:
            raise Corrupt(f"chunks of backup {manifest.name} that are missing or damaged: {absent}")

    def _restore_database(self, manifest: BackupManifest) -> MetadataStore:
        size, path, run = manifest.database.file_bytes, self._directory / "zapfs.db", self._here.offload.call
        self._progress.begin("restoring the database", size)
        if free_bytes(self._directory) < 2 * (size + self._reserve_bytes):
            self._verify_database_blocks(manifest)
            self._job.warn("there is no room for a copy of the database, so it was verified by its checksums only")
            return stored_database(manifest, self._blocks.read, lambda: 0.0)
        contents.assemble_file(self._blocks, manifest.database_blocks, path, self._progress)
        self._progress.begin("checking the database")
        if run(file_digest, path) != manifest.database.digest:
            raise Corrupt("the restored database does not match its checksum")
        with closing(SqliteSnapshot(path)) as snapshot:
            run(snapshot.verify, self._job.should_stop)
        return read_only_store(LocalRows(path))

    def _verify_database_blocks(self, manifest: BackupManifest) -> None:
        blocks, tree = self._blocks, manifest.database_blocks
        for keys in blocks.walk(tree):
            blocks.catalog.want(keys)
            self._progress.advance(0)
        for found in blocks.read_wanted():
            self._progress.advance(sum(len(data) for _, data in found))
        if not all(blocks.catalog.is_found(key) for keys in blocks.walk(tree) for key in keys):
            raise Corrupt("blocks of the database are missing or damaged")

    def _read_sample(self, backup: StoredBackup, state: ClusterState) -> None:
        """The error names no object, because /ready is public."""
        self._progress.begin("restoring a sample of objects")
        reader = backup_reader(backup, self._blocks.read, self._here)
        names = {bucket.bucket_id: bucket.name for bucket in all_buckets(backup.store)}
        counts, failed = Counter(restored_objects=0, skipped_objects=0), []
        for version in sample_versions(backup.store, list(names)):
            try:
                counts["restored_objects" if self._read(reader, state, version) else "skipped_objects"] += 1
            except (Missing, Corrupt, DataUnavailable, RemoteUnavailable, S3Error) as error:
                reason = error.message if isinstance(error, S3Error) else error
                failed.append(f"{object_name(names[version.bucket_id], version.key)} ({reason})")
            if self._progress.done_bytes >= _SAMPLE_BYTES or len(failed) == NAMED_MAX:
                break
        found = {"restored_bytes": self._progress.done_bytes, "damaged_names": ", ".join(failed)}
        self._job.result = {**self._job.result, **counts, **found}
        if failed:
            raise Corrupt(f"{len(failed)} of {len(failed) + counts.total()} sampled objects could not be restored")

    def _read(self, reader: ObjectReader, state: ClusterState, version: Version) -> bool:
        """False for an object that is unreadable on purpose: its key is disabled, or its remote has archived it."""
        encryption, until = version.attributes.encryption, self._progress.done_bytes + _OBJECT_BYTES
        key = state.kms_key(encryption.key_id) if encryption and encryption.key_id else None
        if key is not None and not key.enabled:
            return False

        def count(length: int) -> None:
            self._progress.advance(length)
            if self._progress.done_bytes >= until:
                raise _EnoughRead

        try:
            with suppress(_EnoughRead):
                verify_object(reader, self._sealing.with_keys_of(state), version, self._warn_of_checksum, count)
        except ArchivedAtRemote:
            return False
        return True

    def _warn_of_checksum(self, _: object) -> None:
        if _WRONG_CHECKSUM not in self._job.result.get("warnings", ()):
            self._job.warn(_WRONG_CHECKSUM)


def sample_versions(store: MetadataStore, bucket_ids: list[bytes]) -> Iterator[Version]:
    """All versions of a small store. Otherwise a random walk over the keys of each bucket, which needs no scan: each
    step keeps a prefix of the last key, and appends a random byte."""
    chance, first = SystemRandom(), store.versions_walk(None, SAMPLE_OBJECTS + 1)
    found, last = dict[bytes, Version](), dict.fromkeys(bucket_ids, b"")
    for _ in range(20 * SAMPLE_OBJECTS if len(first) > SAMPLE_OBJECTS else 0):
        bucket_id = chance.choice(bucket_ids)
        start = last[bucket_id][: chance.randint(0, len(last[bucket_id]))] + bytes([chance.randrange(32, 127)])
        near = store.versions_scan(bucket_id, start if last[bucket_id] else b"", None, None, 16)
        for version in chance.sample(near, min(1, len(near))):
            last[bucket_id], found[version.ref_id] = version.key, version
        take_turn(len(near))
        if len(found) == SAMPLE_OBJECTS:
            break
    chance.shuffle(first)
    chosen = [*found.values(), *(each for each in first if each.ref_id not in found)]
    yield from [each for each in chosen if not each.delete_marker][:SAMPLE_OBJECTS]
