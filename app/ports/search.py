"""Scans of a bucket's rows for search and folder sizes. No index serves them, so writes pay nothing for them.

Each call is one statement over a bounded range of keys. The methods raise what those of the MetadataStore raise.
"""

from typing import NamedTuple, Protocol

from app.core.model import BucketId, Version
from app.core.search import FolderSize, Hit, Order, ScanBounds


class KeyRange(NamedTuple):
    """The keys of a bucket from `start` on and below `stop`."""

    bucket_id: BucketId
    start: bytes
    stop: bytes


class ObjectScans(Protocol):
    """Reads only."""

    def window(self, keys: KeyRange, rows: int, all_versions: bool) -> tuple[KeyRange, int]:
        """The beginning of the range that has about `rows` current objects, or versions, and their number. The window
        ends at `keys.stop` only if it covers the whole range. It includes all versions of its last key."""

    def hits(self, keys: KeyRange, bounds: ScanBounds, order: Order, limit: int) -> list[Hit]:
        """The first `limit` current objects within the bounds."""

    def versions(self, keys: KeyRange, bounds: ScanBounds) -> list[Version]:
        """The current objects within the bounds, in the order of keys."""

    def folder_sizes(self, keys: KeyRange, prefix: bytes, all_versions: bool) -> list[FolderSize]:
        """Sums for each folder directly below `prefix`, with which all keys of the range begin. Keys without a further
        slash count for the folder `prefix`. A folder may have several entries."""
