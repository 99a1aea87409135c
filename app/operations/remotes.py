"""Builds the clients of other S3 servers."""

import time
from typing import Final

import gevent

from app.adapters.kms.local import Sealer
from app.adapters.remotes import RemoteClients, RemoteClocks
from app.ports.cluster import Cluster


def remote_clients(cluster: Cluster, sealer: Sealer) -> RemoteClients:
    """A process has one of these. It takes little memory before the first request."""
    return RemoteClients(cluster.state, sealer.unseal, CLOCKS)


def _minute_of_day() -> int:
    now = time.localtime()
    return now.tm_hour * 60 + now.tm_min


CLOCKS: Final = RemoteClocks(_minute_of_day, time.monotonic, gevent.sleep, time.time)
