"""Reads requests: the head, bodies with Content-Length or chunked (RFC 9112), and the WSGI environ made from them.

A request that two servers could read differently is refused, since that is how requests are smuggled past a proxy.
head_syntax.py splits the head, and this file refuses the ambiguous forms that it accepts. For the same reason
lines must end in CRLF, although RFC 9112 section 2.2 allows a server to accept a bare LF.
"""

import io
import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Any, Final, NoReturn, Protocol
from urllib.parse import unquote_to_bytes

from app.core.errors import S3Error
from app.core.limits import KIB
from app.runtime.http1.connection import ClientConnection, ClientGone, ClientStalled, WireLimits
from app.runtime.http1.head_syntax import split_head
from app.runtime.http1.response import BadRequest

NAMES_CACHED_MAX: Final = 1024
LENGTH_DIGITS_MAX: Final = 16
"""Enough for the largest object; a longer number could overflow in a proxy."""

_HOST = re.compile(r"[A-Za-z0-9._~%!$&'()*+;=:\[\]-]+")
_ABSOLUTE = re.compile(r"https?://([^/?#]*)(.*)", re.IGNORECASE | re.DOTALL)
_SINGLE_FIELDS: Final = frozenset({"host", "content-length", "content-type"})
_OTHER_CODINGS: Final = frozenset({"identity", "gzip", "deflate", "compress"})
_lower_names: dict[bytes, str] = {}


@dataclass(slots=True)
class RequestHead:
    """The head of a request.

    `target`: in origin form, as sent (latin-1); the authority of an absolute form is in `headers["host"]`. `headers`:
    lower-case names, latin-1 values, repeated fields joined by ",". `length`: Content-Length, 0 without one.
    `keep_alive`: the client allows further requests. `expects`: the client waits for 100 Continue, perhaps with an
    empty body. `consumed`: length of the head in bytes.
    """

    method: str
    target: str
    minor_version: int
    headers: dict[str, str]
    length: int
    chunked: bool
    keep_alive: bool
    expects: bool
    consumed: int


def parse_head(data: bytes, limits: WireLimits, *, scanned: int = 0) -> RequestHead | None:
    """The head at the start of `data`, or None while it is incomplete.

    `scanned`: bytes of `data` that an earlier call has searched; without it, a head that arrives byte by byte would
    take quadratic time. Raises BadRequest as soon as the bytes cannot become a valid request within `limits`.
    """
    end = data.find(b"\r\n\r\n", max(0, scanned - 3), limits.head_bytes_max)
    if end < 0:
        _check_unfinished_head(data, limits, scanned)
        return None
    consumed = end + 4
    raw = data[:consumed]
    _check_lines(raw, limits)
    method, target, version, fields = split_head(raw, limits)
    if not target.isascii():
        raise BadRequest(400, "The request target must be percent-encoded.")
    headers = _headers(fields)
    has_body = "content-length" in headers or "transfer-encoding" in headers
    length, chunked = _body_framing(headers, version) if has_body else (0, False)
    text = target.decode("latin-1")
    if text[0] != "/" or "#" in text:
        text = _origin_form(text, headers)
    _check_host(headers, version)
    keep_alive = _keep_alive(headers["connection"], version) if "connection" in headers else version == 1
    expects = has_body and "expect" in headers and _expects_continue(headers, version)
    return RequestHead(method.decode("latin-1"), text, version, headers, length, chunked, keep_alive, expects, consumed)


def _check_unfinished_head(data: bytes, limits: WireLimits, scanned: int) -> None:
    """Raise BadRequest for an incomplete head that is invalid already."""
    line_end = data.find(b"\r\n", 0, limits.target_bytes_max)
    if line_end < 0 and len(data) > limits.target_bytes_max:
        raise BadRequest(414, "The request target is too long.")
    if len(data) >= limits.head_bytes_max:
        raise BadRequest(431, "The request header section is too long.")
    # The LF of a CR at the very end may still arrive, so the next search begins with that CR.
    fresh = data[scanned - 1 :] if data[max(0, scanned - 1) : scanned] == b"\r" else data[scanned:]
    crlf = fresh.count(b"\r\n")
    bare_cr = fresh.count(b"\r") - crlf - fresh.endswith(b"\r")
    if fresh.count(b"\n") != crlf or bare_cr:
        raise BadRequest(400, "Lines must end in CRLF.")


def _check_lines(head: bytes, limits: WireLimits) -> None:
    crlf = head.count(b"\r\n")
    if head.count(b"\n") != crlf or head.count(b"\r") != crlf:
        raise BadRequest(400, "Lines must end in CRLF.")
    if crlf - 2 > limits.head_fields_max:
        raise BadRequest(431, "The request has too many header fields.")


def _headers(pairs: Sequence[tuple[bytes, bytes]]) -> dict[str, str]:
    headers: dict[str, str] = {}
    for raw_name, raw_value in pairs:
        name = _lower_names.get(raw_name) or _lower(raw_name)
        value = raw_value.decode("latin-1")
        if name in headers:
            if name in _SINGLE_FIELDS:
                raise BadRequest(400, f"The header field {name} must not be repeated.")
            value = f"{headers[name]},{value}"
        headers[name] = value
    return headers


def _lower(raw_name: bytes) -> str:
    if not raw_name:
        raise BadRequest(400, "Header fields must not be folded.")
    name = raw_name.decode("latin-1").lower()
    if len(_lower_names) < NAMES_CACHED_MAX and len(raw_name) <= 64:
        _lower_names[raw_name] = name
    return name


def _body_framing(headers: dict[str, str], version: int) -> tuple[int, bool]:
    """(Content-Length, whether the body is chunked), see RFC 9112 section 6.3. Ambiguous framing is refused."""
    coding = headers.get("transfer-encoding")
    declared = headers.get("content-length")
    if coding is not None:
        if declared is not None:
            raise BadRequest(400, "Content-Length and Transfer-Encoding cannot be used together.")
        if version == 0:
            raise BadRequest(400, "HTTP/1.0 does not support Transfer-Encoding.")
        if coding.lower() != "chunked":
            codings = [name for each in coding.lower().split(",") if (name := each.strip(" \t"))]
            if not _OTHER_CODINGS.issuperset(codings[:-1] if codings[-1:] == ["chunked"] else codings):
                raise BadRequest(400, "Transfer-Encoding is malformed.")
            raise BadRequest(501, "The only supported transfer coding is chunked.")
        return 0, True
    if declared is None:
        return 0, False
    if not (declared.isascii() and declared.isdigit() and len(declared) <= LENGTH_DIGITS_MAX):
        raise BadRequest(400, "Content-Length is malformed.")
    return int(declared), False


def _origin_form(target: str, headers: dict[str, str]) -> str:
    """The origin form of an absolute target, whose authority replaces Host (RFC 9112 section 3.2.2)."""
    match = _ABSOLUTE.fullmatch(target)
    if match is None or "#" in target:
        raise BadRequest(400, "The request target must be a path or an http URI.")
    headers["host"] = match[1]
    rest = match[2]
    return rest if rest.startswith("/") else f"/{rest}"


def _check_host(headers: dict[str, str], version: int) -> None:
    host = headers.get("host")
    if host is None:
        if version == 1:
            raise BadRequest(400, "HTTP/1.1 requires a Host header.")
    elif _HOST.fullmatch(host) is None:
        raise BadRequest(400, "The Host header is malformed.")


def _keep_alive(connection: str, version: int) -> bool:
    options = {option.strip() for option in connection.lower().split(",")}
    return "close" not in options and (version == 1 or "keep-alive" in options)


def _expects_continue(headers: dict[str, str], version: int) -> bool:
    """See RFC 9110 section 10.1.1. Expectations of HTTP/1.0 clients are ignored, and unknown ones too, as S3 does."""
    return version == 1 and headers["expect"].lower() == "100-continue"


# Chunked bodies, RFC 9112 section 7.1.

FORBIDDEN_TRAILERS: Final = frozenset(
    {"authorization", "content-encoding", "content-length", "content-range", "content-type", "cookie", "expect", "host"}
    | {"te", "trailer", "transfer-encoding"}
)
"""Fields of framing, routing and authentication are not allowed after the body (RFC 9110 section 6.5.1)."""

# The size has at most 15 hexadecimal digits, without sign, prefix or blanks. Extensions are ignored, but may not have
# characters that another server could take for the end of the line.
_CHUNK_HEAD = re.compile(rb"([0-9A-Fa-f]{1,15})(?:[ \t]*;[\t\x20-\x7e\x80-\xff]*)?")
_TRAILER = re.compile(rb"([!#$%&'*+\-.^_`|~0-9A-Za-z]+):[ \t]*([\t\x20-\x7e\x80-\xff]*)")


class BadFraming(Exception):
    """A malformed chunked body. The connection ends, since the start of the next request is unknown."""


def chunk_size(line: bytes) -> int:
    """The size of a chunk, from its first line; 0 for the last chunk. Raises BadFraming."""
    match = _CHUNK_HEAD.fullmatch(line)
    if match is None:
        raise BadFraming("the size of a chunk is malformed")
    return int(match[1], 16)


def trailer_field(line: bytes) -> tuple[str, str]:
    """(lower-case name, latin-1 value) of a trailer line. Raises BadFraming, also for FORBIDDEN_TRAILERS."""
    match = _TRAILER.fullmatch(line)
    if match is None:
        raise BadFraming("a trailer field is malformed")
    name = match[1].decode("ascii").lower()
    if name in FORBIDDEN_TRAILERS:
        raise BadFraming(f"{name} is not allowed as a trailer field")
    return name, match[2].decode("latin-1").rstrip(" \t")


CONTINUE_RESPONSE: Final = b"HTTP/1.1 100 Continue\r\n\r\n"
INPUT_BUFFER_BYTES: Final = 16 * KIB


class RequestBody(Protocol):
    """A request body: app.core.model.Body, and what HttpSession needs besides.

    `expects`: the client still waits for 100 Continue. `failure`: why the rest of the body cannot be read.
    `is_authenticated`: see app.core.model.RawBody."""

    length: int | None
    received: int
    expects: bool
    failure: S3Error | None
    is_authenticated: bool
    waited_s: float

    @property
    def ended(self) -> bool:
        """Whether the whole body was read; the next byte on the connection begins a request."""
        ...

    def receive(self, view: memoryview) -> int: ...


class EmptyBody:
    """The body of a request that has none."""

    length: int | None = 0
    received = 0
    expects = False
    failure: S3Error | None = None
    is_authenticated = False
    waited_s = 0.0
    ended = True

    def receive(self, view: memoryview) -> int:
        """Always 0."""
        return 0

    def has_client_left(self) -> bool:
        """See app.core.model.RawBody. All requests share this body, so it knows no connection."""
        return False


EMPTY_BODY: Final = EmptyBody()


class _FramedBody:
    """The common part of both kinds of bodies: 100 Continue, and errors of the connection as S3 errors."""

    __slots__ = ("_wire", "expects", "failure", "is_authenticated", "received", "waited_s")

    def __init__(self, wire: ClientConnection, *, expects: bool) -> None:
        self._wire = wire
        self.received = 0
        self.expects = expects
        self.failure: S3Error | None = None
        self.is_authenticated = False
        self.waited_s = 0.0

    def has_client_left(self) -> bool:
        """See app.core.model.RawBody."""
        return self._wire.has_client_left()

    def _begin(self) -> None:
        """Called before every read: sends 100 Continue once, when the client waits for it; raises an earlier
        failure."""
        if self.failure is not None:
            raise self.failure
        if self.expects:
            self.expects = False
            try:
                self._wire.send([CONTINUE_RESPONSE])
            except (ClientGone, ClientStalled) as error:
                self._fail(error)

    def _fail(self, error: BaseException) -> NoReturn:
        """Remember why the body cannot be read further, and raise it. Exceptions that are not the connection's, such as
        gevent.Timeout, are raised as they are."""
        if isinstance(error, ClientStalled):
            self.failure = S3Error("RequestTimeout", reason="the client stalled while it sent the body")
        elif isinstance(error, ClientGone):
            self.failure = S3Error("IncompleteBody", reason="the client disconnected while it sent the body")
        elif isinstance(error, BadFraming):
            self.failure = S3Error("IncompleteBody", reason=str(error))
        else:
            self.failure = S3Error("IncompleteBody", reason="a read of the body was interrupted")
            raise error
        raise self.failure from error


class LengthBody(_FramedBody):
    """A body with Content-Length. `length`: bytes not read yet."""

    __slots__ = ("length",)

    def __init__(self, wire: ClientConnection, length: int, *, expects: bool) -> None:
        super().__init__(wire, expects=expects)
        self.length: int | None = length

    @property
    def ended(self) -> bool:
        return not self.length

    def receive(self, view: memoryview) -> int:
        """See Body.receive."""
        left = self.length or 0
        wanted = min(len(view), left)
        if not wanted:
            return 0
        self._begin()
        try:
            self._wire.receive_exactly(view[:wanted])
        except BaseException as error:  # noqa: BLE001 - after any interrupted read the position in the body is lost
            self._fail(error)
        self.length = left - wanted
        self.received += wanted
        return wanted


class ChunkedBody(_FramedBody):
    """A chunked body. `trailers`: its trailer fields with lower-case names, complete once `ended`."""

    __slots__ = ("_left", "_limits", "ended", "length", "trailers")

    def __init__(self, wire: ClientConnection, limits: WireLimits, *, expects: bool) -> None:
        super().__init__(wire, expects=expects)
        self.length: int | None = None
        self.ended = False
        self.trailers: dict[str, str] = {}
        self._limits = limits
        self._left = 0

    def receive(self, view: memoryview) -> int:
        """See Body.receive. The body ends only after its trailers were read and are valid."""
        if self.ended or not len(view):
            return 0
        self._begin()
        got, size = 0, len(view)
        try:
            while got < size and self._open_chunk():
                count = min(self._left, size - got)
                self._wire.receive_exactly(view[got : got + count])
                got += count
                self.received += count
                self._left -= count
                if not self._left and self._wire.read_line(0) != b"":
                    raise BadFraming("a chunk is longer than its size")
        except BaseException as error:  # noqa: BLE001 - after any interrupted read the position in the body is lost
            self._fail(error)
        return got

    def _open_chunk(self) -> bool:
        """Whether bytes of a chunk follow. At the last chunk the trailers are read, and the body ends."""
        if self._left:
            return True
        line = self._wire.read_line(self._limits.chunk_head_bytes_max)
        if line is None:
            raise BadFraming("the size of a chunk is malformed")
        self._left = chunk_size(line)
        if not self._left:
            self._read_trailers()
            self.ended = True
        return not self.ended

    def _read_trailers(self) -> None:
        left = self._limits.trailer_bytes_max
        while line := self._wire.read_line(min(left, self._limits.chunk_head_bytes_max)):
            name, value = trailer_field(line)
            if name in self.trailers:
                raise BadFraming(f"the trailer field {name} is repeated")
            self.trailers[name] = value
            left -= len(line) + 2
            if left < 0:
                break
        if line != b"":
            raise BadFraming("the trailers are too long")


class InputFile:
    """The `wsgi.input` of a request: a file that reads its body.

    The file buffers, so an application that reads it must not call `receive` of the body as well. The buffer is created
    by the first read.
    """

    __slots__ = ("_body", "_reader")

    def __init__(self, body: RequestBody) -> None:
        self._body = body
        self._reader: io.BufferedReader | None = None

    def _open(self) -> io.BufferedReader:
        if self._reader is None:
            self._reader = io.BufferedReader(_RawBody(self._body), INPUT_BUFFER_BYTES)
        return self._reader

    def read(self, size: int | None = -1) -> bytes:
        """Read `size` bytes, or all that are left; fewer only at the end of the body."""
        return self._open().read(size)

    def readinto(self, buffer: bytearray | memoryview) -> int:
        """Fill `buffer`; returns the number of bytes, fewer only at the end of the body."""
        return self._open().readinto(buffer)

    def readline(self, size: int | None = -1) -> bytes:
        return self._open().readline(size)

    def readlines(self, hint: int = -1) -> list[bytes]:
        return self._open().readlines(hint)

    def __iter__(self) -> Iterator[bytes]:
        return iter(self._open())


class _RawBody(io.RawIOBase):
    def __init__(self, body: RequestBody) -> None:
        self._body = body

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any) -> int:
        # Slices of a bytearray are copies, and bytes received into them would be lost.
        return self._body.receive(memoryview(buffer).cast("B"))


Environ = dict[str, Any]

DROPPED_HEADER: Final = ""

# `Proxy` would become HTTP_PROXY, which libraries read as a setting: https://httpoxy.org/
_keys: dict[str, str] = {"content-type": "CONTENT_TYPE", "content-length": "CONTENT_LENGTH", "proxy": DROPPED_HEADER}


def listener_environ(prepared: Environ, local: object) -> Environ:
    """Return a copy of `prepared` with the address of a listener, as returned by getsockname()."""
    environ = prepared.copy()
    environ["SERVER_NAME"], environ["SERVER_PORT"] = _host_and_port(local)
    return environ


def client_environ(prepared: Environ, remote: object) -> Environ:
    """Return a copy of `prepared` with the address of a client, as returned by accept()."""
    environ = prepared.copy()
    environ["REMOTE_ADDR"], environ["REMOTE_PORT"] = _host_and_port(remote)
    return environ


def request_environ(prepared: Environ, head: RequestHead, body: RequestBody) -> Environ:
    """A new WSGI environ for a request: `prepared`, with the request's line, headers and body."""
    environ = prepared.copy()
    target = head.target
    path, _, query = target.partition("?")
    environ["REQUEST_METHOD"] = head.method
    environ["RAW_URI"] = target
    environ["PATH_INFO"] = unquote_to_bytes(path).decode("latin-1") if "%" in path else path
    environ["QUERY_STRING"] = query
    environ["SERVER_PROTOCOL"] = "HTTP/1.1" if head.minor_version else "HTTP/1.0"
    environ["wsgi.input"] = InputFile(body)
    environ["zapfs.body"] = body
    environ["zapfs.headers"] = head.headers
    for name, value in head.headers.items():
        key = _keys.get(name)
        if key is None:
            key = _key(name)
        if key:
            environ[key] = value
    return environ


def _key(name: str) -> str:
    """The CGI name of a header. DROPPED_HEADER for names with "_": `a_b` and `a-b` would both become HTTP_A_B."""
    key = DROPPED_HEADER if "_" in name else "HTTP_" + name.upper().replace("-", "_")
    if len(_keys) < NAMES_CACHED_MAX and len(name) <= 64:
        _keys[name] = key
    return key


def _host_and_port(address: object) -> tuple[str, str]:
    if isinstance(address, tuple):
        return str(address[0]), str(address[1])
    return (address.decode("latin-1") if isinstance(address, bytes) else str(address or "")), ""
