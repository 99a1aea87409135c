"""The protocol between supervisors: one line of JSON in each direction, over mutual TLS.

A request may carry `without`, an operator's order to continue without some members. The response is a Report. Unknown
fields are ignored, so that members can be upgraded one at a time.
"""

import json
import socket
import ssl
import threading
from collections.abc import Callable, Collection, Sequence
from concurrent.futures import Future, ThreadPoolExecutor, wait
from contextlib import suppress
from dataclasses import asdict
from typing import Any, Final

from app.adapters.galera.configuration import MemberAddress
from app.adapters.node_tls import TlsIdentity, socket_context
from app.core.database_members import Data, MemberLineage, Phase, Report

_SECONDS_MAX: Final = 3.0
_LINE_BYTES_MAX: Final = 16_384
_CONNECTIONS_MAX: Final = 64


def report_as_json(report: Report) -> dict[str, Any]:
    """A report as JSON values."""
    return asdict(report) | {"lineage": report.lineage._asdict()}


def _parse_report(line: bytes) -> Report:
    found = json.loads(line)
    lineage = MemberLineage(*(found["lineage"][name] for name in MemberLineage._fields))
    state = Phase(found["phase"]), Data(found["data"]), lineage, int(found["position"])
    extra = bool(found.get("is_writer")), found.get("bytes_free")
    return Report(found["name"], tuple(found["members"]), *state, found["token"], found["detail"], *extra)


def serve_reports(listener: socket.socket, identity: TlsIdentity, respond: Callable[[Sequence[str]], Report]) -> None:
    """Respond to requests in threads until the process exits. `respond` gets the request's `without`."""
    context, slots = socket_context(identity, server=True), threading.BoundedSemaphore(_CONNECTIONS_MAX)

    def handle(plain: socket.socket) -> None:
        plain.settimeout(_SECONDS_MAX)
        try:
            # Anyone can connect, and a member that gets no response reports that itself.
            with plain, suppress(OSError, ValueError), context.wrap_socket(plain, server_side=True) as connection:
                request = json.loads(_read_line(connection))
                connection.sendall(json.dumps(report_as_json(respond(request.get("without", ())))).encode() + b"\n")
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
        self._threads = ThreadPoolExecutor(max(1, len(members)))
        self._asked: dict[str, Future[Report]] = {}
        self.failures: dict[str, str] = {}

    def collect(self, without: Collection[str] = ()) -> dict[str, Report]:
        """The reports of those that respond in time. Each was created after this call began."""
        # A name lookup has no time limit. A member whose last request still hangs is not asked again.
        idle = [name for name in self._members if name not in self._asked or self._asked[name].done()]
        asked = {name: self._threads.submit(self._ask, name, without) for name in idle}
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

    def _ask(self, name: str, without: Collection[str]) -> Report:
        with (
            socket.create_connection(MemberAddress.of(name).supervisor, _SECONDS_MAX) as plain,
            self._context.wrap_socket(plain) as connection,
        ):
            connection.sendall(json.dumps({"without": list(without)}).encode() + b"\n")
            report = _parse_report(_read_line(connection))
        if report.name != name:
            raise ValueError(f"this address belongs to {report.name}")
        return report


def _read_line(connection: socket.socket) -> bytes:
    with connection.makefile("rb") as stream:
        return stream.readline(_LINE_BYTES_MAX)
