"""What an installation has recorded about its backups at each destination, and what they protect."""

import json
from collections.abc import Iterator, Sequence
from contextlib import suppress
from typing import Any, Final
from zlib import crc32

from app.backup.rules.history import HISTORY_NOTE, decode_history, doubted, is_confirmed, is_lost, is_missing
from app.backup.rules.manifests import BackupManifest, copy_name, sequence_of
from app.backup.rules.pruning import kept_until
from app.backup.rules.turnover import Incident
from app.backup.stores.repository import Repository
from app.backup.stores.snapshot import DATABASE_NOTE
from app.core.backup_destination import FIRST_BACKUP_STEP
from app.core.errors import StoreError
from app.core.health import codes
from app.core.health.conditions import Condition
from app.core.health.verdict import line_of
from app.core.limits import LIST_KEYS_MAX
from app.core.model import iso_basic, iso_time
from app.core.s3.migration import MIGRATION_NOTES, Migration
from app.operations.clock import now_ms
from app.operations.options import ServerBackupOptions
from app.ports.metadata import MetadataStore
from app.services.background.holds import was_released
from app.services.isolation import is_isolated
from app.services.lookups import has_note, read_note

OWNER_NOTE: Final = "backup/owner"
"""Of a restored server, whose database has a new id: the id that owns the destination of the original."""
_UNSCHEDULED_NOTE: Final = "backup/unscheduled"
"""Exists if the last backup of an installation that was never restored was made without a schedule."""
_DESTINATIONS_MAX: Final = 1_000  # that the health check considers
_UNCONFIRMED: Final = "no backup is known to exist; those that a restored database lists may have been pruned"
_KEY_REMEDY: Final = (
    "if its objects are still needed, follow docs/reference/recovery.md#a-kms-key-was-destroyed before then"
)
_ON_OWN_DISKS: Final = codes.NO_BACKUP(
    "every backup of the object data is on one of the server's own disks",
    remedy="make the backups on a separate disk or on another server",
)
_DAY_MS: Final = 86_400_000
UNSCHEDULED_AGE_MS_MAX: Final = 8 * _DAY_MS  # allows weekly backups by cron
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
        complete |= {"sequence": manifest.sequence, "tiered": manifest.database.tiered_objects}
        self.record(destination, copied_ms=began_ms, data_ms=data_ms, same_disk=int(is_on_same_disk), **complete)

    def record_incidents(
        self, destination: str, kept: Sequence[tuple[BackupManifest, Incident]], damaged: Sequence[str]
    ) -> None:
        """The mass deletions that need attention, oldest first. `damaged`: names of backups."""
        if kept:
            backup, incident = kept[0]
            names = {"kept_ms": backup.created_ms, "kept_sequence": backup.sequence}
            names["kept_metadata_only"] = int(backup.metadata_only)
            names["kept_for_key"] = int(bool(incident.lost_key))
            names["kept_damaged"] = int(backup.name in damaged)
            self.record(destination, **names, kept_until_ms=incident.until_ms, kept_backups=len(kept))
        elif self.of(destination).get("kept_backups"):
            self.record(destination, kept_backups=0)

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
        """Record whether the newest complete backup is among the `names` at its destination. Writes only a change.

        The notes of a restored database may name a backup that newer ones have displaced, which is no loss."""
        history = self.own(destination)
        if complete_ms := history.get("complete_ms", 0):
            sequence = history.get("sequence", 0) if history.get("copied_ms") == complete_ms else 0  # 0: unknown
            own = iso_basic(complete_ms // 1000), sequence
            found = [(name.partition("-")[0], sequence and sequence_of(name)) for name in names]
            exists = own in found
            is_rolled_back = bool(found) and max(found) < own
            if (exists, is_rolled_back) != (is_confirmed(history), is_missing(history)):
                doubted_ms = 0 if exists else complete_ms
                self.record(destination, doubted_ms=doubted_ms, missing_ms=complete_ms if is_rolled_back else 0)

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
        names = repository.names()
        sequence = history.get("sequence", 0)
        if copy_name(history["copied_ms"], sequence) in names:  # the clock of the copy may be behind
            if all(sequence_of(name) <= sequence for name in names):
                return False
        else:
            own = iso_basic(history["copied_ms"] // 1000)
            if [name.partition("-")[0] for name in names if name >= own] in ([], [own]):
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
        history = self.own(name)
        locked = {"locked_until_ms": history.get("locked_until_ms", 0) if history.get("lock_period_ms") else 0}
        if not last_ms or name not in present:
            return {"protected": "nothing", "protected_at": "", "protected_ms": 0, **locked}
        is_partial = history.get("tiered") or self.migrations_after(last_ms) or self._is_outdated(last_ms)
        extent = "metadata" if not has_data else "partly" if is_partial else "everything"
        return {"protected": extent, "protected_at": name, "protected_ms": last_ms, **locked}

    def has_backup(self) -> bool:
        """Whether any backup is known to exist, with or without object data."""
        return bool(self._used())

    def disk_warning(self) -> str:
        """The field of ServerBackupStatusShape."""
        return line_of(_ON_OWN_DISKS) if _are_on_own_disks(_with_data(self._used())) else ""

    def conditions(self) -> Iterator[Condition]:
        """Report if no backup would survive the loss of a disk, or if backups have stopped."""
        first_step = FIRST_BACKUP_STEP if self._settings.server_backup_to else ""
        with suppress(StoreError):  # readiness reports a database that cannot be read
            if not self._store.prefixes_in_use((), (HISTORY_NOTE, OWNER_NOTE))[1]:  # one query instead of nine
                yield codes.NO_BACKUP(remedy=first_step)
                return
            if self.of(self._settings.server_backup_to).get("gone"):
                yield codes.SERVER_BACKUP_FAILED(
                    "the backups at server_backup_to are missing, or a restored copy has taken that destination over"
                )
            used = self._used()
            if not is_isolated(self._store):
                yield from self._schedule_conditions(has_backup=bool(used))
                yield from self._loss_conditions(max((history.get("complete_ms", 0) for history in used), default=0))
                yield from self._destination_conditions()
            with_data = _with_data(used)
            if used and (self._settings.server_backup_metadata_only or not with_data):
                yield codes.NO_BACKUP(
                    "the scheduled backups have only metadata, so objects can be lost with their devices",
                    remedy="replicate important buckets, or turn server_backup_metadata_only off",
                )
            elif not used:
                yield codes.NO_BACKUP(_UNCONFIRMED if self._has_unconfirmed() else "", remedy=first_step)
            elif _are_on_own_disks(with_data):
                yield _ON_OWN_DISKS
            elif names := self.migrations_after(
                max(each.get("data_ms", each.get("complete_ms", 0)) for each in with_data)
            ):
                yield codes.NO_BACKUP(
                    f"the newest backup lacks the objects that the migration {names[0]} had not copied yet",
                    remedy="keep the source until the migration has finished, and then run `zapfs backup create`",
                )

    def _used(self) -> list[dict[str, int]]:
        """The histories of the destinations that have a backup."""
        return [each for each in self._present().values() if each.get("complete_ms") or each.get("copied_ms")]

    def _destination_conditions(self) -> Iterator[Condition]:
        main = self.main_destination()
        for name, history in self._all().items():
            if self._is_inherited(history):
                continue
            if is_missing(history) and name == self._settings.server_backup_to:  # the others: `_loss_conditions`
                made = iso_time(history["complete_ms"])
                yield codes.BACKUP_MISSING(f"{name} lacks the newest backup, of {made}", subject=name)
            if history.get("kept_backups"):
                yield from _shrink_conditions(name, history)
            if name == main:
                yield from _coverage_conditions(name, history)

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

    def _is_outdated(self, backup_ms: int) -> bool:
        age_ms_max = max(_SCHEDULED_AGE_MS_MIN, 2 * self._settings.server_backup_interval_s * 1000)
        return now_ms() - backup_ms > (age_ms_max if self._settings.server_backup_to else UNSCHEDULED_AGE_MS_MAX)

    def _schedule_conditions(self, *, has_backup: bool) -> Iterator[Condition]:
        is_unscheduled_copy = not self._settings.server_backup_to and has_note(self._store, OWNER_NOTE)
        if is_unscheduled_copy and not (has_backup and has_note(self._store, _UNSCHEDULED_NOTE)):
            yield codes.BACKUP_NOT_SCHEDULED()
        own = [history for history in self._all().values() if not self._is_inherited(history)]
        last_ms = max((history.get("complete_ms", 0) for history in own), default=0)
        if last_ms and self._is_outdated(last_ms):
            days = (now_ms() - last_ms) // _DAY_MS
            yield codes.BACKUP_OUTDATED(f"the newest complete backup is {days} days old ({iso_time(last_ms)})")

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

    def migrations_after(self, backup_ms: int) -> list[str]:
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


def _with_data(histories: Sequence[dict[str, int]]) -> list[dict[str, int]]:
    return [each for each in histories if each.get("data_ms", True)]


def _are_on_own_disks(histories: Sequence[dict[str, int]]) -> bool:
    return bool(histories) and all(each.get("same_disk") for each in histories)


def _shrink_conditions(name: str, history: dict[str, int]) -> Iterator[Condition]:
    until_ms = history["kept_until_ms"]
    later = history["kept_backups"] - 1
    if later or not until_ms or now_ms() < until_ms:
        backup = copy_name(history["kept_ms"], history["kept_sequence"])
        more = f". `zapfs backup list --recovery-file FILE` shows {later} later such backups" if later else ""
        loss = f"most data of backup {backup} has vanished or was replaced since"
        if history.get("kept_for_key"):
            loss = f"a KMS key that objects need was destroyed after backup {backup}"
        text = f"{loss}; that backup is {kept_until(until_ms)}{more}"
        if history.get("kept_metadata_only"):
            text += ". It has only metadata, and deleted data is not held for it: run `zapfs admin gc pause` at once"
        if history.get("kept_damaged"):
            text += ". Some of its data is missing or damaged; in a versioned bucket, restore it with --as-of"
        remedy = _KEY_REMEDY if history.get("kept_for_key") else ""
        yield codes.BACKUP_SHRUNK(text, subject=name, remedy=remedy)


def _coverage_conditions(name: str, history: dict[str, int]) -> Iterator[Condition]:
    if tiered := history.get("tiered"):
        yield codes.BACKUP_PARTIAL(f"the data of {tiered} objects is only in tiers, and not in the backups")
    until_ms = history.get("locked_until_ms", 0)
    if (period_ms := history.get("lock_period_ms")) and until_ms - now_ms() < period_ms // 4:
        end = f"ends at {iso_time(until_ms)}" if until_ms > now_ms() else "does not cover all files"
        yield codes.BACKUP_LOCK_EXPIRING(f"Object Lock at {name} was not renewed, and {end}", subject=name)
