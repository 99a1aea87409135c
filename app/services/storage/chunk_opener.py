"""Opens the blob that holds a chunk: the one named in the manifest, or its replacement."""

from collections.abc import Callable, Sequence
from functools import partial
from types import TracebackType

from app.core.errors import (
    DataUnavailable,
    Overloaded,
    StoreError,
    Unavailable,
)
from app.core.limits import SLICE_BYTES
from app.core.model import (
    BlobId,
    ChunkEntry,
)
from app.ports.metadata import MetadataStore
from app.ports.storage import ChunkReader, ChunkStore, PinnedRange, Span, pin_range, read_ahead, read_pieces


class ChunkOpener:
    """Opens chunks. One per worker process."""

    def __init__(self, store: MetadataStore, chunks: ChunkStore) -> None:
        self._store = store
        self._chunks = chunks

    def open(self, entry: ChunkEntry) -> ChunkReader:
        """As ChunkStore.open. The chunk's row is read only when the manifest's blob cannot be opened."""
        try:
            return FailoverReader(self._chunks.open(entry.blob_id, entry.length), partial(self.open_replacement, entry))
        except StoreError as error:
            return self.open_replacement(entry, error)

    def open_replacement(self, entry: ChunkEntry, error: StoreError) -> ChunkReader:
        """Open the blob that replaced the manifest's. Raises `error` when there is none, Unavailable as
        DataUnavailable."""
        blob_id = self._store.chunks_live([entry.chunk_id]).get(entry.chunk_id)
        if blob_id is None or blob_id == entry.blob_id:
            if isinstance(error, Unavailable) and not isinstance(error, Overloaded):
                raise DataUnavailable(str(error)) from error
            raise error
        return self._chunks.open(blob_id, entry.length)

    def is_readable(self, blob_id: BlobId, length: int) -> bool:
        """Whether every byte of a blob can be read and matches its checksum."""
        try:
            with self._chunks.open(blob_id, length) as reader:
                for start in range(0, length, SLICE_BYTES):
                    reader.read(start, min(SLICE_BYTES, length - start))
        except StoreError:
            return False
        return True


class FailoverReader:
    """A ChunkReader that switches once to the result of `reopen` when its blob cannot be read."""

    __slots__ = ("_reader", "_reopen", "length")

    def __init__(self, reader: ChunkReader, reopen: Callable[[StoreError], ChunkReader]) -> None:
        self._reopen: Callable[[StoreError], ChunkReader] | None = reopen
        self._reader = reader
        self.length = reader.length

    def read(self, offset: int, length: int) -> memoryview:
        try:
            return self._reader.read(offset, length)
        except StoreError as error:
            return self._switch_to_replacement(error).read(offset, length)

    def read_pieces(self, offset: int, length: int) -> Sequence[memoryview]:
        try:
            return read_pieces(self._reader, offset, length)
        except StoreError as error:
            return read_pieces(self._switch_to_replacement(error), offset, length)

    def read_ahead(self, offset: int, length: int) -> None:
        read_ahead(self._reader, offset, length)

    def pin_range(self, offset: int, length: int) -> PinnedRange | None:
        return pin_range(self._reader, offset, length)

    def span(self, offset: int, length: int) -> Span | None:
        try:
            return self._reader.span(offset, length)
        except StoreError as error:
            return self._switch_to_replacement(error).span(offset, length)

    def close(self) -> None:
        self._reader.close()

    def __enter__(self) -> "FailoverReader":
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, at: TracebackType | None) -> None:
        self.close()

    def _switch_to_replacement(self, error: StoreError) -> ChunkReader:
        reopen, self._reopen = self._reopen, None
        if reopen is None:
            raise error
        replacement = reopen(error)
        self._reader.close()
        self._reader = replacement
        return replacement
