"""Row counts for metrics. Chunks and references have counters, and long queues are counted in the background."""

from collections.abc import Callable
from time import monotonic
from typing import Final

import gevent

from app.core import limits
from app.core.garbage_collection import READS_NOTE_PREFIX, TOTALS_NOTE_PREFIX
from app.core.model import GcCounts
from app.ports.metadata import EVENT_QUEUE, CountCursor, MetadataStore
from app.services.leases import Lease
from app.services.lookups import has_note, notes_below

_KINDS: Final = ("intents", "outbox", "blobs_waiting", EVENT_QUEUE)
_PROVISIONAL_NOTE: Final = "totals/provisional"  # a gateway that does not update the totals has used the database
_STEP_ROWS: Final = 2_000  # of one transaction: a few milliseconds
_STEP_SECONDS: Final = 0.08  # between two steps, so at most 25,000 rows a second
_STEPS_MAX: Final = 500  # of one run


class TotalsBuilder:
    """Counts the rows that existed before the chunk totals did. One process at a time does so. Raises StoreError."""

    def __init__(self, store: MetadataStore, lease: Lease, sleep: Callable[[float], object] = gevent.sleep) -> None:
        self._store = store
        self._lease = lease
        self._sleep = sleep

    def run(self) -> bool:
        """Continue the count. It begins again when the last gateway of an earlier release is gone. Returns whether the
        totals were complete and final already."""
        store = self._store
        has_older, is_provisional = _has_older_gateway(store), has_note(store, _PROVISIONAL_NOTE)
        if has_older and not is_provisional:
            store.note_put(_PROVISIONAL_NOTE, b"")
        elif is_provisional and not has_older and self._lease.hold():
            store.totals_reset()
            store.note_put(_PROVISIONAL_NOTE, None)
        if store.chunk_totals().is_complete:
            return not (has_older or is_provisional)
        for _ in range(_STEPS_MAX):
            if not self._lease.hold() or not store.totals_count_step(_STEP_ROWS):
                break
            self._sleep(_STEP_SECONDS)
        return False


def _has_older_gateway(store: MetadataStore) -> bool:
    """Gateways of every release publish their reads, with the time. This release also renews a second note."""
    gateways = notes_below(store, READS_NOTE_PREFIX)  # read first, because a gateway writes it second
    counting = notes_below(store, TOTALS_NOTE_PREFIX) if gateways else {}
    return any(
        name not in counting or int(reads.split()[1]) - int(counting[name]) > limits.SHARED_READS_DEAD_MS // 2
        for name, reads in gateways.items()
    )


def are_totals_provisional(store: MetadataStore) -> bool:
    """Whether the totals miss changes by gateways of an earlier release. Raises StoreError."""
    return has_note(store, _PROVISIONAL_NOTE)


class RowCounter:
    """Counts rows at a limited rate. `sleep(seconds)` is called between two steps."""

    def __init__(self, store: MetadataStore, sleep: Callable[[float], object] = gevent.sleep) -> None:
        self._store = store
        self._sleep = sleep
        self._counted: dict[str, int] = {}
        self._next = 0.0

    def run(self) -> None:
        """Count queues, unless the last count is too recent: a pause of COUNT_REST_FACTOR times the time that a count
        took limits its load."""
        if monotonic() < self._next:
            return
        spent_s = 0.0
        for kind in _KINDS:
            rows = 0
            after: CountCursor | None = ()
            while after is not None:
                begun = monotonic()
                found, after = self._store.count_step(kind, after, limits.COUNT_STEP_ROWS)
                rows += found
                spent_s += monotonic() - begun
                self._counted[kind] = max(rows, self._counted.get(kind, 0))
                if after is not None:
                    self._sleep(limits.COUNT_STEP_ROWS / limits.COUNT_ROWS_PER_SECOND)
            self._counted[kind] = rows
        self._next = monotonic() + limits.COUNT_REST_FACTOR * spent_s

    def rows(self) -> GcCounts:
        """Rows that wait for garbage collection, and live chunks and references."""
        few = self._store.gc_counts(limits.COUNT_EXACT_ROWS)
        if max(few.chunks, few.chunk_references) >= limits.COUNT_EXACT_ROWS:
            totals = self._store.chunk_totals()
            self._counted |= {"chunks": totals.chunks, "chunk_references": totals.references}
        return GcCounts(**{name: self._known(name, getattr(few, name)) for name in GcCounts.__slots__})

    def events(self) -> int:
        """The number of event records that are not delivered yet."""
        return self._known(EVENT_QUEUE, self._store.tasks_count(EVENT_QUEUE, limits.COUNT_EXACT_ROWS))

    def _known(self, kind: str, found: int) -> int:
        """Return the best known row count. `found` is exact below COUNT_EXACT_ROWS, where the store stops counting."""
        return found if found < limits.COUNT_EXACT_ROWS else max(found, self._counted.get(kind, 0))
