"""The checksums of the contents that consist of one chunk, so that the consistency check can compare them while it
reads the chunks in disk order.

A record has 12 bytes: 7 of the chunk's id, the algorithm, and 4 of the checksum. Two chunks with the same 7 bytes only
cost a second read, because a difference is confirmed before it is reported.
"""

from collections import defaultdict
from collections.abc import Iterator, Sequence
from typing import Final

from app.core.checksums import CLIENT_ALGORITHMS, hasher
from app.core.model import ChunkId

_BUCKETS: Final = 1 << 18
_TAG: Final = slice(4, 11)  # the first byte of an id may be a partition, and the last a profile
_TAG_BYTES: Final = 7
_DIGEST_BYTES: Final = 4
_RECORD_BYTES: Final = _TAG_BYTES + 1 + _DIGEST_BYTES


class ExpectedChecksums:
    """The table of one check. `differing`: the chunks that did not have an expected checksum."""

    def __init__(self) -> None:
        self._buckets: dict[int, bytearray] = defaultdict(bytearray)
        self.differing: set[ChunkId] = set()

    def add(self, chunk_id: ChunkId, algorithm: str, digest: bytes) -> None:
        """Expect a checksum of one of CLIENT_ALGORITHMS."""
        expected = bytes([CLIENT_ALGORITHMS.index(algorithm)]) + digest[:_DIGEST_BYTES]
        if expected not in self._of(chunk_id):
            self._buckets[_bucket_of(chunk_id)] += chunk_id[_TAG] + expected

    def compare(self, chunk_id: ChunkId, pieces: Sequence[memoryview]) -> None:
        """Take the verified bytes of a chunk. It may run in a native thread, but not during `add`."""
        for expected in self._of(chunk_id):
            hashing = hasher(CLIENT_ALGORITHMS[expected[0]])
            for piece in pieces:
                hashing.update(piece)
            if hashing.digest()[:_DIGEST_BYTES] != expected[1:]:
                self.differing.add(chunk_id)

    def _of(self, chunk_id: ChunkId) -> Iterator[bytes]:
        bucket, at = self._buckets.get(_bucket_of(chunk_id), b""), -1
        while (at := bucket.find(chunk_id[_TAG], at + 1)) >= 0:
            if not at % _RECORD_BYTES:
                yield bytes(bucket[at + _TAG_BYTES : at + _RECORD_BYTES])


def _bucket_of(chunk_id: ChunkId) -> int:
    return int.from_bytes(chunk_id[1:4], "big") % _BUCKETS
