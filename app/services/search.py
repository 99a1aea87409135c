"""Search and folder sizes. Manual: docs/reference/using.md

A call scans windows of keys for about a second and returns a cursor, so neither the server nor the database keeps
anything between calls. It needs what a recursive listing of the prefix needs, and returns only what that listing shows.
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Final, NamedTuple

from app.core.errors import S3Error
from app.core.model import Bucket, Version, Versioning
from app.core.policy.action_keys import ActionKeys, listing_keys
from app.core.s3.listing import end_of_prefix
from app.core.s3.versions import MIGRATION_CONFIG
from app.core.search import HITS_MAX, FolderSize, Hit, Order, ScanBounds, SearchFilter, best_hits
from app.core.snapshot_rules import ALIAS_SUFFIX
from app.ports.search import KeyRange, ObjectScans
from app.services.auth.authorization import Authorizer
from app.services.context import RequestContext

SCANS_MAX: Final = 4
"""Concurrent calls in one process."""
FOLDERS_MAX: Final = 1000
"""A call for folder sizes ends with the window that reaches this number of folders."""
_AFTER_ALL_KEYS: Final = b"\xff"  # keys are UTF-8


class ScanLimits(NamedTuple):
    """The limits on one search step.

    `rows`: of a window. `decoded_rows`: of a window whose attributes are read, up to 10 KiB a row.
    """

    seconds: float = 1.0
    rows: int = 4_000  # `_hits` asks for twice as many, and Vitess returns at most 10,000
    decoded_rows: int = 2_000


class SearchQuery(NamedTuple):
    """The parameters of a search. `limit`: the most hits of one call."""

    bucket: str
    prefix: bytes = b""
    filter: SearchFilter = SearchFilter()
    order: Order = Order.KEY
    limit: int = HITS_MAX


class SearchProgress(NamedTuple):
    """The progress of a search after one step.

    `examined`: rows in this call. `cursor`: the key at which the next call starts, None at the end. `migrating`: the
    bucket is being migrated, and objects that are only at the source are not examined.
    """

    examined: int
    cursor: bytes | None
    migrating: bool


class Search:
    """Raises S3Error; SlowDown beyond SCANS_MAX. StoreError passes through."""

    def __init__(
        self,
        scans: ObjectScans,
        authorizer: Authorizer,
        monotonic: Callable[[], float],
        limits: ScanLimits = ScanLimits(),  # noqa: B008 -- immutable
    ) -> None:
        self._scans = scans
        self._authorizer = authorizer
        self._monotonic = monotonic
        self._limits = limits
        self._running = 0

    def find(self, call: RequestContext, query: SearchQuery, cursor: bytes = b"") -> tuple[list[Hit], SearchProgress]:
        """The next hits in the order of keys or, in another order, the best hits of the keys examined in this call."""
        bucket = self._authorize(call, query.bucket, query.prefix)
        rows = self._limits.decoded_rows if query.filter.reads_attributes else self._limits.rows
        hits: list[Hit] = []
        examined, keys = 0, _key_range(bucket, query.prefix, cursor)
        with self._slot():
            for window, count in self._windows(keys, rows, all_versions=False):
                bounds = _above_worst(query.filter.bounds(), hits, query)
                hits = best_hits(hits + self._hits(call, bucket, query, window, bounds), query.order, query.limit)
                if query.order is Order.KEY and len(hits) == query.limit:
                    rest = window._replace(stop=hits[-1].key + b"\0")
                    examined += self._scans.window(rest, count + 1, False)[1]
                    return hits, _progress(bucket, examined, rest, keys)
                examined += count
        return hits, _progress(bucket, examined, window, keys)

    def folder_sizes(
        self, call: RequestContext, name: str, prefix: bytes, cursor: bytes = b""
    ) -> tuple[list[FolderSize], bool, SearchProgress]:
        """Sums of the keys examined in this call by folder, and whether they include noncurrent versions, which needs
        s3:ListBucketVersions. The first and the last folder may have further keys in other calls."""
        bucket = self._authorize(call, name, prefix)
        counts_old = self._authorizer.is_allowed(call, bucket, "s3:ListBucketVersions", keys=_listing_keys(prefix))
        all_versions = counts_old and bucket.versioning is not Versioning.OFF
        sums: dict[bytes, FolderSize] = {}
        examined, keys = 0, _key_range(bucket, prefix, cursor)
        with self._slot():
            for window, count in self._windows(keys, self._limits.rows, all_versions):
                examined += count
                for size in self._scans.folder_sizes(window, prefix, all_versions):
                    sums[size.folder] = sums[size.folder].plus(size) if size.folder in sums else size
                if len(sums) >= FOLDERS_MAX:
                    break
        return sorted(sums.values()), counts_old, _progress(bucket, examined, window, keys)

    def _authorize(self, call: RequestContext, name: str, prefix: bytes) -> Bucket:
        if name.endswith(ALIAS_SUFFIX):
            raise S3Error("InvalidRequest", "Snapshots cannot be searched. List or clone the snapshot instead.")
        return self._authorizer.authorize(call, name, "s3:ListBucket", keys=_listing_keys(prefix)).bucket

    @contextmanager
    def _slot(self) -> Iterator[None]:
        if self._running >= SCANS_MAX:
            raise S3Error("SlowDown", f"{SCANS_MAX} searches are already running. Try again in a few seconds.")
        self._running += 1
        try:
            yield
        finally:
            self._running -= 1

    def _windows(self, keys: KeyRange, rows: int, all_versions: bool) -> Iterator[tuple[KeyRange, int]]:
        """At least one window, and further ones until the range or the time ends."""
        deadline = self._monotonic() + self._limits.seconds
        while True:
            window, count = self._scans.window(keys, rows, all_versions)
            yield window, count
            if window.stop >= keys.stop or self._monotonic() >= deadline:
                return
            keys = keys._replace(start=window.stop)

    def _hits(
        self, call: RequestContext, bucket: Bucket, query: SearchQuery, window: KeyRange, bounds: ScanBounds
    ) -> list[Hit]:
        """The hits of a window. Objects that the caller may not read affect neither the result nor the cursor."""
        wanted = query.filter
        if wanted.reads_attributes:
            return [
                Hit(one.key, one.size, one.modified_ms, one.attributes.storage_class, one.etag)
                for one in self._scans.versions(window, bounds)
                if wanted.matches(one) and _may_match(self._authorizer, call, bucket, wanted, one)
            ]
        if not wanted.name:
            return self._scans.hits(window, bounds, query.order, query.limit)
        # Twice the window: keys may have been added since it was measured.
        rows = 2 * self._limits.rows
        while len(found := self._scans.hits(window, bounds, Order.KEY, rows)) == rows:
            rows *= 2
        return [hit for hit in found if wanted.matches_name(hit.key)]


def _may_match(
    authorizer: Authorizer, call: RequestContext, bucket: Bucket, wanted: SearchFilter, version: Version
) -> bool:
    """Whether the caller may read the attributes of an object that the filter asks about."""
    needed = (("s3:GetObject", wanted.reads_headers), ("s3:GetObjectTagging", bool(wanted.tags)))
    return all(authorizer.is_allowed(call, bucket, action, version.key, version) for action, asks in needed if asks)


def _listing_keys(prefix: bytes) -> ActionKeys:
    """The condition keys of a recursive listing."""
    return listing_keys(prefix.decode("utf-8", "replace") or None)


def _key_range(bucket: Bucket, prefix: bytes, cursor: bytes) -> KeyRange:
    """A cursor comes from the client, so it must not lead out of the prefix."""
    return KeyRange(bucket.bucket_id, max(prefix, cursor), end_of_prefix(prefix) or _AFTER_ALL_KEYS)


def _above_worst(bounds: ScanBounds, hits: list[Hit], query: SearchQuery) -> ScanBounds:
    """Once a sorted search has enough hits, only better ones matter. A tie loses, because its key is later."""
    if len(hits) < query.limit:
        return bounds
    if query.order is Order.LARGEST:
        return bounds._replace(size_min=hits[-1].size + 1)
    return bounds._replace(modified_min_ms=hits[-1].modified_ms + 1)


def _progress(bucket: Bucket, examined: int, last: KeyRange, whole: KeyRange) -> SearchProgress:
    return SearchProgress(examined, None if last.stop >= whole.stop else last.stop, MIGRATION_CONFIG in bucket.configs)
