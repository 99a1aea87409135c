"""The HTTP client of a file host's blob routes.

- The routes, their headers and the proof of a request's sender are in core/blob_protocol.py.
- With node_tls, connections use mutual TLS. Only `prefer` falls back to plaintext, and it reports that.
- Every wait has a time limit, and every host a bounded pool of connections.

Manual: docs/internals/cluster.md.
"""

import re
import ssl
from collections import deque
from collections.abc import Callable, Mapping
from contextlib import closing
from dataclasses import dataclass, field
from typing import Any, Final, NamedTuple

from gevent import socket
from gevent.lock import BoundedSemaphore

from app.core import blob_batches, blob_protocol, limits
from app.core.blob_protocol import (
    BLOCKS_HEADER,
    ERROR_HEADER,
    ERRORS,
    SIZE_HEADER,
    transfer_checksum,
)
from app.core.callbacks import empty_text
from app.core.checksums import block_checksums
from app.core.errors import Conflict, Corrupt, Overloaded, StoreError, Unavailable
from app.core.limits import BLOCK_BYTES
from app.ports.bulk_messages import BODY_BYTES_MAX
from app.runtime.reused_memory import ReusedMemory

Pieces = list[bytes | memoryview]
Body = bytes | memoryview | Pieces

_STATUS: Final = re.compile(rb"HTTP/1\.1 ([1-5][0-9]{2})(?: [^\r\n]*)?")
_RECEIVE_BYTES: Final = 16 * limits.KIB
DIGITS_MAX: Final = 19  # of a size in a header


# One connection to a file host.


class ConnectionLost(Exception):
    """The connection failed. `answering`: part of the response had arrived. `silent`: a wait reached its time limit."""

    def __init__(self, why: str, *, answering: bool = False, silent: bool = False) -> None:
        super().__init__(why)
        self.answering = answering
        self.silent = silent


@dataclass(frozen=True, slots=True)
class ResponseHead:
    """A response without its body. `headers`: by lower-case name. `length`: bytes of the body that follows.

    `keeps`: the connection may be used again.
    """

    status: int
    headers: Mapping[str, str]
    length: int
    keeps: bool


class BlockSums:
    """The checksums of a body's blocks, made while it arrives: then its bytes are still in the processor's cache."""

    def __init__(self, body: memoryview) -> None:
        self._body = body
        self._sums: list[bytes] = []
        self._end = 0

    def add(self, received: int) -> None:
        """Checksum the complete blocks among the first `received` bytes of the body."""
        end = received if received == len(self._body) else received - received % BLOCK_BYTES
        if end > self._end:
            self._sums.append(block_checksums(self._body[self._end : end]))
            self._end = end

    def hex(self) -> str:
        """Of all blocks, in the form of BLOCKS_HEADER."""
        return b"".join(self._sums).hex()


class BlobConnection:
    """A connection, used by one greenlet at a time. `idle_since_s`: when it became idle, by its owner's clock.

    After a ConnectionLost it can only be closed.
    """

    def __init__(self, address: str) -> None:
        """Connect to HOST:PORT. Raises ConnectionLost."""
        host, _, port = address.rpartition(":")
        self.idle_since_s = 0.0
        self._pending = b""
        self._early = b""
        self._encrypted = False
        try:
            self._socket: Any = socket.create_connection(
                (host.strip("[]"), int(port)), timeout=limits.BLOB_CONNECT_SECONDS_MAX
            )
        except TimeoutError:
            raise ConnectionLost(f"no connection within {limits.BLOB_CONNECT_SECONDS_MAX:g} s", silent=True) from None
        except (OSError, ValueError) as error:
            raise ConnectionLost(f"no connection: {error}") from error
        self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)

    def start_tls(self, context: ssl.SSLContext) -> None:
        """Perform the handshake on a new connection. `context`: gevent's. Raises ConnectionLost."""
        self._socket.settimeout(limits.BLOB_STALL_SECONDS_MAX)
        try:
            self._socket = context.wrap_socket(self._socket)
        except ssl.SSLCertVerificationError as error:
            raise ConnectionLost(
                "its TLS certificate is not trusted: the nodes have different cluster secrets"
            ) from error
        except OSError as error:
            why = f"the TLS handshake failed ({error}); check that the host is running with node_tls prefer or require"
            raise ConnectionLost(why, silent=isinstance(error, TimeoutError)) from error
        self._encrypted = True

    def offers_tls(self, address: str) -> bool:
        """Ask the host in plaintext whether it accepts TLS. Raises ConnectionLost."""
        self.send(f"HEAD /health HTTP/1.1\r\nhost: {address}\r\n\r\n".encode("latin-1"), [])
        head = self.receive_head(bodyless=True)
        if head.status != 200:
            raise ConnectionLost(f"/health responded with status {head.status}", answering=True)
        return blob_protocol.TLS_HEADER in head.headers

    def send(self, head: bytes, body: Pieces) -> None:
        """Send head and body without copying them. Raises ConnectionLost.

        Returns early, without an error, when the host has responded and closed the connection before the body's end.
        """
        self._socket.settimeout(limits.BLOB_STALL_SECONDS_MAX)
        pieces = [memoryview(piece) for piece in (head, *body)]
        if self._encrypted and (len(body) != 1 or len(body[0]) <= limits.TLS_SEND_BYTES):
            pieces = [memoryview(b"".join(pieces))]  # the copy is cheaper than separate records and packets
        try:
            while pieces:
                sent = self._socket.send(pieces[0]) if self._encrypted else self._socket.sendmsg(pieces)
                while pieces and sent >= len(pieces[0]):
                    sent -= len(pieces.pop(0))
                if pieces:
                    pieces[0] = pieces[0][sent:]
        except TimeoutError:
            raise ConnectionLost("timed out while sending a request", silent=True) from None
        except OSError as error:
            if not self._has_early_response():
                raise ConnectionLost(f"connection closed while sending a request: {error}") from error

    def receive_head(self, *, bodyless: bool) -> ResponseHead:
        """The head of the response. `bodyless`: to a HEAD request. Raises ConnectionLost."""
        self._socket.settimeout(limits.BLOB_RESPONSE_SECONDS_MAX)
        data, self._early = self._early, b""
        while b"\r\n\r\n" not in data:
            if len(data) > limits.HEAD_BYTES_MAX:
                raise ConnectionLost(f"response headers exceed {limits.HEAD_BYTES_MAX} bytes", answering=True)
            try:
                received = self._socket.recv(_RECEIVE_BYTES)
            except TimeoutError:
                raise ConnectionLost(
                    f"no response within {limits.BLOB_RESPONSE_SECONDS_MAX:g} s", silent=True
                ) from None
            except OSError as error:
                raise ConnectionLost(f"no response: {error}", answering=bool(data)) from error
            if not received:
                raise ConnectionLost("connection closed before a response", answering=bool(data))
            data += received
        text, _, self._pending = data.partition(b"\r\n\r\n")
        return _parse_head(text, bodyless)

    def receive(self, length: int, memory: ReusedMemory, *, summed: bool) -> tuple[memoryview, str]:
        """The next `length` bytes of the body; if `summed`, the checksums of their blocks. Raises ConnectionLost."""
        view = memory.take(length)
        sums = BlockSums(view)
        filled = min(len(self._pending), length)
        view[:filled] = self._pending[:filled]
        self._pending = self._pending[filled:]
        self._socket.settimeout(limits.BLOB_STALL_SECONDS_MAX)
        try:
            while filled < length:
                count = self._socket.recv_into(view[filled : filled + limits.BLOB_SLICE_BYTES])
                if not count:
                    raise ConnectionLost("connection closed in the middle of a response", answering=True)
                filled += count
                if summed:
                    sums.add(filled)
        except TimeoutError:
            raise ConnectionLost("timed out in the middle of a response", answering=True, silent=True) from None
        except OSError as error:
            raise ConnectionLost(f"connection closed in the middle of a response: {error}", answering=True) from error
        if summed:
            sums.add(filled)
        return view, sums.hex()

    def is_closed_by_host(self) -> bool:
        """Whether the host closed an idle connection, or sent bytes without a request."""
        return self._peek() is not None

    def close(self) -> None:
        """Idempotent."""
        self._socket.close()

    def _has_early_response(self) -> bool:
        """Whether a response has arrived. A host that refuses a body responds, then closes the connection."""
        return bool(self._peek())

    def _peek(self) -> bytes | None:
        """The bytes that have arrived, which `receive_head` still gets: b"" when the connection is closed, None when
        nothing has arrived."""
        self._socket.settimeout(0.0)
        try:
            self._early = self._socket.recv(_RECEIVE_BYTES)
        except (BlockingIOError, ssl.SSLWantReadError):
            return None
        except OSError:
            return b""
        return self._early


def _parse_head(text: bytes, bodyless: bool) -> ResponseHead:
    first, *lines = text.split(b"\r\n")
    status = _STATUS.fullmatch(first)
    headers = {}
    for line in lines:
        name, colon, value = line.decode("latin-1").partition(":")
        if not colon or name.lower() in headers:
            raise ConnectionLost("the response is not HTTP", answering=True)
        headers[name.lower()] = value.strip()
    declared = headers.get("content-length", "0")
    is_number = declared.isascii() and declared.isdigit() and len(declared) <= DIGITS_MAX
    if status is None or "transfer-encoding" in headers or not is_number:
        raise ConnectionLost("the response is not HTTP", answering=True)
    length = 0 if bodyless or status[1] in (b"204", b"304") else int(declared)
    if length > BODY_BYTES_MAX:
        raise ConnectionLost(f"a response of {length} bytes is longer than any fragment", answering=True)
    return ResponseHead(int(status[1]), headers, length, headers.get("connection", "").lower() != "close")


# One file host: a bounded pool of connections, and a pause after it was found to be down.


@dataclass(frozen=True, slots=True)
class ClientTls:
    """How connections to file hosts are encrypted. `context`: gevent's.

    `on_plaintext`: called with the address of a host that does not offer TLS, which is then used without it. If it is
    None, TLS is required.
    """

    context: ssl.SSLContext
    on_plaintext: Callable[[str], object] | None = None


@dataclass(frozen=True, slots=True)
class NodeIdentity:
    """The identity that signs requests between nodes. `key`: derived from the cluster's secret.

    `now_ms`: milliseconds since the epoch. `clock`: monotonic seconds. `tls`: None for plaintext.
    `restored()`: `ClusterState.restored` of the state that this process acts on.
    """

    key: bytes = field(repr=False)
    node_id: str
    now_ms: Callable[[], int]
    clock: Callable[[], float]
    tls: ClientTls | None = None
    restored: Callable[[], str] = empty_text


class RepeatedPut(Conflict):
    """The host has the fragment already, and the request may have reached it twice."""


class UnknownRoute(Unavailable):
    """The host runs an older release, which does not have the route."""


class BlobResponse(NamedTuple):
    """A response and its body. `sums`: the checksums of its blocks, if the head has those of the host. `repeated`: the
    request was sent twice and may have reached the host both times."""

    head: ResponseHead
    body: memoryview
    sums: str
    repeated: bool


class BegunResponse(NamedTuple):
    """A response whose body was not received yet. `repeated`: as in BlobResponse."""

    connection: BlobConnection
    head: ResponseHead
    repeated: bool


class FileHostClient:
    """Calls one file host. One per process and address (HOST:PORT).

    After a failed connection, calls are refused at once for BLOB_HOST_RETRY_SECONDS. `memory` is shared by the clients
    of the process.
    """

    def __init__(self, address: str, identity: NodeIdentity, memory: ReusedMemory | None = None) -> None:
        self._address = address
        self._identity = identity
        self._memory = memory or ReusedMemory(limits.RECEIVE_IDLE_BYTES_MAX)
        self._idle: deque[BlobConnection] = deque()
        self._places = BoundedSemaphore(limits.BLOB_CONNECTIONS_MAX)
        self._streams = 0
        self._down_until_s = 0.0
        self._failed = ""
        self._fell_back = False
        self._no_batches_until_s = 0.0

    @property
    def is_down(self) -> bool:
        """Whether calls are refused at once because the host was down lately."""
        return bool(self._failed) and self._identity.clock() < self._down_until_s

    def call(self, method: str, target: str, body: Body = b"", body_checksum: str = "") -> BlobResponse:
        """Send a signed request; the whole response, its body not verified.

        `body_checksum`: computed here when empty. Raises the StoreError the host responded with, and Unavailable when
        the host cannot be reached, does not respond in time or refuses the request.
        """
        pieces = body if isinstance(body, list) else [body]
        self._take_place()
        try:
            response = self._answer(self._begin(method, target, pieces, body_checksum))
        except ConnectionLost as lost:
            raise self._down(lost) from lost
        finally:
            self._leave_place()
        if response.head.status >= 300:
            raise self._error_of(response)
        return response

    def call_batch(self, target: str, body: Body) -> list[blob_batches.Outcome] | None:
        """The outcomes of a batch; None if the host does not accept batches. Raises as `call`, and Corrupt."""
        try:
            response = self.call("POST", target, body)
        except UnknownRoute:
            self._no_batches_until_s = self._identity.clock() + limits.BLOB_BATCH_RETRY_SECONDS
            return None
        try:
            outcomes = blob_batches.unpack_outcomes(verified_view(response), f"file host {self._address}")
        except ValueError as error:
            raise Unavailable(f"invalid response from file host: {error}") from error
        if response.repeated:
            return [RepeatedPut(*each.args) if isinstance(each, Conflict) else each for each in outcomes]
        return outcomes

    def now_s(self) -> float:
        """Seconds of the monotonic clock."""
        return self._identity.clock()

    @property
    def accepts_batches(self) -> bool:
        """False for a while after the host did not know their routes."""
        return not self._no_batches_until_s or self._identity.clock() >= self._no_batches_until_s

    def begin_stream(self, target: str) -> "BodyStream | None":
        """Send a GET whose body is received in pieces; None while BLOB_STREAMS_MAX are open, since slow clients of ours
        may keep them open for long. Raises as `call`."""
        if self._streams >= limits.BLOB_STREAMS_MAX:
            return None
        self._take_place()
        self._streams += 1
        stream = None
        try:
            begun = self._begin("GET", target, [], "")
            if begun.head.status >= 300:
                raise self._error_of(self._answer(begun))
            stream = BodyStream(self, begun)
        except ConnectionLost as lost:
            raise self._down(lost) from lost
        finally:
            if stream is None:
                self._end_stream()
        return stream

    def receive_piece(self, begun: "BegunResponse", length: int) -> tuple[memoryview, str]:
        """The next bytes of a stream, and the checksums of their blocks. Raises Unavailable."""
        try:
            return begun.connection.receive(length, self._memory, summed=True)
        except ConnectionLost as lost:
            raise Unavailable(f"file host {self._address}: {lost}") from lost  # it may have had enough of a slow client

    def end_stream(self, begun: "BegunResponse", *, complete: bool) -> None:
        """Keep the connection of a stream whose body is `complete`, else close it."""
        if complete:
            self._keep(begun)
        else:
            begun.connection.close()
        self._end_stream()

    def _end_stream(self) -> None:
        self._streams -= 1
        self._leave_place()

    def close(self) -> None:
        """Close idle connections."""
        # Connections in use are closed, or become idle, when their calls end.
        while self._idle:
            self._idle.pop().close()

    def _take_place(self) -> None:
        """Wait for a place among the host's connections. Raises Unavailable, at once while the host is down."""
        if self._failed:
            now = self._identity.clock()
            if now < self._down_until_s:
                raise Unavailable(f"file host {self._address} is down: {self._failed}")
            self._down_until_s = now + limits.BLOB_HOST_RETRY_SECONDS  # this call tries again; others are refused
        if not self._places.acquire(timeout=limits.BLOB_RESPONSE_SECONDS_MAX):
            raise Overloaded(f"file host {self._address}: too many requests are in progress")
        self._memory.begin()

    def _leave_place(self) -> None:
        self._memory.end()
        self._places.release()

    def _down(self, lost: ConnectionLost) -> Unavailable:
        """Remember that the host failed; the error to raise."""
        self._failed = str(lost)
        self._down_until_s = self._identity.clock() + limits.BLOB_HOST_RETRY_SECONDS
        return Unavailable(f"file host {self._address}: {lost}")

    def _head(self, method: str, target: str, body: Pieces, body_checksum: str) -> bytes:
        sender = self._identity
        length = sum(map(len, body))
        checksum = (body_checksum or transfer_checksum(*body)) if length else ""
        proof = blob_protocol.sign_request(sender.key, sender.node_id, sender.now_ms(), (method, target, checksum))
        lines = [
            f"{method} {target} HTTP/1.1",
            f"host: {self._address}",
            f"{blob_protocol.PROTOCOL_HEADER}: {blob_protocol.PROTOCOL}",
            f"{blob_protocol.PROOF_HEADER}: {proof}",
            f"{blob_protocol.INCARNATION_HEADER}: {sender.restored() or blob_protocol.FIRST_INCARNATION}",
        ]
        if length:
            lines += [f"content-length: {length}", f"{blob_protocol.CHECKSUM_HEADER}: {checksum}"]
        return "\r\n".join([*lines, "", ""]).encode("latin-1")

    def _begin(self, method: str, target: str, body: Pieces, body_checksum: str) -> "BegunResponse":
        """Send a request and receive the head of its response. Uses an idle connection if there is one, and a new one
        when the host had closed it meanwhile."""
        head = self._head(method, target, body, body_checksum)
        idle = self._take_idle()
        if idle is not None:
            try:
                return self._exchange(idle, method, head, body, repeated=False)
            except ConnectionLost as lost:
                if lost.answering or lost.silent:
                    raise
        return self._exchange(self._connect(), method, head, body, repeated=idle is not None)

    def _connect(self) -> BlobConnection:
        """Open a connection. A failed handshake never leads to plaintext. Raises ConnectionLost."""
        tls = self._identity.tls
        if tls is None:
            return BlobConnection(self._address)
        if tls.on_plaintext is not None:
            # Asked for every connection, because the host may have restarted with another setting.
            with closing(BlobConnection(self._address)) as probe:
                offered = probe.offers_tls(self._address)
            if not offered and not self._fell_back:
                tls.on_plaintext(self._address)
            self._fell_back = not offered
            if not offered:
                return BlobConnection(self._address)
        connection = BlobConnection(self._address)
        try:
            connection.start_tls(tls.context)
        except BaseException:
            connection.close()
            raise
        return connection

    def _exchange(
        self, connection: BlobConnection, method: str, head: bytes, body: Pieces, *, repeated: bool
    ) -> "BegunResponse":
        try:
            connection.send(head, body)
            response = connection.receive_head(bodyless=method == "HEAD")
        except BaseException:
            connection.close()
            raise
        self._failed = ""
        return BegunResponse(connection, response, repeated)

    def _answer(self, begun: "BegunResponse") -> BlobResponse:
        """Receive the whole body."""
        connection, head, repeated = begun
        try:
            body, sums = connection.receive(head.length, self._memory, summed=BLOCKS_HEADER in head.headers)
        except BaseException:
            connection.close()  # the rest of the response may still arrive
            raise
        self._keep(begun)
        return BlobResponse(head, body, sums, repeated)

    def _keep(self, begun: "BegunResponse") -> None:
        """Keep the connection for further requests, once the response was received."""
        if begun.head.keeps and len(self._idle) < limits.BLOB_CONNECTIONS_MAX:
            begun.connection.idle_since_s = self._identity.clock()
            self._idle.append(begun.connection)
        else:
            begun.connection.close()

    def _take_idle(self) -> BlobConnection | None:
        """The most recently used connection that is still open, or None."""
        oldest_s = self._identity.clock() - limits.BLOB_IDLE_SECONDS_MAX
        while self._idle and self._idle[0].idle_since_s < oldest_s:
            self._idle.popleft().close()
        while self._idle:
            connection = self._idle.pop()
            if not connection.is_closed_by_host():
                return connection
            connection.close()
        return None

    def _error_of(self, response: BlobResponse) -> StoreError:
        kind = ERRORS.get(response.head.headers.get(ERROR_HEADER, ""))
        line = bytes(response.body[:400]).decode("utf-8", "replace").strip()
        if kind is None:
            refusal = UnknownRoute if response.head.status == 404 else Unavailable
            return refusal(f"file host {self._address} refused the request: {response.head.status} {line}")
        if kind is Conflict and response.repeated:
            kind = RepeatedPut
        return kind(f"file host {self._address}: {line}")


class BodyStream:
    """A body received in pieces. Meanwhile the host sends what follows, as far as the socket's buffers take it."""

    def __init__(self, host: FileHostClient, begun: BegunResponse) -> None:
        self._host = host
        self._begun: BegunResponse | None = begun
        self._sums = begun.head.headers.get(BLOCKS_HEADER, "")
        self._left = begun.head.length
        self.size = begun.head.headers.get(SIZE_HEADER, "")

    def read(self, length: int) -> memoryview:
        """The next bytes: whole blocks, unless they are the last. Raises Corrupt and Unavailable; then only `close` is
        left."""
        if self._begun is None or not 0 < length <= self._left:
            raise Corrupt("the response of a file host is shorter than the range")
        data, sums = self._host.receive_piece(self._begun, length)
        if sums != self._sums[: len(sums)]:
            raise Corrupt("a fragment was damaged on its device or in transit")
        self._sums = self._sums[len(sums) :]
        self._left -= length
        if not self._left:
            self.close()
        return data

    def close(self) -> None:
        """Idempotent."""
        begun, self._begun = self._begun, None
        if begun is not None:
            self._host.end_stream(begun, complete=not self._left)


def verified_body(response: BlobResponse) -> bytes:
    """The body of a response, checked against its checksum header. Raises Corrupt."""
    return bytes(verified_view(response))


def verified_view(response: BlobResponse) -> memoryview:
    """As `verified_body`, without a copy."""
    if response.head.headers.get(blob_protocol.CHECKSUM_HEADER, "") != transfer_checksum(response.body):
        raise Corrupt("the response of a file host was damaged in transit")
    return response.body
