"""The steps that all restores of a whole backup share: its control state, its database and its storage classes."""

import os
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import closing, contextmanager
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple

from app.adapters.cluster.backups import BackupFormat
from app.adapters.kms.local import Sealer
from app.backup.procedures import master_keys
from app.backup.procedures.destination_keys import notes_for_restore
from app.backup.procedures.destinations import BucketLogin
from app.backup.procedures.history import OWNER_NOTE
from app.backup.procedures.restore_record import RESTORE_NOTE, RestoreRecord
from app.backup.procedures.revived_keys import active_secrets, with_disabled_keys
from app.backup.rules.manifests import BackupManifest
from app.backup.rules.progress import Progress
from app.backup.rules.signs_of_life import Observations
from app.backup.stores import contents
from app.backup.stores.blocks import BlockStore
from app.backup.stores.catalog import Catalog
from app.backup.stores.chunk_map import count_tier_deletions, finish_database
from app.backup.stores.heartbeat import read_signs
from app.backup.stores.repository import Repository
from app.backup.stores.snapshot import SqliteSnapshot, file_digest
from app.core.callbacks import do_nothing
from app.core.cluster import ClusterState
from app.core.cluster.commands import PutProfile
from app.core.cluster.shared_settings import SettingValues
from app.core.errors import Corrupt
from app.core.garbage_collection import PAUSE_NOTE, RESTORE_PAUSE, Pause
from app.core.placement.cluster_map import Profile
from app.operations.clock import now_ms
from app.operations.node.credentials import sealer_of
from app.operations.node.data_dir import CannotStart
from app.operations.options import NodeOptions
from app.runtime.durable_files import sync_file
from app.runtime.presence import exists, matching
from app.runtime.tasks import ThreadPool
from app.services.isolation import ISOLATION_NOTE
from app.services.kms import resealed_state
from migrations.run import migrate_sqlite

LOST_OBJECTS: Final = "lost-objects.jsonl"


class RestoreRequest(NamedTuple):
    """The parameters of a restore.

    `keys`: master keys that the operator gave besides those of the settings. `say` gets lines for the operator.
    `declared_buckets`: those that a node creates at its start; the target may have them if they are empty.
    `login`: with which `repository` was opened, if it is a URL. `disables_keys`: no access key of the backup may work.
    `show` gets lines about new credentials at once. `report` gets lines for the final report. `found_settings` gets the
    shared settings of a `zapfs node` cluster. `on_damage` is called if the backup turns out to be damaged;
    the other backups in `listed` are then checked too.
    """

    repository: Repository
    manifest: BackupManifest
    keys: Sequence[bytes]
    progress: Progress
    say: Callable[[str], object]
    declared_buckets: Sequence[str] = ()
    login: BucketLogin | None = None
    disables_keys: bool = False
    show: Callable[[str], object] = do_nothing
    report: Callable[[Sequence[str]], object] = do_nothing
    found_settings: Callable[[SettingValues], object] = do_nothing
    on_damage: contents.OnDamage = do_nothing
    listed: Sequence[BackupManifest] = ()


class OpenBackup(NamedTuple):
    """A backup that is being restored. `keys`: the master keys of `state`. `database`: a file in the work directory.
    Methods raise StoreError, OSError and sqlite3.Error."""

    request: RestoreRequest
    blocks: BlockStore
    state: ClusterState
    keys: list[bytes]
    database: Path
    record: RestoreRecord

    def fetch_database(self) -> None:
        """Write the database, unless an interrupted restore has left it unchanged."""
        manifest, path = self.request.manifest, self.database
        for stale in matching(path.parent, f"{path.name}-*"):
            stale.unlink()
        if exists(path) and file_digest(path) == manifest.database.digest:
            return
        self.request.progress.begin("restoring the database", manifest.database.file_bytes)
        contents.assemble_file(self.blocks, manifest.database_blocks, path, self.request.progress)
        if file_digest(path) != manifest.database.digest:
            raise Corrupt(f"checksum mismatch after writing {path}")

    def state_for(self, sealer: Sealer) -> ClusterState:
        """The control state, encrypted for an installation with these master keys."""
        old = sealer_of(self.keys)
        state = with_disabled_keys(self.state) if self.request.disables_keys else self.state
        if set(old.key_ids) <= set(sealer.key_ids):
            return state
        self.request.say(f"the secrets of the backup are encrypted again, with master key {sealer.key_ids[0]}")
        return resealed_state(
            state,
            lambda name, sealed: sealer.seal(name, old.unseal(name, sealed)),
            lambda key, version, sealed: sealer.seal_material(key, version, old.open_material(key, version, sealed)),
        )

    def require_new_keys(self, secrets: Mapping[str, str], remedy: str) -> None:
        """With `disables_keys`, raises CannotStart if the target has a key of the backup. `secrets`: by access key."""
        if self.request.disables_keys:
            for access_key, secret in active_secrets(self.state, sealer_of(self.keys)).items():
                if secrets.get(access_key) == secret:
                    raise CannotStart(f"nothing was restored, because access key {access_key} would work: {remedy}")

    def finish_database(self, sealer: Sealer, notes: Mapping[str, bytes], *, is_new: bool) -> None:
        """Migrate and verify the database, with deletions paused. A new installation also begins isolated. Raises
        MigrationError too."""
        repository = self.request.repository
        notes = {**notes, **notes_for_restore(repository, sealer)}
        notes[PAUSE_NOTE] = Pause(RESTORE_PAUSE, now_ms(), lifecycle=True).encode()
        migrate_sqlite(self.database)
        if is_new:
            record = self.record._replace(tier_deletions=count_tier_deletions(self.database))
            notes[RESTORE_NOTE] = record.with_login(self.request.login, sealer).encode()
            notes[ISOLATION_NOTE] = self.request.manifest.name.encode()
            notes[OWNER_NOTE] = (repository.owner() or "").encode()
        finish_database(self.database, notes, is_new_server=is_new)
        sync_file(self.database)
        with closing(SqliteSnapshot(self.database)) as snapshot:
            snapshot.verify()


@contextmanager
def open_backup(
    settings: NodeOptions, request: RestoreRequest, work: Path, offload: ThreadPool
) -> Iterator[OpenBackup]:
    """Read the indexes and decrypt the control state. Raises CannotStart, StoreError, OSError, sqlite3.Error."""
    with (
        closing(Catalog(work / "catalog.db")) as catalog,
        closing(BlockStore(request.repository.files, catalog, offload.call, os.urandom)) as blocks,
        contents.noticing_damage(blocks, lambda: [request.manifest], request.listed, request.on_damage),
    ):
        request.progress.begin("reading the destination")
        blocks.load(request.progress, only_reads=True)
        document = contents.read_small_file(blocks, request.manifest.control_blocks)
        keys = [*request.keys, *master_keys.available_keys(settings)]
        state, keys = master_keys.decrypt_state(document, keys, request.manifest.master_keys)
        _pass_shared_settings(request, document, [*keys, *request.keys])
        yield OpenBackup(request, blocks, state, keys, work / "zapfs.db", _observe_original(request))


def _pass_shared_settings(request: RestoreRequest, document: bytes, keys: Sequence[bytes]) -> None:
    try:
        shared = BackupFormat(sealer_of(keys)).shared_settings(document).current
    except Corrupt as error:  # the objects are restored without them
        request.say(f"warning: {error}")
    else:
        if shared.values:
            request.found_settings(shared)


def _observe_original(request: RestoreRequest) -> RestoreRecord:
    """The time that the restore takes then counts towards the silence that a promotion requires."""
    manifest = request.manifest
    name = request.repository.name
    signs = read_signs(request.repository, name, manifest.name, manifest.created_ms)
    at_ms = now_ms()
    observations = Observations({}, {}).updated([name], signs, at_ms)
    return RestoreRecord(name, manifest.name, manifest.created_ms, observations, at_ms)


def without_object_data(manifest: BackupManifest) -> CannotStart:
    """The refusal of a metadata-only backup by another installation."""
    return CannotStart(
        f"backup {manifest.name} has only metadata, so it needs the devices of the original. Use the original's "
        "settings, or choose a backup with object data with --name"
    )


def profile_command(
    profile: Profile, devices: int, default: Profile, say: Callable[[str], object]
) -> Callable[[str], PutProfile]:
    """Define a storage class of the backup; with the default redundancy if the devices are too few."""
    if profile.width > devices:
        say(
            f"the redundancy of storage class {profile.storage_class} needs {profile.width} devices; the default "
            "redundancy is used instead"
        )
        profile = replace(profile, data=default.data, parity=default.parity, erasure=default.erasure)
    return partial(PutProfile, profile=replace(profile, number=0))
