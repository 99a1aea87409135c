"""Reads the objects of a backup, and verifies objects from end to end."""

from collections.abc import Callable
from contextlib import closing, suppress
from functools import partial
from typing import NamedTuple, Self

from app.backup.rules.manifests import KEY_BYTES
from app.backup.rules.ports import StoredBackup
from app.backup.services.chunks import read_chunk
from app.core.callbacks import do_nothing
from app.core.encryption import DataKey
from app.core.errors import Corrupt, DataUnavailable, Missing
from app.core.model import ChunkEntry, FileSpan, Version
from app.core.s3.encryption import SSE_C
from app.ports.metadata import MetadataStore
from app.ports.remotes import Remotes
from app.ports.storage import ChunkStore
from app.runtime.tasks import ThreadPool
from app.services.context import ClockAndIds
from app.services.storage.chunk_opener import ChunkOpener
from app.services.storage.content_check import ContentCheck
from app.services.storage.encryption import ObjectEncryption
from app.services.storage.reader import ObjectReader, StoredContent


class LiveStores(NamedTuple):
    """The running installation. It has the tiered data of every backup, and the chunks of a metadata-only one."""

    store: MetadataStore
    chunks: ChunkStore
    remotes: Remotes
    offload: ThreadPool
    sources: ClockAndIds


def backup_reader(backup: StoredBackup, read_block: Callable[[bytes], bytes], here: LiveStores) -> ObjectReader:
    """A reader of the backup's versions. Every chunk is verified against its id."""

    def read(entry: ChunkEntry) -> bytes:
        if not backup.manifest.metadata_only:
            return read_block(entry.chunk_id[:KEY_BYTES])
        with suppress(Missing, Corrupt, DataUnavailable):  # the blob may have been replaced since the backup
            return read_chunk(ChunkOpener(backup.store, here.chunks), entry, here.offload)
        return read_chunk(ChunkOpener(here.store, here.chunks), entry, here.offload)

    def open_chunk(entry: ChunkEntry) -> HeldChunk:
        if len(data := read(entry)) != entry.length:
            raise Corrupt(f"a chunk has {len(data)} bytes instead of {entry.length}")
        return HeldChunk(data)

    return ObjectReader(backup.store, here.chunks, here.sources, lambda: here.remotes, open_chunk=open_chunk)


class HeldChunk:
    """app.ports.storage.ChunkReader of bytes in memory."""

    def __init__(self, data: bytes) -> None:
        self._data = memoryview(data)
        self.length = len(data)

    def read(self, offset: int, length: int) -> memoryview:
        return self._data[offset : offset + length]

    def span(self, offset: int, length: int) -> None:
        """There is no file."""

    def close(self) -> None:
        """There is nothing to release."""

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


def data_key_of(sealing: ObjectEncryption, version: Version) -> DataKey | None:
    """None for plaintext and for SSE-C. Raises KMS.*, Corrupt."""
    encryption = version.attributes.encryption
    return None if encryption is None or encryption.scheme == SSE_C else sealing.stored_data_key(version)


def verify_object(
    reader: ObjectReader,
    sealing: ObjectEncryption,
    version: Version,
    on_wrong_checksum: Callable[[StoredContent], object],
    on_read: Callable[[int], object] = do_nothing,
) -> None:
    """Read a version wherever it is stored, and apply ContentCheck. `on_wrong_checksum` must verify the content's
    chunks against their ids, unless `reader` does. `on_read` gets the length of each piece. Raises StoreError and
    S3Error."""
    key = data_key_of(sealing, version)
    for content in reader.stored_contents(version):
        check = ContentCheck(version, content, key, on_wrong_checksum=partial(on_wrong_checksum, content))
        with closing(reader.read_content(version, content)) as pieces:
            for piece in pieces:
                assert not isinstance(piece, FileSpan)
                check.update(piece)
                on_read(len(piece))


def verify_live_object(reader: ObjectReader, sealing: ObjectEncryption, version: Version, here: LiveStores) -> None:
    """As `verify_object`, for a version of the running installation. Intact chunks with a wrong checksum pass."""

    def verify_chunks(content: StoredContent) -> None:
        opener = ChunkOpener(here.store, here.chunks)
        for entry in reader.stored_entries(version, content):
            if isinstance(entry, ChunkEntry):
                read_chunk(opener, entry, here.offload)

    verify_object(reader, sealing, version, verify_chunks)
