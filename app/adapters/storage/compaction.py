"""Segment maintenance: deletion, merging of sparse segments, and sealing of segments left by crashed writers.

- One process at a time maintains a device (the lock `upkeep`), in bounded steps. It may be killed at any point: the
  next step, or a recovery, finishes or undoes what it began.
- A deletion marks the record dead durably, then removes it from the index, then frees its pages.
- A merge copies live records into a new segment, switches the index in one transaction, renames the new segment to its
  final name, then deletes the sources. Nothing is deleted in a segment while it is being merged.
- Functions block; they run in native threads.

Manual: docs/internals/storage.md.
"""

import os
from collections import defaultdict
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import dataclass

from app.adapters.storage import index_check, segments
from app.adapters.storage.index import Index, IndexEntry, RecordLocation, SegmentCounts
from app.adapters.storage.segments import (
    PAGE,
    Damage,
    DeviceFiles,
    OpenSegment,
    RecordHead,
    SegmentContents,
    SegmentHead,
    head_page,
    padding,
    read_end,
    read_head,
    seal_file,
)
from app.core.errors import Corrupt, Full, StoreError
from app.core.limits import (
    CHUNK_BYTES_MAX,
    COMPACT_BYTES_MAX,
    COMPACT_LIVE_PERCENT,
    COMPACT_SOURCES_MAX,
    SURVEY_STEPS,
    UNLINK_SEGMENTS_MAX,
)
from app.core.model import BlobId
from app.ports.storage import BlobName
from app.runtime import disk_space, page_cache
from app.runtime.durable_files import sync_directory

MERGE_LOCK_BYTE = 0
"""The byte of a segment that deletions lock shared and a merge locks exclusively."""

DeleteOutcome = bool | StoreError
RecordMove = tuple[IndexEntry, RecordLocation]
"""The new entry and the old location."""


@dataclass(frozen=True, slots=True)
class _Sealed:
    """Head and length of a sealed segment, which never change."""

    head: SegmentHead
    end: int


class SegmentMaintenance:
    """Maintains one device. Not thread-safe."""

    def __init__(self, device: DeviceFiles, index: Index) -> None:
        self._device = device
        self._index = index
        self._sealed: dict[int, _Sealed] = {}
        self._damaged: set[int] = set()  # never merged, so that their data can still be recovered by hand
        self._empty: list[int] = []  # found by the last survey: to be deleted
        self._sparse: list[list[int]] = []  # found by the last survey: to be merged, one group per step
        self._steps_left = 0  # until the next survey

    def step(self) -> int:
        """Run one step; the bytes it freed. 0 while another process maintains the device. Raises StoreError."""
        try:
            lock = os.open(self._device.files / "upkeep", os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
            try:
                return self._step() if segments.try_lock_file(lock) else 0
            finally:
                os.close(lock)
        except OSError as error:
            raise segments.store_error(error, "maintaining segments") from error

    def _step(self) -> int:
        """A survey looks at every segment, which is expensive, so each finds work for many steps."""
        self._steps_left -= 1
        if self._steps_left > 0 and (freed := self._unlink_empty() or self._merge_sparse()):
            return freed
        self._survey()
        return self._unlink_empty() or self._merge_sparse()

    def _survey(self) -> None:
        device, index = self._device, self._index
        index.check_readers()
        for segment_id in device.segment_ids(segments.MERGING_SUFFIX):
            finish_merge(device, index, segment_id)
        present = device.segment_ids()
        self._find_sealed(present)
        counts = index.counts()
        for sealed in list(self._sealed.values()):
            if any(source in self._sealed for source in sealed.head.replaces):
                drop_replaced(device, sealed.head)
        self._empty = [key for key in self._sealed if not counts.get(key, SegmentCounts()).blobs]
        self._sparse = self._group_sparse(counts)
        self._steps_left = SURVEY_STEPS
        for segment_id in set(counts) - set(present):
            if not counts[segment_id].blobs:
                index.forget_segment(segment_id)

    def _find_sealed(self, present: list[int]) -> None:
        """Find newly sealed segments, and seal at most one whose writer has died."""
        known = set(present)
        self._sealed = {key: sealed for key, sealed in self._sealed.items() if key in known}
        adopted = False
        for segment_id in present:
            if segment_id in self._sealed or segment_id in self._damaged:
                continue
            sealed = self._read(segment_id)
            if sealed is None and not adopted:
                adopted = seal_abandoned(self._device, self._index, segment_id) is not None
                sealed = self._read(segment_id) if adopted else None
                if adopted and sealed is None:  # its first page is damaged: a recovery reports it
                    self._damaged.add(segment_id)
            if sealed is not None:
                self._sealed[segment_id] = sealed

    def _read(self, segment_id: int) -> _Sealed | None:
        try:
            fd = os.open(self._device.path(segment_id), os.O_RDONLY | os.O_CLOEXEC)
        except FileNotFoundError:
            return None
        try:
            head = read_head(fd)
            end = None if head is None else read_end(fd, head)
        finally:
            os.close(fd)
        return None if head is None or end is None or head.segment_id != segment_id else _Sealed(head, end)

    def _unlink_empty(self) -> int:
        """Delete sealed segments without live records. Open readers keep their descriptors."""
        freed = 0
        empty, self._empty = self._empty[:UNLINK_SEGMENTS_MAX], self._empty[UNLINK_SEGMENTS_MAX:]
        for segment_id in empty:
            path = self._device.path(segment_id)
            with suppress(FileNotFoundError):
                fd = os.open(path, os.O_RDWR | os.O_CLOEXEC)
                try:
                    if not segments.try_lock_byte(fd, MERGE_LOCK_BYTE) or self._has_live_records(
                        fd, self._sealed[segment_id]
                    ):
                        continue
                    freed += max(1, os.fstat(fd).st_blocks * 512)
                    os.unlink(path)
                finally:
                    os.close(fd)
            self._index.forget_segment(segment_id)
            del self._sealed[segment_id]
        if freed:
            sync_directory(self._device.segments)
        return freed

    def _has_live_records(self, fd: int, sealed: _Sealed) -> bool:
        """Whether any record is not marked dead. The segment decides, not the index: deleting cannot be undone."""
        contents = segments.sealed_contents(fd, sealed.head, sealed.end)
        _require_indexed(self._device, self._index, sealed.head, contents)
        return bool(contents.live)

    def _group_sparse(self, counts: dict[int, SegmentCounts]) -> list[list[int]]:
        """Sparse segments in groups that one step may merge. The last group has the least live bytes."""
        sparse = []
        for segment_id, sealed in self._sealed.items():
            live = counts.get(segment_id, SegmentCounts())
            if live.blobs and live.bytes_taken * 100 < sealed.end * COMPACT_LIVE_PERCENT:
                sparse.append((live.bytes_taken, segment_id))
        groups: list[list[int]] = []
        size = 0
        for taken, segment_id in sorted(sparse):
            if not groups or len(groups[-1]) == COMPACT_SOURCES_MAX or size + taken > COMPACT_BYTES_MAX:
                groups.append([])
                size = 0
            groups[-1].append(segment_id)
            size += taken
        return groups[::-1]

    def _merge_sparse(self) -> int:
        """Merge the next group of sparse segments; the bytes freed."""
        while self._sparse:
            chosen: list[SegmentHead] = []
            size = taken = 0
            for segment_id in self._sparse.pop():
                live = self._index.count(segment_id)
                if live.blobs and segment_id in self._sealed and segment_id not in self._damaged:
                    with suppress(FileNotFoundError):
                        taken += os.stat(self._device.path(segment_id)).st_blocks * 512
                        size += live.bytes_taken
                        chosen.append(self._sealed[segment_id].head)
            # Rewriting a single segment frees nothing when the space of its dead records is free already.
            worth_it = len(chosen) > 1 or taken * COMPACT_LIVE_PERCENT > size * 100
            if not worth_it:
                continue
            if self._device.free_bytes() < size:
                return 0
            try:
                merged = merge(self._device, self._index, chosen)
            except DamagedSource as error:
                self._damaged.add(error.segment_id)
                return 0
            return max(1, taken - size) if merged else 0
        return 0


# Merging: the live records of sparse segments are copied into one new segment that replaces them.


class DamagedSource(Corrupt):
    """A segment cannot be merged, because a live record in it cannot be read."""

    def __init__(self, segment_id: int, reason: str) -> None:
        self.segment_id = segment_id
        super().__init__(f"segment {segment_id:016x}: {reason}")


def merge(device: DeviceFiles, index: Index, sources: list[SegmentHead]) -> bool:
    """Replace sealed segments by one with their live records. False while a deletion runs in one of them.

    Raises DamagedSource, Full, Unavailable, OSError. Nothing has changed then, or the next step finishes the merge.
    """
    fds: dict[int, int] = {}
    try:
        for source in sources:
            fds[source.segment_id] = os.open(device.path(source.segment_id), os.O_RDWR | os.O_CLOEXEC)
            if not segments.try_lock_byte(fds[source.segment_id], MERGE_LOCK_BYTE):
                return False
        copy = OpenSegment(device, tuple(source.segment_id for source in sources), segments.MERGING_SUFFIX)
        try:
            moves = _copy(device, index, sources, fds, copy)
            segments.try_lock_byte(copy.fd, MERGE_LOCK_BYTE)
            index.move(moves)
        except BaseException:
            copy.discard()
            raise
        try:
            commit_merge(device, copy.head)
        finally:
            copy.close()
        for _, old in moves:
            if segments.try_lock_byte(fds[old.segment_id], old.offset):
                punch_records(fds[old.segment_id], [old])
        return True
    finally:
        for fd in fds.values():
            os.close(fd)


def _copy(
    device: DeviceFiles, index: Index, sources: list[SegmentHead], fds: dict[int, int], copy: OpenSegment
) -> list[RecordMove]:
    """Copy every live record of the sources. The copy is then sealed durably, and still locked."""
    moves: list[RecordMove] = []
    copy.batch = 1
    for source in sources:
        fd = fds[source.segment_id]
        before = len(moves)
        contents = segments.sealed_contents(fd, source, os.fstat(fd).st_size)
        index.remove(id_and_location(source, found) for found in contents.dead)  # their deletion was interrupted
        _require_indexed(device, index, source, contents)
        moves += [_copy_record(copy, fd, *found, source) for found in contents.live]
        if len(moves) - before != index.count(source.segment_id).blobs:
            raise DamagedSource(source.segment_id, "records that are in the index cannot be found")
    os.ftruncate(copy.fd, copy.end)
    segments.write_all(copy.fd, [segments.encode_end(copy.head, copy.end)], segments.END_OFFSET)
    os.fsync(copy.fd)
    return moves


def _require_indexed(device: DeviceFiles, index: Index, head: SegmentHead, contents: SegmentContents) -> None:
    """Raises Corrupt, and requests a rebuild, when the index lacks a live record of a locked segment. A deletion marks
    the record dead first, so only a damaged or outdated index can."""
    if not all(is_indexed(index, head, found) for found in contents.live):
        reason = f"it lacks records of segment {head.segment_id:016x}"
        index_check.mark_damaged(device, reason)
        raise Corrupt(f"the index of {device.root} is damaged and is being rebuilt ({reason})")


def _copy_record(copy: OpenSegment, fd: int, offset: int, head: RecordHead, source: SegmentHead) -> RecordMove:
    page, data = os.pread(fd, PAGE, offset), os.pread(fd, head.length, offset + PAGE)
    table = segments.decode_table(head, page)
    if table is None or len(data) < head.length or segments.damaged_block(table, 0, memoryview(data)) is not None:
        raise DamagedSource(source.segment_id, f"the record at {offset} is damaged")
    copy.reserve(head.size)
    new_head = RecordHead(head.name, head.length, copy.batch, False, head.table_digest)
    start = copy.end
    new_page = head_page(segments.encode_record_head(copy.head, start, new_head), table)
    copy.append([new_page, data, padding(head.length)], head.size)
    return (
        IndexEntry(head.name, RecordLocation(copy.head.segment_id, start, head.length)),
        RecordLocation(source.segment_id, offset, head.length),
    )


# Deletion: a record is marked dead durably, then removed from the index, then its pages are freed.


def delete_blobs(device: DeviceFiles, index: Index, blob_ids: list[BlobId]) -> list[DeleteOutcome]:
    """Delete blobs. For each, in order: True when it is gone, False when it is being read or merged, or the error.

    Each segment takes one index transaction, and one fdatasync (two when it joins adjacent records).
    """
    outcomes: dict[BlobId, DeleteOutcome] = dict.fromkeys(blob_ids, True)
    groups: dict[int, list[tuple[BlobId, RecordLocation]]] = defaultdict(list)
    try:
        for blob_id, place in index.locations(outcomes).items():
            groups[place.segment_id].append((blob_id, place))
    except StoreError as error:
        return [error] * len(blob_ids)
    for segment_id, group in groups.items():
        try:
            outcomes.update(_delete_in_segment(device, index, segment_id, group))
        except (StoreError, OSError) as error:
            outcome = segments.store_error(error, "deleting blobs") if isinstance(error, OSError) else error
            outcomes.update((blob_id, outcome) for blob_id, _ in group)
    return [outcomes[blob_id] for blob_id in blob_ids]


def mark_dead(fd: int, segment: SegmentHead, records: Iterable[tuple[BlobId, RecordLocation]]) -> None:
    """Mark records of a segment dead, in place. Not durable yet. Raises OSError.

    A dead record keeps its blob id and length.
    """
    for blob_id, place in records:
        dead = RecordHead(BlobName(blob_id, bytes(32), bytes(16)), place.length, 0, True, bytes(8))
        segments.write_all(fd, [segments.encode_record_head(segment, place.offset, dead)], place.offset)


def join_adjacent_records(records: Iterable[tuple[BlobId, RecordLocation]]) -> list[tuple[BlobId, RecordLocation]]:
    """Join adjacent dead records into longer ones, each under the id of its first and up to the longest valid length.

    Scans then read fewer heads, and the freed range has no gaps.
    """
    joined: list[tuple[BlobId, RecordLocation]] = []
    for blob_id, place in sorted(records, key=lambda record: record[1].offset):
        if joined:
            first_id, first = joined[-1]
            length = place.offset + segments.record_size(place.length) - first.offset - PAGE
            if first.offset + segments.record_size(first.length) == place.offset and length <= CHUNK_BYTES_MAX:
                joined[-1] = first_id, RecordLocation(first.segment_id, first.offset, length)
                continue
        joined.append((blob_id, place))
    return joined


def punch_records(fd: int, places: Iterable[RecordLocation]) -> None:
    """Free the pages of dead records. A merge later frees what cannot be punched out now."""
    for place in places:
        if _punch_payload(fd, place):
            disk_space.punch(fd, place.offset, PAGE)


def _punch_payload(fd: int, place: RecordLocation) -> bool:
    """Whether all of the payload was freed. If not, the record needs its head, so that a scan can skip the rest."""
    payload = place.offset + PAGE, place.offset + segments.record_size(place.length)
    start, end = page_cache.safe_hole(fd, *payload)
    return disk_space.punch(fd, start, end - start) and (start, end) == payload


def _delete_in_segment(
    device: DeviceFiles, index: Index, segment_id: int, group: list[tuple[BlobId, RecordLocation]]
) -> Iterable[tuple[BlobId, DeleteOutcome]]:
    in_use = [(blob_id, False) for blob_id, _ in group]
    try:
        # Only by its final name: undoing a merge would restore what was deleted in the merged segment.
        fd = os.open(device.path(segment_id), os.O_RDWR | os.O_CLOEXEC)
    except FileNotFoundError:
        return in_use
    try:
        head = read_head(fd)
        if head is None or not segments.try_lock_byte_shared(fd, MERGE_LOCK_BYTE) or _has_sources_left(device, head):
            return in_use
        locked = [(blob_id, place) for blob_id, place in group if segments.try_lock_byte(fd, place.offset)]
        current = index.locations(blob_id for blob_id, _ in locked)
        deleted = [(blob_id, place) for blob_id, place in locked if current.get(blob_id) == place]
        _delete_records(device, index, fd, head, deleted)
    finally:
        os.close(fd)
    gone = {blob_id for blob_id, _ in deleted}
    gone.update(blob_id for blob_id, _ in locked if blob_id not in current)
    return [(blob_id, blob_id in gone) for blob_id, _ in group]


def _delete_records(
    device: DeviceFiles, index: Index, fd: int, head: SegmentHead, entries: list[tuple[BlobId, RecordLocation]]
) -> None:
    """Only a record whose head confirms its entry is overwritten: a damaged entry may point into another record. The
    space of a record with a damaged head is freed with its segment."""
    records = []
    for blob_id, place in entries:
        found = segments.read_record_head(fd, head, place.offset)
        if found is not None and (found.name.blob_id, found.length) == (blob_id, place.length):
            records.append((blob_id, place))
        else:
            index.is_suspect = True
    mark_dead(fd, head, records)
    device.sync(fd)
    try:
        index.remove(entries)
    except Full:  # the index needs pages even to remove entries; the payloads provide them
        for _, place in records:
            _punch_payload(fd, place)
        index.remove(entries)
    joined = join_adjacent_records(records)
    if len(joined) < len(records):
        mark_dead(fd, head, joined)
        device.sync(fd)
    punch_records(fd, [place for _, place in joined])


def _has_sources_left(device: DeviceFiles, head: SegmentHead) -> bool:
    """Whether a segment that this one replaces still exists. Readers may use either copy of a record until then."""
    return any(os.path.exists(device.path(source)) for source in head.replaces)


# What dead writers left: unsealed segments and unfinished merges.


def seal_abandoned(device: DeviceFiles, index: Index, segment_id: int) -> SegmentContents | None:
    """Seal a segment whose writer has died and add its records to the index.

    None when it is sealed already, or its writer is alive. Complete records are added even if their put was never
    acknowledged: garbage collection finds them. Torn ones are marked dead, and the file is cut after the last record.
    A segment whose head is damaged is reported as damage and left unchanged.
    """
    try:
        fd = os.open(device.path(segment_id), os.O_RDWR | os.O_CLOEXEC)
    except FileNotFoundError:
        return None
    try:
        if not segments.try_lock_file(fd):
            return None
        head = read_head(fd)
        if head is None or head.segment_id != segment_id:
            size = os.fstat(fd).st_size
            return SegmentContents(damage=[Damage(segment_id, 0, size)], end=size)
        if read_end(fd, head) is not None or not segments.try_lock_byte(fd, MERGE_LOCK_BYTE):
            return None
        contents = segments.open_contents(fd, head, lambda offset, found: is_indexed(index, head, (offset, found)))
        mark_dead(fd, head, [id_and_location(head, found) for found in contents.torn])
        device.sync(fd)
        index.remove(id_and_location(head, found) for found in contents.dead)
        add_to_index(device, index, fd, head, contents)
        seal_file(fd, head, contents.end)  # last, because a sealed segment is not examined again
        return contents
    finally:
        os.close(fd)


def add_to_index(device: DeviceFiles, index: Index, fd: int, head: SegmentHead, contents: SegmentContents) -> None:
    """Add live records to the index. A record whose blob has another location already is marked dead."""
    entries = [
        IndexEntry(found.name, RecordLocation(head.segment_id, offset, found.length)) for offset, found in contents.live
    ]
    refused = index.add(entries)
    if refused:
        mark_dead(fd, head, [(entry.name.blob_id, entry.place) for entry in refused])
        device.sync(fd)
        gone = {entry.place.offset for entry in refused}
        contents.live = [found for found in contents.live if found[0] not in gone]


def finish_merge(device: DeviceFiles, index: Index, segment_id: int) -> bool:
    """Finish a merge whose process has died if the index was switched already, otherwise undo it.

    One record is enough to decide: the index is switched in one transaction, and nothing is deleted in the merged
    segment before its commit. False while the merge is still running.
    """
    path = device.path(segment_id, segments.MERGING_SUFFIX)
    try:
        fd = os.open(path, os.O_RDWR | os.O_CLOEXEC)
    except FileNotFoundError:
        return True
    try:
        if not segments.try_lock_file(fd):
            return False
        head = read_head(fd)
        if head is not None and _is_merge_indexed(index, fd, head):
            commit_merge(device, head)
        else:
            os.unlink(path)
    finally:
        os.close(fd)
    return True


def commit_merge(device: DeviceFiles, head: SegmentHead) -> None:
    """Give a merged segment its final name, durably, then delete the segments it replaces.

    The caller has locked the segment and made its bytes durable. After the renaming, a recovery ignores the sources.
    """
    os.rename(device.path(head.segment_id, segments.MERGING_SUFFIX), device.path(head.segment_id))
    sync_directory(device.segments)
    drop_replaced(device, head)


def drop_replaced(device: DeviceFiles, head: SegmentHead) -> None:
    """Delete the segments that a committed one replaces. Open readers keep their descriptors."""
    for source in head.replaces:
        with suppress(FileNotFoundError):
            os.unlink(device.path(source))
    sync_directory(device.segments)


def _is_merge_indexed(index: Index, fd: int, head: SegmentHead) -> bool:
    for found in segments.walk_records(fd, head, os.fstat(fd).st_size):
        if not isinstance(found, Damage):
            return is_indexed(index, head, found)
    return False


def is_indexed(index: Index, head: SegmentHead, found: tuple[int, RecordHead]) -> bool:
    """Whether the index refers to exactly this record."""
    blob_id, place = id_and_location(head, found)
    return index.get(blob_id) == place


def id_and_location(head: SegmentHead, found: tuple[int, RecordHead]) -> tuple[BlobId, RecordLocation]:
    """Blob id and location of a record that a scan of the segment found."""
    offset, record = found
    return record.name.blob_id, RecordLocation(head.segment_id, offset, record.length)
