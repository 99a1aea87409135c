"""Finds the objects that a restore selects in a backup, and another backup if that one lacks them."""

from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Final, NamedTuple

from app.backup.rules.ports import StoredBackup, StoredBackups
from app.core.errors import Corrupt, Missing
from app.core.model import Bucket, Version, VersionRef
from app.core.s3.versions import parse_version_id
from app.ports.metadata import MetadataStore
from app.services.jobs.records import Position
from app.services.jobs.sources import Item, ItemPage, KeySelection, SelectedRange, after_key

_SEARCHED_MAX: Final = 50  # other backups; each takes some requests


class SelectedObjects(NamedTuple):
    """Objects of one bucket. The prefix "" selects all. `versions`: noncurrent ones and delete markers too."""

    keys: tuple[str, ...] = ()
    prefixes: tuple[str, ...] = ()
    versions: bool = False
    version_id: str = ""

    @property
    def ranges(self) -> list[SelectedRange]:
        """Disjoint, and in order."""
        return KeySelection(self.keys, self.prefixes).ranges

    @property
    def names_versions(self) -> bool:
        """Whether the permissions for versions are needed."""
        return self.versions or bool(self.version_id)

    def scan(self, store: MetadataStore, saved: Bucket, keys: SelectedRange, seq: int, limit: int) -> ItemPage:
        """The versions of a key come newest first, so that an old one is never current in between."""
        if self.version_id:
            named = find_version(store, saved, keys.start, parse_version_id(self.version_id))
            return ItemPage([Item(named.key, named)] if named and not named.delete_marker else [], None)
        if self.versions:
            found = store.versions_scan(saved.bucket_id, keys.start, seq or None, keys.stop, limit)
            last = found[-1] if len(found) == limit else None
            return ItemPage([Item(each.key, each) for each in found], last and Position(last.key, last.seq))
        items = [Item(each.key) for each in store.currents_scan(saved.bucket_id, keys.start, True, keys.stop, limit)]
        return ItemPage(items, after_key(items[-1].key) if len(items) == limit else None)

    def objects(self, store: MetadataStore, saved: Bucket, keys: SelectedRange, page_size: int) -> Iterator[Version]:
        """Those of one range, without delete markers."""
        position: Position | None = Position(keys.start, 0)
        while position is not None:
            items, position = self.scan(store, saved, keys._replace(start=position.key), position.seq, page_size)
            versions = (item.version or store.current(saved.bucket_id, item.key) for item in items)
            yield from (version for version in versions if not version.delete_marker)

    def is_empty(self, store: MetadataStore, saved: Bucket, keys: SelectedRange) -> bool:
        """Whether nothing of a range is selected."""
        return not self.scan(store, saved, keys, 0, 1).items

    def describe(self, keys: SelectedRange) -> str:
        """A range, to follow "does not contain"."""
        if not keys.start:
            return "any object of this bucket"
        text = f"{'the key' if keys.prefix is None else 'a key that begins with'} {keys.start.decode()}"
        return f"{text} with the version {self.version_id}" if self.version_id else text


def find_version(store: MetadataStore, bucket: Bucket, key: bytes, place: VersionRef | None = None) -> Version | None:
    """A version or delete marker; the newest one without `place`."""
    with suppress(Missing):
        return store.version(bucket.bucket_id, key, place) if place else store.newest(bucket.bucket_id, key)
    return None


def advice_on_other_backups(backups: StoredBackups, tried: str, has_it: Callable[[StoredBackup], bool]) -> str:
    """A sentence that names the newest other backup for which `has_it` is true. Raises Unavailable."""
    others = [manifest.name for manifest in backups.manifests() if manifest.name != tried]
    searched = 0
    for name in others[:_SEARCHED_MAX]:
        with suppress(Missing, Corrupt):  # pruned or damaged; the sentence counts it as not searched
            if has_it(backups.backup(name)):
                return f"The backup {name} does: use --name {name}."
            searched += 1
    if searched < len(others):
        return f"{len(others) - searched} other backups were not searched; choose one with --name."
    return "No other backup does."
