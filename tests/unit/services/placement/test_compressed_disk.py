"""Compression on the one device of a server without `devices`."""

import random
from collections.abc import Iterator
from pathlib import Path

import pytest
import zstandard

from app.adapters.storage.codecs import Zstd
from app.adapters.storage.store import SegmentStore
from app.core.errors import Corrupt
from app.core.limits import CHUNK_BYTES_MAX, MIB
from app.runtime.tasks import ThreadPool
from app.services.placement.compressed_disk import FRAME_BYTES, CompressedDisk
from tests.support.storage.chunk_stores import device_at, name_of, opened, payload_of, read_all

NAME = name_of(1)


class CountingZstd(Zstd):
    compressed = 0
    decompressed = 0

    def compress(self, data: bytes | memoryview) -> bytes:
        self.compressed += len(data)
        return super().compress(data)

    def decompress(self, frame: bytes | memoryview, length: int) -> bytes:
        self.decompressed += length
        return super().decompress(frame, length)


@pytest.fixture
def disk(tmp_path: Path) -> Iterator[SegmentStore]:
    with opened(device_at(tmp_path)) as store:
        yield store


@pytest.fixture
def zstd() -> CountingZstd:
    return CountingZstd()


@pytest.fixture
def chunks(disk: SegmentStore, zstd: CountingZstd) -> Iterator[CompressedDisk]:
    offload = ThreadPool(1)
    yield CompressedDisk(disk, lambda: zstd, offload, compresses=True)
    offload.close()


@pytest.mark.parametrize("length", [4096, FRAME_BYTES - 1, FRAME_BYTES, FRAME_BYTES + 1, 5 * FRAME_BYTES + 7])
def test_every_range_of_a_compressed_chunk_is_read_back(
    chunks: CompressedDisk, disk: SegmentStore, length: int
) -> None:
    data, chance = payload_of(1, length), random.Random(length)
    chunks.put(NAME, memoryview(data))
    stored = read_all(disk, NAME.blob_id)
    assert len(stored) < length // 2
    assert zstandard.ZstdDecompressor().stream_reader(stored, read_across_frames=True).read() == data
    ranges = [(0, length), (length, 0), (length - 1, 1)]
    ranges += [(start, chance.randint(0, length - start)) for start in chance.sample(range(length), 20)]
    with chunks.open(NAME.blob_id, length) as reader:
        assert reader.span(0, length) is None
        for start, size in ranges:
            assert bytes(reader.read(start, size)) == data[start : start + size]


def test_small_range_decompresses_one_frame(chunks: CompressedDisk, zstd: CountingZstd) -> None:
    chunks.put(NAME, memoryview(payload_of(1, 2 * MIB)))
    with chunks.open(NAME.blob_id, 2 * MIB) as reader:
        reader.read(MIB + 5, 100)
    assert zstd.decompressed == FRAME_BYTES


def test_incompressible_chunk_is_only_sampled_and_keeps_its_span(chunks: CompressedDisk, zstd: CountingZstd) -> None:
    data = random.Random(1).randbytes(CHUNK_BYTES_MAX)
    chunks.put(NAME, memoryview(data))
    assert zstd.compressed < len(data) // 100
    with chunks.open(NAME.blob_id, len(data)) as reader:
        assert reader.span(0, len(data)) is not None


def test_chunk_whose_sample_misleads_is_stored_as_it_is(chunks: CompressedDisk, disk: SegmentStore) -> None:
    noise = random.Random(2).randbytes(MIB)
    data = noise[: MIB // 2] + bytes(16_384) + noise[MIB // 2 :]
    chunks.put(NAME, memoryview(data))
    assert read_all(disk, NAME.blob_id) == data


@pytest.mark.parametrize("is_compressed", [True, False])
@pytest.mark.parametrize("length", [10, 99_999, 100_001, MIB])
def test_blob_of_another_length_is_corrupt_and_released(
    chunks: CompressedDisk, disk: SegmentStore, length: int, is_compressed: bool
) -> None:
    (chunks if is_compressed else disk).put(NAME, memoryview(payload_of(1, 100_000)))
    with pytest.raises(Corrupt):
        chunks.open(NAME.blob_id, length)
    assert chunks.delete(NAME.blob_id)
