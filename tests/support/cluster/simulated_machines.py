"""Machines of `zapfs node` without their processes. The control state, tokens, joins and the coordinator are real."""

import json
import os
from collections.abc import Sequence
from dataclasses import dataclass, replace
from itertools import count

from app.adapters.cluster import joining, state_file
from app.adapters.cluster.joining import TokenText
from app.adapters.kms.local import Sealer
from app.cli.node import enrolment
from app.cli.node.join_client import JoinClient
from app.core.cluster import Outcome
from app.core.cluster.commands import (
    PutConversion,
    PutMachineReport,
    PutManagerAddress,
    PutRoster,
    RegisterNode,
    RemoveManagerAddress,
    RetireProfiles,
)
from app.core.cluster.joins import JoinGrant, JoinRequest, JoinSecrets
from app.core.cluster.machine_ports import needed_ports
from app.core.cluster.machines import (
    BLOB_PORT,
    GRPC_PORT,
    NO_SETTINGS,
    RESIGNING,
    S3_PORT,
    VOTING,
    Machine,
    MachineReport,
    Roster,
    SealedSettings,
)
from app.core.cluster.state import FORMATS
from app.core.errors import CommandRefused, Unavailable
from app.core.placement.cluster_map import (
    DeviceReport,
    HealingProgress,
    NodeHealth,
    NodeRelease,
    NodeReport,
    RedundancyCounts,
)
from app.core.placement.database_report import GALERA, SYNCED, UNREACHABLE, DatabaseMember, DatabaseReport
from app.core.placement.machine_check import BlockedPorts, MachineCheck
from app.operations.clock import now_ms
from app.operations.node import credentials
from app.services.cluster.admin import ClusterStatus
from app.services.cluster.changes import ClusterChanges
from app.services.cluster.machines.admission import Admission
from app.services.cluster.machines.connections import ProbeRequest
from app.services.cluster.machines.coordinator import CoordinatorDeps, MachineCoordinator
from app.services.cluster.machines.status import MachineStatus
from app.services.cluster.machines.view import MachinesView
from app.services.cluster.stop_check import StopCheck
from app.services.cluster.succession import succession_steps
from app.services.context import ClockAndIds
from roles.admin.machines import JoinDesk
from tests.support.cluster.zones import ZonedState

RELEASE = "0.5.0"
MASTER_KEY = b"m" * 32
SECRETS = JoinSecrets("cluster", (enrolment.encode_key(MASTER_KEY),), "password", "database")
_SIZE = 1 << 40


@dataclass
class SimulatedMachine:
    """What a machine has saved, and what it is running."""

    public_key: str
    roster: Roster
    device_ids: list[str]
    is_up: bool = True
    gateway_members: tuple[str, ...] = ()
    turn_number: int = 0
    restarts: int = 0
    settings: dict | None = None
    release: str = RELEASE
    problem: str = ""
    mariadb: str = "10.11.19"
    pending_restart: str = ""
    makes_checks: bool = True  # unlike release 0.5.0
    shared: SealedSettings = NO_SETTINGS
    failing_version: int = -1  # of the shared settings, with which a role does not become ready
    turn_done: int = 0

    @property
    def record(self) -> Machine | None:
        return self.roster.with_key(self.public_key)


class SimulatedCluster(ZonedState):
    """It begins with the machine `a`. `commands_left`: the number of commands before the leader crashes once."""

    def __init__(self, devices: int = 1) -> None:
        self.commands_left: int | None = None
        super().__init__(FORMATS, groups=8)
        self.clock_ms = 0
        self.converts = True
        self.firewalls: dict[tuple[str, str], set[int]] = {}  # the blocked ports, by source and target address
        self.nodes: dict[str, NodeHealth] = {}
        self.messages: list[bytes] = []
        self.sealer = Sealer(MASTER_KEY, os.urandom)
        self._addresses = count(2)
        commands = credentials.command_submitter(self, ClockAndIds(self.now_ms, lambda: os.urandom(16)))
        self.changes = ClusterChanges(commands, self)
        self.logged: list[str] = []
        self.counts = RedundancyCounts()  # that every file host reports, with `fragments` on each device and `work`
        self.fragments = 0
        self.work: tuple[HealingProgress, ...] = ()
        managers = self._remove_manager, self._put_manager
        clock, warn = (lambda: self.clock_ms / 1000), self.logged.append
        deps = CoordinatorDeps(commands, self.changes, self.view, self.stop_check, *managers, clock, warn)
        self.coordinator = MachineCoordinator(deps)
        self.admission = Admission(commands, self.view, self.stop_check, RELEASE, self._probe_from)
        self.joins: list[tuple] = []
        self.desk = JoinDesk(self.admission, self.sealer, lambda *record: self.joins.append(record))
        self.cluster_status = ClusterStatus(self, self, self.now_ms, self.managers)
        self.status = MachineStatus(self.view, self.cluster_status, self.now_ms)
        first = Machine("a", "10.0.0.1", "default", "key", 1, True, devices, "file-a", VOTING)
        self.apply(PutRoster, Roster(1, (first,)))
        self.machines = {"a": SimulatedMachine("key", self.roster, _device_ids(devices))}
        self.run()

    def submit(self, command) -> Outcome:
        """Every command passes through its stored form."""
        outcome = super().submit(state_file.decode_command(state_file.encode_command(command)))
        if self.commands_left is not None and not str(command.command_id).startswith("test-"):
            self.commands_left -= 1
            if not self.commands_left:
                self.commands_left = None
                raise Unavailable("the leader has crashed after the command")
        return outcome

    def replace_state(self, state) -> None:
        """As the rewritten log of a last survivor."""
        self._state = state

    def now_ms(self) -> int:
        return now_ms() + self.clock_ms

    @property
    def roster(self) -> Roster:
        return self.state().roster

    # --- what the managers observe

    def health(self) -> dict[str, NodeHealth]:
        return self.nodes

    def managers(self) -> dict[str, NodeRelease | None]:
        running = {record.manager for record in self._running() if record.vote in (VOTING, RESIGNING)}
        return {name: NodeRelease(RELEASE, 8) if name in running else None for name in self.state().managers}

    def view(self) -> MachinesView:
        return MachinesView(self.state(), self.nodes, self.managers())

    def stop_check(self) -> StopCheck:
        return StopCheck(
            self.state(), self.nodes, self.managers(), {name for name, node in self.nodes.items() if node.up}
        )

    def _remove_manager(self, node_id: str) -> None:
        self.submit(RemoveManagerAddress(os.urandom(8).hex(), node_id))

    def _put_manager(self, node) -> None:
        self.submit(PutManagerAddress(os.urandom(8).hex(), node.node_id, node.grpc_address))

    # --- operators

    def token(self, *, replaces: str = "", secrets: JoinSecrets = SECRETS, seconds: int = 3_600) -> TokenText:
        token = enrolment.create_token(secrets, [MASTER_KEY], ["http://10.0.0.1:8060"], seconds, replaces)
        self.desk.add_token(token.stored.token_id, token.stored.sealed)
        return token.text

    def post(self, _url: str, message: bytes) -> tuple[int, bytes]:
        try:
            response = 200, self.desk.respond(message)
        except CommandRefused as refusal:
            response = refusal.status, json.dumps({"message": refusal.message}).encode()
        except Unavailable as error:
            response = 503, json.dumps({"message": str(error)}).encode()
        self.messages += [message, response[1]]
        return response

    def join(self, name: str, token: TokenText | None = None, key: bytes = b"", **fields) -> JoinGrant:
        key = key or os.urandom(32)
        address = f"10.0.0.{next(self._addresses)}"
        request = JoinRequest(joining.public_key_of(key), name, address, "", 1, RELEASE, 0)
        request = replace(request, **fields)
        client = JoinClient(token or self.token(), key, 0, self.post)
        client.check(request)
        self.peers = client.probe_ports(request)
        grant = client.join(request)
        if name in self.machines:
            self.machines[f"former {name}"] = self.machines[name]
        self.machines[name] = SimulatedMachine(request.public_key, grant.roster, _device_ids(request.devices))
        return grant

    def _probe_from(self, requests: Sequence[ProbeRequest]) -> list[tuple[int, ...]]:
        return [self._blocked(request.node[0], request.address, request.ports) for request in requests]

    def _blocked(self, source: str, target: str, ports: Sequence[int]) -> tuple[int, ...]:
        return tuple(port for port in ports if port in self.firewalls.get((source, target), ()))

    def block(self, source: str, target: str, *ports: int) -> None:
        self.firewalls[self.roster.named(source).address, self.roster.named(target).address] = set(ports)

    def grow(self, names: str = "bc") -> "SimulatedCluster":
        for name in names:
            self.join(name)
        self.run()
        return self

    # --- time passes

    def run(self, rounds: int = 14) -> None:
        for _ in range(rounds):
            for name in self.machines:
                self.step_machine(name)
            self.step_leader()

    def step_leader(self) -> None:
        self.heartbeats()
        try:
            self.coordinator.step()
        except Unavailable:
            return  # the next leader continues

    def step_machine(self, name: str) -> None:
        """Save the roster, start the roles, and report."""
        machine = self.machines[name]
        if not machine.is_up:
            return
        machine.roster = self.roster
        record, restarts = machine.record, self.roster.restarts
        if record is None:
            machine.is_up = False
            return
        if restarts.turn == record.name and restarts.turn_number != machine.turn_number:
            machine.turn_number = restarts.turn_number
            machine.gateway_members = ()
            if restarts.is_whole_turn:
                machine.restarts += 1
                machine.shared = self.roster.settings_for(record.name)
        if machine.shared.base == self.roster.settings.base:
            machine.shared = self.roster.settings
        if machine.shared.version != machine.failing_version:
            machine.turn_done = machine.turn_number
        if record.is_full:
            machine.gateway_members = machine.gateway_members or self.roster.members
        if record.vote == VOTING:
            self.apply(PutManagerAddress, record.manager, record.at(GRPC_PORT))
        if machine.device_ids and not record.is_leaving:
            self._run_file_host(machine, record)
        members = self.roster.members, machine.gateway_members
        report = MachineReport(
            record.number, machine.release, *members, machine.turn_done, machine.settings or {}, machine.problem
        )
        report = replace(report, settings_version=machine.shared.version, settings_base=machine.shared.base)
        self.apply(PutMachineReport, record.name, report)
        self.settle()
        for conversion in self.placement.conversions:
            self.apply(PutConversion, replace(conversion, finished=self.converts))
        if self.converts and (former := set(self.roster.former_profiles) - set(self.placement.retired)):
            self.apply(RetireProfiles, tuple(former), True)

    def _run_file_host(self, machine: SimulatedMachine, record: Machine) -> None:
        sizes = dict.fromkeys(machine.device_ids, _SIZE)
        self.apply(RegisterNode, record.file_host, record.at(BLOB_PORT), record.zone, sizes, 1)
        self.heartbeats()
        for step in succession_steps(self.state(), self.nodes, record.file_host, set(machine.device_ids)):
            self.submit(step.command(f"test-{os.urandom(8).hex()}"))

    def _running(self) -> list[Machine]:
        return [machine.record for machine in self.machines.values() if machine.is_up and machine.record]

    def heartbeats(self) -> None:
        self.nodes = {name: replace(node, up=False) for name, node in self.nodes.items()}
        synced = {record.database for record in self._running() if record.vote == VOTING}
        for machine in self.machines.values():
            if not (machine.is_up and (record := machine.record)):
                continue
            check = self._check(machine)
            if machine.gateway_members:
                members = tuple(
                    DatabaseMember(name, SYNCED if name in synced else UNREACHABLE, name, votes=name in synced)
                    for name in machine.gateway_members
                )
                observed = DatabaseReport(GALERA, members)
                report = NodeReport(record.gateway, "metadata", 1, address=record.at(S3_PORT), database_report=observed)
                self._beat(replace(report, s3_url=f"http://{report.address}", database="zapfs", machine=check))
            if record.file_host in self.placement.nodes:
                devices = tuple(
                    DeviceReport(number, "up", _SIZE, _SIZE, self.fragments)
                    for number, device in self.placement.devices.items()
                    if device.device_id in machine.device_ids
                )
                ledger = {str(number): self.counts for number in self.placement.profiles}
                epoch = self.placement.current.epoch
                report = NodeReport(record.file_host, "file", 1, epoch, record.at(BLOB_PORT), devices, ledger)
                self._beat(replace(report, machine=check, work=self.work))

    def _check(self, machine: SimulatedMachine) -> MachineCheck | None:
        if not machine.makes_checks:
            return None
        own = machine.record
        failed = {
            other.number: self._blocked(own.address, other.address, needed_ports(own, other, S3_PORT))
            for other in self._running()
            if other.name != own.name
        }
        reached = tuple(number for number, ports in failed.items() if not ports)
        blocked = tuple(BlockedPorts(number, ports) for number, ports in failed.items() if ports)
        return MachineCheck(machine.mariadb, machine.pending_restart, reached, blocked)

    def _beat(self, report: NodeReport) -> None:
        self.nodes[report.node_id] = NodeHealth(report.node_id, True, self.now_ms(), report, NodeRelease(RELEASE, 8))

    def stop(self, *names: str) -> None:
        for name in names:
            self.machines[name].is_up = False
        self.heartbeats()


def _device_ids(number: int) -> list[str]:
    return [os.urandom(16).hex() for _ in range(number)]
