"""The heartbeat of a gateway: where it serves, whether it can, and how safe its database is."""

from collections.abc import Callable
from dataclasses import replace
from time import monotonic
from typing import Final

from app.adapters.cluster.client import RemoteCluster
from app.core import limits
from app.core.errors import StoreError
from app.core.placement.cluster_map import NodeReport
from roles.gateway_urls import OwnUrls
from roles.process import WorkerProcess, now_ms

_REPLICAS_SECONDS: Final = 30.0


class GatewayHeartbeat:
    """Starts at once. The checks run in tasks of their own, so that a database that hangs delays no heartbeat."""

    def __init__(self, running: WorkerProcess, cluster: RemoteCluster) -> None:
        self._running = running
        self._cluster = cluster
        self._urls = OwnUrls(running.config)
        self._unready = "it is starting"
        self._checking_since: float | None = None
        self._database = ""
        self._replicas = 0
        running.run_every("heartbeat", limits.HEARTBEAT_SECONDS, self._beat)

    def watch(self, unready: Callable[[], str]) -> None:
        """Report the database from now on, and `unready()`: the reason of /ready, "" while the gateway is ready."""

        def check() -> None:
            self._checking_since = monotonic()
            self._unready = unready()
            self._checking_since = None

        self._running.run_every("readiness", limits.HEARTBEAT_SECONDS, check).run_now()
        self._running.run_every("replicas", _REPLICAS_SECONDS, self._count_replicas).run_now()

    def _count_replicas(self) -> None:
        settings = self._running.config.settings
        if not settings.metadata_url:
            self._database = f"SQLite on {settings.node_id}"
            return
        from app.adapters.metadata import mysql, mysql_replicas  # 11 MiB that a gateway on SQLite does not need

        address = mysql.parse_mysql_url(settings.metadata_url)
        try:
            self._replicas = settings.metadata_replicas or mysql_replicas.count_replicas(address)
        except StoreError:
            self._replicas = 0  # the readiness check reports the failure
        self._database = str(address)

    def _beat(self) -> None:
        settings, unready = self._running.config.settings, self._unready
        if self._checking_since is not None and monotonic() - self._checking_since > limits.HEARTBEAT_SECONDS_MAX:
            unready = "the database does not respond"
        epoch, address = self._cluster.state().placement.current.epoch, settings.advertise or str(settings.s3_bind)
        report = NodeReport(settings.node_id, "metadata", now_ms(), epoch, address, **self._urls.find()._asdict())
        self._cluster.send_heartbeat(
            replace(
                report,
                directory=bool(settings.ldap_url),
                unready=unready[: limits.NODE_NAME_CHARS_MAX],
                database=self._database[: limits.NODE_NAME_CHARS_MAX],
                database_replicas=self._replicas,
            )
        )
