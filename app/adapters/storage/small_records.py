"""Reads many records of a device in one call of a native thread, for healing.

No lease is taken. A record that is moved or deleted meanwhile fails the checks of its head or payload, and is then left
out like a damaged one: the caller finds the reason with an ordinary read.
"""

import os
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, suppress
from itertools import accumulate, groupby, pairwise
from mmap import MAP_ANONYMOUS, MAP_PRIVATE, mmap
from typing import Final, NamedTuple

from app.adapters.storage import segment_format
from app.adapters.storage.device_files import DeviceFiles
from app.adapters.storage.index import Index
from app.adapters.storage.segment_format import PAGE, RecordLocation, record_size
from app.adapters.storage.segments import SegmentFile, prepare_disk_read
from app.core import limits
from app.core.errors import StoreError
from app.core.model import BlobId
from app.ports.storage import in_portions
from app.runtime.pages import prefer_huge_pages

_GAP_BYTES_MAX: Final = limits.MIB  # a hard disk reads so much in about the time of a seek
_Record = tuple[BlobId, RecordLocation]


class SmallRead(NamedTuple):
    """The options for a batch of small reads.

    `bytes_max`: of all payloads. `from_disk`: past the page cache. `clock`: monotonic seconds. `length_max`: of one
    payload. `request_bytes`: of one request to the disk. `seconds_max`: in place of SMALL_READ_SECONDS_MAX.
    """

    bytes_max: int
    from_disk: bool
    clock: Callable[[], float]
    length_max: int = limits.SMALL_RANGE_BYTES_MAX
    request_bytes: int = limits.BULK_BYTES_MAX
    seconds_max: float | None = None


def read_small_records(
    device: DeviceFiles, index: Index, blob_ids: Sequence[BlobId], how: SmallRead
) -> list[memoryview | None]:
    """See DeviceStore.read_small. Raises Unavailable for an unreadable index."""
    bytes_max, monotonic = how.bytes_max, how.clock
    places = index.locations(blob_ids)
    chosen: list[_Record] = []
    for blob_id in blob_ids:
        place = places.get(blob_id)
        if place is not None and place.length <= min(bytes_max, how.length_max):
            bytes_max -= place.length
            chosen.append((blob_id, place))
    chosen.sort(key=lambda record: (record[1].segment_id, record[1].offset))
    found: dict[BlobId, memoryview] = {}
    deadline = monotonic() + (how.seconds_max or limits.SMALL_READ_SECONDS_MAX)
    for segment_id, records in groupby(chosen, key=lambda record: record[1].segment_id):
        if monotonic() > deadline:
            break
        # The caller reads omitted records singly, which reports the error.
        with suppress(OSError, OverflowError, StoreError), closing(SegmentFile(device, segment_id)) as file:
            for run in _runs(records):
                found.update(_read_run(file, run, how))
                if monotonic() > deadline:
                    break
    return [found.get(blob_id) for blob_id in blob_ids]


def _runs(records: Iterator[_Record]) -> Iterator[list[_Record]]:
    """Runs of records that are read faster together with the gaps between them."""
    run: list[_Record] = []
    for record in records:
        if run and not (
            0 <= record[1].offset - _end(run[-1][1]) <= _GAP_BYTES_MAX
            and record[1].offset - run[0][1].offset < 2 * limits.BULK_BYTES_MAX
        ):
            yield run
            run = []
        run.append(record)
    yield run


def _end(place: RecordLocation) -> int:
    return place.offset + record_size(place.length)


def _new_memory(length: int) -> memoryview:
    """A bytearray would be cleared page by page under the GIL, which takes longer than reading and verifying it."""
    buffer = mmap(-1, length, MAP_PRIVATE | MAP_ANONYMOUS)
    prefer_huge_pages(buffer, 0, length)
    return memoryview(buffer)


def _read_into(fd: int, offset: int, buffers: list[memoryview], request_bytes: int) -> int:
    """Fill the buffers; returns the offset that was reached, which is lower in a truncated file. Raises OSError."""
    pieces = (each[at : at + request_bytes] for each in buffers for at in range(0, len(each), request_bytes))
    for request in in_portions(pieces, len, request_bytes):
        count = os.preadv(fd, request, offset)
        offset += count
        if count < sum(map(len, request)):
            break
    return offset


def _read_run(file: SegmentFile, run: list[_Record], how: SmallRead) -> Iterator[tuple[BlobId, memoryview]]:
    """The verified payloads of a run. The gaps are not kept in memory. Raises OSError."""
    start = run[0][1].offset
    if how.from_disk:
        prepare_disk_read(file.fd, start, _end(run[-1][1]) - start)
    gaps = [0, *(after.offset - _end(before) for (_, before), (_, after) in pairwise(run))]
    discarded = memoryview(bytearray(max(gaps)))
    bounds = [0, *accumulate(record_size(place.length) for _, place in run)]
    memory = _new_memory(bounds[-1])
    records = [memory[first:end] for first, end in pairwise(bounds)]
    buffers = [each for gap, record in zip(gaps, records, strict=True) for each in (discarded[:gap], record)]
    reached = _read_into(file.fd, start, buffers, how.request_bytes)
    for (blob_id, place), record in zip(run, records, strict=True):
        page, payload = bytes(record[:PAGE]), record[: max(0, reached - place.offset)][PAGE : PAGE + place.length]
        head = segment_format.decode_record_head(file.head, place.offset, page)
        if head is None or head.dead or head.name.blob_id != blob_id or head.length != len(payload):
            continue
        table = segment_format.decode_table(head, page)
        if table is not None and segment_format.damaged_block(table, 0, payload) is None:
            yield blob_id, payload
