"""Keeps the deleted data that reads in progress need, in the process that collects garbage.

The collector reads the queue first and asks the readers afterwards. A read that begins later cannot find a blob that
was already queued, so no clock is involved. Everything here raises StoreError. See docs/internals/storage.md.
"""

from collections import defaultdict
from collections.abc import Collection, Sequence
from typing import Final

from app.core import limits
from app.core.errors import Unavailable
from app.core.model import BlobId, Task
from app.core.read_holds import CONTENT_HOLDS, ID_BYTES, ReadHold
from app.ports.metadata import MetadataStore
from app.ports.storage import ReadTracker
from app.runtime.telemetry.tolerated import warn_on_error
from app.services.lookups import notes_below

_NOTE: Final = "gc/read-hold/"  # followed by the number of a read that keeps deleted data: its start and its node
_UNKNOWN: Final = "a worker or gateway has not reported its reads in progress; deletion resumes when it does or expires"


def recorded_reads(store: MetadataStore) -> dict[int, ReadHold]:
    """The reads that keep deleted data, by number, without their blobs."""
    reads = {}
    for number, document in notes_below(store, _NOTE).items():
        since_ms, _, node = document.decode(errors="replace").partition(" ")
        reads[int(number)] = ReadHold(int(number), int(since_ms) if since_ms.isdecimal() else 0, b"", (), node)
    return reads


class ReadHolds:
    """Asks about many blobs at once, because the gateways of a cluster need a second to answer."""

    def __init__(self, store: MetadataStore, tracker: ReadTracker) -> None:
        self._store = store
        self._tracker = tracker
        self._due_ms = 0
        self._readers: dict[BlobId, ReadHold | None] | None = {}  # of the blobs last asked about; None if unknown

    def prepare(self, due_ms: int) -> bool:
        """Ask about the first blobs that are due at this time. False if nothing may be deleted now."""
        self._due_ms = due_ms
        self._readers = {}
        with warn_on_error("deletions postponed", _ReadsUnknown):
            self._ask(())
        return self._readers is not None

    def holders(self, due: Sequence[BlobId]) -> dict[int, list[BlobId]]:
        """The queued blobs by the number of a read that needs them, 0 for none. Records these reads."""
        readers = self._readers
        if readers is None:
            raise _ReadsUnknown(_UNKNOWN)
        if not all(blob_id in readers for blob_id in due):
            readers = self._ask(due)
        by_number = defaultdict[int, list[BlobId]](list)
        reads = {}
        for blob_id in due:
            if read := readers[blob_id]:
                reads[read.number] = read
            by_number[read.number if read else 0].append(blob_id)
        if reads:
            self._record(reads.values(), recorded_reads(self._store))
        return by_number

    def end_finished(self) -> None:
        """End the holds of the reads that have ended or expired."""
        recorded = recorded_reads(self._store)
        tasks: list[Task] = []
        while page := self._store.tasks_scan(CONTENT_HOLDS, tasks[-1].task_id if tasks else b"", limits.SWEEP_ROWS):
            tasks += page
        reads = self._tracker.holds(()) if recorded or tasks else None
        if reads is None:
            return
        for number in recorded.keys() - {read.number for read in reads}:
            self._store.note_put(f"{_NOTE}{number}", None)
        ref_ids = {read.ref_id for read in reads if read.ref_id}
        if unused := [task for task in tasks if task.body[:ID_BYTES] not in ref_ids]:
            self._store.tasks_finish(CONTENT_HOLDS, unused)  # a read that has begun meanwhile has changed the body
        deleted = self._store.contents_released([task.task_id for task in tasks])
        kept = ref_ids.intersection(task.body[:ID_BYTES] for task in tasks if task.task_id in deleted)
        self._record([read for read in reads if read.ref_id in kept], recorded)

    def _ask(self, due: Sequence[BlobId]) -> dict[BlobId, ReadHold | None]:
        queued = [*due, *self._store.blobs_due(self._due_ms, limits.READ_QUESTION_BLOBS)]
        readers: dict[BlobId, ReadHold | None] = dict.fromkeys(queued)
        reads = self._tracker.holds(readers) if readers else []
        if reads is None:
            self._readers = None
            raise _ReadsUnknown(_UNKNOWN)
        for read in reads:
            readers.update(dict.fromkeys(read.blob_ids, read))
        self._readers = readers
        return readers

    def _record(self, reads: Collection[ReadHold], recorded: Collection[int]) -> None:
        for read in reads:
            if read.number not in recorded:
                self._store.note_put(f"{_NOTE}{read.number}", f"{read.since_ms} {read.node}".encode())


class _ReadsUnknown(Unavailable):
    """Any queued blob may be in use."""
