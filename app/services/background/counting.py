"""Row counts of the metadata store for metrics: exact for few rows, else the result of a slow count in the
background."""

from collections.abc import Callable
from dataclasses import fields
from time import monotonic

import gevent

from app.core import limits
from app.core.model import GcCounts
from app.ports.metadata import EVENT_QUEUE, CountCursor, MetadataStore

_KINDS = (*(one.name for one in fields(GcCounts)), EVENT_QUEUE)


class RowCounter:
    """Counts rows at a limited rate. `sleep(seconds)` is called between two steps."""

    def __init__(self, store: MetadataStore, sleep: Callable[[float], object] = gevent.sleep) -> None:
        self._store = store
        self._sleep = sleep
        self._counted: dict[str, int] = {}
        self._next = 0.0

    def run(self) -> None:
        """Count all rows, unless the last count is too recent: a pause of COUNT_REST_FACTOR times the time that a count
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
        return GcCounts(**{name: self._known(name, getattr(few, name)) for name in GcCounts.__slots__})

    def events(self) -> int:
        """The number of event records that are not delivered yet."""
        return self._known(EVENT_QUEUE, self._store.tasks_count(EVENT_QUEUE, limits.COUNT_EXACT_ROWS))

    def _known(self, kind: str, found: int) -> int:
        """Return the best known row count. `found` is exact below COUNT_EXACT_ROWS, where the store stops counting."""
        return found if found < limits.COUNT_EXACT_ROWS else max(found, self._counted.get(kind, 0))
