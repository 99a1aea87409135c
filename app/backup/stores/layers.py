"""The database of a checkpoint, as a stack of immutable layers. Each has the blocks that differ from those below it.

    NAME.blocks    one zstd frame for each block
    NAME.index     for each block, in ascending order: its number, its stored length, and its BLAKE3 hash

Indexes are merged as streams, so memory does not grow with the database. Functions block, and raise OSError and
Corrupt. Manual: docs/internals/backup.md.
"""

import heapq
import os
import struct
from collections.abc import Iterator, Sequence
from contextlib import ExitStack
from itertools import groupby
from pathlib import Path
from typing import Final, NamedTuple

import zstandard
from blake3 import blake3

from app.backup.stores.files import private_opener
from app.backup.stores.snapshot import file_digest
from app.core.errors import Corrupt
from app.runtime.durable_files import write_whole

BLOCK_BYTES: Final = 16 << 10  # part of the format
_ENTRY: Final = struct.Struct(">II32s")
_INDEX_READ_BYTES: Final = 512 * _ENTRY.size
_SYNC_BYTES: Final = 32 << 20  # so that a commit's sync on the same disk never waits for more

HashedBlock = tuple[bytes, memoryview]


class _Entry(NamedTuple):
    """A version of a block. `depth`: 0 for the top layer."""

    number: int
    depth: int
    start: int
    stored: int
    digest: bytes


def file_names(layer: str) -> tuple[str, str]:
    """The blocks and the index of a layer."""
    return f"{layer}.blocks", f"{layer}.index"


def hash_blocks(data: bytes) -> list[HashedBlock]:
    """Split a piece of the database that begins at a block boundary."""
    blocks = (memoryview(data)[start : start + BLOCK_BYTES] for start in range(0, len(data), BLOCK_BYTES))
    return [(blake3(block).digest(), block) for block in blocks]


def read_blocks(directory: Path, layers: Sequence[str]) -> Iterator[bytes]:
    """The topmost version of each block, verified, in order. `layers`: lowest first. After the database has shrunk,
    blocks beyond its end follow."""
    decompressor = zstandard.ZstdDecompressor()
    with ExitStack() as stack:
        files = [stack.enter_context((directory / file_names(name)[0]).open("rb", 0)) for name in reversed(layers)]
        for entry in _merged(directory, layers):
            file = files[entry.depth]
            try:
                block = decompressor.stream_reader(os.pread(file.fileno(), entry.stored, entry.start)).read(BLOCK_BYTES)
            except zstandard.ZstdError as error:
                raise Corrupt(f"{file.name}: {error}") from error
            if blake3(block).digest() != entry.digest:
                raise Corrupt(f"{file.name}: checksum mismatch")
            yield block


def _merged(directory: Path, layers: Sequence[str]) -> Iterator[_Entry]:
    indexes = [_entries(directory / file_names(name)[1], depth) for depth, name in enumerate(reversed(layers))]
    return (next(versions) for _, versions in groupby(heapq.merge(*indexes), lambda entry: entry.number))


def _entries(path: Path, depth: int) -> Iterator[_Entry]:
    """The file is not kept open, because there may be hundreds on each of several disks."""
    start = 0
    for offset in range(0, path.stat().st_size, _INDEX_READ_BYTES):
        with path.open("rb") as file:
            file.seek(offset)
            data = file.read(_INDEX_READ_BYTES)
        if len(data) % _ENTRY.size:
            raise Corrupt(f"{path} is truncated")
        for number, stored, digest in _ENTRY.iter_unpack(data):
            yield _Entry(number, depth, start, stored, digest)
            start += stored


class LayerWriter:
    """Writes the layer `name` on top of the layers `below`, whose indexes the caller has verified."""

    def __init__(self, directory: Path, name: str, below: Sequence[str]) -> None:
        self._directory = directory
        self._name = name
        self._below = _merged(directory, below)
        self._compressor = zstandard.ZstdCompressor(level=1)
        self._hashes = blake3(), blake3()
        self._next = self._synced_bytes = self.stored_bytes = 0
        with ExitStack() as stack:
            paths = (directory / each for each in file_names(name))
            self._files = [stack.enter_context(open(path, "xb", 0, opener=private_opener)) for path in paths]
            self.close = stack.pop_all().close

    def encode(self, blocks: Sequence[HashedBlock]) -> tuple[bytes, bytes]:
        """The argument of `append` for the next blocks of the database."""
        frames, entries = [], []
        for number, (digest, block) in enumerate(blocks, self._next):
            old = next(self._below, None)
            if old is None or (old.number, old.digest) != (number, digest):
                frames.append(self._compressor.compress(block))
                entries.append(_ENTRY.pack(number, len(frames[-1]), digest))
        self._next += len(blocks)
        return b"".join(frames), b"".join(entries)

    def append(self, encoded: tuple[bytes, bytes]) -> None:
        """Write changed blocks and their index entries."""
        for file, hashing, data in zip(self._files, self._hashes, encoded, strict=True):
            write_whole(file.fileno(), data)
            hashing.update(data)
            self.stored_bytes += len(data)
        if self.stored_bytes - self._synced_bytes >= _SYNC_BYTES:
            self.sync()

    def sync(self) -> None:
        """Make the layer durable, and evict it so that it is read back from the disk."""
        for file in self._files:
            os.fsync(file.fileno())
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
        self._synced_bytes = self.stored_bytes

    def digests(self) -> dict[str, str]:
        """BLAKE3 of what was written, by file name."""
        return {name: each.hexdigest() for name, each in zip(file_names(self._name), self._hashes, strict=True)}

    def read_back(self) -> Iterator[bytes]:
        """The verified blocks of this layer, after `sync`."""
        index = self._directory / file_names(self._name)[1]
        if file_digest(index) != self.digests()[index.name]:
            raise Corrupt(f"{index}: checksum mismatch")
        return read_blocks(self._directory, [self._name])
