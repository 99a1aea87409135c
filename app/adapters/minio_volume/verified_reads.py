"""Reads ranges of MinIO's versions for clients. No block is returned before it has been verified.

A block hash proves one block at once, but is slow (highway_hash.py). An ETag proves only a whole version, but is 70
times as fast. So each block that is proved by its hash also pays for a step of the comparison with the ETag. Once that
has succeeded, blocks are compared with the digests that it has noted. The first byte never waits for the whole version.
"""

from collections import OrderedDict
from collections.abc import Callable, Iterator
from hashlib import md5
from itertools import islice
from typing import Any, Final

from gevent.lock import BoundedSemaphore
from xxhash import xxh3_64_digest

from app.adapters.minio_volume.drive import is_intact, read_block
from app.adapters.minio_volume.metadata import StoredVersion, Unreadable
from app.core.limits import MIB

_STEP_BYTES: Final = 32 * MIB  # MD5 needs half as long for them as the hash of one block
_DIGEST_BYTES: Final = 8
_BLOCKS_MAX: Final = 1 << 17  # of a version that is compared with its ETag: 1 MiB of digests
_VERSIONS_MAX: Final = 32  # whose comparison is remembered
_SUSPECT_BLOCKS: Final = 4  # verified before the first byte if the ETag differs, so that damage gets an error response


class _Comparison:
    """The comparison of a version with its ETag. `is_equal`: None until it has ended."""

    def __init__(self, path: str, version: StoredVersion) -> None:
        self.lock = BoundedSemaphore()
        self.is_equal: bool | None = None if version.size <= _BLOCKS_MAX * version.block_bytes else False
        self._digests = bytearray()
        self._steps = self._compare(path, version)

    def step(self) -> None:
        next(self._steps, None)

    def confirms(self, index: int, data: bytes) -> bool:
        """Whether a block is as it was when the version matched its ETag."""
        noted = self._digests[index * _DIGEST_BYTES : (index + 1) * _DIGEST_BYTES]
        return bool(self.is_equal) and xxh3_64_digest(data) == noted

    def _compare(self, path: str, version: StoredVersion) -> Iterator[None]:
        digests, unpaid = [], 0
        try:
            for number, size in version.parts:
                digest = md5(usedforsecurity=False)
                for at in range(0, size, version.block_bytes):
                    if unpaid >= _STEP_BYTES:
                        yield
                        unpaid = 0
                    _, data = read_block(path, version, number, at, min(version.block_bytes, size - at))
                    digest.update(data)
                    self._digests += xxh3_64_digest(data)
                    unpaid += len(data)
                digests.append(digest.digest())
        except (Unreadable, OSError):  # the reader of that block gets the error; the others remain readable
            self.is_equal = False
            return
        of_parts = f"{md5(b''.join(digests), usedforsecurity=False).hexdigest()}-{len(digests)}"
        self.is_equal = version.headers.get("etag", "").lower() in (of_parts, b"".join(digests).hex())


class VerifiedReads:
    """One per process. `offload(function, *arguments)`: calls in a thread."""

    def __init__(self, offload: Callable[..., Any]) -> None:
        self._offload = offload
        self._comparisons: OrderedDict[tuple[str, str, int], _Comparison] = OrderedDict()
        self._hashing = BoundedSemaphore()  # it holds the interpreter's lock, so a second thread would gain nothing

    def read(self, path: str, version: StoredVersion, start: int, length: int) -> Iterator[bytes]:
        """Bytes [start, start + length). Raises Unreadable and OSError."""
        comparison = self._comparison(path, version)
        blocks = self._blocks(path, version, comparison, range(start, start + length))
        first = list(islice(blocks, 1))
        if comparison.is_equal is False:
            first += islice(blocks, _SUSPECT_BLOCKS - 1)
        while first:
            yield first.pop(0)
        yield from blocks

    def _comparison(self, path: str, version: StoredVersion) -> _Comparison:
        if version.size <= version.block_bytes:
            return _Comparison(path, version)
        name = path, version.folder, version.modified_ms
        found = self._comparisons.pop(name, None) or _Comparison(path, version)
        self._comparisons[name] = found
        if len(self._comparisons) > _VERSIONS_MAX:
            self._comparisons.popitem(last=False)
        return found

    def _blocks(self, path: str, version: StoredVersion, comparison: _Comparison, wanted: range) -> Iterator[bytes]:
        step = version.block_bytes
        offset = index = 0  # of the part's first byte and block
        for number, size in version.parts:
            first = max(0, wanted.start - offset)
            for at in range(first - first % step, min(size, wanted.stop - offset), step) if first < size else ():
                with comparison.lock:
                    if comparison.is_equal is None:
                        self._offload(comparison.step)
                digest, data = self._offload(read_block, path, version, number, at, min(step, size - at))
                if not comparison.confirms(index + at // step, data):
                    with self._hashing:
                        if not self._offload(is_intact, digest, data):
                            raise Unreadable(f"block {at // step + 1} of part {number} is damaged")
                yield data[max(0, first - at) : wanted.stop - offset - at]
            offset += size
            index += -(-size // step)
