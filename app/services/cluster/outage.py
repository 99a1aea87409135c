"""The state of a `zapfs node` cluster during an outage, and the step that ends it.

Heartbeats cannot show an outage: they need a leader, and the state of the database reaches the managers only through
gateways, which send none while they wait for it at their start. A manager without a leader, or without a gateway that
serves, therefore probes the machines of the roster itself.
"""

from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, replace
from typing import Final

from app.core.cluster.machines import Machine, Roster
from app.core.database_majority import restarts_by_itself
from app.core.database_members import CONTINUE_COMMAND, Data, Phase, Report, Reports
from app.core.health import codes
from app.core.health.conditions import Condition

CONTINUE_ALONE_COMMAND: Final = "zapfs node continue-alone"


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
        if not self._absent:
            return codes.NO_LEADER()
        see_manual = 'For a permanent loss, see "Most machines are down" in docs/reference/recovery.md'
        return codes.NO_LEADER(remedy=self._survivor_step() or f"start {_machines(self._absent)}. {see_manual}")

    def without_leader(self, of_devices: Iterable[Condition]) -> Iterator[Condition]:
        """The conditions of the devices, which only the return of the leader can end. Until then, nothing finds out
        whether the remaining machines have missed writes."""
        step = self.no_leader().remedy
        yield from (replace(condition, remedy=step) for condition in of_devices)
        if self.is_serving:
            start = f"start {_machines(self._absent)}. If that is impossible, " if self._absent else ""
            yield codes.CENSUS_INCOMPLETE(
                "objects that were written while this machine was down may be unreadable",
                remedy=f"{start}run `zapfs fsck` to list them, and keep the disks of the missing machines",
            )

    def of_gateways(self, conditions: Iterable[Condition]) -> Iterator[Condition]:
        """The conditions of the gateways, which cannot serve until the machines of a stopped database are back."""
        for condition in conditions:
            is_effect = condition.code in (codes.NO_GATEWAY.code, codes.GATEWAY_UNREADY.code)
            if is_effect and self._absent and (self._is_database_stopped or not self.has_leader):
                step = f"start {_machines(self._absent)}; the gateways need the database"
                is_restarting = self._is_database_stopped and restarts_by_itself(self.members)
                yield replace(condition, remedy=codes.DATABASE_STOPPED.remedy if is_restarting else step)
            else:
                yield condition

    def of_nodes(self, conditions: Iterable[Condition]) -> Iterator[Condition]:
        """The conditions of single roles. One on a missing machine starts with that machine."""
        missing = {node: one for one in self._absent for node in (one.manager, one.gateway, one.file_host)}
        for condition in conditions:
            machine = missing.get(condition.subject)
            yield replace(condition, remedy=f"start {_machines([machine])}") if machine else condition

    def conditions(self) -> Iterator[Condition]:
        """Report a database that has stopped, or that writes to one disk while no heartbeat can say so."""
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
        yield codes.DATABASE_STOPPED(
            f"{codes.DATABASE_STOPPED.summary} (members: {states})", remedy=self._restart_step()
        )

    @property
    def _voters(self) -> list[Machine]:
        return sorted(self.roster.voters, key=lambda machine: machine.name)

    @property
    def _absent(self) -> list[Machine]:
        return [machine for machine in self._voters if not self.has_responded(machine)]

    @property
    def _is_database_stopped(self) -> bool:
        return not (self.is_serving or any(map(self.is_synced, self._voters)))

    def _survivor_step(self) -> str:
        """The next step of the only voting machine that responds; "" if there are others, or a leader."""
        present = [machine for machine in self._voters if self.has_responded(machine)]
        if self.has_leader or len(present) != 1 or not self._absent:
            return ""
        return (
            f"start {_machines(self._absent)}. If that is impossible, make sure that they will never start again, then "
            f"run `{CONTINUE_ALONE_COMMAND}` as root on {present[0].name}. That gives up any writes that only they had"
        )

    def _restart_step(self) -> str:
        """Names the members that `continue-without` requires; "" if the database starts without an operator."""
        reports = {machine: self.members.get(machine.database) for machine in self._voters}
        absent = [machine for machine, report in reports.items() if report is None]
        holders = [machine for machine, report in reports.items() if report and report.data is Data.INTACT]
        emptied = [machine for machine, report in reports.items() if report and _has_lost_data(report)]
        if not holders:
            return f"start {_machines(absent)}; no other member has reported a copy of the database" if absent else ""
        if not (absent or emptied) or restarts_by_itself(self.members):
            return ""
        if step := self._survivor_step():
            return step
        repairs = [f"start {_machines(absent)}"] if absent else []
        repairs += [f"mount or repair the database disk of {_machines(emptied)}"] if emptied else []
        they_are = "they are" if len(absent) > 1 else "it is"
        check = f"make sure that {they_are} switched off and not merely unreachable, then " if absent else ""
        addresses = " ".join(machine.address for machine in (*absent, *emptied))
        return (
            f"{' and '.join(repairs)}. If that is impossible, {check}run `{CONTINUE_COMMAND} {addresses} --yes` on "
            f"{holders[0].name}. That gives up any writes that no remaining member has"
        )


def _has_lost_data(report: Report) -> bool:
    return report.phase is Phase.WAITING and report.data in (Data.EMPTY, Data.DAMAGED)


def _member_state(report: Report | None) -> str:
    if report is None:
        return "unreachable"
    return report.data if _has_lost_data(report) else report.phase


def _machines(machines: Iterable[Machine]) -> str:
    *others, last = (machine.name for machine in machines)
    return f"the machines {', '.join(others)} and {last}" if others else f"the machine {last}"
