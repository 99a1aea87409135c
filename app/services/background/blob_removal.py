"""Deletes the blobs of the deletion queue that are due and not held. Manual: docs/internals/storage.md."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Final

from app.core import limits
from app.core.errors import StoreError
from app.core.model import BlobId
from app.ports.metadata import MetadataStore
from app.ports.storage import ChunkStore
from app.services.background.device_queues import DeviceQueues
from app.services.background.holds import HoldKeeper
from app.services.placement.former_disk import GrownChunkStore

_RUN_MS_MAX: Final = 10_000  # then the other stages of garbage collection get their turn


@dataclass(slots=True)
class Removal:
    """The result of one run. `kept`: blobs that could not be deleted yet. `failure`: the last error."""

    removed: int = 0
    kept: int = 0
    has_more: bool = False
    failure: StoreError | None = None


class BlobRemover:
    """Removes blobs in batches, each only if `may_delete()`. `queues`: None for a single disk."""

    def __init__(
        self,
        store: MetadataStore,
        chunks: ChunkStore,
        queues: DeviceQueues | None,
        holds: HoldKeeper,
        may_delete: Callable[[], bool],
        now_ms: Callable[[], int],
    ) -> None:
        self._store = store
        self._chunks = chunks
        self._queues = queues
        self._holds = holds
        self._may_delete = may_delete
        self._now_ms = now_ms

    def run(self, due_ms: int, steps_max: int) -> Removal:
        """Delete the blobs that were due at `due_ms`. The run continues without those that cannot be deleted."""
        result = Removal()
        size = self._queues.batch_size() if self._queues else limits.SWEEP_ROWS
        skipped: set[BlobId] = set()
        began_ms = self._now_ms()
        if self._queues:
            self._work_off(self._queues, result)
        has_advanced = False
        confirm_reads = self._store.begin_reads()
        for _ in range(steps_max):
            if not self._may_delete():
                return result
            due = [blob for blob in self._store.blobs_due(due_ms, size + len(skipped)) if blob not in skipped][:size]
            if not due:
                return result
            kept = self._remove(due, confirm_reads, result)
            if len(kept) < len(due):  # a disk that ran out of time gets the rest again
                has_advanced = True
            else:
                skipped.update(kept)
                result.kept += len(kept)
            if abs(self._now_ms() - began_ms) > _RUN_MS_MAX:
                break
        result.has_more = has_advanced
        return result

    def _work_off(self, queues: DeviceQueues, result: Removal) -> None:
        try:
            result.removed += queues.work_off()
        except StoreError as error:
            result.failure = error

    def _remove(self, due: list[BlobId], confirm_reads: Callable[[], None], result: Removal) -> list[BlobId]:
        """Returns the blobs that are still due."""
        try:
            unheld = self._holds.unheld(due)
            confirm_reads()
            deleted, deferred = self._delete(unheld)
        except StoreError as error:
            result.failure = error
            return due
        if deleted:
            self._store.blobs_removed(deleted)
        result.removed += len(deleted)
        result.kept += len(deferred)
        return sorted(set(unheld).difference(deleted, deferred))

    def _delete(self, blob_ids: list[BlobId]) -> tuple[list[BlobId], set[BlobId]]:
        """The blobs that are deleted, and those that were left to the queues of devices."""
        if self._queues is None:
            return _delete_on_disk(self._chunks, blob_ids), set()
        deleted: list[BlobId] = []
        if isinstance(self._chunks, GrownChunkStore):
            older = set(_selected(blob_ids, self._chunks.former.has_many(blob_ids)))
            deleted = _delete_on_disk(self._chunks.former, sorted(older))
            blob_ids = [blob_id for blob_id in blob_ids if blob_id not in older]
        outcome = self._queues.delete(blob_ids)
        return deleted + outcome.deleted, outcome.deferred


def _delete_on_disk(disk: ChunkStore, blob_ids: list[BlobId]) -> list[BlobId]:
    return _selected(blob_ids, disk.delete_many(blob_ids)) if blob_ids else []


def _selected(blob_ids: Sequence[BlobId], flags: Sequence[bool]) -> list[BlobId]:
    return [blob_id for blob_id, flag in zip(blob_ids, flags, strict=True) if flag]
