"""The table of contents that follows the records of a sealed segment.

It lists the live records without a read of each header. It is optional: if it is missing or damaged, the headers are
read instead. A record counts as deleted if its bit is cleared, or if its header is a hole and the table has a trailer.
Most deletions therefore neither read nor write the table. A bit is cleared only after the record is durably deleted.

The trailer is a hole itself. It shows that the file system reports holes, and that no copy of the file has filled them.
Release 0.4.0 ignores holes, and takes a table with a trailer for damaged.

Functions block and raise OSError. Format: docs/internals/device-index.md.
"""

import errno
import os
from bisect import bisect_left
from collections.abc import Iterable, Iterator, Sequence
from functools import cached_property
from typing import Final

import xxhash

from app.adapters.storage import bad_sectors, segment_format, system_calls
from app.adapters.storage.device_files import DeviceFiles
from app.adapters.storage.index import decode_entry, encode_entry
from app.adapters.storage.index_walk import ENTRY
from app.adapters.storage.segment_format import PAGE, IndexEntry, SegmentHead
from app.runtime import disk_space

ID_BYTES: Final = 16
ROW_BYTES: Final = ID_BYTES + ENTRY.size

_LOCK_BYTE: Final = 1
_SECTOR: Final = 512  # written atomically, so each sector of the bitmap has its own checksum
_CHECKSUM_BYTES: Final = 8
_SECTOR_BITS: Final = 8 * (_SECTOR - _CHECKSUM_BYTES)
_OFFSET_AT: Final = ID_BYTES + 8
_TRAILER_BYTES: Final = 2 * PAGE + 1  # the length of a table is even, so the size of the file shows a trailer


def encode_row(entry: IndexEntry) -> bytes:
    """A row of the table. Rows sort by blob id."""
    return entry.name.blob_id + encode_entry(entry)


def decode_row(row: bytes) -> IndexEntry:
    """The inverse of `encode_row`."""
    return decode_entry(row[:ID_BYTES], row[ID_BYTES:])


def exclude_deletions(device: DeviceFiles, fd: int) -> None:
    """Wait until no other descriptor deletes records of the segment or writes its table. Closing `fd` unlocks."""
    if not device.is_exclusive:
        system_calls.wait_for_byte(fd, _LOCK_BYTE)


class ContentsTable:
    """A verified table."""

    def __init__(self, bitmap: bytes, rows: bytes) -> None:
        self._bitmap = bitmap
        self._rows = rows
        self.live = int.from_bytes(bitmap).bit_count()

    def rows(self, start: int = 0) -> Iterator[bytes]:
        """The rows of the live records from the offset `start` on, in disk order."""
        positions = range(0, len(self._rows), ROW_BYTES)
        for at in positions[bisect_left(positions, start, key=self._offset) :]:
            byte, bit = divmod(self._offset(at) // PAGE, 8)
            if self._bitmap[byte] >> bit & 1:
                yield self._rows[at : at + ROW_BYTES]

    def _offset(self, at: int) -> int:
        return int.from_bytes(self._rows[at + _OFFSET_AT : at + _OFFSET_AT + 8])


class ContentsFile:
    """The location of the table in an open segment whose records end at `end`. Writers must `exclude_deletions`."""

    def __init__(self, device: DeviceFiles, fd: int, head: SegmentHead, end: int) -> None:
        self._fd = fd
        self._end = end
        self._sectors = -(-end // (PAGE * _SECTOR_BITS))
        self._seed = xxhash.xxh3_64_intdigest(head.key + end.to_bytes(8) + device.contents_salt())

    def read(self, within: range | None = None) -> ContentsTable | None:
        """The table, with one read. None if it is missing or damaged.

        `within`: the offsets of interest. Holes elsewhere are not searched for, so deleted records may be listed there.
        """
        size = os.fstat(self._fd).st_size - self._end
        rows_at = self._sectors * _SECTOR
        has_trailer = size % 2 == 1
        if has_trailer:
            size -= _TRAILER_BYTES
        if not rows_at < size <= rows_at + self._end // PAGE * ROW_BYTES:
            return None
        data = os.pread(self._fd, size, self._end)
        parts = [*(data[at : at + _SECTOR] for at in range(0, rows_at, _SECTOR)), data[rows_at:]]
        bodies = [part[:-_CHECKSUM_BYTES] for part in parts]
        if parts != [self._with_checksum(number, body) for number, body in enumerate(bodies)]:
            return None
        bitmap = b"".join(bodies[:-1])
        if not has_trailer:
            return ContentsTable(bitmap, bodies[-1])
        if not self._has_intact_trailer():
            return None
        live = bytearray(bitmap)
        for hole in _holes(self._fd, range(self._end) if within is None else within):
            _clear_bits(live, range(-(-hole.start // PAGE), hole.stop // PAGE))
        return ContentsTable(bytes(live), bodies[-1])

    def write(self, rows: Sequence[bytes]) -> None:
        """Replace the table; not durable yet. `rows`: in disk order. Without free space, the segment gets none."""
        sectors = [bytearray(_SECTOR_BITS // 8) for _ in range(self._sectors)]
        for row in rows:
            sector, bit = divmod(int.from_bytes(row[_OFFSET_AT : _OFFSET_AT + 8]) // PAGE, _SECTOR_BITS)
            sectors[sector][bit // 8] |= 1 << bit % 8
        parts = [self._with_checksum(*part) for part in enumerate([*map(bytes, sectors), b"".join(rows)])]
        table = b"".join(parts)
        os.ftruncate(self._fd, self._end)
        try:
            # If the write extended the file, XFS would allocate the file's size again beyond its end, and keep it.
            os.ftruncate(self._fd, self._end + len(table) + _TRAILER_BYTES)
            system_calls.write_all(self._fd, [table], self._end)
            if not (self._uses_holes and self._has_intact_trailer()):
                os.ftruncate(self._fd, self._end + len(table))
        except OSError as error:
            if not system_calls.is_full(error):
                raise
            os.ftruncate(self._fd, self._end)

    def remove(self, offsets: Iterable[int]) -> bool:
        """Record that records were durably deleted. Returns whether the file must be synced."""
        size = os.fstat(self._fd).st_size
        recorded = [offset for offset in offsets if offset < self._end]
        holes = {offset for offset in recorded if self._uses_holes and disk_space.is_hole(self._fd, offset)}
        if holes and self._ensure_trailer():
            recorded = [offset for offset in recorded if offset not in holes]
        by_sector: dict[int, list[int]] = {}
        for offset in recorded:
            number, bit = divmod(offset // PAGE, _SECTOR_BITS)
            by_sector.setdefault(number, []).append(bit)
        written = [self._clear_in_sector(number, bits) for number, bits in by_sector.items()]
        return any(written) or os.fstat(self._fd).st_size != size

    def _clear_in_sector(self, number: int, bits: Iterable[int]) -> bool:
        """False if the sector is damaged."""
        at = self._end + number * _SECTOR
        try:
            stored = os.pread(self._fd, _SECTOR, at)
        except OSError as error:
            bad_sectors.confirm(error, self._fd)
            self.discard()  # a later read of the sector may succeed, and list the deleted records
            return False
        body = bytearray(stored[:-_CHECKSUM_BYTES])
        if stored != self._with_checksum(number, bytes(body)):
            return False
        for bit in bits:
            body[bit // 8] &= ~(1 << bit % 8)
        system_calls.write_all(self._fd, [self._with_checksum(number, bytes(body))], at)
        return True

    @cached_property
    def _uses_holes(self) -> bool:
        """Not on ZFS, which commits the whole pool before it reports the holes of a changed file."""
        return disk_space.file_system_magic(self._fd) != disk_space.ZFS_MAGIC

    def _ensure_trailer(self) -> bool:
        """Append the trailer to a table of release 0.4.0. False if the table has no intact trailer."""
        size = os.fstat(self._fd).st_size
        if size <= self._end:
            return False
        if size % 2 == 1:
            return self._has_intact_trailer()
        try:
            os.ftruncate(self._fd, size + _TRAILER_BYTES)
        except OSError as error:
            if not system_calls.is_full(error):
                raise
            return False
        if self._has_intact_trailer():
            return True
        os.ftruncate(self._fd, size)
        return False

    def _has_intact_trailer(self) -> bool:
        return disk_space.is_hole(self._fd, os.fstat(self._fd).st_size - 1)

    def discard(self) -> None:
        """Remove the table durably."""
        if os.fstat(self._fd).st_size > self._end:
            os.ftruncate(self._fd, self._end)
            os.fsync(self._fd)

    def _with_checksum(self, number: int, body: bytes) -> bytes:
        return body + xxhash.xxh3_64_digest(body, seed=self._seed ^ number)


def _holes(fd: int, within: range) -> Iterator[range]:
    """The holes in a range of offsets before the table. They end early if another process removes the table."""
    stop = within.start
    try:
        while stop < within.stop and (start := os.lseek(fd, stop, os.SEEK_HOLE)) < within.stop:
            stop = os.lseek(fd, start, os.SEEK_DATA)
            yield range(start, min(stop, within.stop))
    except OSError as error:
        if error.errno != errno.ENXIO:
            raise


def _clear_bits(bitmap: bytearray, bits: range) -> None:
    first = bits.start // 8
    part = bitmap[first : -(-bits.stop // 8)]
    kept = int.from_bytes(part, "little") & ~(((1 << len(bits)) - 1) << bits.start % 8)
    bitmap[first : first + len(part)] = kept.to_bytes(len(part), "little")


def seal_file(device: DeviceFiles, fd: int, head: SegmentHead, end: int, rows: Sequence[bytes] | None) -> int:
    """Cut the file at `end`, and write the table (unless `rows` is None) and the end mark durably. Returns the bytes
    that the file occupies."""
    if rows is None:
        os.ftruncate(fd, end)
    else:
        ContentsFile(device, fd, head, end).write(rows)
    system_calls.write_all(fd, [segment_format.encode_end(head, end)], segment_format.END_OFFSET)
    os.fsync(fd)
    return system_calls.allocated_bytes(fd)
