"""Keeps backup destinations open for the requests and jobs that read objects from them."""

import os
import shutil
import time
from collections import OrderedDict
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, Final

import gevent

from app.adapters.kms.local import Sealer
from app.backup.procedures.destination_keys import unlock_for_reading
from app.backup.procedures.destinations import DestinationAccess
from app.backup.procedures.history import BackupHistory
from app.backup.procedures.source import CACHE_FOLDER
from app.backup.rules.history import HISTORY_NOTE
from app.backup.rules.manifests import BackupManifest
from app.backup.rules.ports import StoredBackup
from app.backup.rules.progress import Progress
from app.backup.stores import contents
from app.backup.stores.block_lookup import BlockLookup, StoredFile
from app.backup.stores.blocks import BlockStore
from app.backup.stores.catalog import Catalog
from app.backup.stores.damage import report_damage
from app.backup.stores.files import translating_os_errors
from app.backup.stores.repository import BackupListing, Repository
from app.backup.stores.snapshot import translating_sqlite_errors
from app.backup.stores.stored_database import read_only_store
from app.backup.stores.watchdog import CallWatchdog
from app.core.backup_destination import BackupDestination
from app.core.errors import Corrupt, Full, Missing, Overloaded, StoreError, Unavailable
from app.operations.clock import now_ms
from app.operations.node.data_dir import DataDir
from app.operations.options import ServerBackupOptions
from app.ports.metadata import MetadataStore
from app.runtime.disk_space import free_bytes
from app.runtime.outage_retries import OutageRetries
from app.runtime.tasks import ThreadPool
from app.runtime.telemetry.tolerated import warn_on_error
from app.services.isolation import is_isolated
from app.services.lookups import has_note

_IDLE_SECONDS: Final = 120.0  # after which a destination is closed
_CALL_SECONDS: Final = 60.0  # for one block or one page of a listing
_NAMING_SECONDS: Final = 2.0  # for which a reader awaits the search for damaged backups; well below the lease of a job
_OPEN_MAX: Final = 4  # idle destinations of a process, and databases of a destination


def stored_database(
    manifest: BackupManifest, read_block: Callable[[bytes], bytes], monotonic: Callable[[], float] = time.monotonic
) -> MetadataStore:
    """The database of a backup, read on demand. With a clock that advances, a slow first query raises Overloaded."""
    from app.backup.stores.remote_rows import RemoteRows  # it loads a second copy of SQLite

    return read_only_store(
        RemoteRows(StoredFile(read_block, manifest.database_blocks, manifest.database.file_bytes, monotonic))
    )


def require_room(directory: Path, reserve_bytes: int) -> None:
    """Raises Full if temporary files would take the reserve of their disk."""
    with translating_os_errors(directory):
        if free_bytes(directory) < reserve_bytes:
            raise Full(f"not enough free space in {directory} to read the backup; free some space on that disk")


class _OpenDestination:
    """app.backup.rules.ports.StoredBackups. `has_failed`: it must be opened again."""

    def __init__(
        self, repository: Repository, lookup: BlockLookup, resources: ExitStack, on_failure: Callable[[bytes], object]
    ) -> None:
        self.users = 0
        self.has_failed = False
        self.closer: Any = None
        self.repository = repository
        self._lookup = lookup
        self._resources = resources
        self._on_failure = on_failure
        self._known: dict[str, BackupManifest] = {}
        self._opened: OrderedDict[BackupManifest, StoredBackup] = OrderedDict()

    def manifests(self) -> list[BackupManifest]:
        return self._list().backups

    def _list(self) -> BackupListing[BackupManifest]:
        with self._noting_outage():
            listing = self.repository.list_backups()
        if listing.unreadable:  # the destination may have been initialized again, with another key
            self.has_failed = not listing.backups
        if any(each.name not in self._known for each in listing.backups):
            self._lookup.is_settled = False
        self._known = {each.name: each for each in listing.backups}
        return listing

    def backup(self, name: str) -> StoredBackup:
        if name not in self._known and self._list().unreadable and not name:
            raise Missing("the newest backup is unknown because a manifest cannot be read: choose one with --name")
        manifest = self._known.get(name or next(iter(self._known), ""))
        if manifest is None:
            raise Missing(f"{self.repository.name} has no backup {name or 'yet'}; `zapfs backup list` shows the names")
        backup = self._opened.pop(manifest, None) or StoredBackup(manifest, stored_database(manifest, self.block))
        self._opened[manifest] = backup
        if len(self._opened) > _OPEN_MAX:
            self._opened.popitem(last=False)[1].store.close()
        return backup

    def block(self, key: bytes) -> bytes:
        with self._noting_outage():
            try:
                return self._lookup.read(key)
            except Corrupt:
                self._on_failure(key)
                raise

    @contextmanager
    def _noting_outage(self) -> Iterator[None]:
        """Readers of objects take any other Unavailable for lost data."""
        try:
            yield
        except (Overloaded, Corrupt):
            raise
        except BaseException as error:
            self.has_failed = True
            if isinstance(error, Unavailable):
                raise Overloaded(str(error)) from error
            raise

    def close(self) -> None:
        with self._resources:
            for backup in self._opened.values():
                backup.store.close()


class _NoRetries(OutageRetries):
    """A job waits for a destination without holding its lease, and a request must not wait."""

    def call(self, function: Any, *arguments: Any) -> Any:
        return function(*arguments)


class DestinationLibrary:
    """app.backup.rules.ports.BackupLibrary. One per process. It writes only reports of damage to a destination."""

    def __init__(
        self, settings: ServerBackupOptions, store: MetadataStore, access: DestinationAccess, sealer: Sealer
    ) -> None:
        self._sealer = sealer
        self._settings = settings
        self._store = store
        self._access = access
        self._open: dict[BackupDestination, _OpenDestination] = {}
        self._naming: dict[BackupDestination, Any] = {}  # the greenlets of `_name_damaged`
        self._has_new_damage: set[BackupDestination] = set()
        self._directory = DataDir(settings.data_dir).run / "backup-reading"
        shutil.rmtree(self._directory, ignore_errors=True)

    def is_own(self, destination: BackupDestination) -> bool:
        name = str(destination)
        return name == self._settings.server_backup_to or has_note(self._store, HISTORY_NOTE + name)

    @contextmanager
    def open(self, destination: BackupDestination) -> Iterator[_OpenDestination]:
        opened = self._open.get(destination)
        if opened is None or opened.has_failed:
            opened = self._open[destination] = self._connect(destination)
        opened.users += 1
        if opened.closer is not None:
            opened.closer.kill(block=False)
            opened.closer = None
        try:
            yield opened
        finally:
            opened.users -= 1
            is_kept = self._open.get(destination) is opened and not opened.has_failed and len(self._open) <= _OPEN_MAX
            if not opened.users:
                opened.closer = gevent.spawn_later(_IDLE_SECONDS if is_kept else 0, self._close, destination, opened)

    def close(self) -> None:
        """Close the destinations that are not in use."""
        gevent.killall(list(self._naming.values()))
        for destination, opened in list(self._open.items()):
            self._close(destination, opened)

    def _close(self, destination: BackupDestination, opened: _OpenDestination) -> None:
        if not opened.users:
            if self._open.get(destination) is opened:
                del self._open[destination]
            opened.close()

    def _connect(self, destination: BackupDestination) -> _OpenDestination:
        watchdog, place = CallWatchdog(str(destination), _CALL_SECONDS), self._directory
        with ExitStack() as held, translating_os_errors(place), translating_sqlite_errors(place):
            run = held.enter_context(closing(ThreadPool(2))).call
            repository = held.enter_context(
                self._access.open(destination, watchdog, run, create=False, retries=_NoRetries())
            )
            if repository is None or repository.owner() is None:
                raise Missing(f"{destination} has no backups: check the name, and that its disk is mounted")
            unlock_for_reading(repository, self._store, self._sealer)
            place.mkdir(mode=0o700, parents=True, exist_ok=True)
            directory = Path(held.enter_context(TemporaryDirectory(dir=place)))
            catalog = held.enter_context(closing(Catalog(directory / "catalog.db")))
            is_scheduled = str(destination) == self._settings.server_backup_to
            cache = self._settings.data_dir / CACHE_FOLDER / ("scheduled.db" if is_scheduled else "other.db")
            blocks = BlockStore(repository.files, catalog, run, os.urandom)
            lookup = BlockLookup(blocks, [cache], Progress(partial(self._between_packs, directory)))
            held.callback(lookup.close)
            report = partial(self._report, destination, repository, blocks)
            return _OpenDestination(repository, lookup, held.pop_all(), report)

    def _report(self, destination: BackupDestination, repository: Repository, blocks: BlockStore, key: bytes) -> None:
        """A block that is absent is no evidence: its backup may have been pruned, or a repair may be searching."""
        if not (blocks.has_new_damage and any(key in keys for keys in blocks.damaged.values())):
            return
        history = BackupHistory(self._store, self._settings)
        with warn_on_error("backup damage not recorded", StoreError):
            if history.own(repository.name) and not is_isolated(self._store):
                blocks.has_new_damage = False
                history.record_loss(repository.name)
                report_damage(repository, blocks, [], now_ms())
                self._has_new_damage.add(destination)
                if not self._naming.get(destination):  # a greenlet is false once it has ended
                    self._naming[destination] = gevent.spawn(self._name_damaged, destination)
                    self._naming[destination].join(_NAMING_SECONDS)

    def _name_damaged(self, destination: BackupDestination) -> None:
        """Add the affected backups to the report. That reads all key lists, which can outlast the job."""
        while destination in self._has_new_damage:
            self._has_new_damage.remove(destination)
            with warn_on_error("the backups were not checked for damage", StoreError), self.open(destination) as opened:
                # Without a report, a backup has repaired the damage meanwhile.
                if (names := self._newly_damaged(opened.repository)) and opened.repository.damage_report().document:
                    opened.repository.report_damage(names, now_ms())

    def _newly_damaged(self, repository: Repository) -> list[str]:
        """It loads its own catalog, because that of the readers can be older than a backup or a prune."""
        report, place = repository.damage_report(), self._directory
        backups = [each for each in repository.list_backups().backups if each.name not in report.names]
        if not backups:
            return []
        with (
            translating_os_errors(place),
            translating_sqlite_errors(place),
            closing(ThreadPool(1)) as offload,
            TemporaryDirectory(dir=place) as work,
            closing(Catalog(Path(work, "catalog.db"))) as catalog,
        ):
            blocks = BlockStore(repository.files, catalog, offload.call, os.urandom)
            progress = Progress(partial(self._between_packs, place))
            blocks.load(progress, only_reads=True, reported=report.packs)
            return contents.damaged_backups(blocks, backups, progress)

    def _between_packs(self, directory: Path, _: Progress) -> None:
        """Half of the reserve may be used, so that the backups of a full server can be listed."""
        gevent.sleep(0)
        require_room(directory, self._settings.disk_reserve_bytes // 2)
