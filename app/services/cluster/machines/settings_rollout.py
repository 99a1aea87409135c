"""Records new versions of the shared settings, and lets the machines apply them in turn.

A version that needs a restart is first only proposed. It comes into force once one machine has restarted with it and
is ready. A bad change therefore stops at that machine, and no machine that joins or reboots receives it.
"""

from dataclasses import replace

from app.core.cluster.machines import NO_SETTINGS, Restarts, Roster, SealedSettings
from app.core.cluster.state import SHARED_SETTINGS
from app.core.errors import CommandRefused
from app.services.cluster.machines.view import MachinesView


def with_published(view: MachinesView, sealed: SealedSettings, *, changes_secrets: bool) -> Roster:
    """The roster with a new version. Raises CommandRefused."""
    roster = view.roster
    if not view.state.all_nodes_read(SHARED_SETTINGS):
        raise CommandRefused("InvalidInput", "upgrade all machines before you share settings")
    if sealed.version != roster.newest_settings.version + 1:
        raise CommandRefused("InvalidInput", "the shared settings have just been changed; repeat the command")
    if changes_secrets:  # a token contains the secrets that it grants
        roster = replace(roster, tokens=tuple(replace(token, sealed=b"") for token in roster.tokens))
    if roster.proposed.version and (turn := roster.restarts.turn):  # that machine may be stuck with the proposal
        queue = tuple(dict.fromkeys((turn, *roster.restarts.queue)))
        roster = replace(
            roster, restarts=replace(roster.restarts, queue=queue, turn_number=roster.restarts.turn_number + 1)
        )
    if sealed.base == roster.settings.base:
        return replace(roster, settings=sealed, proposed=NO_SETTINGS)
    return replace(roster, proposed=sealed)


def roll_out_settings(view: MachinesView) -> Roster | None:
    """A step of the coordinator. A machine that is down receives the settings at its start."""
    roster = view.roster
    newest = roster.newest_settings
    if roster.restarts.turn:
        return None
    reports = {
        machine: view.report_of(machine) for machine in view.running if machine.name in view.state.machine_reports
    }
    for machine, report in reports.items() if roster.proposed.version else ():
        is_ready = report.turn_number == roster.restarts.turn_number and not report.problem
        if machine.is_full and is_ready and report.settings_version == newest.version:
            return replace(roster, settings=newest, proposed=NO_SETTINGS)
    outdated = [
        machine
        for machine, report in reports.items()
        if report.settings_base != newest.base and report.settings_version < newest.version
    ]
    if roster.proposed.version:
        tried = [machine for machine, report in reports.items() if report.settings_version == newest.version]
        outdated = [machine for machine in tried or outdated if machine.is_full]
    if roster.restarts.queue or not outdated:
        return None
    first = min(outdated, key=lambda machine: (not machine.vote, not machine.is_full, machine.name))
    return replace(roster, restarts=Restarts((first.name,), newest.allow_downtime, "", roster.restarts.turn_number))
