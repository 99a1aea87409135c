"""A client's socket: bytes in and out without blocking the hub, with a time limit for clients that stall.

Every system call is tried first, and waited for only when the kernel says that it would block. Between requests a
connection has no buffer.
"""

import os
import select
import socket
import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, Final

import gevent
from gevent import monkey
from gevent.hub import Waiter

from app.core import limits
from app.core.limits import KIB, MIB
from app.core.model import IN_PIPE
from app.runtime.http1.send_queues import SendQueue


@dataclass(frozen=True, slots=True)
class WireLimits:
    """Limits of connections and requests; app/core/limits.py explains each. A request beyond a size is refused, a
    client that exceeds a time is disconnected."""

    head_bytes_max: int = limits.HEAD_BYTES_MAX
    head_fields_max: int = limits.HEAD_FIELDS_MAX
    target_bytes_max: int = limits.TARGET_BYTES_MAX
    head_seconds_max: float = limits.HEAD_SECONDS_MAX
    idle_seconds_max: float = limits.IDLE_SECONDS_MAX
    stall_seconds_max: float = limits.BODY_STALL_SECONDS_MAX
    stall_bytes_min: int = limits.STALL_BYTES_MIN
    drain_bytes_max: int = limits.DRAIN_BYTES_MAX
    drain_seconds_max: float = limits.DRAIN_SECONDS_MAX
    discard_bytes_max: int = limits.DISCARD_BYTES_MAX
    discard_seconds_max: float = limits.DISCARD_SECONDS_MAX
    chunk_head_bytes_max: int = limits.CHUNK_HEAD_BYTES_MAX
    trailer_bytes_max: int = limits.TRAILER_BYTES_MAX


RECEIVE_BYTES: Final = 16 * KIB
"""Size of one read of heads, lines and small bodies."""
LOW_WATER_BYTES: Final = 256 * KIB
"""Large bodies wake the worker when this much has arrived (SO_RCVLOWAT), not for every segment."""
TURN_BYTES: Final = 1 * MIB
"""Bytes sent or received before other greenlets get a turn."""
BUFFERS_MAX: Final = 64
"""Buffers in one sendmsg, far below the kernel's IOV_MAX."""
SO_RCVLOWAT: Final = 18

READ, WRITE = 1, 2
GIVE_WAY_SECONDS_MAX: Final = 0.05  # when the client does not read, so that its socket is not writable
_monotonic = time.monotonic
_native_poll = monkey.get_original("select", "poll")  # gevent's lacks POLLRDHUP


class ClientGone(Exception):
    """The client closed or reset the connection, so no response can be sent."""


class SpanUnreadable(Exception):
    """The disk failed while a part of a file was being sent."""


class ClientStalled(Exception):
    """The client sent or received fewer than `stall_bytes_min` bytes in `stall_seconds_max` of waiting for it."""


class _StallTimer:
    """Waits for one direction of the socket, and measures the client's progress by the time spent waiting for it.

    Time that the application takes does not count. A client that sends a few bytes now and then, which would reset a
    plain timeout, counts as stalled. `moved`: bytes, which the owner counts. `may_pause`: see
    ClientConnection.allow_pauses.
    """

    __slots__ = ("_event", "_paused", "_seconds", "_wait", "_waited", "may_pause", "moved")

    def __init__(self, wait: Callable[[int, float], bool], event: int, seconds: float) -> None:
        self._wait = wait
        self._event = event
        self._seconds = seconds
        self._waited = 0.0
        self._paused = 0.0  # the periods in a row with too few bytes, in seconds
        self.may_pause: Callable[[float], bool] | None = None
        self.moved = 0

    def restart(self) -> None:
        self._waited = 0.0
        self._paused = 0.0
        self.moved = 0

    def wait(self, bytes_min: int) -> bool:
        """Wait until the socket is ready (True), or until the time has passed with at least `bytes_min` bytes moved
        (False). Raises ClientStalled with fewer."""
        begin = _monotonic()
        ready = self._wait(self._event, max(0.001, self._seconds - self._waited))
        self._waited += _monotonic() - begin
        if self._waited >= self._seconds:
            paused = self._paused + self._waited if self.moved < bytes_min else 0.0
            if paused and not (self.may_pause and self.may_pause(paused)):
                raise ClientStalled
            self.restart()
            self._paused = paused
        return ready


class ClientConnection:
    """A connected, non-blocking stream socket, used by one greenlet.

    `pending`: bytes received and not consumed yet, at most RECEIVE_BYTES. `sent`: bytes of the current response.
    """

    __slots__ = (
        "_hub",
        "_inward",
        "_limits",
        "_low_water",
        "_outward",
        "_queue",
        "_raw",
        "_sent_until_full",
        "_timer",
        "_timer_seconds",
        "_waiter",
        "_watchers",
        "pending",
        "sent",
    )

    def __init__(self, raw: socket.socket, limits: WireLimits) -> None:
        raw.setblocking(False)
        self._queue: SendQueue | None = None
        if raw.family != socket.AF_UNIX:
            raw.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            self._queue = SendQueue(raw)
        self._sent_until_full = 0  # `sent` when the send queue was last full
        self._raw = raw
        self._limits = limits
        self._hub = gevent.get_hub()
        self._watchers: list[Any] = [None, None]
        self._waiter: Waiter[bool] | None = None
        self._timer: Any = None  # of the last wait, for the next one that is as long
        self._timer_seconds = 0.0
        self._inward = _StallTimer(self.wait, READ, limits.stall_seconds_max)
        self._outward = _StallTimer(self.wait, WRITE, limits.stall_seconds_max)
        self._low_water = 1
        self.pending = b""
        self.sent = 0

    def wait(self, event: int, seconds: float) -> bool:
        """Wait until the socket is ready for `event` (READ or WRITE); False after `seconds`."""
        watcher = self._watchers[event - 1]
        if watcher is None:
            watcher = self._watchers[event - 1] = self._hub.loop.io(self._raw.fileno(), event)
        if seconds != self._timer_seconds:
            if self._timer is not None:
                self._timer.close()
            self._timer, self._timer_seconds = self._hub.loop.timer(seconds, seconds), seconds
        timer, waiter = self._timer, Waiter(self._hub)
        self._waiter = waiter
        watcher.start(waiter.switch, True)
        timer.again(waiter.switch, False)
        try:
            return bool(waiter.get())
        finally:
            self._waiter = None
            watcher.stop()
            timer.stop()

    def give_way(self) -> None:
        """Let every other connection that is ready go first.

        gevent.sleep(0) would return before the loop has polled any socket. This socket is nearly always writable, so
        waiting for that returns after one poll of all sockets.
        """
        self.wait(WRITE, GIVE_WAY_SECONDS_MAX)

    def has_client_left(self) -> bool:
        """Whether the client has closed or reset the connection, even if some of its bytes are still unread."""
        if self._raw.fileno() < 0:
            return True
        events = _native_poll()
        events.register(self._raw.fileno(), select.POLLRDHUP)
        return bool(events.poll(0))

    def begin_exchange(self) -> None:
        """Reset the stall timers and the count of sent bytes for a new request."""
        self._inward.restart()
        self._outward.restart()
        self._outward.may_pause = None
        self._sent_until_full = 0
        self.sent = 0

    def allow_pauses(self, may_pause: Callable[[float], bool]) -> None:
        """For the current response. After each `stall_seconds_max` in which the client has accepted too little,
        `may_pause(seconds so far)` decides whether to keep waiting."""
        self._outward.may_pause = may_pause

    def close(self, *, reset: bool = False) -> None:
        """Close the socket. `reset`: with a TCP reset, so that the client does not take the response for complete."""
        for watcher in self._watchers:
            if watcher is not None:
                watcher.stop()
                watcher.close()
        if self._timer is not None:
            self._timer.close()
            self._timer, self._timer_seconds = None, 0.0
        self._watchers = [None, None]
        if self._queue is not None:
            self._queue.close()
        if reset:
            self._raw.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, b"\x01\0\0\0\0\0\0\0")
        self._raw.close()

    def end_wait(self) -> None:
        """Let a wait that is under way return at once, as if the socket were ready. Called from another greenlet."""
        if self._waiter is not None:
            self._hub.loop.run_callback(self._waiter.switch, True)

    def linger(self) -> None:
        """Prepare the close so that the last response arrives: closing a socket with unread input sends a reset, which
        may destroy the response on its way.

        Shuts down the sending side, then discards input, within `drain_bytes_max` and `drain_seconds_max` (RFC 9112
        section 9.6).
        """
        try:
            self._raw.shutdown(socket.SHUT_WR)
        except OSError:
            return
        deadline = _monotonic() + self._limits.drain_seconds_max
        left = self._limits.drain_bytes_max
        while left > 0:
            try:
                data = self._raw.recv(RECEIVE_BYTES)
            except BlockingIOError:
                seconds = deadline - _monotonic()
                if seconds <= 0 or not self.wait(READ, seconds):
                    return
                continue
            except OSError:
                return
            if not data:
                return
            left -= len(data)

    def discard_input(self, is_wanted: Callable[[], bool]) -> None:
        """As `linger`, for a client that may send a large body before it reads the response.

        Ends when the client closes or stalls, beyond `discard_bytes_max` or `discard_seconds_max`, or once `is_wanted`
        is false. The bytes are neither decrypted nor parsed.
        """
        deadline = _monotonic() + self._limits.discard_seconds_max
        left, since_yield = self._limits.discard_bytes_max, 0
        with suppress(OSError, ClientStalled):  # the connection is closed next in any case
            self._raw.shutdown(socket.SHUT_WR)
            self._set_low_water(1)
            self._inward.restart()
            while left > 0 and _monotonic() < deadline and is_wanted():
                try:
                    count = len(self._raw.recv(LOW_WATER_BYTES))
                except BlockingIOError:
                    self._inward.wait(self._limits.stall_bytes_min)
                    continue
                if not count:
                    return
                left -= count
                self._inward.moved += count
                since_yield = self._maybe_yield(since_yield + count)

    def receive(self) -> bytes | None:
        """The bytes that have arrived, b"" at the end of the stream, None when there are none yet. Raises
        ClientGone."""
        try:
            return self._raw.recv(RECEIVE_BYTES)
        except BlockingIOError:
            return None
        except OSError as error:
            raise ClientGone from error

    def receive_exactly(self, view: memoryview) -> None:
        """Fill `view`. Raises ClientGone, also when the stream ends before, and ClientStalled."""
        got = since_yield = 0
        if self.pending:
            got = min(len(self.pending), len(view))
            view[:got] = self.pending[:got]
            self.pending = self.pending[got:]
        size = len(view)
        while got < size:
            try:
                count = self._raw.recv_into(view[got:])
            except BlockingIOError:
                self._await_input(size - got)
                since_yield = 0
                continue
            except OSError as error:
                raise ClientGone from error
            if not count:
                raise ClientGone
            got += count
            self._inward.moved += count
            since_yield = self._maybe_yield(since_yield + count)
        if self._low_water != 1:
            self._set_low_water(1)

    def read_line(self, bytes_max: int) -> bytes | None:
        """The next line without its CRLF; None when it ends in a bare LF or is longer than `bytes_max`.

        Raises ClientGone, ClientStalled.
        """
        while True:
            end = self.pending.find(b"\n")
            if end >= 0:
                line = self.pending[: end + 1]
                self.pending = self.pending[end + 1 :]
                return line[:-2] if line.endswith(b"\r\n") and len(line) <= bytes_max + 2 else None
            if len(self.pending) > bytes_max and self.pending[bytes_max:] != b"\r":
                return None
            data = self.receive()
            if data is None:
                self._await_input(1)
            elif not data:
                raise ClientGone
            else:
                self._inward.moved += len(data)
                self.pending += data
                self.give_way()  # parsing a read full of tiny chunks takes milliseconds

    def _await_input(self, wanted: int) -> None:
        low_water = min(LOW_WATER_BYTES, wanted) if wanted >= 4 * RECEIVE_BYTES else 1
        if low_water != self._low_water:
            self._set_low_water(low_water)
        try:
            ready = self._inward.wait(self._limits.stall_bytes_min)
        except ClientStalled:
            # Below the low-water mark the kernel reports no input: bytes of a slow client may be in its buffer.
            if self._low_water == 1 or self._unread() < self._limits.stall_bytes_min:
                raise
            self._inward.restart()
            ready = False
        if not ready and self._low_water != 1:
            self._set_low_water(1)

    def _unread(self) -> int:
        """Bytes in the kernel's receive buffer, counted up to `stall_bytes_min`."""
        try:
            return len(self._raw.recv(self._limits.stall_bytes_min, socket.MSG_PEEK))
        except BlockingIOError:
            return 0
        except OSError as error:
            raise ClientGone from error

    def _set_low_water(self, count: int) -> None:
        self._raw.setsockopt(socket.SOL_SOCKET, SO_RCVLOWAT, count)
        self._low_water = count

    def send(self, buffers: list[bytes | memoryview], *, more: bool = False) -> None:
        """Send all bytes of `buffers` in order. `more`: further bytes follow at once, so the kernel may delay a partial
        segment. Raises ClientGone, ClientStalled."""
        flags = socket.MSG_MORE if more else 0
        since_yield = 0
        while buffers:
            try:
                count = self._raw.sendmsg(buffers[:BUFFERS_MAX], (), flags)
            except BlockingIOError:
                self._await_output()
                since_yield = 0
                continue
            except OSError as error:
                raise ClientGone from error
            self.sent += count
            self._outward.moved += count
            buffers = _unsent_buffers(buffers, count)
            since_yield += count
            if buffers or since_yield >= TURN_BYTES:
                since_yield = self._maybe_yield(since_yield)

    def send_file(self, fd: int, offset: int, length: int) -> None:
        """Send bytes [offset, offset + length) of `fd` by sendfile(2), or those of a pipe by splice(2); see FileSpan.

        Raises ClientGone, ClientStalled, SpanUnreadable, and EOFError when the file is shorter.
        """
        out = self._raw.fileno()
        is_pipe = offset == IN_PIPE
        end = offset + length
        since_yield = 0
        while offset < end:
            size = min(TURN_BYTES, end - offset)
            try:
                count = os.splice(fd, out, size) if is_pipe else os.sendfile(out, fd, offset, size)
            except BlockingIOError:
                self._await_output()
                since_yield = 0
                continue
            except (ConnectionError, TimeoutError) as error:  # of the socket; any other error is the file's
                raise ClientGone from error
            except OSError as error:
                raise SpanUnreadable(error.strerror) from error
            if not count:
                raise EOFError(f"the file ends at {offset}, and the range to send at {end}")
            offset += count
            self.sent += count
            self._outward.moved += count
            since_yield = self._maybe_yield(since_yield + count)

    def _await_output(self) -> None:
        """Return when the socket may accept more bytes. Raises ClientStalled."""
        if self._queue is None:
            self._outward.wait(self._limits.stall_bytes_min)
            return
        sent = self.sent - self._sent_until_full
        self._sent_until_full = self.sent
        if not self._queue.extend(sent):
            self._queue.record_wait(is_writable=self._outward.wait(self._limits.stall_bytes_min))

    def _maybe_yield(self, since_yield: int) -> int:
        if since_yield < TURN_BYTES:
            return since_yield
        self.give_way()
        return 0


class LocalConnection(ClientConnection):
    """A connection over a Unix socket, which can carry descriptors."""

    __slots__ = ("_attached",)

    def __init__(self, raw: socket.socket, limits: WireLimits) -> None:
        super().__init__(raw, limits)
        self._attached: int | None = None

    def attach(self, fd: int) -> None:
        """Pass a descriptor with the next bytes that are sent. It must stay open until then."""
        self._attached = fd

    def send(self, buffers: list[bytes | memoryview], *, more: bool = False) -> None:
        """See ClientConnection."""
        fd = self._attached
        self._attached = None
        if fd is not None:
            with suppress(OSError):  # the bytes are sent without it, and that reports a closed socket
                count = socket.send_fds(self._raw, buffers[:BUFFERS_MAX], [fd])
                self.sent += count
                buffers = _unsent_buffers(buffers, count)
        super().send(buffers, more=more)


def _unsent_buffers(buffers: list[bytes | memoryview], count: int) -> list[bytes | memoryview]:
    """The rest of `buffers` after their first `count` bytes."""
    for index, buffer in enumerate(buffers):
        if count < len(buffer):
            rest: list[bytes | memoryview] = [memoryview(buffer)[count:]] if count else [buffer]
            return rest + buffers[index + 1 :]
        count -= len(buffer)
    return []
