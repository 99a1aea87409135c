"""Tracks failures of scheduled server backups across restarts, and when the next backup is due."""

import json
from collections.abc import Iterator
from contextlib import suppress
from typing import Final

from app.backup.rules.schedule import Timing
from app.core import limits
from app.core.errors import StoreError
from app.core.health import codes
from app.core.health.conditions import Condition
from app.ports.metadata import MetadataStore
from app.runtime.telemetry.tolerated import warn_on_error
from app.services.lookups import read_note

_NOTE: Final = "backup/problem"


class ScheduleState:
    """Methods raise StoreError if the note cannot be written. The change then holds in memory, and `save` retries."""

    def __init__(self, store: MetadataStore, destination: str) -> None:
        self._store = store
        self._destination = destination
        self._error, self._failed_ms, self.is_damaged = "", 0, False
        self._saved: bytes | None = None
        self._is_changed = False
        self.refresh()

    def refresh(self) -> None:
        """Read the note, which another gateway may have written. Without the database, the known state stays."""
        # Readiness reports a database that cannot be read.
        with suppress(StoreError), warn_on_error("backup status note damaged", ValueError, TypeError, LookupError):
            document = read_note(self._store, _NOTE, bytes, None)
            if document != self._saved and not self._is_changed:
                self._saved, self._error, self._failed_ms, self.is_damaged = document, "", 0, False
                if document and (note := json.loads(document))["destination"] == self._destination:
                    self._error, self._failed_ms, self.is_damaged = note["error"], note["failed_ms"], note["damaged"]

    def timing(self, interval_s: int, last_ms: int) -> Timing:
        """The state of the schedule. `last_ms`: when the newest complete backup began."""
        retry_ms = limits.BACKUP_RETRY_SECONDS * 1000
        return Timing(interval_s * 1000, 0 if self.is_damaged else last_ms, self._failed_ms, retry_ms)

    def conditions(self) -> Iterator[Condition]:
        """Report the last failure, and damage at the destination."""
        if self._error:
            yield codes.SERVER_BACKUP_FAILED(f"the last server backup failed: {self._error}")
        if self.is_damaged:
            yield codes.SERVER_BACKUP_FAILED(
                f"a command or job found damage at {self._destination}, and no backup has succeeded since"
            )

    def record_success(self) -> None:
        """A complete backup ends all warnings."""
        self._error, self._failed_ms, self.is_damaged = "", 0, False
        self._save_change()

    def record_failure(self, error: str, now_ms: int) -> None:
        """A backup failed or is incomplete."""
        self._error, self._failed_ms = error, now_ms
        self._save_change()

    def record_lasting_failure(self, error: str, *, is_damaged: bool = False) -> None:
        """The prune failed, or inline objects are damaged. An early retry would only add backups, unless the prune
        has found damage."""
        self._error, self._failed_ms, self.is_damaged = error, 0, is_damaged
        self._save_change()

    def record_damage(self) -> None:
        """Damage was found at the destination."""
        self.is_damaged = True
        self._save_change()

    def _save_change(self) -> None:
        self._is_changed = True
        self.save()

    def save(self) -> None:
        """Write the note if it has changed."""
        fields = {"error": self._error, "failed_ms": self._failed_ms, "damaged": self.is_damaged}
        document = json.dumps({"destination": self._destination, **fields}).encode() if any(self.conditions()) else None
        if self._is_changed:
            self._store.note_put(_NOTE, document)
            self._saved, self._is_changed = document, False
