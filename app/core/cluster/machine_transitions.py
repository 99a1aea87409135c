"""Applies the commands that change the machines of a cluster."""

from collections.abc import Callable, Mapping
from dataclasses import replace
from typing import Any, Final

from app.core.cluster.commands import PutMachineReport, PutRoster
from app.core.cluster.machines import MACHINES_MAX, TOKENS_MAX
from app.core.cluster.state import ClusterState, Refused, check_limit, no_such, with_entry


def _put_roster(state: ClusterState, command: PutRoster) -> ClusterState:
    roster = command.roster
    if roster.revision != state.roster.revision + 1:
        raise Refused("ConcurrentModification", "the machines were changed by another request; try again")
    check_limit(len(roster.machines), MACHINES_MAX, "Machines")
    check_limit(len(roster.tokens), TOKENS_MAX, "JoinTokens")
    numbers = {machine.name: machine.number for machine in roster.machines}
    reports = {name: report for name, report in state.machine_reports.items() if numbers.get(name) == report.number}
    return replace(state, roster=roster, machine_reports=reports)


def _put_report(state: ClusterState, command: PutMachineReport) -> ClusterState:
    machine = state.roster.named(command.name)
    if machine is None or machine.number != command.report.number:
        raise no_such("machine", command.name)
    return replace(state, machine_reports=with_entry(state.machine_reports, command.name, command.report))


MACHINE_TRANSITIONS: Final[Mapping[type, Callable[[ClusterState, Any], ClusterState]]] = {
    PutRoster: _put_roster,
    PutMachineReport: _put_report,
}
