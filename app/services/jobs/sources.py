"""Sources of the keys that a job acts on. A source knows nothing of the operation, nor the operation of its source."""

from bisect import bisect_right
from collections.abc import Iterable, Iterator
from itertools import groupby
from typing import NamedTuple, Protocol

from app.core.errors import S3Error
from app.core.model import Bucket, Version
from app.core.policy.action_keys import listing_keys
from app.core.s3.listing import end_of_prefix
from app.core.search import SearchFilter
from app.ports.metadata import MetadataStore
from app.services.auth.authorization import Authorizer
from app.services.context import RequestContext
from app.services.jobs.history import KeyHistory
from app.services.jobs.records import JobFailed, Position
from app.services.search import ScanLimits, Search, SearchQuery


class Item(NamedTuple):
    """A key, and the version of it that the source means, if any. `expected`: the current object that a restore may
    replace. `history`: whether `version` is certainly the wanted one. `matches`: the key needs no restore."""

    key: bytes
    version: Version | None = None
    expected: Version | None = None
    history: KeyHistory = KeyHistory.COMPLETE
    matches: bool = False


class ItemPage(NamedTuple):
    """One page of the items that a job processes.

    `following`: where the next page begins, None after the last. A page may be empty without being the last.
    """

    items: list[Item]
    following: Position | None


class KeySource(Protocol):
    """Keys in a stable order, so that a job can resume at a position."""

    def page(self, call: RequestContext, position: Position, limit: int) -> ItemPage:
        """At most `limit` items from `position` on, with bounded work. Raises S3Error or JobFailed if the caller may
        not learn them."""


class SelectedRange(NamedTuple):
    """Keys from `start` on and below `stop`, None for all. `prefix`: the selected prefix, None for a single key."""

    start: bytes
    stop: bytes | None
    prefix: bytes | None

    def __contains__(self, key: object) -> bool:
        return isinstance(key, bytes) and self.start <= key and (self.stop is None or key < self.stop)


class KeySelection:
    """Single keys and prefixes as disjoint ranges in order. `excluded`: a prefix that is left out of the prefixes."""

    def __init__(self, keys: Iterable[str], prefixes: Iterable[str], excluded: bytes | None = None) -> None:
        named = [SelectedRange(prefix, end_of_prefix(prefix), prefix) for prefix in map(str.encode, prefixes)]
        named += [SelectedRange(key, key + b"\0", None) for key in map(str.encode, keys)]
        disjoint: list[SelectedRange] = []
        for each in sorted(named, key=lambda each: (each.start, each.prefix is None)):
            if not disjoint or each.start not in disjoint[-1]:
                disjoint.append(each)
        self.ranges = [piece for each in disjoint for piece in _without(each, excluded)]
        self._starts = [each.start for each in self.ranges]

    def __contains__(self, key: bytes) -> bool:
        index = bisect_right(self._starts, key)
        return index > 0 and key in self.ranges[index - 1]

    def remaining(self, start: bytes) -> Iterator[SelectedRange]:
        """The ranges without the keys below `start`."""
        for each in self.ranges[max(0, bisect_right(self._starts, start) - 1) :]:
            if each.stop is None or start < each.stop:
                yield each._replace(start=max(start, each.start))


def _without(whole: SelectedRange, excluded: bytes | None) -> list[SelectedRange]:
    if excluded is None or whole.prefix is None or not excluded.startswith(whole.prefix):
        return [whole]
    after = end_of_prefix(excluded)
    return [whole._replace(stop=excluded), *([] if after is None else [whole._replace(start=after)])]


class RangeScan(Protocol):
    """Reads the items of one range."""

    def __call__(self, call: RequestContext, keys: SelectedRange, seq: int, limit: int, /) -> ItemPage:
        """At most `limit` items from the start of `keys` on; `seq` as in Position. `following` is None at its end."""


class SelectedKeys:
    """A KeySource that scans each range of a selection."""

    def __init__(self, selection: KeySelection, scan: RangeScan) -> None:
        self._selection = selection
        self._scan = scan

    def page(self, call: RequestContext, position: Position, limit: int) -> ItemPage:
        items: list[Item] = []
        for scanned, keys in enumerate(self._selection.remaining(position.key)):
            if max(len(items), scanned) >= limit:
                return ItemPage(items, Position(keys.start))
            page = self._scan(call, keys, position.seq if keys.start == position.key else 0, limit - len(items))
            items += page.items
            if page.following is not None:
                return ItemPage(items, page.following)
        return ItemPage(items, None)


class ThenVerified:
    """A KeySource of the keys to change and then of those to verify, so that verification delays no change. Positions
    of the second source have the complement of their `seq`."""

    def __init__(self, changed: KeySource, verified: KeySource) -> None:
        self._changed = changed
        self._verified = verified

    def page(self, call: RequestContext, position: Position, limit: int) -> ItemPage:
        if position.seq >= 0:
            items, following = self._changed.page(call, position, limit)
            return ItemPage(items, following or Position(b"", ~0))
        items, following = self._verified.page(call, Position(position.key, ~position.seq), limit)
        return ItemPage(items, following and Position(following.key, ~following.seq))


def after_key(key: bytes) -> Position:
    """The position behind all versions of a key."""
    return Position(key + b"\0")


def authorize_listing(call: RequestContext, guard: Authorizer, name: str, action: str, keys: SelectedRange) -> Bucket:
    """Authorize `action` as for a listing of the range's prefix or key. Raises AccessDenied, NoSuchBucket."""
    prefix = (keys.start if keys.prefix is None else keys.prefix).decode()
    return guard.authorize(call, name, action, keys=listing_keys(prefix)).bucket


def require_same_bucket(bucket: Bucket, bucket_id: str) -> None:
    """Raises JobFailed if the name now means another bucket than when the job was submitted."""
    if bucket.bucket_id.hex() != bucket_id:
        raise JobFailed(f"The bucket {bucket.name} was deleted and created again after the job was submitted.")


class BucketScans:
    """The RangeScans of a live bucket."""

    def __init__(self, store: MetadataStore, guard: Authorizer, name: str, bucket_id: str) -> None:
        self._store = store
        self._guard = guard
        self._name = name
        self._bucket_id = bucket_id

    def objects(self, call: RequestContext, keys: SelectedRange, _: int, limit: int) -> ItemPage:
        """The keys of current objects. A single key is not looked up, so it needs no permission to list."""
        if keys.prefix is None:
            return ItemPage([Item(keys.start)], None)
        bucket = self._authorize(call, "s3:ListBucket", keys)
        found = self._store.currents_scan(bucket.bucket_id, keys.start, True, keys.stop, limit)
        return ItemPage([Item(each.key) for each in found], after_key(found[-1].key) if len(found) == limit else None)

    def matches(self, wanted: SearchFilter, call: RequestContext, keys: SelectedRange, _: int, limit: int) -> ItemPage:
        """The keys that a search of the range's prefix finds."""
        self._authorize(call, "s3:ListBucket", keys)
        search = Search(self._store.scans(), self._guard, float, ScanLimits(seconds=0))  # one window at a time
        hits, progress = search.find(call, SearchQuery(self._name, keys.prefix or b"", wanted, limit=limit), keys.start)
        if progress.migrating:
            raise JobFailed("A filter cannot be used while the bucket is being migrated: it would miss objects.")
        following = progress.cursor if progress.cursor is not None and progress.cursor in keys else None
        return ItemPage(
            [Item(hit.key) for hit in hits if hit.key in keys], None if following is None else Position(following)
        )

    def versions(self, call: RequestContext, keys: SelectedRange, seq: int, limit: int) -> ItemPage:
        """Every version and delete marker."""
        bucket = self._authorize(call, "s3:ListBucketVersions", keys)
        found = self._store.versions_scan(bucket.bucket_id, keys.start, seq or None, keys.stop, limit)
        following = Position(found[-1].key, found[-1].seq) if len(found) == limit else None
        return ItemPage([Item(each.key, each) for each in found], following)

    def oldest_first(self, call: RequestContext, keys: SelectedRange, seq: int, limit: int) -> ItemPage:
        """As `versions`, but those of each key from the oldest on. A key continues with the versions above -`seq`."""
        items, following = self.versions(call, keys, 0, limit + 1)
        first = items[0].version if items else None
        above = -seq if seq < 0 and first is not None and first.key == keys.start else 0
        if first is not None and (above or (following is not None and following.key == first.key)):
            return self._oldest_of_key(first, above, limit)
        whole = [item for item in reversed(items) if following is None or item.key != following.key]
        return ItemPage(sorted(whole, key=lambda item: item.key), following and Position(following.key))

    def _oldest_of_key(self, newest: Version, above: int, limit: int) -> ItemPage:
        """Stores scan only downwards, so the upper end of the page is found by bisection."""
        key, items = newest.key, list[Item]()
        low, high, end = above, newest.seq + 1, newest.seq
        while low < end and 2 * len(items) < limit:
            found = self._store.versions_scan(newest.bucket_id, key, end + 1, key + b"\0", limit + 1)
            window = [Item(key, each) for each in reversed(found) if each.seq > above]
            if len(window) > limit:
                high = end
            else:
                low, items = end, window
            end = (low + high) // 2
        return ItemPage(items, after_key(key) if low >= newest.seq else Position(key, -low))

    def deleted(self, call: RequestContext, keys: SelectedRange, _: int, limit: int) -> ItemPage:
        """The keys whose newest version is a delete marker."""
        page = self.versions(call, keys, 0, limit)
        newest = [next(items) for _, items in groupby(page.items, lambda item: item.key)]
        markers = [item for item in newest if item.version is not None and item.version.delete_marker]
        return ItemPage(markers, page.following and after_key(page.following.key))

    def _authorize(self, call: RequestContext, action: str, keys: SelectedRange) -> Bucket:
        try:
            bucket = authorize_listing(call, self._guard, self._name, action, keys)
        except S3Error as error:
            if error.code == "NoSuchBucket":
                raise JobFailed(f"The bucket {self._name} was deleted.") from None
            raise
        require_same_bucket(bucket, self._bucket_id)
        return bucket
