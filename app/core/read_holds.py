"""The values that garbage collection exchanges with readers, to learn which deleted data they still need.

Manual: docs/internals/storage.md (Reads in progress).
"""

import json
from collections.abc import Iterable
from typing import Final, NamedTuple

from app.core.model import BlobId, RefId

READ_NUMBERS: Final = 2**48
"""The holds of reads have smaller numbers than this, and those of backups greater ones."""
CONTENT_HOLDS: Final = "read-holds"
"""A queue of tasks, whose ids are contents or uploads that must not be released. A body is the `ref_id` of the version
that is being read, followed by a unique id."""
ID_BYTES: Final = 16
NO_READ_MS: Final = 2**62
"""Stands for the start of the oldest read when there is none."""


class ReadHold(NamedTuple):
    """A read in progress."""

    number: int
    since_ms: int
    ref_id: RefId  # of its version, if it has a task in CONTENT_HOLDS; otherwise b""
    blob_ids: tuple[BlobId, ...]  # those that it needs of the blobs in question
    node: str = ""  # "" on a single server


def encode_reads(reads: Iterable[ReadHold]) -> bytes:
    """The response of a process or a gateway."""
    rows = [(read.number, read.since_ms, read.ref_id.hex(), b"".join(read.blob_ids).hex()) for read in reads]
    return json.dumps(rows).encode()


def decode_reads(document: bytes, node: str = "") -> list[ReadHold]:
    """Raises ValueError for an incomplete document."""
    return [
        ReadHold(number, since_ms, bytes.fromhex(ref_id), split_ids(bytes.fromhex(blob_ids)), node)
        for number, since_ms, ref_id, blob_ids in json.loads(document)
    ]


def split_ids(joined: bytes) -> tuple[BlobId, ...]:
    """The reverse of joining blob ids."""
    return tuple(joined[start : start + ID_BYTES] for start in range(0, len(joined), ID_BYTES))
