"""Writes responses: the framing of an application's response (RFC 9112 section 6.3), and responses to bad requests.

The head is sent with the first piece of the body, so that an application that fails before can still return
500. A body that is longer or shorter than its Content-Length ends the connection.
"""

import time
from base64 import b64encode
from collections.abc import Callable, Iterable
from email.utils import formatdate
from types import TracebackType
from typing import Final
from xml.sax.saxutils import escape

from app.core.model import BodyPiece, FileSpan
from app.runtime.http1.connection import ClientConnection

ExcInfo = tuple[type[BaseException], BaseException, TracebackType] | tuple[None, None, None]

UNKNOWN_LENGTH: Final = -1
LAST_CHUNK: Final = b"0\r\n\r\n"
HOP_BY_HOP: Final = frozenset({"transfer-encoding", "keep-alive", "upgrade", "trailer", "te", "proxy-connection"})
_PLAIN: Final = frozenset(
    {"Accept-Ranges", "Content-Type", "ETag", "Last-Modified", "Server", "x-amz-id-2", "x-amz-request-id"}
)
"""Headers of most responses, which frame nothing."""


class BrokenResponse(Exception):
    """The application's response cannot be framed: a bug."""


class ResponseWriter:
    """Takes status and headers by `start_response`, then sends head and body.

    `may_persist` is called when the head is rendered, since the worker may stop before that. `head_sent`: a part of the
    response may have reached the client. `complete`: all of it was sent. `persists`: the head announced that the
    connection stays open.
    """

    __slots__ = (
        "_chunked",
        "_connection",
        "_headers",
        "_left",
        "_may_persist",
        "_method",
        "_minor_version",
        "_status",
        "_written",
        "complete",
        "head_sent",
        "persists",
    )

    def __init__(
        self, connection: ClientConnection, method: str, minor_version: int, may_persist: Callable[[], bool]
    ) -> None:
        self._connection = connection
        self._method = method
        self._minor_version = minor_version
        self._may_persist = may_persist
        self._status = ""
        self._headers: list[tuple[str, str]] = []
        self._written: list[BodyPiece] = []
        self._chunked = False
        self._left = UNKNOWN_LENGTH
        self.head_sent = False
        self.complete = False
        self.persists = False

    def start_response(
        self, status: str, headers: list[tuple[str, str]], exc_info: ExcInfo | None = None
    ) -> Callable[[bytes], object]:
        """See PEP 3333. Bytes passed to the returned `write` are sent before those of the iterable."""
        if exc_info is not None:
            if self.head_sent and exc_info[1] is not None:
                raise exc_info[1].with_traceback(exc_info[2])
        elif self._status:
            raise BrokenResponse("start_response was called twice")
        self._status = status
        self._headers = headers
        return self._written.append

    def send(self, pieces: Iterable[BodyPiece]) -> None:
        """Send head and body; each piece is sent before the next one is taken from the iterable.

        Raises BrokenResponse, ClientGone, ClientStalled, and the exceptions of the iterable.
        """
        iterator = iter(pieces)
        piece = None
        if not self._status:
            piece = next(iterator, None)  # an application that is a generator calls start_response only now
            if not self._status:
                raise BrokenResponse("the application never called start_response")
        bodyless = self._method == "HEAD" or self._status[:3] in ("204", "304")
        head = self._render_head(pieces, bodyless=bodyless)
        if not bodyless:
            for early in self._written:
                head = self._send_piece(head, early)
            if piece is not None:
                head = self._send_piece(head, piece)
            for late in iterator:
                head = self._send_piece(head, late)
            if self._left > 0 and not self._chunked:
                raise BrokenResponse(f"the application's body is {self._left} bytes short of its Content-Length")
        last = LAST_CHUNK if self._chunked else b""
        if head or last:
            self.head_sent = True
            self._connection.send([head + last])
        self.complete = True

    def _total_length(self, pieces: Iterable[BodyPiece]) -> int:
        """The length of a body whose pieces are all known, else UNKNOWN_LENGTH."""
        if not isinstance(pieces, list | tuple):
            return UNKNOWN_LENGTH
        return sum(_length(piece) for piece in (*self._written, *pieces))

    def _send_piece(self, head: bytes, piece: BodyPiece) -> bytes:
        """Send `head`, unless it was sent, and a piece. Returns what is left to send of the head: all of it after an
        empty piece, else b""."""
        length = _length(piece)
        if not length:
            return head
        if self._left != UNKNOWN_LENGTH:
            if length > self._left:
                raise BrokenResponse(
                    f"the application's body exceeds its Content-Length by {length - self._left} bytes"
                )
            self._left -= length
        self.head_sent = True
        before = b"%s%x\r\n" % (head, length) if self._chunked else head
        if isinstance(piece, FileSpan):
            if before:
                self._connection.send([before], more=True)
            self._connection.send_file(piece.fd, piece.offset, length)
            if self._chunked:
                self._connection.send([b"\r\n"])
        elif self._chunked:
            self._connection.send([before, piece, b"\r\n"])
        else:
            self._connection.send([before, piece] if before else [piece])
        return b""

    def _render_head(self, pieces: Iterable[BodyPiece], *, bodyless: bool) -> bytes:
        """Status line and headers. Decides how the body is framed and whether the connection stays open."""
        self.persists = self._may_persist()
        declared: str | None = None
        dated = False
        lines = [f"HTTP/1.1 {self._status}\r\n"]
        for name, value in self._headers:
            if name in _PLAIN:
                lines.append(f"{name}: {value}\r\n")
                continue
            lower = name.lower()
            if lower == "content-length":
                if declared is not None:
                    raise BrokenResponse("the application gave Content-Length twice")
                declared = value
            elif lower == "connection":
                self.persists = self.persists and value.lower() != "close"
            elif lower in HOP_BY_HOP:
                raise BrokenResponse(f"the application must not set {name}")
            else:
                dated = dated or lower == "date"
                lines.append(f"{name}: {value}\r\n")
        framing = self._frame(declared, pieces, bodyless=bodyless)
        if framing:
            lines.append(framing)
        if not dated:
            lines.append(date_line())
        if not self.persists:
            lines.append("Connection: close\r\n")
        elif self._minor_version == 0:
            lines.append("Connection: keep-alive\r\n")
        lines.append("\r\n")
        head = "".join(lines)
        if not head.count("\n") == head.count("\r") == len(lines) or "\0" in head:
            raise BrokenResponse("the application put control characters into a header")
        return head.encode("latin-1")

    def _frame(self, declared: str | None, pieces: Iterable[BodyPiece], *, bodyless: bool) -> str:
        """The header that frames the body, "" for none."""
        if declared is not None:
            if not (declared.isascii() and declared.isdigit()):
                raise BrokenResponse("the application's Content-Length is not a number")
            self._left = int(declared)
            return "" if self._status.startswith("204") else f"Content-Length: {declared}\r\n"
        if bodyless:
            return ""
        total = self._total_length(pieces)
        if total != UNKNOWN_LENGTH:
            self._left = total
            return f"Content-Length: {total}\r\n"
        if self._minor_version == 0:
            self.persists = False  # the end of the connection is the end of the body
            return ""
        self._chunked = True
        return "Transfer-Encoding: chunked\r\n"


def _length(piece: BodyPiece) -> int:
    return piece.length if isinstance(piece, FileSpan) else len(piece)


class _DateLineCache:
    """The Date header of the current second. Rendering it takes as long as the rest of a head."""

    __slots__ = ("line", "second")

    def __init__(self) -> None:
        self.second = 0
        self.line = ""


_date_cache = _DateLineCache()


def date_line() -> str:
    """The Date header with its CRLF (RFC 9110 section 6.6.1), rendered once a second."""
    second = int(time.time())
    if second != _date_cache.second:
        _date_cache.second = second
        _date_cache.line = f"Date: {formatdate(second, usegmt=True)}\r\n"
    return _date_cache.line


REASONS: Final = {
    400: "Bad Request",
    408: "Request Timeout",
    414: "URI Too Long",
    431: "Request Header Fields Too Large",
    500: "Internal Server Error",
    501: "Not Implemented",
    503: "Service Unavailable",
    505: "HTTP Version Not Supported",
}

ERROR_CODES: Final = {
    400: "BadRequest",
    408: "RequestTimeout",
    414: "InvalidURI",
    431: "RequestHeaderSectionTooLarge",
    500: "InternalError",
    501: "NotImplemented",
    503: "SlowDown",
    505: "HttpVersionNotSupported",
}


class BadRequest(Exception):
    """A malformed or unsupported request, rejected with `status`; then the connection closes.

    `message` goes to the client and to the log, and must not quote the request.
    """

    def __init__(self, status: int, message: str) -> None:
        super().__init__(message)
        self.status = status
        self.message = message


def render_error(status: int, code: str, message: str, unique: bytes, date_line: str, *, with_body: bool) -> bytes:
    """A response with an S3 error document, which announces that the connection closes.

    `unique`: 16 random bytes, from which the response's two ids are made. `date_line`: the Date header with its CRLF.
    `with_body`: False for HEAD.

    https://docs.aws.amazon.com/AmazonS3/latest/API/ErrorResponses.html
    """
    request_id, host_id = unique[-8:].hex().upper(), b64encode(unique).decode("ascii")
    document = (
        '<?xml version="1.0" encoding="UTF-8"?>\n'
        f"<Error><Code>{escape(code)}</Code><Message>{escape(message)}</Message>"
        f"<RequestId>{request_id}</RequestId><HostId>{host_id}</HostId></Error>"
    ).encode()
    head = (
        f"HTTP/1.1 {status} {REASONS.get(status, 'Error')}\r\n"
        "Content-Type: application/xml\r\n"
        f"Content-Length: {len(document)}\r\n"
        f"x-amz-request-id: {request_id}\r\nx-amz-id-2: {host_id}\r\n{date_line}"
        "Connection: close\r\n\r\n"
    ).encode("ascii")
    return head + document if with_body else head
