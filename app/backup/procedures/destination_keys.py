"""An installation's record of its encrypted destinations, and its own copies of their keys.

The copies open a destination that lacks the current master key: one that was offline during a rotation, or the one
that this installation was restored from. Functions raise StoreError.
"""

import json
import os
from collections.abc import Sequence
from typing import Final

from app.adapters.kms.local import Sealer
from app.backup.stores.encryption import KeyRecord
from app.backup.stores.repository import Repository
from app.ports.metadata import MetadataStore
from app.services.lookups import has_note, notes_below, read_note

_KEY_NOTE: Final = "backup/key/"
"""Followed by the id of a destination's key. JSON: a KeyRecord."""
_ENCRYPTED_NOTE: Final = "backup/encrypted/"
"""Followed by a destination. Its document is the id of the key that was last used there."""
_NO_RECORD: Final = KeyRecord("", "", {})


def is_known_as_encrypted(store: MetadataStore, destination: str) -> bool:
    """Whether this installation has found or made the destination encrypted."""
    return has_note(store, _ENCRYPTED_NOTE + destination)


def unlock_with_keys(repository: Repository, keys: Sequence[bytes]) -> bool:
    """For commands that have no database. Returns whether the contents can be read now."""
    return repository.unlock(Sealer(keys[0], os.urandom, keys[1:])) if keys else not repository.is_locked


def unlock_for_reading(repository: Repository, store: MetadataStore, sealer: Sealer) -> None:
    """Make the contents readable, or raise Conflict. Writes nothing."""
    if is_known_as_encrypted(store, repository.name):
        repository.require_encrypted()
    if repository.key_id:
        repository.unlock(sealer, _stored(store, repository.key_id).wrapped.values())
    repository.require_unlocked()


def unlock_for_writing(repository: Repository, store: MetadataStore, sealer: Sealer) -> None:
    """As `unlock_for_reading`, and record the destination's key in the database."""
    unlock_for_reading(repository, store, sealer)
    if repository.key is not None:
        stored = _stored(store, repository.key_id)
        for name, document in _notes(repository, sealer, stored).items():
            if read_note(store, name, bytes, b"") != document:
                store.note_put(name, document)


def notes_for_restore(repository: Repository, sealer: Sealer) -> dict[str, bytes]:
    """The notes with which a restored installation opens this unlocked destination. `sealer`: of that installation."""
    repository.require_unlocked()
    return _notes(repository, sealer, _NO_RECORD)


class KeyRewrapper:
    """Follows a rotation of the master key."""

    def __init__(self, store: MetadataStore, sealer: Sealer) -> None:
        self._store = store
        self._sealer = sealer
        self._done: tuple[str, ...] = ()

    def step(self) -> None:
        """Wrap the stored keys with the current master key. Reads nothing while the master keys are unchanged."""
        if (key_ids := self._sealer.key_ids) == self._done:
            return
        for record in map(_decode, notes_below(self._store, _KEY_NOTE).values()):
            key = record.unwrap(self._sealer)
            if key is not None and (updated := record.wrapped_by(self._sealer, key)) != record:
                self._store.note_put(_KEY_NOTE + key.key_id, _encode(updated))
        self._done = key_ids


def _notes(repository: Repository, sealer: Sealer, stored: KeyRecord) -> dict[str, bytes]:
    key = repository.key
    if key is None:
        return {}
    record = KeyRecord(repository.owner() or "", key.key_id, stored.wrapped).wrapped_by(sealer, key)
    return {_KEY_NOTE + key.key_id: _encode(record), _ENCRYPTED_NOTE + repository.name: key.key_id.encode()}


def _stored(store: MetadataStore, key_id: str) -> KeyRecord:
    return read_note(store, _KEY_NOTE + key_id, _decode, _NO_RECORD)


def _encode(record: KeyRecord) -> bytes:
    return json.dumps(record._asdict()).encode()


def _decode(document: bytes) -> KeyRecord:
    try:
        return KeyRecord(**json.loads(document))
    except (ValueError, TypeError):  # the next backup replaces it with the destination's copy
        return _NO_RECORD
