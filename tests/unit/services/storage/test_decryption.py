"""Decryption of pieces that end anywhere, into reused buffers."""

import itertools
import random

import pytest

from app.core.encryption import FRAME_BYTES, STORED_FRAME_BYTES, DataKey, stored_size
from app.core.errors import Corrupt
from app.runtime.reused_memory import ReusedMemory
from app.services.storage.decryption import FrameDecryptor

KEY, REF = DataKey(b"k" * 32, b"b" * 16), b"r" * 16


def encrypted(plain):
    sealed = memoryview(bytearray(stored_size(len(plain))))
    KEY.frame_cipher(REF, len(plain)).seal(0, memoryview(plain), sealed)
    return sealed


@pytest.mark.parametrize("seed", range(30))
def test_pieces_may_end_anywhere_and_stay_valid_while_they_are_referenced(seed):
    chance, memory = random.Random(seed), ReusedMemory(1 << 24)
    plain = chance.randbytes(chance.choice([2, FRAME_BYTES, 20 * FRAME_BYTES, chance.randrange(2, 1_500_000)]))
    sealed = encrypted(plain)
    start, end = sorted(chance.sample(range(len(plain) + 1), 2)) if seed % 2 else (0, len(plain))
    low, high = FrameDecryptor(KEY, REF, len(plain), start, end).stored
    cuts = {low, low + 1, low + 2, min(high, low + STORED_FRAME_BYTES), high - 1, high, chance.randrange(low, high)}

    def decrypt():
        decryptor = FrameDecryptor(KEY, REF, len(plain), start, end)
        pieces = (sealed[first:last] for first, last in itertools.pairwise(sorted(cuts)))
        return [view for piece in pieces for view in decryptor.feed(piece, memory.take)]

    assert b"".join(decrypt()) == plain[start:end]
    sealed[chance.randrange(low, high)] ^= 1
    with pytest.raises(Corrupt):
        decrypt()


def test_a_long_read_needs_two_buffers():
    plain, memory = bytes(64 * FRAME_BYTES), ReusedMemory(1 << 24)
    pieces = FrameDecryptor(KEY, REF, len(plain), 0, len(plain)).feed(encrypted(plain), memory.take)
    assert sum(len(piece) for piece in pieces) == len(plain)
    assert memory.buffers == 2
