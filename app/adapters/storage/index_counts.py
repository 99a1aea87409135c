"""The counters of a device index, for each segment and for the device. They change together with the entries."""

import struct
from dataclasses import dataclass
from typing import Final, NamedTuple

from app.adapters.storage.index_layers import CurrentTables, SavedTables
from app.adapters.storage.index_walk import (
    BLOBS,
    COUNTS,
    DELETED,
    ENTRY,
    META,
    SEGMENTS,
    SPARSE,
    TOTALS,
    TOTALS_KEY,
    entry_digest,
)
from app.adapters.storage.segment_format import PAGE, record_size
from app.core.limits import COMPACT_LIVE_PERCENT, SEGMENT_STEP_BYTES
from app.core.model import BlobId

_RELEASED_COUNTS_BYTES: Final = 24  # 0.3.0 and earlier stored the first three fields
_SPACE_KEY: Final = b"space"
_SPACE: Final = struct.Struct(">qqqq")
_ROW_BYTES: Final = 16 + ENTRY.size  # of a table of contents
_BITMAP_DIVISOR: Final = 8 * PAGE  # its bitmap has one bit for each page


class SegmentSpace(NamedTuple):
    """The explained parts of the allocated bytes of segments; see DeviceSpace."""

    records: int = 0
    tables: int = 0
    preallocated: int = 0
    dead: int = 0


@dataclass(slots=True)
class SegmentCounts:
    """Live blobs of a segment: their number, the bytes of their payloads, the bytes of their records.

    `bytes_allocated`: of the file. `end`: every live record before this offset is indexed. `is_sealed`: no record
    follows `end`, and no recovery needs to examine the segment.
    """

    blobs: int = 0
    bytes_live: int = 0
    bytes_taken: int = 0
    bytes_allocated: int = 0
    end: int = 0
    is_sealed: bool = False

    @property
    def is_sparse(self) -> bool:
        """Whether compaction considers the segment. Release 0.4.0 maintains the table of them by the same rule."""
        return self.is_sealed and self.bytes_taken * 100 < self.end * COMPACT_LIVE_PERCENT

    @property
    def space(self) -> SegmentSpace:
        """Each part is limited to what the format can explain, so that wasted blocks belong to none of them."""
        spare = max(0, self.bytes_allocated - self.bytes_taken)
        tables = min(spare, PAGE + self._contents_bytes())
        preallocated = 0 if self.is_sealed else min(spare - tables, SEGMENT_STEP_BYTES)
        dead = min(spare - tables - preallocated, max(0, self.end - PAGE - self.bytes_taken))
        return SegmentSpace(self.bytes_taken, tables, preallocated, dead)

    def _contents_bytes(self) -> int:
        """Deleted records keep their rows. They are assumed to have had the average size of the live ones."""
        if not self.is_sealed:
            return 0
        rows = self.blobs * self.end // max(PAGE, self.bytes_taken)
        return record_size(rows * _ROW_BYTES + self.end // _BITMAP_DIVISOR)

    def encode(self) -> bytes:
        return COUNTS.pack(
            self.blobs,
            self.bytes_live,
            self.bytes_taken,
            self.bytes_allocated,
            self.end,
            self.is_sealed,
            ~(self.end + self.is_sealed),
        )


def decode_counts(value: bytes) -> SegmentCounts:
    """Decode a row of the table of segments; zeros for an absent one. A damaged `end` is unknown, because recovery
    cuts a segment there."""
    if len(value) == _RELEASED_COUNTS_BYTES:
        value += value[-8:]
    blobs, live, taken, allocated, end, is_sealed, check = COUNTS.unpack(value.ljust(COUNTS.size, b"\0"))
    if check != ~(end + is_sealed):
        return SegmentCounts(blobs, live, taken, allocated)
    return SegmentCounts(blobs, live, taken, allocated, end, is_sealed)


class DeviceTotals(NamedTuple):
    """Sums over all segments. `digest`: the XOR of `entry_digest` over all entries."""

    blobs: int = 0
    bytes_live: int = 0
    bytes_allocated: int = 0
    segments: int = 0
    digest: int = 0


def decode_totals(value: bytes) -> DeviceTotals:
    """Decode the totals; zeros if they are absent."""
    return DeviceTotals(*TOTALS.unpack(value)) if value else DeviceTotals()


def read_space(tables: CurrentTables | SavedTables, totals: bytes) -> SegmentSpace | None:
    """The sums over all segments; None if they must be counted again. They are stored with a copy of the encoded
    `totals`, because release 0.4.0 changes only those."""
    value = tables.get(META, _SPACE_KEY)
    if value[_SPACE.size :] != totals:
        return None
    return SegmentSpace(*_SPACE.unpack_from(value)) if value else SegmentSpace()


def count_space(tables: CurrentTables | SavedTables) -> SegmentSpace:
    """Compute the sums from the row of every segment."""
    total = SegmentSpace()
    for _, value in tables.scan(SEGMENTS):
        total = _replace_part(total, SegmentSpace(), decode_counts(value).space)
    return total


def write_space(tables: CurrentTables | SavedTables, space: SegmentSpace, totals: bytes) -> None:
    """See `read_space`."""
    tables.put(META, _SPACE_KEY, _SPACE.pack(*space) + totals)


def _replace_part(total: SegmentSpace, old: SegmentSpace, new: SegmentSpace) -> SegmentSpace:
    return SegmentSpace(*[size - before + after for size, before, after in zip(total, old, new, strict=True)])


class IndexChange:
    """The changes of one transaction. `finish` writes each affected counter once."""

    def __init__(self, tables: CurrentTables | SavedTables) -> None:
        self.tables = tables
        self._segments: dict[int, tuple[bytes, SegmentCounts]] = {}
        self._digest = 0

    def segment(self, segment_id: int) -> SegmentCounts:
        """The counts of a segment, to be changed in place. A segment whose counts are all zero is removed."""
        if segment_id not in self._segments:
            stored = self.tables.get(SEGMENTS, segment_id.to_bytes(8))
            self._segments[segment_id] = stored, decode_counts(stored)
        return self._segments[segment_id][1]

    def replace(self, blob_id: BlobId, old: bytes, new: bytes) -> None:
        """Change an entry. Either value may be DELETED."""
        self.tables.put(BLOBS, blob_id, new)
        if old:
            self.count(blob_id, old, -1)
        if new:
            self.count(blob_id, new, 1)

    def count(self, blob_id: BlobId, value: bytes, sign: int) -> None:
        """Count an entry that was added (`sign` 1) or removed (-1)."""
        segment_id, _, length, _, _ = ENTRY.unpack(value)
        counts = self.segment(segment_id)
        counts.blobs += sign
        counts.bytes_live += sign * length
        counts.bytes_taken += sign * record_size(length)
        self._digest ^= entry_digest(blob_id, value)

    def finish(self) -> None:
        tables, stored_totals = self.tables, self.tables.get(META, TOTALS_KEY)
        blobs, live, allocated, segments, digest = decode_totals(stored_totals)
        space = stored_space = read_space(tables, stored_totals)
        for segment_id, (stored, new) in self._segments.items():
            key, old = segment_id.to_bytes(8), decode_counts(stored)
            if new == old:
                continue
            value = new.encode() if new.blobs or new.end or new.bytes_allocated else DELETED
            tables.put(SEGMENTS, key, value)
            if new.is_sparse != old.is_sparse:
                tables.put(SPARSE, key, b"1" if new.is_sparse else DELETED)
            blobs += new.blobs - old.blobs
            live += new.bytes_live - old.bytes_live
            allocated += new.bytes_allocated - old.bytes_allocated
            segments += bool(value) - bool(stored)
            if space is not None:
                space = _replace_part(space, old.space, new.space)
        if (totals := TOTALS.pack(blobs, live, allocated, segments, digest ^ self._digest)) != stored_totals:
            tables.put(META, TOTALS_KEY, totals)
        if space is not None and (space, totals) != (stored_space, stored_totals):
            write_space(tables, space, totals)
