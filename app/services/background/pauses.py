"""The pause of garbage collection that operators and recovery procedures set.

Manual: docs/reference/garbage-collection.md.
"""

from contextlib import suppress
from typing import Final

from app.core.errors import Missing
from app.core.garbage_collection import PAUSE_NOTE, Pause
from app.ports.metadata import MetadataStore
from app.services.lookups import read_note

_ENDED_NOTE: Final = "gc/ended-pause"


def read_pause(store: MetadataStore) -> Pause | None:
    """The pause in force. Raises StoreError."""
    return read_note(store, PAUSE_NOTE, Pause.decode, None)


def add_pause(store: MetadataStore, pause: Pause) -> None:
    """Pause garbage collection. An earlier pause never gets weaker. Raises StoreError."""
    earlier = read_pause(store) or pause
    store.note_put(PAUSE_NOTE, earlier.joined_with(pause).encode())


def end_pause(store: MetadataStore) -> None:
    """Resume garbage collection. A pause of lifecycle rules is remembered for the jobs that have not noticed it yet.
    Raises StoreError."""
    pause = read_pause(store)
    if pause is not None and pause.lifecycle:
        store.note_put(_ENDED_NOTE, pause.encode())
    store.note_put(PAUSE_NOTE, None)


def end_pause_for_disks(store: MetadataStore) -> bool:
    """End the pause if absent disks are its only cause; whether they were. Raises StoreError."""
    pause = read_pause(store)
    if pause is None or not pause.awaits_disks:
        return False
    end_pause(store)
    return True


def last_deletion_pause_ms(store: MetadataStore) -> int:
    """When the last pause of lifecycle rules began, as after every restore; 0 without one. Raises StoreError."""
    notes = store.notes_get((PAUSE_NOTE, _ENDED_NOTE))
    if PAUSE_NOTE in notes and (pause := Pause.decode(notes[PAUSE_NOTE])).lifecycle:
        return pause.since_ms
    return Pause.decode(notes[_ENDED_NOTE]).since_ms if _ENDED_NOTE in notes else 0


def were_deletions_paused(store: MetadataStore, after_ms: int, now_ms: int) -> bool:
    """Whether a pause of lifecycle rules began after `after_ms`, even if it has ended. Raises StoreError."""
    pause = read_pause(store)  # read first, because `end_pause` removes it last
    if pause is not None and pause.lifecycle and after_ms < pause.since_ms:
        return True
    with suppress(Missing):
        return after_ms < Pause.decode(store.note_get(_ENDED_NOTE)).since_ms <= now_ms
    return False
