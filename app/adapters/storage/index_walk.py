"""A program that reads a whole chunk index and prints its findings as JSON.

Arguments: the index directory, and the bytes to map for each file, which other processes may be extending.

It runs as a process of its own because LMDB trusts its file: a damaged page can kill the reader with SIGBUS or SIGSEGV.
It imports nothing of ZapFS, so that it starts quickly; index.py takes the format of entries from here.
"""

import errno
import json
import os
import resource
import signal
import struct
import sys
from collections import Counter
from collections.abc import Iterator
from contextlib import ExitStack
from typing import Any, Final

import lmdb
import xxhash

ENTRY: Final = struct.Struct(">QQI32s16s")
"""Segment id, offset, length, chunk id, reference id."""
COUNTS: Final = struct.Struct(">qqqqQ?q")
"""The fields of SegmentCounts, and the complement of the sum of the last two."""
TOTALS: Final = struct.Struct(">qqqqQ")
"""The fields of DeviceTotals."""

SAVED_FILE: Final = "data.mdb"
RECENT_FILE: Final = "recent.mdb"
DELETED: Final = b""

BLOBS: Final = b"b"
GROUPS: Final = b"g"
META: Final = b"m"
SEGMENTS: Final = b"s"
SPARSE: Final = b"t"
TABLES: Final = {BLOBS: b"blobs", GROUPS: b"groups", META: None, SEGMENTS: b"segments", SPARSE: b"sparse"}
"""The database of each table in SAVED_FILE, by the prefix of its keys in RECENT_FILE."""

COMPLETE: Final = b"complete"
TOTALS_KEY: Final = b"totals"
DIGEST: Final = b"digest"
"""Key under which release 0.3.0 stored the digest of the totals. Earlier releases stored none."""
STARTED: Final = b"started\n"

_SECONDS_MAX: Final = 6 * 3_600  # a cycle of damaged pages would never end
_DAMAGE_ERRNOS: Final = (errno.EINVAL, errno.ENOMEM, errno.EFBIG, errno.EOVERFLOW, errno.EISDIR)  # absurd sizes


def shows_damage(error: Exception) -> bool:
    """Whether an error comes from the contents of an index, and not from its disk, a limit or this process."""
    if isinstance(error, OSError | lmdb.ReadersFullError):
        return False
    if not isinstance(error, lmdb.Error):
        return True
    code: int = getattr(error, "code", 0)  # negative for LMDB's own errors, 0 for those of the binding
    return code < 0 or code in _DAMAGE_ERRNOS


def entry_digest(blob_id: bytes, value: bytes) -> int:
    """A 64-bit checksum of one entry."""
    return xxhash.xxh3_64_intdigest(blob_id + value)


def has_recent(path: str) -> bool:
    """Whether an index directory has recent changes. LMDB takes an empty file for a new one."""
    return os.path.exists(f"{path}/{RECENT_FILE}") and os.path.getsize(f"{path}/{RECENT_FILE}") > 0


def is_address_space_limited() -> bool:
    """Whether a failed allocation can be explained without damage."""
    return resource.getrlimit(resource.RLIMIT_AS)[0] != resource.RLIM_INFINITY


def _walk(path: str, map_bytes: int) -> dict[str, Any]:
    """Read the whole index and return its summary.

    `digest`: of all entries. `last`: pairs of segment id and the highest offset of its entries. Raises ValueError
    and the errors of the driver for a damaged index.
    """
    with ExitStack() as opened, open(os.devnull, "wb") as nowhere:
        options: dict[str, Any] = {"readonly": True, "map_size": map_bytes}
        envs = [opened.enter_context(lmdb.open(path, max_dbs=2, max_spare_txns=0, **options))]
        if has_recent(path):
            envs.append(opened.enter_context(lmdb.open(f"{path}/{RECENT_FILE}", subdir=False, **options)))
        blobs, segments = (envs[0].open_db(TABLES[table], create=False) for table in (BLOBS, SEGMENTS))
        txn, recent = _snapshot(*envs)
        with txn:
            digest, last, counts = _summarize(_rows(txn, blobs, recent[BLOBS]))
            rows = _rows(txn, segments, recent[SEGMENTS])
            stored = {int.from_bytes(key): int.from_bytes(value[:8]) for key, value in rows}
            if txn.get(COMPLETE) is None or +Counter(stored) != counts:
                raise ValueError("its entries do not match their counts")
            checksum = recent[META].get(TOTALS_KEY) or txn.get(TOTALS_KEY) or txn.get(DIGEST)
            if checksum is not None and checksum[-8:] != digest.to_bytes(8):
                raise ValueError("its entries do not match their checksum")
        for env in envs:
            env.copyfd(nowhere.fileno(), compact=True)  # reads the list of free pages, which only writers use
    return {"digest": digest, "last": list(last.items())}


def _snapshot(saved: Any, recent: Any = None) -> tuple[Any, dict[bytes, dict[bytes, bytes]]]:
    """A transaction of the saved state, and the changes to each table since exactly that state."""
    while True:
        txn = saved.begin()
        changes: dict[bytes, dict[bytes, bytes]] = {table: {} for table in TABLES}
        if recent is not None:
            with recent.begin() as unsaved:
                for key, value in _rows(unsaved, None, {}):
                    changes[key[:1]][key[1:]] = value
        with saved.begin() as latest:
            if latest.id() == txn.id():
                return txn, changes
        txn.abort()


def _rows(txn: Any, database: Any, changes: dict[bytes, bytes]) -> Iterator[tuple[bytes, bytes]]:
    previous = b""
    for key, value in txn.cursor(db=database):
        if key <= previous or txn.get(key, db=database) != value:  # a lookup also reads the branch pages
            raise ValueError("its entries are out of order")
        previous = key
        if key not in changes:
            yield key, value
    yield from (row for row in changes.items() if row[1])


def _summarize(entries: Iterator[tuple[bytes, bytes]]) -> tuple[int, dict[int, int], Counter[int]]:
    digest = 0
    last: dict[int, int] = {}
    counts: Counter[int] = Counter()
    for blob_id, value in entries:
        segment_id, offset, *_ = ENTRY.unpack(value)
        last[segment_id] = max(offset, last.get(segment_id, 0))
        counts[segment_id] += 1
        digest ^= entry_digest(blob_id, value)
    return digest, last, counts


def _main() -> None:
    resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
    for stop in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):  # the parent would take the exit for a crash
        signal.signal(stop, signal.SIG_IGN)
    signal.alarm(_SECONDS_MAX)
    sys.stdout.buffer.write(STARTED)
    sys.stdout.flush()
    try:
        found = _walk(sys.argv[1], int(sys.argv[2]))
    except lmdb.MapResizedError:
        found = {"inconclusive": "it has outgrown the memory map of the check"}
    except (lmdb.Error, OSError, ValueError, KeyError, struct.error, MemoryError) as error:
        is_limited = isinstance(error, lmdb.MemoryError | MemoryError) and is_address_space_limited()
        found = {"damage" if shows_damage(error) and not is_limited else "inconclusive": str(error) or repr(error)}
    json.dump(found, sys.stdout)


if __name__ == "__main__":
    _main()
