"""The chunk store of a server without `devices`. It reopens its device after a rebuild or a new mount."""

import os
from collections.abc import Callable, Iterator, Sequence

from app.adapters.storage.blob_readers import SegmentReader
from app.adapters.storage.bulk_deletion import delete_bulk
from app.adapters.storage.device_files import DeviceFiles
from app.adapters.storage.index_watch import MustReopen
from app.adapters.storage.recovery import MARKER
from app.adapters.storage.reopening import StillRecovering, StoreOpener
from app.adapters.storage.store import SegmentStore
from app.core.errors import DataUnavailable, Missing, Unavailable
from app.core.model import BlobId
from app.ports.storage import (
    BlobFootprint,
    BlobName,
    ChunkStoreStats,
    DiskError,
    DiskPage,
    DiskPosition,
    GroupDigests,
    ScrubPage,
)
from app.runtime.tasks import ThreadPool


class OnlyDevice:
    """app.ports.storage.ChunkStore on a recovered device. `poll` must be called every DEVICE_CHECK_SECONDS.

    `problem`: why the device is closed; "" while it is open."""

    def __init__(self, device: DeviceFiles, offload: ThreadPool) -> None:
        self._device = device
        self._opener = StoreOpener(offload)
        self._store: SegmentStore | None = None
        self._needs_mount = False
        self._offload = offload
        self.problem = ""
        try:
            self._store = SegmentStore(device, offload)
        except Unavailable as error:
            self.problem = str(error)

    def poll(self, clock: Callable[[], float]) -> None:
        """Release the device if its index or file system is unusable, and open it again after the recovery. Raises
        StoreError once for each cause, for the log. `clock`: monotonic seconds."""
        if self._store is None:
            self._reopen()
            return
        try:
            self._store.watch.poll(clock)
        except (MustReopen, DiskError) as error:
            self._needs_mount = self._store.has_shut_down()
            if self._needs_mount or isinstance(error, MustReopen):
                store, self._store, self.problem = self._store, None, str(error)
                store.abandon()
            raise

    def _reopen(self) -> None:
        if self._needs_mount and not self._offload.call(os.path.exists, self._device.root / MARKER):
            return  # a recovery would create a new device in the empty mount point
        try:
            self._store = self._opener.open(self._device)
        except StillRecovering as progress:
            self.problem = f"{self._device.root}: {progress}"
        except DiskError as error:
            self.problem = str(error)
        except Unavailable:  # until every process has closed the device, and one has recovered it
            pass
        else:
            self.problem = ""

    def _open_store(self) -> SegmentStore:
        if self._store is None:
            raise DataUnavailable(self.problem)
        return self._store

    def put(self, name: BlobName, data: memoryview) -> None:
        """See ChunkStore."""
        store = self._open_store()
        store.budget.clients.note()
        store.put(name, data)

    def open(self, blob_id: BlobId, length: int = 0) -> SegmentReader:
        """See ChunkStore. No other device can have a blob, so a missing one makes the index suspect."""
        store = self._open_store()
        store.budget.clients.note()
        try:
            return store.open(blob_id, length)
        except Missing:
            store.suspect_index()
            raise

    def has_many(self, blob_ids: Sequence[BlobId]) -> list[bool]:
        """Whether each blob is in the index, in order."""
        return self._open_store().has_many(blob_ids)

    def stored_lengths(self, blob_ids: Sequence[BlobId]) -> dict[BlobId, int]:
        """The length of each blob that is in the index."""
        return self._open_store().stored_lengths(blob_ids)

    def footprints(self, blob_ids: Sequence[BlobId]) -> list[BlobFootprint]:
        """See ChunkStore."""
        return self._open_store().footprints(blob_ids)

    def delete(self, blob_id: BlobId) -> bool:
        """See ChunkStore."""
        return self._open_store().delete(blob_id)

    def delete_many(self, blob_ids: list[BlobId]) -> list[bool]:
        """See ChunkStore, and `DeviceStore.delete_bulk`."""
        store = self._open_store()
        return delete_bulk(store, store.budget, blob_ids, self._device.clock)

    def names(self, after: BlobId = b"") -> Iterator[BlobName]:
        """See ChunkStore."""
        return self._open_store().names(after)

    def list_in_disk_order(self, start: DiskPosition, limit: int) -> DiskPage:
        """See SegmentStore."""
        return self._open_store().list_in_disk_order(start, limit)

    def scrub(self, start: DiskPosition, bytes_max: int) -> ScrubPage:
        """See SegmentStore."""
        budget = self._open_store().budget
        return budget.run(lambda: self._open_store().scrub(start, min(bytes_max, budget.request_bytes())))

    def verify(self, blob_id: BlobId) -> int:
        """See SegmentStore."""
        return self._open_store().verify(blob_id)

    def list_fragments(self, first: bytes, end: bytes | None, after: BlobId, limit: int) -> list[BlobName]:
        """See DeviceStore."""
        return self._open_store().names_within(first, end, after, limit)

    def group_digests(self, ranges: Sequence[tuple[bytes, bytes | None]]) -> list[GroupDigests | None]:
        """See SegmentStore."""
        return self._open_store().group_digests(ranges)

    def maintain(self) -> int:
        """See ChunkStore."""
        return self._open_store().maintain()

    def stats(self) -> ChunkStoreStats:
        """See ChunkStore."""
        return self._open_store().stats()

    def bytes_free(self) -> int:
        """See ChunkStore. Also while the device is closed: inline objects do not need it."""
        if self._store is not None:
            return self._store.bytes_free()
        try:
            return self._device.free_bytes()
        except OSError as error:
            raise DataUnavailable(self.problem) from error

    def close(self) -> None:
        """See ChunkStore."""
        self._opener.close()
        if self._store is not None:
            self._store.close()
