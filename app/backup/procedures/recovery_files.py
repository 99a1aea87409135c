"""Collects the content of a recovery file, and tracks whether the last one is still current.

The command that writes the file leaves a receipt in the data directory. The node moves it into a note, so the command
needs neither the admin API nor a running node.
"""

import json
from base64 import b64decode, b64encode
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Final, NamedTuple

from app.adapters.kms.local import Sealer
from app.backup.procedures.destination_keys import is_known_as_encrypted
from app.backup.rules.recovery_file import RecoveryFile
from app.backup.stores.files import translating_os_errors
from app.core.backup_destination import parse_destination
from app.core.cluster import ClusterState
from app.core.errors import Corrupt, Missing
from app.core.foreign_text import shell_word
from app.core.health import codes
from app.core.health.conditions import Condition
from app.operations.node.credentials import root_account
from app.operations.options import DestinationOptions
from app.ports.metadata import MetadataStore
from app.runtime.durable_files import write_durably
from app.services.lookups import read_note

_RECEIPT: Final = "recovery-receipt.json"
_NOTE: Final = "backup/recovery-file/"
"""Followed by a destination. Its document is the receipt."""
_PURPOSE: Final = "recovery receipt"
_LACKING: Final = "lacking"  # among the fingerprints, where releases up to 0.6.0 ignore it
_CURRENT: Final = "current"
_NOT_WRITTEN: Final = "not written"


class RecoverySource(NamedTuple):
    """The installation that a recovery file describes. `recorded`: the settings that stored data depends on."""

    settings: DestinationOptions
    recorded: Mapping[str, object]
    state: Callable[[], ClusterState]
    sealer: Sealer

    def describe(self, name: str) -> RecoveryFile:
        """The file for a destination, without `master_keys` and `encrypted`. Raises StoreError."""
        destination, state, settings = parse_destination(name), self.state(), self.settings
        file = RecoveryFile(name, cluster_secret=b64encode(settings.cluster_secret).decode(), settings=self.recorded)
        root = root_account(state)
        if key := next((key for key in (root.keys if root else ()) if key.active), None):
            secret = self.sealer.unseal(key.access_key, key.sealed_secret)
            file = replace(file, root_access_key=key.access_key, root_secret_key=secret)
        if destination.directory:
            return file
        if destination.url:
            access_key, secret = settings.backup_access_key, settings.backup_secret_key
            region = settings.backup_region or settings.region
            return replace(file, region=region, access_key=access_key, secret_key=secret)
        if (remote := state.remotes.get(destination.remote)) is None:
            raise Missing(f"there is no remote {destination.remote}; `zapfs admin remote list` shows the names")
        return replace(
            file,
            destination=str(destination._replace(remote="", url=remote.url.rstrip("/"))),
            region=remote.region,
            access_key=remote.access_key,
            secret_key=self.sealer.unseal(remote.secret_name, remote.sealed_secret),
            authorities=remote.authorities,
        )


def leave_receipt(source: RecoverySource, destination: str, file: RecoveryFile, lacking: Sequence[str]) -> None:
    """Record that a file was written. `lacking`: the backups that it cannot restore, newest first. The node may run as
    another user, and the receipt reveals no secret."""
    written = {**file.fingerprints(), _LACKING: lacking[0] if lacking else ""}
    sealed = source.sealer.box(_PURPOSE).seal(json.dumps([source.sealer.key_ids, written]).encode())
    document = json.dumps({"destination": destination, "sealed": b64encode(sealed).decode()}).encode()
    write_durably(path := source.settings.data_dir / _RECEIPT, document, mode=0o644)
    path.chmod(0o644)  # regardless of the umask


class RecoveryFileStatus:
    """Methods raise StoreError."""

    def __init__(self, source: RecoverySource, store: MetadataStore) -> None:
        self._source = source
        self._store = store
        self._receipt: Path = source.settings.data_dir / _RECEIPT

    def collect_receipt(self) -> None:
        """Move a new receipt into the database. A damaged one counts as no recovery file."""
        with translating_os_errors(self._receipt), suppress(FileNotFoundError):
            document = self._receipt.read_bytes()
            with suppress(ValueError, LookupError, TypeError):
                self._store.note_put(_NOTE + json.loads(document)["destination"], document)
            self._receipt.unlink()

    def describe(self, destination: str) -> str:
        """Return "current", "not written", or "outdated" and what differs."""
        if not (document := read_note(self._store, _NOTE + destination, bytes, b"")):
            is_other = self._store.notes_scan(_NOTE, "", 1)
            return "outdated: it is for another destination" if is_other else _NOT_WRITTEN
        changed = self._changes(destination, document)
        return f"outdated: it differs in {', '.join(changed)}" if changed else _CURRENT

    def conditions(self, destination: str) -> Iterator[Condition]:
        """Report a missing or outdated file."""
        state = self.describe(destination)
        remedy = f"run `zapfs backup recovery-file FILE {shell_word(destination)}` with this node's settings"
        if state == _NOT_WRITTEN:
            yield codes.NO_RECOVERY_FILE(remedy=remedy)
        elif state != _CURRENT:
            yield codes.RECOVERY_FILE_OUTDATED(f"the recovery file is {state}", remedy=remedy)

    def _changes(self, destination: str, receipt: bytes) -> list[str]:
        sealer = self._source.sealer
        try:
            key_ids, written = json.loads(sealer.box(_PURPOSE).open(b64decode(json.loads(receipt)["sealed"])))
        except (Corrupt, ValueError, LookupError, TypeError):
            key_ids, written = [], {}
        if not set(sealer.key_ids) <= set(key_ids):  # secrets may be encrypted with any of them
            return ["the master key"]
        try:
            file = self._source.describe(destination)
        except Missing:
            return ["the remote, which was removed"]
        file = replace(file, encrypted=is_known_as_encrypted(self._store, destination))
        changed = [name for name, value in file.fingerprints().items() if written.get(name, value) != value]
        return [*changed, f"the master key of backup {written[_LACKING]}"] if written.get(_LACKING) else changed
