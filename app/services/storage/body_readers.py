"""Receives a body chunk by chunk, as plaintext or encrypted on the way."""

from collections.abc import Sequence
from typing import Final, Protocol

from app.core import limits
from app.core.encryption import FRAME_BYTES, FrameCipher, stored_size
from app.core.errors import S3Error
from app.core.model import Body
from app.runtime.buffers import Buffer, BufferPool
from app.services.context import RequestContext
from app.services.storage.body_hashing import ParallelHasher

SEALED_CHUNK_BYTES: Final = limits.ENCRYPTED_CHUNK_FRAMES * FRAME_BYTES
_SEALED_SLICE_BYTES: Final = limits.ENCRYPTED_SLICE_FRAMES * FRAME_BYTES


class BodyReader(Protocol):
    """Turns a body of known size into stored bytes."""

    stored_size: int
    """Size of the whole content as stored, in bytes."""
    chunks: Sequence[int]
    """Stored size of each chunk in bytes, in order."""

    def inline(self, hashing: ParallelHasher) -> bytes:
        """The whole content, for bodies stored inline."""

    def receive(self, hashing: ParallelHasher, length: int, call: RequestContext) -> Buffer:
        """The next chunk of `length` stored bytes, at the start of a buffer that the caller gives back.

        Received bytes are hashed into the body's digests, stored bytes into the chunk's id; hashers may still hold
        the buffer on return. Raises NoMemory.
        """


class PeekableBody:
    """A body whose first bytes are awaited before a buffer is taken from the pool for it."""

    def __init__(self, body: Body) -> None:
        self._body = body
        self._first_bytes = memoryview(b"")

    def wait_for_first_bytes(self, size: int) -> None:
        """Return when the next `size` bytes have arrived, or BODY_BYTES_BEFORE_BUFFER of them."""
        first = memoryview(bytearray(min(size, limits.BODY_BYTES_BEFORE_BUFFER)))
        self.receive_exactly(first)
        self._first_bytes = first

    def receive_exactly(self, view: memoryview) -> None:
        """Fill `view`. Raises IncompleteBody, and what the body raises."""
        count = min(len(view), len(self._first_bytes))
        view[:count] = self._first_bytes[:count]
        self._first_bytes = self._first_bytes[count:]
        left = view[count:]
        if len(left) and self._body.receive(left) != len(left):
            raise S3Error("IncompleteBody")


class PlainBodyReader:
    """A BodyReader that stores bytes as received."""

    def __init__(
        self, source: PeekableBody, size: int, pool: BufferPool, chunk_bytes: int = limits.CHUNK_BYTES_MAX
    ) -> None:
        self.stored_size = size
        self.chunks = _chunk_lengths(size, chunk_bytes)
        self._source = source
        self._pool = pool

    def inline(self, hashing: ParallelHasher) -> bytes:
        data = bytearray(self.stored_size)
        view = memoryview(data)
        self._source.receive_exactly(view)
        hashing.update(view, None, in_chunk=False)
        return bytes(data)

    def receive(self, hashing: ParallelHasher, length: int, call: RequestContext) -> Buffer:
        with call.stages.timed("receive"):
            self._source.wait_for_first_bytes(length)
        buffer = self._pool.take(length)
        try:
            start = 0
            while start < length:
                start = self._receive_slice(buffer, hashing, start, length, call)
            buffer.ensure_in_memory(0, length)
        except BaseException:
            buffer.give_back()
            raise
        return buffer

    def _receive_slice(
        self, buffer: Buffer, hashing: ParallelHasher, start: int, length: int, call: RequestContext
    ) -> int:
        """Receive and hash the slice that begins at `start`. Returns its end."""
        end, stop = start, min(start + limits.SLICE_BYTES, length)
        with call.stages.timed("receive"):
            while end < stop and (buffer.is_in_memory or end == start):
                is_scarce = not buffer.is_in_memory or self._pool.is_recalling
                piece = min(limits.BODY_PIECE_BYTES_MIN if is_scarce else limits.BODY_PIECE_BYTES, stop - end)
                buffer.ensure_in_memory(end, end + piece)
                with buffer.recallable_during_fill(end, end, end + piece):
                    self._source.receive_exactly(buffer.view[end : end + piece])
                end += piece
        buffer.ensure_in_memory(start, end)
        hashing.update(buffer.view[start:end], buffer, in_chunk=True)
        if not buffer.is_in_memory:
            hashing.wait()
            buffer.spill(end, end, end)
        return end


class EncryptingBodyReader:
    """A BodyReader that stores encrypted frames. Plaintext is received into two alternating staging slices behind the
    chunk, in the same buffer."""

    def __init__(self, source: PeekableBody, size: int, pool: BufferPool, frames: FrameCipher) -> None:
        self.stored_size = stored_size(size)
        self.chunks = _chunk_lengths(self.stored_size, stored_size(SEALED_CHUNK_BYTES))
        self._source = source
        self._pool = pool
        self._frames = frames
        self._left = size
        self._next = 0  # index of the next frame
        self._is_scarce = False  # for a whole chunk: after single frames, a slice may not fit its staging place

    def inline(self, hashing: ParallelHasher) -> bytes:
        plain = memoryview(bytearray(self._left))
        self._source.receive_exactly(plain)
        hashing.update(plain, None, in_chunk=False)
        sealed = bytearray(self.stored_size)
        self._frames.seal(0, plain, memoryview(sealed))
        hashing.wait()
        return bytes(sealed)

    def receive(self, hashing: ParallelHasher, length: int, call: RequestContext) -> Buffer:
        with call.stages.timed("receive"):
            self._source.wait_for_first_bytes(self._left)
        buffer = self._pool.take(_round_up_to_pages(length) + min(self._left, 2 * _SEALED_SLICE_BYTES))
        self._is_scarce = self._pool.is_recalling
        try:
            filled, first_staging = 0, _round_up_to_pages(length)
            staging = first_staging
            while filled < length:
                filled = self._receive_slice(buffer, hashing, filled, staging, call)
                staging = first_staging if staging > first_staging else first_staging + _SEALED_SLICE_BYTES
            if filled != length:
                raise RuntimeError(f"{filled} bytes were encrypted for a chunk of {length}")
            buffer.ensure_in_memory(0, length)
        except BaseException:
            buffer.give_back()
            raise
        return buffer

    def _receive_slice(
        self, buffer: Buffer, hashing: ParallelHasher, filled: int, staging: int, call: RequestContext
    ) -> int:
        """Receive the next frames at `staging` and encrypt them to `filled`. Returns the end of the encrypted bytes.

        While memory is short one frame is received at a time, directly behind its place.
        """
        left_in_chunk = SEALED_CHUNK_BYTES - self._next % limits.ENCRYPTED_CHUNK_FRAMES * FRAME_BYTES
        is_single = self._is_scarce or not buffer.is_in_memory
        size = min(FRAME_BYTES if is_single else _SEALED_SLICE_BYTES, left_in_chunk, self._left)
        if is_single:
            staging = _round_up_to_pages(filled + stored_size(size))
        piece = buffer.view[staging : staging + size]
        buffer.ensure_in_memory(staging, staging + size)
        with (
            call.stages.timed("receive"),
            buffer.recallable_during_fill(filled, staging, staging + size),
        ):
            self._source.receive_exactly(piece)
        buffer.ensure_in_memory(filled, staging + size)
        hashing.update(piece, buffer, in_chunk=False)  # on return the other staging slice is no longer read
        with call.stages.timed("seal"):
            end = filled + self._frames.seal(self._next, piece, buffer.view[filled:])
        hashing.hash_chunk(buffer.view[filled:end], buffer)
        self._left -= size
        self._next += -(-size // FRAME_BYTES)
        if is_single or not buffer.is_in_memory:
            hashing.wait()  # a single frame may overlap the staging slice that is filled next
        if not buffer.is_in_memory:
            buffer.spill(end, end, end)
        return end


def body_reader_for(source: PeekableBody, size: int, pool: BufferPool, frames: FrameCipher | None) -> BodyReader:
    """The reader of a body of `size` bytes, which encrypts when there is a frame cipher."""
    return PlainBodyReader(source, size, pool) if frames is None else EncryptingBodyReader(source, size, pool, frames)


def _chunk_lengths(size: int, chunk_bytes: int) -> Sequence[int]:
    return [min(chunk_bytes, size - start) for start in range(0, size, chunk_bytes)]


def _round_up_to_pages(size: int) -> int:
    """Return `size` rounded up to RECORD_ALIGN_BYTES."""
    return -(-size // limits.RECORD_ALIGN_BYTES) * limits.RECORD_ALIGN_BYTES
