"""Builds the routing with which a manager or gateway serves the admin requests of the whole cluster."""

import http.client
from collections.abc import Callable, Sequence
from functools import partial
from time import monotonic
from typing import Any, Final
from urllib.parse import urlsplit

from flask import Flask
from gevent.pool import Pool

from app.adapters.certificate_trust import trust_only
from app.adapters.cluster.client import RemoteCluster
from app.adapters.kms.local import Sealer
from app.api.admin.routing.peers import AdminPeers, describe_failures
from app.api.admin.routing.receiver import Receiver, StateVersions
from app.api.admin.routing.relay import Relay
from app.api.admin.routing.router import RouterDeps, add_router
from app.core import limits
from app.core.errors import Unavailable
from app.operations.clock import now_ms
from app.operations.node.data_dir import DataDir
from app.ports.nodes import GATEWAY, MANAGER, AdminNode
from app.runtime.durable_files import write_durably
from app.runtime.local_http import connect_locally
from app.runtime.presence import exists
from app.runtime.telemetry.tolerated import warn_on_error
from app.services.cluster.admin_nodes import KnownGateways
from roles.admin import key_use
from roles.admin.sessions import wait_for_version
from roles.control import outdated_state
from roles.control.sealing import relay_cipher, viewer_seal
from roles.node.process import WorkerProcess

_OWN_KEY_USE: Final = "own key use"


def add(flask: Flask, running: WorkerProcess, cluster: RemoteCluster, sealer: Sealer, kind: str) -> None:
    """Add the router, and the check that gateways have confirmed a change. `kind`: MANAGER or GATEWAY."""
    settings = running.config.settings
    cipher = relay_cipher(sealer)
    gateways = _SavedGateways(running, cluster)
    outdated_state.confirm_changes(running, flask, cluster, gateways.save)

    def nodes() -> list[AdminNode]:
        return [*(AdminNode(name, MANAGER) for name in cluster.manager_names()), *gateways.known.nodes()]

    versions = StateVersions(lambda: cluster.state().version, partial(wait_for_version, cluster))
    relay = Relay(cipher, viewer_seal(sealer), partial(_connect, cluster), versions.current)
    peers = AdminPeers(settings.node_id, nodes, relay, _map_concurrently, monotonic)
    own_use = key_use.last_used_here(running)
    procedures: dict[str, Callable[[str], Any]] = {
        _OWN_KEY_USE: own_use,
        key_use.PROCEDURE: partial(_last_used_anywhere, peers, own_use),
    }
    receiver = Receiver(settings.node_id, cipher, versions, procedures)
    add_router(flask, RouterDeps(kind, peers, receiver, versions.catch_up, kind == GATEWAY and settings.web_console))


def _last_used_anywhere(peers: AdminPeers, own_use: Callable[[str], int | None], access_key: str) -> int | None:
    """Raises Unavailable unless every node responds."""
    times, reasons = peers.ask_all(
        peers.others(MANAGER, GATEWAY), lambda node: peers.call(node, _OWN_KEY_USE, access_key)
    )
    if reasons:
        raise Unavailable(f"these nodes did not respond: {describe_failures(reasons)}")
    return max(filter(None, [own_use(access_key), *times.values()]), default=None)


def _map_concurrently(function: Callable[[AdminNode], Any], nodes: Sequence[AdminNode]) -> list[Any]:
    return list(Pool(limits.RELAY_NODES_AT_ONCE).map(function, nodes))


def _connect(cluster: RemoteCluster, node: AdminNode, seconds: float) -> http.client.HTTPConnection:
    """Sealed requests need no certificate, because the master key authenticates both nodes. Raises Unavailable."""
    url = cluster.admin_url(node.node_id, seconds) if node.kind == MANAGER else node.address.url
    if not url:
        raise Unavailable("it runs an older release" if node.kind == MANAGER else "its ops_bind is a loopback address")
    parts = urlsplit(url)
    address = parts.hostname or "", parts.port or 0
    if node.is_older and parts.scheme == "https":
        return http.client.HTTPSConnection(*address, timeout=seconds, context=trust_only(node.address.certificate))
    return connect_locally(address, seconds, encrypted=parts.scheme == "https")


class _SavedGateways:
    def __init__(self, running: WorkerProcess, cluster: RemoteCluster) -> None:
        self._running = running
        self._path = DataDir(running.config.settings.data_dir).known_gateways
        self._saved = b"{}"
        self.known = KnownGateways(cluster.health, now_ms, b"")
        with warn_on_error("list of known gateways not read", OSError, ValueError):
            if exists(self._path):
                self._saved = self._path.read_bytes()
                self.known = KnownGateways(cluster.health, now_ms, self._saved)

    def save(self) -> None:
        document = self.known.document()
        if document != self._saved:
            with warn_on_error("list of known gateways not saved", OSError):
                self._running.offload.call(write_durably, self._path, document)
                self._saved = document
