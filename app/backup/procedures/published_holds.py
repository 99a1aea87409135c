"""Records at a destination until when the data outside its backups is held, for commands that have no database.

An unreachable destination cannot be told that a hold has ended, so the record has deadlines. Raises StoreError.
"""

from collections.abc import Collection
from typing import Final, NamedTuple

from app.backup.rules.manifests import BackupManifest, decode_document, encode_document
from app.backup.stores.repository import BackupListing, Manifest, Repository
from app.core.errors import Corrupt, Missing
from app.core.model import iso_time
from app.ports.metadata import MetadataStore
from app.services.background.holds import drop_pruned, read_holds

_FILE: Final = "holds.json"
"""By the `created_ms` of a backup: its deadline, or 0 once its data was released."""


class ExternalData(NamedTuple):
    """The state of the data that a backup refers to but does not contain. `text`: "" if there is none."""

    text: str = ""
    may_be_lost: bool = False

    @property
    def problem(self) -> str:
        """A line about a possible loss, or an empty string."""
        text = f"incomplete; objects that were deleted or overwritten since may be lost (their data is {self.text})"
        return text if self.may_be_lost else ""


class PublishedHolds:
    """The record of a destination."""

    def __init__(self, repository: Repository) -> None:
        self._repository = repository
        try:
            content = decode_document(repository.files.read(_FILE))
            self._deadlines = {int(created_ms): int(until_ms) for created_ms, until_ms in content.items()}
        except (Missing, Corrupt, ValueError, TypeError):  # no hold is claimed until the next update
            self._deadlines = {}

    def of(self, backup: BackupManifest, now_ms: int) -> ExternalData:
        """Release 0.3.0 held no tiered data; its backups keep counting as complete."""
        if not (backup.metadata_only or backup.database.tiered_objects):
            return ExternalData()
        until_ms = self._deadlines.get(backup.created_ms)
        if until_ms is None:
            return ExternalData("not known to be held", backup.metadata_only or bool(self._repository.key_id))
        if now_ms <= until_ms:
            return ExternalData(f"held until {iso_time(until_ms)}")
        return ExternalData(f"possibly released since {iso_time(until_ms)}" if until_ms else "released", True)

    def update(self, store: MetadataStore, retained_ms: Collection[int] | None = None) -> None:
        """Write the record if it has changed. A release is final, although a restored database has the hold again."""
        holds, before = read_holds(store), self._deadlines
        after = {created_ms: 0 for created_ms in before if retained_ms is None or created_ms in retained_ms}
        for hold in holds:
            if hold.place == place_of(self._repository) and before.get(hold.created_ms, hold.finished_ms):
                until_ms = hold.blobs_until_ms if hold.needs_blobs else hold.tiers_until_ms(holds)
                after[hold.created_ms] = 0 if hold.blobs_released else until_ms
        if after != before:
            self._repository.files.write(_FILE, encode_document({str(key): value for key, value in after.items()}))
            self._deadlines = after


def place_of(repository: Repository) -> str:
    """Identifies a destination. Disks that take turns at one mount point have different keys."""
    return repository.key_id or repository.name


def settle_holds(repository: Repository, store: MetadataStore, listing: BackupListing[Manifest]) -> None:
    """After a backup or a prune, under the destination's lock. An unreadable manifest may be that of any hold."""
    retained_ms = None if listing.unreadable else {backup.created_ms for backup in listing.backups}
    if retained_ms is not None:
        drop_pruned(store, place_of(repository), retained_ms)
    PublishedHolds(repository).update(store, retained_ms)
