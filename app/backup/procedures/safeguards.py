"""The status of what a restore needs besides the backup itself: keys, the recovery file, and held data."""

from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from typing import Any

from app.backup.procedures.destination_keys import KeyRewrapper, is_known_as_encrypted
from app.backup.procedures.recovery_files import RecoveryFileStatus, RecoverySource
from app.backup.procedures.source import MetadataSource
from app.core.errors import StoreError
from app.core.health.conditions import Condition
from app.services.background.holds import held_data
from app.services.isolation import is_isolated


class Safeguards:
    """Methods raise StoreError. `destination()`: the one to report on, "" before the first backup."""

    def __init__(self, source: MetadataSource, recorded: Mapping[str, object], destination: Callable[[], str]) -> None:
        self._source = source
        self._store = source.store
        self._destination = destination
        self._keys = KeyRewrapper(source.store, source.sealer)
        installation = RecoverySource(source.settings, recorded, source.cluster.state, source.sealer)
        self._file = RecoveryFileStatus(installation, source.store)

    def step(self) -> None:
        """Follow a rotation of the master key, and notice a new recovery file."""
        if self._source.database_id:
            self._keys.step()
            self._file.collect_receipt()

    def status(self) -> dict[str, Any]:
        """The additional fields of ServerBackupStatusShape."""
        with suppress(StoreError):  # `step` reports it
            self.step()
        name, held = self._destination(), held_data(self._store)
        return {
            "encrypted": is_known_as_encrypted(self._store, name) if name else None,
            "recovery_file": self._file.describe(name) if name else "",
            "held_bytes": held.stored_bytes,
            "held_tiered_bytes": held.tiered_bytes,
            "hold_warning": held.warning,
        }

    def conditions(self) -> Iterator[Condition]:
        """Report a missing or outdated recovery file."""
        with suppress(StoreError):  # readiness reports a database that cannot be read
            if (name := self._destination()) and not is_isolated(self._store):
                yield from self._file.conditions(name)
