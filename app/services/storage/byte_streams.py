"""The bytes of a response as a stream of pieces, and the pace at which its client takes them."""

from collections.abc import Callable, Iterable, Iterator
from time import monotonic

from app.core.callbacks import do_nothing
from app.core.limits import SLICE_BYTES
from app.core.model import (
    BodyPiece,
    FileSpan,
)
from app.runtime.download_budget import DOWNLOADS, SMALLEST_PIECE_BYTES, Download


class ByteStream:
    """The bytes of a range of a version, in pieces. Iterate once; `close` releases the open chunk, also before the
    end.

    A piece is valid until the next one is requested. Raises Missing, Corrupt or Unavailable for an unreadable chunk.
    `chunks`: how many chunks the range covers, counting at most MANIFEST_PAGE_ENTRIES. `held`: all pieces, if they are
    in memory; a stream of them need not be closed.
    """

    held: tuple[bytes, ...] | None = None

    def __init__(
        self, pieces: Iterator[BodyPiece], on_close: Callable[[], object] = do_nothing, chunks: int = 0
    ) -> None:
        self.chunks = chunks
        self._pieces = pieces
        self._on_close = on_close
        self._first: BodyPiece | None = next(pieces, None)

    def __iter__(self) -> Iterator[BodyPiece]:
        if self._first is not None:
            yield self._take_first(self._first)
            yield from self._pieces

    def _take_first(self, first: BodyPiece) -> BodyPiece:
        """A variable of `__iter__` would keep the first piece in memory until the last has been sent."""
        self._first = None
        return first

    def close(self) -> None:
        close = getattr(self._pieces, "close", None)
        if close is not None:
            close()
        self._on_close()


class HeldStream(ByteStream):
    """A ByteStream of bytes in memory."""

    def __init__(self, data: bytes) -> None:
        self.chunks = 0
        self.held = (data,) if data else ()

    def __iter__(self) -> Iterator[BodyPiece]:
        return iter(self.held or ())

    def close(self) -> None:
        """There is nothing to release."""


def timed_pieces(pieces: Iterable[BodyPiece], download: Download) -> Iterator[BodyPiece]:
    """Tell `download` how long each piece takes to read, and how long its client takes for it."""
    try:
        asked = monotonic()
        for piece in pieces:
            begun = monotonic()
            read_s = begun - asked
            yield piece
            asked = monotonic()
            download.record(piece.length if isinstance(piece, FileSpan) else len(piece), asked - begun, read_s)
    finally:
        getattr(pieces, "close", do_nothing)()


def read_in_blocks(read: Callable[[int, int], Iterator[bytes]], start: int, length: int) -> ByteStream:
    """A download from a source that holds a block of about a MiB while it is open. `read` takes a start and a length.
    Without the memory for that, the source is opened for each piece. Raises Overloaded."""
    if length <= SMALLEST_PIECE_BYTES:
        return ByteStream(read(start, length))
    download = DOWNLOADS.begin(min(length, SLICE_BYTES))

    def pieces() -> Iterator[bytes]:
        offset = start
        while offset < start + length:
            allowed = download.allowance()
            if allowed < download.wanted:
                with download.reading():
                    single = b"".join(read(offset, min(allowed, start + length - offset)))
                if not single:
                    return
                offset += len(single)
                yield single
                continue
            for piece in read(offset, start + length - offset):
                offset += len(piece)
                yield piece
                if download.allowance() < download.wanted:
                    break
            else:
                return

    try:
        return ByteStream(timed_pieces(pieces(), download), download.close)
    except BaseException:
        download.close()
        raise
