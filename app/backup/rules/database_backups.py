"""The manifest of a database backup, and the note that records the last one. Field names are part of the stored format.

See docs/internals/backup.md.
"""

import json
from collections.abc import Mapping
from dataclasses import asdict, dataclass
from hashlib import sha256
from typing import Final, NamedTuple

from app.backup.rules.manifests import decode_document, encode_document
from app.backup.rules.schedule import Timing
from app.core.errors import Corrupt

RECORD_NOTES: Final = "database-backup/"
UNSCHEDULED_RECORD_NOTE: Final = RECORD_NOTES + "unscheduled"
"""The BackupRecord of the last backup to any destination but the scheduled one."""
_DURATIONS_APART: Final = 3  # InnoDB cannot purge old rows during a dump, and needs time to catch up
_POSTPONED_MS_MAX: Final = 7 * 86_400_000


@dataclass(frozen=True, slots=True)
class DatabaseManifest:
    """One backup. `sequence` orders the backups of a destination. `backup_id`: random. `schema`: the number of the last
    schema migration. `master_key`: its id. `rows`: by table."""

    name: str
    sequence: int
    created_ms: int
    backup_id: str
    database_id: str
    position: int
    schema: int
    master_key: str = ""
    parts: int = 0
    stored_bytes: int = 0
    rows: Mapping[str, int] | None = None

    @property
    def versions(self) -> int:
        """The number of object versions, including delete markers."""
        return (self.rows or {}).get("obj_version", 0)

    def encode(self) -> bytes:
        """The stored form."""
        return encode_document(asdict(self))

    @classmethod
    def decode(cls, document: bytes) -> "DatabaseManifest":
        """Raises Corrupt, LaterRelease."""
        try:
            return cls(**decode_document(document))
        except TypeError as error:
            raise Corrupt(f"it has unexpected fields: {error}") from error


class BackupRecord(NamedTuple):
    """What the gateways know of a destination.

    `name`, `last_ms`: the newest verified backup and when it began; "" and 0 for none. `error`: why the last attempt
    failed. `node_id`: the gateway that can read the backup, "" if all can. `host`: the host name of that gateway.
    `duration_ms`: of that backup, with its verification.
    """

    name: str = ""
    last_ms: int = 0
    error: str = ""
    node_id: str = ""
    host: str = ""
    duration_ms: int = 0

    def encode(self) -> bytes:
        """The document of the note."""
        return json.dumps(self._asdict()).encode()

    @classmethod
    def decode(cls, document: bytes) -> "BackupRecord":
        """A document that cannot be read counts as no backup."""
        try:
            fields = json.loads(document)
            return cls(**{name: type(empty)(fields.get(name, empty)) for name, empty in cls()._asdict().items()})
        except (ValueError, TypeError, AttributeError):
            return cls()

    def timing(self, interval_s: int) -> Timing:
        """A slow backup postpones the next."""
        rested_ms = min(_DURATIONS_APART * self.duration_ms, _POSTPONED_MS_MAX)
        return Timing(max(interval_s * 1000, rested_ms), self.last_ms)


def record_note(destination: str) -> str:
    """The name of the note with the BackupRecord of a destination."""
    return RECORD_NOTES + sha256(destination.encode()).hexdigest()[:32]
