"""What a restore records for the later promotion of its copy. Field names are a stored format."""

import json
from base64 import b64decode, b64encode
from typing import Final, NamedTuple

from app.adapters.kms.local import Sealer
from app.backup.procedures.destinations import BucketLogin
from app.backup.rules.signs_of_life import Observations
from app.core.errors import Corrupt

RESTORE_NOTE: Final = "backup/restored"
_PURPOSE: Final = "backup destination login"


class RestoreRecord(NamedTuple):
    """The document of RESTORE_NOTE. A copy that was made in another way begins one at its first preview."""

    destination: str  # that the backup was read from; "" if unknown
    backup_name: str
    backup_ms: int  # when that backup began, by the original's clock
    observations: Observations
    restored_ms: int = 0  # by the copy's clock; 0 if unknown
    tier_deletions: int = 0  # that the backup had queued
    sealed_login: str = ""  # the copy's settings may lack the credentials of the destination

    def encode(self) -> bytes:
        """The document of its note."""
        return json.dumps(self._asdict() | {"observations": self.observations._asdict()}).encode()

    @classmethod
    def decode(cls, document: bytes) -> "RestoreRecord | None":
        """None for an absent or damaged note."""
        try:
            fields = json.loads(document)
            fields["observations"] = Observations(*(fields["observations"][name] for name in Observations._fields))
            return cls(*(fields[name] for name in cls._fields))
        except (ValueError, TypeError, LookupError):
            return None

    def with_login(self, login: BucketLogin | None, sealer: Sealer) -> "RestoreRecord":
        """Encrypt the credentials of the destination with the master key."""
        if login is None:
            return self
        return self._replace(sealed_login=b64encode(sealer.box(_PURPOSE).seal(json.dumps(login).encode())).decode())

    def login(self, sealer: Sealer) -> BucketLogin | None:
        """Raises Corrupt."""
        if not self.sealed_login:
            return None
        try:
            return BucketLogin(*json.loads(sealer.box(_PURPOSE).open(b64decode(self.sealed_login))))
        except (ValueError, TypeError) as error:
            raise Corrupt("the credentials that the restore recorded are damaged") from error
