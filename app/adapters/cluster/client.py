"""The gRPC client of the managers: follows the control state, submits commands, sends heartbeats.

- It works in processes with and without gevent. Connections are opened after `start`, which must follow the last fork.
- A call is sent to one manager after another until one responds or the time is over. The leader is tried first.
- The state is followed by a stream: first the whole state, or what follows a known version, then each command.

Manual: docs/internals/cluster.md.
"""

import threading
import zlib
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any, Final

import grpc
from gevent import monkey
from grpc import _common as grpc_common
from grpc.experimental import gevent as grpc_gevent

from app.adapters import node_tls
from app.adapters.cluster import state_file
from app.core.callbacks import do_nothing
from app.core.cluster import ClusterState, Command, Outcome, apply
from app.core.cluster.machines import GRPC_PORT
from app.core.cluster.restore_transitions import why_not_empty
from app.core.errors import Conflict, Corrupt, StoreError, Unavailable
from app.core.limits import (
    CONTROL_CALL_SECONDS_MAX,
    CONTROL_COMMAND_BYTES_MAX,
    CONTROL_KEEPALIVE_LOST_SECONDS,
    CONTROL_KEEPALIVE_SECONDS,
    CONTROL_MESSAGE_BYTES_MAX,
    CONTROL_PROTOCOL,
    CONTROL_PULSE_SECONDS,
    CONTROL_RETRY_SECONDS_MAX,
    CONTROL_RETRY_SECONDS_MIN,
    CONTROL_SILENT_SECONDS_MAX,
    CONTROL_STATE_BYTES_MAX,
    CONTROL_STREAM_SECONDS,
    CONTROL_TRY_SECONDS_MAX,
    HEARTBEAT_SECONDS_MAX,
)
from app.core.placement.cluster_map import NodeHealth, NodeRelease, NodeReport
from app.ports.cluster import ManagerNode, QuorumStatus, Survivors
from app.proto import control
from app.proto import control_pb2 as pb
from app.proto.control import LEADER_METADATA_KEY, READ_BARRIER, WATCH, RpcMethod, health_values, report_message
from app.runtime.process import silence_grpc

_OPTIONS: Final = (
    *node_tls.CHANNEL_OPTIONS,
    ("grpc.keepalive_time_ms", CONTROL_KEEPALIVE_SECONDS * 1000),
    ("grpc.keepalive_timeout_ms", CONTROL_KEEPALIVE_LOST_SECONDS * 1000),
    ("grpc.keepalive_permit_without_calls", 1),
    ("grpc.http2.max_pings_without_data", 0),
    ("grpc.initial_reconnect_backoff_ms", int(CONTROL_RETRY_SECONDS_MIN * 1000)),
    # Despite its name, this is the timeout of a connection attempt, including the TLS handshake.
    ("grpc.min_reconnect_backoff_ms", CONTROL_KEEPALIVE_LOST_SECONDS * 1000),
    ("grpc.max_reconnect_backoff_ms", int(CONTROL_RETRY_SECONDS_MAX * 1000)),
    ("grpc.max_receive_message_length", CONTROL_MESSAGE_BYTES_MAX),
    ("grpc.max_send_message_length", CONTROL_MESSAGE_BYTES_MAX),
    ("grpc.enable_http_proxy", 0),
    # Clients of two clusters in one process must not share connections to the same address.
    ("grpc.use_local_subchannel_pool", 1),
)
FOREIGN_CLUSTER: Final = "is not a manager of this cluster: cluster_secret differs"
_OFFER_BYTES_MAX: Final = CONTROL_MESSAGE_BYTES_MAX * 7 // 8  # the rest is for the names of the nodes
_prepared = False

OnState = Callable[[ClusterState, bytes], object]
"""Called with a new state, and the encoded command that led to it from the one before; b"" for a whole state."""
OnTrouble = Callable[[str], object]
"""Called with one line on a lost connection to a manager."""


def prepare_grpc() -> None:
    """Make gRPC cooperate with gevent in a patched process. Must be called before the first channel is created."""
    silence_grpc()
    global _prepared  # gRPC is initialized once per process
    if not _prepared and monkey.is_module_patched("socket"):
        grpc_gevent.init_gevent()
        # The reader of a stream is notified of each message. It also wakes up after this time, by default ten times a
        # second, only so that Python can run signal handlers, which gevent's loop does anyway.
        grpc_common.MAXIMUM_WAIT_TIMEOUT = CONTROL_SILENT_SECONDS_MAX
    _prepared = True


class Channels:
    """gRPC channels to managers, one per address. Thread-safe."""

    def __init__(self, identity: node_tls.TlsIdentity) -> None:
        self._identity = identity
        self._turn = threading.Lock()
        self._open: dict[str, grpc.Channel] = {}

    def call(self, address: str, method: RpcMethod, request: Any, timeout_s: float) -> Any:
        """Call a unary method; its reply. Raises grpc.RpcError."""
        return self._callable(self._channel(address).unary_unary, method)(request, timeout=timeout_s)

    def stream(self, address: str, method: RpcMethod, request: Any, timeout_s: float) -> Any:
        """Call a streaming method; an iterator of replies with `cancel`. Iterating raises grpc.RpcError."""
        return self._callable(self._channel(address).unary_stream, method)(request, timeout=timeout_s)

    def close(self) -> None:
        """Close all channels. Running calls fail."""
        with self._turn:
            channels, self._open = list(self._open.values()), {}
        for channel in channels:
            channel.close()

    def _channel(self, address: str) -> grpc.Channel:
        with self._turn:
            if address not in self._open:
                prepare_grpc()
                credentials = node_tls.channel_credentials(self._identity)
                self._open[address] = grpc.secure_channel(address, credentials, _OPTIONS)
            return self._open[address]

    @staticmethod
    def _callable(create: Callable[..., Any], method: RpcMethod) -> Any:
        return create(method.path, method.request.SerializeToString, method.reply.FromString)


def leader_from_error(error: grpc.RpcError) -> str:
    """The leader's address, if the manager sent it with the error, otherwise ""."""
    for name, value in _trailing(error):
        if name == LEADER_METADATA_KEY:
            return str(value)
    return ""


def is_final_error(error: grpc.RpcError) -> bool:
    """Whether the call would fail in the same way at every manager, so that a retry is useless."""
    code = error.code()
    return code in (
        grpc.StatusCode.FAILED_PRECONDITION,
        grpc.StatusCode.INVALID_ARGUMENT,
        grpc.StatusCode.RESOURCE_EXHAUSTED,
        grpc.StatusCode.UNIMPLEMENTED,
        grpc.StatusCode.ABORTED,
    )


def describe_error(address: str, error: grpc.RpcError) -> str:
    """One line on a failed call, for operators."""
    text = str(error.details() or error.code().name).splitlines()[0]
    if "CERTIFICATE_VERIFY_FAILED" in text or "handshake failed" in text:
        return f"{address} {FOREIGN_CLUSTER}"
    return f"{address}: {text}"


def _trailing(error: grpc.RpcError) -> Iterator[tuple[str, Any]]:
    yield from error.trailing_metadata() or ()


@dataclass(frozen=True, slots=True)
class ClientIdentity:
    """What the node sends with every request. `cluster_id`: "" before the node belongs to a cluster."""

    node_id: str
    cluster_id: str = ""


class ManagerClient:
    """Sends unary calls to the managers, until one of them responds."""

    def __init__(
        self, addresses: Iterable[str], identity: ClientIdentity, channels: Channels, monotonic: Callable[[], float]
    ) -> None:
        self._addresses = tuple(dict.fromkeys(addresses))
        self._configured = self._addresses
        self._identity = identity
        self._cluster_id = identity.cluster_id
        self._bound = bool(identity.cluster_id)
        self._channels = channels
        self._monotonic = monotonic
        self._leader = ""
        self._stalled_s: dict[str, float] = {}  # when a call to each last failed slowly, until one succeeds
        self._restored = ""
        self._closed = threading.Event()

    @property
    def addresses(self) -> tuple[str, ...]:
        """The managers' addresses, the last known leader first. A badly connected manager could use up the time of
        every call, so those that have stalled come last."""
        ordered = sorted(self._addresses, key=lambda address: self._stalled_s.get(address, float("-inf")))
        return tuple(dict.fromkeys((self._leader, *ordered) if self._leader else ordered))

    def set_addresses(self, addresses: Iterable[str]) -> None:
        """Set the addresses that the control state has. The configured ones are tried after them."""
        self._addresses = tuple(dict.fromkeys((*addresses, *self._configured)))

    def header(self) -> pb.Header:
        """The header of every request."""
        cluster_id = self._cluster_id if self._bound else ""
        header = control.header_message(cluster_id, self._identity.node_id)
        header.restored = self._restored
        return header

    def bind(self, state: ClusterState) -> None:
        """Send the incarnation of this state from now on, and refuse the responses of other clusters.

        An empty cluster is not bound yet: the restore of a backup may give it another id.
        """
        self._bound, self._restored = bool(why_not_empty(state)), state.restored

    def check_header(self, header: pb.Header) -> None:
        """Check the header of a reply. The first reply determines the cluster's id. Raises Unavailable."""
        if header.protocol != CONTROL_PROTOCOL:
            raise Unavailable(f"{header.node_id} uses control protocol {header.protocol}, not {CONTROL_PROTOCOL}")
        if self._bound and self._cluster_id and header.cluster_id not in ("", self._cluster_id):
            raise Unavailable(f"{header.node_id} manages cluster {header.cluster_id}, not {self._cluster_id}")
        self._cluster_id = header.cluster_id or self._cluster_id

    def call(self, method: RpcMethod, request: Any, seconds: float = CONTROL_CALL_SECONDS_MAX) -> Any:
        """Call the managers one after another until one succeeds; its reply.

        Raises Conflict, and Unavailable with the reasons when none does within `seconds`.
        """
        deadline = self._monotonic() + seconds
        reason, pause = "no manager is known", CONTROL_RETRY_SECONDS_MIN
        reasons: dict[str, str] = {}  # the latest of each manager, because the deadline can cut the last round short
        while not self._closed.is_set():
            addresses = list(self.addresses)
            tried: set[str] = set()
            while addresses:
                address = addresses.pop(0)
                remaining_s = deadline - self._monotonic()
                if address in tried or remaining_s <= 0:
                    continue
                tried.add(address)
                try:
                    return self._call_once(address, method, request, min(remaining_s, CONTROL_TRY_SECONDS_MAX))
                except grpc.RpcError as error:
                    reason, leader = self._handle_error(address, error)
                    reasons[address] = reason
                    addresses[:0] = [leader] if leader else []
            if reasons and all(reason.endswith(FOREIGN_CLUSTER) for reason in reasons.values()):
                break  # a wrong secret does not become right by waiting
            if deadline - self._monotonic() <= pause:
                break
            self._closed.wait(pause)
            pause = min(2 * pause, CONTROL_RETRY_SECONDS_MAX)
        all_reasons = "; ".join(dict.fromkeys(reasons.values()))
        raise Unavailable(f"no quorum of managers is reachable: {all_reasons}" if len(reasons) > 1 else reason)

    def wait(self, seconds: float) -> bool:
        """Wait. True when the client is closed."""
        return self._closed.wait(seconds)

    def close(self) -> None:
        """Close the client. Running calls raise Unavailable."""
        self._closed.set()
        self._channels.close()

    def _call_once(self, address: str, method: RpcMethod, request: Any, seconds: float) -> Any:
        request.header.CopyFrom(self.header())
        began_s = self._monotonic()
        try:
            reply = self._channels.call(address, method, request, seconds)
        except grpc.RpcError:
            if self._monotonic() - began_s >= CONTROL_RETRY_SECONDS_MAX:
                self._stalled_s[address] = began_s
            raise
        except ValueError as error:  # the channel was closed meanwhile
            raise Unavailable(f"{address}: {error}") from error
        self.check_header(reply.header)
        self._leader = address
        self._stalled_s.pop(address, None)
        return reply

    def _handle_error(self, address: str, error: grpc.RpcError) -> tuple[str, str]:
        """The reason, and the leader's address if known. Raises Conflict, Unavailable when a retry is useless."""
        reason = describe_error(address, error)
        if error.code() is grpc.StatusCode.ABORTED:
            raise Conflict(reason) from error
        if is_final_error(error):
            raise Unavailable(reason) from error
        self._leader = leader_from_error(error)
        return reason, self._leader


class StateFollower:
    """Follows the control state in a thread of its own, over one Watch stream after another."""

    def __init__(self, managers: ManagerClient, channels: Channels, monotonic: Callable[[], float]) -> None:
        self._managers = managers
        self._channels = channels
        self._monotonic = monotonic
        self._state = ClusterState()
        self._changed = threading.Condition()
        self._known = False  # whether there is a state at all
        self._led = False  # whether the manager hears the leader and this state is its newest
        self._heard_s = 0.0  # when the last state or pulse arrived
        self._confirmed_s = monotonic()  # when a manager with a leader last confirmed this state as the newest
        self._needs_whole_state = False  # the next stream must begin with the whole state
        self._version_min = 0  # of that whole state
        self._ahead = False  # this state is newer than a led manager's: after a restore versions may repeat
        self._codec = state_file.StateCodec()
        self._pieces: list[bytes] = []
        self._stream: Any = None
        self._oversized_version = 0  # of a state that does not fit into an offer
        self._on_state: OnState = lambda _, __: None
        self._on_trouble: OnTrouble = lambda _: None
        self.admit: Callable[[str], object] = do_nothing

    def begin(self, state: ClusterState | None, on_state: OnState, on_trouble: OnTrouble) -> None:
        """Start following, from a state that an earlier run saved if there is one."""
        if state is not None:
            self._state, self._known = state, True
            self._managers.bind(state)
            self._managers.set_addresses(state.managers.values())
        self._on_state, self._on_trouble = on_state, on_trouble
        threading.Thread(target=self._run, name="follow", daemon=True).start()

    @property
    def state(self) -> ClusterState:
        """The newest state known here."""
        return self._state

    @property
    def is_current(self) -> bool:
        """Whether a manager that hears the leader has confirmed this state within HEARTBEAT_SECONDS_MAX."""
        return self._led and self._monotonic() - self._heard_s <= HEARTBEAT_SECONDS_MAX

    @property
    def unconfirmed_s(self) -> float:
        """Seconds since a manager that hears the leader confirmed this state; 0 while one does."""
        return 0.0 if self.is_current else self._monotonic() - self._confirmed_s

    def wait_for(self, version: int, seconds: float) -> bool:
        """Wait until the state has this version; whether it does in time. 0: any version."""
        with self._changed:
            return self._changed.wait_for(lambda: self._known and self._state.version >= version, seconds)

    def close(self) -> None:
        """End the stream. Called after the manager client's `close`."""
        if self._stream is not None:
            self._stream.cancel()

    # --- the following thread

    def _run(self) -> None:
        pause = CONTROL_RETRY_SECONDS_MIN
        reported: dict[str, str] = {}  # the last reason by address, so that each is reported once
        while True:
            for address in self._managers.addresses:
                before = self._state.version, self._led
                try:
                    self._follow(address)
                except grpc.RpcError as error:
                    reason = describe_error(address, error)
                    self._offer_state(address, error)
                except StoreError as error:
                    reason = f"{address}: {error}"
                except Exception as error:  # noqa: BLE001 -- without this thread the state would silently become old
                    reason = f"{address}: {error!r}"
                else:
                    reason = f"{address}: timed out waiting for updates, trying the next manager"
                if self._led:
                    reported.clear()
                    # The manager may have left a pulse out, which must not make a reconnection look like an outage.
                    self._confirmed_s = min(self._monotonic(), self._confirmed_s + CONTROL_PULSE_SECONDS)
                self._led = False
                if self._managers.wait(0):
                    return
                if reason != reported.get(address):
                    reported[address] = reason
                    self._on_trouble(reason)
                if before != (self._state.version, self._led):
                    pause = CONTROL_RETRY_SECONDS_MIN
            if self._managers.wait(pause):
                return
            pause = min(2 * pause, CONTROL_RETRY_SECONDS_MAX)

    def _offer_state(self, address: str, refusal: grpc.RpcError) -> None:
        """A manager of another cluster may be a new one that is about to replace the lost managers."""
        state = self._state
        if refusal.code() is not grpc.StatusCode.FAILED_PRECONDITION or not self._known or state.origin.is_copy:
            return
        request = pb.OfferRequest(header=self._managers.header(), version=state.version)
        with suppress(grpc.RpcError, ValueError):  # the next round repeats it; ValueError: the channels are closed
            reply = self._channels.call(address, control.OFFER, request, CONTROL_TRY_SECONDS_MAX)
            if reply.wanted and state.version != self._oversized_version:
                request.document = zlib.compress(self._codec.encode(state))
                if len(request.document) > _OFFER_BYTES_MAX:
                    self._oversized_version = state.version
                else:
                    self._channels.call(address, control.OFFER, request, CONTROL_CALL_SECONDS_MAX)

    def _follow(self, address: str) -> None:
        """Read one stream. Returns when the manager has confirmed nothing for CONTROL_SILENT_SECONDS_MAX."""
        since = 0 if self._needs_whole_state or not self._known else self._state.version
        # The known state is replaced only by one with everything acknowledged. That of a manager that is behind could
        # bring back a permission that was revoked.
        self._version_min = self._acknowledged_version() if self._known and not since else 0
        request = pb.WatchRequest(header=self._managers.header(), version=since)
        self._pieces.clear()
        try:
            self._stream = self._channels.stream(address, WATCH, request, CONTROL_STREAM_SECONDS)
        except ValueError as error:  # the channels are closed
            raise Unavailable(str(error)) from error
        confirmed_at = self._monotonic()
        try:
            for event in self._stream:
                self._managers.check_header(event.header)
                if self._take_event(event):
                    confirmed_at = self._monotonic()
                elif self._monotonic() - confirmed_at > CONTROL_SILENT_SECONDS_MAX:
                    return
        finally:
            self._stream.cancel()

    def _take_event(self, event: pb.WatchEvent) -> bool:
        """Handle an event. False when it shows that the manager has no leader or is behind."""
        kind = event.WhichOneof("event")
        if kind != "piece" and event.header.restored not in ("", self._state.restored):
            self._needs_whole_state = True  # two restores of one backup number their versions alike
            raise Corrupt("the managers' state was restored from a backup; requesting the full state")
        if kind == "piece":
            self._take_piece(event.piece)
        elif kind == "delta":
            self._take_delta(event.delta)
        elif kind == "pulse":
            self._led = event.pulse.led and event.pulse.version >= self._state.version
            self._ahead |= event.pulse.led and event.pulse.version < self._state.version
            self._heard_s = self._monotonic()
            if self._led:
                self._confirmed_s = self._heard_s
            if event.pulse.version == self._state.version == 0:
                self._set_state(self._state)
            return self._led
        return True

    def _take_piece(self, piece: pb.Piece) -> None:
        self._pieces.append(piece.document)
        if sum(map(len, self._pieces)) > CONTROL_STATE_BYTES_MAX:
            raise Corrupt(f"the control state exceeds {CONTROL_STATE_BYTES_MAX} bytes")
        if piece.last:
            document = b"".join(self._pieces)
            self._pieces.clear()
            state = self._codec.decode(document)
            if state.version < self._version_min:
                raise Corrupt(
                    f"the manager is behind: it has version {state.version}, but version {self._version_min} was "
                    "acknowledged"
                )
            self._set_state(state)

    def _acknowledged_version(self) -> int:
        """The newest acknowledged version. Raises Unavailable without a quorum."""
        reply = self._managers.call(READ_BARRIER, pb.BarrierRequest(), CONTROL_TRY_SECONDS_MAX)
        return int(reply.version)

    def _take_delta(self, delta: pb.Delta) -> None:
        if delta.version != self._state.version + 1:
            raise Corrupt(f"received version {delta.version} after version {self._state.version}")
        self._needs_whole_state = True  # until the command has been applied
        if self._ahead:
            raise Corrupt(
                "the managers were behind this node, as after a restart or restore; requesting the full state"
            )
        state, _ = apply(self._state, state_file.decode_command(delta.command))
        if state.version != delta.version:
            raise Corrupt(f"version {delta.version} does not follow from version {self._state.version} on this node")
        self._set_state(state, delta.command)

    def _set_state(self, state: ClusterState, command: bytes = b"") -> None:
        if state.cluster_id and not self._state.cluster_id:
            self.admit(state.cluster_id)
        self._managers.bind(state)
        with self._changed:
            self._state, self._known, self._needs_whole_state, self._ahead = state, True, False, False
            self._heard_s = self._monotonic()
            self._changed.notify_all()
        if state.managers:
            self._managers.set_addresses(state.managers.values())
        self._on_state(state, command)


@dataclass(frozen=True, slots=True)
class ManagerAccess:
    """How to reach the managers. `addresses`: HOST:PORT of at least one. `cluster_id`: "" when not known yet."""

    addresses: Iterable[str]
    node_id: str
    secret: bytes = field(repr=False)
    cluster_id: str = ""
    secondary_secret: bytes = field(default=b"", repr=False)


class RemoteCluster:
    """app.ports.cluster.Cluster over the managers, with heartbeats and changes of managers. Thread-safe."""

    def __init__(self, access: ManagerAccess, monotonic: Callable[[], float]) -> None:
        self._leader = ""  # the manager that responded to the last heartbeat
        self._channels = Channels(node_tls.create_identity(access.secret, access.node_id, access.secondary_secret))
        identity = ClientIdentity(access.node_id, access.cluster_id)
        self._managers = ManagerClient(access.addresses, identity, self._channels, monotonic)
        self._follower = StateFollower(self._managers, self._channels, monotonic)
        self._last_reply: tuple[pb.HealthRevision, Mapping[str, NodeHealth]] = pb.HealthRevision(), {}
        self._turn = threading.Lock()

    def start(
        self,
        on_state: OnState = lambda _, __: None,
        on_trouble: OnTrouble = lambda _: None,
        kept: ClusterState | None = None,
        admit: Callable[[str], object] = do_nothing,
    ) -> None:
        """Start following. `kept`: the state that an earlier run saved, if any.

        One thread calls `on_state` with every state, in order, and `on_trouble` when a manager is lost. It calls
        `admit` with the id of the node's first cluster, which an exception refuses.
        """
        self._follower.admit = admit
        self._follower.begin(kept, on_state, on_trouble)

    def close(self) -> None:
        """Stop following. Running calls raise Unavailable."""
        self._managers.close()
        self._follower.close()

    # --- ports.cluster.Cluster

    def state(self) -> ClusterState:
        """The newest state known here, an empty one before the first."""
        return self._follower.state

    def submit(self, command: Command) -> Outcome:
        """See Cluster. On return `state` has the change, unless the connection for following is lost.

        After Unavailable the command may have been applied. It may be submitted again.
        """
        document = state_file.encode_command(command)
        if len(document) > CONTROL_COMMAND_BYTES_MAX:
            raise Unavailable(f"the command has {len(document)} bytes; the limit is {CONTROL_COMMAND_BYTES_MAX}")
        reply = self._managers.call(control.PROPOSE, pb.ProposeRequest(command=document))
        self._follower.wait_for(reply.version, CONTROL_TRY_SECONDS_MAX)
        return Outcome(reply.error, reply.message)

    def wait_known(self, seconds: float = CONTROL_CALL_SECONDS_MAX) -> bool:
        """Wait for the first state; whether it arrives in time."""
        return self._follower.wait_for(0, seconds)

    def is_current(self) -> bool:
        """Whether a manager that hears the leader confirms this state as the newest, every two seconds."""
        return self._follower.is_current

    def unconfirmed_s(self) -> float:
        """Seconds since a manager that hears the leader confirmed this state; 0 while one does."""
        return self._follower.unconfirmed_s

    def read_barrier(self, seconds: float = CONTROL_CALL_SECONDS_MAX) -> None:
        """Wait until `state` has every change that was acknowledged before the call. Raises Unavailable."""
        reply = self._managers.call(control.READ_BARRIER, pb.BarrierRequest(), seconds)
        if not self._follower.wait_for(reply.version, seconds):
            raise Unavailable(f"timed out waiting for version {reply.version} of the control state")

    # --- heartbeats

    def send_heartbeat(self, report: NodeReport) -> None:
        """Report this node's devices to the leader. The response updates `health`. Raises Unavailable."""
        revision, known = self._last_reply
        self._exchange_heartbeat(pb.HeartbeatRequest(report=report_message(report), known=revision), known)

    def fetch_health(self) -> Mapping[str, NodeHealth]:
        """The health of all nodes, from the leader now. Raises Unavailable."""
        return self._exchange_heartbeat(pb.HeartbeatRequest(), {})

    def health(self) -> Mapping[str, NodeHealth]:
        """The health of all nodes as of the last heartbeat. Only `fetch_health` keeps the times of nodes that are up
        current."""
        return self._last_reply[1]

    def _exchange_heartbeat(
        self, request: pb.HeartbeatRequest, known: Mapping[str, NodeHealth]
    ) -> Mapping[str, NodeHealth]:
        try:
            reply = self._managers.call(control.HEARTBEAT, request, CONTROL_TRY_SECONDS_MAX)
        except StoreError:
            self._leader = ""
            raise
        self._leader = reply.header.node_id
        health = {**known, **health_values(reply)} if reply.is_partial else health_values(reply)
        self._last_reply = pb.HealthRevision(series=reply.revision.series, number=reply.revision.number), health
        return health

    # --- the managers

    def managers(self, seconds: float = CONTROL_CALL_SECONDS_MAX) -> QuorumStatus:
        """The managers as seen by the first that responds, which may be cut off from the leader. Raises Unavailable."""
        return _quorum_status(self._managers.call(control.STATUS, pb.StatusRequest(), seconds))

    def manager_releases(self) -> Mapping[str, NodeRelease | None]:
        """See ManagerRegistry. After a move, only the roster has the new addresses until the leader is found."""
        state = self.state()
        newer = {voter.manager: voter.at(GRPC_PORT) for voter in state.roster.voters}
        return {name: self._release_of(name, newer.get(name, address)) for name, address in state.managers.items()}

    def _release_of(self, node_id: str, address: str) -> NodeRelease | None:
        reply = self._status_of(node_id, address, CONTROL_TRY_SECONDS_MAX)
        return None if reply is None else control.release_value(reply.header)

    def was_leader(self, node_id: str) -> bool:
        """Whether a manager responded to the last heartbeat, which only the leader does. It sends no request."""
        return node_id == self._leader

    def _status_of(self, node_id: str, address: str, seconds: float) -> pb.StatusReply | None:
        """None also if another manager responds at the address."""
        request = pb.StatusRequest(header=self._managers.header())
        try:
            reply: pb.StatusReply = self._channels.call(address, control.STATUS, request, seconds)
        except (grpc.RpcError, ValueError):  # ValueError: the channels are closed
            return None
        return reply if reply.header.node_id == node_id else None

    def manager_names(self) -> list[str]:
        """The node ids of the managers, the last known leader first."""
        managers = self.state().managers
        ranks = {address: rank for rank, address in enumerate(self._managers.addresses)}
        return sorted(managers, key=lambda node_id: ranks.get(managers[node_id], len(ranks)))

    def admin_url(self, node_id: str, seconds: float) -> str:
        """Ask a manager for the URL of its admin API; "" before release 0.5.0. Raises Unavailable."""
        address = self.state().managers.get(node_id)
        reply = self._status_of(node_id, address, seconds) if address else None
        if reply is None:
            raise Unavailable("its control plane is unreachable")
        return reply.admin_url

    def survivors(self) -> list[Survivors]:
        """The states that nodes of other clusters offer to each manager. Raises Unavailable, Corrupt."""
        request, found = pb.StatusRequest(header=self._managers.header()), []
        for address in self.state().managers.values():
            try:
                for one in self._channels.stream(address, control.LIST_OFFERS, request, CONTROL_CALL_SECONDS_MAX):
                    state = ClusterState(cluster_id=one.cluster_id)
                    if one.document:
                        state = state_file.StateCodec().decode(zlib.decompress(one.document))
                    found.append(Survivors(state, dict(one.versions)))
            except grpc.RpcError as error:
                # Nodes make their offers to every manager that they can reach.
                if error.code() not in (grpc.StatusCode.UNIMPLEMENTED, grpc.StatusCode.UNAVAILABLE):
                    raise Unavailable(describe_error(address, error)) from error
        return found

    def add_manager(self, node: ManagerNode) -> QuorumStatus:
        """Add a manager. Raises Conflict, and Unavailable; then repeat the call."""
        member = pb.Member(node_id=node.node_id, grpc_address=node.grpc_address, raft_address=node.raft_address)
        return self._change(pb.ChangeRequest(add=member))

    def remove_manager(self, node_id: str) -> QuorumStatus:
        """Remove a manager. Raises Conflict, and Unavailable; then repeat the call."""
        return self._change(pb.ChangeRequest(remove=node_id))

    def _change(self, request: pb.ChangeRequest) -> QuorumStatus:
        with self._turn:  # one change at a time
            return _quorum_status(self._managers.call(control.CHANGE_MEMBERS, request))


def _quorum_status(reply: pb.StatusReply) -> QuorumStatus:
    managers = tuple(ManagerNode(member.node_id, member.grpc_address, member.raft_address) for member in reply.members)
    responder, cluster_id = reply.header.node_id, reply.header.cluster_id
    return QuorumStatus(responder, reply.leader, reply.version, reply.term, reply.behind, managers, cluster_id)
