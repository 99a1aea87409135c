"""Finds the data that deleting a KMS key makes unreadable. Manual: docs/reference/encryption-keys.md#deleting-a-key"""

from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Final

from app.core import limits
from app.core.errors import Missing, StoreError
from app.core.harm import UNREADABLE, Harm, summarize
from app.core.model import BucketId, Version
from app.core.snapshot_model import DataHolder, Snapshot, SnapshotDeleted
from app.ports.metadata import MetadataStore
from app.runtime.tasks import take_turn
from app.services.lookups import all_buckets

SCAN_MS: Final = 5_000  # of one request; the counts are then lower bounds
_VERSIONS: Final = "objects and versions that are encrypted with the key"
_HELD: Final = "deleted or overwritten objects in snapshots that are encrypted with the key"
_SNAPSHOTS: Final = "snapshots with objects that are encrypted with the key"

KeyHarm = Callable[[str], tuple[Harm, ...]]
"""The harm of deleting the key with this ARN."""


def unknown_key_harm(_: str) -> tuple[Harm, ...]:
    """The KeyHarm of a node that cannot reach the metadata database."""
    return (Harm(UNREADABLE, _VERSIONS, 0, complete=False),)


def needs_key(store: MetadataStore, holder: DataHolder, arn: str) -> bool:
    """The versions of deleted snapshots remain until they are swept, and need no key. Raises StoreError."""
    return _is_encrypted_with(holder.version, arn) and (
        holder.is_live or bool(store.snapshots_list(holder.version.bucket_id))
    )


def _is_encrypted_with(version: Version, arn: str) -> bool:
    return version.attributes.encryption is not None and version.attributes.encryption.key_id == arn


def scan_key_harm(store: MetadataStore, now_ms: Callable[[], int], arn: str) -> tuple[Harm, ...]:
    """No index leads from a key to its objects, so this scans all buckets for at most SCAN_MS. The examples name
    objects of every account."""
    try:
        harms = summarize(_KeyScan(store, now_ms, arn).harms())
    except StoreError:  # the background scan reports the error if it lasts
        return unknown_key_harm(arn)
    complete = all(each.complete for each in harms)
    return tuple(each._replace(complete=complete) for each in harms)


class _KeyScan:
    def __init__(self, store: MetadataStore, now_ms: Callable[[], int], arn: str) -> None:
        self._store = store
        self._now_ms = now_ms
        self._arn = arn
        self._begun_ms = now_ms()
        self._names = {bucket.bucket_id: bucket.name for bucket in all_buckets(store)}
        self._unaffected: dict[BucketId, set[Snapshot]] = {}

    def harms(self) -> Iterator[Harm]:
        after = None
        while page := self._store.holders_walk(after, limits.SWEEP_ROWS):
            take_turn(len(page))
            for holder in page:
                if abs(self._now_ms() - self._begun_ms) >= SCAN_MS:
                    yield from unknown_key_harm(self._arn)
                    return
                if needs_key(self._store, holder, self._arn):
                    yield from self._harms_of(holder)
            after = page[-1].cursor

    def _harms_of(self, holder: DataHolder) -> Iterator[Harm]:
        bucket_id, key = holder.version.bucket_id, holder.version.key
        name = f"{self._names.get(bucket_id, bucket_id.hex())}/{key.decode(errors='replace')}"
        yield Harm(UNREADABLE, _VERSIONS if holder.is_live else _HELD, examples=(name,))
        if bucket_id not in self._unaffected:
            self._unaffected[bucket_id] = set(self._store.snapshots_list(bucket_id))
        for snapshot in sorted(self._unaffected[bucket_id]):
            take_turn(1)
            with suppress(Missing, SnapshotDeleted):
                if _is_encrypted_with(self._store.snapshot_object(snapshot, key)[0], self._arn):
                    self._unaffected[bucket_id].remove(snapshot)
                    yield Harm(UNREADABLE, _SNAPSHOTS, examples=(f"{snapshot.name} of {snapshot.bucket}",))
