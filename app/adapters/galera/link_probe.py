"""Measures the link to another member's supervisor. peers.py describes the protocol."""

import errno
import socket
import ssl
import struct
from collections.abc import Callable, Iterator
from typing import Final, NamedTuple

from app.adapters.galera.configuration import MemberAddress
from app.adapters.galera.peers import connect_supervisor, encode_request, parse_report, receive_line
from app.core.database_members import Report
from app.core.sick_members import PROBE_SECONDS_MAX, LinkSample, Reach

_NO_ROUTE: Final = (errno.EHOSTUNREACH, errno.ENETUNREACH, errno.ENETDOWN, errno.EHOSTDOWN)
_TCP_INFO: Final = struct.Struct("=24xI40xI28xI44xI4xI56xI")
"""Of Linux's `struct tcp_info`: unacked, rtt, total_retrans, min_rtt, data_segs_out, dsack_dups."""


class ProbeResult(NamedTuple):
    """The outcome of one probe."""

    probe: LinkSample | None  # None if the link could not be judged
    report: Report | None = None  # None without a response


class _TcpState(NamedTuple):
    unacknowledged: int = 1
    round_trip_us: int = 0
    retransmissions: int = 0
    shortest_round_trip_us: int = 0
    sent_packets: int = 0
    duplicates: int = 0  # retransmissions of packets that had arrived, as when the receiver is busy

    @property
    def lost_packets(self) -> int:
        return self.retransmissions - self.duplicates


class _Channel:
    """A connection that is opened when needed, and kept until it fails."""

    def __init__(self, name: str, context: ssl.SSLContext, monotonic: Callable[[], float], *, is_small: bool) -> None:
        self._name = name
        self._context = context
        self._monotonic = monotonic
        self._is_small = is_small
        self._connection: ssl.SSLSocket | None = None
        self._deadline_s = 0.0
        self.address = ""
        self.local_address = ""

    def begin(self) -> ssl.SSLSocket:
        """Start a step of at most PROBE_SECONDS_MAX. Raises OSError."""
        self._deadline_s = self._monotonic() + PROBE_SECONDS_MAX
        if self._connection is None:
            plain = connect_supervisor(MemberAddress.of(self._name), PROBE_SECONDS_MAX, small_packets=self._is_small)
            with plain:
                self.address = plain.getpeername()[0]
                self.local_address = plain.getsockname()[0]
                self._connection = self._context.wrap_socket(plain, do_handshake_on_connect=False)
            self.limited().do_handshake()
        return self.limited()

    def limited(self) -> ssl.SSLSocket:
        """The connection, with the rest of the step as its timeout."""
        if self._connection is None:
            raise ConnectionAbortedError("the connection is closed")
        self._connection.settimeout(max(self._deadline_s - self._monotonic(), 0.001))
        return self._connection

    def state(self) -> _TcpState:
        """The kernel's measurements, as far as it offers them."""
        if self._connection is None:
            return _TcpState()
        try:
            info = self._connection.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _TCP_INFO.size)
        except OSError:  # they only refine the diagnosis
            return _TcpState()
        return _TcpState(*_TCP_INFO.unpack(info.ljust(_TCP_INFO.size, b"\0")))

    def close(self) -> None:
        if self._connection is not None:
            # A reset, so that unsent bytes do not burden a slow link.
            self._connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
            self._connection.close()
            self._connection = None


class LinkProbe:
    """Probes one peer in two steps: its report in small packets, then an echo in packets of full size.

    Not thread-safe.
    """

    def __init__(self, name: str, context: ssl.SSLContext, monotonic: Callable[[], float]) -> None:
        self._name = name
        self._monotonic = monotonic
        self._small = _Channel(name, context, monotonic, is_small=True)
        self._large = _Channel(name, context, monotonic, is_small=False)
        self._is_supported = False

    @property
    def address(self) -> str:
        """The peer's IP address; "" before the first connection."""
        return self._small.address

    @property
    def local_address(self) -> str:
        """The local IP address of the connection; "" before the first connection."""
        return self._small.local_address

    def run(self, size: int) -> ProbeResult:
        """Probe with an echo of `size` bytes. Only timeouts and missing routes count against the link."""
        began_s = self._monotonic()
        before = self._small.state(), self._large.state()
        report = None
        reach = Reach.NOTHING
        failed = None
        try:
            report = self._ask()
            if not self._is_supported:
                self.close()
                return ProbeResult(None, report)
            reach = Reach.RESPONSE
            for _ in self._echo(size):
                reach = Reach.TRANSFER
        except (OSError, ValueError, LookupError, TypeError) as error:
            is_timeout = isinstance(error, TimeoutError) or getattr(error, "errno", None) in _NO_ROUTE
            if not is_timeout or not self._is_supported:
                self.close()
                return ProbeResult(None, report)
            failed = self._small if report is None else self._large
        small = self._small.state()
        large = self._large.state()
        if reach is Reach.NOTHING and not small.unacknowledged:
            reach = Reach.KERNEL
        lost = small.lost_packets + large.lost_packets - sum(state.lost_packets for state in before)
        sent = small.sent_packets + large.sent_packets - sum(state.sent_packets for state in before)
        ended_s = self._monotonic()
        probe = LinkSample(
            ended_s,
            ended_s - began_s,
            reach,
            max(small.round_trip_us, 0 if report is None else large.round_trip_us) / 1e6,
            small.shortest_round_trip_us / 1e6 if report else 0.0,
            lost / sent if 0 < lost <= sent else 0.0,
        )
        if report is not None:
            probe = probe._replace(peer_busy=None if report.busy is None else report.busy.shifted(began_s))
        if failed is not None:
            failed.close()
        return ProbeResult(probe, report)

    def close(self) -> None:
        self._small.close()
        self._large.close()

    def _ask(self) -> Report:
        self._small.begin().sendall(encode_request(keep=True))
        report = parse_report(receive_line(self._small.limited), self._name)
        self._is_supported = report.vote is not None
        return report

    def _echo(self, size: int) -> Iterator[None]:
        """Yields whenever bytes have returned."""
        self._large.begin().sendall(encode_request(keep=True, echo=size) + bytes(size))
        while size:
            received = len(self._large.limited().recv(size))
            if not received:
                raise ConnectionResetError("the connection was closed")
            size -= received
            yield
