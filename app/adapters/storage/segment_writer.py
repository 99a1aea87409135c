"""Group commit: the blobs that wait in one process become durable together. Methods block."""

from contextlib import closing, suppress
from dataclasses import dataclass
from typing import Final

from app.adapters.storage import contents, deletion, segment_format, segments, system_calls
from app.adapters.storage.device_files import DeviceFiles
from app.adapters.storage.index import Index
from app.adapters.storage.open_segment import OpenSegment, Pieces
from app.adapters.storage.segment_format import IndexEntry, RecordHead, RecordLocation, SegmentSize, head_page, padding
from app.core.errors import Conflict, Full, StoreError
from app.core.limits import BATCH_BYTES_MAX, COMMIT_BATCH_MAX, MIB, PREWRITE_BATCH_BYTES_MAX
from app.ports.storage import BlobName
from app.runtime.prewritten import SyncHistory
from app.runtime.telemetry.tolerated import warn_on_error

_DEAD_BYTES_MIN: Final = MIB  # that an open segment may always keep
_DEAD_DIVISOR: Final = 8  # or this fraction of the free space


@dataclass(slots=True)
class BlobWrite:
    """A blob to be stored. `data` stays the caller's buffer; `table` is its block table."""

    name: BlobName
    data: memoryview
    table: bytes

    @property
    def size(self) -> int:
        """Bytes of the blob's record."""
        return segment_format.record_size(len(self.data))


class SegmentWriter:
    """Writes to the one open segment this process has on the device, created at the first write."""

    def __init__(self, device: DeviceFiles, index: Index) -> None:
        self._device = device
        self._index = index
        self._segment: OpenSegment | None = None
        self._rows: list[bytes] = []  # for its table of contents
        self._syncs = SyncHistory(device.clock)

    def commit(self, writes: list[BlobWrite]) -> list[StoreError | None]:
        """Store a batch durably. One outcome per write, in order: None, or the error. Raises no StoreError."""
        outcomes: list[StoreError | None] = []
        at = 0
        while at < len(writes):
            group = self._next_group(writes, at)
            try:
                outcomes += self._commit(group)
            except StoreError as error:
                outcomes += [error] * len(group)
            except OSError as error:
                outcomes += [system_calls.store_error(error, "writing a segment")] * len(group)
            at += len(group)
        return outcomes

    def seal(self) -> None:
        """Seal the open segment; the next write creates another. Raises Unavailable."""
        segment, self._segment = self._segment, None
        if segment is None:
            return
        try:
            with closing(segment), suppress(Full):  # maintenance then records it
                if segment.is_lost():
                    return
                contents.exclude_deletions(self._device, segment.fd)
                allocated = contents.seal_file(
                    self._device, segment.fd, segment.head, segment.end, self._live_rows(segment)
                )
                self._index.set_sealed({segment.head.segment_id: SegmentSize(segment.end, allocated)})
        except OSError as error:
            raise system_calls.store_error(error, "sealing a segment") from error

    def abandon(self) -> None:
        """Close the open segment without a write. Maintenance or a recovery seals it."""
        segment, self._segment = self._segment, None
        if segment is not None:
            with warn_on_error("a segment could not be closed", OSError, path=str(self._device.root)):
                segment.close()

    def _live_rows(self, segment: OpenSegment) -> list[bytes]:
        """The rows of the records that were not deleted. The header decides for those that the index lacks."""
        if self._index.count(segment.head.segment_id).blobs == len(self._rows):
            return self._rows
        places = self._index.locations(row[: contents.ID_BYTES] for row in self._rows)

        def is_live(entry: IndexEntry) -> bool:
            if places.get(entry.name.blob_id) == entry.place:
                return True
            found = segments.read_record_head(segment.fd, segment.head, entry.place.offset)
            return found is not None and not found.dead

        return [row for row in self._rows if is_live(contents.decode_row(row))]

    def _next_group(self, writes: list[BlobWrite], at: int) -> list[BlobWrite]:
        """The writes from `at` on that fit into one segment. Seals the open one when not even the first fits. One
        that another program has changed is left as it is: what is appended to it might never be found again."""
        if self._segment is not None and self._segment.is_lost():
            self._segment.close()
            self._segment = None
        if self._segment is not None and self._must_seal(self._segment, writes[at].size):
            # Every record is durable, and maintenance seals the segment later.
            with warn_on_error("a full segment could not be sealed", StoreError, path=str(self._device.root)):
                self.seal()
        limit = self._device.segment_bytes_max - (self._segment.end if self._segment else segment_format.PAGE)
        group = [writes[at]]
        size = writes[at].size
        for write in writes[at + 1 : at + COMMIT_BATCH_MAX]:
            size += write.size
            if size > min(limit, BATCH_BYTES_MAX):
                break
            group.append(write)
        return group

    def _must_seal(self, segment: OpenSegment, size: int) -> bool:
        """Only a merge frees records that could not be punched out, and only sealed segments are merged."""
        if not segment.has_room(size):
            return True
        if segment.is_reserved(size):
            return False
        with suppress(StoreError, OSError):  # the write reports it
            dead = segment.size().bytes_allocated - self._index.count(segment.head.segment_id).bytes_taken - size
            return dead > _DEAD_BYTES_MIN and dead > self._device.free_bytes() // _DEAD_DIVISOR
        return False

    def _commit(self, writes: list[BlobWrite]) -> list[StoreError | None]:
        size = sum(write.size for write in writes)
        if self._device.free_bytes() < size:
            where = "on the device" if self._device.indexes is None else "on the device or in index_dir"
            raise Full(f"not enough free space {where} (disk_reserve_bytes)")
        if self._segment is None:
            self._segment, self._rows = OpenSegment(self._device), []
        segment = self._segment
        segment.reserve(size)
        segment.batch += 1
        entries, records = _layout_records(segment, writes)
        start = segment.end
        try:
            segment.append_records(records)
            if size > PREWRITE_BATCH_BYTES_MAX:
                self._syncs.reset()
            elif self._syncs.favors_prewriting(segment.fd):
                segment.prewrite()
            with self._syncs.timing():
                segment.sync()
        except OSError as error:
            self._segment = None
            segment.abandon(start)
            raise system_calls.store_error(error, "writing a segment") from error
        self._rows += map(contents.encode_row, entries)
        return self._add_to_index(segment, entries, start)

    def _add_to_index(self, segment: OpenSegment, entries: list[IndexEntry], start: int) -> list[StoreError | None]:
        """Add durable records to the index. Those it refuses are marked dead, durably."""
        failure: StoreError | None = None
        try:
            refused = self._index.add(entries, segment.size())
            outcome: StoreError = Conflict("a blob with this id is already stored")
        except StoreError as error:
            refused, outcome, failure = entries, error, error
        if refused:
            try:
                deletion.mark_dead(segment.fd, segment.head, [(entry.name.blob_id, entry.place) for entry in refused])
                segment.sync()
            except OSError as error:
                self._segment = None
                segment.abandon(start if failure else segment.end)
                raise system_calls.store_error(error, "undoing a write") from error
        return [outcome if entry in refused else None for entry in entries]


def _layout_records(segment: OpenSegment, writes: list[BlobWrite]) -> tuple[list[IndexEntry], list[Pieces]]:
    """The index entries of the new records, and the pieces of each."""
    offset = segment.end
    entries: list[IndexEntry] = []
    records: list[Pieces] = []
    for write in writes:
        length = len(write.data)
        head = RecordHead(write.name, length, segment.batch, False, segment_format.table_digest(write.table))
        page = head_page(segment_format.encode_record_head(segment.head, offset, head), write.table)
        records.append([page, write.data, padding(length)] if length % segment_format.PAGE else [page, write.data])
        entries.append(IndexEntry(write.name, RecordLocation(segment.head.segment_id, offset, length)))
        offset += write.size
    return entries, records
