"""Reads the backups of a destination in a command, without a server."""

import os
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, Final

from app.adapters.metadata.database import Values
from app.backup.rules.manifests import BackupManifest
from app.backup.rules.ports import StoredBackup
from app.backup.rules.progress import Progress
from app.backup.stores import contents
from app.backup.stores.block_lookup import StoredFile
from app.backup.stores.blocks import BlockStore
from app.backup.stores.catalog import Catalog
from app.backup.stores.files import translating_os_errors
from app.backup.stores.remote_rows import RemoteRows
from app.backup.stores.repository import Repository
from app.backup.stores.stored_database import LocalRows, RowSource, read_only_store
from app.core.errors import Corrupt, Missing
from app.core.limits import MIB
from app.runtime.disk_space import free_bytes
from app.runtime.tasks import ThreadPool
from app.runtime.telemetry.tolerated import warn_on_error

_SINGLE_READS_MIN: Final = 256  # of a database, before it is downloaded
_BYTES_PER_READ: Final = MIB  # are downloaded in about the time of one request


class DirectBackups:
    """app.backup.rules.ports.StoredBackups. `unreadable`: a line for each manifest that cannot be used."""

    def __init__(self, repository: Repository, blocks: BlockStore, work: Path) -> None:
        self.blocks = blocks
        self._name = repository.name
        self._work = work
        self._manifests, self.unreadable = repository.list_backups()
        self._opened: dict[str, StoredBackup] = {}

    def manifests(self) -> list[BackupManifest]:
        """See StoredBackups."""
        return self._manifests

    def backup(self, name: str) -> StoredBackup:
        """See StoredBackups. Without a name, a backup with object data is preferred."""
        if not name and self.unreadable:
            raise Missing("the newest backup is unknown because a manifest cannot be read: choose one with --name")
        preferred = sorted(self._manifests, key=lambda manifest: manifest.metadata_only)
        manifest = next((manifest for manifest in preferred if name in ("", manifest.name)), None)
        if manifest is None:
            raise Missing(f"{self._name} has no backup {name or 'yet'}; `zapfs backup list` shows the names")
        if manifest.name not in self._opened:
            rows = _OnDemandRows(self.blocks, manifest, self._work / f"{manifest.name}.db")
            self._opened[manifest.name] = StoredBackup(manifest, read_only_store(rows))
        return self._opened[manifest.name]

    def opened(self) -> list[BackupManifest]:
        """The backups that were read."""
        return [backup.manifest for backup in self._opened.values()]

    def block(self, key: bytes) -> bytes:
        """See StoredBackups."""
        return self.blocks.read(key)

    def close(self) -> None:
        """Close the databases."""
        for backup in self._opened.values():
            backup.store.close()


@contextmanager
def open_directly(
    repository: Repository, offload: ThreadPool, progress: Progress, on_damage: contents.OnDamage
) -> Iterator[DirectBackups]:
    """Raises StoreError, OSError, sqlite3.Error."""
    repository.require_unlocked()
    with (
        TemporaryDirectory(prefix="zapfs-backup-") as work,
        closing(Catalog(Path(work, "catalog.db"))) as catalog,
    ):
        blocks = BlockStore(repository.files, catalog, offload.call, os.urandom)
        with closing(DirectBackups(repository, blocks, Path(work))) as backups:  # first, so their packs are all listed
            progress.begin("reading the destination")
            blocks.load(progress, only_reads=True)
            with contents.noticing_damage(blocks, backups.opened, backups.manifests(), on_damage):
                yield backups


class _OnDemandRows:
    """RowSource that fetches single pages until they have cost as much as a download of the whole database."""

    def __init__(self, blocks: BlockStore, manifest: BackupManifest, copy: Path) -> None:
        size = manifest.database.file_bytes
        self._blocks = blocks
        self._manifest = manifest
        self._copy = copy
        self._reads_left = max(_SINGLE_READS_MIN, size // _BYTES_PER_READ)
        self._may_download = True
        self._source: RowSource = RemoteRows(StoredFile(self._read, manifest.database_blocks, size, lambda: 0.0))

    def rows(self, statement: str, values: Values) -> list[Any]:
        if self._may_download and self._reads_left <= 0:
            self._may_download = False
            with translating_os_errors(self._copy):
                self._download()
        return self._source.rows(statement, values)

    def close(self) -> None:
        self._source.close()

    def _read(self, key: bytes) -> bytes:
        self._reads_left -= 1
        return self._blocks.read(key)

    def _download(self) -> None:
        """Without space, or with damage in pages that may not be needed, the queries continue in place."""
        if free_bytes(self._copy.parent) < 2 * self._manifest.database.file_bytes:
            return
        with warn_on_error("the database of the backup is damaged; reading single pages", Corrupt):
            contents.assemble_file(self._blocks, self._manifest.database_blocks, self._copy, Progress())
            self._source.close()
            self._source = LocalRows(self._copy)
