"""The protocol between supervisors: one line of JSON in each direction, over mutual TLS.

A request may carry `without`, an operator's order to continue without some members. The response is a Report. Unknown
fields are ignored, so that members can be upgraded one at a time.

With `keep`, the connection stays open for another request. With `echo`, that many bytes follow the line, and are
returned instead of a Report. Only a supervisor whose Report has a `vote` supports these two.
"""

import json
import socket
import ssl
import threading
from collections.abc import Callable, Collection, Sequence
from concurrent.futures import Future, ThreadPoolExecutor, wait
from contextlib import suppress
from dataclasses import asdict, fields
from typing import Any, Final

from app.adapters.galera.configuration import MemberAddress
from app.adapters.node_tls import TlsIdentity, socket_context
from app.core.database_ballots import Ballot
from app.core.database_members import Data, MemberLineage, Phase, Report
from app.core.limits import DATABASE_MEMBERS_MAX, KIB
from app.core.link_traffic import Period
from app.core.sick_members import Vote

_SECONDS_MAX: Final = 3.0
_LINE_BYTES_MAX: Final = 16_384
_CONNECTIONS_MAX: Final = 64
_KEPT_SECONDS_MAX: Final = 6.0  # between two requests
_SMALL_SEGMENT_BYTES: Final = 1024  # passes every link, so that reports arrive despite an MTU mismatch
ECHO_BYTES_MAX: Final = 64 * KIB


def report_as_json(report: Report) -> dict[str, Any]:
    """A report as JSON values."""
    values = {field.name: getattr(report, field.name) for field in fields(report)}  # asdict would copy every value
    values["ballot"] = report.ballot and asdict(report.ballot)
    return values | {"lineage": report.lineage._asdict(), "vote": report.vote and asdict(report.vote)}


def parse_report(line: bytes, name: str) -> Report:
    """The report of the member `name`. Raises ValueError, LookupError and TypeError."""
    found = json.loads(line)
    if found["name"] != name:
        raise ValueError(f"this address belongs to {found['name']}")
    lineage = MemberLineage(*(found["lineage"][field] for field in MemberLineage._fields))
    state = Phase(found["phase"]), Data(found["data"]), lineage, int(found["position"])
    vote = found.get("vote")
    busy = found.get("busy")
    return Report(
        name,
        tuple(found["members"]),
        *state,
        found["token"],
        found["detail"],
        is_writer=bool(found.get("is_writer")),
        bytes_free=found.get("bytes_free"),
        is_operational=bool(found.get("is_operational")),
        vote=None if vote is None else Vote(dict(vote["accused"]), tuple(vote["trusted"])),
        excluded=dict(found.get("excluded", {})),
        returning=dict(found.get("returning", {})),
        bad_links=dict(found.get("bad_links", {})),
        busy=None if busy is None else Period(*map(float, busy)),
        version=str(found.get("version", "")),
        installed_version=str(found.get("installed_version", "")),
        bytes_total=found.get("bytes_total"),
        acknowledges_alone=bool(found.get("acknowledges_alone")),
        is_finalized=bool(found.get("is_finalized")),
        ballot=Ballot.parse(found["ballot"]) if found.get("ballot") else None,
        table_bytes=int(found.get("table_bytes", 0)),
        copied_percent=found.get("copied_percent"),
    )


def encode_request(**request: object) -> bytes:
    return json.dumps(request).encode() + b"\n"


def connect_supervisor(address: MemberAddress, seconds: float, *, small_packets: bool) -> socket.socket:
    """A connection without TLS. `small_packets` applies to both directions. Raises OSError."""
    failure = OSError(f"{address.host} has no address")
    for family, kind, protocol, _, target in socket.getaddrinfo(*address.supervisor, type=socket.SOCK_STREAM):
        plain = socket.socket(family, kind, protocol)
        try:
            plain.settimeout(seconds)
            plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            if small_packets:
                plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG, _SMALL_SEGMENT_BYTES)
            plain.connect(target)
        except OSError as error:
            plain.close()
            failure = error
        else:
            return plain
    raise failure


def receive_line(connection: Callable[[], socket.socket]) -> bytes:
    """A response, which may be cut off. `connection()` is called before each wait. Raises OSError."""
    line = b""
    while not line.endswith(b"\n") and (received := connection().recv(_LINE_BYTES_MAX - len(line))):
        line += received
    return line


def request_report(name: str, context: ssl.SSLContext, without: Collection[str] = ()) -> Report:
    """Ask one supervisor. Raises OSError, and the errors of `parse_report`."""
    with (
        connect_supervisor(MemberAddress.of(name), _SECONDS_MAX, small_packets=True) as plain,
        context.wrap_socket(plain) as connection,
    ):
        connection.sendall(encode_request(without=list(without)))
        return parse_report(receive_line(lambda: connection), name)


def _serve_connection(connection: socket.socket, respond: Callable[[Sequence[str]], Report]) -> None:
    with connection.makefile("rb") as stream:
        while True:
            request = json.loads(stream.readline(_LINE_BYTES_MAX))
            if size := int(request.get("echo", 0)):
                if not 0 < size <= ECHO_BYTES_MAX:
                    return
                while size and (received := stream.read1(size)):
                    connection.sendall(received)
                    size -= len(received)
            else:
                connection.sendall(json.dumps(report_as_json(respond(request.get("without", ())))).encode() + b"\n")
            if not request.get("keep"):
                return
            connection.settimeout(_KEPT_SECONDS_MAX)


def serve_reports(listener: socket.socket, identity: TlsIdentity, respond: Callable[[Sequence[str]], Report]) -> None:
    """Respond to requests in threads until the process exits. `respond` gets the request's `without`."""
    context, slots = socket_context(identity, server=True), threading.BoundedSemaphore(_CONNECTIONS_MAX)

    def handle(plain: socket.socket) -> None:
        plain.settimeout(_SECONDS_MAX)
        try:
            # Anyone can connect, and a member that gets no response reports that itself.
            with plain, suppress(OSError, ValueError), context.wrap_socket(plain, server_side=True) as connection:
                connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                _serve_connection(connection, respond)
        finally:
            slots.release()

    def accept() -> None:
        while slots.acquire():
            try:
                threading.Thread(target=handle, args=(listener.accept()[0],), daemon=True).start()
            except OSError:
                slots.release()

    threading.Thread(target=accept, daemon=True).start()


class Peers:
    """Asks supervisors for their reports. `failures`: why members did not respond to the last `collect`."""

    def __init__(self, members: Sequence[str], identity: TlsIdentity) -> None:
        self._members = members
        self._context = socket_context(identity, server=False)
        self._threads = ThreadPoolExecutor(max(DATABASE_MEMBERS_MAX, len(members)))  # each starts when it is needed
        self._asked: dict[str, Future[Report]] = {}
        self.failures: dict[str, str] = {}

    def set_members(self, members: Sequence[str]) -> None:
        """Ask these from now on. Not during `collect`."""
        self._members = members

    def collect(self, without: Collection[str] = ()) -> dict[str, Report]:
        """The reports of those that respond in time. Each was created after this call began."""
        # A name lookup has no time limit. A member whose last request still hangs is not asked again.
        idle = [name for name in self._members if name not in self._asked or self._asked[name].done()]
        asked = {name: self._threads.submit(request_report, name, self._context, without) for name in idle}
        self._asked |= asked
        wait(asked.values(), _SECONDS_MAX)
        reports = {}
        self.failures = dict.fromkeys(self._members, "timed out")
        for name, future in asked.items():
            if future.done():
                try:
                    reports[name] = future.result()
                    del self.failures[name]
                except ssl.SSLError as error:
                    self.failures[name] = f"TLS failed ({error.reason}); check that cluster_secret is the same"
                except (OSError, ValueError, LookupError) as error:
                    self.failures[name] = str(error)
        return reports
