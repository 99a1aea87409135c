"""The heartbeats of all nodes, as a manager's admin process fetches them from the leader."""

from collections.abc import Mapping
from contextlib import suppress
from time import monotonic
from typing import Final

import gevent

from app.adapters.cluster.client import RemoteCluster
from app.core import limits
from app.core.errors import Unavailable
from app.core.placement.cluster_map import NodeHealth, NodeReport
from app.services.cluster.census_exchange import without_settled_losses
from app.services.cluster.stop_check import StopCheck

_POLL_SECONDS: Final = 0.5


class ObservedNodes:
    """app.ports.cluster.HeartbeatClient that forgets heartbeats once they are too old to show that a node is up."""

    def __init__(self, cluster: RemoteCluster) -> None:
        self._cluster = cluster
        self._fetched_s = float("-inf")
        self._devices = cluster.state().placement.devices  # as of the last attempt to fetch

    def refresh(self) -> None:
        """Fetch the heartbeats, if there is a leader."""
        devices = self._cluster.state().placement.devices
        with suppress(Unavailable):  # the heartbeats become too old, and then no node counts as up
            self._fetch()
        self._devices = devices

    def is_current(self) -> bool:
        return monotonic() - self._fetched_s <= limits.HEARTBEAT_SECONDS_MAX

    def health(self) -> Mapping[str, NodeHealth]:
        """See HeartbeatClient. After a change of the devices it fetches first, because a host that was just marked in
        is still down in earlier heartbeats."""
        if self._cluster.state().placement.devices != self._devices:
            self.refresh()
        return self._known()

    def _known(self) -> Mapping[str, NodeHealth]:
        return without_settled_losses(self._cluster.state(), self._cluster.health()) if self.is_current() else {}

    def send_heartbeat(self, report: NodeReport) -> None:
        """See HeartbeatClient."""
        self._cluster.send_heartbeat(report)

    def stop_check(self) -> StopCheck:
        """Wait for new heartbeats, because a node that was just stopped still counts as up. Raises Unavailable."""
        self._cluster.read_barrier()
        before = {name: one.seen_ms for name, one in self._fetch().items()}
        deadline_s = monotonic() + 3 * limits.HEARTBEAT_SECONDS
        while True:
            gevent.sleep(_POLL_SECONDS)
            health = self._fetch()
            confirmed = {name for name, one in health.items() if one.seen_ms != before.get(name)}
            if (
                health and all(name in confirmed for name, one in health.items() if one.up)
            ) or monotonic() > deadline_s:
                return StopCheck(self._cluster.state(), health, self._cluster.manager_releases(), confirmed)

    def _fetch(self) -> Mapping[str, NodeHealth]:
        self._cluster.fetch_health()
        self._fetched_s = monotonic()
        return self._known()
