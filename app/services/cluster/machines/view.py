"""One observation of the machines, and the way to change their roster."""

from collections.abc import Mapping
from dataclasses import dataclass, replace
from functools import partial

from app.core.cluster import ClusterState
from app.core.cluster.commands import PutRoster
from app.core.cluster.machines import VOTING, Machine, MachineReport, Roster
from app.core.placement.cluster_map import DRAINING, IN, STANDARD, Device, NodeHealth
from app.core.placement.database_report import DONOR, SYNCED, UNKNOWN
from app.core.placement.machine_check import MachineCheck
from app.core.placement.margins import HOST
from app.core.placement.upload_room import losses_with_uploads
from app.services.cluster.last_copies import working_devices
from app.services.cluster.outage import ProbedMachines
from app.services.cluster.rollout import Releases
from app.services.cluster.stop_check import StopCheck
from app.services.context import CommandSubmitter


def put_roster(commands: CommandSubmitter, roster: Roster) -> Roster:
    """Store a changed copy of the current roster, and return it with its new revision. Raises CommandRefused if
    another change came first, and Unavailable."""
    stored = replace(roster, revision=roster.revision + 1)
    commands.submit(partial(PutRoster, roster=stored))
    return stored


@dataclass(frozen=True, slots=True)
class MachinesView:
    """The control state with the newest heartbeats. A node without a heartbeat is neither up nor known to be down."""

    state: ClusterState
    health: Mapping[str, NodeHealth]
    managers: Releases
    probed: ProbedMachines | None = None  # only for the status: no change of the roster relies on it

    @classmethod
    def of(cls, check: StopCheck) -> "MachinesView":
        """A view that has waited for new heartbeats. After an election, a running node has none for a moment."""
        return cls(check.state, check.health, check.managers)

    @property
    def roster(self) -> Roster:
        return self.state.roster

    @property
    def voting(self) -> list[Machine]:
        """The machines that should be running a manager and a database member."""
        return [machine for machine in self.roster.machines if machine.vote == VOTING]

    @property
    def running(self) -> list[Machine]:
        """The machines whose gateway or file host sends heartbeats."""
        return [one for one in self.roster.machines if self.is_node_up(one.file_host) or self.is_node_up(one.gateway)]

    def check_of(self, machine: Machine) -> MachineCheck | None:
        """From its newest heartbeats; None if it is down, or runs release 0.5.0."""
        reports = (self.health[node].report for node in (machine.file_host, machine.gateway) if self.is_node_up(node))
        return next((report.machine for report in reports if report and report.machine), None)

    def report_of(self, machine: Machine) -> MachineReport:
        return self.state.machine_reports.get(machine.name, MachineReport())

    def devices_of(self, machine: Machine) -> list[Device]:
        return [device for device in self.state.placement.devices.values() if device.node_id == machine.file_host]

    def failed_devices(self, machine: Machine) -> list[int]:
        """The numbers of its devices that are in service, and that its running file host reports as down."""
        if not self.is_node_up(machine.file_host):
            return []
        working = working_devices({machine.file_host: self.health[machine.file_host]})
        serving = (device.number for device in self.devices_of(machine) if device.state in (IN, DRAINING))
        return [number for number in serving if number not in working]

    def is_node_up(self, node_id: str) -> bool:
        return node_id in self.health and self.health[node_id].up

    def is_file_host_up(self, machine: Machine) -> bool:
        return machine.file_host in self.probed.nodes if self.probed else self.is_node_up(machine.file_host)

    def is_manager_up(self, machine: Machine) -> bool:
        return self.managers.get(machine.manager) is not None

    def is_gateway_ready(self, machine: Machine) -> bool:
        if self.probed:
            return self.probed.is_ready(machine.gateway)
        report = self.health[machine.gateway].report if self.is_node_up(machine.gateway) else None
        return report is not None and not report.unready

    def is_up(self, machine: Machine) -> bool:
        """Whether any of its roles is."""
        if self.probed:
            return self.probed.has_responded(machine) or self.is_manager_up(machine)
        return (
            self.is_node_up(machine.gateway)
            or self.is_node_up(machine.file_host)
            or self.is_manager_up(machine)
            or self.is_synced(machine)
        )

    def member_states(self, machine: Machine) -> set[str]:
        """The states of its database member, as seen by the gateways that know it."""
        reports = (node.report.database_report for node in self.health.values() if node.up and node.report)
        members = (member for report in reports if report for member in report.members)
        return {member.state for member in members if member.address == machine.database} - {UNKNOWN}

    def is_synced(self, machine: Machine) -> bool:
        """Whether its database member receives every write."""
        if self.probed:
            return self.probed.is_synced(machine)
        states = self.member_states(machine)
        return bool(machine.vote and states) and states <= {SYNCED, DONOR}

    def has_majority_without(self, machine: Machine) -> bool:
        """Whether the other voting nodes have the database and the control state."""
        others = [other for other in self.voting if other.name != machine.name]
        working = [other for other in others if self.is_synced(other) and self.is_manager_up(other)]
        return 2 * len(working) > len(self.roster.voters)

    def outdated_gateways(self) -> list[Machine]:
        """The machines whose running gateway does not know all database members."""
        running = (machine for machine in self.roster.machines if self.is_node_up(machine.gateway))
        known = ((machine, self.report_of(machine).gateway_members) for machine in running)
        return [machine for machine, members in known if members and members != self.roster.members]

    def keeps_write_quorum(self, devices: tuple[set[int], set[int]] | None = None) -> bool:
        """Whether objects of STANDARD can be written without any one host. `devices`: those that are up, and those with
        free space; by default all that are in service."""
        placement = self.state.placement
        standard = placement.profile_for(STANDARD)
        inside = {number for number, device in placement.devices.items() if device.state == IN}
        up, with_room = devices or (inside, inside)
        hosts = {placement.devices[number].node_id for number in with_room}
        if standard is None or len(hosts) <= min(2, standard.quorum):
            return False
        return losses_with_uploads(placement, standard, up, with_room, HOST) > 0
