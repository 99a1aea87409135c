"""The metadata operations of a primary and its follower. The rules of metadata.py apply.

Manual: docs/internals/second-site.md.
"""

from collections.abc import Callable, Sequence
from typing import NamedTuple, Protocol

from app.core.model import Bucket, BucketId, Content, ContentPage, Usage, Version
from app.core.site_changes import BucketMark, QueuedChange

Place = tuple[BucketId, bytes]
"""A key with its bucket."""
NamedConfig = tuple[str, str, bytes]
"""The kind, name and document of a configuration of which a bucket may have several."""


class MarkedBucket(NamedTuple):
    """A bucket and its stored mark."""

    bucket_id: BucketId
    created_ms: int
    mark: bytes | None


class VersionWithPage(NamedTuple):
    """A version with page 0 of its content, read together because an overwrite deletes inline data at once."""

    version: Version
    page: ContentPage | None


class KeyState(NamedTuple):
    """The newest version of a key, and those of the requested ones that exist."""

    bucket_id: BucketId
    key: bytes
    versions: tuple[VersionWithPage, ...]  # newest first; empty if the key has no version
    absent: tuple[int, ...]  # the other requested numbers, oldest first


class KeyWrite(NamedTuple):
    """What a follower changes in one key, in this order."""

    key: bytes
    added: Sequence[tuple[Version, Content | None]] = ()  # with inline data, or None for a delete marker
    amended: Sequence[Version] = ()  # only their attributes differ
    removed: Sequence[int] = ()


class SiteStore(Protocol):
    """Every change that takes a `mark` raises ReadOnlySite unless the bucket has exactly that mark."""

    def marks_other_than(self, mark: BucketMark | None) -> list[MarkedBucket]:
        """The buckets that lack this mark, except retired ones."""

    def mark_replace(self, seen: MarkedBucket, mark: BucketMark | None, *, is_source: bool) -> bool:
        """Replace a mark that is still as it was seen, after the bucket's running transactions. False if it has a third
        one. `is_source`: if its changes were not recorded in the new queue so far, one with UNKNOWN_MS is queued."""

    def queues(self) -> set[str]:
        """The queues that have changes."""

    def newest_change_ms(self, queue: str) -> int:
        """The latest time in a queue; -1 if it is empty."""

    def changes(self, queue: str, after: tuple[int, bytes], until_ms: int, limit: int) -> list[QueuedChange]:
        """Changes by time and id, after this time and id."""

    def changes_add(self, queue: str, changes: Sequence[QueuedChange]) -> None:
        """Queue changes of one bucket. Their ids are ignored."""

    def changes_skip(self, queue: str, after: tuple[int, bytes], count: int) -> tuple[int, bytes] | None:
        """The position behind the next `count` changes of the shard that has the most; None if none has so many."""

    def key_states(self, wanted: dict[Place, set[int]], *, with_data: bool) -> list[KeyState]:
        """The state of each key with these version numbers. Without `with_data`, no version has a page."""

    def bucket(self, bucket_id: BucketId) -> Bucket | None:
        """None if it does not exist."""

    def named_configs(self, bucket_id: BucketId) -> list[NamedConfig]:
        """Those that Bucket.configs omits."""

    def usage(self) -> Usage:
        """The versions and bytes of all buckets that are not retired."""

    def protected_bytes(self, bucket_id: BucketId, owner: str) -> int:
        """The `snapshot_bytes` of one bucket, or without its id of an account's buckets, that count towards no quota:
        those of buckets that have snapshots of a follower, or only deleted snapshots."""

    def bucket_retire(self, retired: Bucket) -> None:
        """As MetadataStore.bucket_delete, for a bucket with only snapshots of a follower. It becomes `retired`."""

    def bucket_put(self, bucket: Bucket, named: Sequence[NamedConfig] | None, mark: BucketMark) -> None:
        """Create a bucket, or give the one with this id this name, owner and settings. `bucket.configs` has its new
        mark. `named`: None leaves them. A retired bucket needs no `mark`. Raises Conflict if the name is taken."""

    def retired_delete(self, bucket_id: BucketId) -> None:
        """As MetadataStore.bucket_delete, for a retired bucket."""

    def write(
        self, bucket_id: BucketId, mark: BucketMark, writes: Sequence[KeyWrite], check: Callable[[Version | None], None]
    ) -> None:
        """Change different keys in one transaction. An added version replaces the one with its number, and a null
        version the other null version. `check` gets each version that is about to be removed."""
