"""Compression on a server without `devices`, whose chunks have no storage profile.

As with profiles, a blob that is shorter than its chunk is compressed, so the database does not record it. The blob is a
table followed by one zstd frame for every FRAME_BYTES of the chunk, so a read decompresses only the frames that it
needs. The table is a skippable zstd frame: magic, size, the chunk's length, and the end of each frame after the table,
each as 4 bytes, little endian.
"""

import struct
from collections.abc import Callable, Iterator, Mapping, Sequence
from itertools import accumulate
from types import TracebackType
from typing import Final, Protocol

from app.core import limits
from app.core.errors import Corrupt
from app.core.model import BlobId
from app.ports.storage import BlobFootprint, BlobName, ChunkReader, ChunkStoreStats, Compressor
from app.runtime.tasks import ThreadPool
from app.services.placement.former_disk import FormerChunks
from app.services.placement.fragments import saves_enough

FRAME_BYTES: Final = 256 * limits.KIB  # part of the stored format; one frame is decompressed in about 0.2 ms
_MAGIC: Final = 0x184D2A5A
_SAMPLE_BYTES: Final = 8 * limits.KIB  # small enough to compress without a native thread


class IndexedChunks(FormerChunks, Protocol):
    """The store of the one device in the data directory."""

    def stored_lengths(self, blob_ids: Sequence[BlobId]) -> Mapping[BlobId, int]:
        """The length of each blob that the store has. No blob is read."""
        ...


class CompressedDisk:
    """app.ports.storage.ChunkStore over `disk`, which it closes. It always reads compressed blobs, and writes them if
    `compresses`. `compressor()` is called on use, so a server without such blobs never loads the library."""

    def __init__(
        self, disk: IndexedChunks, compressor: Callable[[], Compressor], offload: ThreadPool, *, compresses: bool
    ) -> None:
        self.disk = disk
        self._compressor = compressor
        self._offload = offload
        self._compresses = compresses

    def put(self, name: BlobName, data: memoryview) -> None:
        """See ChunkStore."""
        if self._compresses and _is_promising(self._compressor(), data):
            packed = self._offload.call(_pack, self._compressor(), data)
            data = memoryview(packed) if saves_enough(packed, data) else data
        self.disk.put(name, data)

    def open(self, blob_id: BlobId, length: int = 0) -> ChunkReader:
        """See ChunkStore. A chunk that is not compressed gets the disk's own reader, and so is sent with sendfile."""
        stored = self.disk.open(blob_id)
        if length in (0, stored.length):
            return stored
        try:
            return _FrameReader(stored, length, self._compressor(), self._offload)
        except BaseException:
            stored.close()
            raise

    def stored_lengths(self, blob_ids: Sequence[BlobId]) -> Mapping[BlobId, int]:
        """See IndexedChunks."""
        return self.disk.stored_lengths(blob_ids)

    def has_many(self, blob_ids: Sequence[BlobId]) -> list[bool]:
        """See FormerChunks."""
        return self.disk.has_many(blob_ids)

    def delete(self, blob_id: BlobId) -> bool:
        """See ChunkStore."""
        return self.disk.delete(blob_id)

    def delete_many(self, blob_ids: list[BlobId]) -> list[bool]:
        """See ChunkStore."""
        return self.disk.delete_many(blob_ids)

    def footprints(self, blob_ids: Sequence[BlobId]) -> list[BlobFootprint]:
        """See ChunkStore."""
        return self.disk.footprints(blob_ids)

    def names(self, after: BlobId = b"") -> Iterator[BlobName]:
        """See ChunkStore."""
        return self.disk.names(after)

    def maintain(self) -> int:
        """See ChunkStore."""
        return self.disk.maintain()

    def stats(self) -> ChunkStoreStats:
        """See ChunkStore."""
        return self.disk.stats()

    def bytes_free(self) -> int:
        """See ChunkStore."""
        return self.disk.bytes_free()

    def close(self) -> None:
        """See ChunkStore."""
        self.disk.close()


def _is_promising(compressor: Compressor, chunk: memoryview) -> bool:
    """Whether a sample from the middle compresses or, in a large chunk, one from its first or last quarter. The start
    is avoided, because media files begin with compressible headers."""
    if len(chunk) < limits.COMPRESS_BYTES_MIN:
        return False
    quarters = (2, 1, 3) if len(chunk) > 4 * FRAME_BYTES else (2,)
    starts = (max(0, len(chunk) * quarter // 4 - _SAMPLE_BYTES // 2) for quarter in quarters)
    samples = (chunk[start : start + _SAMPLE_BYTES] for start in starts)
    return any(saves_enough(compressor.compress(sample), sample) for sample in samples)


def _table(length: int) -> struct.Struct:
    return struct.Struct(f"<{3 + -(-length // FRAME_BYTES)}I")


def _pack(compressor: Compressor, chunk: memoryview) -> bytes:
    frames = [compressor.compress(chunk[start : start + FRAME_BYTES]) for start in range(0, len(chunk), FRAME_BYTES)]
    table = _table(len(chunk))
    return b"".join([table.pack(_MAGIC, table.size - 8, len(chunk), *accumulate(map(len, frames))), *frames])


class _FrameReader:
    """app.ports.storage.ChunkReader on a compressed blob. It keeps no data between reads."""

    def __init__(self, stored: ChunkReader, length: int, compressor: Compressor, offload: ThreadPool) -> None:
        """Raises Corrupt unless the blob is a compressed chunk of this length."""
        self.length = length
        self._stored = stored
        self._compressor = compressor
        self._offload = offload
        table, wrong = _table(length), Corrupt(f"the blob has {stored.length} bytes, expected {length}")
        if not table.size < stored.length < length:
            raise wrong
        magic, _, declared, *ends = table.unpack(stored.read(0, table.size))
        self._bounds = [table.size + end for end in (0, *ends)]
        if (magic, declared, self._bounds[-1]) != (_MAGIC, length, stored.length) or ends != sorted(ends):
            raise wrong

    def read(self, offset: int, length: int) -> memoryview:
        """See ChunkReader."""
        self.span(offset, length)
        if not length:
            return memoryview(b"")
        first, end = offset // FRAME_BYTES, -(-(offset + length) // FRAME_BYTES)
        packed = self._stored.read(self._bounds[first], self._bounds[end] - self._bounds[first])
        data = (
            self._unpack(packed, first, end)
            if end - first == 1
            else self._offload.call(self._unpack, packed, first, end)
        )
        start = offset - first * FRAME_BYTES
        return memoryview(data)[start : start + length]

    def _unpack(self, packed: memoryview, first: int, end: int) -> bytes:
        base = self._bounds[first]
        return b"".join(
            self._compressor.decompress(
                packed[self._bounds[number] - base : self._bounds[number + 1] - base],
                min(FRAME_BYTES, self.length - number * FRAME_BYTES),
            )
            for number in range(first, end)
        )

    def span(self, offset: int, length: int) -> None:
        """None: no file has the uncompressed bytes."""
        if offset < 0 or length < 0 or offset + length > self.length:
            raise ValueError(f"[{offset}, {offset + length}) is not within a blob of {self.length} bytes")

    def close(self) -> None:
        """See ChunkReader."""
        self._stored.close()

    def __enter__(self) -> "_FrameReader":
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, at: TracebackType | None) -> None:
        self.close()
