"""One member of the replicated log: starts it, and serves callers of any thread.

All of Raft runs in one thread; callers hand it requests and wait. A second thread applies commands, so that a slow one
delays no heartbeat. An error of the disk ends the process, because the content of the log's files is unknown then.
The algorithm is in raft.py, the manual in docs/internals/cluster.md.
"""

import fcntl
import logging
import os
import threading
from collections.abc import Callable, Mapping
from concurrent.futures import Future, ThreadPoolExecutor, wait
from concurrent.futures import TimeoutError as FutureTimeout
from contextlib import ExitStack, closing
from typing import Any, NoReturn

from app.adapters.node_tls import create_identity, socket_context
from app.adapters.raft.log import DirectoryDisk, Incarnations, open_log
from app.adapters.raft.pysyncobj_adapter import CANDIDATE, LEADER, now
from app.adapters.raft.raft import Raft, RaftOptions
from app.adapters.raft.transport import Transport, TransportSettings
from app.adapters.raft.types import (
    PeerStatus,
    RaftConfig,
    RaftOutcomeUnknown,
    RaftRole,
    RaftStateMachine,
    RaftStatus,
    RaftUnavailable,
    StartMode,
    StartRefused,
)
from app.core import limits
from app.core.callbacks import always_zero
from app.runtime.durable_files import make_directory

EXIT_DISK = 70
"""The process's exit code after an error of the disk or of Raft itself (EX_SOFTWARE)."""
_TICKS_PER_ELECTION = 15
_IDLE_TICKS_MAX = 8  # in one wait: more than pass between two heartbeats
_STATUS_SECONDS = 0.02
_LOG = logging.getLogger("zapfs.raft")


class RaftNode:
    """A running member, from its creation until `close`. The process must not fork meanwhile.

    `entropy(n)` returns n random bytes. `erasures`: see RaftOptions. Raises StartRefused.
    """

    def __init__(
        self,
        config: RaftConfig,
        machine: RaftStateMachine,
        entropy: Callable[[int], bytes],
        erasures: Callable[[], int] = always_zero,
    ) -> None:
        election_s = config.election_ms / 1000
        members = dict(config.peers) | {config.node_id: config.address}
        with ExitStack() as refused:
            self._lock_fd = _lock_directory(config)
            refused.callback(os.close, self._lock_fd)
            disk = refused.enter_context(closing(DirectoryDisk(config.directory)))
            incarnations = Incarnations(disk, entropy)
            stored = open_log(disk, _die, config.start, members)
            self._transport = Transport(_transport_settings(config, incarnations), election_s / 3, _LOG.error, _die)
            refused.pop_all()
        self._notifier: Any = None
        self._woken = False
        self._machine_thread = ThreadPoolExecutor(1, "raft-machine")
        self._tick_s = election_s / _TICKS_PER_ELECTION
        self._patience_s = 0.0
        self._core = Raft(
            config.node_id,
            machine,
            (disk, *stored),
            self._transport,
            RaftOptions(election_s, config.compact_entries, _die, self._wake, _LOG.error, erasures, self._start),
        )
        if config.start is StartMode.JOIN and self._core.membership.has_no_members:
            self._transport.set_peers({name: at for name, at in config.peers.items() if name != config.node_id})
        self._notifier = self._core.notifier()
        self._transport.attach(self._core._poller)
        self._reporter = StatusReporter(self._core, config.node_id)
        self._closing = False
        self._thread = threading.Thread(target=self._run, name="raft", daemon=True)
        self._thread.start()

    # --- callers

    def propose(self, command: bytes, timeout_s: float) -> bytes:
        """Apply a command; its result, once a majority has the command durably and this node has applied it.

        Raises RaftNotLeader and RaftUnavailable (it was not applied), RaftOutcomeUnknown (it may have been),
        MachineFault.
        """
        if len(command) > limits.RAFT_COMMAND_BYTES_MAX:
            raise RaftUnavailable(f"the command has {len(command)} bytes; the limit is {limits.RAFT_COMMAND_BYTES_MAX}")
        result: bytes = self._request("command", command, timeout_s)
        return result

    def read_barrier(self, timeout_s: float) -> int:
        """Wait until this leader has applied every command that any node acknowledged before the call (ReadIndex).

        Returns the applied index. Raises RaftNotLeader, RaftUnavailable.
        """
        try:
            index: int = self._request("read", None, timeout_s)
        except RaftOutcomeUnknown as error:
            raise RaftUnavailable(
                self.status().no_quorum_reason or "no majority confirmed this leader in time"
            ) from error
        return index

    def change_members(self, members: Mapping[str, str], timeout_s: float) -> None:
        """Set the members (id -> address). One call may add one, remove one, or change the address of one.

        A new member catches up before it gets a vote. To replace a member, add the new one first. The leader cannot
        remove itself: call `transfer_leadership` first. Raises MembersRefused, RaftNotLeader, RaftUnavailable,
        RaftOutcomeUnknown.
        """
        self._request("members", dict(members), timeout_s)

    def transfer_leadership(self, timeout_s: float) -> None:
        """Make the most advanced other member the leader. Raises RaftNotLeader, and RaftUnavailable when none takes
        over."""
        stopped = threading.Event()
        unsubscribe = self._reporter.when_leader_changes(stopped.set)
        try:
            if self._request("transfer", None, timeout_s) is None:
                raise RaftUnavailable("no other member has every committed entry")
            if not stopped.wait(timeout_s):
                raise RaftUnavailable("the other member did not become leader in time")
        finally:
            unsubscribe()

    def status(self) -> RaftStatus:
        """The status of this node, at most 20 ms old. Never blocks."""
        return self._reporter.status

    def subscribe(self, callback: Callable[[int], None]) -> Callable[[], None]:
        """Call `callback(applied index)` after every batch of applied commands. Returns a function that unsubscribes.

        The Raft thread calls it: it must be short and must not raise.
        """
        self._core.applied_hooks.append(callback)
        return lambda: self._core.applied_hooks.remove(callback)

    def close(self) -> None:
        """Stop the member. Idempotent."""
        if self._closing:
            return
        self._closing = True
        self._wake()
        self._thread.join()
        os.close(self._lock_fd)

    def _request(self, kind: str, payload: Any, timeout_s: float) -> Any:
        if self._closing:
            raise RaftUnavailable("this node is closed")
        if self._core.waiting() >= limits.RAFT_WAITING_MAX:
            raise RaftUnavailable("too many commands are waiting")
        waiter: Future[Any] = Future()
        self._core.submit(kind, payload, waiter)
        try:
            return waiter.result(timeout_s)
        except FutureTimeout as error:
            waiter.cancel()
            raise RaftOutcomeUnknown(self.status().no_quorum_reason or "not confirmed in time") from error

    # --- the Raft thread

    def _wake(self) -> None:
        if self._notifier is None or self._woken:
            return
        self._woken = True
        try:
            self._notifier.notify()
        except BlockingIOError:
            return  # the pipe is full, so the thread will wake anyway

    def _start(self, apply: Callable[[], object]) -> Future[Any]:
        """Most commands end at once, so each tick waits for them, but only for the length of a tick in total."""
        began = now()
        applying = self._machine_thread.submit(apply)
        if not wait([applying], max(0.0, self._patience_s)).done:
            applying.add_done_callback(lambda _: self._wake())
        self._patience_s -= now() - began
        return applying

    def _run(self) -> None:
        try:
            while not self._closing:
                self._woken = False
                self._patience_s = self._tick_s
                began_s = now()
                self._transport.tick()
                wait_s = max(self._tick_s, min(self._core.idle_seconds(), _IDLE_TICKS_MAX * self._tick_s))
                self._core.tick(wait_s)
                self._reporter.refresh()
                if (late_s := now() - began_s - wait_s) > self._tick_s:
                    self._core.discount_stall(late_s)
        except Exception:  # noqa: BLE001 - the top of the thread
            # The state in memory may be wrong now. The log on disk is not: a new process starts from it.
            _LOG.exception("the Raft thread failed")
            _die("the Raft thread failed")
        self._machine_thread.shutdown()  # first, because it wakes this thread through a pipe
        self._core.fail_waiting("this node was closed")
        self._core.reads.fail()
        self._core.destroy()
        self._notifier.close()


def _die(reason: str) -> NoReturn:
    """End the process at once, without exit handlers, so that no other thread can acknowledge anything."""
    os.write(2, f"zapfs raft: {reason}; exiting\n".encode())
    os._exit(EXIT_DISK)


def _lock_directory(config: RaftConfig) -> int:
    make_directory(config.directory, 0o700, parents=True)
    fd = os.open(config.directory / "lock", os.O_CREAT | os.O_RDWR | os.O_CLOEXEC, 0o600)
    try:
        fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except OSError as error:
        os.close(fd)
        raise StartRefused(f"another process uses {config.directory}; stop it first") from error
    return fd


def _transport_settings(config: RaftConfig, incarnations: Incarnations) -> TransportSettings:
    if config.secret is None:
        if config.bind.rpartition(":")[0] not in ("127.0.0.1", "[::1]", "localhost"):
            raise StartRefused(
                f"without a cluster secret, Raft can listen only on a loopback address, not on {config.bind}"
            )
        return TransportSettings(config.node_id, config.address, config.bind, None, None, incarnations, config.locate)
    identity = create_identity(config.secret, config.node_id, config.secondary_secret)
    listening, dialing = socket_context(identity, server=True), socket_context(identity, server=False)
    return TransportSettings(
        config.node_id, config.address, config.bind, listening, dialing, incarnations, config.locate
    )


class StatusReporter:
    """Keeps `status` up to date: every 20 ms, and at once when the role, term or leader changes."""

    def __init__(self, core: "Raft", node_id: str) -> None:
        self._core = core
        self._node_id = node_id
        self._key: tuple[object, ...] = ()
        self._refresh_at = 0.0
        self._watchers: list[Callable[[], None]] = []
        self.status = self._read_status()

    def when_leader_changes(self, callback: Callable[[], None]) -> Callable[[], None]:
        """Call `callback()` when the role, term or leader changes. Returns a function that unsubscribes.

        The Raft thread calls it.
        """
        self._watchers.append(callback)
        return lambda: self._watchers.remove(callback)

    def refresh(self) -> None:
        """Called after every tick."""
        core = self._core
        key = (core.role, core.term, core.leader)
        if key == self._key and now() < self._refresh_at:
            return
        changed = key != self._key
        self._key, self._refresh_at = key, now() + _STATUS_SECONDS
        self.status = self._read_status()
        if changed:
            for watcher in list(self._watchers):
                watcher()

    def _read_status(self) -> RaftStatus:
        core = self._core
        leading = core.role == LEADER
        peers = tuple(
            PeerStatus(
                peer.id,
                core.membership.current[peer.id],
                peer in core.connected,
                core.match_index.get(peer) if leading else None,
                core.log.last - core.match_index.get(peer, 0) if leading else None,
            )
            for peer in sorted(core.others, key=lambda peer: peer.id)
        )
        no_quorum_reason = self._no_quorum_reason()
        return RaftStatus(
            self._node_id,
            self._role(),
            core.term,
            core.leader_id,
            core.commit,
            core.applied,
            dict(core.membership.current),
            peers,
            no_quorum_reason is None,
            no_quorum_reason,
        )

    def _role(self) -> RaftRole:
        core = self._core
        if core.role == LEADER:
            return RaftRole.LEADER
        if not core.membership.has_vote:
            return RaftRole.WAITING
        return RaftRole.CANDIDATE if core.role == CANDIDATE else RaftRole.FOLLOWER

    def _no_quorum_reason(self) -> str | None:
        core = self._core
        if core.membership.has_no_members:
            return "this node is waiting for a leader to add it"
        if not core.membership.has_vote:
            return "this node is not a member"
        if core.role == LEADER:
            since = now() - core.settings.leaderFallbackTimeout
            silent = sorted(peer.id for peer in core.others if core.answered.get(peer, 0.0) <= since)
            if 2 * (len(core.others) + 1 - len(silent)) > len(core.others) + 1:
                return None
            return f"no quorum: no response from {', '.join(silent)}"
        if core.leader is not None and core.campaign.hears_leader():
            return None
        away = sorted(peer.id for peer in core.others - core.connected)
        return "no leader is known" + (
            f"; not connected: {', '.join(away)}" if away else "; an election is in progress"
        )
