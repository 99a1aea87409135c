"""Computes the savings: of deduplication from the chunk totals, and of compression from a sample of the chunks."""

from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import Any, Final

import gevent

from app.core import limits
from app.core.errors import StoreError
from app.core.model import BlobId
from app.core.placement.cluster_map import ZSTD, fragment_id
from app.core.placement.savings import ChunkTotals, Savings
from app.core.space.measurements import LiveSample
from app.ports.metadata import MetadataStore
from app.runtime.tasks import take_turn
from app.services.background.counting import are_totals_provisional
from app.services.lookups import IdleGate
from app.services.placement.fragments import PlacementDeps, uncompressed_fragment_bytes

_PROBES_MAX: Final = 2_000  # chunks in the sample

StoredLengths = Callable[[Sequence[BlobId]], Mapping[BlobId, int]]


class SavingsMeter:
    """Measures the space saved by compression and deduplication.

    `own`: the lengths of blobs in the data directory. `placed`: the devices. Either is None if there is none.
    """

    def __init__(
        self,
        store: MetadataStore,
        own: StoredLengths | None,
        placed: PlacementDeps | None,
        now_ms: Callable[[], int],
        monotonic: Callable[[], float],
    ) -> None:
        self._monotonic = monotonic
        self._store = store
        self._own = own
        self._placed = placed
        self._now_ms = now_ms
        self._inputs: tuple[ChunkTotals, bool] | None = None  # of `last`
        self._saved: dict[BlobId, int] = {}  # by compression; blobs are immutable, so each is examined once
        self._next_s = 0.0
        self._gate = IdleGate(store)
        self._measuring: Any = None
        self.last: Savings | None = None
        self.live: LiveSample | None = None

    def run(self) -> None:
        """Measure, then rest for COUNT_REST_FACTOR times the time that it took. Raises StoreError."""
        if (begun_s := self._monotonic()) >= self._next_s:
            self._measure()
            self._next_s = begun_s + limits.COUNT_REST_FACTOR * (self._monotonic() - begun_s)

    def current(self) -> Savings | None:
        """A new measurement; None until the totals are complete. The status must be available while a store hangs or
        fails, so callers share one measurement, limit their wait, and then get the last one."""
        if self._measuring is None or self._measuring.dead:
            self._measuring = gevent.spawn(self._measure_quietly)
        self._measuring.join(limits.PROBE_SECONDS_MAX)
        return self.last

    def _measure_quietly(self) -> None:
        with suppress(StoreError):  # `run` reports it
            self._measure()

    def _measure(self) -> None:
        totals, is_provisional = inputs = self._store.chunk_totals(), are_totals_provisional(self._store)
        if not totals.is_complete:
            return
        # A move to another storage class replaces blobs, but leaves the totals as they are.
        if self._gate.is_idle() and inputs == self._inputs and self.last is not None:
            self.last = replace(self.last, measured_ms=self._now_ms())
            return
        sample = self._store.chunks_sample(_PROBES_MAX)
        known = self._saved = self._examine(sample)
        examined = sum(sample[blob_id] for blob_id in known)
        saved = sum(known.values()) * totals.chunk_bytes // max(1, examined)
        is_estimate = is_provisional or len(known) < len(sample) or (saved > 0 and examined < totals.chunk_bytes)
        total = max(totals.content_bytes, totals.chunk_bytes)  # an upload in progress has chunks, but no chunk list
        self.last = Savings(total, total - totals.chunk_bytes, saved, is_estimate, self._now_ms())
        self.live = self._live_sample(sample, known, is_exact=not is_estimate)
        self._inputs = inputs
        self._gate.rest()

    def _live_sample(self, sample: Mapping[BlobId, int], saved: Mapping[BlobId, int], *, is_exact: bool) -> LiveSample:
        placement = None if self._placed is None else self._placed.placement()
        unplaced = {} if self._own is None or placement is None else self._own(list(saved))
        data_by_ratio = Counter[float]()
        for blob_id, saved_bytes in saved.items():
            profile = None if placement is None or blob_id in unplaced else placement.profile(blob_id)
            data_by_ratio[profile.width / profile.data if profile else 1] += sample[blob_id] - saved_bytes
        return LiveSample(
            sum(sample[blob_id] for blob_id in saved),
            data_by_ratio.total(),
            sum(ratio * size for ratio, size in data_by_ratio.items()),
            is_exact and (len(data_by_ratio) <= 1 or len(sample) < _PROBES_MAX),
        )

    def _examine(self, sample: Mapping[BlobId, int]) -> dict[BlobId, int]:
        """The bytes that compression saves for each blob that is reachable."""
        known = {blob_id: saved for blob_id, saved in self._saved.items() if blob_id in sample}
        for blob_id in sample.keys() - known.keys():
            if self._own is not None and (own := self._own([blob_id])):
                known[blob_id] = max(0, sample[blob_id] - own[blob_id])
            elif self._placed is not None and (saved := _saved_on(self._placed, blob_id, sample[blob_id])) is not None:
                known[blob_id] = saved
            take_turn(1)
        return known


def _saved_on(deps: PlacementDeps, blob_id: BlobId, length: int) -> int | None:
    placement = deps.placement()
    profile = placement.profile(blob_id)
    if profile is None or profile.compression != ZSTD:
        return 0
    for index, number in enumerate(placement.homes(blob_id)):
        try:
            if not deps.is_node_up(number):
                continue
            with deps.device(number).open(fragment_id(blob_id, index)) as fragment:
                stored = fragment.length
        except StoreError:  # another fragment is tried; without any, the result is marked as an estimate
            continue
        is_compressed = stored < uncompressed_fragment_bytes(profile, deps.codec_of(profile), length)
        return max(0, length - stored * profile.data) if is_compressed else 0
    return None
