"""WSGI environ to Request, Response to WSGI, and the client's address behind trusted proxies.

ZapFS's own gunicorn worker puts headers and body into the environ ready to use; with gunicorn's stock workers they are
built here. The target is taken from RAW_URI, never from PATH_INFO, which decodes %2F and so breaks signatures.
"""

import os
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from http import HTTPStatus
from ipaddress import IPv4Address, IPv4Network, IPv6Address, IPv6Network, ip_address, ip_network
from typing import Any, Final, NamedTuple, Protocol

from app.core import limits
from app.core.auth.query_headers import merge_query_headers, merge_upload_headers
from app.core.errors import S3Error, Unavailable
from app.core.model import IN_PIPE, Body, BodyPiece, FileSpan, RawBody
from app.services.auth.viewers import HEADER, ViewerSeal

Environ = dict[str, Any]
StartResponse = Callable[[str, list[tuple[str, str]]], Any]
Headers = list[tuple[str, str]]

UNKNOWN_LENGTH: Final = -1
"""The length of a response that is not known yet. It is sent with chunked transfer coding."""

PROBE_AGENT: Final = "zapfs-probe"
"""The User-Agent of ZapFS's own processes when they send `GET /` to the S3 port to see whether it responds."""

_OF_CONSOLE: Final = "zapfs.console"
_STATUS: Final = {status.value: f"{status.value} {status.phrase}" for status in HTTPStatus}


class Request(NamedTuple):
    """An HTTP request.

    `target`: as received, as latin-1 text. `headers`: lower-case names, latin-1 values, repeated ones joined by ",".
    `remote`: the client's address. `spans`: whether the worker can send FileSpans itself. `encrypted`: the client uses
    TLS. `of_console`: the web console sent it for the client. `attach`: on a Unix socket, passes a descriptor with
    the response.
    """

    method: str
    target: str
    headers: Mapping[str, str]
    body: RawBody
    remote: str
    spans: bool
    encrypted: bool = False
    of_console: bool = False
    attach: Callable[[int], None] | None = None


@dataclass(slots=True)
class Response:
    """An HTTP response. `length`: bytes of `pieces`; for HEAD, of the GET's. `close`: always called at the end."""

    status: int = 200
    headers: Headers = field(default_factory=list)
    pieces: Iterable[BodyPiece] = ()
    length: int = 0
    close: Callable[[], None] | None = None


class _Readable(Protocol):
    def read(self, size: int, /) -> bytes: ...


class InputBody:
    """Exposes `wsgi.input` as a Body, for gunicorn's stock workers. `length`: bytes left, None with chunked transfer
    coding."""

    def __init__(self, source: _Readable, length: int | None) -> None:
        self.length = length
        self.received = 0
        self.is_authenticated = False
        self.waited_s = 0.0
        self._source = source

    def has_client_left(self) -> bool:
        """See app.core.model.RawBody. These workers do not show their socket."""
        return False

    def receive(self, view: memoryview) -> int:
        """See app.core.model.Body. Raises IncompleteBody."""
        done = 0
        requested = len(view) if self.length is None else min(len(view), self.length)
        while done < requested:
            try:
                data = self._source.read(min(requested - done, limits.SLICE_BYTES))
            except OSError as error:
                raise S3Error("IncompleteBody", reason=f"{type(error).__name__} while reading the body") from error
            if not data:
                break
            view[done : done + len(data)] = data
            done += len(data)
            self.received += len(data)
        if self.length is not None:
            if done < requested:
                raise S3Error("IncompleteBody", reason="the client disconnected before the end of the body")
            self.length -= done
        return done


class BufferedBody:
    """A body in memory."""

    def __init__(self, data: memoryview) -> None:
        self.length: int | None = len(data)
        self._data = data

    def receive(self, view: memoryview) -> int:
        """See app.core.model.Body. Raises IncompleteBody."""
        count = min(len(view), len(self._data))
        view[:count] = self._data[:count]
        self._data = self._data[count:]
        self.length = len(self._data)
        return count


def read_whole(body: Body, bytes_max: int) -> BufferedBody | None:
    """Reads a body of unknown length into memory; None if it is longer than `bytes_max`."""
    view = memoryview(bytearray(bytes_max + 1))
    count = body.receive(view)
    return BufferedBody(view[:count]) if count <= bytes_max else None


def read_request(environ: Environ) -> Request:
    """The request in an environ. The body is not read yet."""
    headers = environ.get("zapfs.headers")
    if headers is None:
        headers = _headers(environ)
    body = environ.get("zapfs.body")
    if body is None:
        body = _body(environ, headers)
    return Request(
        environ["REQUEST_METHOD"],
        environ["RAW_URI"],
        headers,
        body,
        environ.get("REMOTE_ADDR", ""),
        "zapfs.spans" in environ,
        environ.get("wsgi.url_scheme") == "https",
        _OF_CONSOLE in environ,
        environ.get("zapfs.attach"),
    )


def with_query_headers(request: Request) -> Request:
    """The request with the headers that a presigned URL has in its query. Verify signatures on the one without."""
    headers = merge_query_headers(request.headers, request.target.partition("?")[2])
    return request if headers is request.headers else request._replace(headers=headers)


def with_upload_headers(merged: Request, request: Request) -> Request:
    """For requests that upload content: checksums in the query count only if X-Amz-SignedHeaders names them.

    `merged`: the result of `with_query_headers(request)`.
    """
    if merged is request:
        return request
    query = request.target.partition("?")[2]
    return merged._replace(headers=merge_upload_headers(merged.headers, request.headers, query))


def _headers(environ: Environ) -> dict[str, str]:
    headers = {name[5:].replace("_", "-").lower(): value for name, value in environ.items() if name.startswith("HTTP_")}
    for name in ("CONTENT_TYPE", "CONTENT_LENGTH"):
        value = environ.get(name)
        if value:
            headers[name.replace("_", "-").lower()] = value
    return headers


def _body(environ: Environ, headers: Mapping[str, str]) -> RawBody:
    declared = headers.get("content-length", "")
    if "transfer-encoding" in headers:
        return InputBody(environ["wsgi.input"], None)
    return InputBody(environ["wsgi.input"], int(declared) if declared.isascii() and declared.isdigit() else 0)


def send_head(response: Response, start_response: StartResponse) -> None:
    """Pass status and headers to WSGI, with a Content-Length unless the status forbids it or the length is unknown."""
    headers = response.headers
    if response.status not in (204, 304) and response.length != UNKNOWN_LENGTH:
        headers.append(("Content-Length", str(response.length)))
    start_response(_STATUS.get(response.status, str(response.status)), headers)


def read_piece(piece: BodyPiece) -> Iterator[bytes]:
    """A piece as bytes, for workers that cannot send file spans. Reads at most SLICE_BYTES at a time.

    Raises Unavailable if the file ends before the span.
    """
    if not isinstance(piece, FileSpan):
        yield bytes(piece)
        return
    offset, left = piece.offset, piece.length
    while left:
        size = min(left, limits.SLICE_BYTES)
        data = os.read(piece.fd, size) if piece.offset == IN_PIPE else os.pread(piece.fd, size, offset)
        if not data:
            raise Unavailable("the file ended before the span to send")
        offset += len(data)
        left -= len(data)
        yield data


# Trusted proxies.


_Address = IPv4Address | IPv6Address


class TrustedProxies:
    """Finds the client's address and scheme, for every listener.

    `trusted`: networks of the proxies, in CIDR notation. `viewers` reads for whom the web console sends a request.
    """

    def __init__(self, trusted: Sequence[str] = (), viewers: ViewerSeal | None = None) -> None:
        self._viewers = viewers
        self._trusted: Sequence[IPv4Network | IPv6Network] = [ip_network(network) for network in trusted]

    def resolve(self, environ: Environ) -> None:
        """Replace REMOTE_ADDR and wsgi.url_scheme, which describe the connection, by the client's."""
        headers = environ.get("zapfs.headers")
        if headers is None:
            headers = _headers(environ)
        client: tuple[str, bool] | None = None
        if self._viewers is not None and HEADER in headers:
            client = self._viewers.read(headers[HEADER])
        if client is not None:
            environ[_OF_CONSOLE] = True
        elif self._trusted:
            client = self._forwarded(environ.get("REMOTE_ADDR", ""), headers, environ.get("wsgi.url_scheme") == "https")
        else:
            return
        environ["REMOTE_ADDR"], environ["wsgi.url_scheme"] = client[0], "https" if client[1] else "http"

    def _forwarded(self, peer: str, headers: Mapping[str, str], encrypted: bool) -> tuple[str, bool]:
        """(client's address, whether the client used TLS).

        In X-Forwarded-For the last address that is not a trusted proxy's is the client's. Those before it are ignored:
        the client may have invented them. Without X-Forwarded-Proto, a proxy has passed on the client's own connection.
        """
        if not self._is_trusted(_address(peer)):
            return peer, encrypted
        client = peer
        forwarded = headers.get("x-forwarded-for", "").split(",")[-limits.PROXIES_MAX :]
        for text in reversed(forwarded):
            address = _address(text.strip())
            if address is None:
                break
            client = str(address)
            if not self._is_trusted(address):
                break
        protocol = headers.get("x-forwarded-proto", "").rpartition(",")[2].strip().lower()
        return client, protocol == "https" if protocol else encrypted

    def _is_trusted(self, address: _Address | None) -> bool:
        return address is not None and any(address in network for network in self._trusted)


def _address(text: str) -> _Address | None:
    """Some load balancers append the client's port: 192.0.2.1:4711, [2001:db8::1]:4711."""
    if text.startswith("["):
        text = text[1:].partition("]")[0]
    elif text.count(":") == 1:
        text = text.partition(":")[0]
    try:
        address = ip_address(text)
    except ValueError:
        return None
    return (address.ipv4_mapped or address) if isinstance(address, IPv6Address) else address
