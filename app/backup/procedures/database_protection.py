"""Warns if a cluster has no backup of its database, of which its data disks have no copy."""

from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Final

from app.backup.procedures.history import UNSCHEDULED_AGE_MS_MAX, BackupHistory
from app.backup.rules.database_backups import RECORD_NOTES, BackupRecord, record_note
from app.core.backup_destination import FIRST_BACKUP_STEP
from app.core.errors import StoreError
from app.core.health import codes
from app.core.health.conditions import Condition
from app.core.limits import LIST_KEYS_MAX
from app.operations.options import ServerBackupOptions
from app.ports.metadata import MetadataStore
from app.services.isolation import is_isolated
from app.services.lookups import read_note

UNPROTECTED_NOTE: Final = "backup/unprotected-since"
"""When a gateway first found objects and no backup, in milliseconds."""
_GRACE_MS: Final = 86_400_000


class DatabaseProtection:
    """Applies only to a database whose members ZapFS runs. Any other may have backups that ZapFS cannot see."""

    def __init__(
        self,
        store: MetadataStore,
        history: BackupHistory,
        settings: ServerBackupOptions,
        database_backup_to: str,
        now_ms: Callable[[], int],
    ) -> None:
        self._store = store
        self._history = history
        self._applies = bool(settings.metadata_url) and settings.metadata_verify_members
        self._step = FIRST_BACKUP_STEP if settings.server_backup_to else ""
        self._scheduled_note = record_note(database_backup_to)
        self._now_ms = now_ms

    def conditions(self) -> Iterator[Condition]:
        """Also records when the cluster was first found to need a backup. That is never reset, so the loss of all
        backups is reported at once."""
        if not self._applies:
            return
        with suppress(StoreError):  # readiness reports a database that cannot be read
            if self._has_backup() or not self._store.versions_walk(None, 1) or is_isolated(self._store):
                return
            now_ms = self._now_ms()
            since_ms = read_note(self._store, UNPROTECTED_NOTE, int, None)
            if since_ms is None or since_ms > now_ms + _GRACE_MS:  # a wrong clock must not postpone the warning
                self._store.note_put(UNPROTECTED_NOTE, b"%d" % now_ms)
            elif now_ms - since_ms >= _GRACE_MS:
                yield codes.DATABASE_NOT_BACKED_UP(remedy=self._step)

    def _has_backup(self) -> bool:
        """Other conditions report the age of all backups but database backups outside the schedule."""
        if self._history.has_backup():
            return True
        for name, document in self._store.notes_scan(RECORD_NOTES, "", LIST_KEYS_MAX):
            last_ms = BackupRecord.decode(document).last_ms
            if last_ms and (name == self._scheduled_note or self._now_ms() - last_ms <= UNSCHEDULED_AGE_MS_MAX):
                return True
        return False
