"""One HTTP connection to a file host. Its waits end once the host is silent; see host_watch.py."""

import os
import re
import ssl
from array import array
from collections.abc import Callable, Mapping
from contextlib import AbstractContextManager, ExitStack, nullcontext, suppress
from dataclasses import dataclass
from typing import Any, Final

from gevent import Timeout, socket

from app.adapters.storage.host_watch import HostWatch
from app.core import blob_protocol, limits
from app.core.blob_protocol import RECORD_HEADER, LentRecord
from app.core.checksums import block_checksums
from app.core.limits import BLOCK_BYTES
from app.ports.bulk_messages import BODY_BYTES_MAX
from app.runtime.reused_memory import ReusedMemory
from app.runtime.tls_records import RECORD_BYTES_MAX, full_segments, read_records

Pieces = list[bytes | memoryview]

_STATUS: Final = re.compile(rb"HTTP/1\.1 ([1-5][0-9]{2})(?: [^\r\n]*)?")
_RECEIVE_BYTES: Final = 16 * limits.KIB
DIGITS_MAX: Final = 19  # of a size in a header


class ConnectionLost(Exception):
    """The connection failed. `answering`: part of the response had arrived. `silent`: a wait reached its time limit."""

    def __init__(self, why: str, *, answering: bool = False, silent: bool = False) -> None:
        super().__init__(why)
        self.answering = answering
        self.silent = silent


class NoConnection(ConnectionLost):
    """The host refused the connection, or cannot be reached."""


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

    def __init__(self, address: str, watch: HostWatch, connected: Any = None) -> None:
        """Connect to HOST:PORT, unless there is a `connected` socket. Raises ConnectionLost."""
        self._watch = watch
        self.idle_since_s = 0.0
        self._pending = b""
        self._early = b""
        self._encrypted = False
        self._socket = connected
        if connected is not None:
            return
        try:
            self._socket = _connect_to(address, lambda: watch.limit(limits.BLOB_CONNECT_SECONDS_MAX))
        except TimeoutError:
            raise ConnectionLost(f"no connection within {limits.BLOB_CONNECT_SECONDS_MAX:g} s", silent=True) from None
        except (OSError, ValueError) as error:
            raise NoConnection(f"no connection: {error}") from error
        self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)

    def start_tls(self, context: ssl.SSLContext) -> None:
        """Perform the handshake on a new connection. `context`: gevent's. Raises ConnectionLost."""
        try:
            with self._watch.limit(limits.BLOB_STALL_SECONDS_MAX):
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
        self.send(_health_request(address), [])
        head = self.receive_head(bodyless=True)
        if head.status != 200:
            raise ConnectionLost(f"/health responded with status {head.status}", answering=True)
        return blob_protocol.TLS_HEADER in head.headers

    def send(self, head: bytes, body: Pieces) -> None:
        """Send head and body without copying them. Raises ConnectionLost.

        Returns early, without an error, when the host has responded and closed the connection before the body's end.
        """
        pieces = [memoryview(piece) for piece in (head, *body)]
        if self._encrypted and (len(body) != 1 or len(body[0]) <= limits.TLS_SEND_BYTES):
            pieces = [memoryview(b"".join(pieces))]  # the copy is cheaper than separate records and packets
        has_records = self._encrypted and len(pieces[-1]) > 2 * RECORD_BYTES_MAX
        corked = full_segments(self._socket) if has_records else nullcontext()
        try:
            with self._watch.limit(limits.BLOB_STALL_SECONDS_MAX) as wait, corked:
                while pieces:
                    sent = self._socket.send(pieces[0]) if self._encrypted else self._socket.sendmsg(pieces)
                    wait.has_moved = True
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
        data, self._early = self._early, b""
        while b"\r\n\r\n" not in data:
            if len(data) > limits.HEAD_BYTES_MAX:
                raise ConnectionLost(f"response headers exceed {limits.HEAD_BYTES_MAX} bytes", answering=True)
            try:
                with self._watch.limit(limits.BLOB_RESPONSE_SECONDS_MAX):
                    received = self._receive_some()
            except TimeoutError:
                raise ConnectionLost(
                    f"no response within {limits.BLOB_RESPONSE_SECONDS_MAX:g} s", silent=True
                ) from None
            except OSError as error:
                raise ConnectionLost(f"no response: {error}", answering=bool(data)) from error
            if not received:
                raise ConnectionLost("connection closed before a response", answering=bool(data))
            self._watch.signs += 1
            data += received
        text, _, self._pending = data.partition(b"\r\n\r\n")
        return _parse_head(text, bodyless)

    def _receive_some(self) -> bytes:
        return bytes(self._socket.recv(_RECEIVE_BYTES))

    def receive(self, length: int, memory: ReusedMemory, *, summed: bool) -> tuple[memoryview, str]:
        """The next `length` bytes of the body; if `summed`, the checksums of their blocks. Raises ConnectionLost."""
        view = memory.take(length)
        sums = BlockSums(view)
        filled = min(len(self._pending), length)
        view[:filled] = self._pending[:filled]
        self._pending = self._pending[filled:]
        try:
            if filled < length:
                self._receive_rest(view, filled, sums if summed else None)
        except TimeoutError:
            raise ConnectionLost("timed out in the middle of a response", answering=True, silent=True) from None
        except OSError as error:
            raise ConnectionLost(f"connection closed in the middle of a response: {error}", answering=True) from error
        if summed:
            sums.add(length)
        return view, sums.hex()

    def _receive_rest(self, view: memoryview, filled: int, sums: BlockSums | None) -> None:
        with self._watch.limit(limits.BLOB_STALL_SECONDS_MAX) as wait:
            while filled < len(view):
                count = self._receive_into(view[filled : filled + limits.BLOB_SLICE_BYTES])
                if not count:
                    raise ConnectionLost("connection closed in the middle of a response", answering=True)
                wait.has_moved = True
                self._watch.signs += 1
                filled += count
                if sums is not None:
                    sums.add(filled)

    def _receive_into(self, view: memoryview) -> int:
        if self._encrypted:
            with suppress(ssl.SSLWantReadError, ssl.SSLWantWriteError):  # gevent then waits for the first record
                return read_records(self._socket, view)
        return int(self._socket.recv_into(view))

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
        finally:
            self._socket.settimeout(None)
        return self._early


class LocalBlobConnection(BlobConnection):
    """A connection over a Unix socket. `borrow` is called with each lent record and its descriptor, which is closed
    afterwards."""

    def __init__(self, watch: HostWatch, connected: Any, borrow: Callable[[LentRecord, int], object]) -> None:
        super().__init__("", watch, connected)
        self._borrow = borrow
        self._descriptors = array("i")

    def receive_head(self, *, bodyless: bool) -> ResponseHead:
        """See BlobConnection."""
        try:
            head = super().receive_head(bodyless=bodyless)
            if self._descriptors and RECORD_HEADER in head.headers:
                self._borrow(LentRecord.decode(head.headers[RECORD_HEADER]), self._descriptors[0])
        except ValueError as error:
            raise ConnectionLost(f"the header {RECORD_HEADER} is invalid", answering=True) from error
        finally:
            while self._descriptors:
                os.close(self._descriptors.pop())
        return head

    def _receive_some(self) -> bytes:
        room = socket.CMSG_LEN(self._descriptors.itemsize)
        data, ancillary, _, _ = self._socket.recvmsg(_RECEIVE_BYTES, room, socket.MSG_CMSG_CLOEXEC)
        for _, _, descriptors in ancillary:
            self._descriptors.frombytes(descriptors)
        return bytes(data)


def responds(address: str) -> bool:
    """Whether a process of the host at HOST:PORT responds to a request that needs no disk."""
    try:
        with _connect_to(address, lambda: Timeout(limits.BLOB_CONNECT_SECONDS_MAX, TimeoutError)) as probe:
            probe.settimeout(limits.BLOB_RESPONSE_SECONDS_MAX)
            probe.sendall(_health_request(address))
            return bool(probe.recv(_RECEIVE_BYTES).startswith(b"HTTP/"))
    except (OSError, ValueError):  # the wait that asked for the probe reports the silence
        return False


def _connect_to(address: str, limit: Callable[[], AbstractContextManager[object]]) -> Any:
    """A socket without a timeout. `limit` applies to each IP address, and not to the lookup of the name. Raises
    OSError, ValueError."""
    host, _, port = address.rpartition(":")
    failure = OSError(f"{host} has no address")
    for family, kind, protocol, _, target in socket.getaddrinfo(host.strip("[]"), int(port), 0, socket.SOCK_STREAM):
        try:
            with ExitStack() as unless_connected, limit():
                connection = unless_connected.enter_context(socket.socket(family, kind, protocol))
                connection.settimeout(None)
                connection.connect(target)
                unless_connected.pop_all()
                return connection
        except OSError as error:
            failure = error
    raise failure


def _health_request(address: str) -> bytes:
    return f"HEAD /health HTTP/1.1\r\nhost: {address}\r\n\r\n".encode("latin-1")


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
