"""Deletes blobs from a device. Functions block; they run in native threads.

A deletion is noted in the journal, marks the record dead, removes it from the index and from the table of contents, and
frees its pages. If it is interrupted, the record's header decides whether it took place.
"""

import errno
import os
from collections import defaultdict
from collections.abc import Iterable
from contextlib import closing, suppress
from typing import Final

from app.adapters.storage import segment_format, segments, system_calls
from app.adapters.storage.contents import ContentsFile, exclude_deletions
from app.adapters.storage.device_files import DeviceFiles
from app.adapters.storage.index import Index
from app.adapters.storage.journal import DELETIONS_MAX, Deletion, DeviceJournal, locked_journal
from app.adapters.storage.segment_format import PAGE, RecordHead, RecordLocation, SegmentHead
from app.adapters.storage.segments import SegmentFile, read_end, read_head
from app.core.errors import Corrupt, Full, StoreError
from app.core.limits import (
    CHUNK_BYTES_MAX,
)
from app.core.model import BlobId
from app.ports.storage import BlobName
from app.runtime import disk_space, page_cache

MERGE_LOCK_BYTE = 0
"""The byte of a segment that deletions lock shared and a merge locks exclusively."""
DeleteOutcome = bool | StoreError

_BATCH_S: Final = 4.0  # then the rest of a batch is deferred, so that a slow disk is not taken for one that hangs


def delete_blobs(device: DeviceFiles, index: Index, blob_ids: list[BlobId]) -> list[DeleteOutcome]:
    """Delete blobs. For each, in order: True when it is gone, False when it is to be tried again, or the error.

    The journal takes one fdatasync, and each segment at most two.
    """
    outcomes: dict[BlobId, DeleteOutcome] = {}
    deadline_s = device.clock() + _BATCH_S
    try:
        places = index.locations(blob_ids)
        outcomes = {blob_id: True for blob_id in blob_ids if blob_id not in places}
        stored = sorted(places.items(), key=lambda record: record[1])
        for at in range(0, len(stored), DELETIONS_MAX):
            if not at or device.clock() < deadline_s:
                outcomes.update(_delete_batch(device, index, stored[at : at + DELETIONS_MAX], deadline_s))
    except (StoreError, OSError) as error:
        return [outcomes.get(blob_id, _store_error(error)) for blob_id in blob_ids]
    return [outcomes.get(blob_id, False) for blob_id in blob_ids]


def _delete_batch(
    device: DeviceFiles, index: Index, batch: list[Deletion], deadline_s: float
) -> dict[BlobId, DeleteOutcome]:
    outcomes: dict[BlobId, DeleteOutcome] = {}
    with locked_journal(device) as journal:
        with suppress(Full):  # only deletions can free the space; the journal then overflows
            if journal.is_unfinished:
                finish_deletions(device, index, journal)
            if len(journal) + len(batch) > DELETIONS_MAX:
                index.checkpoint_with(journal)
        has_failed, journal.is_unfinished = journal.is_unfinished, True
        journal.add(batch)
        journal.write()
        for segment_id, group in _by_segment(batch).items():
            try:
                outcomes.update(_delete_in_segment(device, index, segment_id, group))
            except (StoreError, OSError) as error:
                outcomes.update((blob_id, _store_error(error)) for blob_id, _ in group)
                has_failed = True
            if device.clock() > deadline_s:
                break
        journal.is_unfinished = has_failed
        journal.write(sync=False)
    return outcomes


def finish_deletions(device: DeviceFiles, index: Index | None, journal: DeviceJournal) -> None:
    """Remove the journal's records from the index and the tables of contents, unless they are still live.

    `index`: None before a rebuild. Raises StoreError, OSError.
    """
    for segment_id, group in _by_segment(journal.deletions()).items():
        if index is not None and not device.has_segment(segment_id):
            index.remove(group)
        with suppress(FileNotFoundError), device.open_for_update(segment_id) as fd:
            exclude_deletions(device, fd)
            if (head := read_head(fd)) is None:
                continue
            found = {record: _read_header(fd, head, record[1]) for record in group}
            gone = [record for record, header in found.items() if header is None or header.dead]
            if journal.is_unfinished:
                device.sync(fd)
                if _remove_from_contents(device, fd, head, gone):
                    device.sync(fd)
            if index is not None:
                index.remove(gone)
                index.set_allocated(segment_id, system_calls.allocated_bytes(fd))
    journal.is_unfinished = False
    journal.write(sync=False)


def is_intact(device: DeviceFiles, blob_id: BlobId, place: RecordLocation) -> bool:
    """Whether a live, undamaged record of the blob is at this location. Raises Unavailable, OSError."""
    # A record in a missing segment, or in one with a damaged head, is not intact.
    with suppress(FileNotFoundError, Corrupt), closing(SegmentFile(device, place.segment_id)) as file:
        found = _read_header(file.fd, file.head, place)
        if found is not None and not found.dead and found.name.blob_id == blob_id:
            return segments.payload_matches(file.fd, place.offset, found)
    return False


def discard_duplicate(device: DeviceFiles, blob_id: BlobId, place: RecordLocation) -> None:
    """Durably mark one of two records of a blob dead. Raises OSError."""
    with suppress(FileNotFoundError), device.open_for_update(place.segment_id) as fd:
        exclude_deletions(device, fd)
        head = read_head(fd)
        found = None if head is None else _read_header(fd, head, place)
        if head is None or (found is not None and found.name.blob_id != blob_id):
            return
        if found is not None and not found.dead:
            mark_dead(fd, head, [(blob_id, place._replace(length=found.length))])
        device.sync(fd)
        if _remove_from_contents(device, fd, head, [(blob_id, place)]):
            device.sync(fd)


def _read_header(fd: int, head: SegmentHead, place: RecordLocation) -> RecordHead | None:
    """None if there is none, or its sector is bad: such a record must be deletable, so that it can be replaced."""
    try:
        return segments.read_record_head(fd, head, place.offset) if place.offset < segment_format.OFFSET_MAX else None
    except OSError as error:
        if error.errno != errno.EIO:
            raise
        return None


def _remove_from_contents(device: DeviceFiles, fd: int, head: SegmentHead, records: list[Deletion]) -> bool:
    end = read_end(fd, head)
    return end is not None and ContentsFile(device, fd, head, end).remove(place.offset for _, place in records)


def _by_segment(records: Iterable[Deletion]) -> dict[int, list[Deletion]]:
    groups = defaultdict(list)
    for record in records:
        groups[record[1].segment_id].append(record)
    return groups


def _store_error(error: StoreError | OSError) -> StoreError:
    return system_calls.store_error(error, "deleting blobs") if isinstance(error, OSError) else error


def mark_dead(fd: int, segment: SegmentHead, records: Iterable[tuple[BlobId, RecordLocation]]) -> None:
    """Mark records of a segment dead, in place. Not durable yet. Raises OSError.

    A dead record keeps its blob id and length.
    """
    for blob_id, place in records:
        dead = RecordHead(BlobName(blob_id, bytes(32), bytes(16)), place.length, 0, True, bytes(8))
        system_calls.write_all(fd, [segment_format.encode_record_head(segment, place.offset, dead)], place.offset)


def join_adjacent_records(records: Iterable[tuple[BlobId, RecordLocation]]) -> list[tuple[BlobId, RecordLocation]]:
    """Join adjacent dead records into longer ones, each under the id of its first and up to the longest valid length.

    Scans then read fewer heads, and the freed range has no gaps.
    """
    joined: list[tuple[BlobId, RecordLocation]] = []
    for blob_id, place in sorted(records, key=lambda record: record[1].offset):
        if joined:
            first_id, first = joined[-1]
            length = place.offset + segment_format.record_size(place.length) - first.offset - PAGE
            if first.offset + segment_format.record_size(first.length) == place.offset and length <= CHUNK_BYTES_MAX:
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
    payload = place.offset + PAGE, place.offset + segment_format.record_size(place.length)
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
        os.posix_fadvise(fd, 0, 0, os.POSIX_FADV_RANDOM)
        head = read_head(fd)
        if (
            head is None
            or not system_calls.try_lock_byte_shared(fd, MERGE_LOCK_BYTE)
            or _has_sources_left(device, head)
        ):
            return in_use
        exclude_deletions(device, fd)
        locked = [(blob_id, place) for blob_id, place in group if system_calls.try_lock_byte(fd, place.offset)]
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
    records, damaged = [], []
    for blob_id, place in entries:
        found = _read_header(fd, head, place)
        if found is not None and (found.name.blob_id, found.length) == (blob_id, place.length):
            records.append((blob_id, place))
        else:
            index.is_suspect = True
            damaged += [(blob_id, place)] if found is None else []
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
    if _remove_from_contents(device, fd, head, records + damaged) or len(joined) < len(records):
        device.sync(fd)
    punch_records(fd, [place for _, place in joined])
    with suppress(Full):  # only statistics depend on it
        index.set_allocated(head.segment_id, system_calls.allocated_bytes(fd))


def _has_sources_left(device: DeviceFiles, head: SegmentHead) -> bool:
    """Whether a segment that this one replaces still exists. Readers may use either copy of a record until then."""
    return any(os.path.exists(device.path(source)) for source in head.replaces)
