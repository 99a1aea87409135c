"""Deletes blobs from a device. Functions block; they run in native threads.

A batch of records is locked, confirmed by their headers, and noted in the journal. Each record is then punched out, or
marked dead where that is impossible. One sync covers all segments, and only then does the index forget the records.

If a batch is interrupted, the record decides: an intact one stays, and any other is deleted again. Manual:
docs/internals/storage.md.
"""

import os
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import ExitStack, suppress
from dataclasses import dataclass, field
from functools import partial
from typing import Final

from app.adapters.storage import bad_sectors, segment_format, segments, system_calls
from app.adapters.storage.contents import ContentsFile, exclude_deletions
from app.adapters.storage.device_files import DeviceFiles
from app.adapters.storage.index import Index
from app.adapters.storage.journal import DELETIONS_MAX, Deletion, DeviceJournal, locked_journal
from app.adapters.storage.segment_format import PAGE, RecordHead, RecordLocation, SegmentHead
from app.adapters.storage.segments import read_end, read_head
from app.adapters.storage.shared_sync import can_share_sync, sync_segments
from app.core.errors import Full, StoreError
from app.core.limits import MIB
from app.core.model import BlobId
from app.ports.storage import BlobName, DiskPosition
from app.runtime import disk_space, page_cache
from app.runtime.presence import exists

MERGE_LOCK_BYTE = 0
"""The byte of a segment that deletions lock shared and a merge locks exclusively."""
DeleteOutcome = bool | StoreError

_CALL_S: Final = 4.0  # then the rest of a call is deferred, so that a slow disk is not taken for one that hangs
_BATCH_S: Final = 1.5  # for reading the headers of one batch; the other records are deferred
_ERASE_S: Final = 2.0  # for changing the segments of one batch; the other segments are deferred
_BATCH_SEGMENTS_MAX: Final = 64  # each has a descriptor and locks; about one second of a hard disk
_SEEK_BYTES: Final = MIB  # a hard disk passes over them, to the next header, in about the time of a seek


@dataclass(slots=True)
class _LockedSegment:
    """An open segment, and its locked records that are to be deleted."""

    fd: int
    head: SegmentHead
    entries: list[Deletion] = field(default_factory=list)  # to be removed from the index
    confirmed: list[Deletion] = field(default_factory=list)  # their header agrees with the entry
    headless: list[Deletion] = field(default_factory=list)  # their space is freed with the segment


def in_batches(positions: Mapping[BlobId, DiskPosition | RecordLocation]) -> Iterator[list[BlobId]]:
    """The blobs in disk order, in groups that share a sync."""
    batch: list[BlobId] = []
    segment_ids: set[int] = set()
    for blob_id, position in sorted(positions.items(), key=lambda item: item[1]):
        segment_ids.add(position.segment_id)
        if len(batch) == DELETIONS_MAX or len(segment_ids) > _BATCH_SEGMENTS_MAX:
            yield batch
            batch = []
            segment_ids = {position.segment_id}
        batch.append(blob_id)
    if batch:
        yield batch


def delete_blobs(device: DeviceFiles, index: Index, blob_ids: list[BlobId]) -> list[DeleteOutcome]:
    """Delete blobs. For each, in order: True when it is gone, False when it is to be tried again, or the error."""
    outcomes: dict[BlobId, DeleteOutcome] = {}
    deadline_s = device.clock() + _CALL_S
    try:
        places = index.locations(blob_ids)
        outcomes = {blob_id: True for blob_id in blob_ids if blob_id not in places}
        for number, batch in enumerate(in_batches(places)):
            if not number or device.clock() < deadline_s:
                outcomes.update(_delete_batch(device, index, [(blob_id, places[blob_id]) for blob_id in batch]))
    except (StoreError, OSError) as error:
        return [outcomes.get(blob_id, _store_error(error)) for blob_id in blob_ids]
    return [outcomes.get(blob_id, False) for blob_id in blob_ids]


def _delete_batch(device: DeviceFiles, index: Index, batch: list[Deletion]) -> dict[BlobId, DeleteOutcome]:
    outcomes: dict[BlobId, DeleteOutcome] = {}
    with locked_journal(device) as journal, ExitStack() as files:
        with suppress(Full):  # only deletions can free the space; the journal then grows
            if journal.is_unfinished:
                finish_deletions(device, index, journal)
            if len(journal) + len(batch) > DELETIONS_MAX:
                index.checkpoint_with(journal)
        locked = []
        deadline_s = device.clock() + _BATCH_S
        for fd, group in _open_segments(device, files, batch, outcomes):
            try:
                if segment := _lock_records(device, index, fd, group):
                    locked.append(segment)
            except (StoreError, OSError) as error:
                outcomes.update((blob_id, _store_error(error)) for blob_id, _ in group)
            if device.clock() > deadline_s:
                break
        if locked:
            outcomes.update(_delete_locked(device, index, journal, locked))
        undecided = [blob_id for blob_id, _ in batch if blob_id not in outcomes]
        remaining = index.locations(undecided)  # another process may have deleted some
    return outcomes | {blob_id: blob_id not in remaining for blob_id in undecided}


def _open_segments(
    device: DeviceFiles, files: ExitStack, batch: list[Deletion], outcomes: dict[BlobId, DeleteOutcome]
) -> Iterable[tuple[int, list[Deletion]]]:
    """A descriptor for each segment, and its records. Failures are added to `outcomes`.

    Headers are read one at a time, so that clients do not wait behind them. When space is low, all are requested at
    once, so that they do not each wait behind the writes of clients.
    """
    opened = _open_each(device, files, batch, outcomes)
    if not device.is_space_low():
        return opened
    groups = list(opened)
    for fd, group in groups:
        for offset in (0, *(place.offset for _, place in group if place.offset < segment_format.OFFSET_MAX)):
            os.posix_fadvise(fd, offset, PAGE, os.POSIX_FADV_WILLNEED)
    return groups


def _open_each(
    device: DeviceFiles, files: ExitStack, batch: list[Deletion], outcomes: dict[BlobId, DeleteOutcome]
) -> Iterator[tuple[int, list[Deletion]]]:
    for segment_id, group in _by_segment(batch).items():
        try:
            # Only by its final name: undoing a merge would restore what was deleted in the merged segment.
            fd = files.enter_context(device.open_for_update(segment_id))
        except FileNotFoundError:
            continue
        except OSError as error:
            outcomes.update((blob_id, _store_error(error)) for blob_id, _ in group)
            continue
        yield fd, group


def _lock_records(device: DeviceFiles, index: Index, fd: int, group: list[Deletion]) -> _LockedSegment | None:
    """None if all of the records are in use.

    Only a record whose header confirms its entry is overwritten: a damaged entry may point into another record.
    """
    head = read_head(fd)
    if head is None or not system_calls.try_lock_byte_shared(fd, MERGE_LOCK_BYTE) or _has_sources_left(device, head):
        return None
    segment = _LockedSegment(fd, head)
    locked = [(blob_id, place) for blob_id, place in group if system_calls.try_lock_byte(fd, place.offset)]
    current = index.locations(blob_id for blob_id, _ in locked)
    for blob_id, place in locked:
        if current.get(blob_id) != place:
            continue
        segment.entries.append((blob_id, place))
        found = _read_header(fd, head, place)
        if _confirms(found, blob_id, place):
            segment.confirmed.append((blob_id, place))
            continue
        index.is_suspect = True
        if found is None:
            segment.headless.append((blob_id, place))
    return segment if segment.entries else None


def _delete_locked(
    device: DeviceFiles, index: Index, journal: DeviceJournal, locked: list[_LockedSegment]
) -> dict[BlobId, DeleteOutcome]:
    """After a failure, the journal stays unfinished."""
    outcomes: dict[BlobId, DeleteOutcome] = {}
    was_unfinished = journal.is_unfinished
    journal.is_unfinished = True
    journal.add([entry for segment in locked for entry in segment.entries])
    journal.write()
    erased, deferred = _erase_in_time(device, locked, outcomes)
    journal.withdraw(sum(len(segment.entries) for segment in deferred))
    gone = [entry for segment in erased for entry in segment.entries]
    index.remove(gone)
    with suppress(Full):  # the scrub corrects the statistics
        index.measure({segment.head.segment_id: segment.fd for segment in erased})
    journal.is_unfinished = was_unfinished or bool(outcomes)
    journal.write(sync=False)
    return outcomes | {blob_id: True for blob_id, _ in gone}


def _erase_in_time(
    device: DeviceFiles, locked: list[_LockedSegment], failures: dict[BlobId, DeleteOutcome]
) -> tuple[list[_LockedSegment], list[_LockedSegment]]:
    """The segments whose records are durably deleted, and the last ones, which are unchanged for lack of time.

    Segments that cannot share a sync are finished one by one. That takes no more syncs, and can stop after any of them.
    """
    step = len(locked) if can_share_sync(locked[0].fd) else 1
    deadline_s = device.clock() + _ERASE_S
    done: list[_LockedSegment] = []
    for first in range(0, len(locked), step):
        if first and device.clock() > deadline_s:
            return done, locked[first:]
        erased = _change_segments(device, locked[first : first + step], _erase, failures)
        done += _change_segments(device, erased, _update_contents, failures)
    return done, []


def _change_segments(
    device: DeviceFiles,
    locked: list[_LockedSegment],
    change: Callable[[DeviceFiles, _LockedSegment], bool],
    failures: dict[BlobId, DeleteOutcome],
) -> list[_LockedSegment]:
    """Change each segment durably, and return those that did not fail. `change` returns whether it has written."""
    done = []
    written = []
    for segment in locked:
        try:
            if change(device, segment):
                written.append(segment.fd)
            done.append(segment)
        except OSError as error:
            failures.update((blob_id, _store_error(error)) for blob_id, _ in segment.entries)
    sync_segments(device, written)
    return done


def _erase(device: DeviceFiles, segment: _LockedSegment) -> bool:
    """Clients wait until the disk has written all dead headers of one sync, so those are synced in portions."""
    exclude_deletions(device, segment.fd)
    readable_again = [
        (blob_id, place)
        for blob_id, place in segment.headless
        if _confirms(_read_or_overwrite_header(segment.fd, segment.head, place), blob_id, place)
    ]
    first: int | None = None  # the offset of the first that is not synced
    for place in _erase_records(segment.fd, segment.head, segment.confirmed + readable_again):
        if first is None:
            first = place.offset
        elif place.offset - first >= _SEEK_BYTES:
            device.sync(segment.fd)
            first = None
    return True


def _update_contents(device: DeviceFiles, segment: _LockedSegment) -> bool:
    return _remove_from_contents(device, segment.fd, segment.head, segment.confirmed + segment.headless)


def finish_abandoned(device: DeviceFiles, index: Index) -> None:
    """Finish a batch that failed, or whose process has died. Raises StoreError, OSError."""
    with locked_journal(device) as journal:
        if journal.is_unfinished:
            finish_deletions(device, index, journal)


def finish_deletions(device: DeviceFiles, index: Index | None, journal: DeviceJournal) -> None:
    """Remove the journal's records from the index and the tables of contents, unless they are still live and intact.

    `index`: None before a rebuild. Raises StoreError, OSError.
    """
    for segment_id, group in _by_segment(journal.deletions()).items():
        if index is not None and not device.has_segment(segment_id):
            index.remove(group)
        with suppress(FileNotFoundError), device.open_for_update(segment_id) as fd:
            exclude_deletions(device, fd)
            if (head := segments.find_head(device, fd, segment_id)) is None:
                continue
            if journal.is_unfinished:
                _erase_again(device, fd, head, group)
            gone = [record for record in group if (found := _read_header(fd, head, record[1])) is None or found.dead]
            if journal.is_unfinished:
                device.sync(fd)
                _remove_from_contents(device, fd, head, gone)
                device.sync(fd)  # the table may have been changed by the process that died
            if index is not None:
                index.remove(gone)
                index.measure({segment_id: fd})
    journal.is_unfinished = False
    journal.write(sync=False)


def _erase_again(device: DeviceFiles, fd: int, head: SegmentHead, records: list[Deletion]) -> None:
    """Complete the deletion of records that are dead or partly punched out. A reader may have leased one since."""
    for blob_id, place in records:
        found = _read_or_overwrite_header(fd, head, place)
        if found is None or not _confirms(found, blob_id, place):
            continue
        if not found.dead and _has_intact_payload(fd, place, found):
            continue
        if device.is_exclusive or system_calls.try_lock_byte(fd, place.offset):
            _erase_record(fd, head, (blob_id, place))
        else:
            mark_dead(fd, head, [(blob_id, place)])


def _has_intact_payload(fd: int, place: RecordLocation, found: RecordHead) -> bool:
    """False also for a bad sector, as in `_read_header`."""
    with segments.with_readahead(fd) as source:
        return bool(segments.payload_matches(source, place.offset, found))


def is_intact(device: DeviceFiles, blob_id: BlobId, place: RecordLocation) -> bool:
    """Whether a live, undamaged record of the blob is at this location. Raises Unavailable, OSError."""
    # A record in a missing segment, or in one with a damaged head, is not intact.
    with suppress(FileNotFoundError), open(segments.open_segment(device, place.segment_id), "rb") as file:
        head = segments.find_head(device, file.fileno(), place.segment_id)
        found = None if head is None else _read_header(file.fileno(), head, place)
        if found is not None and not found.dead and found.name.blob_id == blob_id:
            return bool(segments.payload_matches(file.fileno(), place.offset, found))
    return False


def discard_duplicate(device: DeviceFiles, blob_id: BlobId, place: RecordLocation) -> None:
    """Durably mark one of two records of a blob dead. Raises OSError."""
    with suppress(FileNotFoundError), device.open_for_update(place.segment_id) as fd:
        exclude_deletions(device, fd)
        head = segments.find_head(device, fd, place.segment_id)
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
    if place.offset >= segment_format.OFFSET_MAX:
        return None
    return bad_sectors.read_twice(partial(segments.read_record_head, fd, head, place.offset), fd)


def _read_or_overwrite_header(fd: int, head: SegmentHead, place: RecordLocation) -> RecordHead | None:
    """As `_read_header`, but writes zeros over an unreadable one. A later read might succeed, and find a live record
    that the index lacks. The write also makes the disk replace the sector."""
    if place.offset % PAGE or not PAGE <= place.offset < segment_format.OFFSET_MAX:
        return None
    page = bad_sectors.read_twice(partial(os.pread, fd, PAGE, place.offset), fd)
    if page is None:
        system_calls.write_all(fd, [bytes(PAGE)], place.offset)
        return None
    return segment_format.decode_record_head(head, place.offset, page[: segment_format.HEAD_BYTES])


def _confirms(found: RecordHead | None, blob_id: BlobId, place: RecordLocation) -> bool:
    return found is not None and (found.name.blob_id, found.length) == (blob_id, place.length)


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


def _erase_records(fd: int, segment: SegmentHead, records: list[Deletion]) -> Iterator[RecordLocation]:
    """Punch out locked records, and yield each that got a dead header instead. Not durable yet. Raises OSError."""
    for run in _adjacent_runs(records):
        if len(run) == 1 or not _punch_whole(fd, run[0][1].offset, run[-1][1].end):
            yield from (record[1] for record in run if not _erase_record(fd, segment, record))


def _erase_record(fd: int, segment: SegmentHead, record: Deletion) -> bool:
    """Whether it was freed completely. Otherwise it keeps a dead header, so that a scan can skip its remains until a
    merge frees them."""
    _, place = record
    if _punch_whole(fd, place.offset, place.end):
        return True
    punch_payload(fd, place)  # first, because a hole must spare the folio of a header that was just written
    mark_dead(fd, segment, [record])
    return False


def punch_payload(fd: int, place: RecordLocation) -> None:
    """Free as much of a locked record's payload as is safe. Raises OSError."""
    start, end = page_cache.safe_hole(fd, place.offset + PAGE, place.end)
    disk_space.punch(fd, start, end - start)


def _punch_whole(fd: int, start: int, end: int) -> bool:
    return page_cache.safe_hole(fd, start, end) == (start, end) and disk_space.punch(fd, start, end - start)


def _adjacent_runs(records: list[Deletion]) -> list[list[Deletion]]:
    runs: list[list[Deletion]] = []
    for blob_id, place in sorted(records, key=lambda record: record[1].offset):
        if not runs or runs[-1][-1][1].end != place.offset:
            runs.append([])
        runs[-1].append((blob_id, place))
    return runs


def _has_sources_left(device: DeviceFiles, head: SegmentHead) -> bool:
    """Whether a segment that this one replaces still exists. Readers may use either copy of a record until then."""
    return any(exists(device.path(source)) for source in head.replaces)
