"""Counts the versions of a bucket that are not delete markers, when someone asks for them.

The usage counters include delete markers, and another counter would cost every write. So the versions of a bucket with
versioning are read in windows, one bucket at a time, and the result is kept until the bucket changes.
"""

import time
from collections.abc import Callable, Sequence
from typing import Any, Final, NamedTuple

import gevent

from app.core import limits
from app.core.errors import StoreError
from app.core.model import Bucket, BucketId, Usage, Versioning
from app.ports.metadata import MetadataStore
from app.runtime.telemetry.tolerated import warn_on_error

_WINDOW_ROWS: Final = 10_000
_VERSIONS_MAX: Final = 10_000_000  # of a bucket that is counted; it takes about a minute
_WAIT_SECONDS_MAX: Final = 2.0  # of a request; the count then continues without it
_REST_FACTOR: Final = 20  # times the duration of a count, before the bucket is counted again
_CHEAP_SECONDS: Final = 0.5  # a shorter count needs no rest
_KEPT_MAX: Final = limits.BUCKETS_PER_ACCOUNT_MAX


class _Count(NamedTuple):
    objects: int
    usage: Usage  # when the count began
    rested_s: float  # from then on, a changed bucket is counted again


class ObjectCounts:
    """One per process."""

    def __init__(self, store: MetadataStore, monotonic: Callable[[], float] = time.monotonic) -> None:
        self._store = store
        self._monotonic = monotonic
        self._counts: dict[BucketId, _Count] = {}
        self._wanted: dict[BucketId, Usage] = {}
        self._counting: Any = None

    def of(self, buckets: Sequence[tuple[Bucket, Usage]]) -> list[int | None]:
        """The latest count of each bucket; None while there is none, and for a bucket that is too large."""
        for bucket, usage in buckets:
            if _needs_count(bucket, usage) and usage.objects <= _VERSIONS_MAX and self._is_due(bucket.bucket_id, usage):
                self._wanted[bucket.bucket_id] = usage
        if self._wanted and not self._counting:  # a greenlet is true until it has ended
            self._counting = gevent.spawn(self._count_wanted)
            self._counting.join(_WAIT_SECONDS_MAX)
        return [self._latest(bucket, usage) for bucket, usage in buckets]

    def _latest(self, bucket: Bucket, usage: Usage) -> int | None:
        if not _needs_count(bucket, usage):
            return usage.objects
        count = self._counts.get(bucket.bucket_id)
        return None if count is None or usage.objects > _VERSIONS_MAX else min(count.objects, usage.objects)

    def _is_due(self, bucket_id: BucketId, usage: Usage) -> bool:
        count = self._counts.get(bucket_id)
        return count is None or (count.usage != usage and self._monotonic() >= count.rested_s)

    def _count_wanted(self) -> None:
        """The smallest first, so that a large bucket does not delay them."""
        for bucket_id, usage in sorted(self._wanted.items(), key=lambda wanted: wanted[1].objects):
            with warn_on_error("objects of a bucket not counted", StoreError):
                self._counts[bucket_id] = self._count(bucket_id, usage)
            if len(self._counts) > _KEPT_MAX:
                del self._counts[next(iter(self._counts))]
        self._wanted.clear()

    def _count(self, bucket_id: BucketId, usage: Usage) -> _Count:
        begun_s = self._monotonic()
        objects, after = self._store.objects_count_step(bucket_id, None, _WINDOW_ROWS)
        while after is not None:
            window_s = self._monotonic()
            found, after = self._store.objects_count_step(bucket_id, after, _WINDOW_ROWS)
            objects += found
            gevent.sleep(self._monotonic() - window_s)
        took_s = self._monotonic() - begun_s
        return _Count(objects, usage, begun_s + (_REST_FACTOR * took_s if took_s >= _CHEAP_SECONDS else 0))


def _needs_count(bucket: Bucket, usage: Usage) -> bool:
    """A bucket that has never had versioning has no delete markers."""
    return bucket.versioning is not Versioning.OFF and usage.objects > 0
