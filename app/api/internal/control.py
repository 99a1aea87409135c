"""The managers' gRPC service: proposals, heartbeats, the stream of state changes, and changes of the managers.

Everything runs on one event loop. Calls that block (proposals, read barriers) run in threads. Streams take no thread,
so hundreds of nodes can follow the state. Messages are defined in app/proto/control.proto.
"""

import asyncio
import os
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from typing import Any, Final

import grpc

from app.core.cluster.machines import Roster
from app.core.cluster.restore_transitions import why_not_empty
from app.core.errors import Conflict, Corrupt, StoreError
from app.core.limits import (
    CONTROL_CONNECTIONS_MAX,
    CONTROL_HELLO_SECONDS_MAX,
    CONTROL_KEEPALIVE_LOST_SECONDS,
    CONTROL_KEEPALIVE_SECONDS,
    CONTROL_MESSAGE_BYTES_MAX,
    CONTROL_PIECE_BYTES,
    CONTROL_PROTOCOL,
    CONTROL_PULSE_SECONDS,
    CONTROL_STREAMS_MAX,
    CONTROL_WAITING_MAX,
)
from app.ports.cluster import CommittedState, NotLeader
from app.proto import control
from app.proto import control_pb2 as pb
from app.proto.control import HealthMessages, report_value
from app.services.cluster.control_plane import ControlPlane, HeartbeatRegistry, ManagerMember, ManagerStatus
from app.services.cluster.state_offers import StateOffers

GrpcContext = Any
"""grpc.aio.ServicerContext, for which gRPC's stubs have no type."""
_INCOMPATIBLE_PEER: Final = grpc.StatusCode.FAILED_PRECONDITION


@dataclass(frozen=True, slots=True)
class ControlServiceDeps:
    """What the service calls. `node_id`, `zone`, `admin_url`: this manager's. `book`: the committed control state."""

    node_id: str
    authority: ControlPlane
    heartbeats: HeartbeatRegistry
    book: CommittedState
    zone: str = ""
    admin_url: str = ""
    encode_roster: Callable[[Roster], bytes] = lambda _: b""


class ControlService:
    """Create it on the event loop that serves it."""

    def __init__(self, deps: ControlServiceDeps) -> None:
        self._deps = deps
        self._loop = asyncio.get_running_loop()
        self._threads = ThreadPoolExecutor(CONTROL_WAITING_MAX, "control")
        self._waiting = 0
        self._offers = StateOffers()
        self._health = HealthMessages(lambda: os.urandom(8))
        self._changed = asyncio.Event()

    def handlers(self) -> grpc.GenericRpcHandler:
        """The handlers to register at a gRPC server."""
        calls: Mapping[str, Callable[..., Any]] = {
            control.PROPOSE.name: self._propose,
            control.HEARTBEAT.name: self._heartbeat,
            control.READ_BARRIER.name: self._barrier,
            control.STATUS.name: self._status,
            control.CHANGE_MEMBERS.name: self._change,
            control.OFFER.name: self._offer,
            control.LIST_OFFERS.name: self._list_offers,
        }
        handlers = {name: _handler(control.METHODS[name], call) for name, call in calls.items()}
        handlers[control.WATCH.name] = _handler(control.WATCH, self._watch)
        return grpc.method_handlers_generic_handler(control.SERVICE, handlers)

    def on_state_changed(self) -> None:
        """Wakes the streams after a change of the state. May be called from any thread."""
        self._loop.call_soon_threadsafe(self._wake)

    def close(self) -> None:
        """Refuses new calls. Those that run in threads end by their own time limits."""
        self._threads.shutdown(wait=False, cancel_futures=True)

    # --- the calls

    async def _propose(self, request: pb.ProposeRequest, context: GrpcContext) -> pb.ProposeReply:
        await self._check_header(request.header, context)
        await self._check_incarnation(request.header, context)
        version, outcome = await self._run_blocking(context, self._deps.authority.propose, request.command)
        return pb.ProposeReply(header=self._header(), version=version, error=outcome.error, message=outcome.message)

    async def _heartbeat(self, request: pb.HeartbeatRequest, context: GrpcContext) -> pb.HeartbeatReply:
        await self._check_header(request.header, context)
        await self._check_incarnation(request.header, context)
        deps = self._deps
        if request.HasField("report") and request.report.node_id != request.header.node_id:
            text = f"{request.header.node_id} reports for {request.report.node_id}: a node may report only for itself"
            await context.abort(grpc.StatusCode.INVALID_ARGUMENT, text)
        if request.HasField("report") and request.report.node_id in deps.book.state().managers:
            text = f"{request.report.node_id} is a manager, so this node needs a different node_id"
            await context.abort(grpc.StatusCode.INVALID_ARGUMENT, text)
        if not deps.authority.is_leader(deps.node_id):
            await self._abort_with(context, NotLeader(deps.authority.status().leader))
        if request.HasField("report"):
            try:
                deps.heartbeats.record(report_value(request.report), control.release_value(request.header))
            except StoreError as error:
                await self._abort_with(context, error)
        removed = deps.book.state().roster.former_nodes
        present = [node for node in deps.heartbeats.health() if node.up or node.node_id not in removed]
        reply = self._health.reply(present, request.known)
        reply.header.CopyFrom(self._header())
        return reply

    async def _barrier(self, request: pb.BarrierRequest, context: GrpcContext) -> pb.BarrierReply:
        await self._check_header(request.header, context)
        version = await self._run_blocking(context, self._deps.authority.read_barrier)
        return pb.BarrierReply(header=self._header(), version=version)

    async def _status(self, request: pb.StatusRequest, context: GrpcContext) -> pb.StatusReply:
        await self._check_header(request.header, context)
        reply = _status_reply(self._header(), self._deps.authority.status())
        reply.admin_url = self._deps.admin_url
        if request.wants_roster:
            reply.roster = self._deps.encode_roster(self._deps.book.state().roster)
        return reply

    async def _change(self, request: pb.ChangeRequest, context: GrpcContext) -> pb.StatusReply:
        await self._check_header(request.header, context)
        await self._check_incarnation(request.header, context)
        authority = self._deps.authority
        if request.HasField("add"):
            added = ManagerMember(request.add.node_id, request.add.grpc_address, request.add.raft_address)
            await self._run_blocking(context, authority.add, added)
        elif request.remove:
            await self._run_blocking(context, authority.remove, request.remove)
        return _status_reply(self._header(), authority.status())

    async def _watch(self, request: pb.WatchRequest, context: GrpcContext) -> AsyncIterator[pb.WatchEvent]:
        await self._check_header(request.header, context)
        version = request.version
        sent: pb.Pulse | None = None  # None after one was left out
        while True:
            changed = self._changed  # taken before the state is read, so that no later change is missed
            deltas = self._deps.book.entries_since(version)
            if deltas is None and self._deps.book.state().version > version:
                version, document = await self._loop.run_in_executor(None, self._deps.book.document)
                for piece in _pieces(version, document):
                    yield pb.WatchEvent(header=self._header(), piece=piece)
                continue
            for new_version, command in deltas or ():
                yield pb.WatchEvent(header=self._header(), delta=pb.Delta(version=new_version, command=command))
                version = new_version
            if not deltas:
                # A change is sent at once. A repeated confirmation only has to come within HEARTBEAT_SECONDS_MAX.
                pulse = self._pulse()
                sent = None if pulse == sent and pulse.led and pulse.version >= version else pulse
                if sent is not None:
                    yield pb.WatchEvent(header=self._header(), pulse=pulse)
                await _wait_at_most(self._seconds_to_pulse(), changed.wait())

    async def _offer(self, request: pb.OfferRequest, _: GrpcContext) -> pb.OfferReply:
        sender = request.header
        is_empty = not why_not_empty(self._deps.book.state())
        wanted = is_empty and self._offers.record(sender.cluster_id, sender.node_id, request.version, request.document)
        return pb.OfferReply(header=self._header(), wanted=wanted)

    async def _list_offers(self, request: pb.StatusRequest, context: GrpcContext) -> AsyncIterator[pb.OfferedState]:
        await self._check_header(request.header, context)
        for name, one in list(self._offers.by_cluster.items()):
            yield pb.OfferedState(header=self._header(), cluster_id=name, versions=one.versions, document=one.document)

    # --- shared by the calls

    async def _check_incarnation(self, header: pb.Header, context: GrpcContext) -> None:
        """A node of a drill may have the original's managers in its settings too."""
        if header.restored not in ("", self._deps.book.state().restored):
            text = f"{header.node_id} has another restore of the control state than {self._deps.node_id}"
            await context.abort(grpc.StatusCode.UNAVAILABLE, text)

    def _header(self) -> pb.Header:
        state = self._deps.book.state()
        header = control.header_message(state.cluster_id, self._deps.node_id)
        header.restored = state.restored
        header.zone = self._deps.zone
        return header

    def _pulse(self) -> pb.Pulse:
        status = self._deps.authority.status()
        return pb.Pulse(version=status.version, led=bool(status.leader))

    def _seconds_to_pulse(self) -> float:
        """All streams send their pulses at the same time, so that the process wakes up only once."""
        return CONTROL_PULSE_SECONDS - self._loop.time() % CONTROL_PULSE_SECONDS

    def _wake(self) -> None:
        if self._deps.book.state().restored:
            self._offers.by_cluster.clear()
        self._changed.set()
        self._changed = asyncio.Event()

    async def _check_header(self, header: pb.Header, context: GrpcContext) -> None:
        """Refuses nodes with another protocol version, of another cluster, or too old for what the cluster writes."""
        sender = header.node_id or "the node has no name"
        own = self._deps.book.state().cluster_id
        if header.protocol != CONTROL_PROTOCOL:
            text = f"{sender} uses control protocol {header.protocol}, but {self._deps.node_id} uses {CONTROL_PROTOCOL}"
            await context.abort(_INCOMPATIBLE_PEER, f"{text}: run the same release on both")
        if header.cluster_id and not own:  # its commands would make a new control state unfit for a restore
            await context.abort(grpc.StatusCode.UNAVAILABLE, f"{self._deps.node_id} does not belong to a cluster yet")
        if header.cluster_id and header.cluster_id != own:
            await context.abort(
                _INCOMPATIBLE_PEER,
                f"{sender} belongs to cluster {header.cluster_id}, but {self._deps.node_id} belongs to {own}",
            )
        if header.formats < self._deps.book.state().formats:
            release = f"ZapFS {header.release}" if header.release else "a release before ZapFS 0.2.0"
            text = f"{sender} runs {release}, which cannot read the upgraded formats of this cluster"
            await context.abort(_INCOMPATIBLE_PEER, f"{text}: start it with the release of the other nodes")

    async def _run_blocking(self, context: GrpcContext, function: Callable[..., Any], *args: Any) -> Any:
        """Runs a use case in a thread. A StoreError becomes a gRPC status."""
        if self._waiting >= CONTROL_WAITING_MAX:
            await context.abort(
                grpc.StatusCode.UNAVAILABLE, f"this manager already has {CONTROL_WAITING_MAX} waiting calls; try again"
            )
        self._waiting += 1
        try:
            return await self._loop.run_in_executor(self._threads, function, *args)
        except StoreError as error:
            return await self._abort_with(context, error)
        finally:
            self._waiting -= 1

    async def _abort_with(self, context: GrpcContext, error: StoreError) -> Any:
        if isinstance(error, NotLeader):
            address = self._deps.authority.addresses().get(error.leader, "")
            await context.abort(
                grpc.StatusCode.UNAVAILABLE, str(error), ((control.LEADER_METADATA_KEY, address),) if address else ()
            )
        await context.abort(_code(error), f"{self._deps.node_id}: {error}")


def _code(error: StoreError) -> grpc.StatusCode:
    if isinstance(error, Corrupt):
        return grpc.StatusCode.INVALID_ARGUMENT
    return grpc.StatusCode.ABORTED if isinstance(error, Conflict) else grpc.StatusCode.UNAVAILABLE


def _handler(method: control.RpcMethod, call: Callable[..., Any]) -> grpc.RpcMethodHandler:
    make = grpc.unary_stream_rpc_method_handler if method.streams else grpc.unary_unary_rpc_method_handler
    return make(call, method.request.FromString, method.reply.SerializeToString)


def _pieces(version: int, document: bytes) -> list[pb.Piece]:
    starts = range(0, len(document), CONTROL_PIECE_BYTES)
    return [
        pb.Piece(
            version=version,
            document=document[start : start + CONTROL_PIECE_BYTES],
            last=start + CONTROL_PIECE_BYTES >= len(document),
        )
        for start in starts
    ]


def _status_reply(header: pb.Header, status: ManagerStatus) -> pb.StatusReply:
    members = [
        pb.Member(node_id=one.node_id, grpc_address=one.grpc_address, raft_address=one.raft_address)
        for one in status.members
    ]
    return pb.StatusReply(
        header=header,
        leader=status.leader,
        version=status.version,
        term=status.term,
        behind=status.behind,
        members=members,
    )


async def _wait_at_most(seconds: float, what: Awaitable[object]) -> None:
    try:
        await asyncio.wait_for(what, seconds)
    except TimeoutError:
        return


# The gRPC server.


_OPTIONS: Final = (
    ("grpc.so_reuseport", 0),  # a second manager on the same port must fail to start
    ("grpc.max_receive_message_length", CONTROL_MESSAGE_BYTES_MAX),
    ("grpc.max_send_message_length", CONTROL_MESSAGE_BYTES_MAX),
    ("grpc.max_concurrent_streams", CONTROL_STREAMS_MAX),
    # Connections cost file descriptors before they are authenticated, and the Raft log needs some too.
    ("grpc.max_allowed_incoming_connections", CONTROL_CONNECTIONS_MAX),
    ("grpc.server_handshake_timeout_ms", int(CONTROL_HELLO_SECONDS_MAX * 1000)),
    ("grpc.keepalive_time_ms", CONTROL_KEEPALIVE_SECONDS * 1000),
    ("grpc.keepalive_timeout_ms", CONTROL_KEEPALIVE_LOST_SECONDS * 1000),
    ("grpc.keepalive_permit_without_calls", 1),
    ("grpc.http2.min_ping_interval_without_data_ms", 1000),
    ("grpc.http2.min_recv_ping_interval_without_data_ms", 1000),
    ("grpc.http2.max_ping_strikes", 0),
)


async def start_server(service: ControlService, address: str, credentials: grpc.ServerCredentials) -> tuple[Any, int]:
    """A started server and its port. Raises RuntimeError if the address cannot be used."""
    server = grpc.aio.server(options=_OPTIONS, maximum_concurrent_rpcs=CONTROL_STREAMS_MAX)
    server.add_generic_rpc_handlers((service.handlers(),))
    port = server.add_secure_port(address, credentials)
    await server.start()
    return server, port
