"""The pause of garbage collection that operators and recovery procedures set. Manual: docs/garbage-collection.md."""

from app.core.errors import Missing
from app.core.garbage_collection import PAUSE_NOTE, Pause
from app.ports.metadata import MetadataStore


def read_pause(store: MetadataStore) -> Pause | None:
    """The pause in force. Raises StoreError."""
    try:
        return Pause.decode(store.note_get(PAUSE_NOTE))
    except Missing:
        return None


def add_pause(store: MetadataStore, pause: Pause) -> None:
    """Pause garbage collection. An earlier pause keeps its reason, and never gets weaker. Raises StoreError."""
    earlier = read_pause(store) or pause
    store.note_put(PAUSE_NOTE, earlier._replace(lifecycle=earlier.lifecycle or pause.lifecycle).encode())
