"""Keeps a new node out of a cluster that only some of its listed managers belong to. Manual: docs/reference/cluster.md.

A node is new until a majority of its listed managers has confirmed its cluster. Later it only warns, so that a
reinstalled manager cannot stop the existing nodes.
"""

from collections.abc import Callable
from typing import Final

from app.adapters.cluster.listed_managers import ManagedClusters
from app.core.errors import Conflict
from app.core.health import codes
from app.core.health.conditions import Condition
from app.operations.node.data_dir import DataDir
from app.runtime.durable_files import write_durably, write_volatile
from app.runtime.presence import exists

CHECK_SECONDS: Final = 5.0  # while the node is new
WATCH_SECONDS: Final = 60.0  # on gateways, always
_SETTLE_SECONDS: Final = 1.0  # a restore changes the id of a cluster, and its managers apply that one after another


class ManagerAgreement:
    """Compares the clusters of the `listed` managers, which `ask` queries."""

    def __init__(
        self, directory: DataDir, listed: int, ask: Callable[[], ManagedClusters], sleep: Callable[[float], object]
    ) -> None:
        self._directory = directory
        self._marker = directory.cluster / "unconfirmed"
        self._listed = listed
        self._ask = ask
        self._sleep = sleep
        self._disagreement = ""

    def admit(self, cluster_id: str) -> None:
        """Call it before the node accepts its first control state. Raises Conflict, and stops the node, if the managers
        disagree; also StoreError and OSError."""
        if self._listed > 1 and not self._is_confirmed(cluster_id):
            write_durably(self._marker, b"")

    def recheck(self, cluster_id: str) -> None:
        """Ask again if too few managers have responded so far. Raises as `admit`."""
        if cluster_id and exists(self._marker) and self._is_confirmed(cluster_id):
            self._marker.unlink()

    def watch(self) -> None:
        """Update `conditions`."""
        found = self._settled() if self._listed > 1 else ManagedClusters({})
        self._disagreement = str(found) if found.disagree else ""

    def conditions(self) -> list[Condition]:
        """Report managers of different clusters."""
        if not self._disagreement:
            return []
        return [codes.MANAGERS_DISAGREE(f"{codes.MANAGERS_DISAGREE.summary}: {self._disagreement}")]

    def _is_confirmed(self, cluster_id: str) -> bool:
        found = self._settled()
        if not found.disagree:
            return 2 * found.count(cluster_id) > self._listed
        reason = (
            f"the listed managers belong to different clusters: {found}. Stop the manager that was bootstrapped by "
            "mistake, or correct the setting managers"
        )
        if exists(self._marker):
            reason += f". This node has joined {cluster_id}; if that is the wrong one, empty its directories"
        write_volatile(self._directory.stop_reason, reason)
        raise Conflict(reason)

    def _settled(self) -> ManagedClusters:
        found = self._ask()
        if not found.disagree:
            return found
        self._sleep(_SETTLE_SECONDS)
        return ManagedClusters({**found.by_address, **self._ask().by_address})
