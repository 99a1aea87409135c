"""The load generator of one process: a few connections, each with one request in flight, on one epoll loop.

Requests are written and signed before the clock starts, so that what is measured is the server and not this client.
Knows HTTP just well enough to check every response: status, length, and of a sample the MD5. Must not know S3.
"""

import base64
import hashlib
import select
import socket
import ssl
import struct
import sys
import time
import zlib
from array import array
from collections.abc import Sequence
from dataclasses import dataclass, field
from mmap import mmap

MIB = 1024 * 1024
STAMP_EVERY_BYTES = MIB  # content that never repeats within a chunk leaves nothing to deduplicate
SAMPLE_EVERY = 64  # responses between two whose MD5 is checked, where bodies are small
SAMPLE_BYTES_MAX = 128 * 1024
PIECE_BYTES = 64 * 1024  # encrypted at once
LAST_CHUNK = b"\r\n0\r\n\r\n"
STEP_SECONDS_MAX = 30.0  # no response at all for this long ends the run as broken


class WrongResponse(Exception):
    """The server sent an unexpected response."""


@dataclass(frozen=True, slots=True)
class Load:
    """What one process does: `heads` in turn (request heads, complete and signed) over `connections` connections.

    `body_bytes` > 0 makes each a PUT with a fresh body of that size. Every response must have one of `statuses` and be
    of `answer_bytes` (-1 = any, also in chunks); `digests[i]` is the hex MD5 of what `heads[i]` reads. No request
    begins after `seconds`, nor, with `once`, when every head was used. With `etag_is_md5` each connection's last body
    is checked by its ETag. With `tls` connections are encrypted. With `checks_all` every response is compared with its
    digest, not a sample. `hosts`, `ports`: that of each connection, if they do not all go to `host` or `port`.
    """

    host: str
    port: int
    heads: Sequence[bytes]
    connections: int
    seconds: float
    statuses: tuple[int, ...] = (200,)
    body_bytes: int = 0
    answer_bytes: int = -1
    digests: Sequence[str] = ()
    once: bool = False
    seed: int = 0
    etag_is_md5: bool = False
    tls: ssl.SSLContext | None = None
    checks_all: bool = False
    ports: Sequence[int] = ()
    hosts: Sequence[str] = ()


class Body:
    """Incompressible content that is different after each `renew`, and always has the same CRC32.

    A request can therefore be signed with its checksum beforehand. Each stamp ends with its own CRC32, so replacing one
    stamp with another leaves the CRC32 of the whole unchanged.
    """

    def __init__(self, size: int, seed: int, number: int = 0) -> None:
        pattern = hashlib.shake_128(str(seed).encode()).digest(min(size, MIB))
        self.view = memoryview(bytearray(pattern) * -(-size // MIB))[:size]
        self._number = number
        self._serial = 0
        self.renew()

    def renew(self) -> memoryview:
        """The next content."""
        self._serial += 1
        for at in range(0, len(self.view) - 15, STAMP_EVERY_BYTES):
            stamp = struct.pack("<III", self._number, self._serial, at // STAMP_EVERY_BYTES)
            struct.pack_into("<12sI", self.view, at, stamp, zlib.crc32(stamp))
        return self.view

    def crc32(self) -> str:
        """In Base64."""
        return base64.b64encode(zlib.crc32(self.view).to_bytes(4)).decode()


@dataclass(slots=True)
class Tally:
    """What came of it: seconds of every response, and when the last one came."""

    latencies: "array[float]" = field(default_factory=lambda: array("d"))
    begun_s: float = 0.0
    ended_s: float = 0.0
    sampled: int = 0


class Encrypted:
    """The methods of a non-blocking socket that Lane uses, with TLS."""

    def __init__(self, raw: socket.socket, tls: ssl.SSLContext) -> None:
        self.sock = tls.wrap_socket(raw, server_hostname="localhost")
        self.fileno, self.close, self.setblocking = self.sock.fileno, self.sock.close, self.sock.setblocking

    def sendmsg(self, buffers: list[memoryview]) -> int:
        """Send some of the first buffer."""
        try:
            return self.sock.send(buffers[0][:PIECE_BYTES])
        except (ssl.SSLWantWriteError, ssl.SSLWantReadError) as error:
            raise BlockingIOError from error

    def recv_into(self, view: memoryview) -> int:
        """Receive all there is, since epoll knows nothing of what OpenSSL keeps."""
        got = 0
        try:
            while got < len(view) and (count := self.sock.recv_into(view[got:])):
                got += count
        except (ssl.SSLWantReadError, ssl.SSLWantWriteError) as error:
            if not got:
                raise BlockingIOError from error
        return got


class Lane:
    """One connection and the request in flight on it."""

    def __init__(self, load: Load, number: int) -> None:
        self.load = load
        host = load.hosts[number] if load.hosts else load.host
        raw = socket.create_connection((host, load.ports[number] if load.ports else load.port), 10)
        raw.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.sock = Encrypted(raw, load.tls) if load.tls else raw
        self.sock.setblocking(False)
        self.input = memoryview(mmap(-1, MIB))  # begins with a page: some processors receive 5 times slower elsewhere
        self.body = Body(load.body_bytes, load.seed, number)
        self.output: list[memoryview] = []
        self.index = 0
        self.begun = 0.0
        self.checked = 0
        self.last_head = b""
        self._await_head()

    def _await_head(self) -> None:
        self.filled = 0
        self.left = -1
        self.end: bytes | None = None  # of a response in chunks, as far as it has come
        self.digest: hashlib._Hash | None = None

    def begin(self, index: int, now: float) -> bool:
        """Send the next request; False when the socket takes no more now."""
        self.index, self.begun = index, now
        self.output = [memoryview(self.load.heads[index])]
        if self.load.body_bytes:
            self.output.append(self.body.renew())
        return self.push()

    def push(self) -> bool:
        """Send as much as the socket takes. True when all is sent."""
        while self.output:
            try:
                sent = self.sock.sendmsg(self.output)
            except BlockingIOError:
                return False
            while self.output and sent >= len(self.output[0]):
                sent -= len(self.output.pop(0))
            if sent:
                self.output[0] = self.output[0][sent:]
        return True

    def pull(self, sample: bool) -> bool:
        """Receive what is there. True when the response is complete and right. Raises WrongResponse."""
        while True:
            try:
                got = self.sock.recv_into(self.input[self.filled :] if self.left < 0 else self.input)
            except BlockingIOError:
                return False
            if not got:
                raise WrongResponse("the server closed the connection")
            if self.left < 0:
                self.filled += got
                if not self._head_read(sample):
                    continue
            else:
                self._body_read(self.input[:got])
            if self.left == 0:
                self._check_digest()
                self._await_head()
                return True
            if got < 65_536 and self.left > 0:
                return False

    def _head_read(self, sample: bool) -> bool:
        data = bytes(self.input[: min(self.filled, 16_384)])
        end = data.find(b"\r\n\r\n")
        if end < 0:
            return False
        head = data[:end].lower()
        status = int(head[9:12])
        at = head.find(b"\r\ncontent-length:")
        length = int(head[at + 17 :].split(b"\r\n", 1)[0]) if at >= 0 else 0
        expected = length
        if self.load.heads[self.index].startswith(b"HEAD") or status == 204:
            length = 0
        elif b"\r\ntransfer-encoding: chunked" in head:
            expected, length, self.end = -1, sys.maxsize, b"\r\n"
        if status not in self.load.statuses or self.load.answer_bytes not in (-1, expected):
            raise WrongResponse(f"{status}, {expected} bytes: {data[: end + 500]!r}")
        self.last_head = head
        if sample:
            self.digest = hashlib.md5(usedforsecurity=False)
        self.left = length
        self._body_read(self.input[end + 4 : self.filled])
        return True

    def _body_read(self, view: memoryview) -> None:
        if self.end is not None:
            # Nothing follows a response before the next request, so its last chunk is where what has come ends.
            self.end = (self.end + bytes(view[-len(LAST_CHUNK) :]))[-len(LAST_CHUNK) :]
            self.left = 0 if self.end == LAST_CHUNK else self.left
            return
        if self.digest is not None:
            self.digest.update(view)
        self.left -= len(view)
        if self.left < 0:
            raise WrongResponse("more bytes than Content-Length says")

    def _check_digest(self) -> None:
        if self.digest is not None:
            self.checked += 1
            if self.digest.hexdigest() != self.load.digests[self.index]:
                raise WrongResponse(f"wrong bytes for {self.load.heads[self.index][:80]!r}")

    def check_last_body(self) -> None:
        """The ETag of the last PUT is the MD5 of what was sent. Raises WrongResponse."""
        digest = hashlib.md5(self.body.view, usedforsecurity=False).hexdigest()
        self.checked += 1
        if digest.encode() not in self.last_head:
            raise WrongResponse(f"the ETag is not the MD5 of the body: {self.last_head!r}")


class Run:
    """One process's share of a measurement. Connects at once; `go` measures."""

    def __init__(self, load: Load) -> None:
        self.load = load
        self.tally = Tally()
        self.turn = 0
        self.active: set[int] = set()
        self.poll = select.epoll()
        lanes = (Lane(load, number) for number in range(load.connections))
        self.lanes = {lane.sock.fileno(): lane for lane in lanes}
        for fd in self.lanes:
            self.poll.register(fd, select.EPOLLIN)
        self.sampling = bool(load.digests) and 0 < load.answer_bytes <= SAMPLE_BYTES_MAX

    def go(self) -> Tally:
        """Drive the load to its end; every response was right when this returns. Raises WrongResponse, OSError."""
        now = self.tally.begun_s = time.monotonic()
        self.stop_s = now + self.load.seconds
        for fd in self.lanes:
            self._next(fd, now)
        while self.active:
            events = self.poll.poll(STEP_SECONDS_MAX)
            if not events:
                raise WrongResponse(f"no answer for {STEP_SECONDS_MAX} s")
            for fd, event in events:
                self._serve(fd, event)
        self._close()
        return self.tally

    def _next(self, fd: int, now: float) -> None:
        if now >= self.stop_s or (self.load.once and self.turn >= len(self.load.heads)):
            self.active.discard(fd)
            self.tally.ended_s = now
            return
        self.active.add(fd)
        if not self.lanes[fd].begin(self.turn % len(self.load.heads), now):
            self.poll.modify(fd, select.EPOLLIN | select.EPOLLOUT)
        self.turn += 1

    def _serve(self, fd: int, event: int) -> None:
        lane = self.lanes[fd]
        if event & select.EPOLLOUT and lane.push():
            self.poll.modify(fd, select.EPOLLIN)
        sample = self.load.checks_all or (self.sampling and self.turn % SAMPLE_EVERY == 0)
        if event & ~select.EPOLLOUT and lane.pull(sample):
            now = time.monotonic()
            self.tally.latencies.append(now - lane.begun)
            self._next(fd, now)

    def _close(self) -> None:
        for lane in self.lanes.values():
            if self.load.etag_is_md5 and lane.last_head:
                lane.check_last_body()
            self.tally.sampled += lane.checked
            lane.sock.close()
        self.poll.close()
