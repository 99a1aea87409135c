"""The stored form of a compressed chunk in a storage profile, of which a range can be read without the rest.

It is one zstd frame, which every release reads as a whole. In a large chunk, the blocks of each PIECE_BYTES do not
refer to earlier ones, and a table follows the frame. The table has, for each piece, its end in the stored bytes and the
CRC-32 of its data; then the start of the first piece, the CRC-32 of the table so far, and _MAGIC. Numbers are unsigned,
of 32 bits, and little-endian. Erasure coding may append zeros.
"""

import struct
from dataclasses import dataclass
from itertools import accumulate, chain
from typing import Final
from zlib import crc32

from app.core.errors import Corrupt
from app.core.limits import KIB
from app.ports.storage import Compressor

PIECE_BYTES: Final = 256 * KIB  # part of the stored format
TAIL_BYTES: Final = 4 * KIB  # has the table of the largest chunk, and the padding of the widest profile
_WHOLE_BYTES_MAX: Final = 2 * PIECE_BYTES  # zstd does not divide less into independent pieces
_MAGIC: Final = b"ZAPFSEEK"


def has_pieces(length: int) -> bool:
    """Whether a chunk of this length gets a table when it is compressed. Before 0.5.0, none did."""
    return length > _WHOLE_BYTES_MAX


def pack(compressor: Compressor, chunk: bytes) -> bytes:
    """The stored form of a chunk."""
    if not has_pieces(len(chunk)):
        return compressor.compress(chunk)
    plain = [memoryview(chunk)[start : start + PIECE_BYTES] for start in range(0, len(chunk), PIECE_BYTES)]
    header, *pieces, ending = compressor.compress_pieces(plain)
    first, *ends = accumulate(map(len, (header, *pieces)))
    numbers = [*chain.from_iterable(zip(ends, map(crc32, plain), strict=True)), first]
    table = struct.pack(f"<{len(numbers)}I", *numbers)
    return b"".join([header, *pieces, ending, table, crc32(table).to_bytes(4, "little"), _MAGIC])


@dataclass(frozen=True, slots=True)
class PieceTable:
    """The pieces of a chunk of `length` bytes. `bounds`: where each starts in the stored bytes, and the last ends."""

    length: int
    bounds: tuple[int, ...]
    checksums: tuple[int, ...]

    @classmethod
    def find(cls, tail: bytes, length: int) -> "PieceTable | None":
        """From the last stored bytes of a chunk; None if they are no table."""
        count = 2 * -(-length // PIECE_BYTES) + 1
        tail = tail.rstrip(b"\0")
        table = tail[-(4 * count + 4 + len(_MAGIC)) : -(4 + len(_MAGIC))]
        if len(table) != 4 * count or not tail.endswith(crc32(table).to_bytes(4, "little") + _MAGIC):
            return None
        *pairs, first = struct.unpack(f"<{count}I", table)
        return cls(length, (first, *pairs[::2]), tuple(pairs[1::2]))

    def stored_range(self, offset: int, length: int) -> tuple[int, int]:
        """The start and end of the stored bytes that a range of the chunk needs."""
        numbers = _pieces_of(offset, length)
        return self.bounds[numbers.start], self.bounds[numbers.stop]

    def unpack(self, compressor: Compressor, stored: memoryview, offset: int, length: int) -> memoryview:
        """A range of the chunk, from the bytes of its `stored_range`. Raises Corrupt."""
        numbers = _pieces_of(offset, length)
        base = self.bounds[numbers.start]
        pieces = []
        for number in numbers:
            blocks = stored[self.bounds[number] - base : self.bounds[number + 1] - base]
            piece = compressor.decompress_piece(blocks, min(PIECE_BYTES, self.length - number * PIECE_BYTES))
            if crc32(piece) != self.checksums[number]:
                raise Corrupt("a piece of a compressed chunk does not match its checksum")
            pieces.append(piece)
        return memoryview(b"".join(pieces))[offset % PIECE_BYTES :][:length]


def _pieces_of(offset: int, length: int) -> range:
    return range(offset // PIECE_BYTES, -(-(offset + length) // PIECE_BYTES))
