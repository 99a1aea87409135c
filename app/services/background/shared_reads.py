"""Tells the gateway that collects garbage about the reads in progress on the other gateways."""

from typing import Final

from app.core import limits
from app.core.cluster.state import FORMATS
from app.core.garbage_collection import FORMATS_NOTE_PREFIX, READS_NOTE_PREFIX, TOTALS_NOTE_PREFIX
from app.ports.metadata import MetadataStore
from app.ports.storage import ReadTracker
from app.services.context import ClockAndIds

_NO_READER_MS: Final = 2**62
_NOTES_PER_PAGE: Final = 1_000
_GONE_MS: Final = 24 * limits.SHARED_READS_DEAD_MS


class ClusterReadTracker:
    """app.ports.storage.ReadTracker over all gateways, which publish their oldest reads in the shared database.

    Used by the one process of a gateway that collects garbage; its workers use `own`, the tracker of this node."""

    def __init__(self, store: MetadataStore, own: ReadTracker, node_id: str, sources: ClockAndIds) -> None:
        self._store = store
        self._own = own
        self._note = READS_NOTE_PREFIX + node_id
        self._formats_note = FORMATS_NOTE_PREFIX + node_id
        self._totals_note = TOTALS_NOTE_PREFIX + node_id
        self._formats_ms: int | None = None  # when these two were written
        self._sources = sources
        self._published = (0, 0)  # oldest read, and when it was published

    def publish(self, oldest_ms: int | None) -> None:
        """Publish the oldest read of this process to the tracker of this node."""
        self._own.publish(oldest_ms)

    def publish_to_gateways(self) -> None:
        """Publish the oldest read of this node to the other gateways. To be called every SHARED_READS_SECONDS.

        Writes only when it changed, and before the last entry is too old to count."""
        oldest, now_ms = min(self._own.oldest_ms(), _NO_READER_MS), self._sources.now_ms()
        refresh_ms = limits.SHARED_READS_DEAD_MS // 4
        if self._formats_ms is None or abs(now_ms - self._formats_ms) > refresh_ms:
            self._store.note_put(self._formats_note, b"%d" % FORMATS)
            self._store.note_put(self._totals_note, b"%d" % now_ms)
            self._formats_ms = now_ms
        if oldest != self._published[0] or now_ms - self._published[1] > refresh_ms:
            self._store.note_put(self._note, b"%d %d" % (oldest, now_ms))
            self._published = oldest, now_ms

    def oldest_ms(self) -> int:
        """When the oldest read in progress on any gateway began. Raises StoreError.

        Entries of gateways that are gone are removed: where each start has a new name, there would be ever more."""
        now_ms = self._sources.now_ms()
        oldest = min(self._own.oldest_ms(), now_ms - limits.SHARED_READS_LAG_MS)
        name = ""
        while page := self._store.notes_scan(READS_NOTE_PREFIX, name, _NOTES_PER_PAGE):
            for name, document in page:
                read_ms, published_ms = map(int, document.split())
                silent_ms = now_ms - published_ms
                if name != self._note and silent_ms < limits.SHARED_READS_DEAD_MS:
                    oldest = min(oldest, read_ms)
                elif silent_ms > _GONE_MS:
                    self._store.note_put(name, None)
                    for prefix in (FORMATS_NOTE_PREFIX, TOTALS_NOTE_PREFIX):
                        self._store.note_put(prefix + name.removeprefix(READS_NOTE_PREFIX), None)
        return oldest
