"""Backs up the MySQL or MariaDB database of a cluster, on a schedule or on request, and restores it.

A lease in the database lets one process at a time write a backup. Manual: docs/reference/partial-backups.md.
"""

import os
import socket
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple

import gevent

from app.adapters.cluster.local import RunBlocking
from app.adapters.kms.local import Sealer
from app.adapters.metadata import partition_state
from app.adapters.metadata.mysql_dump import NOT_COPIED, existing_tables
from app.adapters.metadata.mysql_restore import Restore
from app.adapters.metadata.mysql_sharded_restore import open_restore
from app.backup.procedures.destinations import DestinationAccess
from app.backup.procedures.published_holds import place_of, settle_holds
from app.backup.rules.database_backups import UNSCHEDULED_RECORD_NOTE, BackupRecord, DatabaseManifest, record_note
from app.backup.rules.manifests import copy_name
from app.backup.rules.retention import Retention
from app.backup.rules.schedule import Timing
from app.backup.services.independence import require_other_installation
from app.backup.stores.database_archive import DatabaseArchive, list_database_backups
from app.backup.stores.repository import DestinationLock, Repository
from app.backup.stores.shard_snapshots import DatabaseSnapshot, open_snapshot
from app.backup.stores.watchdog import CallWatchdog
from app.core import limits
from app.core.backup_destination import RETAINED_ADVICE, WAITING, BackupDestination, parse_destination
from app.core.backup_holds import Hold
from app.core.callbacks import do_nothing
from app.core.cluster.database import DatabaseMark, wrong_database_reason, wrong_shard_reason
from app.core.errors import Conflict, StoreError, Unavailable, WrongDatabase
from app.core.garbage_collection import RESTORED_DATABASE, Pause
from app.core.model import BlobId
from app.operations.clock import CLOCK_AND_IDS, now_ms
from app.operations.options import DatabaseBackupOptions, StorageOptions
from app.operations.storage import stores
from app.ports.metadata import MetadataStore
from app.ports.remotes import Remotes
from app.runtime.mounts import may_be_shared
from app.runtime.outage_retries import OutageRetries
from app.runtime.telemetry.tolerated import warn_on_error
from app.services.background.holds import BackupHold
from app.services.background.pauses import read_pause
from app.services.isolation import ISOLATED, is_isolated
from app.services.leases import Lease
from app.services.lookups import read_note
from migrations import run as migrations
from migrations.run import BACKUP_LEASE

OWNER_PREFIX: Final = "database "


class BackupRunning(Conflict):
    """Another process is writing a backup."""


class DatabaseBackupDeps(NamedTuple):
    """The dependencies of database backups.

    `expected()`: the cluster's database and its highest known position. `holder`: names this process in locks.
    `warn`: reports what needs attention although the backup continues. `on_backup`: names each scheduled backup.
    """

    store: MetadataStore
    sealer: Sealer
    remotes: Remotes
    run: RunBlocking
    expected: Callable[[], DatabaseMark]
    holder: str
    warn: Callable[[str], object] = do_nothing
    on_backup: Callable[[str], object] = do_nothing


class DatabaseBackups:
    """Methods raise StoreError."""

    def __init__(self, settings: DatabaseBackupOptions, deps: DatabaseBackupDeps) -> None:
        self._settings = settings
        self._deps = deps
        self._lease = Lease(deps.store, BACKUP_LEASE, deps.holder, now_ms, limits.BACKUP_LOCK_SECONDS * 1000)
        self._access = DestinationAccess(settings, deps.remotes)

    def record(self) -> BackupRecord:
        """The state of the scheduled destination."""
        name = record_note(self._settings.database_backup_to)
        return read_note(self._deps.store, name, BackupRecord.decode, BackupRecord())

    @contextmanager
    def leased(self, wait_s: float = 0, on_wait: Callable[[], object] = do_nothing) -> Iterator[None]:
        """For `back_up`. Raises BackupRunning if another process still has the lease after `wait_s`."""
        deadline_s = time.monotonic() + wait_s
        if wait_s and not self._lease.take():
            on_wait()
            while time.monotonic() < deadline_s and not self._lease.take():
                gevent.sleep(min(wait_s, 1))
        self._renew_lease()
        try:
            yield
        finally:
            with suppress(StoreError):  # the lease expires
                self._lease.release()

    def back_up(self, destination: BackupDestination) -> DatabaseManifest:
        """Write and verify a backup. At the scheduled destination, also record a failure and apply the retention."""
        if is_isolated(self._deps.store):
            raise Conflict(ISOLATED)
        try:
            return self._back_up(destination)
        except StoreError as error:
            with warn_on_error("database backup failure not recorded", StoreError):
                self._save(destination, self.record()._replace(error=str(error)))
            raise

    # --- ScheduledKind

    def may_run(self) -> bool:
        """See ScheduledKind."""
        return bool(self._deps.expected().database_id) and not is_isolated(self._deps.store)

    def timing(self) -> Timing:
        """See ScheduledKind."""
        return self.record().timing(self._settings.database_backup_interval_s)

    def check_destination(self) -> None:
        """Forget the last scheduled backup if it is gone, or if a command has found damage."""
        destination = parse_destination(self._settings.database_backup_to)
        with suppress(BackupRunning), self.leased():
            record = self.record()
            if not record.name or record.node_id not in ("", self._settings.node_id):
                return
            with self._open(destination, limits.BACKUP_SECONDS_MAX, create=False) as repository:
                if repository is None or not self._archive(repository).exists(record.name):
                    self._save(destination, BackupRecord(error=f"backup {record.name} is missing from {destination}"))
                elif repository.damage_report().document:
                    error = f"a verification or restore found damage at {destination}"
                    self._save(destination, BackupRecord(error=error))

    def back_up_if(self, is_due: Callable[[], bool]) -> None:
        """See ScheduledKind."""
        destination = parse_destination(self._settings.database_backup_to)
        with suppress(BackupRunning), self.leased():
            if is_due():
                self._deps.on_backup(f"{self.back_up(destination).name} at {destination}")

    # --- one backup

    def _back_up(self, destination: BackupDestination) -> DatabaseManifest:
        begun_s = time.monotonic()
        with self._open(destination, limits.BACKUP_LOCK_SECONDS, create=True) as repository:
            if repository is None:
                raise Unavailable(f"{destination} cannot be created")
            with verified_snapshot(self._settings, self._deps.expected()) as (_, mark):
                pass  # a wrong database must not become the owner of the destination
            files = repository.files
            require_other_installation(self._deps.store, destination, files.write, files.remove)
            _require_owner(repository, mark.database_id)
            lock = DestinationLock(repository.files, self._deps.holder, os.urandom(16).hex(), now_ms)

            def renew() -> None:
                lock.renew()
                self._renew_lease()

            with lock.held():
                archive = self._archive(repository, renew)
                archive.remove_unused_parts(lock)
                damage_report = repository.damage_report()
                interval_s = self._settings.database_backup_interval_s
                wanted = Hold(
                    str(destination), place_of(repository), now_ms(), interval_s, self._is_scheduled(destination)
                )
                hold = BackupHold(self._deps.store, CLOCK_AND_IDS, wanted)
                with hold.writing():
                    manifest = self._write(repository, archive, mark.database_id, hold, lock)
                    archive.verify(manifest)
                    lock.confirm()
                archive.commit(manifest, lock)
                hold.finish()
                repository.clear_damage(damage_report)
                duration_ms = int((time.monotonic() - begun_s) * 1000)
                self._save_success(manifest, destination, duration_ms)
                # After an empty or older database was accepted, the earlier backups may be the only complete ones.
                if self._is_scheduled(destination) and read_pause(self._deps.store) is None:
                    retention = Retention(
                        self._settings.database_backup_keep, self._settings.database_backup_keep_days, 0
                    )
                    archive.prune(manifest, retention, lock)
                settle_holds(repository, self._deps.store, list_database_backups(files))
        if archive.is_retaining:
            self._deps.warn(f"{destination}: {RETAINED_ADVICE}")
        return manifest

    def _write(
        self,
        repository: Repository,
        archive: DatabaseArchive,
        database_id: str,
        hold: BackupHold,
        lock: DestinationLock,
    ) -> DatabaseManifest:
        sequence = 1 + max((one.sequence for one in list_database_backups(repository.files).backups), default=0)
        began_ms = now_ms()  # after the last wait for the destination
        hold.set_date(began_ms)
        with verified_snapshot(self._settings, self._deps.expected()) as (snapshot, mark):
            if mark.database_id != database_id:
                raise WrongDatabase("the database was replaced during the backup")
            self._narrow(hold, lock, snapshot)
            name, backup_id = copy_name(began_ms, sequence), os.urandom(16).hex()
            begun = DatabaseManifest(name, sequence, began_ms, backup_id, database_id, mark.position, snapshot.schema)
            return archive.write(begun, snapshot.lines(migrations.mysql_tables(snapshot.schema)))

    def _narrow(self, hold: BackupHold, lock: DestinationLock, snapshot: DatabaseSnapshot) -> None:
        """Limit the hold to the blobs of the snapshot, on all shards."""

        def blob_ids() -> Iterator[BlobId]:
            for batch in snapshot.blob_ids():
                lock.renew()
                self._lease.hold()
                yield from batch

        hold.snapshot_opened(blob_ids())

    @contextmanager
    def _open(self, destination: BackupDestination, seconds: float, *, create: bool) -> Iterator[Repository | None]:
        before = self.record() if self._is_scheduled(destination) else BackupRecord()
        # After a failure, a gateway that cannot reach the destination must not keep the lease from one that can.
        is_known = create and bool(before.name) and not before.error
        retries = OutageRetries(partial(self._report_wait, destination), is_known=is_known)
        watchdog = CallWatchdog(str(destination), seconds)
        with self._access.open(destination, watchdog, self._deps.run, create=create, retries=retries) as repository:
            yield repository

    def _report_wait(self, destination: BackupDestination, text: str) -> None:
        if text:
            self._deps.warn(text)
        with suppress(StoreError):  # the result of the backup replaces it
            record = self.record()
            if not record.error or record.error.startswith(WAITING):  # an earlier failure stays reported
                self._save(destination, record._replace(error=text))

    def _archive(self, repository: Repository, on_part: Callable[[], object] = do_nothing) -> DatabaseArchive:
        return DatabaseArchive(repository.files, self._deps.sealer, self._deps.run, on_part)

    def _renew_lease(self) -> None:
        if not self._lease.take():
            raise BackupRunning("another process is backing up the database; try again when it has finished")

    def _save_success(self, manifest: DatabaseManifest, destination: BackupDestination, duration_ms: int) -> None:
        record = BackupRecord(manifest.name, manifest.created_ms, duration_ms=duration_ms)
        if destination.directory and not may_be_shared(Path(destination.directory)):
            record = record._replace(node_id=self._settings.node_id or self._deps.holder, host=socket.gethostname())
        name = record_note(str(destination)) if self._is_scheduled(destination) else UNSCHEDULED_RECORD_NOTE
        self._deps.store.note_put(name, record.encode())

    def _is_scheduled(self, destination: BackupDestination) -> bool:
        return str(destination) == self._settings.database_backup_to

    def _save(self, destination: BackupDestination, record: BackupRecord) -> None:
        if self._is_scheduled(destination):
            self._deps.store.note_put(record_note(str(destination)), record.encode())


@contextmanager
def verified_snapshot(
    settings: StorageOptions, expected: DatabaseMark
) -> Iterator[tuple[DatabaseSnapshot, DatabaseMark]]:
    """Open a snapshot of the database. Raises WrongDatabase unless every shard has reached `expected`, and other
    StoreErrors."""
    with open_snapshot(stores.database_address(settings)) as snapshot:
        _require_known_schema(snapshot.schema, "the database was migrated")
        first = snapshot.readers[0]
        found = first.call(first.snapshot.identity)
        if reason := wrong_database_reason(found, expected, first.shard):
            raise WrongDatabase(reason)
        if not found.database_id:
            raise WrongDatabase("no gateway has used this database yet, so there is nothing to back up")
        # The first shard gives the others their id and era, also if no control state is at hand.
        mark = DatabaseMark(found.database_id, found.position, expected.partitions)
        for reader in snapshot.readers:
            if "partition_identity" in reader.snapshot.tables or not reader.shard.is_whole:  # since schema 9
                partitions = reader.call(partition_state.find, reader.snapshot.rows, reader.shard)
                if reason := wrong_shard_reason(partitions, mark):
                    raise WrongDatabase(reason)
        yield snapshot, mark


def copied_tables() -> list[str]:
    """The tables that hold the contents of the database."""
    return [table for table in migrations.mysql_tables() if table not in NOT_COPIED]


def require_unused_database(settings: DatabaseBackupOptions) -> None:
    """Raises DatabaseInUse if a restore would refuse the database, and other StoreErrors."""
    with open_restore(stores.database_address(settings), b"") as restore:
        restore.require_unused()


def restore_database(settings: DatabaseBackupOptions, archive: DatabaseArchive, manifest: DatabaseManifest) -> None:
    """Verify a backup, then load it. Raises DatabaseInUse, other StoreErrors and MigrationError."""
    _require_known_schema(manifest.schema, f"backup {manifest.name} was written")
    archive.verify(manifest)
    with open_restore(stores.database_address(settings), os.urandom(16).hex().encode()) as restore:
        restore.on_each(_require_known_target)
        restore.replace_tables(migrations.mysql_tables(), partial(migrations.migrate_mysql, up_to=manifest.schema))
        restore.load(archive.lines(manifest))
        restore.require_rows(manifest.rows or {})
        restore.on_each(lambda shard: migrations.migrate_mysql(shard.cursor))
        restore.finish(Pause(RESTORED_DATABASE, now_ms(), lifecycle=True))


def _require_known_target(shard: Restore) -> None:
    if "schema_migration" in existing_tables(shard.cursor):
        schema = len(migrations.mysql_history(shard.cursor))
        _require_known_schema(schema or 0, "the database was migrated")


def _require_known_schema(schema: int, subject: str) -> None:
    if schema > len(migrations.load_migrations("mysql")):
        raise Conflict(f"{subject} by a later release of ZapFS (schema migration {schema}); use that release")


def _require_owner(repository: Repository, database_id: str) -> None:
    owner = repository.owner()
    if owner is None:
        repository.initialize(OWNER_PREFIX + database_id)
    elif owner != OWNER_PREFIX + database_id:
        raise Conflict(f"{repository.name} has the backups of another cluster or server; use an empty destination")
