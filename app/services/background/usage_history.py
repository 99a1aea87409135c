"""The usage history of each bucket: objects and bytes, recorded every USAGE_SECONDS.

Each node with the metadata database notes it for itself, in files below its data directory.
"""

import heapq
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from itertools import islice
from pathlib import Path
from typing import Final, NamedTuple

from app.core.limits import BUCKETS_PAGE, USAGE_BUCKETS_MAX, USAGE_FILES_MAX, USAGE_STEPS
from app.core.model import BucketId
from app.ports.metadata import MetadataStore
from app.runtime.tasks import ThreadPool
from app.runtime.telemetry.history import History, Step
from app.services.lookups import IdleGate, all_buckets

_NAMES: Final = ("objects", "bytes")
_FEW_BUCKETS: Final = 100  # each costs a query
ALL_BUCKETS: Final = BucketId(b"")
"""Stands for all buckets together."""


class BucketSize(NamedTuple):
    """The usage of a bucket, as it counts towards a quota."""

    bytes: int
    objects: int
    bucket_id: BucketId
    name: str = ""


class UsageHistory:
    """Records the usage of buckets over time.

    `pause` is called after each page of buckets, so that other work gets its turn.
    """

    def __init__(
        self,
        directory: Path,
        store: MetadataStore,
        offload: ThreadPool,
        now_s: Callable[[], float],
        pause: Callable[[], object],
    ) -> None:
        self._directory = directory
        self._store = store
        self._offload = offload
        self._now_s = now_s
        self._pause = pause
        self._gate = IdleGate(store)
        self._last: Sequence[BucketSize] = ()

    def run(self) -> None:
        """Note the usage of the USAGE_BUCKETS_MAX largest buckets, and of all together. Raises StoreError."""
        self._refresh()
        self._offload.call(self._write, self._last)

    def largest(self) -> Sequence[BucketSize]:
        """The USAGE_BUCKETS_MAX largest buckets: now if there are few, otherwise as of the last `run`. Raises
        StoreError."""
        if self._last and len(self._last) - 1 <= _FEW_BUCKETS:
            self._refresh()
        return self._last[1:]

    def _refresh(self) -> None:
        if not self._gate.is_idle():
            self._last = self._measure()
            self._gate.rest()

    def _measure(self) -> Sequence[BucketSize]:
        total = BucketSize(0, 0, ALL_BUCKETS)
        largest: list[BucketSize] = []
        for size in self._sizes():
            total = total._replace(bytes=total.bytes + size.bytes, objects=total.objects + size.objects)
            (heapq.heappush if len(largest) < USAGE_BUCKETS_MAX else heapq.heappushpop)(largest, size)
        return total, *largest

    def read(self, bucket_id: BucketId, seconds: float) -> tuple[int, list[Step]]:
        """The length of a step, and the steps of the last `seconds`, each with the objects and bytes at its end.
        Raises Unavailable."""
        return self._offload.call(self._history(bucket_id).read, seconds, self._now_s())

    def _history(self, bucket_id: BucketId) -> History:
        return History(self._directory / (bucket_id.hex() or "all"), USAGE_STEPS, (), _NAMES)

    def _sizes(self) -> Iterator[BucketSize]:
        buckets = all_buckets(self._store)
        while page := list(islice(buckets, BUCKETS_PAGE)):
            for bucket in page:
                usage = self._store.bucket_usage(bucket.bucket_id)
                yield BucketSize(usage.total_bytes, usage.objects, bucket.bucket_id, bucket.name)
            self._pause()

    def _write(self, sizes: Sequence[BucketSize]) -> None:
        """Runs in a native thread."""
        for size in sizes:
            self._history(size.bucket_id).add(self._now_s(), (), (size.objects, size.bytes))
        self._remove_oldest()

    def _remove_oldest(self) -> None:
        """Remove files of buckets that were deleted or are no longer among the largest, once there are too many."""
        written: list[tuple[float, Path]] = []
        for path in self._directory.iterdir():
            with suppress(FileNotFoundError):
                written.append((path.stat().st_mtime, path))
        for _, path in sorted(written, reverse=True)[USAGE_FILES_MAX:]:
            path.unlink(missing_ok=True)
