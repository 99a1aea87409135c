"""The Raft algorithm of one member: elections, replication, membership changes, reads, snapshot transfer.

- The tick, the counting of votes and the commit rule are pysyncobj's. What could lose data is replaced here.
- One thread calls everything. There are no threads, sockets or clocks here, so that the simulator can run it.
- A response that promises durable entries is sent only after the log's sync.
- A member is first asked whether it would vote (pre-vote), so that a node that was cut off does not disturb the others.

What is replaced, and why: docs/internals/cluster.md.
"""

from collections import deque
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from functools import partial
from typing import Any, NoReturn, Protocol

from app.adapters.raft import log
from app.adapters.raft.log import (
    COMMAND_ENTRY,
    Entry,
    Journal,
    Message,
    RaftDisk,
    RaftSnapshot,
    members_command,
    members_of,
)
from app.adapters.raft.pysyncobj_adapter import CANDIDATE, FOLLOWER, LEADER, Peer, PySyncObjAdapter, configuration, now
from app.adapters.raft.types import (
    MachineFault,
    MembersRefused,
    RaftCorrupt,
    RaftError,
    RaftNotLeader,
    RaftOutcomeUnknown,
    RaftStateMachine,
    StartCommand,
    Waiter,
    run_at_once,
    set_waiter_error,
    set_waiter_result,
)
from app.core import limits
from app.core.callbacks import always_zero

_APPLIED_PER_TICK = 2_000
_SNAPSHOT_RETRY_S = 10.0
_HEAD_BYTES_MAX = 64 * limits.KIB  # of a snapshot, beside the state


class Network(Protocol):
    """Sends messages to other members. Messages may be lost, repeated and reordered, but not changed."""

    def send(self, peer: Any, message: Message) -> None: ...

    def congested(self, peer: Any) -> bool:
        """Whether to send nothing more to a peer for now."""

    def set_peers(self, addresses: dict[str, str]) -> None:
        """The members to stay connected with (id -> address), without this node."""


@dataclass(frozen=True, slots=True)
class RaftOptions:
    """What the process gives its member. `die` ends the process. `wake` makes the next tick begin without a wait.

    `erasures` grows when the state has lost a secret that the log and the snapshot must not keep.
    """

    election_s: float
    compact_entries: int
    die: Callable[[str], NoReturn]
    wake: Callable[[], None]
    log_error: Callable[[str], None]
    erasures: Callable[[], int] = always_zero
    start_command: StartCommand = run_at_once


class Raft(PySyncObjAdapter):
    """One member. `submit` queues requests from any thread; `tick`, called in a loop by one thread, does all work."""

    def __init__(
        self,
        node_id: str,
        machine: RaftStateMachine,
        stored: tuple[RaftDisk, Journal, RaftSnapshot | None],
        network: Any,
        options: RaftOptions,
    ) -> None:
        """Start from `stored`: the files of the node, and the log and snapshot that `open_log` read from them."""
        self.disk, journal, snapshot = stored
        self.machine = machine
        self.network: Any = network
        self.die = options.die
        self.wake = options.wake
        self.log_error = options.log_error
        self.applied_hooks: list[Callable[[int], None]] = []
        self.snapshot_index = snapshot.index if snapshot else 0
        self.faults = 0
        self._compact_entries = options.compact_entries
        self._compact_after = 0.0
        self._erasures, self._erased = options.erasures, 0
        self._start_command = options.start_command
        self._applying: Waiter | None = None  # the entry after `applied`, while the machine has it
        self._queue: deque[tuple[str, Any, Waiter]] = deque()
        self._waiting: dict[int, tuple[int, Waiter]] = {}
        self._unsent_responses: list[tuple[Any, Message]] = []
        conf = configuration(options.election_s)
        conf.onStateChanged = self._role_changed
        self.reads = ReadIndex(self)
        self.campaign = Election(self)
        self.replication = LogReplication(self)
        self.transfer = SnapshotTransfer(self)
        self.membership = Membership(self, node_id, snapshot)
        super().__init__(node_id, journal, network, conf)
        if snapshot is not None:
            machine.restore(snapshot.state)
            self.applied = self.commit = snapshot.index
        self.membership.refresh()
        self._handlers: dict[str, Callable[[Any, Message], None]] = {
            "pre_vote": self.campaign.on_pre_vote,
            "pre_vote_granted": self.campaign.on_pre_vote_granted,
            "request_vote": self.campaign.on_vote_request,
            "response_vote": self.campaign.on_vote,
            "append": self.replication.on_append,
            "ack": self.replication.on_ack,
            "snapshot": self.transfer.on_piece,
            "snapshot_ack": self.transfer.on_piece_ack,
            "newer_term": self._newer_term,
            "timeout_now": self.campaign.on_timeout_now,
        }

    # --- requests

    def submit(self, kind: str, payload: Any, waiter: Waiter) -> None:
        """Queue a "command" (bytes), a "read", a change of "members" or a "transfer" of leadership. Thread-safe."""
        self._queue.append((kind, payload, waiter))
        self.wake()

    def waiting(self) -> int:
        """The number of pending requests."""
        return len(self._queue) + len(self._waiting)

    # --- the tick

    def tick(self, wait_s: float) -> None:
        """Do what is due, and wait for messages, at most `wait_s` seconds."""
        self.log.sync()
        self.campaign.tick()
        self._onTick(wait_s)
        self.send_durable_responses()
        self.reads.tick()
        self.membership.tick()

    def discount_stall(self, seconds: float) -> None:
        """Do not count time in which this member has not run as silence of the others: it could not hear them."""
        self.election_at = min(self.election_at + seconds, now() + self.settings.raftMaxTimeout)
        for peer, at in self.answered.items():
            self.answered[peer] = min(at + seconds, now())

    def idle_seconds(self) -> float:
        """How long only a message or a request can create work: until the next heartbeat or election. 0 while busy."""
        if self.waiting() or self.applied != self.log.last or self.leader is None or self.membership.learners:
            return 0.0
        due: float = self.heartbeat_at if self.role == LEADER else self.election_at
        return max(0.0, due - now())

    def send_durable_responses(self) -> None:
        """Make the log durable, then send the responses that depend on it. One sync serves all of them."""
        if self._unsent_responses:
            self.log.sync()
            responses, self._unsent_responses = self._unsent_responses, []
            for peer, message in responses:
                self.network.send(peer, message)

    def respond_when_durable(self, peer: Any, message: Message) -> None:
        """Send this response at the end of the tick, after the log is durable."""
        self._unsent_responses.append((peer, message))

    def received(self, peer: Any, message: Message) -> None:
        """Handle a message. `log.decode_message` has checked its type and fields."""
        if peer != self.me:
            self._handlers[message["type"]](peer, message)

    def take_proposals(self) -> None:
        """Handle queued requests. All commands share one message to each member and one sync."""
        before = self.log.last
        for _ in range(len(self._queue)):
            kind, payload, waiter = self._queue.popleft()
            if self.role != LEADER:
                set_waiter_error(waiter, RaftNotLeader(self.leader_id))
            elif kind == "command":
                self.append(COMMAND_ENTRY + payload, waiter)
            elif kind == "read":
                self.reads.request(waiter)
            elif kind == "members":
                self.membership.propose_change(payload, waiter)
            else:
                self.campaign.transfer_leadership(waiter)
        if self.log.last != before:
            self.replicate()
            # After sending, so that all members write at the same time.
            self.log.sync()
            if not self.others:
                self.wake()
        self.reads.tick()

    def append(self, command: bytes, waiter: Waiter) -> int:
        """Append a command to the leader's log; its index. The waiter gets the result when the command is applied."""
        index: int = self.log.last + 1
        self.log.add(command, index, self.term)
        self._waiting[index] = (self.term, waiter)
        return index

    def apply_committed(self) -> None:
        """Apply committed entries in order, each exactly once. A slow command continues during the next ticks."""
        before = self.applied
        while self.applied < min(self.commit, before + _APPLIED_PER_TICK):
            command, index, term = self.log.entry(self.applied + 1)
            if self._applying is None:
                self._applying = self._start_command(partial(self._apply_command, command))
            if not self._applying.done():
                break
            result = self._applying.result()
            self.applied, self._applying = index, None
            self._respond(index, term, result)
        if self.applied == before:
            return
        if self.applied < self.commit:
            self.wake()
        for hook in list(self.applied_hooks):
            hook(self.applied)

    def _respond(self, index: int, term: int, result: bytes | RaftError) -> None:
        waiting_term, waiter = self._waiting.pop(index, (0, None))
        if waiter is None:
            return
        if waiting_term != term:
            set_waiter_error(waiter, RaftNotLeader(self.leader_id, "a new leader overwrote the command"))
        elif isinstance(result, RaftError):
            set_waiter_error(waiter, result)
        else:
            set_waiter_result(waiter, result)

    def _apply_command(self, command: bytes) -> bytes | RaftError:
        if command[:1] != COMMAND_ENTRY:
            return b""
        try:
            return self.machine.apply(command[1:])
        except Exception as error:  # noqa: BLE001 - every node must continue with the same state
            self.faults += 1
            self.log_error(f"the state machine raised an exception, the command has no effect: {error!r}")
            return MachineFault(repr(error))

    # --- snapshots

    def compact(self) -> None:
        """Take a snapshot when the log has grown by `compact_entries` since the last one, or has a secret that
        was erased."""
        if self._applying is not None:
            return
        if (erasures := self._erasures()) != self._erased:
            if self.take_snapshot():
                self.log.forget_before(max(self.log.first, self.applied))
                self._erased = erasures
        elif self.log.last - max(self.snapshot_index, 1) >= self._compact_entries:
            self.take_snapshot()

    def take_snapshot(self) -> bool:
        """Write a snapshot of the applied state, then shorten the log. Whether there is a current snapshot now."""
        if self.applied == self.snapshot_index:
            return True
        if self._applying is not None or now() < self._compact_after:
            return False
        state = self.machine.snapshot()
        if len(state) > limits.RAFT_SNAPSHOT_BYTES_MAX:
            self._compact_after = now() + _SNAPSHOT_RETRY_S
            most = limits.RAFT_SNAPSHOT_BYTES_MAX
            self.log_error(f"no snapshot: the state has {len(state)} bytes, the limit is {most}; the log keeps growing")
            return False
        term = self.log.entry(self.applied)[2]
        snapshot = RaftSnapshot(self.applied, term, self.membership.at(self.applied), state)
        try:
            self.disk.replace(log.SNAPSHOT_NAME, log.encode_snapshot(snapshot))
        except OSError as error:
            # Not fatal: the log still has every entry.
            self._compact_after = now() + _SNAPSHOT_RETRY_S
            self.log_error(f"the snapshot could not be written, the log keeps growing: {error}")
            return False
        self.snapshot_index = self.applied
        trailing = min(limits.RAFT_TRAILING_ENTRIES, self._compact_entries // 2)
        self.log.forget_before(max(self.log.first, self.applied - trailing))
        self.membership.compacted(snapshot)
        return True

    def install(self, snapshot: RaftSnapshot) -> None:
        """Replace log and state by a leader's snapshot, which is durable here already."""
        if self._applying is not None:
            self._applying.result()  # the snapshot includes that command
            self._applying = None
        self.snapshot_index = snapshot.index
        self.transfer.reset_log(snapshot)
        self.machine.restore(snapshot.state)
        self.applied = self.commit = snapshot.index
        self.membership.compacted(snapshot)
        self.fail_waiting("this node received a newer snapshot instead of the command")
        for hook in list(self.applied_hooks):
            hook(self.applied)

    # --- terms and roles

    @property
    def leader_id(self) -> str | None:
        """The leader of this term, None when it is not known."""
        return self.leader.id if self.leader is not None else None

    def replicate(self) -> None:
        """Send entries or heartbeats. Called by the library."""
        self.replication.send_all()

    def peer_connected(self, peer: Any) -> None:
        """Called by the library when a connection to a peer is ready."""
        self.replication.on_reconnect(peer)

    def became_leader(self) -> None:
        """Called by the library when a majority has voted for this node."""
        self.replication.reset()
        self.transfer.reset()
        self.library_lead()
        self.log.sync()
        self.wake()

    def accept_leader(self, peer: Any, term: int) -> None:
        """Follow the leader of this term or a newer one."""
        if term > self.term:
            self.set_term(term, None)
            self.transferring = False
        self.set_role(FOLLOWER)
        self.leader = peer
        self.campaign.on_leader_heard()

    def step_down(self, term: int) -> None:
        """Become a follower in a newer term."""
        self.set_term(term, None)
        self.set_role(FOLLOWER)
        self.leader = None

    def _newer_term(self, peer: Any, message: Message) -> None:
        if peer in self.others and message["term"] > self.term:
            self.step_down(message["term"])

    def _role_changed(self, before: int, after: int) -> None:
        if before == LEADER:
            self.fail_waiting("this node lost leadership before the command was confirmed")
            self.reads.fail()
            self.membership.on_leadership_lost()

    def fail_waiting(self, reason: str) -> None:
        """Fail all waiting commands with RaftOutcomeUnknown."""
        waiting, self._waiting = self._waiting, {}
        for _, waiter in waiting.values():
            set_waiter_error(waiter, RaftOutcomeUnknown(reason))


class Election:
    """Elections with pre-votes (Ongaro's thesis, 9.6): a node becomes a candidate only if it would win.

    Otherwise a node that comes back after a partition would raise the term and depose a working leader.
    """

    def __init__(self, core: "Raft") -> None:
        self._core = core
        self._round = 0
        self._grants: set[Any] = set()
        self._won_for = 0
        self._votes: tuple[int, set[Any]] = (0, set())
        self._heard_at = -1e9

    def on_leader_heard(self) -> None:
        """Postpone the next election, because the leader has sent something."""
        core = self._core
        self._heard_at = now()
        if not core.transferring:
            core.election_at = now() + core.random_timeout()

    def hears_leader(self) -> bool:
        """Whether the leader has sent something within the shortest election timeout."""
        core = self._core
        return core.leader is not None and now() - self._heard_at < core.settings.raftMinTimeout

    def tick(self) -> None:
        """Begin a round of pre-votes after an election timeout. If it is won, the library begins the election."""
        core = self._core
        if core.role == LEADER or core.transferring or core.election_at >= now():
            return
        if not core.membership.has_vote:
            core.election_at = now() + core.random_timeout()
        elif core.others and self._won_for != core.term + 1:
            self._start_pre_vote()

    def _start_pre_vote(self) -> None:
        core = self._core
        self._round += 1
        self._grants.clear()
        core.election_at = now() + core.random_timeout()
        core.leader = None
        _, index, term = core.log[-1]
        message = {"term": core.term + 1, "round": self._round, "last_log_index": index, "last_log_term": term}
        for peer in core.others:
            core.network.send(peer, {"type": "pre_vote", **message})

    def on_pre_vote(self, peer: Any, message: Message) -> None:
        """Reply whether this node would vote for a peer. The response does not bind it."""
        core = self._core
        if message["term"] <= core.term:
            core.network.send(peer, {"type": "newer_term", "term": core.term})
            return
        _, index, term = core.log[-1]
        up_to_date = (message["last_log_term"], message["last_log_index"]) >= (term, index)
        if up_to_date and not core.membership.has_no_members and core.role != LEADER and not self.hears_leader():
            granted = {"type": "pre_vote_granted", "term": message["term"], "round": message["round"]}
            core.network.send(peer, granted)

    def on_pre_vote_granted(self, peer: Any, message: Message) -> None:
        """Count a peer that would vote for this node."""
        core = self._core
        if peer not in core.others or message["round"] != self._round or message["term"] != core.term + 1:
            return
        self._grants.add(peer)
        if core.role != LEADER and 2 * (len(self._grants) + 1) > len(core.others) + 1 and not self.hears_leader():
            self._won_for = core.term + 1
            core.election_at = 0.0

    def on_vote_request(self, peer: Any, message: Message) -> None:
        """Let the library handle a vote request. A node that is joining does not vote: its log is incomplete."""
        core = self._core
        if message["term"] < core.term:
            core.network.send(peer, {"type": "newer_term", "term": core.term})
        elif not core.membership.has_no_members:
            core.library_vote(peer, message)

    def on_vote(self, peer: Any, message: Message) -> None:
        """Let the library count a vote, once per member: it would count a repeated message twice."""
        core = self._core
        if peer not in core.others or core.role != CANDIDATE or message["term"] != core.term:
            return
        if self._votes[0] != core.term:
            self._votes = (core.term, set())
        if peer not in self._votes[1]:
            self._votes[1].add(peer)
            core.library_vote(peer, message)

    def on_timeout_now(self, peer: Any, message: Message) -> None:
        """Begin an election at once, because the leader hands over leadership."""
        if self._core.membership.has_vote:
            self._core.library_vote(peer, message)

    def transfer_leadership(self, waiter: Waiter) -> None:
        """Ask the most advanced member to begin an election. The waiter gets its id, None without a suitable member."""
        core = self._core
        complete = [peer for peer in core.others & core.connected if core.match_index[peer] >= core.commit]
        best = max(complete, key=lambda peer: (core.match_index[peer], peer.id), default=None)
        if best is not None:
            core.network.send(best, {"type": "timeout_now", "term": core.term})
        set_waiter_result(waiter, best.id if best is not None else None)


class Membership:
    """The members as of each entry of the log, and their changes, one at a time.

    `learners`: peers that receive all entries and have no vote yet.
    """

    def __init__(self, core: "Raft", node_id: str, snapshot: RaftSnapshot | None) -> None:
        self._core = core
        self._node_id = node_id
        self._in_snapshot: tuple[int, Mapping[str, str]] = (snapshot.index, snapshot.members) if snapshot else (0, {})
        self._history: list[tuple[int, Mapping[str, str]]] = []
        self._joining: tuple[Any, str, Waiter] | None = None
        self.learners: set[Any] = set()

    @property
    def current(self) -> Mapping[str, str]:
        """The members (id -> address) as of the newest entry, committed or not."""
        return self._history[-1][1]

    @property
    def has_no_members(self) -> bool:
        """Whether the log names no members: the node is joining, and its log is still empty."""
        return not self.current

    @property
    def has_vote(self) -> bool:
        """Whether this node has a vote."""
        return self._node_id in self.current

    def at(self, index: int) -> Mapping[str, str]:
        """The members as of an entry."""
        return next((members for at, members in reversed(self._history) if at <= index), {})

    @staticmethod
    def changes(command: bytes) -> bool:
        """Whether an entry changes the members."""
        return members_of(command) is not None

    def compacted(self, snapshot: RaftSnapshot) -> None:
        """Take the members from a durable snapshot: the log may have lost the entries that named them."""
        self._in_snapshot = (snapshot.index, snapshot.members)
        self.refresh()

    def refresh(self) -> None:
        """Read the members from the log. Called after an entry that changes them, and after the log was cut."""
        core = self._core
        self._history = [self._in_snapshot]
        for command, index, _ in core.log[:]:
            members = members_of(command)
            if members is not None and index > self._in_snapshot[0]:
                self._history.append((index, members))
        core.set_others(set(self.current) - {self._node_id})
        self._update_network()

    def _update_network(self) -> None:
        addresses = dict(self.current)
        if self._joining is not None:
            addresses[self._joining[0].id] = self._joining[1]
        addresses.pop(self._node_id, None)
        self._core.network.set_peers(addresses)

    # --- the leader

    def propose_change(self, members: Mapping[str, str], waiter: Waiter) -> None:
        """Begin a change of members. Refuses one that is not allowed."""
        added = set(members) - set(self.current)
        refusal = self._refusal(members, added)
        if refusal is not None:
            set_waiter_error(waiter, MembersRefused(refusal))
        elif dict(members) == dict(self.current):
            set_waiter_result(waiter, b"")
        elif added:
            self._add_learner(next(iter(added)), members, waiter)
        else:
            self._append(members, waiter)

    def _refusal(self, members: Mapping[str, str], added: set[str]) -> str | None:
        core = self._core
        removed = set(self.current) - set(members)
        moved = {name for name in members if name in self.current and members[name] != self.current[name]}
        if core.commit < core.no_op_index:
            return "this leader has not committed an entry in its term yet; try again"
        if self._history[-1][0] > core.commit or self._joining is not None:
            return "another membership change is in progress; try again"
        if len(added) + len(removed) + len(moved) > 1:
            return "only one membership change is allowed at a time: add a member, remove one, or change one address"
        if self._node_id in removed:
            return "the leader cannot remove itself: transfer leadership first"
        if len(members) > limits.RAFT_MEMBERS_MAX:
            return f"a cluster has at most {limits.RAFT_MEMBERS_MAX} members"
        if any(not 0 < len(name) <= limits.RAFT_NODE_ID_CHARS_MAX for name in added):
            return f"a node id must have 1 to {limits.RAFT_NODE_ID_CHARS_MAX} characters"
        return None

    def _add_learner(self, name: str, members: Mapping[str, str], waiter: Waiter) -> None:
        core = self._core
        peer = Peer(name)
        self._joining = (peer, members[name], waiter)
        self.learners = {peer}
        core.next_index[peer], core.match_index[peer], core.answered[peer] = 1, 0, now()
        self._update_network()

    def tick(self) -> None:
        """Give a learner its vote when it has caught up; drop it when its caller has given up."""
        if self._joining is None or self._core.role != LEADER:
            return
        peer, address, waiter = self._joining
        core = self._core
        if waiter.done():
            self._drop_learner()
        elif core.match_index[peer] >= core.commit > 0:
            self._joining = None
            self._append({**self.current, peer.id: address}, waiter)
            self.learners = set()

    def _append(self, members: Mapping[str, str], waiter: Waiter) -> None:
        core = self._core
        core.append(members_command(members), waiter)
        # Once before the change takes effect, so that a removed member receives it too.
        core.replicate()
        self.refresh()
        core.replicate()
        core.log.sync()
        core.wake()

    def on_leadership_lost(self) -> None:
        """Give up a member that is joining: it must be added by the new leader."""
        if self._joining is not None:
            waiter = self._joining[2]
            self._drop_learner()
            if not waiter.done():
                set_waiter_error(waiter, RaftNotLeader(self._core.leader_id))

    def _drop_learner(self) -> None:
        core = self._core
        for peer in self.learners - core.others:
            core.next_index.pop(peer, None)
            core.match_index.pop(peer, None)
        self.learners = set()
        self._joining = None
        self._update_network()


@dataclass(frozen=True, slots=True)
class _ReadRound:
    """Reads that wait for the same responses. `numbers`: the first message of each peer whose response counts."""

    term: int
    index: int
    numbers: dict[Any, int]
    waiters: list[Waiter]


class ReadIndex:
    """Linearizable reads without a log entry (Ongaro's thesis, 6.4).

    A read waits until a majority has acknowledged a message sent after it. That proves that this node still leads.
    """

    def __init__(self, core: "Raft") -> None:
        self._core = core
        self._new: list[Waiter] = []
        self._rounds: list[_ReadRound] = []

    def request(self, waiter: Waiter) -> None:
        """Queue a read for the next round."""
        self._new.append(waiter)

    def fail(self) -> None:
        """Fail all waiting reads, because this node no longer leads."""
        waiters = [waiter for read_round in self._rounds for waiter in read_round.waiters] + self._new
        self._rounds, self._new = [], []
        for waiter in waiters:
            if not waiter.done():
                set_waiter_error(
                    waiter, RaftNotLeader(self._core.leader_id, "this node lost leadership during the read")
                )

    def tick(self) -> None:
        """Complete the rounds that are proved, and begin one for new reads."""
        core = self._core
        if core.role != LEADER:
            self.fail()
            return
        self._rounds = [read_round for read_round in self._rounds if not self._try_respond(read_round)]
        # A new leader knows the commit index only when an entry of its own term is committed.
        if not self._new or core.commit < core.no_op_index:
            return
        waiters, self._new = self._new, []
        numbers = {peer: core.replication.sent(peer) + 1 for peer in core.others}
        core.replicate()
        read_round = _ReadRound(core.term, core.commit, numbers, waiters)
        if not self._try_respond(read_round):
            self._rounds.append(read_round)

    def _try_respond(self, read_round: _ReadRound) -> bool:
        core = self._core
        if core.term != read_round.term:
            return False
        numbers = read_round.numbers
        responses = 1 + sum(core.replication.answered(peer) >= numbers.get(peer, 1 << 62) for peer in core.others)
        if 2 * responses <= len(core.others) + 1 or core.applied < read_round.index:
            return False
        for waiter in read_round.waiters:
            if not waiter.done():
                set_waiter_result(waiter, core.applied)
        return True


class LogReplication:
    """Sends entries as a leader and takes them as a follower: the messages "append" and "ack".

    Messages to a peer are numbered (`seq`), so that a response can be matched to its message.
    """

    def __init__(self, core: "Raft") -> None:
        self._core = core
        self._sent: dict[Any, int] = {}
        self._answered: dict[Any, int] = {}
        self._rewound: dict[Any, int] = {}  # refusals of messages before this number are outdated

    def reset(self) -> None:
        """Begin as a new leader. The numbers continue, so that late responses remain recognizable."""
        self._rewound.clear()

    def on_reconnect(self, peer: Any) -> None:
        """Send unconfirmed entries again: those sent on the old connection may be lost."""
        core = self._core
        if core.role == LEADER and peer in core.match_index:
            core.next_index[peer] = core.match_index[peer] + 1
            self._rewound[peer] = self.sent(peer) + 1

    def sent(self, peer: Any) -> int:
        """The number of the last message to a peer."""
        return self._sent.get(peer, 0)

    def answered(self, peer: Any) -> int:
        """The highest message number that a peer has responded."""
        return self._answered.get(peer, 0)

    def number(self, peer: Any) -> int:
        """Take the number for the next message to a peer."""
        self._sent[peer] = self.sent(peer) + 1
        return self._sent[peer]

    # --- the leader

    def send_all(self) -> None:
        """Send every connected peer its next entries, or a heartbeat."""
        core = self._core
        for peer in (core.others | core.membership.learners) & core.connected:
            if not core.network.congested(peer):
                self.send_to(peer)

    def send_to(self, peer: Any) -> None:
        """Send a peer its next entries, a piece of the snapshot when the log no longer has them, or a heartbeat."""
        core = self._core
        if core.next_index[peer] <= core.log.first and core.transfer.send(peer):
            return
        self._append(peer)
        while core.log.first < core.next_index[peer] <= core.log.last and not core.network.congested(peer):
            self._append(peer)

    def _append(self, peer: Any) -> None:
        core = self._core
        at = max(core.next_index[peer], core.log.first + 1)
        previous = core.log.entry(at - 1)
        entries = self._batch(at) if core.next_index[peer] > core.log.first else []
        core.next_index[peer] += len(entries)
        core.network.send(
            peer,
            {
                "type": "append",
                "term": core.term,
                "seq": self.number(peer),
                "commit": core.commit,
                "prev_index": previous[1],
                "prev_term": previous[2],
                "entries": entries,
            },
        )

    def _batch(self, index: int) -> list[Entry]:
        log = self._core.log
        entries: list[Entry] = []
        size = 0
        while (entry := log.entry(index)) is not None and (not entries or size < limits.RAFT_BATCH_BYTES):
            entries.append(entry)
            size += len(entry[0])
            index += 1
        return entries

    def on_ack(self, peer: Any, message: Message) -> None:
        """Handle a follower's response. Only responses of this term count, and `match_index` never decreases."""
        core = self._core
        if message["term"] > core.term and peer in core.others:
            core.step_down(message["term"])
        if core.role != LEADER or message["term"] != core.term or peer not in core.match_index:
            return
        self.note_response(peer, message["seq"])
        match = core.match_index[peer]
        if message["ok"]:
            core.match_index[peer] = max(match, min(message["index"], core.log.last))
            core.next_index[peer] = max(core.next_index[peer], core.match_index[peer] + 1)
            core.transfer.finish(peer)
        elif message["seq"] >= self._rewound.get(peer, 0):
            core.next_index[peer] = max(match + 1, min(core.next_index[peer], message["index"]))
            self._rewound[peer] = self.sent(peer) + 1

    def note_response(self, peer: Any, seq: int) -> None:
        """Record that a peer has responded in this term."""
        core = self._core
        core.answered[peer] = now()
        self._answered[peer] = max(self.answered(peer), seq)

    # --- the follower

    def on_append(self, peer: Any, message: Message) -> None:
        """Take entries or a heartbeat from a leader. The log is cut only at an entry of another term."""
        core = self._core
        if message["term"] < core.term:
            core.network.send(peer, {"type": "newer_term", "term": core.term})
            return
        core.accept_leader(peer, message["term"])
        before, entries = message["prev_index"], message["entries"]
        if any(entry[1] != before + 1 + at or not entry[0] for at, entry in enumerate(entries)):
            core.log_error(f"{peer.id} sent entries whose indexes have gaps; ignored")
            return
        restart = self._find_gap(message)
        if restart is not None:
            self._send_ack(peer, message, False, restart)
            return
        self._append_entries(entries)
        matched = max(before + len(entries), core.log.first)
        core.commit = max(core.commit, min(message["commit"], matched))
        core.leader_commit = message["commit"]
        self._send_ack(peer, message, True, matched)

    def _find_gap(self, message: Message) -> int | None:
        """The index from which the leader must send instead, when the entry before the sent ones is missing here."""
        core = self._core
        if core.membership.has_no_members:
            return 1
        if message["prev_index"] < core.log.first:
            return None  # the entry is in the snapshot, and therefore committed
        previous = core.log.entry(message["prev_index"])
        if previous is None:
            return int(core.log.last) + 1
        return None if previous[2] == message["prev_term"] else int(core.commit) + 1

    def _append_entries(self, entries: list[Entry]) -> None:
        core = self._core
        changed = False
        for command, index, term in entries:
            if index <= core.log.first:
                continue
            present = core.log.entry(index)
            if present is not None and present[2] == term:
                continue
            if present is not None:
                if index <= core.commit:
                    core.die(
                        f"the leader of term {core.term} has a different committed entry {index}: refusing to replace "
                        "it"
                    )
                core.log.truncate_from(index)
                changed = True
            core.log.add(command, index, term)
            changed = changed or core.membership.changes(command)
        if changed:
            core.membership.refresh()

    def _send_ack(self, peer: Any, message: Message, ok: bool, index: int) -> None:
        core = self._core
        core.respond_when_durable(
            peer, {"type": "ack", "term": core.term, "seq": message["seq"], "ok": ok, "index": index}
        )


@dataclass(slots=True)
class _Outgoing:
    """A snapshot that is being sent to a peer. `offset`: of the next piece. `seq`: number of the last one."""

    index: int
    data: bytes
    offset: int
    seq: int
    sent_at: float


class SnapshotTransfer:
    """Sends a snapshot to members whose log ends before the leader's begins, one piece at a time, and receives one."""

    def __init__(self, core: "Raft") -> None:
        self._core = core
        self._outgoing: dict[Any, _Outgoing] = {}
        self._incoming_index = 0
        self._incoming = bytearray()

    def reset(self) -> None:
        """Forget transfers of an earlier leadership."""
        self._outgoing.clear()

    def finish(self, peer: Any) -> None:
        """Drop the snapshot of a peer that can continue from the log."""
        if peer in self._outgoing and self._core.next_index[peer] > self._core.log.first:
            del self._outgoing[peer]

    # --- the leader

    def send(self, peer: Any) -> bool:
        """Send the next piece, or repeat one that was not acknowledged. False when a heartbeat should be sent
        instead."""
        core = self._core
        out = self._outgoing.get(peer)
        if out is None or out.index < core.log.first:
            out = self._begin(peer)
        elif now() < out.sent_at + 4 * core.settings.appendEntriesPeriod:
            return False
        if out is None:
            return False
        self._send_piece(peer, out)
        return True

    def _begin(self, peer: Any) -> _Outgoing | None:
        core = self._core
        if core.snapshot_index < core.log.first and not core.take_snapshot():
            return None
        data = core.disk.read(log.SNAPSHOT_NAME)
        if data is None:
            return None
        out = self._outgoing[peer] = _Outgoing(core.snapshot_index, data, 0, 0, 0.0)
        return out

    def _send_piece(self, peer: Any, out: _Outgoing) -> None:
        core = self._core
        out.seq, out.sent_at = core.replication.number(peer), now()
        piece = out.data[out.offset : out.offset + limits.RAFT_SNAPSHOT_PIECE_BYTES]
        core.network.send(
            peer,
            {
                "type": "snapshot",
                "term": core.term,
                "seq": out.seq,
                "index": out.index,
                "offset": out.offset,
                "total": len(out.data),
                "data": piece,
            },
        )

    def on_piece_ack(self, peer: Any, message: Message) -> None:
        """Continue at the offset that the follower asks for."""
        core = self._core
        if core.role != LEADER or message["term"] != core.term or peer not in core.match_index:
            return
        core.replication.note_response(peer, message["seq"])
        out = self._outgoing.get(peer)
        if out is None or message["seq"] != out.seq or message["index"] != out.index:
            return
        out.offset = min(message["offset"], len(out.data))
        if out.offset < len(out.data):
            self._send_piece(peer, out)

    # --- the follower

    def on_piece(self, peer: Any, message: Message) -> None:
        """Collect a piece; install the snapshot when it is complete."""
        core = self._core
        if message["term"] < core.term:
            core.network.send(peer, {"type": "newer_term", "term": core.term})
            return
        core.accept_leader(peer, message["term"])
        index = message["index"]
        if index <= core.commit and not core.membership.has_no_members:
            self._installed(peer, message)
            return
        if message["total"] > limits.RAFT_SNAPSHOT_BYTES_MAX + _HEAD_BYTES_MAX:
            core.log_error(f"{peer.id} sent a snapshot of {message['total']} bytes, which is too large; ignored")
            return
        if message["offset"] == 0 or index != self._incoming_index:
            self._incoming_index, self._incoming = index, bytearray()
        if message["offset"] == len(self._incoming):
            self._incoming += message["data"]
        if len(self._incoming) >= message["total"] and self._install(index):
            self._installed(peer, message)
            return
        response = {"term": core.term, "seq": message["seq"], "index": index, "offset": len(self._incoming)}
        core.respond_when_durable(peer, {"type": "snapshot_ack", **response})

    def _install(self, index: int) -> bool:
        core = self._core
        data, self._incoming = bytes(self._incoming), bytearray()
        try:
            snapshot = log.decode_snapshot(data)
            if snapshot.index != index:
                raise RaftCorrupt(f"the snapshot has index {snapshot.index}, but its pieces declared index {index}")
            core.disk.replace(log.SNAPSHOT_NAME, data)
        except (RaftCorrupt, OSError) as error:
            core.log_error(f"the leader's snapshot could not be installed: {error}")
            return False
        core.install(snapshot)
        return True

    def _installed(self, peer: Any, message: Message) -> None:
        core = self._core
        response = {"term": core.term, "seq": message["seq"], "ok": True, "index": message["index"]}
        core.respond_when_durable(peer, {"type": "ack", **response})

    def reset_log(self, snapshot: RaftSnapshot) -> None:
        """Make the log begin where a durable snapshot ends."""
        self._core.log.reset(snapshot.index, snapshot.term, members_command(snapshot.members))
