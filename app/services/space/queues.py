"""Estimates the bytes in the queues of garbage collection, whose rows record no sizes. Raises StoreError."""

from collections.abc import Callable, Mapping, Sequence
from typing import Final, NamedTuple

from app.core.backup_holds import HELD_MS
from app.core.errors import StoreError
from app.core.model import BlobId, GcCounts
from app.core.space.measurements import QueuedBlobs
from app.ports.metadata import MetadataStore
from app.runtime.tasks import take_turn
from app.services.background.savings import StoredLengths
from app.services.placement.footprints import fragment_length
from app.services.placement.fragments import PlacementDeps

_COUNT_MAX: Final = 200_000  # rows of a range; a longer one is derived from the background count of the whole queue
_PROBES_MAX: Final = 512  # blobs of a range whose size is looked up
_OBJECTS_MAX: Final = 128  # in the sample of unreleased objects


class QueuePart(NamedTuple):
    """A range of the queue. `stored_bytes` includes redundancy. `first_ms`: the earliest due time, 0 if unknown."""

    blobs: int = 0
    stored_bytes: int = 0
    first_ms: int = 0
    estimated: bool = False


class QueueMeter:
    """Measures the queues. `own`, `placed`: as for SavingsMeter. `rows()`: the lengths of the whole queues."""

    def __init__(
        self,
        store: MetadataStore,
        own: StoredLengths | None,
        placed: PlacementDeps | None,
        rows: Callable[[], GcCounts],
    ) -> None:
        self._store = store
        self._own = own
        self._placed = placed
        self.rows = rows
        self._sizes: dict[BlobId, int] = {}  # of the last samples, so that an unchanged queue costs no disk access

    def blobs(self, now_ms: int, held_bytes: int, deferred_blobs: int) -> tuple[QueuePart, QueuePart]:
        """The blobs that are due, and those in their grace period. The others are held, or wait for a device."""
        ranges = [
            self._store.blobs_measure(-HELD_MS, now_ms + 1, _COUNT_MAX),
            self._store.blobs_measure(now_ms + 1, HELD_MS, _COUNT_MAX),
        ]
        # The last bytes of an id are random, so the choice is unbiased and changes little between two measurements.
        samples = [sorted(found.sample, key=lambda blob_id: blob_id[10:14])[:_PROBES_MAX] for found in ranges]
        sizes = self._sizes = self._look_up([*samples[0], *samples[1]])
        held_blobs = deferred_blobs + held_bytes * len(sizes) // max(1, sum(sizes.values()))
        parts = []
        for found, sample, count in zip(ranges, samples, self._counts(ranges, held_blobs), strict=True):
            known = [sizes[blob_id] for blob_id in sample if blob_id in sizes]
            stored = sum(known) * count // max(1, len(known))
            parts.append(QueuePart(count, stored, max(0, found.first_ms), estimated=len(known) < count))
        return parts[0], parts[1]

    def unreleased_bytes(self, objects: int) -> int:
        """The length of the chunks that only these deleted objects keep live, before compression and redundancy."""
        sample = self._store.outbox_sample(_OBJECTS_MAX)
        total = sample.objects if sample.objects < _OBJECTS_MAX else max(objects, sample.objects)
        return sample.chunk_bytes * total // max(1, sample.objects)

    def _counts(self, ranges: Sequence[QueuedBlobs], held_blobs: int) -> list[int]:
        """Ranges that were too long to count share the remaining rows by their length in time."""
        spans = [max(1, found.last_ms - found.first_ms) if found.blobs >= _COUNT_MAX else 0 for found in ranges]
        counted = sum(found.blobs for found in ranges)
        remaining = max(0, self.rows().blobs_waiting - held_blobs - counted) if any(spans) else 0
        return [found.blobs + remaining * span // max(1, sum(spans)) for found, span in zip(ranges, spans, strict=True)]

    def _look_up(self, blob_ids: Sequence[BlobId]) -> dict[BlobId, int]:
        """The stored bytes of those blobs that are reachable."""
        sizes = {blob_id: self._sizes[blob_id] for blob_id in blob_ids if blob_id in self._sizes}
        sizes |= self._own_lengths([blob_id for blob_id in blob_ids if blob_id not in sizes])
        for blob_id in blob_ids:
            if blob_id not in sizes and self._placed is not None:
                if (size := _stored_on(self._placed, blob_id)) is not None:
                    sizes[blob_id] = size
                take_turn(1)
        return sizes

    def _own_lengths(self, blob_ids: Sequence[BlobId]) -> Mapping[BlobId, int]:
        try:
            return self._own(blob_ids) if self._own is not None and blob_ids else {}
        except StoreError:  # the report lists the device as unreachable
            return {}


def _stored_on(deps: PlacementDeps, blob_id: BlobId) -> int | None:
    profile = deps.placement().profile(blob_id)
    if profile is None or (length := fragment_length(deps, blob_id, lambda _: True)) is None:
        return None
    return length * profile.width
