"""The addresses at which an agent process reaches the S3 and admin ports of its server or cluster."""

import socket
from time import monotonic
from typing import Final
from urllib.parse import urlsplit

from app.config.values import Bind
from app.ports.cluster import HeartbeatClient
from app.ports.nodes import ConsoleNodes, NodeAddress
from app.services.cluster.gateways import Gateways
from roles.node import tls
from roles.node.inherited_config import InheritedConfig

_CONNECT_SECONDS_MAX: Final = 1.0


def nodes_of_cluster(cluster: HeartbeatClient) -> ConsoleNodes:
    """The gateways of a cluster."""
    gateways = Gateways(cluster.health, _accepts, monotonic)
    return ConsoleNodes(gateways.s3, gateways.admin, gateways.directory)


def _accepts(url: str) -> bool:
    parts = urlsplit(url)
    port = parts.port or (443 if parts.scheme == "https" else 80)
    try:
        with socket.create_connection((parts.hostname or "", port), _CONNECT_SECONDS_MAX):
            return True
    except OSError:
        return False


def nodes_of_server(config: InheritedConfig) -> ConsoleNodes:
    """The S3 port of `zapfs server`, whose other workers are on this machine."""
    settings = config.settings
    url = f"{tls.scheme(settings, tls.S3)}://{Bind(settings.s3_bind.local_host, config.s3_port)}"

    def address() -> NodeAddress:
        encrypted = tls.is_encrypted(settings, tls.S3)
        return NodeAddress(url, tls.certificates(settings).certificates[0].leaf if encrypted else "")

    return ConsoleNodes(address, directory=lambda: bool(settings.ldap_url))
