"""Bucket snapshots as values, and the errors of their store. Manual: docs/internals/snapshots.md."""

from dataclasses import replace
from typing import Final, NamedTuple

from app.core.errors import Conflict
from app.core.model import NOT_REPLICATED, Attributes, BucketId, RefId, Version

SNAPSHOTS_MAX: Final = 1_000  # of one bucket; also bounds the past rows of one key

ORIGIN_MANUAL: Final = "manual"
ORIGIN_SCHEDULE: Final = "schedule"
ORIGIN_RESTORE: Final = "restore"
ORIGIN_FOLLOWER: Final = "follower"

ADDED: Final = "added"
DELETED: Final = "deleted"
MODIFIED: Final = "modified"
"""The size or the ETag differs."""
ATTRIBUTES: Final = "attributes"
"""The same size and ETag, but other headers, metadata, tags, ACL, lock, owner or kind of encryption."""
REWRITTEN: Final = "rewritten"
"""Written again, as by a restore, without any of these differences."""


class Snapshot(NamedTuple):
    """The current objects of a bucket at one instant.

    `bucket`: the bucket's name. `snapshot_id`: from `make_id`. `name`: unique in the bucket, at most 255 characters.
    `locked_until_ms`: it cannot be deleted before; `expires_ms`: it is due for deletion from then on; both are 0 for
    none. `origin`: one of the ORIGIN_ constants. `number`: set by the store; orders the snapshots of a bucket, starts
    at 1 and is never reused.
    """

    bucket_id: BucketId
    bucket: str
    snapshot_id: bytes
    name: str
    created_ms: int
    locked_until_ms: int = 0
    expires_ms: int = 0
    origin: str = ORIGIN_MANUAL
    number: int = 0


class DiffEntry(NamedTuple):
    """A key that differs between two states of a bucket. None: that state has no object of the key."""

    key: bytes
    old: Version | None
    new: Version | None

    @property
    def change(self) -> str:
        """ADDED, DELETED, MODIFIED, ATTRIBUTES or REWRITTEN."""
        if self.old is None or self.new is None:
            return ADDED if self.old is None else DELETED
        if (self.old.size, self.old.etag) != (self.new.size, self.new.etag):
            return MODIFIED
        return REWRITTEN if _chosen(self.old) == _chosen(self.new) else ATTRIBUTES


class DiffPage(NamedTuple):
    """Entries by key. `next_start`: the `start` of the next page, None after the last. Only that marks the end: a page
    without entries may have a successor."""

    entries: list[DiffEntry]
    next_start: bytes | None


HolderCursor = tuple[BucketId, bytes, int | RefId]
"""Bucket id and key, with the `seq` of a live version or the `ref_id` of a held one."""


class DataHolder(NamedTuple):
    """The version that owns some data. `is_live`: False when it was removed, and is kept only for snapshots."""

    version: Version
    is_live: bool

    @property
    def cursor(self) -> HolderCursor:
        """Its position in a walk."""
        version = self.version
        return version.bucket_id, version.key, version.seq if self.is_live else version.ref_id


def is_same_in_snapshots(one: Version, other: Version) -> bool:
    """Whether two versions differ at most in what snapshots do not preserve: storage class and tier, which describe
    the shared data, and the replication status."""
    return one._replace(attributes=_preserved(one)) == other._replace(attributes=_preserved(other))


def _preserved(version: Version) -> Attributes:
    return replace(version.attributes, storage_class="", tier=None, replication=NOT_REPLICATED)


def _chosen(version: Version) -> tuple[object, ...]:
    encryption = version.attributes.encryption
    kind = encryption and encryption._replace(wrapped=b"", origin=None)
    return version.owner, kind, replace(_preserved(version), encryption=None)


class SnapshotExists(Conflict):
    """The bucket has a snapshot of this name."""


class TooManySnapshots(Conflict):
    """The bucket has SNAPSHOTS_MAX snapshots."""


class BucketMigrating(Conflict):
    """The bucket is being migrated, so some of its objects are only at the source."""


class SnapshotLocked(Conflict):
    """The snapshot's lock forbids the change."""


class SnapshotDeleted(Conflict):
    """The snapshot was deleted before or while it was read. Not Missing, which would mean that it lacks a key."""


class BucketHasSnapshots(Conflict):
    """The bucket's snapshots forbid the change."""
