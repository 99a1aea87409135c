"""Reads many small records of a device in one call of a native thread, for healing.

No lease is taken. A record that is moved or deleted meanwhile fails the checks of its head or payload, and is then left
out like a damaged one: the caller finds the reason with an ordinary read.
"""

import os
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, suppress
from itertools import groupby
from typing import NamedTuple

from app.adapters.storage import segments
from app.adapters.storage.index import Index
from app.adapters.storage.segments import PAGE, DeviceFiles, RecordLocation, SegmentFile, record_size
from app.core import limits
from app.core.errors import StoreError
from app.core.model import BlobId

_Record = tuple[BlobId, RecordLocation]


class SmallRead(NamedTuple):
    """The options for a batch of small reads.

    `bytes_max`: of all payloads. `from_disk`: past the page cache. `clock`: monotonic seconds.
    """

    bytes_max: int
    from_disk: bool
    clock: Callable[[], float]


def read_small_records(
    device: DeviceFiles, index: Index, blob_ids: Sequence[BlobId], how: SmallRead
) -> list[memoryview | None]:
    """See DeviceStore.read_small. Raises Unavailable for an unreadable index."""
    bytes_max, from_disk, monotonic = how
    places = index.locations(blob_ids)
    chosen: list[_Record] = []
    for blob_id in blob_ids:
        place = places.get(blob_id)
        if place is not None and place.length <= min(bytes_max, limits.SMALL_RANGE_BYTES_MAX):
            bytes_max -= place.length
            chosen.append((blob_id, place))
    chosen.sort(key=lambda record: (record[1].segment_id, record[1].offset))
    found: dict[BlobId, memoryview] = {}
    deadline = monotonic() + limits.SMALL_READ_SECONDS_MAX
    for segment_id, records in groupby(chosen, key=lambda record: record[1].segment_id):
        if monotonic() > deadline:
            break
        with suppress(OSError, OverflowError, StoreError), closing(SegmentFile(device, segment_id)) as file:
            for run in _adjacent(records):
                found.update(_read_run(file, run, from_disk))
                if monotonic() > deadline:
                    break
    return [found.get(blob_id) for blob_id in blob_ids]


def _adjacent(records: Iterator[_Record]) -> Iterator[list[_Record]]:
    """Runs of records without a gap between them."""
    run: list[_Record] = []
    for record in records:
        if run and _end(run[-1][1]) != record[1].offset:
            yield run
            run = []
        run.append(record)
    yield run


def _end(place: RecordLocation) -> int:
    return place.offset + record_size(place.length)


def _read_run(file: SegmentFile, run: list[_Record], from_disk: bool) -> Iterator[tuple[BlobId, memoryview]]:
    """The verified payloads of adjacent records, with one read. Raises OSError."""
    start = run[0][1].offset
    length = _end(run[-1][1]) - start
    if from_disk:
        os.posix_fadvise(file.fd, start, length, os.POSIX_FADV_DONTNEED)
    data = os.pread(file.fd, length, start)
    for blob_id, place in run:
        at = place.offset - start
        page, payload = data[at : at + PAGE], memoryview(data)[at + PAGE : at + PAGE + place.length]
        head = segments.decode_record_head(file.head, place.offset, page)
        if head is None or head.dead or head.name.blob_id != blob_id or head.length != len(payload):
            continue
        table = segments.decode_table(head, page)
        if table is not None and segments.damaged_block(table, 0, payload) is None:
            yield blob_id, payload
