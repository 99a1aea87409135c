"""The bodies of the blob routes for bulk work, since release 0.4.0. Every `unpack_*` raises ValueError."""

import struct
from collections.abc import Iterable, Sequence
from typing import Any, Final

from app.core import limits
from app.ports.storage import BlobName, DiskPage, DiskPosition, FragmentDigest, GroupDigests, StoredFragment

_POSITION: Final = struct.Struct(">?QQ")  # whether there is one, segment, offset
_FRAGMENT: Final = struct.Struct(">16s32s16sI")  # name, length
_RANGE: Final = struct.Struct(">17p17p")  # first, end; an empty end means none
_DIGEST: Final = struct.Struct(">HBBQQ")  # number of the range, profile, fragment index, count, checksum
POSITION_BYTES: Final = _POSITION.size
RANGES_MAX: Final = 256  # of one request
RANGES_BYTES_MAX: Final = RANGES_MAX * _RANGE.size
BODY_BYTES_MAX: Final = limits.BULK_BYTES_MAX + limits.BULK_FRAGMENTS_MAX * _FRAGMENT.size


def pack_positions(positions: Iterable[DiskPosition | None]) -> bytes:
    """POSITION_BYTES for each position."""
    return b"".join(_POSITION.pack(each is not None, *(each or (0, 0))) for each in positions)


def unpack_positions(body: memoryview, count: int) -> list[DiskPosition | None]:
    """Exactly `count` positions."""
    if len(body) != count * _POSITION.size:
        raise ValueError(f"{len(body)} bytes are not {count} positions")
    return [DiskPosition(*fields) if exists else None for exists, *fields in _rows(_POSITION, body)]


def pack_page(page: DiskPage) -> bytes:
    """The next position, then the name and length of each fragment."""
    return b"".join([pack_positions([page.next]), *(_pack_fragment(*each) for each in page.fragments)])


def unpack_page(body: memoryview) -> DiskPage:
    """The inverse of `pack_page`."""
    fragments = [StoredFragment(BlobName(*name), size) for *name, size in _rows(_FRAGMENT, body[POSITION_BYTES:])]
    return DiskPage(fragments, unpack_positions(body[:POSITION_BYTES], 1)[0])


def pack_writes(fragments: Iterable[tuple[BlobName, memoryview]]) -> bytes:
    """The name, length and bytes of each fragment."""
    return b"".join(piece for name, data in fragments for piece in (_pack_fragment(name, len(data)), data))


def unpack_writes(body: memoryview) -> list[tuple[BlobName, memoryview]]:
    """The inverse of `pack_writes`. The result refers to `body`."""
    writes: list[tuple[BlobName, memoryview]] = []
    while body:
        ((*name, size),), body = _rows(_FRAGMENT, body[: _FRAGMENT.size]), body[_FRAGMENT.size :]
        if not 0 < size <= min(len(body), limits.FRAGMENT_BYTES_MAX) or len(writes) == limits.BULK_FRAGMENTS_MAX:
            raise ValueError(f"the body is not a sequence of up to {limits.BULK_FRAGMENTS_MAX} complete fragments")
        writes.append((BlobName(*name), body[:size]))
        body = body[size:]
    return writes


def pack_ranges(ranges: Iterable[tuple[bytes, bytes | None]]) -> bytes:
    """Ranges of ids, as from `group_range`."""
    return b"".join(_RANGE.pack(first, end or b"") for first, end in ranges)


def unpack_ranges(body: memoryview) -> list[tuple[bytes, bytes | None]]:
    """The inverse of `pack_ranges`."""
    return [(first, end or None) for first, end in _rows(_RANGE, body)]


def pack_digests(groups: Sequence[GroupDigests | None]) -> bytes:
    """One byte for each range, which is 1 if its digests are known, then all digests."""
    return bytes(each is not None for each in groups) + b"".join(
        _DIGEST.pack(at, *key, digest.count, digest.checksum)
        for at, group in enumerate(groups)
        for key, digest in (group or {}).items()
    )


def unpack_digests(body: memoryview, count: int) -> list[GroupDigests | None]:
    """The digests of exactly `count` ranges."""
    groups: dict[int, dict[tuple[int, int], FragmentDigest]] = {}
    for at, profile, index, *digest in _rows(_DIGEST, body[count:]):
        groups.setdefault(at, {})[profile, index] = FragmentDigest(*digest)
    return [groups.get(at, {}) if is_known else None for at, is_known in zip(range(count), body[:count], strict=True)]


def _pack_fragment(name: BlobName, length: int) -> bytes:
    return _FRAGMENT.pack(name.blob_id, name.chunk_id, name.ref_id, length)


def _rows(row: struct.Struct, body: memoryview) -> Iterable[tuple[Any, ...]]:
    if len(body) % row.size:
        raise ValueError(f"{len(body)} bytes are not a sequence of entries of {row.size} bytes")
    return row.iter_unpack(body)
