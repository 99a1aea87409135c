"""The control state behind the Raft log, with its recent commands for followers; and Raft as a ReplicatedLog.

Log entries are commands as `state_file.encode_command` writes them. Only Raft changes the state; other
threads read immutable values. Manual: docs/internals/cluster.md.
"""

import json
import threading
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from typing import Final, NoReturn

from app.adapters.cluster import state_file
from app.adapters.raft import MembersRefused, RaftError, RaftNode, RaftNotLeader, RaftOutcomeUnknown
from app.core import errors
from app.core.cluster import ClusterState, Outcome, apply
from app.core.cluster.key_deletion import destroyed_key_count
from app.core.cluster.state import FORMATS
from app.core.errors import Conflict, Corrupt, LaterRelease, StoreError, Unavailable
from app.core.limits import CONTROL_DELTAS_KEPT
from app.ports import cluster
from app.ports.cluster import LogStatus

Delta = tuple[int, bytes]
"""A version of the state, and the encoded command that led to it."""
_EMPTY: Final = ClusterState()


class ControlStateMachine:
    """app.adapters.raft.RaftStateMachine. A repeated command creates neither a version nor a delta."""

    def __init__(self, halt: Callable[[str], NoReturn]) -> None:
        """Create the state machine.

        `halt` ends the process. It is called for an entry or snapshot of a later release that this one cannot read.

        Skipping the entry would lead to another state than that of the other managers.
        """
        self._halt = halt
        self._state = _EMPTY
        self._deltas: deque[Delta] = deque(maxlen=CONTROL_DELTAS_KEPT)
        self._turn = threading.Lock()
        self._encoding = threading.Lock()  # separate, so that the log need not wait while a document is encoded
        self._codec = state_file.StateCodec()
        self._document: tuple[int, bytes] = (-1, b"")
        self._counted = _EMPTY.kms_keys, 0
        self._watchers: tuple[Callable[[], None], ...] = ()

    # --- called by Raft, one at a time

    def apply(self, entry: bytes) -> bytes:
        """Apply a command. Returns version and outcome, for `decode_result`."""
        try:
            command = state_file.decode_command(entry)
        except Corrupt as error:
            self._halt(f"the log has a command that this release cannot apply ({error}); start the later release again")
        state, outcome = apply(self._state, command)
        if state.formats > FORMATS:
            self._halt(f"{state_file.later_formats(state)}: start the later release again")
        if state.version != self._state.version:
            with self._turn:
                if state.version != self._state.version + 1:  # after a restore followers need the whole state
                    self._deltas.clear()
                else:
                    self._deltas.append((state.version, entry))
                self._state = state
            self._notify_watchers()
        return json.dumps([state.version, outcome.error, outcome.message]).encode()

    def destroyed_keys(self) -> int:
        """The number of destroyed KMS keys, for RaftOptions.erasures. Cheap while the keys do not change."""
        if self._counted[0] is not self._state.kms_keys:
            self._counted = self._state.kms_keys, destroyed_key_count(self._state)
        return self._counted[1]

    def snapshot(self) -> bytes:
        """The state as a document."""
        return self.document()[1]

    def restore(self, document: bytes) -> None:
        """Replace the state by that of a document. Raises Corrupt."""
        try:
            state = state_file.StateCodec().decode(document)
        except LaterRelease as error:
            self._halt(f"the log has a snapshot of a later release ({error}); start the later release again")
        with self._turn:
            self._state = state
            self._deltas.clear()
        self._notify_watchers()

    # --- called by any thread

    def state(self) -> ClusterState:
        """The state after the last entry applied here."""
        return self._state

    def document(self) -> Delta:
        """Version and document of the state. The document of a version is encoded once."""
        with self._encoding:
            state = self._state
            if self._document[0] != state.version:
                self._document = state.version, self._codec.encode(state)
            return self._document

    def entries_since(self, version: int) -> list[Delta] | None:
        """The commands after a version, in order. None when they are no longer kept or the version is unknown."""
        with self._turn:
            missing = self._state.version - version
            if missing == 0:
                return []
            if not version or missing < 0 or missing > len(self._deltas):
                return None
            return list(self._deltas)[-missing:]

    def watch(self, changed: Callable[[], None]) -> None:
        """Call `changed` after every change. Raft calls it, so it must return at once."""
        self._watchers = (*self._watchers, changed)

    def _notify_watchers(self) -> None:
        for changed in self._watchers:
            changed()


def decode_result(result: bytes) -> tuple[int, Outcome]:
    """Version and outcome from the result of `apply`. Raises Corrupt."""
    try:
        version, error, message = json.loads(result)
    except (ValueError, TypeError) as failure:
        raise Corrupt(f"not a result of the control state: {failure!r}") from failure
    return int(version), Outcome(error, message)


class RaftLog:
    """app.ports.cluster.ReplicatedLog on a Raft node, which it owns and closes."""

    def __init__(self, node: RaftNode) -> None:
        self._node = node

    def propose(self, entry: bytes, timeout_s: float) -> bytes:
        """See ReplicatedLog."""
        try:
            return self._node.propose(entry, timeout_s)
        except RaftError as error:
            raise _store_error(error) from error

    def read_barrier(self, timeout_s: float) -> None:
        """See ReplicatedLog."""
        try:
            self._node.read_barrier(timeout_s)
        except RaftError as error:
            raise _store_error(error) from error

    def status(self) -> LogStatus:
        """See ReplicatedLog. A leader without a quorum is not reported, because its state may be old."""
        status = self._node.status()
        leader = status.leader_id if status.has_quorum and status.leader_id else ""
        return LogStatus(leader, status.term, status.commit - status.applied, dict(status.members))

    def add_member(self, node_id: str, address: str, timeout_s: float) -> None:
        """See ReplicatedLog."""
        members = self._node.status().members
        if members.get(node_id) != address:
            self._change({**members, node_id: address}, timeout_s)

    def remove_member(self, node_id: str, timeout_s: float) -> None:
        """See ReplicatedLog. A leader that removes itself first transfers leadership and raises RaftNotLeader.

        The caller then repeats the call at the new leader.
        """
        status = self._node.status()
        if node_id not in status.members:
            return
        remaining = {name: address for name, address in status.members.items() if name != node_id}
        answering = {status.node_id, *(peer.node_id for peer in status.peers if peer.connected)} & remaining.keys()
        if status.leader_id == status.node_id and 2 * len(answering) <= len(remaining):
            silent = ", ".join(sorted(remaining.keys() - answering))
            raise Conflict(f"removing {node_id} would leave no quorum: no response from {silent}")
        if node_id == status.node_id and status.leader_id == node_id:
            self._transfer_leadership(timeout_s)
        self._change(remaining, timeout_s)

    def close(self) -> None:
        """See ReplicatedLog."""
        self._node.close()

    def resign(self, timeout_s: float) -> None:
        """Before a stop: pass the leadership on, so that the others need no election timeout. Raises StoreError."""
        status = self._node.status()
        if status.leader_id == status.node_id and any(peer.connected for peer in status.peers):
            with suppress(cluster.NotLeader):  # that is the purpose
                self._transfer_leadership(timeout_s)

    def _transfer_leadership(self, timeout_s: float) -> None:
        try:
            self._node.transfer_leadership(timeout_s)
        except RaftError as error:
            raise _store_error(error) from error
        raise cluster.NotLeader(self._node.status().leader_id or "")

    def _change(self, members: dict[str, str], timeout_s: float) -> None:
        try:
            self._node.change_members(members, timeout_s)
        except RaftError as error:
            raise _store_error(error) from error


def _store_error(error: RaftError) -> StoreError:
    if isinstance(error, RaftNotLeader):
        return cluster.NotLeader(error.leader_id or "")
    if isinstance(error, RaftOutcomeUnknown):
        return errors.OutcomeUnknown(str(error))
    return Conflict(str(error)) if isinstance(error, MembersRefused) else Unavailable(str(error))
