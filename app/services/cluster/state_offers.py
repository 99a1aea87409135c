"""The states that surviving nodes offer to a manager that has none yet."""

from dataclasses import dataclass, field
from typing import Final

from app.core.limits import CONTROL_NODES_MAX

_CLUSTERS_MAX: Final = 4  # that share one secret; each takes up to CONTROL_MESSAGE_BYTES_MAX


@dataclass(slots=True)
class OfferedState:
    """The offers of one cluster.

    `versions`: by node id. `document`: the newest state that has arrived, compressed; `version` is its version."""

    versions: dict[str, int] = field(default_factory=dict)
    version: int = 0
    document: bytes = b""


class StateOffers:
    """Kept in memory, because nodes repeat their offers. Not thread-safe."""

    def __init__(self) -> None:
        self.by_cluster: dict[str, OfferedState] = {}

    def record(self, cluster_id: str, node_id: str, version: int, document: bytes) -> bool:
        """Returns whether the node should repeat its offer with the document."""
        if cluster_id not in self.by_cluster and len(self.by_cluster) >= _CLUSTERS_MAX:
            return False
        offered = self.by_cluster.setdefault(cluster_id, OfferedState())
        if len(offered.versions) < CONTROL_NODES_MAX:
            offered.versions[node_id] = version
        if document and version > offered.version:
            offered.version, offered.document = version, document
        return version > offered.version
