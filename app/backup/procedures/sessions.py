"""Opens the destination of server backups for one job: checks its owner, takes its lock, and loads its indexes."""

import os
import socket
from collections.abc import Iterator
from contextlib import closing, contextmanager
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple

from app.backup.procedures import destination_keys
from app.backup.procedures.destinations import DestinationAccess
from app.backup.procedures.history import BackupHistory
from app.backup.procedures.lock_renewal import renew_object_locks
from app.backup.procedures.source import CACHE_FOLDER, MetadataSource
from app.backup.services.independence import require_other_installation
from app.backup.services.jobs import BackupJob
from app.backup.stores.blocks import PACK_PATH, BlockStore
from app.backup.stores.catalog import cached_catalog
from app.backup.stores.files import remove_if_permitted
from app.backup.stores.inventory import report_packs
from app.backup.stores.past_files import FileVersion
from app.backup.stores.repository import DamageReport, DestinationLock, Repository
from app.backup.stores.watchdog import CallWatchdog
from app.core import limits
from app.core.backup_destination import BackupDestination
from app.core.errors import Conflict, Missing, StoreError, Unavailable
from app.core.foreign_text import shell_word
from app.operations.clock import now_ms
from app.operations.node.data_dir import tolerating_full_disk
from app.runtime.durable_files import make_directory, write_durably
from app.runtime.outage_retries import OutageRetries
from app.runtime.presence import exists
from app.runtime.tasks import ThreadPool
from app.services.isolation import ISOLATED, is_isolated

BACKUP: Final = "backup"
"""The kind of job that writes a backup."""


class BackupSession(NamedTuple):
    """A destination whose lock is held. `damage_report`: as it was before the destination was read."""

    repository: Repository
    lock: DestinationLock
    blocks: BlockStore
    offload: ThreadPool
    damage_report: DamageReport


class Sessions:
    """Methods raise StoreError."""

    def __init__(self, source: MetadataSource, history: BackupHistory, access: DestinationAccess) -> None:
        self._source = source
        self._settings = source.settings
        self._log = source.running.log
        self._history = history
        self._access = access

    def is_own(self, name: str, repository: Repository) -> bool:
        """Whether this installation owns the destination, and no copy has taken it over."""
        return repository.owner() == self._owner() and not self._is_taken_over(name, repository)

    def _is_taken_over(self, name: str, repository: Repository) -> bool:
        return self._history.is_taken_over(name, repository, self._source.database_id)

    def _require_sole_writer(self, destination: BackupDestination, repository: Repository) -> None:
        if self._is_taken_over(str(destination), repository):
            self._history.record_gone(str(destination), True)
            raise Conflict(
                f"a promoted copy of this installation has taken over {destination}. Stop one of the two, because they "
                "also share their tiers and replicas. If this one stays, run `zapfs backup create --initialize`"
            )

    def _owner(self) -> str:
        return self._history.owner(self._source.database_id)

    @contextmanager
    def locked(
        self, job: BackupJob, destination: BackupDestination, *, initialize: bool | None
    ) -> Iterator[BackupSession]:
        """Open and lock a destination for one operation.

        `initialize`: None never begins a destination, False only one that this server has not used.
        """
        if is_isolated(self._source.store):
            raise Conflict(ISOLATED)
        if not self._source.database_id:
            raise Unavailable("the cluster has no database yet; wait until the gateway is ready")
        with (
            self._source.workspace("backup") as (directory, offload),
            self._open(job, destination, offload, initialize) as repository,
            lock_holder(self._settings.data_dir) as holder,
        ):
            lock = DestinationLock(repository.files, holder, job.job_id, now_ms)
            is_scheduled = job.destination == self._settings.server_backup_to
            cache = self._settings.data_dir / CACHE_FOLDER / ("scheduled.db" if is_scheduled else "other.db")
            with (
                lock.held(),
                cached_catalog(directory / "catalog.db", cache) as catalog,
                closing(BlockStore(repository.files, catalog, offload.call, os.urandom)) as blocks,
            ):
                self._renew_object_locks(job, repository, lock)
                repository.refresh_markers(self._source.sealer)
                blocks.before_write = lock.renew
                job.progress.begin("reading the destination")
                damage_report = repository.damage_report()
                blocks.load(job.progress, rereads_all=bool(damage_report.document), reported=damage_report.packs)
                if blocks.unreadable_packs:
                    reason = f"{repository.name}: run `zapfs backup verify`"
                    self._log.write("warning", "backup packs unreadable", count=blocks.unreadable_packs, reason=reason)
                yield BackupSession(repository, lock, blocks, offload, damage_report)

    def _renew_object_locks(self, job: BackupJob, repository: Repository, lock: DestinationLock) -> None:
        """Before all other work, so that the earlier backups stay locked even if this one fails."""

        def on_file(version: FileVersion) -> None:
            job.progress.advance(0)
            lock.renew()
            # A pack is written again only by a retry or by an intruder. This run then reads it.
            if not version.is_latest and PACK_PATH.fullmatch(version.path):
                report_packs(repository.files, [version.path])

        if repository.object_locks is not None:
            interval_s = self._settings.server_backup_interval_s
            renew_object_locks(job, repository.object_locks, self._history, interval_s, on_file)

    @contextmanager
    def open_for_reading(
        self, job: BackupJob, destination: BackupDestination, offload: ThreadPool
    ) -> Iterator[Repository]:
        """A destination of this installation, without its lock. Writes nothing there. Raises StoreError."""
        name = str(destination)
        watchdog = CallWatchdog(name, limits.BACKUP_LOCK_SECONDS, lambda: job.is_cancelled)
        retries = OutageRetries(job.report_wait, lambda: job.is_cancelled, is_known=bool(self._history.of(name)))
        with self._access.open(destination, watchdog, offload.call, create=False, retries=retries) as repository:
            if repository is None or repository.owner() != self._owner():
                raise Missing(f"{name} has no backups of this installation: check the name, and that it is mounted")
            self._require_sole_writer(destination, repository)
            destination_keys.unlock_for_reading(repository, self._source.store, self._source.sealer)
            yield repository

    @contextmanager
    def _open(
        self, job: BackupJob, destination: BackupDestination, offload: ThreadPool, initialize: bool | None
    ) -> Iterator[Repository]:
        name = str(destination)
        was_used = self._history.was_used(name)
        may_begin = bool(initialize) or (initialize is not None and not was_used)
        watchdog = CallWatchdog(name, limits.BACKUP_LOCK_SECONDS, lambda: job.is_cancelled)
        retries = OutageRetries(job.report_wait, lambda: job.is_cancelled, is_known=was_used)
        with self._access.open(destination, watchdog, offload.call, create=may_begin, retries=retries) as repository:
            if repository is None:
                self._history.record_gone(name, True)
                raise _no_backups(name, was_used=was_used)
            if job.kind == BACKUP:
                remove = partial(remove_if_permitted, repository.files)
                require_other_installation(self._source.store, destination, repository.files.write, remove)
            owner, found = self._owner(), repository.owner()
            if found is None and may_begin:
                repository.initialize(owner, self._source.sealer)
            elif found is None:
                self._history.record_gone(name, True)
                raise _no_backups(name, was_used=was_used)
            elif found != owner:
                raise Conflict(f"{name} has the backups of another server: give each server its own destination")
            if not initialize:
                self._require_sole_writer(destination, repository)
            destination_keys.unlock_for_writing(repository, self._source.store, self._source.sealer)
            if not was_used:
                self._history.record(name)
            yield repository


@contextmanager
def lock_holder(data_dir: Path) -> Iterator[str]:
    """The name for a destination's lock. After a crash it is the previous one, even if a container has a new host name.
    Raises OSError."""
    place, file = f":{data_dir.absolute()} (inode {data_dir.stat().st_ino})", data_dir / CACHE_FOLDER / "holder"
    holder = file.read_text(errors="replace") if exists(file) else ""
    if not holder.endswith(place):
        holder = socket.gethostname() + place
        with tolerating_full_disk():
            make_directory(file.parent, 0o700)
            write_durably(file, holder.encode(errors="replace"))
    try:
        yield holder
    finally:
        file.unlink(missing_ok=True)


def _no_backups(name: str, *, was_used: bool) -> StoreError:
    if not was_used:
        return Missing(f"{name} has no backups")
    return Unavailable(
        f"{name} had backups of this server and has none now. Mount its disk; to start over there, run "
        f"`zapfs backup create --initialize {shell_word(name)}`"
    )
