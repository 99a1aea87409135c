"""A snapshot as a bucket in which each key has one version, so that the use cases that read objects serve both."""

from collections.abc import Callable
from typing import ParamSpec, TypeVar

from app.core.errors import Missing, S3Error
from app.core.model import BucketId, ContentPage, ListedObject, Version, VersionRef
from app.core.s3.listing import ScanBudget
from app.core.s3.versions import version_ref_of
from app.core.snapshot_model import Snapshot, SnapshotDeleted
from app.core.snapshot_rules import alias_of, split_alias, without_grants
from app.ports.snapshots import SnapshotStore

_P = ParamSpec("_P")
_T = TypeVar("_T")


def no_such_snapshot(alias: str) -> S3Error:
    """The error of S3 for an alias without a snapshot."""
    text = "The specified snapshot does not exist. `zapfs admin snapshot list BUCKET` shows the names."
    return S3Error("NoSuchBucket", text, fields={"BucketName": alias})


def snapshot_with_id(store: SnapshotStore, text: str) -> Snapshot:
    """The snapshot of an alias `ID-s3alias`. Raises Missing."""
    try:
        snapshot_id = bytes.fromhex(text)
    except ValueError:
        snapshot_id = b""
    if not snapshot_id or snapshot_id.hex() != text:
        raise Missing("not the id of a snapshot")
    return store.snapshot_by_id(snapshot_id)


def bucket_of_alias(store: SnapshotStore, alias: str) -> str:
    """The name of the bucket that an alias refers to, without a permission check; "" for an unknown id."""
    bucket, name = split_alias(alias)
    try:
        return bucket or snapshot_with_id(store, name).bucket
    except Missing:
        return ""


class SnapshotView:
    """app.ports.version_reader.VersionReader. Raises NoSuchBucket once the snapshot is deleted."""

    def __init__(self, store: SnapshotStore, snapshot: Snapshot, budget: ScanBudget | None = None) -> None:
        self._store = store
        self._budget = budget
        self.snapshot = snapshot

    def within(self, budget: ScanBudget) -> "SnapshotView":
        """A view whose scans end early once they have exhausted the budget."""
        return SnapshotView(self._store, self.snapshot, budget)

    def current_with_content(self, bucket_id: BucketId, key: bytes) -> tuple[Version, ContentPage | None]:
        version, page = self._read(self._store.snapshot_object, self.snapshot, key)
        return without_grants(version), page

    def current(self, bucket_id: BucketId, key: bytes) -> Version:
        return self.current_with_content(bucket_id, key)[0]

    newest = current

    def version_with_content(
        self, bucket_id: BucketId, key: bytes, place: VersionRef
    ) -> tuple[Version, ContentPage | None]:
        version, page = self.current_with_content(bucket_id, key)
        own = version_ref_of(version)
        if place not in (own, own._replace(seq=0)):  # a version id of MinIO has no number
            raise Missing("the snapshot has another version of the key")
        return version, page

    def version(self, bucket_id: BucketId, key: bytes, place: VersionRef) -> Version:
        return self.version_with_content(bucket_id, key, place)[0]

    def currents_scan(
        self, bucket_id: BucketId, start: bytes, inclusive: bool, stop: bytes | None, limit: int
    ) -> list[ListedObject]:
        return self._read(self._store.snapshot_scan, self.snapshot, start, inclusive, stop, limit, self._budget)

    def versions_scan(
        self, bucket_id: BucketId, start: bytes, after_seq: int | None, stop: bytes | None, limit: int
    ) -> list[Version]:
        first = start if after_seq is None else start + b"\0"  # a key has no version after its only one
        found = self._read(self._store.snapshot_versions, self.snapshot, first, stop, limit, self._budget)
        return [without_grants(version) for version in found]

    def _read(self, read: Callable[_P, _T], *args: _P.args, **kwargs: _P.kwargs) -> _T:
        try:
            return read(*args, **kwargs)
        except SnapshotDeleted:
            raise no_such_snapshot(alias_of(self.snapshot)) from None
