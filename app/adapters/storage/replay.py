"""Indexes and seals the segments that writers left behind when they died. Functions block."""

import os

from app.adapters.storage import contents, deletion, segments, system_calls
from app.adapters.storage.deletion import MERGE_LOCK_BYTE
from app.adapters.storage.device_files import DeviceFiles
from app.adapters.storage.index import Index
from app.adapters.storage.segment_format import PAGE, IndexEntry, RecordHead, SegmentHead, SegmentSize
from app.adapters.storage.segments import Damage, SegmentContents, id_and_location


def settle_segment(device: DeviceFiles, index: Index, segment_id: int) -> SegmentContents | None:
    """Bring the index up to date with a segment that has no writer, and seal the segment.

    Returns the findings; None if the segment is in use, gone or was sealed already. Only records after the indexed
    part are read. Complete ones are added even if their put was never acknowledged: garbage collection finds them. A
    segment whose head is damaged is reported as damage and left unchanged. Raises StoreError, OSError.
    """
    try:
        with device.open_for_update(segment_id) as fd:
            is_unused = system_calls.try_lock_file(fd) and system_calls.try_lock_byte(fd, MERGE_LOCK_BYTE)
            if not (is_unused or device.is_exclusive):
                return None
            head = segments.find_head(device, fd, segment_id)
            if head is None:
                size = os.fstat(fd).st_size
                return SegmentContents(damage=[Damage(segment_id, 0, size)], end=size)
            end = segments.read_end(fd, head)
            if end is None:
                return _seal(device, index, fd, head)
            if not index.count(segment_id).is_sealed:
                _add_sealed(device, index, fd, head, end)
    except FileNotFoundError:
        pass
    return None


def is_indexed(index: Index, head: SegmentHead, found: tuple[int, RecordHead]) -> bool:
    """Whether the index refers to exactly this record."""
    blob_id, place = id_and_location(head, found)
    return index.get(blob_id) == place


def _add_sealed(device: DeviceFiles, index: Index, fd: int, head: SegmentHead, end: int) -> None:
    """A sealed segment with entries but no known end was indexed completely by release 0.3.0 or earlier."""
    counts = index.count(head.segment_id)
    if counts.end or not counts.blobs or device.is_pending(head.segment_id):
        os.fsync(fd)  # its writer may have died before the sync
        found = segments.sealed_contents(fd, head, end, counts.end or PAGE)
        _add_to_index(device, index, head, found)
    if head.replaces:
        drop_replaced(device, index, head)
    index.set_sealed({head.segment_id: SegmentSize(end, system_calls.allocated_bytes(fd))})


def drop_replaced(device: DeviceFiles, index: Index, head: SegmentHead) -> None:
    """Delete the segments that a committed merge replaces. Open readers keep their descriptors."""
    device.delete_segments([source for source in head.replaces if not index.count(source).blobs])
    index.forget_segments(head.replaces)


def _seal(device: DeviceFiles, index: Index, fd: int, head: SegmentHead) -> SegmentContents:
    """Torn records are marked dead, and the file is cut after the last record."""
    device.add_pending(head.segment_id)
    indexed = index.count(head.segment_id).end
    start = indexed if PAGE < indexed <= os.fstat(fd).st_size else PAGE
    found = segments.open_contents(fd, head, lambda *record: is_indexed(index, head, record), start)
    deletion.mark_dead(fd, head, [id_and_location(head, record) for record in found.torn])
    device.sync(fd)
    index.remove(id_and_location(head, record) for record in found.dead)
    live = _add_to_index(device, index, head, found)
    # The scrub writes the table of a segment that was read only in part.
    rows = [contents.encode_row(entry) for entry in live] if start == PAGE and not found.damage else None
    index.set_sealed({head.segment_id: SegmentSize(found.end, contents.seal_file(device, fd, head, found.end, rows))})
    return found


def _add_to_index(device: DeviceFiles, index: Index, head: SegmentHead, found: SegmentContents) -> list[IndexEntry]:
    """Add live records, and return those that stay live. Of two records of one blob, an intact one is kept."""
    entries = [segments.entry_of(head, record) for record in found.live]
    dropped = set()
    for entry in index.add(entries):
        blob_id = entry.name.blob_id
        other = index.get(blob_id)
        if other is not None and not deletion.is_intact(device, blob_id, other):
            deletion.discard_duplicate(device, blob_id, other)
            index.remove([(blob_id, other)])
            dropped.add(other)
        if index.add([entry]):
            deletion.discard_duplicate(device, blob_id, entry.place)
            dropped.add(entry.place)
    return [entry for entry in entries if entry.place not in dropped]
