"""Releases the rows of deleted objects, on several gateways while the one that collects garbage cannot keep up."""

from collections.abc import Callable
from typing import Final

from app.core import limits
from app.ports.metadata import MetadataStore
from app.services.lookups import has_note, read_note

_NOTE: Final = "gc/behind"  # when the collector last ended a run with contents left to release
_VALID_MS: Final = 60_000


class SharedRelease:
    """Every method raises StoreError."""

    def __init__(self, store: MetadataStore, now_ms: Callable[[], int], grace_ms: int) -> None:
        self._store = store
        self._now_ms = now_ms
        self._grace_ms = grace_ms

    def ask_for_help(self, *, is_behind: bool) -> None:
        """Tell the other gateways whether to help. An idle store is not written to."""
        if is_behind:
            self._store.note_put(_NOTE, b"%d" % self._now_ms())
        elif has_note(self._store, _NOTE):
            self._store.note_put(_NOTE, None)

    def helping_step(self) -> int:
        """One step of another gateway; 0 unless the collector has recently asked for help.

        Releases are dated by the collector's clock, which also decides when they are due, at the end of the request.
        """
        asked_ms = read_note(self._store, _NOTE, lambda document: int(document) if document.isdigit() else 0, 0)
        if not asked_ms or abs(self._now_ms() - asked_ms) >= _VALID_MS:
            return 0
        return self._store.outbox_step(asked_ms + _VALID_MS, self._grace_ms, limits.SWEEP_ROWS)
