"""A range of a compressed chunk is read without the rest, in a form that earlier releases read as a whole."""

from dataclasses import replace
from random import Random

import pytest
import zstandard

from app.adapters.storage.codecs import Zstd
from app.core.limits import CHUNK_BYTES_MAX, KIB, MIB
from app.core.placement.cluster_map import ZSTD, erasure_coded_profile, replicated_profile
from app.services.placement import seekable
from app.services.placement.seekable import PIECE_BYTES, PieceTable
from tests.support.storage.memory_cluster import placed

PROFILES = [
    replace(profile, compression=ZSTD)
    for profile in (replicated_profile(1, "STANDARD", 2), erasure_coded_profile(1, "STANDARD", 8, 3))
]


def text(length, seed=1):
    """It compresses to about a third, and has the runs for which zstd repeats earlier offsets."""
    random = Random(seed)
    words = [random.randbytes(4).hex().encode() + b" " * random.randrange(1, 9) for _ in range(4_000)]
    return b"".join(random.choices(words, k=length // 9 + 1))[:length]


def half_random(length):
    return Random(2).randbytes(length // 2).ljust(length, b"a")


def read_range(env, data, offset, length):
    """The bytes that were read from devices for it."""
    for device in env.devices.values():
        device.calls.clear()
    with env.store.open(env.name(1).blob_id, len(data)) as reader:
        assert reader.read(offset, length) == data[offset : offset + length]
    return sum(size for device in env.devices.values() for what, _, size in device.calls if what == "read")


@pytest.mark.parametrize("profile", PROFILES, ids=["copies", "coded"])
def test_range_of_16_kib_reads_less_than_512_kib(profile):
    data = text(8 * MIB)
    with placed(profile, profile.width) as env:
        env.put(1, data=data)
        for offset in (0, PIECE_BYTES - 1, 3 * MIB + 5, len(data) - 16 * KIB):
            assert read_range(env, data, offset, 16 * KIB) < 512 * KIB
        assert read_range(env, data, 0, len(data)) > MIB
        env.stop(env.homes(1)[0])
        assert read_range(env, data, 7, 16 * KIB) < 2 * MIB


@pytest.mark.parametrize("length", [2 * PIECE_BYTES + 1, 3 * PIECE_BYTES, MIB + 12_345, CHUNK_BYTES_MAX])
@pytest.mark.parametrize("make", [text, bytes, half_random])
def test_every_piece_is_readable_alone_and_the_whole_is_one_frame(length, make):
    data = make(length)
    stored = seekable.pack(Zstd(), data) + bytes(15)
    assert zstandard.get_frame_parameters(stored).content_size == length
    assert zstandard.ZstdDecompressor().decompress(stored, allow_extra_data=True) == data  # as in 0.4.0
    table = PieceTable.find(stored[-seekable.TAIL_BYTES :], length)
    for offset in range(0, length, PIECE_BYTES):
        size = min(PIECE_BYTES, length - offset)
        start, end = table.stored_range(offset, size)
        assert table.unpack(Zstd(), memoryview(stored)[start:end], offset, size) == data[offset : offset + size]


@pytest.mark.parametrize("profile", PROFILES, ids=["copies", "coded"])
def test_chunk_of_an_earlier_release_is_read_whole(profile, monkeypatch):
    data = text(2 * MIB)
    with placed(profile, profile.width) as env:
        with monkeypatch.context() as earlier:
            earlier.setattr(seekable, "pack", Zstd.compress)
            env.put(1, data=data)
        assert read_range(env, data, MIB, 16 * KIB) >= len(Zstd().compress(data))


def test_piece_that_does_not_match_its_checksum_is_never_returned(monkeypatch):
    data = text(2 * MIB)
    with placed(PROFILES[0], 2) as env:
        env.put(1, data=data)
        monkeypatch.setattr(Zstd, "decompress_piece", lambda _, blocks, length: bytes(length))
        assert read_range(env, data, MIB, 16 * KIB) > 256 * KIB
