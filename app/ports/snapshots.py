"""The part of the metadata port that concerns bucket snapshots. The rules in app/ports/metadata.py apply.

An object in a snapshot is a Version with the id of its bucket. Its data is read like that of any version, by `ref_id`.
Manual: docs/internals/snapshots.md.
"""

from collections.abc import Callable, Mapping, Sequence
from typing import Protocol

from app.core.model import Attributes, BucketId, ContentPage, ListedObject, RefId, Task, Version, VersionRef
from app.core.s3.listing import ScanBudget
from app.core.snapshot_model import DataHolder, DiffPage, HolderCursor, Snapshot

PastCursor = tuple[BucketId, bytes, int]
"""The position of a walk over the objects of snapshots."""


class SnapshotStore(Protocol):
    """Part of every MetadataStore. `bucket_usage` has the bytes that only snapshots hold."""

    def snapshot_take(self, snapshot: Snapshot) -> Snapshot:
        """Take a snapshot, in constant time; returns it with its number. Every other transaction on the bucket is
        entirely inside or outside of it. The caller validates the name, and must know that all nodes support snapshots.

        Raises Missing without the bucket, SnapshotExists, TooManySnapshots, BucketMigrating.
        """
        ...

    def epoch_begin(self, bucket_id: BucketId) -> int:
        """Separate the bucket's earlier commits from later ones, as a snapshot does, but without holding any data.
        Returns a number for `current_before`. Raises Missing."""
        ...

    def current_before(self, bucket_id: BucketId, key: bytes, epoch: int) -> Version | None:
        """The current object of a key, if it has been current with the same data since before the epoch began."""
        ...

    def snapshots_list(self, bucket_id: BucketId) -> list[Snapshot]:
        """All snapshots of a bucket, oldest first; at most SNAPSHOTS_MAX."""
        ...

    def snapshot_get(self, bucket_id: BucketId, name: str) -> Snapshot:
        """Raises Missing."""
        ...

    def snapshot_by_id(self, snapshot_id: bytes) -> Snapshot:
        """Raises Missing."""
        ...

    def buckets_with_snapshots(self, owner: str, limit: int) -> list[str]:
        """The names of an account's buckets that have snapshots, in order. `owner`: its canonical id."""
        ...

    def snapshot_latest(self) -> Snapshot | None:
        """The newest snapshot of all buckets; None if there is none."""
        ...

    def snapshots_expired(self, now_ms: int, limit: int) -> list[Snapshot]:
        """Snapshots of all buckets that have expired and are not locked, by the time of their expiry."""
        ...

    def snapshot_lock(self, snapshot: Snapshot, until_ms: int) -> Snapshot:
        """Extend the lock; returns the changed snapshot. Raises Missing, and SnapshotLocked when it would get
        shorter."""
        ...

    def snapshot_delete(self, snapshot: Snapshot, now_ms: int) -> None:
        """Delete a snapshot and queue its sweep. Raises Missing, SnapshotLocked."""

    # --- reading: each method raises SnapshotDeleted instead of returning an incomplete result
    def snapshot_object(self, snapshot: Snapshot, key: bytes) -> tuple[Version, ContentPage | None]:
        """As `current_with_content`. Raises Missing when the snapshot has no object of the key.

        Only the first `part_count` parts belong to the version: later ones were appended after the snapshot.
        """
        ...

    def snapshot_scan(
        self,
        snapshot: Snapshot,
        start: bytes,
        inclusive: bool,
        stop: bytes | None,
        limit: int,
        budget: ScanBudget | None = None,
    ) -> list[ListedObject]:
        """As `currents_scan`. Steps over newer keys and rows of other snapshots in bounded statements. Without a
        budget, these may be all rows of the bucket."""
        ...

    def snapshot_versions(
        self, snapshot: Snapshot, start: bytes, stop: bytes | None, limit: int, budget: ScanBudget | None = None
    ) -> list[Version]:
        """As `snapshot_scan` from `start` inclusive, with attributes."""
        ...

    def snapshot_diff(
        self, old: Snapshot, new: Snapshot | None, start: bytes, stop: bytes | None, limit: int
    ) -> DiffPage:
        """The keys >= `start` and < `stop` that differ between two snapshots of one bucket, in either order. `new`:
        None for the live bucket, as it was at some moment of the call. The work of a call is bounded."""
        ...

    # --- data that snapshots hold
    def holder(self, bucket_id: BucketId, key: bytes, place: VersionRef, ref_id: RefId) -> DataHolder:
        """The version that owns the data of a version that was read earlier or from a snapshot. After appends it is
        longer, and may have another `ref_id`. Raises Missing when the data was released."""
        ...

    def tier_amend(
        self,
        version: Version,
        amend: Callable[[Version], Attributes],
        announce: Callable[[Version], Mapping[str, Sequence[Task]]] | None = None,
    ) -> Version:
        """As `version_amend` of the version's holder, of which only storage class and tier change. Raises Missing."""
        ...

    def holders_walk(self, after: HolderCursor | None, limit: int) -> list[DataHolder]:
        """The owners of all stored data: the versions of `versions_walk`, then those that are kept only for snapshots.
        Versions move only in that direction, so none is missed. `after`: the `cursor` of the last one."""
        ...

    def held_versions(self, bucket_id: BucketId, key: bytes) -> list[Version]:
        """The removed versions of a key that are kept for snapshots."""
        ...

    def snapshot_check_step(self, after: PastCursor | None, limit: int) -> tuple[list[Version], PastCursor | None]:
        """Check `limit` former objects of snapshots. Returns those whose data has no owner, which only damage causes,
        and the next `after` (None = the end)."""
        ...

    def snapshot_sweep_step(self, limit: int) -> bool:
        """Examine up to `limit` rows of a deleted snapshot, and release the data that nothing else holds. False when
        there was nothing to do. Safe to repeat and to run concurrently."""
        ...
