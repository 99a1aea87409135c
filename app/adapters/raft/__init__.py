"""The managers' replicated log: Raft by pysyncobj, with the parts replaced that could lose data.

- Commands are bytes, which a state machine applies. Nothing here reads them.
- It runs in a process of its own, without gevent: a thread that cannot run for 0.3 s causes an election.
- pysyncobj_pin must be imported before anything of the library.

Manual: docs/internals/cluster.md.
"""

from app.adapters.raft.node import RaftNode
from app.adapters.raft.types import (
    MachineFault,
    MembersRefused,
    NotBootstrapped,
    PeerStatus,
    RaftConfig,
    RaftCorrupt,
    RaftError,
    RaftNotLeader,
    RaftOutcomeUnknown,
    RaftRole,
    RaftStateMachine,
    RaftStatus,
    RaftUnavailable,
    StartMode,
    StartRefused,
    WrongLibrary,
)

__all__ = [
    "MachineFault",
    "MembersRefused",
    "NotBootstrapped",
    "PeerStatus",
    "RaftConfig",
    "RaftCorrupt",
    "RaftError",
    "RaftNode",
    "RaftNotLeader",
    "RaftOutcomeUnknown",
    "RaftRole",
    "RaftStateMachine",
    "RaftStatus",
    "RaftUnavailable",
    "StartMode",
    "StartRefused",
    "WrongLibrary",
]
