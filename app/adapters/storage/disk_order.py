"""Lists and verifies the records of a device segment by segment, so that the disk reads sequentially.

A position is all the state of a pass, so any process can resume it. A segment's table of contents lists its records.
Without one, the headers do, and their number is compared with the index at the end of the segment. Only if records are
then unaccounted for is the whole index searched for their names.

Functions block. They raise Unavailable and OSError when the device as a whole fails.
"""

import errno
import os
from collections.abc import Iterator
from contextlib import closing, suppress
from itertools import islice, takewhile
from typing import Final

from app.adapters.storage import contents, segment_format, segments, system_calls
from app.adapters.storage.contents import ContentsFile, ContentsTable
from app.adapters.storage.device_files import DeviceFiles
from app.adapters.storage.index import Index
from app.adapters.storage.segment_format import PAGE, IndexEntry
from app.adapters.storage.segments import Damage, SegmentFile
from app.core.errors import Corrupt, Full
from app.ports.storage import DiskError, DiskPage, DiskPosition, ScrubPage, StoredFragment

_SEARCH: Final = 1 << 56  # added to a blob id, it is the offset of a position within a search of the index
_HEADERS_MAX: Final = 256  # read for one page of a listing; each may cost a seek
_UNREADABLE: Final = (errno.EIO, errno.EBADMSG, errno.EUCLEAN, errno.ENODATA, errno.ENOENT, errno.EINVAL)


def list_page(device: DeviceFiles, index: Index, start: DiskPosition, limit: int) -> DiskPage:
    """Up to `limit` fragments of one segment. Those that damage hides are omitted."""
    at = _first_position(index, start)
    if at is None:
        return DiskPage([], None)
    entries: list[IndexEntry] = []
    # The scrub reports the fragments of a segment that is missing or has a damaged head.
    with suppress(FileNotFoundError, Corrupt), closing(SegmentFile(device, at.segment_id)) as file:
        table = _table(device, index, file)
        limit = limit if table else min(limit, _HEADERS_MAX)
        entries = list(islice(_entries(file, table, at.offset, _end(index, file)), limit))
    more = at._replace(offset=entries[-1].place.end) if entries and len(entries) == limit else _next_segment(index, at)
    return DiskPage([_fragment(entry) for entry in entries], more)


def scrub_page(device: DeviceFiles, index: Index, start: DiskPosition, bytes_max: int) -> ScrubPage:
    """Verify the records that begin within the next `bytes_max` bytes of one segment, past the page cache."""
    at = _first_position(index, start)
    if at is None:
        return ScrubPage([], [], 0, None)
    if at.offset >= _SEARCH:
        return _search(device, index, at, bytes_max)
    try:
        with closing(SegmentFile(device, at.segment_id)) as file:
            return _scrub_segment(device, index, file, at, max(PAGE, bytes_max))
    except (OSError, Corrupt, DiskError) as error:
        _raise_unless_damage(error)
        return ScrubPage([], [], 0, at._replace(offset=_SEARCH))


def _scrub_segment(device: DeviceFiles, index: Index, file: SegmentFile, at: DiskPosition, size: int) -> ScrubPage:
    if at.offset == PAGE:
        segments.prepare_disk_read(file.fd)
        if segments.read_head(file.fd) != file.head:
            raise Corrupt("the first page of the segment is damaged")
        _refresh_allocated(index, file)
    end = _end(index, file)
    stop = max(at.offset, min(end, at.offset + size // PAGE * PAGE))
    table = _table(device, index, file, range(at.offset, stop))
    data = b"" if table else _read(file, at.offset, stop)  # the headers are then read from the cache
    entries = list(_entries(file, table, at.offset, stop))
    stop = max([stop, *(entry.place.end for entry in entries[-1:])])
    if entries:
        data += _read(file, at.offset + len(data), stop)
    intact, damaged = [], []
    for entry in entries:
        if _matches(file, entry, memoryview(data)[entry.place.offset - at.offset :]):
            intact.append(_fragment(entry))
        elif _is_damaged(device, index, entry):
            damaged.append(entry.name)
    if damaged:
        segments.expire_verifications(file.fd)
    if stop < end:
        return ScrubPage(intact, damaged, len(data), at._replace(offset=stop))
    is_complete = _table(device, index, file) is not None or _count_headers(device, index, file)
    os.posix_fadvise(file.fd, 0, 0, os.POSIX_FADV_DONTNEED)  # a pass would otherwise evict the indexes
    return ScrubPage(
        intact, damaged, len(data), _next_segment(index, at) if is_complete else at._replace(offset=_SEARCH)
    )


def _refresh_allocated(index: Index, file: SegmentFile) -> None:
    """A file system may allocate or free blocks by itself, and a table of contents that the scrub writes takes some."""
    counts = index.count(file.head.segment_id)
    if counts.is_sealed and counts.bytes_allocated != system_calls.allocated_bytes(file.fd):
        with suppress(Full):  # the next pass records it
            index.measure({file.head.segment_id: file.fd})


def _count_headers(device: DeviceFiles, index: Index, file: SegmentFile) -> bool:
    """Whether the segment has a header for each entry of the index. If so, it gets a table of contents."""
    with device.open_for_update(file.head.segment_id) as fd:
        contents.exclude_deletions(device, fd)
        counts = index.count(file.head.segment_id)
        entries = list(_entries(file, None, PAGE, counts.end or os.fstat(fd).st_size))
        is_whole = counts.is_sealed and os.fstat(fd).st_size >= counts.end
        is_whole &= segments.read_end(fd, file.head) in (None, counts.end)
        if is_whole and len(entries) == counts.blobs and device.free_bytes():
            rows = [contents.encode_row(entry) for entry in entries]
            contents.seal_file(device, fd, file.head, counts.end, rows)
            _refresh_allocated(index, file)
        return len(entries) >= counts.blobs


def _search(device: DeviceFiles, index: Index, at: DiskPosition, bytes_max: int) -> ScrubPage:
    """Verify the records of a damaged segment in order of blob ids. Damage may be reported a second time."""
    entries, following = index.search(at.segment_id, (at.offset - _SEARCH).to_bytes(16))
    damaged, size = [], 0
    for number, entry in enumerate(entries):
        if number and (size >= bytes_max or number >= _HEADERS_MAX):
            following = entry.name.blob_id
            break
        size += entry.place.length
        damaged += [entry.name] if _is_damaged(device, index, entry) else []
    more = _next_segment(index, at) if following is None else at._replace(offset=_SEARCH + int.from_bytes(following))
    return ScrubPage([], damaged, size, more)


def _is_damaged(device: DeviceFiles, index: Index, entry: IndexEntry) -> bool:
    """Read one record again, with a lease: one that was deleted or moved meanwhile is not damaged."""
    place = entry.place
    try:
        with closing(SegmentFile(device, place.segment_id)) as file:
            if not system_calls.try_lock_byte_shared(file.fd, place.offset):
                return False
            if _matches(file, entry, memoryview(os.pread(file.fd, place.end - place.offset, place.offset))):
                return False
    except (OSError, OverflowError, Corrupt, DiskError) as error:
        _raise_unless_damage(error)
    return index.get(entry.name.blob_id) == place


def _raise_unless_damage(error: Exception) -> None:
    """An error such as a lack of descriptors or memory says nothing about the data."""
    cause = error.__cause__ or error
    if isinstance(cause, OSError) and cause.errno not in _UNREADABLE:
        raise error


def _matches(file: SegmentFile, entry: IndexEntry, data: memoryview) -> bool:
    place, page = entry.place, bytes(data[:PAGE])
    head, payload = segment_format.decode_record_head(file.head, place.offset, page), data[PAGE : PAGE + place.length]
    if head is None or head.dead or head.name.blob_id != entry.name.blob_id or head.length != len(payload):
        return False
    table = segment_format.decode_table(head, page)
    return table is not None and segment_format.damaged_block(table, 0, payload) is None


def _read(file: SegmentFile, start: int, stop: int) -> bytes:
    """The bytes of a range; none if it has a bad sector, so that its records are read one by one."""
    try:
        return os.pread(file.fd, stop - start, start) if start < stop else b""
    except OSError as error:
        _raise_unless_damage(error)
        return b""


def _table(device: DeviceFiles, index: Index, file: SegmentFile, within: range | None = None) -> ContentsTable | None:
    """The table of contents, if it agrees with the index. With `within` (see ContentsFile), it may list more."""
    counts, table = index.count(file.head.segment_id), None
    try:
        table = ContentsFile(device, file.fd, file.head, counts.end).read(within) if counts.is_sealed else None
    except OSError as error:
        _raise_unless_damage(error)
    if table is None or table.live < counts.blobs or (within is None and table.live > counts.blobs):
        return None
    return table


def _entries(file: SegmentFile, table: ContentsTable | None, start: int, stop: int) -> Iterator[IndexEntry]:
    """The live records that begin in a range."""
    if table is None:
        for found in segments.walk_records(file.fd, file.head, stop, start):
            if not isinstance(found, Damage) and not found[1].dead:
                yield segments.entry_of(file.head, found)
    else:
        yield from takewhile(lambda entry: entry.place.offset < stop, map(contents.decode_row, table.rows(start)))


def _end(index: Index, file: SegmentFile) -> int:
    return index.count(file.head.segment_id).end or os.fstat(file.fd).st_size


def _first_position(index: Index, start: DiskPosition) -> DiskPosition | None:
    segment_id = index.next_segment(start.segment_id)
    if segment_id is None:
        return None
    return DiskPosition(segment_id, max(PAGE, start.offset) if segment_id == start.segment_id else PAGE)


def _next_segment(index: Index, at: DiskPosition) -> DiskPosition | None:
    return _first_position(index, DiskPosition(at.segment_id + 1))


def _fragment(entry: IndexEntry) -> StoredFragment:
    return StoredFragment(entry.name, entry.place.length)
