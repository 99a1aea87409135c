"""Sends a request to the admin port of another node, which authenticates and authorizes the original caller.

The sender first fetches a ticket. This proves that the right node responds and has the master key, before anything is
sent that could take effect. The request and the response then travel as frames that are bound to the ticket.

S3 workers import this module, so it must not import Flask.
"""

import http.client
import json
import os
import select
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager, suppress
from typing import Any, Final, NamedTuple

from app.api.admin.routing.frames import Cipher, read_frames, write_frames
from app.core.errors import Corrupt, StoreError, Unavailable
from app.core.limits import KIB, RELAY_FRAME_BYTES
from app.ports.nodes import AdminNode
from app.services.auth.viewers import HEADER as VIEWER_HEADER
from app.services.auth.viewers import Viewer, ViewerSeal

PATH: Final = "/internal/relay"
HEADER: Final = "x-zapfs-relay"
HELLO: Final = b"hello"
REQUEST: Final = b"request"
RESPONSE: Final = b"response"
WRONG_NODE: Final = 421
_REFUSALS: Final = {403: "it has another master key", WRONG_NODE: "another node responds at its address"}
_HOP_HEADERS: Final = frozenset({"connection", "keep-alive", "transfer-encoding", "expect", "upgrade", "te", "trailer"})
_SERVER_HEADERS: Final = frozenset({"date", "server", "strict-transport-security"})

Connect = Callable[[AdminNode, float], http.client.HTTPConnection]
"""(node, timeout in seconds) -> a new connection. Raises Unavailable if the node's address is unknown."""


class NodeFailed(Unavailable):
    """A node did not respond. `may_have_run`: the request was sent, so its outcome is unknown."""

    def __init__(self, reason: str, *, may_have_run: bool = False) -> None:
        super().__init__(reason)
        self.may_have_run = may_have_run


class CallerRequest(NamedTuple):
    """A request as its caller sent it. `environ`: the WSGI variables of its request line, headers and origin."""

    environ: Mapping[str, str]
    body: Iterable[bytes]


class Reply(NamedTuple):
    """A response. `pieces` raises NodeFailed. `close` must be called. `version`: of the responder's control state."""

    status: int
    headers: list[tuple[str, str]]
    pieces: Iterable[bytes]
    close: Callable[[], object] = lambda: None
    version: int = 0


class Timeouts(NamedTuple):
    """In seconds: for each step until the node has shown that it responds, and for each read or write after that."""

    contact_s: float
    silent_s: float


class Relay:
    """The sending side. `version()`: of this node's control state, which the receiver waits for."""

    def __init__(self, cipher: Cipher, viewers: ViewerSeal, connect: Connect, version: Callable[[], int]) -> None:
        self._cipher = cipher
        self._viewers = viewers
        self._connect = connect
        self._version = version

    def forward(self, node: AdminNode, request: CallerRequest, timeouts: Timeouts) -> Reply:
        """Send a caller's request. Raises NodeFailed."""
        with self._connection(node, timeouts.contact_s) as connection:
            if node.is_older:
                return self._forward_unsealed(connection, request, timeouts.silent_s)
            head = {"environ": dict(request.environ), "version": self._version()}
            return self._exchange(connection, node, head, request.body, timeouts.silent_s)

    def call(self, node: AdminNode, procedure: str, argument: str, timeouts: Timeouts) -> Any:
        """Call a procedure on this node's own behalf. No forwarded request can do that. Raises Unavailable."""
        if node.is_older:
            raise NodeFailed("it runs an older release")
        head = {"procedure": procedure, "argument": argument}
        with self._connection(node, timeouts.contact_s) as connection:
            reply = self._exchange(connection, node, head, (), timeouts.silent_s)
        try:
            result = json.loads(b"".join(reply.pieces))
        finally:
            reply.close()
        if reply.status != 200:
            raise Unavailable(result)
        return result

    @contextmanager
    def _connection(self, node: AdminNode, seconds: float) -> Iterator[http.client.HTTPConnection]:
        """The connection stays open unless the block fails."""
        with _as_node_failure(may_have_run=False):
            connection = self._connect(node, seconds)
        try:
            yield connection
        except BaseException:
            connection.close()
            raise

    def _exchange(
        self,
        connection: http.client.HTTPConnection,
        node: AdminNode,
        head: Mapping[str, Any],
        body: Iterable[bytes],
        silent_s: float,
    ) -> Reply:
        hello = self._cipher.seal(json.dumps([node.node_id, os.urandom(8).hex()]).encode(), HELLO)
        sealed_ticket = _contact(connection, PATH, {HEADER: hello.hex()}, silent_s)
        with _as_node_failure(may_have_run=False):
            ticket = self._cipher.open(sealed_ticket, hello)
        frames = write_frames(self._cipher, REQUEST + ticket, head, body)
        response = _send(connection, "POST", PATH, {HEADER: ticket.hex()}, frames)
        with _as_node_failure(may_have_run=True):
            found, pieces = read_frames(self._cipher, RESPONSE + ticket, response)
        headers = [(name, value) for name, value in found["headers"]]
        return Reply(found["status"], headers, _checked(pieces), connection.close, found["version"])

    def _forward_unsealed(
        self, connection: http.client.HTTPConnection, request: CallerRequest, silent_s: float
    ) -> Reply:
        """A gateway of 0.4.0 takes the caller's address from the header that its console used."""
        environ = request.environ
        headers = {
            name.removeprefix("HTTP_").replace("_", "-").lower(): value
            for name, value in environ.items()
            if name.startswith("HTTP_") or (name.startswith("CONTENT_") and value)
        }
        headers = {name: value for name, value in headers.items() if name not in _HOP_HEADERS}
        viewer = Viewer(environ["REMOTE_ADDR"], environ["wsgi.url_scheme"] == "https")
        headers[VIEWER_HEADER] = self._viewers.write(viewer)
        _contact(connection, "/health", {}, silent_s)
        response = _send(connection, environ["REQUEST_METHOD"], environ["RAW_URI"], headers, request.body)
        kept = [pair for pair in response.getheaders() if pair[0].lower() not in _HOP_HEADERS | _SERVER_HEADERS]
        return Reply(response.status, kept, _checked(_read_body(response)), connection.close)


def _contact(connection: http.client.HTTPConnection, path: str, headers: Mapping[str, str], silent_s: float) -> bytes:
    """Send a request that changes nothing, then allow the connection more time. Raises NodeFailed."""
    with _as_node_failure(may_have_run=False):
        connection.request("GET", path, headers=headers)
        response = connection.getresponse()
        content = response.read(KIB)
    if response.status != 200:
        raise NodeFailed(_REFUSALS.get(response.status, f"its address returned HTTP {response.status}"))
    connection.timeout = silent_s
    if connection.sock is not None:
        connection.sock.settimeout(silent_s)
    return content


def _send(
    connection: http.client.HTTPConnection, method: str, target: str, headers: Mapping[str, str], body: Iterable[bytes]
) -> http.client.HTTPResponse:
    """Raises NodeFailed, and the errors of `body`. Stops sending when the node responds early, as it does to refuse."""
    is_chunked = "content-length" not in headers
    is_new = connection.sock is None  # a node that is stopping closes its connections
    with _as_node_failure(may_have_run=False):
        if is_new:
            connection.connect()
        connection.putrequest(method, target, skip_host="host" in headers, skip_accept_encoding=True)
        for name, value in {**headers, **({"transfer-encoding": "chunked"} if is_chunked else {})}.items():
            connection.putheader(name, value)
    with _as_node_failure(may_have_run=True):
        connection.endheaders()
    early_response = select.poll()
    if not (is_new and isinstance(connection, http.client.HTTPSConnection)):  # its session tickets are no response
        early_response.register(connection.sock, select.POLLIN)
    for piece in _chunks(body) if is_chunked else body:
        if early_response.poll(0):
            break
        with _as_node_failure(may_have_run=True), suppress(ConnectionError):  # a refusal may still be readable
            connection.sock.sendall(piece)
    with _as_node_failure(may_have_run=True):
        return connection.getresponse()


def _chunks(pieces: Iterable[bytes]) -> Iterator[bytes]:
    yield from (b"%x\r\n%s\r\n" % (len(piece), piece) for piece in pieces if piece)
    yield b"0\r\n\r\n"


def _read_body(response: http.client.HTTPResponse) -> Iterator[bytes]:
    while piece := response.read(RELAY_FRAME_BYTES):
        yield piece
    if response.length:
        raise Corrupt("the response is incomplete")


def _checked(pieces: Iterable[bytes]) -> Iterator[bytes]:
    with _as_node_failure(may_have_run=True):
        yield from pieces


@contextmanager
def _as_node_failure(*, may_have_run: bool) -> Iterator[None]:
    """The reasons contain no addresses, because callers without credentials see them too."""
    try:
        yield
    except TimeoutError as error:
        raise NodeFailed("timed out", may_have_run=may_have_run) from error
    except (http.client.HTTPException, Corrupt) as error:
        raise NodeFailed("its response is incomplete or invalid", may_have_run=may_have_run) from error
    except OSError as error:
        raise NodeFailed((error.strerror or type(error).__name__).lower(), may_have_run=may_have_run) from error
    except StoreError as error:
        raise NodeFailed(str(error), may_have_run=may_have_run) from error
