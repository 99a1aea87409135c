"""Reads of the metadata database that many background services share. All raise StoreError."""

import math
from collections.abc import Callable, Iterator
from typing import TypeVar

import gevent

from app.core import limits
from app.core.errors import Missing
from app.core.model import Bucket, ChunkId, ReferencedBlob
from app.ports.metadata import MetadataStore
from app.runtime.tasks import take_turn

T = TypeVar("T")


def pace_scan(rows: int) -> None:
    """Limit the rate of a scan over a whole bucket, which has just handled this many rows."""
    gevent.sleep(rows / limits.SWEEP_ROWS_PER_SECOND)


def all_buckets(store: MetadataStore, owner: str = "", prefix: str = "", after: str = "") -> Iterator[Bucket]:
    """Iterate over buckets in order of name, one page at a time. `owner`: a canonical ID, or "" for all accounts."""
    while page := store.buckets_scan(owner, prefix, after, limits.BUCKETS_PAGE):
        take_turn(len(page))
        yield from page
        after = page[-1].name


def configured_buckets(store: MetadataStore, kind: str, after: str = "") -> Iterator[Bucket]:
    """Iterate over the buckets that have a configuration of this kind, in order of name."""
    while page := store.buckets_configured(kind, after, limits.BUCKETS_PAGE):
        take_turn(len(page))
        yield from page
        after = page[-1].name


class IdleGate:
    """Lets a periodic job skip its runs until buckets or objects change, or until its next work is due."""

    def __init__(self, store: MetadataStore) -> None:
        self._store = store
        self._stamp: int | None = None
        self._since_ms = 0
        self._until_ms: float = 0

    def is_idle(self, now_ms: int = 0) -> bool:
        """Whether this run can be skipped. Call it before the run reads anything."""
        stamp = self._store.change_stamp()
        if stamp is not None and stamp == self._stamp and self._since_ms <= now_ms < self._until_ms:
            return True
        self._stamp, self._since_ms, self._until_ms = stamp, now_ms, 0
        return False

    def rest(self, until_ms: float = math.inf) -> None:
        """Record that the run was complete, and that nothing is due before `until_ms`."""
        self._until_ms = until_ms


def live_chunk(store: MetadataStore, chunk_id: ChunkId) -> ReferencedBlob | None:
    """The row of a live chunk. A prefix of an id sorts just before it."""
    before = chunk_id[:-1] + (bytes([chunk_id[-1] - 1]) if chunk_id[-1] else b"")
    return next((row for row in store.chunks_walk(before, 1) if row.chunk_id == chunk_id), None)


def read_note(store: MetadataStore, name: str, parse: Callable[[bytes], T], absent: T) -> T:
    """Parse a note, or return `absent` if it does not exist. A damaged note is not absent: `parse` raises."""
    try:
        document = store.note_get(name)
    except Missing:
        return absent
    return parse(document)


def has_note(store: MetadataStore, name: str) -> bool:
    """Whether a note exists."""
    return read_note(store, name, lambda _: True, False)


def notes_below(store: MetadataStore, prefix: str) -> dict[str, bytes]:
    """All notes with a prefix, by the rest of their names."""
    found, after = dict[str, bytes](), ""
    while page := store.notes_scan(prefix, after, limits.SWEEP_ROWS):
        found |= {name.removeprefix(prefix): document for name, document in page}
        if len(page) < limits.SWEEP_ROWS:
            break
        after = page[-1][0]
    return found
