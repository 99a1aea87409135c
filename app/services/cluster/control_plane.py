"""The control plane of one manager: proposals, membership, heartbeats, and marking unreachable nodes out.

Calls may come from any thread. Those that need a majority block for at most CONTROL_TRY_SECONDS_MAX per step. See
docs/internals/cluster.md.
"""

import math
import threading
from collections.abc import Callable, Iterable, Mapping
from dataclasses import astuple, dataclass, replace
from typing import Final

from app.core.cluster import ClusterState, Command, Outcome
from app.core.cluster.commands import PutManagerAddress, RemoveManagerAddress, SetDeviceState
from app.core.cluster.machines import MACHINES_MAX
from app.core.errors import Conflict, Corrupt, Full, Missing, Unavailable
from app.core.health import codes
from app.core.health.census_report import CensusReport
from app.core.limits import (
    CONDITION_CHARS_MAX,
    CONTROL_COMMAND_BYTES_MAX,
    CONTROL_COMMAND_ID_CHARS_MAX,
    CONTROL_NODES_MAX,
    CONTROL_TRY_SECONDS_MAX,
    CONTROL_WORKS_MAX,
    DAMAGED_REPORTED_MAX,
    DATABASE_MEMBERS_MAX,
    DEVICES_MAX,
    DEVICES_OF_NODE_MAX,
    HEARTBEAT_SECONDS_MAX,
    MACHINE_PORTS_MAX,
    NODE_CERTIFICATE_CHARS_MAX,
    NODE_CONDITIONS_MAX,
    NODE_NAME_CHARS_MAX,
    PROFILES_MAX,
    SHARD_LARGEST_BUCKETS,
)
from app.core.partitions import PARTITIONS
from app.core.placement.cluster_map import (
    DRAINING,
    FIRST_RELEASE,
    IN,
    OUT,
    Device,
    NodeHealth,
    NodeRelease,
    NodeReport,
    Placement,
)
from app.core.placement.database_report import DatabaseReport
from app.core.placement.dependence import NEEDED_HOSTS_MAX
from app.core.placement.machine_check import MachineCheck
from app.ports.cluster import CommittedState, ManagerNode, ManagerRegistry, QuorumStatus, ReplicatedLog
from app.ports.storage import DEVICE_DOWN
from app.services.cluster.changes import change_effects
from app.services.cluster.last_copies import risk_of_loss, working_devices
from app.services.cluster.rebuilds import RECONSIDER_SECONDS, Rebuild


@dataclass(frozen=True, slots=True)
class CommandCodec:
    """The format of commands in the replicated log. `decode` raises Corrupt. `result` reads the result of an applied
    entry: the version, and the command's outcome."""

    encode: Callable[[Command], bytes]
    decode: Callable[[bytes], Command]
    result: Callable[[bytes], tuple[int, Outcome]]


@dataclass(frozen=True, slots=True)
class ManagerMember:
    """A manager. `grpc_address`: for other nodes, "" until it is announced. `raft_address`: for managers, "" when it
    has no vote."""

    node_id: str
    grpc_address: str
    raft_address: str


@dataclass(frozen=True, slots=True)
class ManagerStatus:
    """The state of Raft at this manager. `leader`: a node id, "" while there is none. `behind`: committed entries that
    are not applied here yet."""

    leader: str
    version: int
    term: int
    behind: int
    members: tuple[ManagerMember, ...]


class ControlPlane:
    """Proposes commands, confirms reads, and changes which managers vote."""

    def __init__(
        self, log: ReplicatedLog, committed: CommittedState, codec: CommandCodec, new_id: Callable[[], bytes]
    ) -> None:
        self._log = log
        self._committed = committed
        self._codec = codec
        self._new_id = new_id

    def propose(self, document: bytes) -> tuple[int, Outcome]:
        """Apply a command; returns a version that has it, and its outcome. Raises Corrupt for an invalid or too large
        command, which is not applied, NotLeader, and Undecided."""
        if len(document) > CONTROL_COMMAND_BYTES_MAX:
            raise Corrupt(f"the command has {len(document)} bytes; the limit is {CONTROL_COMMAND_BYTES_MAX}")
        if len(self._codec.decode(document).command_id) > CONTROL_COMMAND_ID_CHARS_MAX:
            raise Corrupt(f"a command id must have at most {CONTROL_COMMAND_ID_CHARS_MAX} characters")
        return self._codec.result(self._log.propose(document, CONTROL_TRY_SECONDS_MAX))

    def submit(self, command: Command) -> Outcome:
        """As `propose`, for a command of this process; returns its outcome."""
        return self.propose(self._codec.encode(command))[1]

    def read_barrier(self) -> int:
        """A version that has every command acknowledged before the call. Raises Unavailable."""
        self._log.read_barrier(CONTROL_TRY_SECONDS_MAX)
        return self._committed.state().version

    def is_leader(self, node_id: str) -> bool:
        """Whether this manager, whose name is `node_id`, is the leader as far as it knows."""
        return self._log.status().leader == node_id

    def status(self) -> ManagerStatus:
        """The state of this manager; never blocks."""
        status, state = self._log.status(), self._committed.state()
        members = tuple(
            ManagerMember(node_id, state.managers.get(node_id, ""), status.members.get(node_id, ""))
            for node_id in sorted(status.members.keys() | state.managers.keys())
        )
        return ManagerStatus(status.leader, state.version, status.term, status.behind, members)

    def add(self, member: ManagerMember) -> None:
        """Give a manager a vote, then announce its address. Raises NotLeader, Undecided, Conflict, Unavailable.

        Each step may be repeated, so a call that was interrupted is simply made again."""
        self._log.add_member(member.node_id, member.raft_address, CONTROL_TRY_SECONDS_MAX)
        self._submit(PutManagerAddress(self._new_id().hex(), member.node_id, member.grpc_address))

    def remove(self, node_id: str) -> None:
        """Take a manager's vote, then remove its address. Raises as `add`; Conflict also when the remaining managers
        would have no majority that responds."""
        self._log.remove_member(node_id, CONTROL_TRY_SECONDS_MAX)
        if node_id in self._committed.state().managers:
            self._submit(RemoveManagerAddress(self._new_id().hex(), node_id))

    def state(self) -> ClusterState:
        """The control state, as of the newest entry applied here."""
        return self._committed.state()

    def addresses(self) -> Mapping[str, str]:
        """The gRPC addresses of the managers, by node id."""
        return self._committed.state().managers

    def _submit(self, command: Command) -> None:
        """Raises Unavailable when the command is refused."""
        outcome = self.submit(command)
        if outcome.error:
            raise Unavailable(f"{outcome.error}: {outcome.message}")


class ManagerMembership:
    """Changes of the managers by an operator, one at a time. Each may be repeated after an interruption."""

    def __init__(self, registry: ManagerRegistry) -> None:
        self._registry = registry

    def status(self) -> QuorumStatus:
        """See ports.cluster.ManagerRegistry.managers."""
        return self._registry.managers()

    def reachable(self) -> set[str]:
        """The managers that respond now."""
        return {name for name, release in self._registry.manager_releases().items() if release is not None}

    def add(self, node: ManagerNode) -> QuorumStatus:
        """Add a manager. Raises Conflict when one with another name uses one of its addresses, and Unavailable."""
        for other in self._registry.managers().nodes:
            taken = {other.grpc_address, other.raft_address} & {node.grpc_address, node.raft_address}
            if other.node_id != node.node_id and taken:
                raise Conflict(f"{other.node_id} already uses the address {taken.pop()}")
        return self._registry.add_manager(node)

    def remove(self, node_id: str) -> QuorumStatus:
        """Remove a manager. Raises Missing when there is none of that name, Conflict for the last one, and
        Unavailable."""
        names = {node.node_id for node in self._registry.managers().nodes}
        if node_id not in names:
            raise Missing(f"there is no manager {node_id}")
        if names == {node_id}:
            raise Conflict(f"{node_id} is the last manager")
        return self._registry.remove_manager(node_id)

    def replace(self, node_id: str, node: ManagerNode) -> QuorumStatus:
        """Add one manager, then remove the other. After an interruption the same call completes the change."""
        if node_id == node.node_id:
            raise Conflict("the new manager needs a new name: manager names are never reused")
        names = {one.node_id for one in self._registry.managers().nodes}
        if not names & {node_id, node.node_id}:
            raise Missing(f"there is no manager {node_id}")
        status = self.add(node)
        return self.remove(node_id) if node_id in {one.node_id for one in status.nodes} else status


_RIVAL_SECONDS: Final = 60.0  # a refused host is forgotten once it has stopped trying for this long


@dataclass(slots=True)
class _Rival:
    """A file host that was refused because its name is in use, with the monotonic times of its attempts."""

    address: str
    first_s: float
    last_s: float


class HeartbeatRegistry:
    """The newest heartbeat of each node, in the memory of the managers' leader. Thread-safe."""

    def __init__(
        self, now_ms: Callable[[], int], monotonic: Callable[[], float], placement: Callable[[], Placement] = Placement
    ) -> None:
        self._placement = placement
        self._rivals: dict[str, _Rival] = {}
        self._former_addresses: dict[str, str] = {}
        self._now_ms = now_ms
        self._monotonic = monotonic
        self._turn = threading.Lock()
        self._last: dict[str, tuple[float, NodeHealth]] = {}
        self._serving_s: dict[str, float] = {}  # the time of each node's last heartbeat that was not `_is_diskless`
        self._begun = monotonic()

    def clear(self) -> None:
        """Forget all heartbeats. Called when the leader changes, since another manager received those in between."""
        with self._turn:
            self._last.clear()
            self._serving_s.clear()
            self._rivals.clear()
            self._begun = self._monotonic()

    def record(self, report: NodeReport, release: NodeRelease = FIRST_RELEASE) -> None:
        """Store a node's report and its release. Raises Corrupt when the report has more than one node can have,
        Conflict while another node of this name is up, and Full beyond CONTROL_NODES_MAX nodes."""
        _check_report_size(report)
        health = NodeHealth(report.node_id, True, self._now_ms(), report, release)
        now = self._monotonic()
        with self._turn:
            at, last = self._last.get(report.node_id, (0.0, None))
            self._check_address(report, now)
            if last is None:
                self._evict_longest_down(now)
            elif at >= now - HEARTBEAT_SECONDS_MAX:
                _check_same_node(last.report or report, report)
            self._last[report.node_id] = now, health
            if not _is_diskless(report):
                self._serving_s[report.node_id] = now

    def _check_address(self, report: NodeReport, now: float) -> None:
        """A file host may change its address, but one that ran at the same time as the registered host is a copy of it.
        A host that was displaced from its address may return to it. Raises Conflict."""
        name, node = report.node_id, self._placement().nodes.get(report.node_id)
        at, last = self._last.get(name, (self._begun, None))
        if node is None or report.address in (node.address, last and last.report and last.report.address):
            return
        rival = self._rivals.get(name)
        if rival is None or rival.address != report.address or now - rival.last_s > _RIVAL_SECONDS:
            rival = self._rivals[name] = _Rival(report.address, now, now)
        rival.last_s = now
        if at >= now - HEARTBEAT_SECONDS_MAX:
            _check_same_node(last.report if last and last.report else report, report)
            raise Conflict(f"{name} is registered at {node.address}; waiting to see whether it is still up there")
        is_returning = report.address == self._former_addresses.get(name)
        if at > rival.first_s and not is_returning:
            raise Conflict(
                f"{report.address} is a copy of {name} at {node.address}, so it needs a different node_id. To replace "
                f"that host, stop both for {_RIVAL_SECONDS:.0f} s, then start this one"
            )
        del self._rivals[name]
        self._former_addresses[name] = "" if is_returning else node.address

    def _with_rival(self, health: NodeHealth, at: float) -> NodeHealth:
        rival, report = self._rivals.get(health.node_id), health.report
        if rival is None or report is None or not rival.first_s < at < rival.last_s + HEARTBEAT_SECONDS_MAX:
            return health
        message = f"{health.node_id} is in use at {report.address}, and another host at {rival.address} is refused"
        condition = codes.DUPLICATE_HOST(message, subject=health.node_id)
        return replace(health, report=replace(report, conditions=(*report.conditions, condition)))

    def now_s(self) -> float:
        """The monotonic clock."""
        return self._monotonic()

    def silent_s(self, node_id: str) -> float:
        """Seconds since the node's last heartbeat; without one, since the start or the last `clear`. Those of a
        machine without a working disk do not count, so that its data is rebuilt like that of one that is down."""
        with self._turn:
            last = self._serving_s.get(node_id, self._begun)
        return self._monotonic() - last

    def has_heartbeat_within(self, node_id: str, seconds: float) -> bool:
        """Whether the node's last heartbeat that counts for `silent_s` is at most `seconds` old."""
        with self._turn:
            return node_id in self._serving_s and self._serving_s[node_id] >= self._monotonic() - seconds

    def health(self) -> list[NodeHealth]:
        """Every node with a heartbeat since the start or the last `clear`."""
        oldest = self._monotonic() - HEARTBEAT_SECONDS_MAX
        with self._turn:
            return [
                self._with_rival(health, at) if at >= oldest else replace(health, up=False)
                for at, health in self._last.values()
            ]

    def _evict_longest_down(self, now: float) -> None:
        """Make room for another node: forget the one that has been down longest."""
        if len(self._last) < CONTROL_NODES_MAX:
            return
        oldest = min(self._last, key=lambda node_id: self._last[node_id][0])
        if self._last[oldest][0] >= now - HEARTBEAT_SECONDS_MAX:
            raise Full(f"a cluster has at most {CONTROL_NODES_MAX} nodes that are up")
        del self._last[oldest]
        self._serving_s.pop(oldest, None)


def _is_diskless(report: NodeReport) -> bool:
    """Whether a file host of `zapfs node` sends its heartbeats only to tell why all its disks are down."""
    is_usable = any(device.status != DEVICE_DOWN or device.recovery for device in report.devices)
    return report.role == "file" and report.machine is not None and not is_usable


def _check_report_size(report: NodeReport) -> None:
    """Every node receives the reports of all others, so a report without limits would break them all."""
    names = [report.node_id, report.role, report.address, report.s3_url, report.admin_url, *report.ledger]
    names += [report.unready, report.database, report.node_tls, report.snapshot_warning, report.zone]
    names += [one.status for one in report.devices] + [one.kind for one in report.work]
    names += [one.recovery for one in report.devices]
    dependences = [one.dependence for one in report.ledger.values() if one.dependence]
    names += [host for one in dependences for host in one.needed_hosts]
    census = report.census or CensusReport()
    names += [*report.damaged, census.unconfirmed, census.basis, census.running]
    database = report.database_report or DatabaseReport()
    names += [database.replication, database.backup.destination, database.backup.error, database.backup.host]
    names += [text for one in database.members for text in (one.address, one.state, one.host, one.detail, one.zone)]
    names += [text for member in database.members for text in (member.symptom, member.machine, member.version)]
    machine = report.machine or MachineCheck()
    names += [machine.mariadb, machine.pending_restart]
    names += [text for shard in database.shards for text in (shard.name, shard.state, shard.host)]
    largest = [shard.size.largest for shard in database.shards if shard.size]
    names += [bucket.name for buckets in largest for bucket in buckets]
    if (
        len(database.members) > DATABASE_MEMBERS_MAX
        or len(database.shards) > PARTITIONS
        or any(len(shard.detail) > CONDITION_CHARS_MAX for shard in database.shards)
        or any(len(buckets) > SHARD_LARGEST_BUCKETS for buckets in largest)
        or len(machine.reached) + len(machine.blocked) > MACHINES_MAX
        or any(len(one.ports) > MACHINE_PORTS_MAX for one in machine.blocked)
        or len(report.devices) > DEVICES_OF_NODE_MAX
        or len(report.ledger) > PROFILES_MAX
        or any(len(one.down) > DEVICES_MAX or len(one.needed_hosts) > NEEDED_HOSTS_MAX for one in dependences)
        or len(report.conditions) > NODE_CONDITIONS_MAX
        or any(len(text) > CONDITION_CHARS_MAX for one in report.conditions for text in astuple(one))
        or len(report.damaged) > DAMAGED_REPORTED_MAX
        or len(census.behind) > DEVICES_MAX
        or len(report.work) > CONTROL_WORKS_MAX
        or max(map(len, names)) > NODE_NAME_CHARS_MAX
        or len(report.certificate) > NODE_CERTIFICATE_CHARS_MAX
    ):
        raise Corrupt(f"the report of {report.node_id[:NODE_NAME_CHARS_MAX]} exceeds the limits for one node")


def _check_same_node(known: NodeReport, report: NodeReport) -> None:
    if (known.role, known.address) != (report.role, report.address):
        who = f"{report.node_id} is up at {known.address} ({known.role})"
        raise Conflict(f"{who}, so {report.address} ({report.role}) needs a different node_id")


def is_recovery_evident(state: ClusterState, health: Iterable[NodeHealth]) -> bool:
    """Whether half of the original's devices follow these managers. At another address, a device may be a clone."""
    devices = state.placement.devices
    addresses = {
        devices[device.number].device_id: node.report.address
        for node in health
        if node.up and node.report
        for device in node.report.devices
        if device.status != DEVICE_DOWN and device.number in devices and devices[device.number].node_id == node.node_id
    }
    awaited = state.origin.awaited
    found = sum(one.device_id in addresses and one.address in ("", addresses[one.device_id]) for one in awaited)
    return 0 < len(awaited) <= 2 * found


class SilentNodeMonitor:
    """Takes the devices of a file host out when it has been silent for long, if a rebuild helps and fits (rebuilds.py),
    and in again when it is back.

    Every manager calls `step` about every second, from one thread."""

    def __init__(
        self,
        heartbeats: HeartbeatRegistry,
        placement: Callable[[], Placement],
        submit: Callable[[Command], Outcome],
        new_id: Callable[[], bytes],
        out_after_s: int,
    ) -> None:
        """Take devices out after `out_after_s` seconds without a heartbeat; 0 means never."""
        self._heartbeats = heartbeats
        self._placement = placement
        self._submit = submit
        self._new_id = new_id
        self._out_after_s = out_after_s
        self._led = False
        self._kept: set[str] = set()  # the overdue hosts that have been logged as staying in the layout
        self._due_s = -math.inf  # when to consider them again

    def step(self, leads: bool) -> list[str]:
        """Returns a line for each change. `leads`: whether this manager is the leader now."""
        if leads != self._led:
            self._led = leads
            self._heartbeats.clear()
        return self._step() if leads else []

    def _step(self) -> list[str]:
        lines = []
        placement = self._placement()
        overdue = self._overdue_hosts(placement)
        self._kept &= overdue
        for node_id in placement.nodes:
            own = [device for device in placement.devices.values() if device.node_id == node_id]
            leaving = [one for one in own if one.state == DRAINING]
            outside = [one for one in own if one.state == OUT and one.silent and self._is_reported(one)]
            if leaving and node_id in overdue:
                # A device that was being drained does not come back in, unless it may have the only copy of some data.
                self._set(leaving, OUT, silent=self._may_be_needed(placement, leaving))
            if (
                outside
                and self._heartbeats.has_heartbeat_within(node_id, HEARTBEAT_SECONDS_MAX)
                and self._set(outside, IN)
            ):
                lines.append(f"{node_id} is reachable again: its devices are marked in")
        inside = [one for one in placement.devices.values() if one.state == IN and one.node_id in overdue]
        if any(one.node_id not in self._kept for one in inside) or (inside and self._heartbeats.now_s() >= self._due_s):
            lines += self._mark_out(inside)
        return lines

    def _overdue_hosts(self, placement: Placement) -> set[str]:
        hosts_in = {one.node_id for one in placement.devices.values() if one.state == IN}
        # Without any heartbeat this manager itself is probably cut off, and no device would stay in.
        if not any(self._heartbeats.has_heartbeat_within(node_id, HEARTBEAT_SECONDS_MAX) for node_id in hosts_in):
            return set()
        return {node_id for node_id in placement.nodes if 0 < self._out_after_s <= self._heartbeats.silent_s(node_id)}

    def _mark_out(self, inside: list[Device]) -> list[str]:
        """All hosts at once: the rebuild of one may gain nothing while another is down."""
        before, hosts = self._placement(), sorted({device.node_id for device in inside})
        health = {one.node_id: one for one in self._heartbeats.health()}
        down = before.devices.keys() - working_devices(health)
        rebuild = Rebuild(before, {device.number for device in inside}, down, is_cluster=True)
        if refusal := rebuild.refusal(health, {}):
            new = [host for host in hosts if host not in self._kept]
            self._kept, self._due_s = set(hosts), self._heartbeats.now_s() + RECONSIDER_SECONDS
            return [f"{self._cause(host)}: its devices stay in, because {refusal.reason}" for host in new]
        if not self._set(inside, OUT, silent=True):
            return []
        effects = change_effects(before, self._placement())
        return ["; ".join([f"{self._cause(host)}: its devices are marked out", *effects]) for host in hosts]

    def _cause(self, node_id: str) -> str:
        is_up = any(node.up and node.node_id == node_id for node in self._heartbeats.health())
        symptom = "has had no working disk" if is_up else "has sent no heartbeat"
        return f"{node_id} {symptom} for {self._heartbeats.silent_s(node_id):.0f} s"

    def _is_reported(self, device: Device) -> bool:
        """A host may return with other disks."""
        reports = (node.report for node in self._heartbeats.health() if node.node_id == device.node_id and node.report)
        return any(reported.number == device.number for report in reports for reported in report.devices)

    def _may_be_needed(self, placement: Placement, devices: list[Device]) -> bool:
        return bool(risk_of_loss(placement, {one.node_id: one for one in self._heartbeats.health()}, devices))

    def _set(self, devices: list[Device], state: str, *, silent: bool = False) -> bool:
        numbers = tuple(device.number for device in devices)
        try:
            return not self._submit(SetDeviceState(self._new_id().hex(), numbers, state, silent)).error
        except Unavailable:
            return False  # the next step tries again, if this manager still leads
