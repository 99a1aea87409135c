"""Reads the chunks that a copy of the database refers to."""

from io import BytesIO

from app.core import limits
from app.core.checksums import hasher
from app.core.errors import Corrupt, Overloaded, StoreError
from app.core.model import ChunkEntry
from app.core.partitions import is_digest_of
from app.ports.storage import ChunkStore
from app.runtime.tasks import ThreadPool
from app.services.storage.body_hashing import CHUNK_ID_ALGORITHM
from app.services.storage.chunk_opener import ChunkOpener


def read_chunk(opener: ChunkOpener, entry: ChunkEntry, offload: ThreadPool) -> bytes:
    """The bytes of a chunk, verified against its id, also if its blob was replaced. Raises StoreError."""
    joined = BytesIO()  # a list of the slices would need the chunk's memory twice
    with opener.open(entry) as reader:
        for start in range(0, entry.length, limits.SLICE_BYTES):
            joined.write(reader.read(start, min(limits.SLICE_BYTES, entry.length - start)))
    data = joined.getvalue()
    verify_chunk(data, entry, offload)
    return data


def verify_chunk(data: bytes, entry: ChunkEntry, offload: ThreadPool) -> None:
    """Raises Corrupt unless these are the bytes of the chunk."""
    hashing = hasher(CHUNK_ID_ALGORITHM)
    if len(data) > limits.BLOB_SLICE_BYTES:
        offload.call(hashing.update, memoryview(data))
    else:
        hashing.update(memoryview(data))
    if len(data) != entry.length or not is_digest_of(entry.chunk_id, hashing.digest()):
        raise Corrupt("checksum mismatch")


def is_readable(chunks: ChunkStore, entry: ChunkEntry, fragments: int) -> bool:
    """Whether a chunk exists, by reading one block of each of its data fragments."""
    try:
        with chunks.open(entry.blob_id, entry.length) as reader:
            for start in range(0, entry.length, -(-entry.length // fragments)):
                reader.read(start, 1)
    except Overloaded:
        raise
    except StoreError:
        return False
    return True
