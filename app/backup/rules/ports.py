"""Random access to the contents of backups. Every method raises StoreError."""

from contextlib import AbstractContextManager
from typing import NamedTuple, Protocol

from app.backup.rules.manifests import BackupManifest
from app.core.backup_destination import BackupDestination
from app.ports.metadata import MetadataStore


class StoredBackup(NamedTuple):
    """One backup. `store`: its database, which is read-only."""

    manifest: BackupManifest
    store: MetadataStore


class StoredBackups(Protocol):
    """The backups of one destination, for any number of greenlets."""

    def manifests(self) -> list[BackupManifest]:
        """The backups that exist now, newest first."""

    def backup(self, name: str) -> StoredBackup:
        """A backup by name, or the newest one for "". Raises Missing."""

    def block(self, key: bytes) -> bytes:
        """A verified block of any backup. Raises Corrupt if there is no intact copy, and Overloaded to ask for a
        later attempt."""


class BackupLibrary(Protocol):
    """Opens destinations for reading."""

    def is_own(self, destination: BackupDestination) -> bool:
        """Whether it is the configured destination, or this installation has written backups there."""

    def open(self, destination: BackupDestination) -> AbstractContextManager[StoredBackups]:
        """Cheap if the destination was used recently. Raises Missing if it has no backups."""
