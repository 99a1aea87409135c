"""The index of a device: the location of each blob, and how much of each segment is live.

- The segments are the truth, and the index can be rebuilt from them.
- A commit is not durable; a checkpoint is. After an unclean close, recovery brings the last checkpoint up to date from
  the journal and the pending segments.
- A write may wait for one of another process, so it runs in a native thread, never in gevent's hub.

Manual: docs/internals/device-index.md.
"""

import os
import struct
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from itertools import islice, takewhile
from typing import Final

import lmdb

from app.adapters.storage import index_counts, index_digests, system_calls
from app.adapters.storage.device_files import DeviceFiles
from app.adapters.storage.index_counts import DeviceTotals, IndexChange, SegmentCounts, decode_counts, decode_totals
from app.adapters.storage.index_layers import SPARE_BYTES, CurrentTables, IndexLayers, InvalidIndex, SavedTables
from app.adapters.storage.index_walk import (
    BLOBS,
    COMPLETE,
    DELETED,
    DIGEST,
    ENTRY,
    META,
    SEGMENTS,
    SPARSE,
    TOTALS,
    TOTALS_KEY,
    shows_damage,
)
from app.adapters.storage.journal import JOURNAL_RESERVED_BYTES, TOKEN_BYTES, DeviceJournal, locked_journal
from app.adapters.storage.segment_format import IndexEntry, RecordLocation, SegmentSize
from app.core.errors import Full, StoreError, Unavailable
from app.core.limits import INDEX_PAGE_NAMES
from app.core.model import BlobId
from app.ports.storage import BlobName, DeviceSpace, GroupDigests
from app.runtime.presence import is_symlink

_ERRORS: Final = (lmdb.Error, struct.error, LookupError)
_TOKENS: Final = b"tokens"  # of the last checkpoint, and of the journal when that checkpoint began
_CONFIRMED: Final = "confirmed"  # a file with the last token that is known to be in the journal
_SURVEY: Final = b"survey"
_TRIMMED: Final = b"trimmed"
_TRIMMED_TOKEN: Final = b"trimmed-token"  # of the last checkpoint that a release after 0.4.0 wrote

TRIMMED_ALL: Final = 1 << 64
"""The trim position after the last segment."""


class Index:
    """Every method is one short transaction. Raises Unavailable, and Full when writing.

    `is_suspect`: something happened that damage would explain. IndexWatch then verifies the index.
    """

    def __init__(self, device: DeviceFiles) -> None:
        self.is_suspect = False
        self._device = device
        try:
            self._is_on_device = not is_symlink(device.index)
            self._layers = IndexLayers(device.index)
        except (lmdb.Error, OSError) as error:
            raise self._failure(error, "opened") from error

    # --- entries

    def get(self, blob_id: BlobId) -> RecordLocation | None:
        """The blob's location, None when it is not stored."""
        try:
            return _location(self._layers.get(BLOBS, blob_id))
        except _ERRORS as error:
            raise self._failure(error, "read") from error

    def locations(self, blob_ids: Iterable[BlobId]) -> dict[BlobId, RecordLocation]:
        """The locations of those of the blobs that are stored."""
        with self._read() as tables:
            return {blob_id: place for blob_id in blob_ids if (place := _location(tables.get(BLOBS, blob_id)))}

    def names_within(self, first: bytes, end: bytes | None, after: BlobId, limit: int) -> list[BlobName]:
        """Up to `limit` names with first <= id < end (None: to the end) and id > `after`, in order of ids."""
        with self._read() as tables:
            rows = islice(tables.scan(BLOBS, max(first, after + b"\0")), limit)
            within = takewhile(lambda row: end is None or row[0] < end, rows)
            return [BlobName(blob_id, *ENTRY.unpack(value)[3:]) for blob_id, value in within]

    def search(self, segment_id: int, start: bytes) -> tuple[list[IndexEntry], BlobId | None]:
        """The entries of one segment within a page of ids from `start` on, and the first id of the next page."""
        with self._read() as tables:
            rows, wanted = tables.scan(BLOBS, start), segment_id.to_bytes(8)
            found = [decode_entry(*row) for row in islice(rows, 8 * INDEX_PAGE_NAMES) if row[1][:8] == wanted]
            return found, next((blob_id for blob_id, _ in rows), None)

    def group_digests(self, ranges: Sequence[tuple[bytes, bytes | None]]) -> list[GroupDigests | None]:
        """The digests of each range of ids; None where they are not available."""
        with self._read() as tables:
            return [index_digests.digests_within(tables, first, end) for first, end in ranges]

    def add(self, entries: Sequence[IndexEntry], size: SegmentSize | None = None) -> list[IndexEntry]:
        """Add entries. Returns those refused because their blob has another location already.

        `size`: of their segment, if they are its last unindexed records. It is not recorded when an entry is refused,
        so that a recovery finds that record again.
        """
        refused = []
        try:  # without `_write`, because every put pays for this call
            with self._layers.current(write=True) as tables:
                change = IndexChange(tables)
                for entry in entries:
                    value, old = encode_entry(entry), tables.get(BLOBS, entry.name.blob_id)
                    if not old:
                        change.replace(entry.name.blob_id, old, value)
                    elif old != value:
                        refused.append(entry)
                if size is not None and not refused:
                    counts = change.segment(entries[0].place.segment_id)
                    counts.end, counts.bytes_allocated = size
                change.finish()
        except _ERRORS as error:
            raise self._failure(error, "written") from error
        return refused

    def remove(self, gone: Iterable[tuple[BlobId, RecordLocation]]) -> None:
        """Remove blobs, except those that have another location by now."""
        with self._write() as change:
            for blob_id, place in gone:
                if _location(old := change.tables.get(BLOBS, blob_id)) == place:
                    change.replace(blob_id, old, DELETED)

    def move(self, moves: Iterable[tuple[IndexEntry, RecordLocation]]) -> None:
        """Change the locations of blobs to a merged segment: (new entry, old location).

        Raises Unavailable, and changes nothing, when one of them is no longer at its old location.
        """
        with self._write() as change:
            for entry, place in moves:
                if _location(old := change.tables.get(BLOBS, entry.name.blob_id)) != place:
                    raise Unavailable("a blob moved while its segment was being merged")
                change.replace(entry.name.blob_id, old, encode_entry(entry))
                counts = change.segment(entry.place.segment_id)
                counts.end = max(counts.end, entry.place.end)

    # --- segments

    def totals(self) -> DeviceTotals:
        with self._read() as tables:
            return decode_totals(tables.get(META, TOTALS_KEY))

    def totals_and_space(self) -> tuple[DeviceTotals, DeviceSpace | None]:
        """Both at one moment, from counters. The space is None until `count_space` has run after an upgrade."""
        with self._read() as tables:
            totals = tables.get(META, TOTALS_KEY)
            space = index_counts.read_space(tables, totals)
            index_bytes = JOURNAL_RESERVED_BYTES + (
                self._layers.used_bytes() + SPARE_BYTES if self._is_on_device else 0
            )
            return decode_totals(totals), None if space is None else DeviceSpace(*space, index_bytes)

    def count_space(self) -> None:
        """Count the space of all segments if an earlier release has changed the index."""
        if self.totals_and_space()[1] is not None:
            return
        with self._read() as tables:
            index_counts.count_space(tables)  # so that writers do not wait while the rows are read from the disk
        with self._write() as change:
            space = index_counts.count_space(change.tables)
            index_counts.write_space(change.tables, space, change.tables.get(META, TOTALS_KEY))

    def count(self, segment_id: int) -> SegmentCounts:
        """The live blobs of one segment."""
        with self._read() as tables:
            return decode_counts(tables.get(SEGMENTS, segment_id.to_bytes(8)))

    def sparse_segments(self, first: int, limit: int) -> dict[int, SegmentCounts]:
        """Up to `limit` sealed segments that are mostly or completely dead, from the id `first` on."""
        with self._read() as tables:
            keys = [key for key, _ in islice(tables.scan(SPARSE, first.to_bytes(8)), limit)]
            return {int.from_bytes(key): decode_counts(tables.get(SEGMENTS, key)) for key in keys}

    def wasteful_segments(self, first: int, limit: int) -> dict[int, SegmentCounts]:
        """As `sparse_segments`, and other sealed ones in which dead records take space. Reads the rows of all."""
        with self._read() as tables:
            rows = ((int.from_bytes(key), decode_counts(row)) for key, row in tables.scan(SEGMENTS, first.to_bytes(8)))
            found = (
                (key, counts) for key, counts in rows if counts.is_sparse or (counts.is_sealed and counts.space.dead)
            )
            return dict(islice(found, limit))

    def live_segments(self) -> set[int]:
        """The ids of all segments with live blobs."""
        with self._read() as tables:
            return {int.from_bytes(key) for key, value in tables.scan(SEGMENTS) if decode_counts(value).blobs}

    def next_segment(self, first: int) -> int | None:
        """The lowest id from `first` on of a segment with live blobs."""
        with self._read() as tables:
            rows = tables.scan(SEGMENTS, first.to_bytes(8)) if first < 1 << 64 else ()
            return next((int.from_bytes(key) for key, value in rows if decode_counts(value).blobs), None)

    def set_sealed(self, sizes: Mapping[int, SegmentSize]) -> None:
        """Record that segments are sealed, and that all of their live records are indexed."""
        with self._write() as change:
            for segment_id, size in sizes.items():
                counts = change.segment(segment_id)
                (counts.end, counts.bytes_allocated), counts.is_sealed = size, True

    def set_allocated(self, segment_id: int, bytes_allocated: int) -> None:
        with self._write() as change:
            change.segment(segment_id).bytes_allocated = bytes_allocated

    def measure(self, fds: Mapping[int, int]) -> None:
        """Record the blocks of open segment files, by id. They are measured within the transaction, so that an older
        value never replaces a newer one. Segments that the index has forgotten are ignored."""
        with self._write() as change:
            for segment_id, fd in fds.items():
                if (counts := change.segment(segment_id)) != SegmentCounts():
                    counts.bytes_allocated = system_calls.allocated_bytes(fd)

    def forget_segments(self, segment_ids: Iterable[int]) -> None:
        """Drop the counts of deleted segments, except those with live blobs."""
        with self._write() as change:
            for counts in map(change.segment, segment_ids):
                if not counts.blobs:
                    counts.end, counts.bytes_allocated, counts.is_sealed = 0, 0, False

    def survey_position(self) -> int | None:
        """The id from which segment files may exist that are neither pending nor known to be sealed."""
        return int.from_bytes(value) if (value := self._meta(_SURVEY)) else None

    def set_survey_position(self, segment_id: int | None) -> None:
        with self._write() as change:
            change.tables.put(META, _SURVEY, DELETED if segment_id is None else segment_id.to_bytes(8))

    def trim_position(self) -> int:
        """No segment below this id has blocks beyond its end; see trimming.py."""
        return int.from_bytes(self._meta(_TRIMMED))

    def set_trim_position(self, segment_id: int) -> None:
        with self._write() as change:
            change.tables.put(META, _TRIMMED, segment_id.to_bytes(9))

    def restart_trimming_after_rollback(self) -> None:
        """Reset the trim position if release 0.4.0 wrote the last checkpoint."""
        if self.trim_position() and self._meta(_TRIMMED_TOKEN) != self._meta(_TOKENS)[:TOKEN_BYTES]:
            self.set_trim_position(0)

    # --- durability

    def unsaved(self) -> int:
        """The number of changes since the last checkpoint, by all processes."""
        with self._errors("read"):
            return self._layers.unsaved()

    def checkpoint(self, changes_min: int = 1) -> None:
        """Make all earlier commits durable. Does no I/O if there are fewer than `changes_min` changes."""
        if self.unsaved() >= changes_min:
            with self._errors("written"), locked_journal(self._device) as journal:
                if self.unsaved() >= changes_min:  # another process may have been faster
                    self.checkpoint_with(journal)

    def checkpoint_with(self, journal: DeviceJournal) -> None:
        """Write a checkpoint, and remove what a recovery no longer needs from the journal and the pending segments."""
        token = self._device.entropy(TOKEN_BYTES)

        def prepare(saved: SavedTables, changes: list[tuple[bytes, bytes, bytes]]) -> None:
            saved.put(META, _TOKENS, token + journal.token)
            saved.put(META, _TRIMMED_TOKEN, token)
            index_digests.apply_changes(saved, ((key, value) for table, key, value in changes if table == BLOBS))

        with self._errors("written"):
            sealed = [segment_id for segment_id in self._device.pending_ids() if self.count(segment_id).is_sealed]
            self._layers.save(prepare)
            journal.token = token
            journal.clear()
            journal.write()
            self._confirm(token)
            for segment_id in sealed:
                self._device.remove_pending(segment_id)

    def belongs_to(self, journal: DeviceJournal) -> bool:
        """Whether the index has the journal's checkpoint, or an interrupted next one. If not, either the index
        or the device was replaced by an older copy. Raises OSError."""
        tokens = self._meta(_TOKENS)
        last, previous = tokens[:TOKEN_BYTES], tokens[TOKEN_BYTES:]
        with suppress(FileNotFoundError):
            if (self._device.index / _CONFIRMED).read_bytes() == last:
                previous = last
        return journal.is_valid and journal.token in (last, previous)

    def _confirm(self, token: bytes) -> None:
        try:
            with open(os.open(self._device.index / _CONFIRMED, os.O_WRONLY | os.O_CREAT, 0o600), "wb") as file:
                file.write(token)
        except OSError as error:
            if not system_calls.is_full(error):
                raise

    def versions(self) -> tuple[int, int]:
        """See IndexLayers."""
        with self._errors("read"):
            return self._layers.versions()

    def is_outgrown(self) -> bool:
        """Whether the index must be opened again, with a larger memory map."""
        with self._errors("read"):
            return self._layers.is_outgrown()

    def sync(self) -> None:
        """Flush the files, while no other process uses the device."""
        with self._errors("synced"):
            self._layers.sync()

    def close(self) -> None:
        """Close the files. No transaction may be open."""
        self._layers.close()

    # --- rebuild and conversion

    @property
    def is_complete(self) -> bool:
        """Whether `declare_complete` was called. False for a new, empty index."""
        return bool(self._meta(COMPLETE))

    def declare_complete(self) -> None:
        """Record that every sealed segment has been added."""
        with self._write() as change:
            change.tables.put(META, COMPLETE, b"1")

    def last_loaded(self) -> BlobId:
        """The greatest blob id that `load` has stored; b"" for none."""
        with self._read() as tables:
            return tables.saved.last_key(BLOBS)

    def load(self, rows: list[tuple[BlobId, bytes]]) -> None:
        """Durably add encoded entries, in ascending order of ids, to an index without unsaved changes."""
        with self._errors("written"):
            self._layers.grow()
            with self._layers.durable() as saved:
                change = IndexChange(saved)
                saved.append(BLOBS, rows)
                for blob_id, value in rows:
                    change.count(blob_id, value, 1)
                change.finish()

    def released_digest(self) -> int | None:
        """The checksum of all entries, as release 0.3.0 stored it."""
        return int.from_bytes(value) if (value := self._meta(DIGEST)) else None

    def adopt(self, digest: int) -> None:
        """Add totals to an index of 0.3.0 or earlier. Maintenance converts the rest. `digest`: of its entries."""
        with self._errors("written"), self._layers.durable() as saved:
            rows = [decode_counts(value) for _, value in saved.scan(SEGMENTS)]
            sums = (sum(getattr(row, name) for row in rows) for name in ("blobs", "bytes_live", "bytes_allocated"))
            saved.put(META, TOTALS_KEY, TOTALS.pack(*sums, len(rows), digest))
            saved.put(META, _SURVEY, bytes(8))

    def extend_digests(self) -> bool:
        """Compute missing group digests in one bounded step; False if none were missing."""
        if not self._device.has_groups or self._meta(index_digests.DIGESTED) == index_digests.ALL:
            return False
        with self._errors("written"), self._layers.durable() as saved:
            index_digests.extend(saved)
        return True

    # --- transactions

    def _meta(self, key: bytes) -> bytes:
        with self._errors("read"):
            return self._layers.get(META, key)

    @contextmanager
    def _read(self) -> Iterator[CurrentTables]:
        with self._errors("read"), self._layers.current() as tables:
            yield tables

    @contextmanager
    def _write(self) -> Iterator[IndexChange]:
        with self._errors("written"), self._layers.current(write=True) as tables:
            change = IndexChange(tables)
            yield change
            change.finish()

    @contextmanager
    def _errors(self, action: str) -> Iterator[None]:
        try:
            yield
        except _ERRORS as error:
            raise self._failure(error, action) from error
        except OSError as error:
            raise system_calls.store_error(error, f"the chunk index cannot be {action}") from error

    def _failure(self, error: Exception, action: str) -> StoreError:
        is_full = isinstance(error, (lmdb.MapFullError, lmdb.DiskError)) or "No space left" in str(error)
        if "Input/output error" in str(error):  # LMDB's report of a short write
            is_full = self._device.is_index_disk_full()
        self.is_suspect |= not is_full
        kind = Full if is_full else InvalidIndex if shows_damage(error) else Unavailable
        return kind(f"the chunk index cannot be {action}: {error}")


def encode_entry(entry: IndexEntry) -> bytes:
    """The value that is stored under the entry's blob id."""
    place, name = entry.place, entry.name
    return ENTRY.pack(place.segment_id, place.offset, place.length, name.chunk_id, name.ref_id)


def decode_entry(blob_id: BlobId, value: bytes) -> IndexEntry:
    """The inverse of `encode_entry`."""
    segment_id, offset, length, chunk_id, ref_id = ENTRY.unpack(value)
    return IndexEntry(BlobName(blob_id, chunk_id, ref_id), RecordLocation(segment_id, offset, length))


def _location(value: bytes) -> RecordLocation | None:
    return RecordLocation(*ENTRY.unpack(value)[:3]) if value else None
