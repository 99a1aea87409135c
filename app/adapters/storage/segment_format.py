"""The format of segments and their records, as pure functions.

- A segment is a first page, then records. A record is a head page with the block table, then the payload, padded to
  whole pages. One process appends to a segment; sealing it cuts the file and writes an end mark (contents.py).
- What changes in place (a record marked dead, the end mark) is within one 512-byte sector: writing it is atomic.

Format: docs/internals/storage.md.
"""

import hashlib
import struct
from dataclasses import dataclass
from typing import NamedTuple

from app.core.checksums import block_checksums
from app.core.limits import (
    BLOCK_BYTES,
    CHUNK_BYTES_MAX,
    COMPACT_SOURCES_MAX,
    RECORD_ALIGN_BYTES,
)
from app.ports.storage import BlobName

FORMAT = 1
PAGE = RECORD_ALIGN_BYTES
KEY_BYTES = 16
OFFSET_MAX = 1 << 62  # system calls refuse larger offsets, which only a damaged entry has
_SEAL_BYTES = 16
_RECORD = struct.Struct(">4sHHII4x16s32s16s8s20x")
_SEGMENT = struct.Struct(f">8sHHQ{KEY_BYTES}s")
_END = struct.Struct(">8sQ")
_RECORD_MAGIC = b"ZREC"
_SEGMENT_MAGIC = b"ZAPFSSEG"
_END_MAGIC = b"ZAPFSEND"
_DEAD = 1

HEAD_BYTES = _RECORD.size + _SEAL_BYTES
"""Bytes of a record's head without its block table: within one sector, so that marking a record dead is atomic."""

END_OFFSET = 1024
"""Offset of a segment's end mark, which has a sector of its own in the first page."""

_BACKUP_OFFSET = 2048
_SECTOR = 512
_PADDING = memoryview(bytes(PAGE))


class RecordLocation(NamedTuple):
    """Where a record starts and how long its payload is, in bytes."""

    segment_id: int
    offset: int
    length: int

    @property
    def end(self) -> int:
        """The offset of the next record."""
        return self.offset + record_size(self.length)


class IndexEntry(NamedTuple):
    """A blob and its location."""

    name: BlobName
    place: RecordLocation


class SegmentSize(NamedTuple):
    """Where the records of a segment end, and the bytes that its file occupies."""

    end: int
    bytes_allocated: int


@dataclass(frozen=True, slots=True)
class RecordHead:
    """A record's head. `batch`: number of its group commit within the segment. `table_digest`: of the block table."""

    name: BlobName
    length: int
    batch: int
    dead: bool
    table_digest: bytes

    @property
    def size(self) -> int:
        """Bytes of the whole record in its segment."""
        return record_size(self.length)


@dataclass(frozen=True, slots=True)
class SegmentHead:
    """A segment's id and checksum key. `replaces`: segments whose live records were all copied into this one."""

    segment_id: int
    key: bytes
    replaces: tuple[int, ...] = ()


def record_size(length: int) -> int:
    """Bytes of the record of a payload of `length` bytes: a head page, then the payload padded to whole pages."""
    return PAGE + -(-length // PAGE) * PAGE


def block_count(length: int) -> int:
    """Entries of the block table of a payload of `length` bytes."""
    return -(-length // BLOCK_BYTES)


def encode_record_head(segment: SegmentHead, offset: int, head: RecordHead) -> bytes:
    """The HEAD_BYTES of a record at `offset` of `segment`; the block table follows them."""
    name = head.name
    flags = _DEAD if head.dead else 0
    fields = (FORMAT, flags, head.length, head.batch, name.blob_id, name.chunk_id, name.ref_id, head.table_digest)
    body = _RECORD.pack(_RECORD_MAGIC, *fields)
    return body + _keyed_digest(body, segment.key, segment.segment_id, offset)


def head_page(head: bytes, table: bytes) -> bytes:
    """A record's first page: head and block table."""
    return (head + table).ljust(PAGE, b"\0")


def padding(length: int) -> memoryview:
    """The zeros that pad a payload of `length` bytes to whole pages."""
    return _PADDING[: -length % PAGE]


def decode_record_head(segment: SegmentHead, offset: int, data: bytes) -> RecordHead | None:
    """The record head at the start of `data`, or None when it does not belong to this segment and offset."""
    if data[:4] != _RECORD_MAGIC or len(data) < HEAD_BYTES:
        return None
    body = data[: _RECORD.size]
    if data[_RECORD.size : HEAD_BYTES] != _keyed_digest(body, segment.key, segment.segment_id, offset):
        return None
    _, version, flags, length, batch, blob_id, chunk_id, ref_id, digest = _RECORD.unpack(body)
    if version != FORMAT or not 0 < length <= CHUNK_BYTES_MAX:
        return None
    return RecordHead(BlobName(blob_id, chunk_id, ref_id), length, batch, bool(flags & _DEAD), digest)


def decode_table(head: RecordHead, page: bytes) -> bytes | None:
    """The block table in a record's head page, 8 bytes a block, or None when it is damaged."""
    table = page[HEAD_BYTES : HEAD_BYTES + 8 * block_count(head.length)]
    return table if table_digest(table) == head.table_digest else None


def table_digest(table: bytes) -> bytes:
    """The 8-byte checksum of a block table."""
    return block_checksums(table)[:8]


def damaged_block(table: bytes, first: int, data: memoryview) -> int | None:
    """The number of the first block of `data` that does not match the table, or None.

    `data` starts at block `first` and holds whole blocks; only a payload's last block may be short.
    """
    expected = table[8 * first : 8 * (first + block_count(len(data)))]
    actual = block_checksums(data)
    if actual == expected:
        return None
    return next(first + at // 8 for at in range(0, len(actual), 8) if actual[at : at + 8] != expected[at : at + 8])


def encode_segment_head(head: SegmentHead) -> bytes:
    """The first page of a new segment: its head, twice, and no end mark yet."""
    if len(head.replaces) > COMPACT_SOURCES_MAX:
        raise ValueError(f"a segment replaces at most {COMPACT_SOURCES_MAX} segments, not {len(head.replaces)}")
    body = _SEGMENT.pack(_SEGMENT_MAGIC, FORMAT, len(head.replaces), head.segment_id, head.key)
    body += b"".join(source.to_bytes(8, "big") for source in head.replaces)
    sector = body.ljust(_SECTOR - _SEAL_BYTES, b"\0")
    sector += _keyed_digest(sector, head.key, head.segment_id, 0)
    return (sector.ljust(_BACKUP_OFFSET, b"\0") + sector).ljust(PAGE, b"\0")


def decode_segment_head(page: bytes) -> SegmentHead | None:
    """The head in a segment's first page, from the backup when the original is damaged. None when both are."""
    return _decode_segment_sector(page[:_SECTOR]) or _decode_segment_sector(
        page[_BACKUP_OFFSET : _BACKUP_OFFSET + _SECTOR]
    )


def encode_end(head: SegmentHead, end: int) -> bytes:
    """The end mark of a sealed segment of `end` bytes. It is written at END_OFFSET."""
    body = _END.pack(_END_MAGIC, end)
    return body + _keyed_digest(body, head.key, head.segment_id, END_OFFSET)


def decode_end(head: SegmentHead, page: bytes) -> int | None:
    """The length of a sealed segment, from its first page. None when it is not sealed or the mark is damaged."""
    data = page[END_OFFSET : END_OFFSET + _END.size + _SEAL_BYTES]
    body = data[: _END.size]
    if data[:8] != _END_MAGIC or data[_END.size :] != _keyed_digest(body, head.key, head.segment_id, END_OFFSET):
        return None
    return int(_END.unpack(body)[1])


def _decode_segment_sector(sector: bytes) -> SegmentHead | None:
    if len(sector) < _SECTOR or sector[:8] != _SEGMENT_MAGIC:
        return None
    _, version, count, segment_id, key = _SEGMENT.unpack_from(sector)
    body = sector[: _SECTOR - _SEAL_BYTES]
    if (
        version != FORMAT
        or count > COMPACT_SOURCES_MAX
        or sector[len(body) :] != _keyed_digest(body, key, segment_id, 0)
    ):
        return None
    ids = (sector[at : at + 8] for at in range(_SEGMENT.size, _SEGMENT.size + 8 * count, 8))
    return SegmentHead(segment_id, key, tuple(int.from_bytes(source, "big") for source in ids))


def _keyed_digest(body: bytes, key: bytes, segment_id: int, offset: int) -> bytes:
    place = segment_id.to_bytes(8, "big") + offset.to_bytes(8, "big")
    return hashlib.blake2b(body, key=key, digest_size=_SEAL_BYTES, salt=place).digest()
