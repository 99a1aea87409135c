"""Configuration, state machine, status and errors of the replicated log. `RaftNode` (node.py) starts a member."""

from collections.abc import Callable, Mapping
from concurrent.futures import Future, InvalidStateError
from dataclasses import dataclass, field
from enum import StrEnum
from pathlib import Path
from typing import Any, Protocol

from app.core import limits


class RaftStateMachine(Protocol):
    """The replicated state machine. Its methods are called one at a time, but from different threads."""

    def apply(self, command: bytes) -> bytes:
        """Apply a command; its result. It must be the same on every node: no clock, no randomness, no I/O.

        It must not raise. If it does, the command counts as applied without effect, and its caller gets MachineFault.
        """

    def snapshot(self) -> bytes:
        """The whole state, at most RAFT_SNAPSHOT_BYTES_MAX bytes."""

    def restore(self, state: bytes) -> None:
        """Replace the whole state by one that `snapshot` returned, perhaps on another node."""


class StartMode(StrEnum):
    """What a node does in an empty directory. A directory that has a log is resumed in every mode."""

    RESUME = "resume"  # raise NotBootstrapped
    BOOTSTRAP = "bootstrap"  # create a cluster of this node and RaftConfig.peers
    JOIN = "join"  # wait without a vote until a leader adds this node


@dataclass(frozen=True, slots=True)
class RaftConfig:
    """Configuration of one node. Addresses are "host:port".

    `peers` (id -> address) is used only by BOOTSTRAP, where every node must have the same, and by JOIN, as the members
    to contact. Afterwards the members are in the log. `secret` is the key of the mutual TLS between members; None is
    for tests on loopback. A node id whose directory was lost must never be used again: join under a new one.
    """

    node_id: str
    bind: str
    directory: Path
    secret: bytes | None = field(repr=False)
    peers: Mapping[str, str] = field(default_factory=dict)
    advertise: str | None = None  # the address for other members; `bind` when None
    start: StartMode = StartMode.RESUME
    secondary_secret: bytes = field(default=b"", repr=False)  # also accepted from members, during a rotation
    election_ms: int = limits.RAFT_ELECTION_MS  # an election begins after one to two times this without a leader
    compact_entries: int = limits.RAFT_COMPACT_ENTRIES
    locate: Callable[[str], str | None] = lambda _: None  # an address of a node id that overrides the log's; may block

    @property
    def address(self) -> str:
        """The address at which other members reach this node."""
        return self.advertise or self.bind


class RaftRole(StrEnum):
    LEADER = "leader"
    FOLLOWER = "follower"
    CANDIDATE = "candidate"
    WAITING = "waiting"  # without a vote: the node is joining, or was removed


@dataclass(frozen=True, slots=True)
class PeerStatus:
    """Another member as seen by this node. Only a leader knows `match` (its last known entry) and `lag` (entries)."""

    node_id: str
    address: str
    connected: bool
    match: int | None
    lag: int | None


@dataclass(frozen=True, slots=True)
class RaftStatus:
    """The state of a node at one moment."""

    node_id: str
    role: RaftRole
    term: int
    leader_id: str | None
    commit: int
    applied: int
    members: Mapping[str, str]  # id -> address, this node included
    peers: tuple[PeerStatus, ...]
    has_quorum: bool  # a majority responds to this leader, or this follower hears its leader
    no_quorum_reason: str | None  # for operators; None with a quorum


class RaftError(Exception):
    """Base class of the errors of the replicated log."""


class RaftNotLeader(RaftError):
    """The command was not and will not be applied. Retry at `leader_id`, or after an election when that is None."""

    def __init__(self, leader_id: str | None, reason: str = "") -> None:
        super().__init__(reason or (f"the leader is {leader_id}" if leader_id else "no leader is known"))
        self.leader_id = leader_id


class RaftOutcomeUnknown(RaftError):
    """The command may have been applied, or may still be. Retry with the same request id."""


class RaftUnavailable(RaftError):
    """The command was not applied: too many commands wait, it is too large, or the node is closed."""


class MembersRefused(RaftError):
    """The change of members is not allowed. The text says why."""


class MachineFault(RaftError):
    """The state machine raised an exception, which is a bug. The command counts as applied without effect."""


class StartRefused(RaftError):
    """The node cannot start. The text says why and what to do."""


class NotBootstrapped(StartRefused):
    """The directory is empty, and the start mode is RESUME."""


class RaftCorrupt(StartRefused):
    """A file is damaged in a way that no crash explains. Starting could lose acknowledged commands."""


class WrongLibrary(StartRefused):
    """The installed pysyncobj is not the tested release."""


Waiter = Future[Any]
"""The result of a request to the Raft thread. Its caller may cancel it at any time."""

StartCommand = Callable[[Callable[[], object]], Waiter]
"""Begins to apply a command. If the result is not ready on return, the Raft thread is woken when it is."""


def run_at_once(apply: Callable[[], object]) -> Waiter:
    """A StartCommand without threads, for the simulator."""
    done: Waiter = Future()
    done.set_result(apply())
    return done


def set_waiter_result(waiter: Waiter, value: Any) -> None:
    """Set the result, unless the caller has cancelled."""
    try:
        waiter.set_result(value)
    except InvalidStateError:
        return


def set_waiter_error(waiter: Waiter, error: RaftError) -> None:
    """Set the error, unless the caller has cancelled."""
    try:
        waiter.set_exception(error)
    except InvalidStateError:
        return
