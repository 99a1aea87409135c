"""The checks of a `zapfs node` machine: regular ones for its heartbeats, and those that a manager requests at a join.

The file host and the gateway both make them, because a machine may run only one of the two.
"""

import http.client
import ipaddress
import json
from collections.abc import Iterable, Sequence
from contextlib import closing, suppress
from dataclasses import replace
from functools import partial
from http import HTTPStatus
from time import monotonic
from typing import Any, Final
from urllib.parse import parse_qs, urlencode

import gevent
from gevent.pool import Pool

from app.adapters.cluster.client import RemoteCluster
from app.config.settings import Settings
from app.core import blob_protocol
from app.core.limits import HEARTBEAT_SECONDS, MACHINE_PORTS_MAX
from app.core.placement.machine_check import MachineCheck
from app.operations.clock import now_ms
from app.operations.node.node_directory import NodeDirectory
from app.runtime.local_http import connect_locally
from app.runtime.port_probe import PROBE_SECONDS, blocked_ports, confirmed_blocked_ports
from app.services.cluster.machines.connections import ProbeRequest
from app.services.cluster.machines.port_watch import PortWatch
from app.services.cluster.machines.view import MachinesView
from roles.control.cluster_client import current_health
from roles.node.process import StartResponse, WorkerProcess, Wsgi
from roles.storage.node_credentials import signing_key

_PATH: Final = "/internal/probe-ports"
_PROOF_VARIABLE: Final = f"HTTP_{blob_protocol.PROOF_HEADER.upper().replace('-', '_')}"
_REQUEST_SECONDS: Final = 2 * PROBE_SECONDS + 5  # within the 20 s for which a joining machine waits
_RESPONSE_BYTES_MAX: Final = 4096


class MachineChecks:
    """Starts at once."""

    def __init__(self, running: WorkerProcess, cluster: RemoteCluster) -> None:
        settings = running.config.settings
        assert settings.node_dir is not None
        self._settings = settings
        self._cluster = cluster
        self._directory = NodeDirectory(settings.node_dir)
        self._public_key = self._directory.read_record().public_key
        self._watch = PortWatch(partial(blocked_ports, are_listening=False), monotonic)
        self._software = MachineCheck()
        running.run_every("machine checks", HEARTBEAT_SECONDS, self._step).run_now()

    def report(self) -> MachineCheck:
        return replace(self._software, reached=self._watch.reached(), blocked=self._watch.blocked())

    def _step(self) -> None:
        state = self._cluster.state()
        if own := state.roster.with_key(self._public_key):
            with suppress(FileNotFoundError):  # the node has only just started, or its disk is full
                self._software = self._directory.read_software()
            self._watch.step(MachinesView(state, current_health(self._cluster), {}), own)

    def serve_beside(self, application: Wsgi) -> Wsgi:
        """An application that also responds to `probe_from`."""

        def serve(environ: dict[str, Any], start_response: StartResponse) -> Iterable[Any]:
            if environ["PATH_INFO"] != _PATH:
                return application(environ, start_response)
            status, content = self._respond(environ)
            body = json.dumps(content).encode()
            headers = [("Content-Type", "application/json"), ("Content-Length", str(len(body)))]
            start_response(f"{status.value} {status.phrase}", headers)
            return [body]

        return serve

    def _respond(self, environ: dict[str, Any]) -> tuple[HTTPStatus, dict[str, object]]:
        query = environ.get("QUERY_STRING", "")
        signed = environ["REQUEST_METHOD"], f"{_PATH}?{query}", ""
        key = signing_key(self._settings.cluster_secret)
        secondary = signing_key(self._settings.cluster_secret_secondary)
        try:
            blob_protocol.verify_request(key, environ.get(_PROOF_VARIABLE, ""), now_ms(), signed, secondary)
        except blob_protocol.PeerRefused as refusal:
            return HTTPStatus.FORBIDDEN, {"error": "AccessDenied", "message": str(refusal)}
        given = parse_qs(query)
        address = str(ipaddress.ip_address(given["address"][0]))
        targets = {(address, int(port)) for port in given["port"][:MACHINE_PORTS_MAX]}
        blocked = confirmed_blocked_ports(targets, are_listening=True)
        return HTTPStatus.OK, {"blocked": sorted(port for _, port in blocked)}


def probe_from(settings: Settings, requests: Sequence[ProbeRequest]) -> list[tuple[int, ...] | str]:
    """For a manager. See ProbeFrom."""

    def ask(request: ProbeRequest) -> tuple[int, ...] | str:
        try:
            with gevent.Timeout(_REQUEST_SECONDS, TimeoutError("no response; check the firewall of that machine")):
                return _request_probe(settings, request, encrypted=False)
        except (OSError, http.client.HTTPException, ValueError, LookupError, TypeError) as error:
            return str(error) or type(error).__name__

    return list(Pool().imap(ask, requests))  # one for each of at most MACHINES_MAX machines


def _request_probe(settings: Settings, request: ProbeRequest, *, encrypted: bool) -> tuple[int, ...] | str:
    """Each machine has its own TLS settings. A port with TLS responds to plain HTTP with 400."""
    target = f"{_PATH}?{urlencode({'address': request.address, 'port': request.ports}, doseq=True)}"
    key = signing_key(settings.cluster_secret)
    proof = blob_protocol.sign_request(key, settings.node_id, now_ms(), ("GET", target, ""))
    with closing(connect_locally(request.node, _REQUEST_SECONDS + 1, encrypted=encrypted)) as connection:
        connection.request("GET", target, headers={blob_protocol.PROOF_HEADER: proof})
        response = connection.getresponse()
        body = response.read(_RESPONSE_BYTES_MAX)
    if response.status == HTTPStatus.BAD_REQUEST and not encrypted:
        return _request_probe(settings, request, encrypted=True)
    content = json.loads(body)
    return tuple(map(int, content["blocked"])) if response.status == HTTPStatus.OK else str(content["message"])
