"""The state of a `zapfs node` cluster during an outage.

Heartbeats cannot show an outage: they need a leader, and the state of the database reaches the managers only through
gateways, which send none while they wait for it at their start. A manager without a leader, or without a gateway that
serves, therefore probes the machines of the roster itself.
"""

from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass

from app.core.cluster.machines import Machine, Roster
from app.core.database_majority import restarts_by_itself
from app.core.database_members import Data, Phase, Report, Reports
from app.core.health import codes
from app.core.health.conditions import Condition
from app.core.health.facts import Facts, InstallationKind, Outage
from app.core.health.next_steps import with_next_steps


@dataclass(frozen=True, slots=True)
class NodeProbe:
    """The response of a gateway or file host to /ready."""

    is_ready: bool
    codes: tuple[str, ...] = ()  # of its conditions


@dataclass(frozen=True, slots=True)
class ProbedMachines:
    """One round of probes. A role that did not respond has no entry."""

    roster: Roster
    members: Reports
    nodes: Mapping[str, NodeProbe]  # by node ID
    has_leader: bool
    manager: str = ""  # the node ID of the one that has probed

    def is_ready(self, node_id: str) -> bool:
        return node_id in self.nodes and self.nodes[node_id].is_ready

    def is_synced(self, machine: Machine) -> bool:
        return machine.database in self.members and self.members[machine.database].phase is Phase.SYNCED

    def has_responded(self, machine: Machine) -> bool:
        """Whether any of its roles has."""
        has_node = machine.gateway in self.nodes or machine.file_host in self.nodes
        return has_node or machine.database in self.members or machine.manager == self.manager

    @property
    def is_serving(self) -> bool:
        """Whether a gateway is ready, which includes a write to the database."""
        return any(self.is_ready(machine.gateway) for machine in self.roster.machines)

    @property
    def intact_hosts(self) -> set[str]:
        """The file hosts whose devices are all up."""
        doubts = {codes.DISK_DOWN.code, codes.CHECK_FAILED.code}
        return {name for name, node in self.nodes.items() if node.is_ready and doubts.isdisjoint(node.codes)}

    def no_leader(self) -> Condition:
        """The condition of a manager without a leader, with the machines that it lacks."""
        return next(with_next_steps([codes.NO_LEADER()], Facts(InstallationKind.NODES, outage=self.outage())))

    def outage(self) -> Outage:
        """The facts for the next steps."""
        reports = {machine: self.members.get(machine.database) for machine in self._voters}
        unreachable = [machine for machine, report in reports.items() if report is None]
        emptied = [machine for machine, report in reports.items() if report and _has_lost_data(report)]
        holders = (machine.name for machine, report in reports.items() if report and report.data is Data.INTACT)
        present = [machine for machine in self._voters if self.has_responded(machine)]
        absent = [machine for machine in self._voters if machine not in present]
        return Outage(
            self.has_leader,
            absent=_names(absent),
            survivor=present[0].name if absent and len(present) == 1 and not self.has_leader else "",
            is_database_stopped=self._is_database_stopped,
            restarts_by_itself=self._is_database_stopped and restarts_by_itself(self.members),
            unreachable=_names(unreachable),
            emptied=_names(emptied),
            addresses=tuple(machine.address for machine in (*unreachable, *emptied)),
            holder=next(holders, ""),
        )

    def conditions(self) -> Iterator[Condition]:
        """Report a database that has stopped, and what no heartbeat can say without a leader: that the database writes
        to one disk, and whether the remaining machines have missed writes."""
        if self.is_serving and not self.has_leader:
            yield codes.CENSUS_INCOMPLETE("objects that were written while this machine was down may be unreadable")
        for report in self.members.values():
            is_alone = report.phase is Phase.SYNCED and report.acknowledges_alone and len(report.members) > 1
            if is_alone and not self.has_leader:
                message = f"new writes are only on the disk of database member {report.name}"
                yield codes.DATABASE_ON_ONE_DISK(message, subject=report.name)
        if not self._is_database_stopped:
            return
        states = ", ".join(
            f"{machine.name} is {_member_state(self.members.get(machine.database))}" for machine in self._voters
        )
        yield codes.DATABASE_STOPPED(f"{codes.DATABASE_STOPPED.summary} (members: {states})")

    @property
    def _voters(self) -> list[Machine]:
        return sorted(self.roster.voters, key=lambda machine: machine.name)

    @property
    def _is_database_stopped(self) -> bool:
        return not (self.is_serving or any(map(self.is_synced, self._voters)))


def _has_lost_data(report: Report) -> bool:
    return report.phase is Phase.WAITING and report.data in (Data.EMPTY, Data.DAMAGED)


def _member_state(report: Report | None) -> str:
    if report is None:
        return "unreachable"
    return report.data if _has_lost_data(report) else report.phase


def _names(machines: Iterable[Machine]) -> tuple[str, ...]:
    return tuple(machine.name for machine in machines)
