"""Copies the chunks of a backup to devices of any layout."""

from collections.abc import Iterable, Iterator, Sequence
from contextlib import closing
from itertools import islice
from typing import NamedTuple

from blake3 import blake3
from gevent.pool import Pool

from app.backup.procedures.restore_source import OpenBackup
from app.backup.rules.manifests import KEY_BYTES
from app.backup.stores.chunk_map import ChunkMap
from app.backup.stores.snapshot import SqliteSnapshot
from app.core import limits
from app.core.errors import StoreError
from app.core.model import ChunkEntry
from app.core.partitions import HASH_BYTES, in_partition
from app.core.placement.cluster_map import STANDARD, Placement, blob_id_for, chunk_id_for, fragment_index
from app.operations.clock import new_id
from app.operations.node.data_dir import CannotStart
from app.ports.storage import BlobName, ChunkStore
from app.services.census.chunk_probe import ChunkProbe


class _Put(NamedTuple):
    entry: ChunkEntry
    data: bytes
    partition: int


class ChunkRestore:
    """Stores each chunk under the profile that its storage class has on the new devices. Ids of chunks and blobs
    contain the profile, so both are new. A chunk stays in its partition. Methods raise StoreError and sqlite3.Error."""

    def __init__(self, backup: OpenBackup, moved: ChunkMap, chunks: ChunkStore, placement: Placement) -> None:
        self._backup = backup
        self._moved = moved
        self._chunks = chunks
        self._placement = placement
        self._is_certain = True
        moved.forget_lost()

    def resume_on_own_devices(self) -> None:
        """Delete what an interrupted run stored after its last commit; the devices were empty before that run. Raises
        CannotStart unless everything that it recorded is still there."""
        names, recorded = self._chunks.names(), 0
        while page := list(islice(names, limits.SWEEP_ROWS)):
            others = [name.blob_id for name in page if not self._moved.has_blob(name.chunk_id, name.blob_id)]
            recorded += len(page) - len(others)
            self._chunks.delete_many(others)
        if recorded < self._moved.count_blobs():
            raise CannotStart("data of the interrupted restore is gone: empty the data directory and the devices")

    def resume_on_shared_devices(self) -> None:
        """Copy again what an interrupted run recorded and the devices lack. Nothing is deleted."""
        for entry in self._absent(self._moved.stored()):
            self._moved.forget(entry.chunk_id)

    def run(self, *, is_in_place: bool) -> None:
        """Afterwards the map has every chunk that the devices lacked, as stored or as lost. `is_in_place`: these are
        the devices of the original."""
        blocks, progress = self._backup.blocks, self._backup.request.progress
        with closing(SqliteSnapshot(self._backup.database)) as snapshot:
            progress.begin("looking for object data")
            blocks.catalog.want_nothing()
            remaining = (entry for entry in snapshot.chunks() if self._moved.find(entry.chunk_id) is None)
            for entry in self._absent(remaining) if is_in_place else remaining:
                blocks.catalog.want([entry.chunk_id[:KEY_BYTES]])
                unread = entry if is_in_place else self._new_entry(entry, entry.chunk_id)
                self._moved.record(entry.chunk_id, unread, lost=True)
            if not self._is_certain:
                self._backup.request.say("some devices do not respond; data that only they have counts as missing")
            progress.begin("restoring object data", blocks.catalog.wanted_bytes())
            for found in blocks.read_wanted():
                self._store(snapshot, found)
                progress.advance(sum(len(data) for _, data in found))
        self._moved.commit()

    def _absent(self, entries: Iterator[ChunkEntry]) -> Iterable[ChunkEntry]:
        probe = ChunkProbe(self._chunks)
        while page := list(islice(entries, limits.SWEEP_ROWS)):
            causes, is_certain = probe.look_up([entry.blob_id for entry in page])
            self._is_certain &= is_certain or not causes
            yield from (entry for entry in page if entry.blob_id in causes)

    def _store(self, snapshot: SqliteSnapshot, found: Sequence[tuple[bytes, bytes]]) -> None:
        """Store the chunks of one pack, then record them."""
        puts: dict[bytes, _Put] = {}
        moves = []
        for key, data in found:
            digest = blake3(data).digest()
            partition = key[HASH_BYTES] ^ digest[HASH_BYTES]  # see partition_digest
            for old in snapshot.chunks_with_key(key):  # all of them, because two may get the same new id
                new = self._new_entry(old, key + digest[KEY_BYTES:])
                moves.append((old.chunk_id, puts.setdefault(new.chunk_id, _Put(new, data, partition)).entry))
        for error in Pool(limits.RESTORE_PUTS_AT_ONCE).map(self._put, puts.values()):
            if error is not None:
                raise error
        for old_id, new in moves:
            self._moved.record(old_id, new)
        self._moved.commit()

    def _put(self, chunk: _Put) -> StoreError | None:
        name = BlobName(chunk.entry.blob_id, chunk.entry.chunk_id, in_partition(new_id(), chunk.partition))
        try:
            self._chunks.put(name, memoryview(chunk.data))
        except StoreError as error:
            return error
        return None

    def _new_entry(self, old: ChunkEntry, digest: bytes) -> ChunkEntry:
        before = self._backup.state.placement.profile(old.blob_id)
        was_placed = before is not None and old.chunk_id[-1] == before.number and not fragment_index(old.blob_id)
        profile = self._placement.profile_for(before.storage_class if before and was_placed else STANDARD)
        number = 0 if profile is None else profile.number
        return ChunkEntry(chunk_id_for(number, digest), blob_id_for(number, new_id()), old.length)
