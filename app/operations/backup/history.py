"""What an installation has recorded about its backups at each destination, and what they protect."""

import json
from collections.abc import Iterator
from contextlib import suppress
from typing import Any, Final
from zlib import crc32

from app.adapters.backup.repository import Repository
from app.core.backup.manifests import BackupManifest
from app.core.errors import StoreError
from app.core.health import codes
from app.core.health.conditions import Condition
from app.core.limits import LIST_KEYS_MAX
from app.core.model import iso_basic
from app.core.s3.migration import MIGRATION_NOTES, Migration
from app.operations.options import ServerBackupOptions
from app.ports.metadata import MetadataStore
from app.services.background.holds import was_released
from app.services.lookups import has_note, read_note

HISTORY_NOTE: Final = "backup/to/"
"""Followed by a destination that was initialized. JSON: `complete_ms`, when the newest complete backup began;
`copied_ms`, the same for the newest one with all chunks; `same_disk`, 1 if it shared a disk with the server;
`data_ms`, the same as `copied_ms` for backups with object data; `writer`, CRC-32 of that backup's database id;
`gone`, 1 while the destination is empty or taken over."""
_DESTINATIONS_MAX: Final = 1_000  # that the health check considers


class BackupHistory:
    """Methods raise StoreError."""

    def __init__(self, store: MetadataStore, settings: ServerBackupOptions) -> None:
        self._store = store
        self._settings = settings

    def was_used(self, destination: str) -> bool:
        return has_note(self._store, HISTORY_NOTE + destination)

    def of(self, destination: str) -> dict[str, int]:
        """The fields of HISTORY_NOTE."""
        return read_note(self._store, HISTORY_NOTE + destination, _decode, {})

    def record(self, destination: str, **fields: int) -> None:
        self._store.note_put(HISTORY_NOTE + destination, json.dumps(self.of(destination) | fields).encode())

    def record_backup(self, destination: str, manifest: BackupManifest, *, is_on_same_disk: bool) -> None:
        """For a backup that lacks no chunk."""
        before, began_ms = self.of(destination), manifest.created_ms
        data_ms = before.get("data_ms", before.get("complete_ms", 0)) if manifest.metadata_only else began_ms
        complete = {"complete_ms": began_ms} if manifest.is_complete else {}
        complete |= {"writer": crc32(manifest.database.database_id.encode()), "gone": 0}
        self.record(destination, copied_ms=began_ms, data_ms=data_ms, same_disk=int(is_on_same_disk), **complete)

    def record_gone(self, destination: str, is_gone: bool) -> None:
        """Writes only a change."""
        if (history := self.of(destination)) and bool(history.get("gone")) != is_gone:
            self.record(destination, gone=int(is_gone))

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
        history = self.of(destination)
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
        name = self.main_destination()
        last_ms, has_data = self.newest(name)
        if not last_ms or self.of(name).get("gone"):
            return {"protected": "nothing", "protected_at": "", "protected_ms": 0}
        extent = "metadata" if not has_data else "partly" if self._migrations_after(last_ms) else "everything"
        return {"protected": extent, "protected_at": name, "protected_ms": last_ms}

    def conditions(self) -> Iterator[Condition]:
        """Report if no backup would survive the loss of a disk."""
        with suppress(StoreError):  # readiness reports a database that cannot be read
            known = self._all()
            if known.get(self._settings.server_backup_to, {}).get("gone"):
                yield codes.SERVER_BACKUP_FAILED(
                    "the backups at server_backup_to are missing, or a restored copy has taken that destination over"
                )
            present = (each for each in known.values() if not each.get("gone"))
            used = [each for each in present if each.get("complete_ms") or each.get("copied_ms")]
            with_data = [each for each in used if each.get("data_ms", True)]
            if used and (self._settings.server_backup_metadata_only or not with_data):
                yield codes.NO_BACKUP(
                    "the scheduled backups have only metadata, so objects can be lost with their devices",
                    remedy="replicate important buckets, or turn server_backup_metadata_only off",
                )
            elif not used:
                yield codes.NO_BACKUP()
            elif all(each.get("same_disk") for each in with_data):
                yield codes.NO_BACKUP("every backup of the object data is on one of the server's own disks")
            elif names := self._migrations_after(
                max(each.get("data_ms", each.get("complete_ms", 0)) for each in with_data)
            ):
                yield codes.NO_BACKUP(
                    f"the newest backup lacks the objects that the migration {names[0]} had not copied yet",
                    remedy="keep the source until the migration has finished, and then run `zapfs backup create`",
                )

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
        return {name.removeprefix(HISTORY_NOTE): _decode(document) for name, document in notes}


def _decode(document: bytes) -> dict[str, int]:
    try:
        return dict(json.loads(document))
    except (ValueError, TypeError):
        return {}
