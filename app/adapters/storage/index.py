"""The LMDB index of a device: the location of each blob, and how much of each segment is live.

- The index is a cache: recovery rebuilds it from the segments.
- It is synced only when the last process closes the device, so a commit does not wait for the disk. A killed process
  loses nothing, because the kernel has the pages. After a reboot without a clean end the index is rebuilt.
- All processes share one environment. A write transaction may wait for one of another process, so it runs in a native
  thread, never in gevent's hub.
- The map has its full size (INDEX_MAP_BYTES) from the start, so that no process has to resize it.

Manual: docs/internals/storage.md.
"""

import struct
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import lmdb

from app.adapters.storage.index_walk import COMPLETE, COUNTS, DIGEST, ENTRY, entry_digest
from app.adapters.storage.segments import record_size
from app.core.callbacks import do_nothing
from app.core.errors import Full, StoreError, Unavailable
from app.core.limits import INDEX_MAP_BYTES, INDEX_PAGE_NAMES, INDEX_READERS_MAX
from app.core.model import BlobId
from app.ports.storage import BlobName

_ERRORS = (lmdb.Error, struct.error)


@dataclass(frozen=True, slots=True)
class RecordLocation:
    """Where a record starts and how long its payload is, in bytes."""

    segment_id: int
    offset: int
    length: int


@dataclass(frozen=True, slots=True)
class IndexEntry:
    """A blob and its location."""

    name: BlobName
    place: RecordLocation


@dataclass(frozen=True, slots=True)
class SegmentCounts:
    """Live blobs of a segment: their number, the bytes of their payloads, the bytes of their records."""

    blobs: int = 0
    bytes_live: int = 0
    bytes_taken: int = 0


class Index:
    """Every method is one short transaction. Those that write may block. Raises Unavailable, and Full when writing.

    `is_suspect`: something happened that damage would explain. IndexWatch then verifies the index.
    """

    def __init__(self, path: Path, after_crash: Callable[[], object] = do_nothing) -> None:
        """Refuses a truncated file, because reading a page behind its end kills the process (SIGBUS). `after_crash` is
        called before any page is read, if a process died while it had the index open; it may raise."""
        self.is_suspect = False
        try:
            with ExitStack() as opened:
                self._env: Any = lmdb.open(
                    str(path),
                    map_size=INDEX_MAP_BYTES,
                    max_dbs=2,
                    max_readers=INDEX_READERS_MAX,
                    max_spare_txns=8,
                    sync=False,
                    metasync=False,
                )
                opened.callback(self._env.close)
                if not _has_all_pages(self._env, path):
                    raise Unavailable("the chunk index is truncated")
                if self._env.reader_check():  # frees the reader slots of killed processes
                    after_crash()
                self._blobs: Any = self._env.open_db(b"blobs")
                self._segments: Any = self._env.open_db(b"segments")
                opened.pop_all()
        except (lmdb.Error, OSError) as error:
            raise Unavailable(f"the chunk index cannot be opened: {error}") from error

    @property
    def is_complete(self) -> bool:
        """Whether `declare_complete` was called. False for a new, empty environment."""
        try:
            with self._env.begin() as txn:
                return txn.get(COMPLETE) is not None
        except _ERRORS as error:
            raise self._unreadable(error) from error

    def declare_complete(self) -> None:
        """Record that every segment has been added."""
        self._write(lambda txn, _: txn.put(COMPLETE, b"1"))

    def start_digest(self, digest: int) -> None:
        """Keep a checksum of all entries from now on, unless there is one. `digest`: of the present entries."""
        self._write(lambda txn, _: txn.put(DIGEST, digest.to_bytes(8), overwrite=False))

    def last_transaction(self) -> int:
        """The number of the last commit by any process. It never decreases."""
        try:
            return int(self._env.info()["last_txnid"])
        except _ERRORS as error:
            raise self._unreadable(error) from error

    def get(self, blob_id: BlobId) -> RecordLocation | None:
        """The blob's location, None when it is not stored."""
        try:
            with self._env.begin(db=self._blobs) as txn:
                value = txn.get(blob_id)
            return None if value is None else RecordLocation(*ENTRY.unpack(value)[:3])
        except _ERRORS as error:
            raise self._unreadable(error) from error

    def locations(self, blob_ids: Iterable[BlobId]) -> dict[BlobId, RecordLocation]:
        """The locations of those of the blobs that are stored."""
        try:
            with self._env.begin(db=self._blobs) as txn:
                values = ((blob_id, txn.get(blob_id)) for blob_id in blob_ids)
                return {
                    blob_id: RecordLocation(*ENTRY.unpack(value)[:3]) for blob_id, value in values if value is not None
                }
        except _ERRORS as error:
            raise self._unreadable(error) from error

    def add(self, entries: Iterable[IndexEntry]) -> list[IndexEntry]:
        """Add entries in one transaction. Returns those refused because their blob has another location already."""

        def change(txn: Any, counts: "_CountChanges") -> list[IndexEntry]:
            refused = []
            for entry in entries:
                place, name = entry.place, entry.name
                value = ENTRY.pack(place.segment_id, place.offset, place.length, name.chunk_id, name.ref_id)
                if txn.put(name.blob_id, value, db=self._blobs, overwrite=False):
                    counts.add(place, 1, entry_digest(name.blob_id, value))
                elif txn.get(name.blob_id, db=self._blobs) != value:
                    refused.append(entry)
            return refused

        refused: list[IndexEntry] = self._write(change)
        return refused

    def remove(self, gone: Iterable[tuple[BlobId, RecordLocation]]) -> None:
        """Remove blobs in one transaction, except those that have another location by now."""

        def change(txn: Any, counts: "_CountChanges") -> None:
            for blob_id, place in gone:
                value = txn.get(blob_id, db=self._blobs)
                if value is not None and RecordLocation(*ENTRY.unpack(value)[:3]) == place:
                    txn.delete(blob_id, db=self._blobs)
                    counts.add(place, -1, entry_digest(blob_id, value))

        self._write(change)

    def move(self, moves: Iterable[tuple[IndexEntry, RecordLocation]]) -> None:
        """Change the locations of blobs, all in one transaction: (new entry, old location).

        Raises Unavailable, and changes nothing, when one of them is no longer at its old location.
        """

        def change(txn: Any, counts: "_CountChanges") -> None:
            for entry, old in moves:
                name, new = entry.name, entry.place
                value = txn.get(name.blob_id, db=self._blobs)
                if value is None or RecordLocation(*ENTRY.unpack(value)[:3]) != old:
                    raise Unavailable("a blob moved while its segment was being merged")
                fresh = ENTRY.pack(new.segment_id, new.offset, new.length, name.chunk_id, name.ref_id)
                txn.put(name.blob_id, fresh, db=self._blobs)
                counts.add(old, -1, entry_digest(name.blob_id, value))
                counts.add(new, 1, entry_digest(name.blob_id, fresh))

        self._write(change)

    def forget_segment(self, segment_id: int) -> None:
        """Drop the counts of a deleted segment, unless it has live blobs."""

        def change(txn: Any, _: "_CountChanges") -> None:
            key = segment_id.to_bytes(8, "big")
            value = txn.get(key, db=self._segments)
            if value is not None and not SegmentCounts(*COUNTS.unpack(value)).blobs:
                txn.delete(key, db=self._segments)

        self._write(change)

    def count(self, segment_id: int) -> SegmentCounts:
        """The live blobs of one segment."""
        try:
            with self._env.begin(db=self._segments) as txn:
                value = txn.get(segment_id.to_bytes(8, "big"))
            return SegmentCounts(*COUNTS.unpack(value)) if value else SegmentCounts()
        except _ERRORS as error:
            raise self._unreadable(error) from error

    def counts(self) -> dict[int, SegmentCounts]:
        """The live blobs of each segment. A segment without any may be missing."""
        try:
            with self._env.begin(db=self._segments) as txn:
                return {int.from_bytes(key, "big"): SegmentCounts(*COUNTS.unpack(value)) for key, value in txn.cursor()}
        except _ERRORS as error:
            raise self._unreadable(error) from error

    def page(self, after: BlobId = b"") -> list[IndexEntry]:
        """Up to INDEX_PAGE_NAMES entries with ids greater than `after`, in order of ids."""
        page: list[IndexEntry] = []
        try:
            with self._env.begin(db=self._blobs) as txn, txn.cursor() as cursor:
                found = cursor.set_range(after + b"\0") if after else cursor.first()
                while found and len(page) < INDEX_PAGE_NAMES:
                    blob_id, value = cursor.item()
                    segment_id, offset, length, chunk_id, ref_id = ENTRY.unpack(value)
                    page.append(
                        IndexEntry(BlobName(blob_id, chunk_id, ref_id), RecordLocation(segment_id, offset, length))
                    )
                    found = cursor.next()
        except _ERRORS as error:
            raise self._unreadable(error) from error
        return page

    def names_within(self, first: bytes, end: bytes | None, after: BlobId, limit: int) -> list[BlobName]:
        """Up to `limit` names with first <= id < end (None: to the end) and id > `after`, in order of ids."""
        names: list[BlobName] = []
        start = max(first, after + b"\0") if after else first
        try:
            with self._env.begin(db=self._blobs) as txn, txn.cursor() as cursor:
                found = cursor.set_range(start) if start else cursor.first()
                while found and len(names) < limit:
                    blob_id, value = cursor.item()
                    if end is not None and blob_id >= end:
                        break
                    names.append(BlobName(blob_id, *ENTRY.unpack(value)[3:]))
                    found = cursor.next()
        except _ERRORS as error:
            raise self._unreadable(error) from error
        return names

    def entries(self) -> Iterator[IndexEntry]:
        """Every entry, page by page. No transaction stays open between two pages."""
        page = self.page()
        while page:
            yield from page
            page = self.page(page[-1].name.blob_id)

    def check_readers(self) -> None:
        """Free the reader slots of killed processes. A damaged page may have killed them."""
        if self._env.reader_check():
            self.is_suspect = True

    def sync(self) -> None:
        """Make the index durable, when the last process closes the device."""
        try:
            self._env.sync(True)
        except lmdb.Error as error:
            raise Unavailable(f"the chunk index cannot be synced: {error}") from error

    def close(self) -> None:
        """Close the environment. No transaction may be open."""
        self._env.close()

    def _write(self, change: Callable[[Any, "_CountChanges"], Any]) -> Any:
        try:
            with self._env.begin(write=True) as txn:
                counts = _CountChanges(txn, self._segments)
                result = change(txn, counts)
                counts.write()
                return result
        except _ERRORS as error:
            translated = _store_error(error)
            self.is_suspect |= not isinstance(translated, Full)
            raise translated from error

    def _unreadable(self, error: Exception) -> Unavailable:
        self.is_suspect = True
        return Unavailable(f"the chunk index cannot be read: {error}")


class _CountChanges:
    """The changes of a transaction to the segments' counts and to the checksum of all entries, each written once."""

    def __init__(self, txn: Any, segments: Any) -> None:
        self._txn = txn
        self._segments = segments
        self._changes: dict[int, SegmentCounts] = {}
        self._digest = 0

    def add(self, place: RecordLocation, sign: int, digest: int) -> None:
        """Count a blob added to (`sign` 1) or removed from (-1) the segment of `place`. `digest`: of its entry."""
        self._digest ^= digest
        old = self._changes.get(place.segment_id, SegmentCounts())
        self._changes[place.segment_id] = SegmentCounts(
            old.blobs + sign,
            old.bytes_live + sign * place.length,
            old.bytes_taken + sign * record_size(place.length),
        )

    def write(self) -> None:
        """Add the changes to the stored counts."""
        stored = self._txn.get(DIGEST) if self._digest else None
        if stored is not None:
            self._txn.put(DIGEST, (int.from_bytes(stored[:8]) ^ self._digest).to_bytes(8))
        for segment_id, change in self._changes.items():
            key = segment_id.to_bytes(8, "big")
            value = self._txn.get(key, db=self._segments)
            old = SegmentCounts(*COUNTS.unpack(value)) if value else SegmentCounts()
            sums = (old.blobs + change.blobs, old.bytes_live + change.bytes_live, old.bytes_taken + change.bytes_taken)
            self._txn.put(key, COUNTS.pack(*(max(0, value) for value in sums)), db=self._segments)


def _has_all_pages(env: Any, path: Path) -> bool:
    pages = env.info()["last_pgno"] + 1
    return (path / "data.mdb").stat().st_size >= int(pages * env.stat()["psize"])


def _store_error(error: Exception) -> StoreError:
    full = isinstance(error, (lmdb.MapFullError, lmdb.DiskError)) or "No space left" in str(error)
    return (Full if full else Unavailable)(f"the chunk index cannot be written: {error}")
