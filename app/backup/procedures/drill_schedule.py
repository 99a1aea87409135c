"""Starts restore drills, and records and reports their results. See docs/reference/backup.md."""

import json
import math
from collections.abc import Iterator
from contextlib import suppress
from functools import partial
from typing import Any, Final, NamedTuple

from app.backup.procedures.server_backups import DRILL, ServerBackups
from app.backup.procedures.source import MetadataSource
from app.backup.rules.history import is_missing
from app.backup.services.jobs import BackupJob
from app.backup.services.objects import LiveStores
from app.backup.stores.repository import Repository
from app.core.backup_destination import BackupDestination
from app.core.errors import Conflict, Corrupt, Missing, StoreError
from app.core.health import codes
from app.core.health.conditions import Condition
from app.core.model import iso_time
from app.operations.clock import now_ms
from app.runtime.telemetry.metrics import Readings
from app.services.isolation import is_isolated
from app.services.storage.encryption import ObjectEncryption

_NOTE: Final = "backup/drill/"
"""Followed by a destination. JSON: a DrillRecord."""
_HOUR_MS: Final = 3_600_000
INTERVAL_MS: Final = 7 * 24 * _HOUR_MS


class DrillRecord(NamedTuple):
    """The drills of one destination.

    `due_ms`: when the first drill was due. `attempted_ms`: when the last one began. `restored_ms`: when one last
    succeeded. `error`: of the last one that was not cancelled."""

    due_ms: int = 0
    attempted_ms: int = 0
    restored_ms: int = 0
    error: str = ""

    def is_due(self, at_ms: int, backup_ms: int) -> bool:
        """An unsuccessful drill is repeated after a day, or after an hour if there is a newer backup."""
        if self.error or self.attempted_ms > self.restored_ms:
            return not 0 <= at_ms - self.attempted_ms < _HOUR_MS * (1 if backup_ms > self.attempted_ms else 24)
        return not 0 <= at_ms - self.restored_ms < INTERVAL_MS


class Drills:
    """A drill is a job of `backups`, so it never runs beside a backup or a prune. Methods raise StoreError."""

    def __init__(
        self, backups: ServerBackups, source: MetadataSource, here: LiveStores, sealing: ObjectEncryption
    ) -> None:
        self._backups = backups
        self._source = source
        self._here = here
        self._sealing = sealing
        self._scheduled = source.settings.server_backup_to

    def start(self, destination: BackupDestination) -> BackupJob:
        """Raises Conflict while another job is running."""
        self._backups.stop_scheduled_drill()
        return self._backups.jobs.start(DRILL, str(destination), partial(self._run, destination))

    def step(self) -> None:
        """Start the scheduled drill if it is due."""
        name, _, backup_ms = self._backups.status()
        if not backup_ms or is_isolated(self._source.store):
            return
        if not self._read(name).due_ms:
            self._update(name, due_ms=now_ms())
        if self._read(name).is_due(now_ms(), backup_ms) and self._backups.jobs.is_own_turn():
            with suppress(Conflict):  # another gateway was first
                job = self._backups.jobs.start(DRILL, name, partial(self._run, self._backups.destination("")))
                job.result = {"scheduled": True}

    def _run(self, destination: BackupDestination, job: BackupJob) -> None:
        from app.backup.procedures.drill import Drill, IncompleteBackup  # an idle process does not need them

        self._update(job.destination, attempted_ms=job.started_ms)
        try:
            with (
                self._source.workspace("drill") as (directory, offload),
                self._backups.sessions.open_for_reading(job, destination, offload) as repository,
            ):
                self._require_newest(job.destination, repository)
                drill = Drill(job, self._source, self._here._replace(offload=offload), self._sealing, directory)
                drill.run(repository, reports=not is_isolated(self._source.store))
        except Exception as error:
            if not job.is_cancelled:
                self._update(job.destination, error=str(error) if isinstance(error, StoreError) else "internal error")
                if isinstance(error, Missing | Corrupt) and not isinstance(error, IncompleteBackup):
                    self._backups.history.record_loss(job.destination)
            raise
        self._backups.history.record_restorable(job.destination)
        self._update(job.destination, restored_ms=now_ms(), error="")

    def _require_newest(self, name: str, repository: Repository) -> None:
        """An older backup may be intact, but the status would claim the time of the newest."""
        history = self._backups.history
        history.confirm(name, repository.names())
        if is_missing(recorded := history.own(name)):
            made = iso_time(recorded["complete_ms"])
            raise Missing(f"{name} lacks the newest backup, of {made}; run `zapfs backup create`")

    def _read(self, name: str) -> DrillRecord:
        with suppress(ValueError, TypeError, LookupError):  # an absent or damaged note makes a drill due
            fields = json.loads(self._source.note(_NOTE + name))
            return DrillRecord(*(fields[field] for field in DrillRecord._fields))
        return DrillRecord()

    def _update(self, name: str, **fields: Any) -> None:
        self._source.store.note_put(_NOTE + name, json.dumps(self._read(name)._asdict() | fields).encode())

    def status(self) -> dict[str, Any]:
        """Fields of ServerBackupStatusShape."""
        history = self._backups.history
        protection = history.protection()
        record = self._read(protection["protected_at"] or self._scheduled or history.main_destination())
        return protection | {"restored_ms": record.restored_ms, "drill_warning": _warning(record)}

    def conditions(self) -> Iterator[Condition]:
        """Report a scheduled destination whose drill failed or is overdue."""
        with suppress(StoreError):  # readiness reports a database that cannot be read
            if self._scheduled and not is_isolated(self._source.store):
                yield from codes.RESTORE_DRILL_FAILED.each([_warning(self._read(self._scheduled))])

    def gauges(self) -> Readings:
        """Name -> (help, value)."""
        restored_ms = self._read(self._scheduled).restored_ms
        text = "Seconds since a restore drill from server_backup_to last succeeded."
        return {
            "zapfs_server_backup_restore_age_seconds": (
                text,
                (now_ms() - restored_ms) / 1000 if restored_ms else math.inf,
            )
        }


def _warning(record: DrillRecord) -> str:
    if record.error:
        return f"the last restore drill failed: {record.error}"
    is_overdue = record.due_ms and now_ms() - max(record.restored_ms, record.due_ms) > 2 * INTERVAL_MS
    return "no restore drill has succeeded for two weeks" if is_overdue else ""
