"""Lets an upload to a full store wait while garbage collection is about to free space."""

from collections.abc import Callable
from typing import Final, TypeVar

from app.core.backup_holds import HELD_MS
from app.core.errors import Full, StoreError
from app.core.garbage_collection import PAUSE_NOTE
from app.ports.metadata import MetadataStore
from app.services.lookups import has_note

T = TypeVar("T")

_PAUSE_S: Final = 0.5
_PAUSES_MAX: Final = 30  # well within the 60 s that the AWS SDKs wait for a response


def when_space_returns(store: MetadataStore, write: Callable[[], T], pause: Callable[[float], object]) -> T:
    """Call `write`, and again while it raises Full and deleted data is waiting. `pause` sleeps for some seconds."""
    for _ in range(_PAUSES_MAX):
        try:
            return write()
        except Full:
            if not _is_space_returning(store):
                break  # the last garbage may have been deleted since the write failed
        pause(_PAUSE_S)
    return write()


def _is_space_returning(store: MetadataStore) -> bool:
    """Data that is held, or that waits for a device, may stay for hours. Collection also needs room in the database."""
    if store.is_disk_full():
        return False
    try:
        return not has_note(store, PAUSE_NOTE) and bool(store.gc_counts(1).outbox or store.blobs_due(HELD_MS - 1, 1))
    except StoreError:  # garbage collection cannot run either, and the write reports its own error
        return False
