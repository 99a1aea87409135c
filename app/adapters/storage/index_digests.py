"""Digests of the fragments in each placement group, so that devices can be compared without listing them.

They describe the saved state of an index and are updated by its checkpoints, which keeps them off the write path. An
index without digests gets them in steps, in order of blob ids.
"""

import struct
from collections.abc import Iterable, Iterator
from itertools import islice, takewhile
from typing import Final

from app.adapters.storage.index_layers import CurrentTables, SavedTables
from app.adapters.storage.index_walk import BLOBS, DELETED, GROUPS, META
from app.core.model import BlobId
from app.ports.storage import FragmentDigest, GroupDigests, fragment_checksum

DIGESTED: Final = b"digested"
"""Key of the greatest blob id that the digests cover."""
ALL: Final = b"\xff" * 17

_DIGEST: Final = struct.Struct(">qQ")
_GROUP_BITS: Final = 0xC0  # of the second byte of an id: 1,024 groups
_STEP_ENTRIES: Final = 131_072

_Change = tuple[BlobId, int]
"""A blob that was added (1) or removed (-1)."""


def apply_changes(saved: SavedTables, rows: Iterable[tuple[bytes, bytes]]) -> None:
    """Update the digests for rows that are about to be saved."""
    last = saved.get(META, DIGESTED)
    _store(saved, _changes(saved, (row for row in rows if row[0] <= last)))


def extend(saved: SavedTables) -> None:
    """Add the next entries that the digests do not cover yet."""
    ids = [key for key, _ in islice(saved.scan(BLOBS, saved.get(META, DIGESTED) + b"\0"), _STEP_ENTRIES)]
    _store(saved, ((blob_id, 1) for blob_id in ids))
    saved.put(META, DIGESTED, ids[-1] if len(ids) == _STEP_ENTRIES else ALL)


def digests_within(tables: CurrentTables, first: bytes, end: bytes | None) -> GroupDigests | None:
    """The digests of the ids in [first, end). None unless the range consists of whole groups that are covered."""
    is_aligned = all(len(bound) == 2 and not bound[1] & ~_GROUP_BITS for bound in (first, end or first))
    if not is_aligned or tables.saved.get(META, DIGESTED) != ALL:
        return None

    def is_within(row: tuple[bytes, bytes]) -> bool:
        return end is None or row[0] < end

    stored = [(key, _DIGEST.unpack(value)) for key, value in takewhile(is_within, tables.saved.scan(GROUPS, first))]
    unsaved = _sums(_changes(tables.saved, takewhile(is_within, tables.changes(BLOBS, first))))
    found: dict[tuple[int, int], FragmentDigest] = {}
    for key, (count, checksum) in (*stored, *unsaved.items()):
        old = found.get((key[2], key[3]), FragmentDigest())
        found[key[2], key[3]] = FragmentDigest(old.count + count, old.checksum ^ checksum)
    return {kind: digest for kind, digest in found.items() if digest.count}


def _changes(saved: SavedTables, rows: Iterable[tuple[bytes, bytes]]) -> Iterator[_Change]:
    return ((key, sign) for key, value in rows if (sign := bool(value) - bool(saved.get(BLOBS, key))))


def _sums(changes: Iterable[_Change]) -> dict[bytes, tuple[int, int]]:
    """Count and checksum by key: the first id of the group, the profile number and the fragment index."""
    sums: dict[bytes, tuple[int, int]] = {}
    for blob_id, sign in changes:
        key = bytes((blob_id[0], blob_id[1] & _GROUP_BITS, blob_id[15], blob_id[14]))
        count, checksum = sums.get(key, (0, 0))
        sums[key] = count + sign, checksum ^ fragment_checksum(blob_id)
    return sums


def _store(saved: SavedTables, changes: Iterable[_Change]) -> None:
    for key, (added, difference) in _sums(changes).items():
        count, checksum = _DIGEST.unpack(saved.get(GROUPS, key) or bytes(_DIGEST.size))
        saved.put(GROUPS, key, _DIGEST.pack(count + added, checksum ^ difference) if count + added else DELETED)
