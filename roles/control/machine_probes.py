"""Probes the machines of a `zapfs node` cluster while heartbeats cannot show whether it serves."""

import http.client
import ssl
from collections.abc import Callable
from contextlib import closing
from functools import cached_property
from http import HTTPStatus
from pathlib import Path
from time import monotonic
from typing import Final, TypeVar

import gevent
import gevent.ssl
from gevent.pool import Pool

from app.adapters import node_tls
from app.adapters.cluster.client import RemoteCluster
from app.api.admin.probes import CONDITIONS_HEADER
from app.api.wsgi import PROBE_AGENT
from app.config import values
from app.core import limits
from app.core.cluster.machines import FILE_OPS_PORT, GATEWAY_OPS_PORT
from app.core.database_members import Report
from app.operations.node.node_directory import NodeDirectory
from app.runtime.local_http import connect_locally
from app.services.cluster.outage import NodeProbe, ProbedMachines
from roles.control.observed_nodes import ObservedNodes

T = TypeVar("T")
_SECONDS_MAX: Final = 2 * limits.PROBE_SECONDS_MAX + 1  # /ready responds within twice PROBE_SECONDS_MAX
_VALID_SECONDS: Final = limits.HEARTBEAT_SECONDS_MAX  # after the end of a round


class MachineProbes:
    """Sends nothing while the manager has a leader and a gateway reports that it serves. `node_dir`: None in a cluster
    of separate roles, whose addresses are unknown without heartbeats. `manager`: its own node ID."""

    def __init__(self, cluster: RemoteCluster, nodes: ObservedNodes, node_dir: Path | None, manager: str) -> None:
        self._cluster = cluster
        self._nodes = nodes
        self._node_dir = node_dir
        self._manager = manager
        self._last: ProbedMachines | None = None
        self._ended_s = 0.0

    def recent(self) -> ProbedMachines | None:
        """The last round; None if it is out of date or not needed."""
        return self._last if monotonic() - self._ended_s <= _VALID_SECONDS and self._is_needed() else None

    def refresh(self) -> None:
        """Probe all roles at once, if that is needed. Raises OSError and StoreError for the node's own record."""
        if not self._is_needed():
            self._last = None
            return
        roster = self._cluster.state().roster
        has_leader = self._cluster.is_current()
        context = self._member_context
        targets = {one.gateway: (one.address, GATEWAY_OPS_PORT) for one in roster.machines if one.is_full}
        targets |= {one.file_host: (one.address, FILE_OPS_PORT) for one in roster.machines}
        pool = Pool()  # two requests for each of at most MACHINES_MAX machines, and the members
        members = {name: pool.spawn(_response, _ask_member, name, context) for name in roster.members}
        nodes = {name: pool.spawn(_response, _ask_node, address) for name, address in targets.items()}
        self._last = ProbedMachines(
            roster,
            {name: report for name, request in members.items() if (report := request.get())},
            {name: probe for name, request in nodes.items() if (probe := request.get())},
            has_leader,
            self._manager,
        )
        self._ended_s = monotonic()

    def _is_needed(self) -> bool:
        """A cluster is still being installed until a gateway has bound it to its database."""
        state = self._cluster.state()
        if self._node_dir is None or not (state.roster.revision and state.database_id):
            return False
        reports = (node.report for node in self._nodes.health().values() if node.up)
        is_serving = any(report and report.role == "metadata" and not report.unready for report in reports)
        return not (is_serving and self._cluster.is_current())

    @cached_property
    def _member_context(self) -> ssl.SSLContext:
        assert self._node_dir is not None
        record = NodeDirectory(self._node_dir).read_record()
        secondary = values.optional_key32("".join(record.shared.secrets.database_secret[1:]))
        identity = node_tls.create_identity(values.key32(record.database_secret), "database", secondary)
        return node_tls.socket_context(identity, server=False, kind=gevent.ssl.SSLContext)


def _response(ask: Callable[..., T], *arguments: object) -> T | None:
    """None without a valid response in time."""
    try:
        with gevent.Timeout(_SECONDS_MAX, TimeoutError):
            return ask(*arguments)
    except (OSError, http.client.HTTPException, ValueError, LookupError, TypeError):  # reported as unreachable
        return None


def _ask_member(name: str, context: ssl.SSLContext) -> Report:
    from app.adapters.galera.peers import request_report  # loads PyMySQL, which a manager does not need otherwise

    return request_report(name, context)


def _ask_node(address: tuple[str, int], *, encrypted: bool = False) -> NodeProbe:
    """Each machine has its own TLS settings. A port with TLS responds to plain HTTP with 400."""
    with closing(connect_locally(address, _SECONDS_MAX, encrypted=encrypted)) as connection:
        connection.request("GET", "/ready", headers={"User-Agent": PROBE_AGENT})
        response = connection.getresponse()
    if response.status == HTTPStatus.BAD_REQUEST and not encrypted:
        return _ask_node(address, encrypted=True)
    return NodeProbe(response.status == HTTPStatus.OK, tuple(response.getheader(CONDITIONS_HEADER, "").split(", ")))
