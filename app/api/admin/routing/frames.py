"""A stream of frames between two nodes, encrypted and authenticated with the master key.

Each frame is bound to its stream and its position, and an empty frame ends the stream. Frames therefore cannot be
reordered, replayed in another stream or cut off unnoticed.
"""

import json
from collections.abc import Iterable, Iterator, Mapping
from itertools import count
from typing import Any, Final, Protocol

from app.core.errors import Corrupt
from app.core.limits import RELAY_FRAME_BYTES
from app.ports.nodes import Readable

_LENGTH_BYTES: Final = 4
_SEALED_BYTES_MAX: Final = 2 * RELAY_FRAME_BYTES  # a head is never split, and JSON escapes can lengthen it


class Cipher(Protocol):
    """Authenticated encryption. `open` raises Corrupt."""

    def seal(self, plain: bytes, bound_to: bytes = b"") -> bytes: ...

    def open(self, sealed: bytes, bound_to: bytes = b"") -> bytes: ...


def write_frames(cipher: Cipher, stream_id: bytes, head: Mapping[str, Any], body: Iterable[bytes]) -> Iterator[bytes]:
    """Encode a head and a body, as the pieces of the body arrive."""
    positions = count()

    def frame(data: bytes) -> bytes:
        sealed = cipher.seal(data, b"%s %d" % (stream_id, next(positions)))
        return len(sealed).to_bytes(_LENGTH_BYTES) + sealed

    yield frame(json.dumps(head).encode())
    for piece in body:
        for start in range(0, len(piece), RELAY_FRAME_BYTES):
            yield frame(bytes(piece[start : start + RELAY_FRAME_BYTES]))
    yield frame(b"")


def read_frames(cipher: Cipher, stream_id: bytes, source: Readable) -> tuple[dict[str, Any], Iterator[bytes]]:
    """The head, and the pieces of the body. Both raise Corrupt for a stream that is changed or incomplete."""

    def frames() -> Iterator[bytes]:
        for position in count():
            length = int.from_bytes(source.read(_LENGTH_BYTES))
            if not 0 < length <= _SEALED_BYTES_MAX:
                raise Corrupt("the stream is incomplete")
            data = cipher.open(source.read(length), b"%s %d" % (stream_id, position))
            if not data:
                return
            yield data

    pieces = frames()
    return json.loads(next(pieces)), pieces
