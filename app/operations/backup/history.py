"""What an installation has recorded about its backups at each destination, and what they protect."""

import json
from collections.abc import Iterator, Sequence
from contextlib import suppress
from typing import Any, Final
from zlib import crc32

from app.adapters.backup.repository import Repository
from app.adapters.backup.snapshot import DATABASE_NOTE
from app.core.backup.history import HISTORY_NOTE, decode_history, doubted, is_confirmed, is_lost
from app.core.backup.manifests import BackupManifest
from app.core.errors import StoreError
from app.core.health import codes
from app.core.health.conditions import Condition
from app.core.limits import LIST_KEYS_MAX
from app.core.model import iso_basic, iso_time
from app.core.s3.migration import MIGRATION_NOTES, Migration
from app.operations.clock import now_ms
from app.operations.options import ServerBackupOptions
from app.ports.metadata import MetadataStore
from app.services.background.holds import was_released
from app.services.backup.isolation import is_isolated
from app.services.lookups import has_note, read_note

OWNER_NOTE: Final = "backup/owner"
"""Of a restored server, whose database has a new id: the id that owns the destination of the original."""
_UNSCHEDULED_NOTE: Final = "backup/unscheduled"
"""Exists if the last backup of an installation that was never restored was made without a schedule."""
_DESTINATIONS_MAX: Final = 1_000  # that the health check considers
_UNCONFIRMED: Final = "no backup is known to exist; those that a restored database lists may have been pruned"
_DAY_MS: Final = 86_400_000
_UNSCHEDULED_AGE_MS_MAX: Final = 8 * _DAY_MS  # allows weekly backups by cron
_SCHEDULED_AGE_MS_MIN: Final = 2 * _DAY_MS  # a failure is reported at once, and a first backup can take long


class BackupHistory:
    """Methods raise StoreError."""

    def __init__(self, store: MetadataStore, settings: ServerBackupOptions) -> None:
        self._store = store
        self._settings = settings

    def was_used(self, destination: str) -> bool:
        return has_note(self._store, HISTORY_NOTE + destination)

    def of(self, destination: str) -> dict[str, int]:
        """The fields of HISTORY_NOTE."""
        return read_note(self._store, HISTORY_NOTE + destination, decode_history, {})

    def own(self, destination: str) -> dict[str, int]:
        """As `of`, but empty for a backup of the original. The original may have pruned it since."""
        history = self.of(destination)
        return {} if self._is_inherited(history) else history

    def owner(self, database_id: str) -> str:
        """The id in the markers of this installation's destinations."""
        return read_note(self._store, OWNER_NOTE, bytes.decode, "") or database_id

    def last_used(self) -> dict[str, int]:
        """When the last backup to each destination began, newest first. It may be one of the original."""
        used = {name: history.get("copied_ms", history.get("complete_ms", 0)) for name, history in self._all().items()}
        return dict(sorted(used.items(), key=lambda item: -item[1]))

    def record(self, destination: str, **fields: int) -> None:
        self._store.note_put(HISTORY_NOTE + destination, json.dumps(self.of(destination) | fields).encode())

    def record_backup(self, destination: str, manifest: BackupManifest, *, is_on_same_disk: bool) -> None:
        """For a backup that lacks no chunk."""
        before = self.own(destination)
        began_ms = manifest.created_ms
        data_ms = before.get("data_ms", before.get("complete_ms", 0)) if manifest.metadata_only else began_ms
        complete = {"complete_ms": began_ms} if manifest.is_complete else {"complete_ms": before.get("complete_ms", 0)}
        complete |= {"writer": crc32(manifest.database.database_id.encode()), "gone": 0}
        self.record(destination, copied_ms=began_ms, data_ms=data_ms, same_disk=int(is_on_same_disk), **complete)

    def record_schedule(self) -> None:
        """Before a snapshot, so that a restored copy knows whether its original had a schedule."""
        is_unscheduled = not self._settings.server_backup_to
        may_change = not (is_unscheduled and has_note(self._store, OWNER_NOTE))
        if may_change and has_note(self._store, _UNSCHEDULED_NOTE) != is_unscheduled:
            self._store.note_put(_UNSCHEDULED_NOTE, b"1" if is_unscheduled else None)

    def doubt_all(self) -> None:
        """For notes that come from a copy of the database."""
        for name, history in self._all().items():
            self.record(name, **doubted(history))

    def confirm(self, destination: str, names: Sequence[str]) -> None:
        """Record whether the newest complete backup is among the `names` at its destination. Writes only a change."""
        history = self.own(destination)
        if complete_ms := history.get("complete_ms", 0):
            exists = any(name.startswith(iso_basic(complete_ms // 1000)) for name in names)
            if exists != is_confirmed(history):
                self.record(destination, doubted_ms=0 if exists else complete_ms)

    def record_gone(self, destination: str, is_gone: bool) -> None:
        """Writes only a change."""
        if (history := self.of(destination)) and bool(history.get("gone")) != is_gone:
            self.record(destination, gone=int(is_gone))

    def record_loss(self, destination: str) -> None:
        """The backups there are missing or damaged."""
        if complete_ms := self.own(destination).get("complete_ms", 0):
            self.record(destination, lost_ms=complete_ms)

    def record_restorable(self, destination: str) -> None:
        """A drill has succeeded there. Writes only a change."""
        history = self.own(destination)
        if is_lost(history) or history.get("gone"):
            self.record(destination, lost_ms=0, gone=0)

    def is_taken_over(self, destination: str, repository: Repository, database_id: str) -> bool:
        """Whether a promoted copy has written there since this installation did. Usually reads no manifest."""
        history = self.of(destination)
        if history.get("writer") != crc32(database_id.encode()):
            return False
        own = iso_basic(history["copied_ms"] // 1000)
        since = [name.partition("-")[0] for name in repository.names() if name >= own]
        if since in ([], [own]):
            return False
        return any(each.database.database_id != database_id for each in repository.list_backups().backups[:1])

    def newest(self, destination: str) -> tuple[int, bool]:
        """When the newest complete backup began, and whether it has object data. 0 once its hold has ended."""
        history = self.own(destination)
        last_ms = history.get("complete_ms", 0)
        has_data = history.get("data_ms", last_ms) >= last_ms
        return 0 if was_released(self._store, destination, last_ms, needs_blobs=not has_data) else last_ms, has_data

    def main_destination(self) -> str:
        """The scheduled destination, or else that of the newest backup; "" if it was never used."""
        used = self._all()
        name = self._settings.server_backup_to or max(used, key=lambda one: used[one].get("complete_ms", 0), default="")
        return name if name in used else ""

    def protection(self) -> dict[str, Any]:
        """The fields `protected…` of ServerBackupStatusShape."""
        present = self._present()
        newest = max(present, key=lambda name: present[name].get("complete_ms", 0), default="")
        name = self._settings.server_backup_to or newest
        last_ms, has_data = self.newest(name)
        if not last_ms or name not in present:
            return {"protected": "nothing", "protected_at": "", "protected_ms": 0}
        extent = "metadata" if not has_data else "partly" if self._migrations_after(last_ms) else "everything"
        return {"protected": extent, "protected_at": name, "protected_ms": last_ms}

    def conditions(self) -> Iterator[Condition]:
        """Report if no backup would survive the loss of a disk, or if backups have stopped."""
        with suppress(StoreError):  # readiness reports a database that cannot be read
            if not self._store.prefixes_in_use((), (HISTORY_NOTE, OWNER_NOTE))[1]:  # one query instead of nine
                yield codes.NO_BACKUP("")
                return
            if self.of(self._settings.server_backup_to).get("gone"):
                yield codes.SERVER_BACKUP_FAILED(
                    "the backups at server_backup_to are missing, or a restored copy has taken that destination over"
                )
            used = [each for each in self._present().values() if each.get("complete_ms") or each.get("copied_ms")]
            if not is_isolated(self._store):
                yield from self._schedule_conditions(has_backup=bool(used))
                yield from self._loss_conditions(max((history.get("complete_ms", 0) for history in used), default=0))
            with_data = [each for each in used if each.get("data_ms", True)]
            if used and (self._settings.server_backup_metadata_only or not with_data):
                yield codes.NO_BACKUP(
                    "the scheduled backups have only metadata, so objects can be lost with their devices",
                    remedy="replicate important buckets, or turn server_backup_metadata_only off",
                )
            elif not used:
                yield codes.NO_BACKUP(_UNCONFIRMED if self._has_unconfirmed() else "")
            elif all(each.get("same_disk") for each in with_data):
                yield codes.NO_BACKUP("every backup of the object data is on one of the server's own disks")
            elif names := self._migrations_after(
                max(each.get("data_ms", each.get("complete_ms", 0)) for each in with_data)
            ):
                yield codes.NO_BACKUP(
                    f"the newest backup lacks the objects that the migration {names[0]} had not copied yet",
                    remedy="keep the source until the migration has finished, and then run `zapfs backup create`",
                )

    def _loss_conditions(self, present_ms: int) -> Iterator[Condition]:
        """For a backup outside the schedule that is newer than all remaining ones. The schedule reports its own."""
        if any(
            (is_lost(history) or history.get("gone")) and history.get("complete_ms", 0) > present_ms
            for name, history in self._all().items()
            if name != self._settings.server_backup_to and not self._is_inherited(history)
        ):
            yield codes.SERVER_BACKUP_FAILED(
                "the newest backup is missing or damaged",
                remedy="if its disk was not mounted, run `zapfs backup drill DESTINATION`; otherwise create a backup",
            )

    def _schedule_conditions(self, *, has_backup: bool) -> Iterator[Condition]:
        age_ms_max = max(_SCHEDULED_AGE_MS_MIN, 2 * self._settings.server_backup_interval_s * 1000)
        if not self._settings.server_backup_to:
            age_ms_max = _UNSCHEDULED_AGE_MS_MAX
            if has_note(self._store, OWNER_NOTE) and not (has_backup and has_note(self._store, _UNSCHEDULED_NOTE)):
                yield codes.BACKUP_NOT_SCHEDULED()
        own = [history for history in self._all().values() if not self._is_inherited(history)]
        last_ms = max((history.get("complete_ms", 0) for history in own), default=0)
        if last_ms and (age_ms := now_ms() - last_ms) > age_ms_max:
            yield codes.BACKUP_OUTDATED(
                f"the newest complete backup is {age_ms // _DAY_MS} days old ({iso_time(last_ms)})"
            )

    def _present(self) -> dict[str, dict[str, int]]:
        """The notes whose backups this installation has made, and has no reason to doubt."""
        if is_isolated(self._store):
            return {}
        return {
            name: history
            for name, history in self._all().items()
            if is_confirmed(history) and not (history.get("gone") or is_lost(history) or self._is_inherited(history))
        }

    def _has_unconfirmed(self) -> bool:
        return any(not is_confirmed(history) or self._is_inherited(history) for history in self._all().values())

    def _is_inherited(self, history: dict[str, int]) -> bool:
        if not has_note(self._store, OWNER_NOTE):
            return False
        return history.get("writer") != crc32(read_note(self._store, DATABASE_NOTE, bytes, b""))

    def _migrations_after(self, backup_ms: int) -> list[str]:
        """The bucket migrations that had not ended when a backup began, or whose state cannot be read."""
        names = []
        for note, document in self._store.notes_scan(MIGRATION_NOTES, "", LIST_KEYS_MAX):
            try:
                found = Migration.parse(document)
                if found.state not in ("finished", "cancelled") or found.since_ms > backup_ms:
                    names.append(found.name)
            except (ValueError, TypeError, KeyError):
                names.append(note.removeprefix(MIGRATION_NOTES))
        return names

    def _all(self) -> dict[str, dict[str, int]]:
        notes = self._store.notes_scan(HISTORY_NOTE, "", _DESTINATIONS_MAX)
        return {name.removeprefix(HISTORY_NOTE): decode_history(document) for name, document in notes}
