"""Reads the chunks of one download in verified pieces, within its allowance. See docs/internals/storage.md."""

from collections import deque
from collections.abc import Callable, Generator, Iterable, Iterator, Sequence
from contextlib import ExitStack, closing
from enum import Enum, auto
from itertools import islice
from typing import Final, NamedTuple, cast

import gevent
from gevent.event import AsyncResult

from app.core import limits
from app.core.callbacks import do_nothing
from app.core.encryption import STORED_FRAME_BYTES
from app.core.limits import SLICE_BYTES
from app.core.model import BodyPiece, ChunkEntry, FileSpan, RefId
from app.ports.storage import (
    ChunkReader,
    ChunkStore,
    Span,
    chunks_at_once,
    idle_devices,
    pin_range,
    read_ahead,
    read_pieces,
    span_length,
)
from app.runtime.download_budget import SMALLEST_PIECE_BYTES, Download
from app.runtime.greenlets import run_beside
from app.runtime.processors import machine_budget
from app.runtime.read_memory import READ_MEMORY
from app.runtime.reused_memory import Allocate
from app.services.storage.decryption import FrameDecryptor
from app.services.storage.remote_ranges import RemoteRange

_SMALL_PIECE_BYTES: Final = 256 * limits.KIB  # of a machine with little memory
_TINY_PIECE_BYTES: Final = 16 * limits.KIB  # of its slow clients; each block is then read four times
_SINGLE_PIECE_BYTES_MAX: Final = limits.MIB  # for more, a compressed chunk is decompressed whole
_SPAN_ALLOWANCE_BYTES: Final = (
    256 * limits.KIB
)  # spans are in the page cache or in READ_MEMORY; this limits their number
_PAUSE_SECONDS: Final = 1.0  # for one piece; the client then counts as slow in any case


class ChunkRange(NamedTuple):
    """Bytes [start, start + length) of one chunk. `decryptor`: decrypts them, None for plaintext. `ref_id`, `page`:
    the content page that lists the chunk, if known."""

    entry: ChunkEntry
    start: int
    length: int
    decryptor: FrameDecryptor | None = None
    ref_id: RefId = b""
    page: int = 0


class InlineRange(NamedTuple):
    """Bytes stored in the metadata database. `decryptor`: as in ChunkRange."""

    data: bytes
    decryptor: FrameDecryptor | None = None


class Opening(Enum):
    """Why a chunk is opened.

    FIRST: it begins a download of several, on idle disks. Its first piece is read alone, which costs a seek and soon
    shows how fast the client is.
    AHEAD: see ports.storage.read_ahead."""

    FIRST = auto()
    NEXT = auto()
    AHEAD = auto()


StoredRange = ChunkRange | InlineRange | RemoteRange
OpenRange = Callable[[ChunkRange, bool, bool, Opening], "OpenedRange | None"]
"""Opens a range, and calls OpenedRange.prepare with the other arguments."""


def piece_bytes() -> int:
    """The size of a piece at full speed. A download then holds two: one of them is the first of the next chunk."""
    return _SMALL_PIECE_BYTES if machine_budget().is_small else SLICE_BYTES


class ChunkPieces:
    """Reads the chunks of one download, in the way that its allowance permits at each piece.

    With all that it wants, a chunk stays open, and the next one is opened and verified while its last pieces are sent.
    With less, the same is done for chunks that can be sent as spans. Any other chunk is opened for each piece, so that
    nothing else stays in memory: no readahead, no response of a file host, no decompressed chunk.

    While the client is faster than the disks, some disks are idle and memory is free, up to `ahead_max` chunks are open
    ahead instead.
    """

    __slots__ = ("_ahead", "_allocate", "_download", "_has_begun", "_open", "_spans", "_store", "ahead_max")

    def __init__(
        self, open_range: OpenRange, download: Download, allocate: Allocate, spans: bool, store: ChunkStore
    ) -> None:
        self._open = open_range
        self._download = download
        self._allocate = allocate
        self._spans = spans
        self._store = store
        self.ahead_max = chunks_at_once(store)
        self._has_begun = False
        self._ahead: deque[AsyncResult[OpenedRange | None]] = deque()  # the first of the upcoming ranges

    def pieces(self, rest: ChunkRange, upcoming: Sequence[StoredRange]) -> Iterator[BodyPiece]:
        """The pieces of one range. `upcoming`: the ranges that follow, at least `ahead_max` if there are that many."""
        may_be_span = self._spans
        while rest.length:
            allowed = self._download.allowance()
            is_full = allowed == self._download.wanted
            left: int | None = None
            if self._ahead or is_full or (may_be_span and allowed >= _SPAN_ALLOWANCE_BYTES):
                left = yield from self._while_open(rest, upcoming, is_full)
                may_be_span = left is not None and self._spans
            if left is None:
                piece, used = self._single_piece(rest, allowed)
                left = rest.length - used
                yield piece
            if not left:
                return
            rest = rest._replace(start=rest.start + rest.length - left, length=left)

    def drop_ahead(self) -> None:
        """Close the chunks that were opened ahead."""
        openings = list(self._ahead)
        self._ahead.clear()
        try:
            _close_when_opened(openings)
        except BaseException:  # this greenlet was killed while it waited
            run_beside(_close_when_opened, openings)
            raise

    def _while_open(
        self, chunk_range: ChunkRange, upcoming: Sequence[StoredRange], is_full: bool
    ) -> Generator[BodyPiece, None, int | None]:
        """Yield pieces while the allowance lasts. Returns the bytes that are left; None if the range was not opened."""
        is_first = (
            not self._has_begun and is_full and bool(upcoming) and 1 < self.ahead_max <= idle_devices(self._store)
        )
        self._has_begun = True
        opened = self._take(chunk_range, is_full, Opening.FIRST if is_first else Opening.NEXT)
        if opened is None:
            self.drop_ahead()
            return None
        with opened.held:
            while True:
                self._widen(opened, upcoming, is_full)
                pieces = opened.next_pieces(self._allocate)
                is_ending = opened.left <= SLICE_BYTES or opened.is_span
                if not self._ahead and is_ending and upcoming and isinstance(upcoming[0], ChunkRange):
                    self._ahead.append(run_beside(self._open, upcoming[0], self._spans, is_full, Opening.NEXT))
                yield from (self._until_paused(pieces) if len(self._ahead) > 1 else pieces)
                if not opened.left:
                    self._widen(opened, upcoming, is_full)
                    return 0
                allowed = self._download.allowance()
                is_full = allowed == self._download.wanted
                if not is_full and not (opened.is_span and allowed >= _SPAN_ALLOWANCE_BYTES):
                    self.drop_ahead()
                    return opened.left

    def _take(self, chunk_range: ChunkRange, is_full: bool, opening: Opening) -> "OpenedRange | None":
        if not self._ahead:
            return self._open(chunk_range, self._spans, is_full, opening)
        opened: OpenedRange | None = self._ahead[0].get()  # until then, `drop_ahead` must find it
        self._ahead.popleft()
        return opened

    def _widen(self, opened: "OpenedRange", upcoming: Sequence[StoredRange], is_full: bool) -> None:
        """Open further chunks for a client that waits for the disks."""
        if self.ahead_max == 1 or not is_full or not self._download.is_starved:
            return
        opened.announce_rest()
        if not idle_devices(self._store):  # further reads would only interrupt those in progress
            return
        for count, stored in enumerate(islice(upcoming, len(self._ahead), self.ahead_max), 1):
            if not isinstance(stored, ChunkRange) or not READ_MEMORY.budget.has_to_spare(count * stored.length):
                return
            self._ahead.append(run_beside(self._open, stored, self._spans, True, Opening.AHEAD))

    def _until_paused(self, pieces: Iterable[BodyPiece]) -> Iterator[BodyPiece]:
        """A client that pauses must not keep many chunks in memory, nor have them read again after each pause."""

        def narrow() -> None:
            self.ahead_max = 1
            run_beside(_close_when_opened, list(self._ahead))
            self._ahead.clear()

        with closing(gevent.get_hub().loop.timer(_PAUSE_SECONDS)) as timer:
            timer.start(narrow)
            yield from pieces

    def _single_piece(self, rest: ChunkRange, allowed: int) -> tuple[bytes, int]:
        """The next piece, and the stored bytes that are finished with it. It is a copy, because a view would keep all
        blocks or frames in memory that were read for it."""
        gevent.sleep(0)  # for a fast client and cached data, nothing else would yield
        decryptor = rest.decryptor
        length = _single_piece_length(rest, allowed)
        is_tiny = allowed == SMALLEST_PIECE_BYTES and machine_budget().is_small and not self._download.is_fast
        if is_tiny and decryptor is None:
            length = min(length, _TINY_PIECE_BYTES)
        stored = self._stored_bytes(rest._replace(length=length, decryptor=None))
        if decryptor is None:
            return b"".join(stored), length
        if is_tiny and not rest.start % STORED_FRAME_BYTES:
            plain, is_last = decryptor.open_start(b"".join(stored), _TINY_PIECE_BYTES)
            return plain, length if is_last else 0
        return b"".join([plain for sealed in stored for plain in decryptor.feed(sealed, self._allocate)]), length

    def _stored_bytes(self, chunk_range: ChunkRange) -> list[memoryview]:
        found: list[BodyPiece] = []
        with self._download.reading():
            opened = self._open(chunk_range, False, True, Opening.NEXT)
            assert opened is not None
            with opened.held:
                while opened.left:
                    found += opened.next_pieces(self._allocate)
        return cast("list[memoryview]", found)


def _close_when_opened(openings: "Sequence[AsyncResult[OpenedRange | None]]") -> None:
    """Idempotent."""
    for opening in openings:
        opening.wait()
        if opening.successful() and opening.value is not None:
            opening.value.held.close()


def _single_piece_length(rest: ChunkRange, allowed: int) -> int:
    """The piece ends with a block or frame. It takes one read, because a second one would start readahead."""
    unit = limits.BLOCK_BYTES if rest.decryptor is None else STORED_FRAME_BYTES
    most = max(unit, min(allowed, _SINGLE_PIECE_BYTES_MAX, piece_bytes()) // unit * unit)
    return rest.length if rest.length <= most else most - rest.start % unit


class OpenedRange:
    """An open chunk and the range to read from it: as verified spans if the store supports it, otherwise in
    pieces. `left`: bytes that follow the last piece. `is_span`: that piece is a span, so the rest will be too."""

    __slots__ = ("_may_pin", "_range", "_reader", "_ready", "_step", "_unasked", "_unpin", "held", "is_span", "left")

    def __init__(self, reader: ChunkReader, chunk_range: ChunkRange, held: ExitStack) -> None:
        self._reader = reader
        self._range = chunk_range
        step = piece_bytes()
        self._step = step if chunk_range.decryptor is None else step // STORED_FRAME_BYTES * STORED_FRAME_BYTES
        self._ready: deque[Span] = deque()
        self._may_pin = False
        self._unasked = 0  # bytes after a first piece that was read alone, until they are requested
        self._unpin: Callable[[], object] = do_nothing
        self.held = held
        held.callback(self._release_pinned)
        self.is_span = False
        self.left = chunk_range.length

    def prepare(self, spans: bool, reads: bool, opening: Opening) -> bool:
        """Read the first piece: a span if `spans` allows and there is one, otherwise bytes if `reads` allows. Returns
        whether there is one."""
        if opening is Opening.AHEAD:
            read_ahead(self._reader, self._range.start, self._range.length)
            if READ_MEMORY.budget.try_take(self._step):  # a piece from another machine is in no other budget
                self.held.callback(READ_MEMORY.budget.give, self._step)
        length = min(self.left, self._step) if opening is Opening.FIRST else self.left
        self._unasked = self.left - length
        self._may_pin = spans
        self.is_span = spans and self.left > limits.BLOCK_BYTES and self._take_span(length)
        if reads and not self.is_span:
            self._read()
        return bool(self._ready)

    def announce_rest(self) -> None:
        """What follows a first piece that was read alone is needed as a chunk ahead is."""
        if self._unasked:
            read_ahead(self._reader, self._range.start + self._range.length - self._unasked, self._unasked)

    def next_pieces(self, allocate: Allocate) -> Iterable[BodyPiece]:
        """The next stored piece, or its plaintext."""
        if not self._ready:
            may_be_span, self._unasked = self.is_span or (self._may_pin and self._unasked > 0), 0
            self.is_span = may_be_span and self._take_span(self.left)
            if not self.is_span:
                self._read()
        piece = self._ready.popleft()
        self.left -= span_length(piece)
        decryptor = self._range.decryptor
        return (piece,) if decryptor is None else decryptor.feed(piece, allocate)

    @property
    def _offset(self) -> int:
        return self._range.start + self._range.length - self.left

    def _take_span(self, length: int) -> bool:
        """A large span is divided, so that a slow client does not keep all of it until its end."""
        span = self._reader.span(self._offset, length)
        if span is None:
            return False
        length = span_length(span)
        for start in range(0, length, SLICE_BYTES):
            if isinstance(span, FileSpan):
                self._ready.append(FileSpan(span.fd, span.offset + start, min(SLICE_BYTES, length - start)))
            else:
                self._ready.append(span[start : start + SLICE_BYTES])
        return True

    def _read(self) -> None:
        """Only the fragments of a small range are joined, which costs less than sending each."""
        length = min(self.left, self._step)
        self._release_pinned()
        is_pinnable = self._may_pin and length >= limits.PINNED_BYTES_MIN
        if is_pinnable and (pinned := pin_range(self._reader, self._offset, length)):
            self._ready += pinned.spans
            self._unpin = pinned.release
        elif self.left <= limits.SMALL_RANGE_BYTES_MAX:
            self._ready.append(self._reader.read(self._offset, length))
        else:
            self._ready += read_pieces(self._reader, self._offset, length)

    def _release_pinned(self) -> None:
        self._unpin()
        self._unpin = do_nothing
