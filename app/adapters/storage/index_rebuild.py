"""Rebuilds the index of a device from its sealed segments. A rebuild that is interrupted resumes.

Blob ids are random, so inserting them in disk order would write one index page for each. They are sorted externally
instead: the tables of contents become sorted runs in the index directory, and the merged runs are appended to the
index. Runs are freed as they are consumed, so a rebuild needs little more space than the index.
"""

import heapq
import json
import os
import shutil
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import dataclass, field
from itertools import groupby, islice
from operator import itemgetter
from pathlib import Path
from typing import Final

import xxhash

from app.adapters.storage import bad_sectors, deletion, segments, system_calls
from app.adapters.storage.contents import ID_BYTES, ROW_BYTES, ContentsFile, decode_row, encode_row
from app.adapters.storage.device_files import DeviceFiles
from app.adapters.storage.index import TRIMMED_ALL, Index
from app.adapters.storage.journal import locked_journal
from app.adapters.storage.segment_format import SegmentHead, SegmentSize
from app.adapters.storage.segments import SegmentContents
from app.adapters.storage.trimming import trim_segment
from app.core.errors import Corrupt
from app.runtime import disk_space
from app.runtime.durable_files import sync_directory, write_durably
from app.runtime.presence import matching

Progress = Callable[[str], object]
"""Gets a description of the progress of a long recovery. It may raise an exception to interrupt the recovery."""

_RUN_ROWS: Final = 131_072  # about 30 MB of memory
_RUN_SEGMENTS: Final = 1_024  # at most 20 s of a hard disk are repeated after a kill
_BLOCK_BYTES: Final = 1_024 * ROW_BYTES  # in memory for each run during the merge; a multiple of the page size
_LOAD_ROWS: Final = 65_536  # of one transaction


@dataclass(slots=True)
class _RunContents:
    """The segments of a run, and their rows. `replaced`: the sources of those that were merged."""

    sizes: dict[int, SegmentSize] = field(default_factory=dict)
    replaced: list[int] = field(default_factory=list)
    rows: list[bytes] = field(default_factory=list)


class _SortedRun:
    """A file with rows in order of blob ids, followed by a JSON description and its offset. The name is the checksum of
    the description. Raises Corrupt, OSError."""

    def __init__(self, path: Path) -> None:
        self._path = path
        with path.open("rb") as file:
            size = max(0, os.fstat(file.fileno()).st_size - 8)
            self._end = min(size, int.from_bytes(os.pread(file.fileno(), 8, size)))
        described = json.loads(self._read(self._end, size - self._end, path.stem))
        self.sizes = {int(key): SegmentSize(*size) for key, size in described["sizes"].items()}
        self.replaced: list[int] = described["replaced"]
        self.length = self._end // ROW_BYTES
        self._blocks = deque((at, bytes.fromhex(last), checksum) for at, last, checksum in described["blocks"])

    @classmethod
    def create(cls, directory: Path, found: _RunContents) -> "_SortedRun":
        data, blocks = b"".join(sorted(found.rows)), []
        for at in range(0, len(data), _BLOCK_BYTES):
            block = data[at : at + _BLOCK_BYTES]
            blocks.append((at, block[-ROW_BYTES:][:ID_BYTES].hex(), xxhash.xxh3_64_hexdigest(block)))
        described = json.dumps({"sizes": found.sizes, "replaced": found.replaced, "blocks": blocks}).encode()
        path = directory / f"{xxhash.xxh3_64_hexdigest(described)}.run"
        write_durably(path, data + described + len(data).to_bytes(8))
        return cls(path)

    def rows(self) -> Iterator[bytes]:
        """The rows of the blocks that have not been freed."""
        for start, _, checksum in list(self._blocks):
            block = self._read(start, min(_BLOCK_BYTES, self._end - start), checksum)
            yield from (block[at : at + ROW_BYTES] for at in range(0, len(block), ROW_BYTES))

    def free(self, loaded: bytes) -> None:
        """Free the blocks that have no blob id greater than `loaded`."""
        end = 0
        while self._blocks and self._blocks[0][1] <= loaded:
            end = min(self._blocks.popleft()[0] + _BLOCK_BYTES, self._end)
        if end:
            with self._path.open("r+b") as file:
                disk_space.punch(file.fileno(), 0, end)

    def _read(self, offset: int, length: int, checksum: str) -> bytes:
        with self._path.open("rb") as file:
            try:
                data = os.pread(file.fileno(), length, offset)
            except OSError as error:
                bad_sectors.confirm(error, file.fileno())
                data = b""
        if xxhash.xxh3_64_hexdigest(data) != checksum:
            raise Corrupt("a temporary file of its rebuild is damaged")
        return data


def rebuild(device: DeviceFiles, index: Index, progress: Progress, found: Callable[[SegmentContents], object]) -> None:
    """Complete a new or partly rebuilt index. Unsealed segments become pending. `found` gets the result of each segment
    whose headers had to be read. Raises Corrupt if the rebuild must start over; Full, Unavailable, OSError."""
    directory = device.index / "runs"
    if not index.is_complete:
        directory.mkdir(mode=0o700, exist_ok=True)
        sync_directory(device.index)
        runs = [_SortedRun(path) for path in matching(directory, "*.run")]
        done = {segment_id for run in runs for segment_id in run.sizes}
        runs += [_SortedRun.create(directory, part) for part in _read_segments(device, done, progress, found)]
        sizes = {segment_id: size for run in runs for segment_id, size in run.sizes.items()}
        replaced = {source for run in runs for source in run.replaced} & {*sizes, *device.pending_ids()}
        device.delete_segments(replaced)
        _load(device, index, runs, {source.to_bytes(8) for source in replaced}, progress)
        index.set_sealed({segment_id: size for segment_id, size in sizes.items() if segment_id not in replaced})
        if not done:  # otherwise release 0.4.0 may have read the first segments
            index.set_trim_position(TRIMMED_ALL)
        index.declare_complete()
    while index.extend_digests():
        progress("rebuilding the index: computing digests")
    with locked_journal(device) as journal:
        index.checkpoint_with(journal)
    with suppress(FileNotFoundError):
        shutil.rmtree(directory)


def _read_segments(
    device: DeviceFiles, done: set[int], progress: Progress, found: Callable[[SegmentContents], object]
) -> Iterator[_RunContents]:
    present, run = device.segment_ids(), _RunContents()
    for number, segment_id in enumerate(present):
        if segment_id in done:
            continue
        progress(f"rebuilding the index: {number} of {len(present)} segments read")
        trim_segment(device, segment_id)
        with device.open_for_update(segment_id) as fd:
            head = segments.find_head(device, fd, segment_id)
            end = None if head is None else segments.read_end(fd, head)
            if head is None or end is None:
                device.add_pending(segment_id)
            else:
                run.rows += _live_rows(device, fd, head, end, found)
                run.sizes[segment_id] = SegmentSize(end, system_calls.allocated_bytes(fd))
            run.replaced += () if head is None else head.replaces
        if len(run.rows) >= _RUN_ROWS or len(run.sizes) >= _RUN_SEGMENTS:
            yield run
            run = _RunContents()
    if run.sizes or run.replaced:
        yield run


def _live_rows(
    device: DeviceFiles, fd: int, head: SegmentHead, end: int, found: Callable[[SegmentContents], object]
) -> list[bytes]:
    file = ContentsFile(device, fd, head, end)
    with suppress(OSError):  # the table is only a copy of the headers
        if (table := file.read()) is not None:
            return list(table.rows())
    with segments.with_readahead(fd) as source:
        contents = segments.sealed_contents(source, head, end)
    if contents.has_bad_sector:  # with readahead, it can fail the reads of its neighbors too
        segments.prepare_disk_read(fd)
        contents = segments.sealed_contents(fd, head, end)
    found(contents)
    rows = [encode_row(segments.entry_of(head, record)) for record in contents.live]
    if not contents.damage and device.free_bytes() and os.fstat(fd).st_size >= end:
        file.write(rows)
        device.sync(fd)
    return rows


def _load(device: DeviceFiles, index: Index, runs: list[_SortedRun], skipped: set[bytes], progress: Progress) -> None:
    loaded, total = index.last_loaded(), sum(run.length for run in runs)
    for run in runs:
        run.free(loaded)
    merged = (row for row in heapq.merge(*(run.rows() for run in runs)) if row[ID_BYTES : ID_BYTES + 8] not in skipped)
    by_id = groupby(merged, itemgetter(slice(ID_BYTES)))
    rows = ((blob_id, _keep_one(device, list(copies))[ID_BYTES:]) for blob_id, copies in by_id if blob_id > loaded)
    while batch := list(islice(rows, _LOAD_ROWS)):
        index.load(batch)
        for run in runs:
            run.free(batch[-1][0])
        progress(f"rebuilding the index: {index.totals().blobs} of {total} fragments indexed")


def _keep_one(device: DeviceFiles, copies: list[bytes]) -> bytes:
    """Choose among the records of one blob, preferring an intact one, and mark the others dead."""
    if len(copies) > 1:
        records = {row: (row[:ID_BYTES], decode_row(row).place) for row in copies}
        copies.sort(key=lambda row: not deletion.is_intact(device, *records[row]))
        for row in copies[1:]:
            deletion.discard_duplicate(device, *records[row])
    return copies[0]
