"""Measures what deduplication and compression save, from the chunk lists, the chunks and the lengths of their blobs.

Writes keep no counters for it, so they cost nothing more, and data of earlier releases is included.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, Final

import gevent

from app.core import limits
from app.core.errors import StoreError
from app.core.model import BlobId, ReferencedBlob
from app.core.placement.cluster_map import ZSTD, fragment_id
from app.core.placement.savings import Savings
from app.ports.metadata import CountCursor, MetadataStore
from app.services.placement.fragments import PlacementDeps, uncompressed_fragment_bytes

_STEP_ROWS: Final = 500  # read in one statement: a few milliseconds
_PAUSE_SECONDS: Final = 0.02  # between two steps in the background, so at most 25,000 rows a second
_PROBES_MAX: Final = 2_000  # fragments that one measurement opens; chunk ids are hashes, so the first are a fair sample
_QUICK_SECONDS: Final = 0.1  # a measurement that took less is repeated for every request of the status

StoredLengths = Callable[[Sequence[BlobId]], Mapping[BlobId, int]]


@dataclass(slots=True)
class _Sums:
    """The running totals of one measurement.

    `placed`: bytes of chunks whose profile compresses. `probed`: those of them whose saving was measured.
    """

    unique: int = 0
    saved: int = 0
    placed: int = 0
    probes: int = 0
    probed: int = 0
    probed_saved: int = 0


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
        self._is_quick = True
        self._next_s = 0.0
        self._measuring: Any = None
        self.last: Savings | None = None

    def run(self) -> None:
        """Measure in the background, then rest for COUNT_REST_FACTOR times the time that it took. Raises StoreError."""
        if self._monotonic() < self._next_s:
            return
        spent_s, begun = 0.0, self._monotonic()
        for _ in self._steps():
            spent_s += self._monotonic() - begun
            gevent.sleep(_PAUSE_SECONDS)
            begun = self._monotonic()
        self._is_quick = spent_s < _QUICK_SECONDS
        self._next_s = self._monotonic() + limits.COUNT_REST_FACTOR * spent_s

    def current(self) -> Savings | None:
        """A new measurement if there is little data, else the last one; None before the first. The status must be
        available while a store hangs or fails, so callers share one measurement and limit their wait."""
        if self._is_quick:
            if self._measuring is None or self._measuring.dead:
                self._measuring = gevent.spawn(self._measure_briefly)
            self._measuring.join(limits.PROBE_SECONDS_MAX)
        return self.last

    def _measure_briefly(self) -> None:
        with suppress(StoreError):  # `run` reports it
            for step, _ in enumerate(self._steps()):
                if step * _STEP_ROWS > 2 * limits.COUNT_EXACT_ROWS:
                    self._is_quick = False
                    return

    def _steps(self) -> Iterator[None]:
        """Sets `last` at the end. Writes during the measurement may be counted in part."""
        total, sums = 0, _Sums()
        after: CountCursor | None = ()
        while after is not None:
            found, after = self._store.content_bytes_step(after, _STEP_ROWS)
            total += found
            yield
        chunk_id = b""
        while page := self._store.chunks_walk(chunk_id, _STEP_ROWS):
            self._add(sums, page)
            chunk_id = page[-1].chunk_id
            yield
        saved = sums.saved + sums.probed_saved * sums.placed // max(1, sums.probed)
        total = max(total, sums.unique)  # an upload in progress has chunks, but no chunk list yet
        self.last = Savings(total, total - sums.unique, saved, sums.probed < sums.placed, self._now_ms())

    def _add(self, sums: _Sums, chunks: Sequence[ReferencedBlob]) -> None:
        own = {} if self._own is None else self._own([chunk.blob_id for chunk in chunks])
        for chunk in chunks:
            sums.unique += chunk.length
            if chunk.blob_id in own:
                sums.saved += max(0, chunk.length - own[chunk.blob_id])
            elif self._placed is not None:
                _add_placed(sums, self._placed, chunk)


def _add_placed(sums: _Sums, deps: PlacementDeps, chunk: ReferencedBlob) -> None:
    placement = deps.placement()
    profile = placement.profile(chunk.blob_id)
    if profile is None or profile.compression != ZSTD:
        return
    sums.placed += chunk.length
    if sums.probes >= _PROBES_MAX:
        return
    sums.probes += 1
    for index, number in enumerate(placement.homes(chunk.blob_id)):
        try:
            if not deps.is_node_up(number):
                continue
            with deps.device(number).open(fragment_id(chunk.blob_id, index)) as fragment:
                stored = fragment.length
        except StoreError:
            continue
        sums.probed += chunk.length
        if stored < uncompressed_fragment_bytes(profile, deps.codec_of(profile), chunk.length):
            sums.probed_saved += max(0, chunk.length - stored * profile.data)
        return
