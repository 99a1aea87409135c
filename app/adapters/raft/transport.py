"""Connections between the managers, over mutual TLS.

- A member sends on the connections it opened, and receives on those it accepted.
- Only a node with the cluster's secret can connect, and only under the node id in its certificate.
- The first message is a hello with the incarnation of the node's directory. A member that comes back under its id with
  another directory is refused, because it may have lost its vote.

Manual: docs/internals/cluster.md.
"""

import errno
import functools
import socket
import ssl
import threading
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, NoReturn

from pysyncobj.poller import POLL_EVENT_TYPE

from app.adapters.raft import log
from app.adapters.raft.log import Incarnations
from app.adapters.raft.pysyncobj_adapter import LibraryTransport, Peer, now
from app.core import limits

_RECEIVE_BYTES = 256 * limits.KIB
_READ, _WRITE, _ERROR = POLL_EVENT_TYPE.READ, POLL_EVENT_TYPE.WRITE, POLL_EVENT_TYPE.ERROR
_PADDING_BYTES = 10 * limits.KIB  # more than a jumbo frame
_PADDING_SECONDS = 3.0
_CONGESTED_BYTES = 1 * limits.MIB
_BACKLOG = 32
_SILENT_MS = 5_000  # after this a peer that acknowledges nothing is disconnected, and one that sends no hello


class PeerConnection:
    """A connection that sends and receives frames without blocking: 4 bytes of length (little-endian), then the data.

    `on_ready` is called once, after the TLS handshake; `on_frame` for each frame; `on_close` once.
    """

    def __init__(self, poller: Any, sock: socket.socket, context: ssl.SSLContext | None, *, server: bool) -> None:
        self.on_ready: Callable[[], None] = _ignore
        self.on_frame: Callable[[bytes], None] = _ignore
        self.on_close: Callable[[], None] = _ignore
        self.frame_bytes_max = limits.RAFT_HELLO_BYTES_MAX
        self.open = True
        self.ready = False
        self._poller = poller
        self._socket = sock
        self._fd = sock.fileno()
        self._connecting = not server
        self._received = bytearray()
        self._unsent = bytearray()
        self._in, self._out = ssl.MemoryBIO(), ssl.MemoryBIO()
        self._tls = context.wrap_bio(self._in, self._out, server_side=server) if context else None
        self._watch()

    def peer_name(self) -> str | None:
        """The node id in the peer's certificate, None without TLS."""
        if self._tls is None:
            return None
        subject: Any = (self._tls.getpeercert() or {}).get("subject", ())
        return next((value for part in subject for name, value in part if name == "commonName"), "")

    def unsent(self) -> int:
        """The number of bytes waiting to be sent."""
        return len(self._unsent)

    def send(self, data: bytes) -> None:
        """Queue a frame. Closes the connection when more than RAFT_UNSENT_BYTES_MAX bytes wait to be sent."""
        frame = len(data).to_bytes(4, "little") + data
        if self._tls is not None:
            self._tls.write(frame)
            self._unsent += self._out.read()
        else:
            self._unsent += frame
        if len(self._unsent) > limits.RAFT_UNSENT_BYTES_MAX:
            self.close()
        else:
            self._flush()

    def close(self) -> None:
        """Close at once. Unsent frames are lost. Idempotent."""
        if self.open:
            self.open = False
            self._poller.unsubscribe(self._fd)
            self._socket.close()
            self.on_close()

    # --- events

    def _watch(self) -> None:
        events = _READ | _ERROR | (_WRITE if self._unsent or self._connecting else 0)
        self._poller.subscribe(self._fd, self._event, events)

    def _event(self, _: int, event: int) -> None:
        if not self.open:
            return
        if self._connecting:
            if self._socket.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR):
                self.close()
                return
            self._connecting = False
            self._progress()
        if self.open and event & (_READ | _ERROR):
            self._receive()
        if self.open:
            self._flush()

    def _flush(self) -> None:
        if self._connecting:
            return
        try:
            while self._unsent:
                del self._unsent[: self._socket.send(self._unsent)]
        except BlockingIOError:
            pass
        except OSError:
            self.close()
            return
        self._watch()

    def _receive(self) -> None:
        try:
            data = self._socket.recv(_RECEIVE_BYTES)
        except BlockingIOError:
            return
        except OSError:
            data = b""
        if not data:
            self.close()
            return
        if self._tls is None:
            self._received += data
        else:
            self._in.write(data)
        self._progress()

    def _progress(self) -> None:
        try:
            if not self.ready:
                if self._tls is not None:
                    self._tls.do_handshake()
                self.ready = True
                self.on_ready()
            self._decrypt()
        except ssl.SSLWantReadError:
            pass
        except ssl.SSLError:
            self.close()
            return
        self._unsent += self._out.read()
        self._take_frames()

    def _decrypt(self) -> None:
        # Until SSLWantReadError: the poller does not report bytes that the TLS library has already decrypted.
        while self.open and self._tls is not None:
            data = self._tls.read(_RECEIVE_BYTES)
            if not data:
                self.close()
            self._received += data

    def _take_frames(self) -> None:
        while self.open and len(self._received) >= 4:
            size = int.from_bytes(self._received[:4], "little")
            if size > self.frame_bytes_max:
                self.close()
                return
            if len(self._received) < 4 + size:
                return
            frame = bytes(self._received[4 : 4 + size])
            del self._received[: 4 + size]
            self.on_frame(frame)


def _ignore(*_: Any) -> None:
    """The default of a connection's callbacks."""


@dataclass(frozen=True, slots=True)
class TransportSettings:
    """The node's id and addresses. `listening` and `dialing`: TLS contexts, None without a cluster secret."""

    node_id: str
    address: str
    bind: str
    listening: ssl.SSLContext | None
    dialing: ssl.SSLContext | None
    incarnations: Incarnations
    locate: Callable[[str], str | None] = lambda _: None  # as in RaftConfig


class Transport(LibraryTransport):  # type: ignore[misc]
    """One listening socket, and at most one outgoing connection to each peer.

    Used by the Raft thread. Only host names are resolved in other threads.
    """

    ready = True

    def __init__(
        self,
        settings: TransportSettings,
        retry_s: float,
        log_error: Callable[[str], None],
        die: Callable[[str], NoReturn],
    ) -> None:
        super().__init__(None, None, [])
        self._settings = settings
        self._incarnations = settings.incarnations
        self._retry_s = retry_s
        self._log_error = log_error
        self._die = die
        self._refused: set[str] = set()  # members with another directory, each logged once
        self._poller: Any = None
        self._addresses: dict[str, str] = {}
        self._unknown_nodes: dict[str, tuple[str, str]] = {}  # not members (yet): address and incarnation
        self._resolved: dict[str, tuple[Any, Any]] = {}
        self._resolving: set[str] = set()
        self._faults: dict[str, str] = {}  # of addresses and nodes, as last logged
        self._dialed: dict[str, PeerConnection] = {}
        self._padding_due: dict[str, tuple[int, float]] = {}  # in which term, and when
        self._dial_at: dict[str, float] = {}
        self._accepted: dict[PeerConnection, float | None] = {}  # time limit for the hello, None after it
        self._socket = _listening(settings.bind)

    @property
    def port(self) -> int:
        """The port that was bound."""
        return int(self._socket.getsockname()[1])

    def attach(self, poller: Any) -> None:
        """Begin to accept connections."""
        self._poller = poller
        poller.subscribe(self._socket.fileno(), self._accept, 1)

    # --- sending

    def send(self, peer: Any, message: log.Message) -> None:
        """Send a message if the peer is connected; otherwise it is lost, which Raft allows for."""
        connection = self._dialed.get(peer.id)
        if connection is not None and connection.ready:
            connection.send(log.encode_message(message, self._padding(peer.id, message)))

    def _padding(self, node_id: str, message: log.Message) -> int:
        """A leader whose large packets are lost could serve no node, but its heartbeats would keep it in office. Some
        are therefore large. The first of a term is not, so that a former leader on such a link learns of the term."""
        if message["type"] != "append":
            return 0
        term, due = self._padding_due.get(node_id, (None, 0.0))
        if term == message["term"] and now() < due:
            return 0
        self._padding_due[node_id] = message["term"], now() + _PADDING_SECONDS
        return _PADDING_BYTES if term == message["term"] else 0

    def congested(self, peer: Any) -> bool:
        """Whether more than 1 MiB waits to be sent to a peer."""
        connection = self._dialed.get(peer.id)
        return connection is not None and connection.unsent() > _CONGESTED_BYTES

    def set_peers(self, addresses: dict[str, str]) -> None:
        """Set the nodes to stay connected with (id -> address): the other members, and one that is joining."""
        for node_id, address in self._addresses.items():
            if addresses.get(node_id) != address and node_id in self._dialed:
                self._dialed[node_id].close()
        self._addresses = dict(addresses)
        for node_id in addresses.keys() & self._unknown_nodes.keys():
            self._learn(node_id, self._unknown_nodes.pop(node_id)[1])

    def tick(self) -> None:
        """Connect to peers that are not connected, and close accepted connections without a hello."""
        unknown = {node_id: address for node_id, (address, _) in self._unknown_nodes.items()}
        for node_id, address in {**unknown, **self._addresses}.items():
            if node_id not in self._dialed and self._dial_at.get(node_id, 0.0) <= now():
                self._dial_at[node_id] = now() + self._retry_s
                self._dial(node_id, address)
        for connection, hello_until in list(self._accepted.items()):
            if hello_until is not None and hello_until < now():
                connection.close()

    def destroy(self) -> None:
        """Close everything."""
        self._poller.unsubscribe(self._socket.fileno())
        self._socket.close()
        for connection in [*self._dialed.values(), *self._accepted]:
            connection.close()

    def _dial(self, node_id: str, address: str) -> None:
        target = self._resolved.pop(address, None)
        if target is None:
            # In another thread, because a slow name server would cause an election; one thread for each address.
            if address not in self._resolving:
                self._resolving.add(address)
                threading.Thread(
                    target=self._resolve, args=(node_id, address), daemon=True, name="raft-resolve"
                ).start()
            self._dial_at[node_id] = now() + self._retry_s / 4
            return
        sock = socket.socket(target[0], socket.SOCK_STREAM | socket.SOCK_CLOEXEC)
        _tune(sock)
        if sock.connect_ex(target[1]) not in (0, errno.EINPROGRESS):
            sock.close()
            return
        connection = PeerConnection(self._poller, sock, self._settings.dialing, server=False)
        connection.on_ready = functools.partial(self._dialed_ready, node_id, connection)
        connection.on_close = functools.partial(self._dialed_closed, node_id)
        self._dialed[node_id] = connection

    def _resolve(self, node_id: str, address: str) -> None:
        try:
            host, _, port = (self._settings.locate(node_id) or address).rpartition(":")
            family, _, _, _, target = socket.getaddrinfo(host.strip("[]"), int(port), type=socket.SOCK_STREAM)[0]
        except (OSError, ValueError, OverflowError) as error:
            self._log_once(address, f"the address of a member, {address[:255]!a}, cannot be resolved: {error}")
        else:
            self._resolved[address] = (family, target)
            self._faults.pop(address, None)
        self._resolving.discard(address)

    def _log_once(self, what: str, fault: str) -> None:
        """Log a fault of an address or node once, until it changes: members are dialed several times a second."""
        if self._faults.get(what) != fault:
            if len(self._faults) >= limits.RAFT_STRANGERS_MAX:
                self._faults.clear()
            self._faults[what] = fault
            self._log_error(fault)

    def _dialed_ready(self, node_id: str, connection: PeerConnection) -> None:
        if connection.peer_name() not in (None, node_id):
            where = f"the address of {node_id} leads to node {connection.peer_name()}"
            self._log_once(node_id, f"{where}; if that node replaced it, remove {node_id}")
            connection.close()
            return
        self._faults.pop(node_id, None)
        hello = {
            "type": "hello",
            "id": self._settings.node_id,
            "address": self._settings.address,
            "incarnation": self._incarnations.own,
            "yours": self._incarnations.known_incarnation(node_id),
        }
        connection.send(log.encode_message(hello))
        self._onNodeConnected(Peer(node_id))

    def _dialed_closed(self, node_id: str) -> None:
        del self._dialed[node_id]
        self._onNodeDisconnected(Peer(node_id))

    # --- receiving

    def _accept(self, *_: Any) -> None:
        try:
            sock, _address = self._socket.accept()
        except OSError:
            return
        _tune(sock)
        without_hello = [accepted for accepted, hello_until in self._accepted.items() if hello_until is not None]
        if len(without_hello) >= limits.RAFT_STRANGERS_MAX:
            without_hello[0].close()
        connection = PeerConnection(self._poller, sock, self._settings.listening, server=True)
        connection.on_frame = functools.partial(self._hello, connection)
        connection.on_close = functools.partial(self._accepted_closed, connection)
        self._accepted[connection] = now() + _SILENT_MS / 1000

    def _accepted_closed(self, connection: PeerConnection) -> None:
        self._accepted.pop(connection, None)

    def _hello(self, connection: PeerConnection, frame: bytes) -> None:
        message = self._decoded(connection, frame)
        if message is None:
            return
        node_id = message.get("id", "")
        valid_id = 0 < len(node_id) <= limits.RAFT_NODE_ID_CHARS_MAX
        if message["type"] != "hello" or not valid_id or connection.peer_name() not in (None, node_id):
            connection.close()
            return
        if not self._is_known_directory(node_id, message):
            connection.close()
            return
        if node_id in self._addresses:
            self._learn(node_id, message["incarnation"])
        else:
            if len(self._unknown_nodes) >= limits.RAFT_STRANGERS_MAX:
                self._unknown_nodes.pop(next(iter(self._unknown_nodes)))
            self._unknown_nodes[node_id] = message["address"], message["incarnation"]
        self._accepted[connection] = None
        connection.frame_bytes_max = limits.RAFT_FRAME_BYTES_MAX
        connection.on_frame = functools.partial(self._received, connection, Peer(node_id))

    def _is_known_directory(self, node_id: str, hello: log.Message) -> bool:
        """False when the peer has another directory than the one known here. Ends the process when this node does."""
        if hello["yours"] not in ("", self._incarnations.own):
            self._die(
                f"{node_id} has recorded a different data directory for {self._settings.node_id}, which may have "
                f"voted under this node id. {log.REPLACE_MACHINE} remove the member from the cluster, then join under "
                "a NEW node id"
            )
        if not self._incarnations.is_consistent(node_id, hello["incarnation"]):
            if node_id not in self._refused:
                self._refused.add(node_id)
                self._log_error(
                    f"{node_id} is refused because its data directory has changed; its disk may have been lost. "
                    f"{log.REPLACE_MACHINE} remove the member and join it under a NEW node id"
                )
            return False
        return True

    def _learn(self, node_id: str, incarnation: str) -> None:
        try:
            self._incarnations.remember(node_id, incarnation)
        except OSError as error:
            self._log_error(f"the incarnation of {node_id} could not be stored: {error}")

    def _received(self, connection: PeerConnection, peer: Any, frame: bytes) -> None:
        message = self._decoded(connection, frame)
        if message is not None and message["type"] != "hello":
            self._onMessageReceived(peer, message)

    def _decoded(self, connection: PeerConnection, frame: bytes) -> log.Message | None:
        try:
            return log.decode_message(frame)
        except log.BadMessage as error:
            self._log_error(f"a connection was closed after an invalid message: {error}")
            connection.close()
            return None


def _listening(bind: str) -> socket.socket:
    host, _, port = bind.rpartition(":")
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    sock = socket.socket(family, socket.SOCK_STREAM | socket.SOCK_CLOEXEC)
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    sock.bind((host.strip("[]"), int(port)))
    sock.listen(_BACKLOG)
    sock.setblocking(False)
    return sock


def _tune(sock: socket.socket) -> None:
    sock.setblocking(False)
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, 5)
    # Detects a peer that disappeared without closing the connection.
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, _SILENT_MS)
