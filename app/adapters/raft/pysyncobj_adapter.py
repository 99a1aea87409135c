"""pysyncobj 0.3.17 with readable names: the only file that uses private names of the library.

Each replaced method of the library calls a method of raft.py. These parts are still the library's: the tick, elections
and votes, the commit rule, stepping down.
"""

import os
import threading
from collections.abc import Mapping
from typing import Any

from app.adapters.raft import pysyncobj_pin  # isort: skip - it verifies what the next lines import

import pysyncobj.syncobj as library
from pysyncobj.config import SyncObjConf
from pysyncobj.node import Node
from pysyncobj.pipe_notifier import PipeNotifier
from pysyncobj.transport import Transport as LibraryTransport

pysyncobj_pin.disable_pickle()

__all__ = ["CANDIDATE", "FOLLOWER", "LEADER", "LibraryTransport", "Peer", "PySyncObjAdapter", "configuration", "now"]

FOLLOWER, CANDIDATE, LEADER = 0, 1, 2
Peer = Node
"""A member. Peers with the same id are equal."""


class _Notifier(PipeNotifier):  # type: ignore[misc]
    """The library's pipe, which the library itself never closes. Any thread may notify, also after `close`."""

    def __init__(self, poller: Any) -> None:
        super().__init__(poller)
        self._lock = threading.Lock()  # the number of a closed descriptor may already belong to another file
        self._is_closed = False

    def notify(self) -> None:
        with self._lock:
            if not self._is_closed:
                super().notify()

    def close(self) -> None:
        with self._lock:
            self._is_closed = True
            os.close(self._PipeNotifier__pipeR)
            os.close(self._PipeNotifier__pipeW)


def now() -> float:
    """Monotonic seconds, by the library's clock, which the simulator in tests/raft replaces."""
    return float(library.monotonicTime())


def configuration(election_s: float) -> Any:
    """The library's settings. An election begins after `election_s` to twice that without a leader."""
    return SyncObjConf(
        autoTick=False,
        raftMinTimeout=election_s,
        raftMaxTimeout=2 * election_s,
        appendEntriesPeriod=election_s / 4,
        leaderFallbackTimeout=1.5 * election_s,
        connectionTimeout=10 * election_s,
        connectionRetryTime=election_s / 3,
        appendEntriesUseBatch=True,
        commandsWaitLeader=False,
        dynamicMembershipChange=False,
        journalFile=None,
        fullDumpFile=None,
        useFork=False,
    )


class PySyncObjAdapter(library.SyncObj):  # type: ignore[misc]
    """pysyncobj's node. Subclasses define the methods that replace the library's."""

    _SyncObj__newAppendEntriesTime = 0.0  # the library's constructor reads all fields before it sets this one

    def __init__(self, node_id: str, journal: Any, transport: Any, conf: Any) -> None:
        create = library.createJournal
        library.createJournal = lambda _: journal
        try:
            super().__init__(Peer(node_id), [], conf, nodeClass=Peer, transport=transport)
        finally:
            library.createJournal = create

    # --- fields

    log: Any = property(lambda self: self._SyncObj__raftLog)
    me: Any = property(lambda self: self._SyncObj__selfNode)
    others: Any = property(lambda self: self._SyncObj__otherNodes)
    connected: Any = property(lambda self: self._SyncObj__connectedNodes)
    role: Any = property(lambda self: self._SyncObj__raftState)
    term: Any = property(lambda self: self._SyncObj__raftCurrentTerm)
    next_index: Any = property(lambda self: self._SyncObj__raftNextIndex)
    match_index: Any = property(lambda self: self._SyncObj__raftMatchIndex)
    answered: Any = property(lambda self: self._SyncObj__lastResponseTime)
    no_op_index: Any = property(lambda self: self._SyncObj__noopIDx)
    settings: Any = property(lambda self: self._SyncObj__conf)
    random_timeout: Any = property(lambda self: self._SyncObj__generateRaftTimeout)

    def _field(name: str) -> Any:  # noqa: N805 - a function of the class body
        key = f"_SyncObj__{name}"
        return property(lambda self: getattr(self, key), lambda self, value: setattr(self, key, value))

    leader: Any = _field("raftLeader")
    commit: Any = _field("raftCommitIndex")
    applied: Any = _field("raftLastApplied")
    election_at: Any = _field("raftElectionDeadline")
    leader_commit: Any = _field("leaderCommitIndex")
    transferring: Any = _field("transferInProgress")
    heartbeat_at: Any = _field("newAppendEntriesTime")
    del _field

    # --- methods of the library

    def set_term(self, term: int, voted_for: str | None) -> None:
        """Set term and vote. Durable on return."""
        self._SyncObj__setCurrentTerm(term, voted_for)

    def set_role(self, role: int) -> None:
        """Set the role. The library then calls `onStateChanged` of its settings."""
        self._SyncObj__setState(role)

    def set_others(self, node_ids: set[str]) -> None:
        """Set the voting members except this node."""
        peers = {Peer(node_id) for node_id in node_ids}
        for peer in self.others - peers:
            self.match_index.pop(peer, None)
            self.next_index.pop(peer, None)
        for peer in peers - self.others:
            self.next_index.setdefault(peer, self.log.last + 1)
            self.match_index.setdefault(peer, 0)
            self.answered[peer] = now()
        self._SyncObj__otherNodes = peers

    def notifier(self) -> Any:
        """A pipe whose `notify` ends the wait of the current tick. The caller closes it after the last tick."""
        return _Notifier(self._poller)

    def library_vote(self, peer: Any, message: Mapping[str, Any]) -> None:
        """Handle a vote request, a vote or a `timeout_now` as the library does."""
        super()._SyncObj__onMessageReceived(peer, message)

    def library_lead(self) -> None:
        """Become leader as the library does: reset the indexes, append a no-op entry, send heartbeats."""
        super()._SyncObj__onBecomeLeader()

    # --- replaced methods of the library, which calls them by these names

    def _SyncObj__onMessageReceived(self, peer: Any, message: Any) -> None:  # noqa: N802
        self.received(peer, message)

    def _SyncObj__onBecomeLeader(self) -> None:  # noqa: N802
        self.became_leader()

    def _SyncObj__sendAppendEntries(self) -> None:  # noqa: N802
        self.heartbeat_at = now() + self.settings.appendEntriesPeriod
        self.replicate()

    def _SyncObj__applyLogEntries(self) -> bool:  # noqa: N802
        self.apply_committed()
        return False

    def _SyncObj__tryLogCompaction(self) -> None:  # noqa: N802
        self.compact()

    def _SyncObj__onNodeConnected(self, peer: Any) -> None:  # noqa: N802
        self.connected.add(peer)
        self.peer_connected(peer)

    def _checkCommandsToApply(self) -> None:  # noqa: N802
        self.take_proposals()
