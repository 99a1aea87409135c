"""Numbered messages over a Unix stream socket."""

import select
import struct
from collections.abc import Iterator
from contextlib import suppress
from typing import Final

import gevent
from gevent import monkey, socket
from gevent.event import Event

_HEAD: Final = struct.Struct("<IQ")  # bytes of the message, and its number
_RECEIVE_BYTES: Final = 120_000  # below the size from which malloc maps memory
_native_poll: Final = monkey.get_original("select", "poll")  # gevent's would switch greenlets


class Channel:
    """Owns a connected socket. Messages that are queued in one turn of the event loop share a system call.

    `sent`: bytes that the kernel has accepted. `can_send`: false once the peer has stopped reading.
    """

    def __init__(self, connection: socket.socket) -> None:
        self._socket = connection
        self._outgoing: list[bytes] = []
        self._queued = 0
        self._has_outgoing = Event()
        self._is_finishing = False
        self._is_closed = False
        self._hang_up = _native_poll()
        self._hang_up.register(connection.fileno(), select.POLLHUP)
        self.sent = 0
        self.can_send = True
        self._sender = gevent.spawn(self._send_queued)

    def send(self, number: int, message: bytes) -> int:
        """Queue a message without waiting. The peer cannot have received it until `sent` reaches the result."""
        self._queued += _HEAD.size + len(message)
        if self.can_send:
            self._outgoing += _HEAD.pack(len(message), number), message
            self._has_outgoing.set()
        return self._queued

    def messages(self) -> Iterator[tuple[int, bytes]]:
        """The complete messages with their numbers, until the connection ends."""
        data = bytearray()
        while received := self._receive():
            data += received
            while len(data) >= _HEAD.size:
                length, number = _HEAD.unpack_from(data)
                end = _HEAD.size + length
                if len(data) < end:
                    break
                message = bytes(data[_HEAD.size : end])
                del data[:end]
                yield number, message

    def is_connected(self) -> bool:
        """False as soon as the peer has exited, even if its messages have not been read yet. Never waits."""
        return not self._is_closed and not self._hang_up.poll(0)

    def stop_receiving(self) -> None:
        """Make further sends of the peer fail. `messages` ends after those that were sent already."""
        with suppress(OSError):  # the connection has ended
            self._socket.shutdown(socket.SHUT_RD)

    def finish(self, seconds: float) -> None:
        """Send the queued messages, for at most `seconds`."""
        self._is_finishing = True
        self._has_outgoing.set()
        self._sender.join(seconds)

    def close(self) -> None:
        """Discard the queued messages and close the socket. `sent` is final afterwards."""
        self.can_send = False
        self._is_closed = True
        self._sender.kill()
        self._socket.close()

    def _receive(self) -> bytes:
        socket.wait_read(self._socket.fileno())  # gevent's `shutdown` would make a waiting `recv` raise
        try:
            return bytes(self._socket.recv(_RECEIVE_BYTES))
        except ConnectionError:
            return b""

    def _send_queued(self) -> None:
        try:
            while self._outgoing or not self._is_finishing:
                self._has_outgoing.wait()
                self._has_outgoing.clear()
                rest = memoryview(b"".join(self._outgoing))
                self._outgoing.clear()
                while rest:
                    count = self._socket.send(rest)
                    self.sent += count
                    rest = rest[count:]
        except OSError:
            self.can_send = False
            with suppress(OSError):  # a peer that is still reading would wait for the rest of a message
                self._socket.shutdown(socket.SHUT_WR)
