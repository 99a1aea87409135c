"""Decrypts a range of one content, piece by piece, into reused buffers. See docs/internals/storage.md."""

from collections.abc import Iterator
from typing import Final

from app.core.encryption import STORED_FRAME_BYTES, DataKey, FrameCipher, frame_span
from app.core.model import BodyPiece, FileSpan, RefId
from app.runtime.reused_memory import Allocate, new_buffer

_STEP_BYTES: Final = 4 * STORED_FRAME_BYTES  # the plaintext is still in the processor's cache when it is sent


class FrameDecryptor:
    """Decrypts bytes [start, end), which must not be empty, of the content `ref_id` of `size` bytes.

    `stored`: the range of stored bytes that holds the frames needed. They are passed in order, either all to `open` or
    all to `feed` and `open_start`. All raise Corrupt.
    """

    def __init__(self, data_key: DataKey, ref_id: RefId, size: int, start: int, end: int) -> None:
        span = frame_span(size, start, end)
        self.stored = (span.start, span.end)
        self._next = span.first
        self._lead = span.lead
        self._left = end - start
        self._stored_left = span.end - span.start
        self._data_key = data_key
        self._ref_id = ref_id
        self._size = size
        self._frames: FrameCipher | None = None
        self._partial_frame = b""

    def open(self, sealed: BodyPiece, allocate: Allocate = new_buffer) -> memoryview:
        """The plaintext of whole frames."""
        view = _view_of(sealed)
        if self._frames is None:
            self._frames = self._data_key.frame_cipher(self._ref_id, self._size)
        buffer = allocate(len(view))
        count = self._frames.open(self._next, view, buffer)
        self._next += -(-len(view) // STORED_FRAME_BYTES)
        plain = buffer[self._lead : count][: self._left]
        self._lead = 0
        self._left -= len(plain)
        return plain

    def open_start(self, frame: BodyPiece, length: int) -> tuple[bytes, bool]:
        """At most `length` bytes of the plaintext of one whole frame, and whether they are its last. If not, the same
        frame is passed again for the rest."""
        lead = self._lead
        plain = self.open(frame)
        if len(plain) <= length:
            self._stored_left -= len(_view_of(frame))
            return bytes(plain), True
        self._next -= 1
        self._lead = lead + length
        self._left += len(plain) - length
        return bytes(plain[:length]), False

    def feed(self, sealed: BodyPiece, allocate: Allocate = new_buffer) -> Iterator[memoryview]:
        """The plaintext of the frames that a piece of any length completes. Only a divided frame is copied."""
        view = _view_of(sealed)
        self._stored_left -= len(view)
        if self._partial_frame:
            missing = STORED_FRAME_BYTES - len(self._partial_frame)
            self._partial_frame += view[:missing]
            if len(view) < missing and self._stored_left:
                return
            view = view[missing:]
            yield self.open(self._partial_frame, allocate)
        whole = len(view) - (len(view) % STORED_FRAME_BYTES if self._stored_left else 0)
        self._partial_frame = bytes(view[whole:])
        for start in range(0, whole, _STEP_BYTES):
            yield self.open(view[start : min(whole, start + _STEP_BYTES)], allocate)


def _view_of(sealed: BodyPiece) -> memoryview:
    if isinstance(sealed, FileSpan):
        raise TypeError("encrypted frames must be read as bytes, not as file spans")
    return memoryview(sealed)
