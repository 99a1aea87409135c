"""The HTTP client of a file host's blob routes.

- The routes, their headers and the proof of a request's sender are in core/blob_protocol.py.
- With node_tls, connections use mutual TLS. Only `prefer` falls back to plaintext, and it reports that.
- The file host of the same machine is reached through a Unix socket, if it takes the connection.
- Every wait ends once the host is silent (host_watch.py), and every host has a bounded pool of connections.

Manual: docs/internals/cluster.md.
"""

import ssl
from collections import deque
from collections.abc import Callable
from contextlib import closing
from dataclasses import dataclass, field
from functools import partial
from typing import Final, NamedTuple

from gevent.lock import BoundedSemaphore

from app.adapters.storage.blob_connection import (
    DIGITS_MAX,
    BlobConnection,
    ConnectionLost,
    LocalBlobConnection,
    NoConnection,
    Pieces,
    ResponseHead,
    responds,
)
from app.adapters.storage.host_watch import HostWatch
from app.adapters.storage.lent_segments import LentSegments
from app.core import blob_batches, blob_protocol, limits
from app.core.blob_protocol import (
    BLOCKS_HEADER,
    DEVICE_MS_HEADER,
    ERROR_HEADER,
    ERRORS,
    SIZE_HEADER,
    transfer_checksum,
)
from app.core.callbacks import do_nothing, empty_text
from app.core.errors import Conflict, Corrupt, Overloaded, StoreError, Unavailable
from app.runtime.local_sockets import LocalWorkers
from app.runtime.reused_memory import ReusedMemory

Body = bytes | memoryview | Pieces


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
    `restored()`: `ClusterState.restored` of the state that this process acts on. `own_host`: the file host of this
    machine.
    """

    key: bytes = field(repr=False)
    node_id: str
    now_ms: Callable[[], int]
    clock: Callable[[], float]
    tls: ClientTls | None = None
    restored: Callable[[], str] = empty_text
    own_host: LocalWorkers | None = None
    zone: str = ""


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


class RemoteWriteTimes:
    """Where recent writes to file hosts have spent their time."""

    _KEPT: Final = 0.9  # of the sums, with each write

    def __init__(self) -> None:
        self._total_s = 0.0
        self._device_s = 0.0

    def add(self, seconds: float, device_ms: str) -> None:
        """Count a write. `device_ms`: its DEVICE_MS_HEADER, which hosts before 0.6.0 do not send."""
        if device_ms.isascii() and device_ms.isdigit() and len(device_ms) <= DIGITS_MAX:
            self._total_s = self._total_s * self._KEPT + seconds
            self._device_s = self._device_s * self._KEPT + int(device_ms) / 1000

    def is_network_slower(self) -> bool:
        """Whether the transfers have taken longer than the devices."""
        return self._total_s > 2 * self._device_s


class FileHostClient:
    """Calls one file host. One per process and address (HOST:PORT).

    After a failed connection, calls are refused at once for BLOB_HOST_RETRY_SECONDS. `memory` and `write_times` are
    shared by the clients of the process. `lent`: only for the file host of this machine.
    """

    def __init__(
        self,
        address: str,
        identity: NodeIdentity,
        memory: ReusedMemory | None = None,
        write_times: RemoteWriteTimes | None = None,
        lent: LentSegments | None = None,
    ) -> None:
        self.lent = lent
        self._write_times = write_times or RemoteWriteTimes()
        self._address = address
        self._identity = identity
        self._memory = memory or ReusedMemory(limits.RECEIVE_IDLE_BYTES_MAX)
        self._idle: deque[BlobConnection] = deque()
        self._places = BoundedSemaphore(limits.BLOB_CONNECTIONS_MAX)
        self._write_places = BoundedSemaphore(limits.BLOB_WRITES_MAX)
        self._watch = HostWatch(partial(responds, address))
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

    def call_write(self, method: str, target: str, body: Body, body_checksum: str = "") -> BlobResponse:
        """As `call`, for a request that stores fragments. Such requests leave some connections to the others."""
        self._acquire(self._write_places)
        try:
            begun_s = self.now_s()
            response = self.call(method, target, body, body_checksum)
        finally:
            self._write_places.release()
        self._write_times.add(self.now_s() - begun_s, response.head.headers.get(DEVICE_MS_HEADER, ""))
        return response

    def call_batch(self, target: str, body: Body, *, writes: bool = False) -> list[blob_batches.Outcome] | None:
        """The outcomes of a batch; None if the host does not accept batches. Raises as `call`, and Corrupt."""
        try:
            response = self.call_write("POST", target, body) if writes else self.call("POST", target, body)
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
        self._watch.close()
        while self._idle:
            self._idle.pop().close()

    def _take_place(self) -> None:
        """Wait for a place among the host's connections. Raises Unavailable, at once while the host is down."""
        if self._failed:
            now = self._identity.clock()
            if now < self._down_until_s:
                raise Unavailable(f"file host {self._address} is down: {self._failed}")
            self._down_until_s = now + limits.BLOB_HOST_RETRY_SECONDS  # this call tries again; others are refused
        self._acquire(self._places)
        self._memory.begin()

    def _acquire(self, places: BoundedSemaphore) -> None:
        """Wait for a place as long as the host responds to those who have one. Raises Overloaded."""
        if places.acquire(blocking=False):
            return
        try:
            with self._watch.limit(limits.BLOB_RESPONSE_SECONDS_MAX):
                places.acquire()
        except TimeoutError:
            raise Overloaded(f"file host {self._address}: too many requests are in progress") from None

    def _leave_place(self) -> None:
        self._memory.end()
        self._places.release()

    def _down(self, lost: ConnectionLost) -> Unavailable:
        """Remember that the host failed; the error to raise. A response that is cut short does not count: that is how
        a host reports a disk that fails during the transfer, and its other disks still serve."""
        if lost.silent or not lost.answering:
            self._failed = str(lost)
            self._down_until_s = self._identity.clock() + limits.BLOB_HOST_RETRY_SECONDS
        if lost.silent or isinstance(lost, NoConnection):
            self._watch.watch_for_return(self._forget_failure)
        return Unavailable(f"file host {self._address}: {lost}")

    def _forget_failure(self) -> None:
        """Otherwise all but one of the next concurrent calls would be refused, however long ago the host returned."""
        self._failed = ""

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
        own = self._identity.own_host
        if own is not None and own.address == self._address and (connected := own.connect()) is not None:
            return LocalBlobConnection(self._watch, connected, self.lent.borrow if self.lent else do_nothing)
        tls = self._identity.tls
        if tls is None:
            return BlobConnection(self._address, self._watch)
        if tls.on_plaintext is not None:
            # Asked for every connection, because the host may have restarted with another setting.
            with closing(BlobConnection(self._address, self._watch)) as probe:
                offered = probe.offers_tls(self._address)
            if not offered and not self._fell_back:
                tls.on_plaintext(self._address)
            self._fell_back = not offered
            if not offered:
                return BlobConnection(self._address, self._watch)
        connection = BlobConnection(self._address, self._watch)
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
        self.headers = begun.head.headers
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
