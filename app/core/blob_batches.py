"""The bodies of requests that store or read several small fragments of one device, and of their responses.

Each body is a sequence of entries, covered by one transfer checksum. Manual: docs/internals/cluster.md.
"""

import struct
from collections.abc import Iterator, Sequence
from typing import Final

from app.core.blob_protocol import ERRORS, NAME_BYTES, error_name
from app.core.errors import StoreError
from app.core.limits import BLOB_BATCH_BYTES_MAX, BLOB_BATCH_MAX, FRAGMENT_BYTES_MAX, SMALL_RANGE_BYTES_MAX
from app.core.model import BlobId, ChunkId, RefId

Name = tuple[BlobId, ChunkId, RefId]
Range = tuple[BlobId, int, int, int]
"""Fragment id, offset, length, and the size of the fragment."""
Outcome = memoryview | StoreError
"""The bytes that were read, no bytes for a durable write, or the failure."""

_WRITE: Final = struct.Struct(f">{NAME_BYTES}sI")  # name, bytes that follow
_READ: Final = struct.Struct(">16sIII")  # a Range
_OUTCOME: Final = struct.Struct(">?I")  # whether it failed, bytes that follow

WRITES_BYTES_MAX: Final = BLOB_BATCH_BYTES_MAX + BLOB_BATCH_MAX * _WRITE.size
READS_BYTES_MAX: Final = BLOB_BATCH_MAX * _READ.size


def pack_writes(writes: Sequence[tuple[Name, memoryview]]) -> list[bytes | memoryview]:
    """The body of a `put` request, in pieces, so that the fragments are not copied."""
    return [piece for name, data in writes for piece in (_WRITE.pack(b"".join(name), len(data)), data)]


def unpack_writes(body: memoryview) -> list[tuple[Name, memoryview]]:
    """The inverse of `pack_writes`; the fragments refer to `body`. Raises ValueError."""
    writes = [((name[:16], name[16:48], name[48:]), data) for name, data in _entries(body, _WRITE)]
    if not all(data for _, data in writes):
        raise ValueError("a fragment is empty")
    return writes


def pack_reads(ranges: Sequence[Range]) -> bytes:
    """The body of a `read` request."""
    return b"".join([_READ.pack(*each) for each in ranges])


def unpack_reads(body: memoryview) -> list[Range]:
    """The inverse of `pack_reads`. Raises ValueError."""
    if len(body) % _READ.size:
        raise ValueError(f"a list of ranges must be a multiple of {_READ.size} bytes, not {len(body)}")
    ranges: list[Range] = list(_READ.iter_unpack(body))
    for _, offset, length, size in ranges:
        if not (0 < length <= SMALL_RANGE_BYTES_MAX and offset + length <= size <= FRAGMENT_BYTES_MAX):
            raise ValueError(f"a range must have 1 to {SMALL_RANGE_BYTES_MAX} bytes and lie within its fragment")
    if sum(each[2] for each in ranges) > BLOB_BATCH_BYTES_MAX:
        raise ValueError(f"the ranges have more than {BLOB_BATCH_BYTES_MAX} bytes")
    return ranges


def pack_outcomes(outcomes: Sequence[Outcome]) -> bytes:
    """The body of the response to either request."""
    pieces: list[bytes | memoryview] = []
    for outcome in outcomes:
        if isinstance(outcome, StoreError):
            text = f"{error_name(outcome)} {outcome}".encode("utf-8", "replace")
            pieces += _OUTCOME.pack(True, len(text)), text
        else:
            pieces += _OUTCOME.pack(False, len(outcome)), outcome
    return b"".join(pieces)


def unpack_outcomes(body: memoryview, source: str, count_max: int = BLOB_BATCH_MAX) -> list[Outcome]:
    """The inverse of `pack_outcomes`. The text of each error begins with `source`. Raises ValueError."""
    return [_error_of(data, source) if failed else data for failed, data in _entries(body, _OUTCOME, count_max)]


def _error_of(data: memoryview, source: str) -> StoreError:
    kind, _, text = bytes(data[:400]).decode("utf-8", "replace").partition(" ")
    if kind not in ERRORS:
        raise ValueError("an entry has an unknown kind of error")
    return ERRORS[kind](f"{source}: {text}")


def _entries(
    body: memoryview, head: struct.Struct, count_max: int = BLOB_BATCH_MAX
) -> Iterator[tuple[bytes, memoryview]]:
    """The first field of each entry's head, and the bytes that follow the head. Raises ValueError."""
    at = 0
    for _ in range(count_max):
        if at + head.size > len(body):
            break
        first, length = head.unpack_from(body, at)
        at += head.size + length
        yield first, body[at - length : at]
    if at != len(body):
        raise ValueError(f"the body is not a sequence of up to {count_max} complete entries")
