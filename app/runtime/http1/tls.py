"""A client's connection with TLS: the interface and time limits of ClientConnection, with OpenSSL in between.

The socket stays the same non-blocking one. Idle connections have no buffers in OpenSSL.
"""

import os
import socket
import ssl
import time
from collections.abc import Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager, nullcontext, suppress
from typing import Any, Final, cast

from gevent import monkey
from gevent.ssl import SSLContext, SSLSocket

from app.core.limits import TLS_HANDSHAKE_SECONDS_MAX, TLS_SEND_BYTES
from app.runtime.http1.connection import (
    READ,
    TURN_BYTES,
    WRITE,
    ClientConnection,
    ClientGone,
    SpanUnreadable,
    WireLimits,
)
from app.runtime.http1.response import BadRequest
from app.runtime.tls_records import RECORD_BYTES_MAX, full_segments, read_records

_HANDSHAKE: Final = b"\x16"
"""The first byte of a TLS connection; no HTTP request begins with it."""
_native_socket = monkey.get_original("socket", "socket")


class _TlsSocket:
    """The methods of a non-blocking socket that ClientConnection uses. Bytes are not encrypted before `begin` and after
    `end`.

    `crossed`: the last call waits for the other direction than usual, because TLS itself has to send or to receive.
    """

    __slots__ = ("_raw", "_tls", "crossed", "family")

    def __init__(self, raw: socket.socket) -> None:
        self.family = raw.family
        self.crossed = False
        self._raw = raw
        self._tls: SSLSocket | None = None

    def begin(self, context: SSLContext) -> None:
        """Start TLS. Both objects use the same descriptor, which belongs to the first."""
        raw = self._raw
        twin = _native_socket(raw.family, raw.type, raw.proto, raw.fileno())
        twin.setblocking(False)
        try:
            self._tls = context.wrap_socket(twin, server_side=True, do_handshake_on_connect=False)
        except OSError:  # as after a reset; it has closed the descriptor, whose number another thread may get at once
            raw.detach()
            raise

    def shake_hands(self) -> int:
        """Continue with the handshake. Returns READ or WRITE when it has to wait for that, 0 at the end. Raises
        OSError."""
        assert self._tls is not None
        try:
            self._tls.do_handshake()
        except ssl.SSLWantReadError:
            return READ
        except ssl.SSLWantWriteError:
            return WRITE
        return 0

    @property
    def pending(self) -> int:
        """Decrypted bytes that can be received. The kernel does not report them."""
        return 0 if self._tls is None else int(self._tls.pending())

    def recv(self, size: int, flags: int = 0) -> bytes:
        """As of a socket. With flags, the bytes are those of the kernel."""
        if flags or self._tls is None:
            return self._raw.recv(size, flags)
        try:
            return cast(bytes, self._tls.read(size))
        except (ssl.SSLWantReadError, ssl.SSLWantWriteError) as wait:
            self.crossed = isinstance(wait, ssl.SSLWantWriteError)
            raise BlockingIOError from None

    def recv_into(self, view: memoryview) -> int:
        """As of a socket."""
        assert self._tls is not None
        try:
            return read_records(self._tls, view[:TURN_BYTES])
        except (ssl.SSLWantReadError, ssl.SSLWantWriteError) as wait:
            self.crossed = isinstance(wait, ssl.SSLWantWriteError)
            raise BlockingIOError from None

    def sendmsg(self, buffers: Sequence[bytes | memoryview], ancillary: Any = (), flags: int = 0) -> int:
        """As of a socket. Small buffers are sent together, so that they are one record."""
        if self._tls is None:
            return self._raw.sendmsg(buffers, ancillary, flags)
        if len(buffers) == 1 or len(buffers[0]) >= TLS_SEND_BYTES:
            return self.send(memoryview(buffers[0])[:TLS_SEND_BYTES])
        joined = bytearray()
        for buffer in buffers:
            joined += memoryview(buffer)[: TLS_SEND_BYTES - len(joined)]
        return self.send(joined)

    def send(self, piece: bytes | bytearray | memoryview) -> int:
        """As of a socket. After BlockingIOError, the next call must have the same bytes: some are encrypted already."""
        assert self._tls is not None
        try:
            return cast(int, self._tls.write(piece)) if piece else 0
        except (ssl.SSLWantReadError, ssl.SSLWantWriteError) as wait:
            self.crossed = isinstance(wait, ssl.SSLWantReadError)
            raise BlockingIOError from None

    def end(self) -> None:
        """Send close_notify, unless the client is gone or does not read."""
        if self._tls is not None:
            with suppress(OSError, ValueError):  # the connection is closed next in any case
                self._tls.unwrap()
            self._forget()

    def _forget(self) -> None:
        if self._tls is not None:
            self._tls.detach()
            self._tls = None

    def shutdown(self, how: int) -> None:
        """As of a socket. The end of the sending side is announced by TLS first."""
        if how == socket.SHUT_WR:
            self.end()
        self._raw.shutdown(how)

    def close(self) -> None:
        """Close the socket, without close_notify."""
        self._forget()
        self._raw.close()

    def setsockopt(self, *option: Any) -> None:
        """As of a socket."""
        self._raw.setsockopt(*option)

    def getsockopt(self, level: int, option: int, size: int) -> bytes:
        """As of a socket."""
        return self._raw.getsockopt(level, option, size)

    def setblocking(self, flag: bool) -> None:
        """As of a socket."""
        self._raw.setblocking(flag)

    def fileno(self) -> int:
        """As of a socket."""
        return self._raw.fileno()


class TlsConnection(ClientConnection):
    """A connection of a client that is to use TLS. It can be used after `shake_hands`.

    `optional`: a client that starts with plain HTTP is served without encryption.
    """

    __slots__ = ("_context", "_held", "_is_corked", "_plain", "_tls", "encrypted")

    def __init__(self, raw: socket.socket, limits: WireLimits, context: SSLContext, *, optional: bool = False) -> None:
        self._plain = raw if optional else None
        self._tls = _TlsSocket(raw)
        super().__init__(cast(socket.socket, self._tls), limits)
        self._context = context
        self._held: list[bytes | memoryview] = []
        self._is_corked = False
        self.encrypted = False

    def shake_hands(self) -> None:
        """The handshake, once the client has sent something. Raises ClientGone, and BadRequest for plain HTTP, which is
        rejected without encryption."""
        try:
            first = self._tls.recv(1, socket.MSG_PEEK)
        except OSError as error:
            raise ClientGone from error
        if not first:
            raise ClientGone
        if first != _HANDSHAKE and self._plain is not None:
            self._raw = self._plain
            return
        if first != _HANDSHAKE:
            raise BadRequest(400, "This port uses TLS, and the request is not encrypted: use https:// in the URL.")
        deadline = time.monotonic() + TLS_HANDSHAKE_SECONDS_MAX
        try:
            self._tls.begin(self._context)
            while event := self._tls.shake_hands():
                seconds = deadline - time.monotonic()
                if seconds <= 0 or not super().wait(event, seconds):
                    raise TimeoutError("the TLS handshake timed out")
        except OSError as error:
            raise ClientGone(getattr(error, "reason", None) or str(error)) from error
        self.encrypted = True

    def wait(self, event: int, seconds: float) -> bool:
        """See ClientConnection.wait."""
        if self._tls.crossed:
            self._tls.crossed = False
            event = READ + WRITE - event
        elif event == READ and self._tls.pending:
            return True
        if event == WRITE and self._is_corked:
            # This sends the partial segment, which alone can fill a short send queue.
            with suppress(OSError):  # the next send reports a closed socket
                self._tls.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        return super().wait(event, seconds)

    def close(self, *, reset: bool = False) -> None:
        """See ClientConnection.close. A reset leaves out close_notify too, by which clients know that all has
        arrived."""
        if not reset and self.encrypted:
            self._tls.end()
        super().close(reset=reset)

    def send(self, buffers: list[bytes | memoryview], *, more: bool = False) -> None:
        """See ClientConnection.send. With `more` the bytes are kept, to be sent with the next ones in one record."""
        if more and self.encrypted:
            self._held += buffers
            return
        if self._held:
            buffers, self._held = [*self._held, *buffers], []
        with self._full_segments(sum(map(len, buffers))):
            super().send(buffers, more=more)

    def _full_segments(self, length: int) -> AbstractContextManager[None]:
        is_large = length > 2 * RECORD_BYTES_MAX and self.encrypted and self._tls.family != socket.AF_UNIX
        return self._corked() if is_large else nullcontext()

    @contextmanager
    def _corked(self) -> Iterator[None]:
        self._is_corked = True
        try:
            with full_segments(self._tls):
                yield
        finally:
            self._is_corked = False

    def send_file(self, fd: int, offset: int, length: int) -> None:
        """Read bytes [offset, offset + length) of `fd` and send them. Raises as ClientConnection.send_file.

        While the client does not read, nothing of the file is kept in memory; it is read again.
        """
        if not self.encrypted:
            super().send_file(fd, offset, length)
            return
        with self._full_segments(length):
            self._encrypt_file(fd, offset, length)

    def _encrypt_file(self, fd: int, offset: int, length: int) -> None:
        head, self._held = b"".join(self._held), []
        end = offset + length
        since_yield = 0
        while offset < end:
            try:
                piece = os.pread(fd, min(TLS_SEND_BYTES - len(head), end - offset), offset)
            except OSError as error:
                raise SpanUnreadable(error.strerror) from error
            if not piece:
                raise EOFError(f"the file ends at {offset}, and the range to send at {end}")
            try:
                count = self._tls.send(head + piece if head else piece)
            except BlockingIOError:
                del piece
                self._await_output()
                since_yield = 0
                continue
            except OSError as error:
                raise ClientGone from error
            offset += count - len(head)
            head = b""
            self.sent += count
            self._outward.moved += count
            since_yield = self._maybe_yield(since_yield + count)

    def _await_input(self, wanted: int) -> None:
        """OpenSSL may hold the start of a record, and the kernel then waits for less than is missing."""
        super()._await_input(max(1, wanted - RECORD_BYTES_MAX))
