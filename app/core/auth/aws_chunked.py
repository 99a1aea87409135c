"""Decodes aws-chunked bodies: chunks of content, each optionally signed, then trailers.

Content goes from the source directly into the caller's buffer; only the heads of chunks pass through a small
read-ahead. A chunk's content is delivered before its signature is verified. Nothing may become visible before
`receive` has returned the last byte of the content: that call verifies everything up to the end of the body.

https://docs.aws.amazon.com/AmazonS3/latest/API/sigv4-streaming.html and sigv4-streaming-trailers.html there
"""

import re
from collections.abc import Callable
from hashlib import sha256
from hmac import compare_digest
from typing import Final

from app.core.auth import sigv4
from app.core.auth.sigv4 import EMPTY_SHA256, AwsChunkedFraming, SeedSignature
from app.core.checksums import Hasher
from app.core.errors import S3Error
from app.core.limits import (
    AWS_FRAME_BYTES_MAX,
    AWS_FRAME_BYTES_MIN,
    AWS_READ_AHEAD_BYTES,
    CHUNK_HEAD_BYTES_MAX,
    TRAILER_BYTES_MAX,
)
from app.core.model import Body

HashUpdate = Callable[[Hasher, memoryview], None]
"""Updates a hasher with a buffer, possibly in another thread. Returns when the buffer may be reused."""

_HEAD_SIGNED: Final = re.compile(rb"([0-9a-fA-F]{1,16});chunk-signature=([0-9a-f]{64})\r\n")
_HEAD_PLAIN: Final = re.compile(rb"([0-9a-fA-F]{1,16})\r\n")
_TRAILER: Final = re.compile(rb"([A-Za-z0-9-]+):[ ]?([!-~]+)\r?\n")
_SIGNATURE_NAME: Final = "x-amz-trailer-signature"


def _update(hasher: Hasher, view: memoryview) -> None:
    hasher.update(view)


class AwsChunkedBody:
    """A Body that decodes another one.

    `length`: bytes of content still to come. `announced`: the names of the trailers (lower case) that the request
    announced; exactly these must come. `seed`: the start of the signature chain. A signed framing without it (the
    request is anonymous or signed by version 2) raises InvalidRequest.
    """

    def __init__(
        self,
        source: Body,
        decoded_length: int,
        framing: AwsChunkedFraming,
        seed: SeedSignature | None = None,
        *,
        announced: frozenset[str] = frozenset(),
        hash_update: HashUpdate = _update,
    ) -> None:
        if framing.signed and seed is None:
            text = "Signed chunks are accepted only in a request signed by AWS4-HMAC-SHA256."
            raise S3Error("InvalidRequest", text)
        self.length: int = decoded_length
        self.trailers: dict[str, str] = {}
        self.ended = False
        self._source = source
        self._framing = framing
        self._announced = announced
        self._chain = _SignatureChain(seed, hash_update) if framing.signed and seed is not None else None
        self._ahead = _ReadAhead(source)
        self._chunk_left = 0
        self._chunk_size = 0  # of the current or last chunk; 0 before the first
        self._broken = False

    def receive(self, view: memoryview) -> int:
        """Fill `view` with content, see Body.

        The call that delivers the last byte also reads and verifies the end of the body, and sets `ended` and
        `trailers`. An empty content takes one call. Raises IncompleteBody (truncated, or not of the declared length),
        InvalidRequest (malformed), InvalidChunkSizeError, SignatureDoesNotMatch, MalformedTrailerError, and what the
        source raises. After an error every further call raises.
        """
        if self._broken:
            raise S3Error("IncompleteBody", reason="an earlier read of the body failed")
        self._broken = True
        filled = 0
        while filled < len(view) and self.length:
            if self._chunk_left == 0:
                self._open_chunk()
            room = view[filled : filled + min(len(view) - filled, self._chunk_left)]
            self._ahead.take(room)
            filled += len(room)
            self._count_content(room)
        if self.length == 0 and not self.ended:
            self._read_end()
        self._broken = False
        return filled

    def _count_content(self, received: memoryview) -> None:
        """Count received content. At the end of a chunk its signature is verified."""
        self.length -= len(received)
        self._chunk_left -= len(received)
        if self._chain is not None:
            self._chain.update(received)
            if self._chunk_left == 0:
                self._chain.close_chunk()

    def _open_chunk(self) -> None:
        size = self._read_chunk_head()
        if size == 0 or size > self.length:
            raise S3Error(
                "IncompleteBody", reason=("the total length of the chunks differs from the declared decoded length")
            )
        # Only signed chunks are bounded: their content is not verified before the chunk ends.
        if self._chain is not None and size > AWS_FRAME_BYTES_MAX:
            raise S3Error("InvalidRequest", "A chunk of the aws-chunked body is too large.")
        self._chunk_size = self._chunk_left = size

    def _read_chunk_head(self) -> int:
        """Read the head of the next chunk; returns its size. Only the last chunk may be smaller than
        AWS_FRAME_BYTES_MIN."""
        if self._chunk_size:
            self._expect_line_end()
        line = self._ahead.line()
        match = (_HEAD_PLAIN if self._chain is None else _HEAD_SIGNED).fullmatch(line)
        if match is None:
            raise S3Error("InvalidRequest", "The aws-chunked body is malformed.", reason="malformed chunk header")
        size = int(match[1], 16)
        if size and 0 < self._chunk_size < AWS_FRAME_BYTES_MIN:
            fields = {"BadChunkSize": str(self._chunk_size)}
            raise S3Error("InvalidChunkSizeError", fields=fields)
        if self._chain is not None:
            self._chain.open_chunk(match[2].decode())
        return size

    def _expect_line_end(self) -> None:
        if self._ahead.line() != b"\r\n":
            raise S3Error("InvalidRequest", "The aws-chunked body is malformed.", reason="no line end after a chunk")

    def _read_end(self) -> None:
        """Read the final chunk of size 0, the trailers, and the end of the source."""
        if self._read_chunk_head() != 0:
            raise S3Error("IncompleteBody", reason="the chunks exceed the declared decoded length")
        if self._chain is not None:
            self._chain.close_chunk()
        tail = self._ahead.rest(TRAILER_BYTES_MAX)
        if not tail:
            raise S3Error("IncompleteBody", reason="the body ends inside its last chunk")
        if not self._framing.trailing or not self._announced:
            if tail != b"\r\n":
                raise S3Error("InvalidRequest", "The aws-chunked body is malformed.", reason="bytes after the end")
        else:
            self._read_trailers(tail)
        self.ended = True

    def _read_trailers(self, tail: bytes) -> None:
        """Parse the trailers, which must be those announced. In a signed body the last trailer is their signature."""
        lines = tail.splitlines(keepends=True)
        signature = self._pop_trailer_signature(lines) if self._chain is not None else ""
        fields = _parse_trailers(lines)
        if fields.keys() != self._announced:
            raise S3Error("MalformedTrailerError", reason="the trailers differ from those that were declared")
        if self._chain is not None:
            signed = b"".join(line.rstrip(b"\r\n") + b"\n" for line in lines if line != b"\r\n")
            self._chain.close_trailer(signed, signature)
        self.trailers = fields

    @staticmethod
    def _pop_trailer_signature(lines: list[bytes]) -> str:
        """Remove the signature's line from the lines of a signed trailer, and return the signature."""
        found = _parse_trailers(lines[-2:])
        if len(lines) < 3 or found.keys() != {_SIGNATURE_NAME}:
            raise S3Error("MalformedTrailerError", reason="the trailers are not signed")
        # The blank line that ends the trailers stays.
        del lines[-2]
        return found[_SIGNATURE_NAME]


def _parse_trailers(lines: list[bytes]) -> dict[str, str]:
    """Trailer fields by lower-case name, up to the blank line that ends them.

    One more blank line is accepted: minio-go ends its last field with a bare line feed and writes the blank line
    twice.
    """
    blanks = 0
    fields = {}
    for line in lines:
        if line == b"\r\n":
            blanks += 1
            continue
        match = _TRAILER.fullmatch(line)
        name = match[1].decode().lower() if match else ""
        if match is None or blanks or name in fields:
            raise S3Error("MalformedTrailerError", reason="a malformed or repeated trailer")
        fields[name] = match[2].decode()
    if not 1 <= blanks <= 2:
        raise S3Error("MalformedTrailerError", reason="no blank line after the trailers")
    return fields


class _SignatureChain:
    """The signatures of chunks and trailers. Each covers its data and the signature before it."""

    def __init__(self, seed: SeedSignature, hash_update: HashUpdate) -> None:
        self._seed = seed
        self._previous = seed.signature
        self._claimed = ""
        self._update = hash_update
        self._hasher = sha256()

    def open_chunk(self, claimed: str) -> None:
        self._claimed = claimed
        self._hasher = sha256()

    def update(self, view: memoryview) -> None:
        self._update(self._hasher, view)

    def close_chunk(self) -> None:
        self._check_signature("PAYLOAD", f"{EMPTY_SHA256}\n{self._hasher.hexdigest()}")

    def close_trailer(self, signed: bytes, claimed: str) -> None:
        self._claimed = claimed
        self._check_signature("TRAILER", sha256(signed).hexdigest())

    def _check_signature(self, kind: str, hashed: str) -> None:
        seed = self._seed
        text = f"{sigv4.ALGORITHM}-{kind}\n{seed.timestamp}\n{seed.scope}\n{self._previous}\n{hashed}"
        computed = sigv4.signature_of(seed.key, text)
        if not compare_digest(computed, self._claimed):
            raise S3Error("SignatureDoesNotMatch", reason="the signature of a chunk or trailer does not match")
        self._previous = computed


class _ReadAhead:
    """A read-ahead on the source, in which the line ends of chunk heads are found.

    A small body is read whole at once; of a larger one at most CHUNK_HEAD_BYTES_MAX bytes at a time pass through
    here.
    """

    def __init__(self, source: Body) -> None:
        self._source = source
        self._buffer = bytearray()
        self._start = 0
        self._ended = False

    def take(self, view: memoryview) -> None:
        """Fill the whole view, first from the read-ahead, then from the source. Raises IncompleteBody."""
        ahead = min(len(view), len(self._buffer) - self._start)
        if ahead:
            view[:ahead] = memoryview(self._buffer)[self._start : self._start + ahead]
            self._start += ahead
        if ahead < len(view) and self._receive(view[ahead:]) < len(view) - ahead:
            raise S3Error("IncompleteBody", reason="the body ends inside a chunk")

    def line(self) -> bytes:
        """The next line with its line feed, at most CHUNK_HEAD_BYTES_MAX bytes. Raises IncompleteBody,
        InvalidRequest."""
        end = self._buffer.find(b"\n", self._start)
        if end < 0:
            self._more()
            end = self._buffer.find(b"\n", self._start)
        size = end + 1 - self._start
        if end < 0 and self._ended:
            raise S3Error("IncompleteBody", reason="the body ends inside a chunk header")
        if end < 0 or size > CHUNK_HEAD_BYTES_MAX:
            raise S3Error("InvalidRequest", "The aws-chunked body is malformed.", reason="a chunk header is too long")
        line = bytes(self._buffer[self._start : end + 1])
        self._start = end + 1
        return line

    def rest(self, bytes_max: int) -> bytes:
        """Everything up to the end of the source. Raises MalformedTrailerError for more than `bytes_max` bytes."""
        while not self._ended and len(self._buffer) - self._start <= bytes_max:
            self._more()
        rest = bytes(self._buffer[self._start :])
        if len(rest) > bytes_max:
            raise S3Error("MalformedTrailerError", reason="too many bytes after the last chunk")
        self._buffer.clear()
        self._start = 0
        return rest

    def _more(self) -> None:
        """Read ahead once. `_ended` is set when the source returned less than requested."""
        del self._buffer[: self._start]
        self._start = 0
        known = self._source.length
        room = CHUNK_HEAD_BYTES_MAX
        if known is not None and known <= AWS_READ_AHEAD_BYTES:
            room = max(room, known)
        fresh = bytearray(room)
        received = self._receive(memoryview(fresh))
        self._buffer += memoryview(fresh)[:received]

    def _receive(self, view: memoryview) -> int:
        received = self._source.receive(view)
        if received < len(view):
            self._ended = True
        return received
