"""Keeps blobs that look orphaned for days, because a wrong or damaged database makes healthy blobs look so too.

Used by the process that has the lease of garbage collection. It publishes its counts in a note, from which every node
reports them. Manual: docs/reference/garbage-collection.md.
"""

import json
from collections.abc import Callable, Iterator, Sequence
from typing import Final, NamedTuple

from app.core import limits
from app.core.errors import Missing, StoreError
from app.core.garbage_collection import ExpiredBlob, QuarantinedBlob, are_too_many_orphans
from app.core.model import BlobId, ChunkId, FoundBlob
from app.ports.metadata import MetadataStore
from app.ports.storage import BlobName, ChunkStore
from app.services.background.holds import read_holds
from app.services.background.pauses import read_pause

_SUMMARY_NOTE: Final = "gc/quarantine"
_CONFIRMED_NOTE: Final = "gc/orphans-confirmed"
_RESTARTED_NOTE: Final = "gc/quarantine-restarted"

Warn = Callable[[str, int, str], object]
"""Logs a warning: (event, count, reason)."""


class QuarantineSummary(NamedTuple):
    """The size and state of the quarantine.

    `too_many`: no blob leaves the quarantine until an operator confirms them.
    """

    blobs: int = 0
    stored_bytes: int = 0
    too_many: bool = False


def read_summary(store: MetadataStore) -> QuarantineSummary:
    """The counts that the collector last published. Raises StoreError."""
    try:
        blobs, stored_bytes, too_many = json.loads(store.note_get(_SUMMARY_NOTE))
        return QuarantineSummary(int(blobs), int(stored_bytes), bool(too_many))
    except (Missing, ValueError, TypeError):  # no deletion depends on it: `assess` counts again first
        return QuarantineSummary()


def is_garbage(store: MetadataStore, name: BlobName) -> bool:
    """Whether nothing needs a blob, for the redundancy counts and so for the guard of `disk replace`.

    False if the database is unreadable or may be outdated, and while a pause or a backup keeps deleted data. The queue
    cannot tell which blobs those are: it records a hold only after the grace period. A blob whose deletion has
    begun is garbage in any case.
    """
    try:
        return bool(store.deletions_waiting([name.blob_id])) or not (
            store.chunks_live([name.chunk_id]).get(name.chunk_id) == name.blob_id
            or any(hold.keeps_blobs for hold in read_holds(store))
            or read_pause(store)
            or read_summary(store).too_many
        )
    except StoreError:
        return False


class Quarantine:
    """Holds orphaned blobs for a period before they are deleted.

    `count_chunks()`: the number of chunk rows. All methods raise StoreError.
    """

    def __init__(self, store: MetadataStore, chunks: ChunkStore, count_chunks: Callable[[], int], warn: Warn) -> None:
        self._store = store
        self._chunks = chunks
        self._count_chunks = count_chunks
        self._warn = warn

    def summary(self) -> QuarantineSummary:
        """The counts as of the last `assess`, on any node."""
        return read_summary(self._store)

    def admit(self, blobs: Sequence[FoundBlob], now_ms: int) -> tuple[int, list[FoundBlob]]:
        """Quarantine the orphans among these blobs, and release those that are in use again.

        Returns how many were quarantined, and the orphans that are remains of failed writes: too few of their fragments
        exist for any database to read them, and healing would report them as lost.
        """
        orphans, in_use = self._store.blobs_classify(blobs)
        if in_use:
            self._store.quarantine_remove(in_use)
            self._warn("quarantined blobs are in use", len(in_use), f"blob {in_use[0].hex()} was missing before")
        if not orphans or self.summary().blobs >= limits.QUARANTINE_BLOBS_MAX:
            return 0, []
        measured = list(zip(orphans, self._chunks.footprints([blob.blob_id for blob in orphans]), strict=True))
        # A blob without bytes was deleted after it was listed.
        admitted = [QuarantinedBlob(blob, size.stored_bytes) for blob, size in measured if size.stored_bytes]
        if admitted:
            self._store.quarantine_put(admitted, now_ms)
            stored_bytes, first = sum(blob.stored_bytes for blob in admitted), admitted[0].found.blob_id.hex()
            self._warn("orphaned blobs quarantined", len(admitted), f"{stored_bytes} bytes; the first is blob {first}")
        return len(admitted), [blob for blob, size in measured if size.stored_bytes and size.incomplete]

    def assess(self) -> QuarantineSummary:
        """Count the quarantine, decide whether it has too many unconfirmed blobs, and publish the result."""
        every, confirmed_ms = self._store.quarantine_totals(-1), self._time_of(_CONFIRMED_NOTE)
        new = self._store.quarantine_totals(confirmed_ms) if every.blobs and confirmed_ms else every
        too_many = bool(new.blobs) and are_too_many_orphans(
            new, self._count_chunks(), self._chunks.stats().bytes_live, self._first_bucket_ms()
        )
        summary, before = QuarantineSummary(every.blobs, every.stored_bytes, too_many), self.summary()
        if summary != before:
            self._store.note_put(_SUMMARY_NOTE, json.dumps(summary).encode())
        if too_many and not before.too_many:
            self._warn("too many orphaned blobs", new.blobs, "no blobs are deleted; see zapfs admin gc status")
        return summary

    def is_due(self, now_ms: int, duration_ms: int) -> bool:
        """Whether a blob may be ready to leave. Unlike `assess`, it does not count the quarantine."""
        return not self.summary().too_many and bool(self._store.quarantine_expired(now_ms - duration_ms, 1))

    def expired(self, now_ms: int, duration_ms: int) -> list[FoundBlob]:
        """The next blobs whose quarantine is over. One that may be the only copy of a referenced chunk stays."""
        if self._time_of(_RESTARTED_NOTE) > now_ms - duration_ms:
            return []
        page = self._store.quarantine_expired(now_ms - duration_ms, limits.SWEEP_ROWS)
        needed = {blob.found.blob_id for blob in page if self._may_be_needed(blob)}
        if needed:
            self._store.quarantine_extend(sorted(needed), now_ms)
            reason = f"the chunk of blob {min(needed).hex()} is referenced and has no other blob; run zapfs fsck"
            self._warn("quarantine extended", len(needed), reason)
        return [blob.found for blob in page if blob.found.blob_id not in needed]

    def confirm(self, now_ms: int) -> None:
        """Accept the blobs that are in quarantine now as orphans. Their quarantine is not shortened."""
        self._store.note_put(_CONFIRMED_NOTE, b"%d" % now_ms)
        self.assess()

    def restart(self, now_ms: int) -> None:
        """Begin the quarantine of every blob again: the time that a clock skipped does not count."""
        self._store.note_put(_RESTARTED_NOTE, b"%d" % now_ms)

    def _may_be_needed(self, blob: ExpiredBlob) -> bool:
        if blob.current is None and blob.referenced:
            return True
        others = [*([blob.current] if blob.current else []), *self._under_other_profiles(blob.found.chunk_id)]
        return bool(others) and any(one.incomplete or not one.stored_bytes for one in self._chunks.footprints(others))

    def _under_other_profiles(self, chunk_id: ChunkId) -> Iterator[BlobId]:
        """The blobs of live chunks with the same bytes. A restored database may name those that a conversion freed."""
        after = digest = chunk_id[:-1]
        while (rows := self._store.chunks_walk(after, 1)) and (after := rows[0].chunk_id).startswith(digest):
            if after != chunk_id:
                yield rows[0].blob_id

    def _first_bucket_ms(self) -> int:
        """When the oldest bucket was created: never without buckets, 0 with more than a page of them."""
        page = self._store.buckets_scan("", "", "", limits.BUCKETS_PAGE)
        return min((bucket.created_ms for bucket in page), default=2**62) if len(page) < limits.BUCKETS_PAGE else 0

    def _time_of(self, note: str) -> int:
        try:
            return int(self._store.note_get(note))
        except (Missing, ValueError):
            return 0
