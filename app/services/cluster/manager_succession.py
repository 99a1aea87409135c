"""A manager that returns with an empty directory and a new name, at the same address, replaces its predecessor."""

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING

from app.core.errors import StoreError
from app.ports.cluster import ManagerNode, QuorumStatus

if TYPE_CHECKING:
    from app.services.cluster.control_plane import ManagerMember


def predecessors(node_id: str, members: Sequence["ManagerNode | ManagerMember"]) -> list[str]:
    """The other members with the address of this one; none unless it votes. An interrupted removal leaves a member
    that has only its control address."""
    own = next((member for member in members if member.node_id == node_id and member.raft_address), None)
    if own is None:
        return []
    return [
        member.node_id
        for member in members
        if member is not own
        and (
            member.raft_address == own.raft_address if member.raft_address else member.grpc_address == own.grpc_address
        )
    ]


class ManagerCatchUp:
    """Decides whether a manager has caught up, so that the next one may stop. Both functions raise StoreError."""

    def __init__(self, own_status: Callable[[], QuorumStatus], acknowledged_version: Callable[[], int]) -> None:
        self._own_status = own_status
        self._acknowledged_version = acknowledged_version
        self._wanted_version: int | None = None

    def obstacle(self) -> str | None:
        """Why the manager has not caught up; None if it has."""
        try:
            if self._wanted_version is None:
                self._wanted_version = self._acknowledged_version()
            status = self._own_status()
        except StoreError:  # its text names addresses, and /ready is public
            self._wanted_version = None
            return "no majority of the managers responds"
        if not status.leader or not any(
            node.node_id == status.reported_by and node.raft_address for node in status.nodes
        ):
            self._wanted_version = None
            return "this manager does not vote under a leader yet"
        if status.version < self._wanted_version:
            return "this manager has not received the complete control state yet"
        if names := predecessors(status.reported_by, status.nodes):
            return f"its predecessor {names[0]} has not been removed yet"
        return None
