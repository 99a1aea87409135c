"""A program that reads a whole chunk index and prints its findings as JSON. Argument: the index directory.

It runs as a process of its own because LMDB trusts its file: a damaged page can kill the reader with SIGBUS or SIGSEGV.
It imports nothing of ZapFS, so that it starts quickly; index.py takes the format of entries from here.
"""

import json
import os
import resource
import signal
import struct
import sys
from collections import Counter
from typing import Any, Final

import lmdb
import xxhash

ENTRY: Final = struct.Struct(">QQI32s16s")
"""Segment id, offset, length, chunk id, reference id."""
COUNTS: Final = struct.Struct(">QQQ")
"""Blobs, bytes of their payloads, bytes of their records."""
COMPLETE: Final = b"complete"
DIGEST: Final = b"digest"
"""Key of the XOR of `entry_digest` over all entries. Indexes of release 0.2.0 and earlier have none."""
STARTED: Final = b"started\n"

_SECONDS_MAX: Final = 6 * 3_600  # a cycle of damaged pages would never end


def entry_digest(blob_id: bytes, value: bytes) -> int:
    """A 64-bit checksum of one entry."""
    return xxhash.xxh3_64_intdigest(blob_id + value)


def _walk(path: str) -> dict[str, Any]:
    """Read the whole index and return its summary.

    `digest`: of all entries. `last`: pairs of segment id and the highest offset of its entries. Raises ValueError
    and the errors of the driver for a damaged index.
    """
    with lmdb.open(path, readonly=True, max_dbs=2, max_spare_txns=0) as env:
        blobs, segments = env.open_db(b"blobs", create=False), env.open_db(b"segments", create=False)
        with env.begin() as txn:
            digest, last, counts = _walk_entries(txn, blobs)
            stored = {int.from_bytes(key): COUNTS.unpack(value)[0] for key, value in txn.cursor(db=segments)}
            if txn.get(COMPLETE) is None or +Counter(stored) != counts:
                raise ValueError("its entries do not match their counts")
            if txn.get(DIGEST) not in (None, digest.to_bytes(8)):
                raise ValueError("its entries do not match their checksum")
        with open(os.devnull, "wb") as nowhere:
            env.copyfd(nowhere.fileno(), compact=True)  # reads the list of free pages, which only writers use
    return {"digest": digest, "last": list(last.items())}


def _walk_entries(txn: Any, blobs: Any) -> tuple[int, dict[int, int], Counter[int]]:
    digest, previous = 0, b""
    last: dict[int, int] = {}
    counts: Counter[int] = Counter()
    for blob_id, value in txn.cursor(db=blobs):
        if blob_id <= previous or txn.get(blob_id, db=blobs) != value:  # a lookup also reads the branch pages
            raise ValueError("its entries are out of order")
        segment_id, offset, *_ = ENTRY.unpack(value)
        last[segment_id] = max(offset, last.get(segment_id, 0))
        counts[segment_id] += 1
        digest, previous = digest ^ entry_digest(blob_id, value), blob_id
    return digest, last, counts


def _main() -> None:
    resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
    signal.alarm(_SECONDS_MAX)
    sys.stdout.buffer.write(STARTED)
    sys.stdout.flush()
    try:
        found = _walk(sys.argv[1])
    except (lmdb.Error, ValueError, struct.error, MemoryError) as error:
        found = {"damage": str(error) or type(error).__name__}
    json.dump(found, sys.stdout)


if __name__ == "__main__":
    _main()
