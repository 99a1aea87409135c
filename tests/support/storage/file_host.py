"""A file host in this process: devices in directories, the blob routes on a socket, and clients of them.

The sessions are the worker's own, so what is on the wire is what a real host says.
"""

import logging
import os
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from gevent import monkey

from app.adapters.storage import recovery
from app.adapters.storage.device import IsolatedDevice
from app.adapters.storage.file_host_client import FileHostClient, NodeIdentity
from app.adapters.storage.lent_segments import LentSegments
from app.api.internal.blobs import BlobApplication, BlobHandlers, BlobRequestRecord, PeerAuthentication
from app.config.settings import Settings
from app.core import blob_protocol, limits
from app.core.model import BlobId
from app.runtime import local_sockets
from app.runtime.buffers import BufferPool
from app.runtime.http1.connection import ClientConnection, LocalConnection, WireLimits
from app.runtime.http1.listener import Listener
from app.runtime.http1.tls import TlsConnection
from app.runtime.http1.worker import HttpSession, TlsSession, WorkerState
from app.runtime.tasks import ThreadPool
from roles.storage.node_credentials import signing_key, tls_context
from tests.support.storage.chunk_stores import device_at

KEY = blob_protocol.derive_cluster_key(b"s" * 32, blob_protocol.KEY_PURPOSE)
PLAIN = Settings(node_id="n1", cluster_secret=b"s" * 32)
CLUSTER = "c" * 32
_SILENT = logging.getLogger("host_room")
_SILENT.setLevel(logging.CRITICAL)


def now_ms() -> int:
    return time.time_ns() // 1_000_000


class Desk:
    """app.ports.storage.RepairQueue that remembers."""

    def __init__(self) -> None:
        self.reports: list[tuple[BlobId, str]] = []

    def report(self, blob_ids: Sequence[BlobId], why: str) -> None:
        self.reports += [(blob_id, why) for blob_id in blob_ids]


class InProcessFileHost:
    """One host. `reports`: what its application observed. `bugs`: what it could not explain."""

    def __init__(self, devices: Mapping[str, Any], offload: ThreadPool, settings: Settings = PLAIN) -> None:
        self.devices = dict(devices)
        self.desk = Desk()
        self.reports: list[BlobRequestRecord] = []
        self.bugs: list[BaseException] = []
        self.unready = ""
        self.buffers = BufferPool(limits.BUFFER_BUDGET_BYTES)
        fragments = BlobHandlers(self.devices, self.desk, self.buffers, offload)
        self.application = BlobApplication(
            fragments.handlers(),
            PeerAuthentication(
                signing_key(settings.cluster_secret),
                now_ms,
                signing_key(settings.cluster_secret_secondary),
                settings.node_tls,
            ),
            lambda: self.unready,
            self.reports.append,
            lambda what, error: self.bugs.append(error),
        )
        bounds = WireLimits()
        zapfs = WorkerState(self.application, bounds, _SILENT, lambda: None, 100)
        raw = monkey.get_original("socket", "socket")()
        raw.bind(("127.0.0.1", 0))
        raw.listen(64)
        raw.setblocking(False)
        self.port = raw.getsockname()[1]
        self._name = f"{os.urandom(8).hex()}:1"  # of its Unix socket
        prepared = {"REMOTE_ADDR": "", "zapfs.spans": True}
        context = tls_context(settings, server=True)

        def serve(client: Any, _: object) -> None:
            if context is None:
                HttpSession(zapfs, ClientConnection(client, bounds), prepared).run()
            else:
                TlsSession(zapfs, TlsConnection(client, bounds, context, optional=True), dict(prepared)).run()

        self.listener = Listener(raw, serve, _SILENT, slots=100, siblings=False)

        def serve_locally(client: Any, _: object) -> None:
            assert local_sockets.greet(client)
            connection = LocalConnection(client, bounds)
            HttpSession(zapfs, connection, prepared | {"zapfs.attach": connection.attach}).run()

        self._local = Listener(local_sockets.listen(self._name, 1), serve_locally, _SILENT, slots=100, siblings=False)

    @property
    def address(self) -> str:
        return f"127.0.0.1:{self.port}"

    def peer(self, key: bytes = KEY, clock_off_ms: int = 0) -> FileHostClient:
        return FileHostClient(self.address, NodeIdentity(key, "n1", lambda: now_ms() + clock_off_ms, time.monotonic))

    def own_peer(self, lent: LentSegments) -> FileHostClient:
        """The client of a gateway on the same machine."""
        identity = NodeIdentity(KEY, "n1", now_ms, time.monotonic, own_host=local_sockets.LocalWorkers(self._name, 1))
        return FileHostClient(self._name, identity, lent=lent)

    def close(self) -> None:
        for listener in (self.listener, self._local):
            listener.close()
            listener.cut()


def guarded_at(root: Path, **settings: object) -> IsolatedDevice:
    """A device of the cluster, prepared and looked at."""
    device = device_at(root, **settings)
    made = recovery.prepare_device(device, CLUSTER, "n1")
    guarded = IsolatedDevice(made.device_id, device, (CLUSTER, "n1"), time.monotonic)
    guarded.check_health()
    return guarded


@contextmanager
def hosting(*roots: Path, settings: Settings = PLAIN) -> Iterator[InProcessFileHost]:
    """A host with a device in each directory."""
    offload = ThreadPool(2)
    devices = [guarded_at(root) for root in roots]
    env = InProcessFileHost({device.device_id: device for device in devices}, offload, settings)
    try:
        yield env
    finally:
        env.close()
        for device in devices:
            device.close()
        offload.close()
