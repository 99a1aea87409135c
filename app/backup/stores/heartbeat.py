"""The heartbeat that a running installation leaves at its backup destination, and its other signs of life there.

Functions raise StoreError.
"""

from hashlib import sha256
from typing import Final, NamedTuple

from app.backup.rules.manifests import decode_document, encode_document, sequence_of
from app.backup.rules.signs_of_life import BACKUP, HEARTBEAT, LOCK, SignOfLife
from app.backup.stores.repository import Repository
from app.core import limits
from app.core.backup_destination import PROBE_PREFIX
from app.core.errors import Corrupt, Missing

HEARTBEAT_FILE: Final = PROBE_PREFIX + "heartbeat.json"  # no release counts this prefix as content of a destination
_MARGIN_MS: Final = 30_000  # for a slow write
_BACKUP_LIFETIME_MS: Final = 25 * 3_600_000  # the default schedule is daily


class Heartbeat(NamedTuple):
    """Field names are a stored format."""

    written_ms: int
    interval_s: int  # until the next one; 0 after a shutdown
    is_versioned: bool  # the destination retains every heartbeat


def read_heartbeat(repository: Repository) -> Heartbeat | None:
    """None if there is none, or if it is damaged."""
    try:
        return _decode(repository.files.read(HEARTBEAT_FILE))
    except (Missing, Corrupt):
        return None


def write_heartbeat(repository: Repository, now_ms: int, interval_s: int, *, is_versioned: bool) -> None:
    """Each write to a versioned bucket adds a version, which may be locked. So the interval is longer there."""
    if is_versioned and interval_s:
        interval_s = limits.BACKUP_HEARTBEAT_VERSIONED_SECONDS
    heartbeat = Heartbeat(now_ms, interval_s, is_versioned)
    if repository.files.write(HEARTBEAT_FILE, encode_document(heartbeat._asdict())) and not is_versioned:
        write_heartbeat(repository, now_ms, interval_s, is_versioned=True)


def read_signs(repository: Repository, destination: str, restored_name: str, restored_ms: int) -> list[SignOfLife]:
    """The heartbeat, the lock, and the last backup if it is newer than the restored one. Needs no key."""
    signs = _heartbeat_signs(repository, destination)
    if expires_ms := repository.lock_expiry():
        lease_ms = limits.BACKUP_LOCK_SECONDS * 1000
        signs.append(SignOfLife(LOCK, destination, str(expires_ms), expires_ms - lease_ms, lease_ms))
    for backup in repository.list_backups().backups[:1]:
        follows = sequence_of(backup.name) > sequence_of(restored_name) > 0  # also if the original's clock went back
        if backup.name != restored_name and (follows or backup.created_ms > restored_ms):
            signs.append(SignOfLife(BACKUP, destination, backup.name, backup.created_ms, _BACKUP_LIFETIME_MS))
    return signs


def _heartbeat_signs(repository: Repository, destination: str) -> list[SignOfLife]:
    document = b""
    try:
        document = repository.files.read(HEARTBEAT_FILE)
        heartbeat = _decode(document)
    except Missing:
        return []
    except Corrupt:  # its changes still show that the original runs
        heartbeat = Heartbeat(0, int(limits.BACKUP_CHECK_SECONDS), is_versioned=False)
    lifetime_ms = heartbeat.interval_s and 2 * heartbeat.interval_s * 1000 + _MARGIN_MS
    return [SignOfLife(HEARTBEAT, destination, sha256(document).hexdigest()[:16], heartbeat.written_ms, lifetime_ms)]


def _decode(document: bytes) -> Heartbeat:
    try:
        fields = decode_document(document)
        return Heartbeat(int(fields["written_ms"]), int(fields["interval_s"]), bool(fields["is_versioned"]))
    except (LookupError, TypeError, ValueError) as error:
        raise Corrupt(f"{HEARTBEAT_FILE} cannot be parsed") from error
