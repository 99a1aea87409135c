"""HighwayHash-256, with which MinIO protects blocks of data.

No implementation on PyPI installs without a compiler. This one hashes only a few MB/s, so it is used where MD5 cannot
show that data is intact.
"""

import struct
from collections.abc import Sequence
from operator import itemgetter
from typing import Final

_MASK: Final = (1 << 64) - 1
_HALF: Final = (1 << 32) - 1
_LANES: Final = struct.Struct("<4Q")
_INITIAL: Final = (
    (0xDBE6D5D5FE4CCE2F, 0xA4093822299F31D0, 0x13198A2E03707344, 0x243F6A8885A308D3),
    (0x3BD39E10CB0EF593, 0xC0ACF169B5F18A8C, 0xBE5466CF34E90C6C, 0x452821E638D01377),
)
_ORDER: Final = (3, 12, 2, 5, 14, 1, 15, 0, 11, 4, 10, 13, 9, 6, 8, 7)
_ZIPPER: Final = itemgetter(*_ORDER, *(16 + at for at in _ORDER))


class _State:
    def __init__(self, key: bytes) -> None:
        self.mul0, self.mul1 = map(list, _INITIAL)
        self.v0 = [one ^ lane for one, lane in zip(self.mul0, _LANES.unpack(key), strict=True)]
        self.v1 = [one ^ _swapped(lane) for one, lane in zip(self.mul1, _LANES.unpack(key), strict=True)]

    def update(self, packet: Sequence[int]) -> None:
        v0, v1, mul0, mul1 = self.v0, self.v1, self.mul0, self.mul1
        for at in range(4):
            v1[at] = one = (v1[at] + mul0[at] + packet[at]) & _MASK
            mul0[at] ^= (one & _HALF) * (v0[at] >> 32)
            v0[at] = other = (v0[at] + mul1[at]) & _MASK
            mul1[at] ^= (other & _HALF) * (one >> 32)
        for source, target in ((v1, v0), (v0, v1)):
            for at, lane in enumerate(_LANES.unpack(bytes(_ZIPPER(_LANES.pack(*source))))):
                target[at] = (target[at] + lane) & _MASK

    def update_remainder(self, rest: bytes) -> None:
        size, whole = len(rest), len(rest) & ~3
        self.v0 = [(lane + (size << 32) + size) & _MASK for lane in self.v0]
        self.v1 = [_rotated(lane >> 32, size) << 32 | _rotated(lane & _HALF, size) for lane in self.v1]
        packet = bytearray(rest[:whole].ljust(32, b"\0"))
        if size >= 16:
            packet[28:] = rest[-4:]
        elif tail := rest[whole:]:
            packet[16:19] = tail[0], tail[len(tail) // 2], tail[-1]
        self.update(_LANES.unpack(packet))


def highway_hash(key: bytes, data: bytes) -> bytes:
    """The key and the result have 32 bytes."""
    state, whole = _State(key), len(data) & ~31
    for packet in _LANES.iter_unpack(data[:whole]):
        state.update(packet)
    if data[whole:]:
        state.update_remainder(data[whole:])
    for _ in range(10):
        state.update([_swapped(state.v0[at]) for at in (2, 3, 0, 1)])
    digest = b""
    for at in (0, 2):
        low, high = _sum(state.v0, state.mul0, at), _sum(state.v1, state.mul1, at) % (1 << 126)
        digest += (low ^ high << 1 ^ high << 2).to_bytes(16, "little")
    return digest


def _sum(one: Sequence[int], other: Sequence[int], at: int) -> int:
    return (one[at] + other[at]) & _MASK | ((one[at + 1] + other[at + 1]) & _MASK) << 64


def _swapped(lane: int) -> int:
    return lane >> 32 | (lane & _HALF) << 32


def _rotated(half: int, bits: int) -> int:
    return (half << bits | half >> (32 - bits)) & _HALF
