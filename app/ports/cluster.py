"""The ports of the cluster: control state, heartbeats, manager membership, replicated log, backup targets, counters.

The control state changes only by commands, applied in one order by `core.cluster.apply`. A reader's state is at most
one second behind the last acknowledged command. See docs/internals/cluster.md.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import NamedTuple, Protocol

from app.core.cluster import ClusterState, Command, Outcome
from app.core.errors import Unavailable
from app.core.placement.cluster_map import NodeHealth, NodeRelease, NodeReport


class Cluster(Protocol):
    """The control state of this cluster, read and changed. `state` is cheap and never blocks."""

    def state(self) -> ClusterState:
        """The newest state known to this process."""

    def submit(self, command: Command) -> Outcome:
        """The outcome of a command: whether it took effect, and why not. The command is durable on return.

        A command id seen before returns its first outcome. Raises Unavailable when this process only follows the
        state, or cannot write.
        """

    def close(self) -> None: ...


class HeartbeatClient(Protocol):
    """Sends this node's heartbeats to the managers and keeps their view of all nodes. Nothing is durable."""

    def send_heartbeat(self, report: NodeReport) -> None:
        """Send this node's report. Raises Unavailable when no manager responds; the next heartbeat tries again."""

    def health(self) -> Mapping[str, NodeHealth]:
        """Health by node id, from the last response of a manager; {} before the first. Nodes that never sent a
        heartbeat are absent."""
        ...


@dataclass(frozen=True, slots=True)
class ManagerNode:
    """A manager's addresses. One of them is "" while a membership change is incomplete: `grpc_address` of a voting
    member that is not announced yet, `raft_address` of an announced one that votes no more. Repeat the change to
    finish it."""

    node_id: str
    grpc_address: str
    raft_address: str


@dataclass(frozen=True, slots=True)
class QuorumStatus:
    """The state of the managers' quorum as the manager `reported_by` sees it.

    `leader`: a node id, "" when that manager hears none. `behind`: committed log entries it has not applied.
    """

    reported_by: str
    leader: str
    version: int
    term: int
    behind: int
    nodes: tuple[ManagerNode, ...]
    cluster_id: str


class ManagerRegistry(Protocol):
    """Manager membership. Each step of a change may be repeated, so an interrupted change is simply made again."""

    def managers(self) -> QuorumStatus:
        """The view of one manager that responds. Raises Unavailable when none does."""
        ...

    def add_manager(self, node: ManagerNode) -> QuorumStatus:
        """Make a manager a voting member once it has caught up, and announce its address. Does nothing for a member
        with the same addresses. Raises Conflict, Unavailable."""
        ...

    def remove_manager(self, node_id: str) -> QuorumStatus:
        """Remove a manager's vote and its address. Does nothing when there is no such manager. Raises Conflict,
        Unavailable."""
        ...

    def manager_releases(self) -> Mapping[str, NodeRelease | None]:
        """The release of each manager, None for one that does not respond. Blocks for a bounded time."""
        ...


# The replicated log: a majority of managers stores commands in one order, and each manager applies them alike.


class NotLeader(Unavailable):
    """Another manager leads, or none. `leader`: the node id of the leader that this manager follows, "" when it hears
    none."""

    def __init__(self, leader: str) -> None:
        super().__init__(
            f"{leader} is the leader" if leader else "no leader: a majority of the managers must be up and connected"
        )
        self.leader = leader


@dataclass(frozen=True, slots=True)
class LogStatus:
    """One manager's view of the replicated log.

    `leader`: a node id, "" while none is heard. `behind`: committed entries not applied here. `members`: Raft
    addresses by node id, this manager included.
    """

    leader: str
    term: int
    behind: int
    members: Mapping[str, str] = field(default_factory=dict)


class StateMachine(Protocol):
    """The state that the log's entries build. Called from one thread; equal entries give equal bytes on every
    manager."""

    def apply(self, entry: bytes) -> bytes:
        """The result of an entry, returned to its proposer. Never raises."""
        ...

    def snapshot(self) -> bytes:
        """The whole state after the entries applied so far."""
        ...

    def restore(self, snapshot: bytes) -> None:
        """Replace the state by a snapshot. Raises Corrupt."""


class CommittedState(Protocol):
    """The state of the entries applied here, for readers on any thread."""

    def state(self) -> ClusterState:
        """The state after the newest entry applied here."""
        ...

    def document(self) -> tuple[int, bytes]:
        """The version of the whole state, and its document."""
        ...

    def entries_since(self, version: int) -> list[tuple[int, bytes]] | None:
        """(version, entry) of every version after this one. None when those entries are no longer kept, or when the
        version is of another history."""
        ...


class ReplicatedLog(Protocol):
    """A manager's replicated log. Every method may be called from any thread."""

    def propose(self, entry: bytes, timeout_s: float) -> bytes:
        """The state machine's result, after the entry is durable on a majority. Raises NotLeader (nothing was
        appended), OutcomeUnknown; propose the entry again then, under the same command id."""
        ...

    def read_barrier(self, timeout_s: float) -> None:
        """Return when every entry acknowledged before the call is applied here. Raises Unavailable when no majority
        confirms it within `timeout_s`."""

    def status(self) -> LogStatus: ...

    def add_member(self, node_id: str, address: str, timeout_s: float) -> None:
        """Add a member, durable on a majority of the larger membership. Does nothing for a member with the same
        address. Raises NotLeader, OutcomeUnknown, Conflict while another membership change is under way."""

    def remove_member(self, node_id: str, timeout_s: float) -> None:
        """Remove a member; does nothing when it is none. Raises as `add_member`, and Conflict when no majority of the
        remaining members would respond."""

    def close(self) -> None: ...


# Backup targets.


# Requests and bytes per limited scope, counted by all workers of a node together.


class SharedCounters(Protocol):
    """Counters shared by the workers of a node. No call waits for another worker; a worker's counts outlive it."""

    def cell(self, key: str) -> int:
        """The cell that counts the scope `key`: the same in every worker until the node restarts."""
        ...

    def add(self, cell: int, requests: int, size: int) -> None:
        """Add requests and bytes. Negative values correct an earlier overcount."""

    def total(self, cell: int) -> tuple[int, int]:
        """(requests, bytes) of all workers so far; at most a moment old."""
        ...

    def gateway_count(self) -> int:
        """Gateways that are up, this one included, by the last heartbeat response; 1 before the first."""
        ...


class Survivors(NamedTuple):
    """The newest control state that has arrived from the nodes of a cluster, and the version that each node has."""

    state: ClusterState
    versions: Mapping[str, int]
