"""Writes one server backup: the database, the control state, the chunks that the destination lacks, the manifest."""

import io
from collections.abc import Callable, Generator, Iterable, Sequence
from contextlib import closing
from dataclasses import replace
from importlib.metadata import version
from itertools import chain

from gevent.pool import Pool

from app.backup.procedures.source import MetadataCopy
from app.backup.rules.manifests import KEY_BYTES, BackupManifest, CopyCounts, KeyTree, copy_name
from app.backup.rules.progress import Progress
from app.backup.services.chunks import read_chunk
from app.backup.stores import contents
from app.backup.stores.blocks import BlockStore, KeyTreeWriter
from app.backup.stores.snapshot import NAMED_MAX
from app.core import limits
from app.core.errors import StoreError
from app.core.model import ChunkEntry, id_time_ms
from app.core.placement.cluster_map import blob_id_time_ms
from app.ports.storage import in_portions
from app.runtime.processors import machine_budget
from app.runtime.tasks import ThreadPool
from app.services.storage.chunk_opener import ChunkOpener


class BackupWriter:
    """One backup. `spend(bytes)` is called for each chunk read, and may wait. `first_error`: of a missing chunk.
    `unreadable`: the ids of the first such chunks."""

    def __init__(
        self,
        copy: MetadataCopy,
        blocks: BlockStore,
        opener: ChunkOpener,
        offload: ThreadPool,
        progress: Progress,
        spend: Callable[[int], object],
    ) -> None:
        self._copy = copy
        self._blocks = blocks
        self._opener = opener
        self._offload = offload
        self._progress = progress
        self._spend = spend
        self.first_error = ""
        self.unreadable: list[bytes] = []

    def write(self, created_ms: int, sequence: int, *, metadata_only: bool = False) -> BackupManifest:
        """Make every block durable, and return the manifest to commit. Raises StoreError, OSError, sqlite3.Error."""
        counts, queued_bytes = (CopyCounts(), 0) if metadata_only else self._queue_chunks()
        chunks = KeyTreeWriter(self._blocks).finish() if metadata_only else self._store_chunk_list()
        self._progress.begin("storing the database", self._copy.database.file_bytes)
        database = contents.store_file(self._blocks, self._copy.snapshot, self._offload.call, self._progress)
        self._copy.snapshot.close()  # the log grows while it is open, and object data may take days
        control = contents.store_file(self._blocks, io.BytesIO(self._copy.control), self._offload.call, Progress())
        self._blocks.flush()  # metadata expires sooner than object data, so it gets packs of its own
        counts = self._copy_chunks(counts, queued_bytes)
        self._progress.begin("combining the indexes")
        self._blocks.combine_indexes()
        return BackupManifest(
            name=copy_name(created_ms, sequence),
            sequence=sequence,
            created_ms=created_ms,
            release=version("zapfs"),
            master_keys=self._copy.master_keys,
            database=self._copy.summary(),
            counts=replace(counts, written_bytes=self._blocks.written_bytes),
            database_blocks=database,
            control_blocks=control,
            chunk_blocks=chunks,
            metadata_only=metadata_only,
        )

    def _queue_chunks(self) -> tuple[CopyCounts, int]:
        """Queue the chunks that the destination lacks in the order in which they were written, which keeps reads close
        to sequential. Returns their bytes too."""
        written_ms = blob_id_time_ms if self._copy.state.placement.profiles else id_time_ms
        chunks = chunk_bytes = queued_bytes = 0
        self._progress.begin("comparing")
        for entry in self._copy.snapshot.chunks():
            chunks, chunk_bytes = chunks + 1, chunk_bytes + entry.length
            if not self._blocks.has(entry.chunk_id[:KEY_BYTES]):
                self._blocks.catalog.add_pending(written_ms(entry.blob_id), entry)
                queued_bytes += entry.length
            if chunks % limits.SWEEP_ROWS == 0:
                self._progress.advance(0)
        return CopyCounts(chunks, chunk_bytes), queued_bytes

    def _copy_chunks(self, counts: CopyCounts, queued_bytes: int) -> CopyCounts:
        copied = copied_bytes = 0
        self._progress.begin("copying object data", queued_bytes)
        portions = in_portions(self._blocks.catalog.pending(), lambda entry: entry.length, limits.BLOB_BATCH_BYTES_MAX)
        reads = self._read_all(portions)
        with closing(reads):
            for entry, data in chain.from_iterable(reads):
                if data:
                    self._blocks.put(entry.chunk_id[:KEY_BYTES], data, len(data))
                    copied, copied_bytes = copied + 1, copied_bytes + len(data)
                del data  # before the next chunk is read
                self._progress.advance(entry.length)
                self._spend(entry.length)
        self._blocks.flush()
        missing = 0
        if self.first_error:
            missing = sum(not self._blocks.has(entry.chunk_id[:KEY_BYTES]) for entry in self._blocks.catalog.pending())
        return replace(counts, copied_chunks=copied, copied_bytes=copied_bytes, missing_chunks=missing)

    def _read_all(
        self, portions: Iterable[Sequence[ChunkEntry]]
    ) -> Generator[list[tuple[ChunkEntry, bytes]], None, None]:
        """Ahead of the writes, unless memory is short."""
        if machine_budget().is_small:
            yield from map(self._read_portion, portions)
            return
        pool = Pool(limits.BACKUP_READS_AT_ONCE)
        reads = pool.imap(self._read_portion, portions, maxsize=1)
        try:
            yield from reads
        finally:
            reads.kill()
            pool.kill()

    def _read_portion(self, entries: Sequence[ChunkEntry]) -> list[tuple[ChunkEntry, bytes]]:
        """Concurrent reads share their requests to a file host. A server's own disks are read in order."""
        if not self._copy.state.managers:
            return list(map(self._read, entries))
        pool = Pool(limits.BACKUP_SMALL_READS_AT_ONCE)
        try:
            return list(pool.map(self._read, entries))
        finally:
            pool.kill()

    def _read(self, entry: ChunkEntry) -> tuple[ChunkEntry, bytes]:
        """One unreadable chunk must not prevent the backup of all others; it gets b""."""
        try:
            return entry, read_chunk(self._opener, entry, self._offload)
        except StoreError as error:
            self.first_error = self.first_error or f"chunk {entry.chunk_id.hex()}: {error}"
            self.unreadable = [*self.unreadable, entry.chunk_id][:NAMED_MAX]
            return entry, b""

    def _store_chunk_list(self) -> KeyTree:
        """Missing chunks are listed too: if a later backup stores one, a restore of this backup finds it."""
        tree = KeyTreeWriter(self._blocks)
        self._progress.begin("storing the chunk list")
        for number, entry in enumerate(self._copy.snapshot.chunks()):
            tree.add(entry.chunk_id[:KEY_BYTES])
            if number % limits.SWEEP_ROWS == 0:
                self._progress.advance(0)
        return tree.finish()
