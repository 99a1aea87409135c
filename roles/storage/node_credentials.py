"""Derives the credentials for requests to file hosts from the cluster secret: signing keys and TLS contexts."""

import time
from collections.abc import Callable
from ssl import SSLContext

import gevent.ssl

from app.adapters.storage.file_host_client import ClientTls, NodeIdentity
from app.config.settings import Settings
from app.config.values import Bind
from app.core import blob_protocol
from app.core.cluster.machines import BLOB_PORT
from app.operations.clock import now_ms
from app.runtime.local_sockets import LocalWorkers


def node_identity(
    settings: Settings, on_plaintext: Callable[[str], object], restored: Callable[[], str]
) -> NodeIdentity:
    """Signs and encrypts the requests of this node. `on_plaintext`: see ClientTls; used with node_tls = prefer."""
    context = tls_context(settings, server=False)
    fallback = on_plaintext if settings.node_tls == blob_protocol.TLS_PREFER else None
    tls = None if context is None else ClientTls(context, fallback)
    key = signing_key(settings.cluster_secret)
    return NodeIdentity(
        key, settings.node_id, now_ms, time.monotonic, tls, restored, _own_host(settings), settings.zone
    )


def _own_host(settings: Settings) -> LocalWorkers | None:
    """Only the roles of `zapfs node` know that they share a machine."""
    address = Bind(settings.ops_bind.host, BLOB_PORT)
    return LocalWorkers(str(address), settings.workers) if settings.node_dir else None


def signing_key(secret: bytes) -> bytes:
    """The key that signs requests; b"" for an unset secret."""
    return blob_protocol.derive_cluster_key(secret, blob_protocol.KEY_PURPOSE) if secret else b""


def tls_context(settings: Settings, *, server: bool) -> SSLContext | None:
    """A context for gevent's sockets with a new certificate; None if node_tls is off."""
    if settings.node_tls == blob_protocol.TLS_OFF:
        return None
    from app.adapters import node_tls  # here, because only TLS needs the library for certificates

    identity = node_tls.create_identity(settings.cluster_secret, settings.node_id, settings.cluster_secret_secondary)
    context = node_tls.socket_context(identity, server=server, kind=gevent.ssl.SSLContext)
    if server:
        context.num_tickets = 0  # clients keep their connections and never resume a session
    return context
