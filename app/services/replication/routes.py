"""The stored routes of replication, and the counts and last error of each."""

import json
from collections.abc import Callable, Iterator
from dataclasses import asdict, dataclass
from typing import Final

from app.core import limits
from app.core.errors import Corrupt, Missing
from app.ports.metadata import MetadataStore
from app.runtime.telemetry.tolerated import warn
from app.services.replication.config import ROUTES, Route

STANDINGS: Final = "replicated/"
"""Prefix of the notes with each route's RouteStatistics; the rest of the name is as in ROUTES."""
RETRIED: Final = "retried/"
"""Prefix of the notes with each route's count of failed versions at its last resync, which queued them again."""
_WRITE_MS: Final = 2_000  # between two writes of the counts
_ERROR_CHARS_MAX: Final = 1_000


def routes(store: MetadataStore) -> Iterator[Route]:
    """Where buckets replicate to, or did."""
    after = ""
    while page := store.notes_scan(ROUTES, after, limits.BUCKETS_PAGE):
        for name, document in page:
            try:
                yield Route.of(name, document)
            except Corrupt as error:
                warn("damaged replication route skipped", error, key=name)
        after = page[-1][0]


@dataclass(slots=True)
class RouteStatistics:
    """The counters and last error of a replication route.

    `completed`, `failed`: versions since the route was created. `error`: the last one, at `error_ms`.
    """

    completed: int = 0
    failed: int = 0
    error: str = ""
    error_ms: int = 0

    @classmethod
    def read(cls, store: MetadataStore, route: Route) -> "RouteStatistics":
        """As it was last written."""
        try:
            return cls(**json.loads(store.note_get(route.note_below(STANDINGS))))
        except (Missing, ValueError, TypeError):
            return cls()

    def write(self, store: MetadataStore, route: Route) -> None:
        store.note_put(route.note_below(STANDINGS), json.dumps(asdict(self)).encode())


def failed_since_resync(store: MetadataStore, route: Route, failed: int) -> int:
    """How many of a route's `failed` versions have not been queued again."""
    try:
        retried = int(store.note_get(route.note_below(RETRIED)))
    except (Missing, ValueError):
        return failed
    return failed - retried if retried <= failed else failed


class Standings:
    """Counts for the routes that this node serves. Counts of completed versions are written in batches."""

    def __init__(self, store: MetadataStore, now_ms: Callable[[], int]) -> None:
        self._store = store
        self._now_ms = now_ms
        self._known: dict[Route, RouteStatistics] = {}
        self._unwritten: set[Route] = set()
        self._written_ms = 0

    def reset(self) -> None:
        """Forget what was read: another node may have served the routes since."""
        self._known.clear()
        self._unwritten.clear()

    def add_completed(self, route: Route) -> None:
        self._changed(route).completed += 1

    def add_failed(self, route: Route, error: str) -> None:
        """Durable on return, so that the status never misses a failed version."""
        self.set_error(route, error)
        standing = self._changed(route)
        standing.failed += 1
        standing.write(self._store, route)

    def set_error(self, route: Route, error: str) -> None:
        standing = self._changed(route)
        standing.error, standing.error_ms = error[:_ERROR_CHARS_MAX], self._now_ms()

    def write(self, *, now: bool = False) -> None:
        """Write what has changed, at most every _WRITE_MS unless `now`."""
        if not now and self._now_ms() < self._written_ms + _WRITE_MS:
            return
        self._written_ms = self._now_ms()
        while self._unwritten:
            route = self._unwritten.pop()
            self._known[route].write(self._store, route)

    def _changed(self, route: Route) -> RouteStatistics:
        if route not in self._known:
            stored = RouteStatistics.read(self._store, route)
            self._known.setdefault(route, stored)  # another greenlet may have been quicker
        self._unwritten.add(route)
        return self._known[route]
