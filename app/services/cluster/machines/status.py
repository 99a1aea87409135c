"""The state of each machine, and which machines must not fail."""

from collections.abc import Callable, Iterator
from dataclasses import replace
from typing import Any, Final, NamedTuple

from app.core.cluster.machine_ports import SERVING_PORTS
from app.core.cluster.machines import RESIGNING, VOTING, VOTING_NODES, Machine
from app.core.health import codes
from app.core.health.causes import causes_of
from app.core.health.conditions import CRITICAL, Condition
from app.core.health.verdict import Verdict, kind_of
from app.core.placement.cluster_map import DRAINING, IN
from app.core.placement.machine_check import MachineCheck
from app.services.cluster.admin import ClusterStatus
from app.services.cluster.availability import drives_of, upload_devices
from app.services.cluster.machines.connections import Blockage, blockages, why_too_old
from app.services.cluster.machines.view import MachinesView
from app.services.cluster.redundancy_history import FULL

JsonObject = dict[str, Any]
_LACKING_REDUNDANCY: Final = (
    *(codes.DATABASE_MEMBER_DOWN, codes.DATABASE_MEMBER_FULL, codes.DATABASE_DISK_UNKNOWN, codes.DATABASE_LINK_BAD),
    *(codes.MACHINE_EXCLUDED, codes.MANAGER_DOWN, codes.REDUNDANCY_REDUCED),
)
"""With one of these, the next failure may interrupt the service."""


class _Risk(NamedTuple):
    """Why the failure of one of these machines could interrupt the service."""

    machines: list[Machine]
    reason: str


class MachineStatus:
    """For a manager."""

    def __init__(self, observe: Callable[[], MachinesView], cluster: ClusterStatus, now_ms: Callable[[], int]) -> None:
        self._observe = observe
        self._cluster = cluster
        self._now_ms = now_ms

    def summary(self) -> JsonObject:
        """The field `machines` of the cluster's status; none in a cluster of separate roles."""
        view = self._observe()
        return {"machines": self._availability(view, self._cluster.verdict())} if view.roster.revision else {}

    def listing(self) -> JsonObject:
        """Every machine, the tokens that can still be used, the restarts, and the verdict with only the conditions that
        affect clients or that name a full member, and their causes."""
        verdict = self._cluster.verdict()
        also = [codes.DATABASE_MEMBER_FULL, *([codes.CENSUS_INCOMPLETE] if verdict.may_lack_writes else [])]
        urgent = [one for one in verdict.conditions if _affects_clients(one) or kind_of(one) in also]
        with_causes = {*urgent, *causes_of(verdict.conditions, urgent)}
        shown = (one for one in verdict.conditions if one in with_causes)
        view = self._observe()
        roster = view.roster
        if not roster.revision:
            return {"machines": [], "summary": "this cluster was not created by `zapfs node init`"}
        tokens = (token for token in roster.tokens if token.sealed and not token.used_by)
        return {
            "machines": [_row(view, machine) for machine in sorted(roster.machines, key=lambda machine: machine.name)],
            **self._availability(view, verdict),
            "health": replace(verdict, conditions=tuple(shown)).as_json(),
            "restarting": list(roster.restarts.queue),
            "settings_version": roster.newest_settings.version,
            "differing_settings": differing_settings(view),
            "blocked_ports": [_blockage_row(blockage) for blockage in blockages(view)],
            "tokens": [
                {"token_id": token.token_id, "expires_ms": token.expires_ms}
                for token in tokens
                if token.expires_ms > self._now_ms()
            ],
        }

    def conditions(self) -> Iterator[Condition]:
        """Report blocked ports, outdated software, and each setting that must agree and does not."""
        view = self._observe()
        yield from (blockage.condition() for blockage in blockages(view))
        for machine in view.voting:
            yield from codes.MARIADB_OUTDATED.each([_why_outdated(view, machine)], machine.name)
        checks = {machine.name: view.check_of(machine) for machine in view.roster.machines}
        if pending := sorted(name for name, check in checks.items() if check and check.pending_restart):
            yield codes.RESTART_PENDING(f"software was replaced, but still runs, on {', '.join(pending)}")
        for name, groups in differing_settings(view).items():
            values = "; ".join(", ".join(group) for group in groups)
            yield codes.SETTINGS_DIFFER(
                f"the setting {name} has {len(groups)} different values: {values}", subject=name
            )

    def _availability(self, view: MachinesView, verdict: Verdict) -> JsonObject:
        of_services = [*_voting_risks(view), *_gateway_risks(view), *_port_risks(view)]
        risks = [*of_services, *self._data_risks(view, verdict)] or _verdict_risks(verdict)
        names = sorted({machine.name for risk in risks for machine in risk.machines})
        summary = "any one machine may fail"
        if risks:
            subject = f"{', '.join(names)} must not fail" if names else "not highly available"
            summary = f"{subject}: {'; '.join(risk.reason for risk in risks)}"
        return {
            "highly_available": not risks,
            "services_redundant": not of_services,
            "must_not_fail": names,
            "summary": summary,
            "waiting_for": view.roster.waiting_for,
        }

    def _data_risks(self, view: MachinesView, verdict: Verdict) -> Iterator[_Risk]:
        storing = [
            machine
            for machine in view.roster.machines
            if any(device.state in (IN, DRAINING) for device in view.devices_of(machine))
        ]
        running = [machine for machine in storing if view.is_file_host_up(machine)]
        up, usable = upload_devices(view.state.placement, drives_of(view.state.placement, view.health))
        redundancy = self._cluster.redundancy()
        unconverted = set(view.roster.former_profiles) - set(view.state.placement.retired)
        if len(storing) < VOTING_NODES:
            machines = (one for one in view.roster.machines if one not in storing)
            out = ", ".join(one.name for one in machines if any(device.silent for device in view.devices_of(one)))
            cause = f"the devices of {out} are marked out"
            yield _Risk(storing, cause if out else "data is spread once three machines have devices")
            return
        if not view.keeps_write_quorum((up, usable)):
            needed = [one for one in running if any(device.number in usable for device in view.devices_of(one))]
            yield _Risk(needed, "too few devices would remain for uploads")
        if not redundancy["may_fail_known"]:
            yield _Risk(running, "the stored data is still being compared")
        elif not redundancy["data_hosts_may_fail"] or unconverted or not view.roster.is_spread:
            yield _Risk(running, self._why_not_spread(view, verdict))

    def _why_not_spread(self, view: MachinesView, verdict: Verdict) -> str:
        """Data is copied only while nothing keeps it from reaching its devices."""
        facts = self._cluster.facts(verdict.conditions)
        hosts = [host.name for host in facts.hosts if host.is_missing and not host.is_out]
        down = [str(disk.number) for disk in facts.disks if disk.is_down and not disk.is_out]
        full = [str(disk.number) for disk in facts.disks if disk.blocks_move or (disk.is_full and not facts.is_moving)]
        lists = {"machines that are down": hosts, "devices that are down": down, "devices that are full": full}
        obstacles = [f"{label}: {', '.join(names)}" for label, names in lists.items() if names]
        obstacles += ["the rebuild waits for space"] * facts.waits_for_space + [
            "repair is paused"
        ] * facts.is_repair_paused
        if obstacles:
            return f"stored data would not survive another failure ({'; '.join(obstacles)})"
        placement = view.state.placement
        is_converting = set(view.roster.former_profiles) - set(placement.retired) or not view.roster.is_spread
        if facts.is_moving or is_converting or self._cluster.redundancy()["level"] != FULL:
            return "stored data is still being copied to other machines"
        return "a storage profile in use does not survive the loss of a machine"


def differing_settings(view: MachinesView) -> dict[str, list[list[str]]]:
    """For each setting that differs between full machines, the machines grouped by its value. Those that have not
    applied the shared settings yet are left out."""
    reports = {
        machine.name: report.settings
        for machine in view.roster.machines
        if machine.is_full and (report := view.state.machine_reports.get(machine.name))
        if report.settings_base == view.roster.settings.base
    }
    releases = {report.release for report in view.state.machine_reports.values()}
    found = {}
    for setting in sorted({name for settings in reports.values() for name in settings}):
        groups: dict[str, list[str]] = {}
        for name, settings in sorted(reports.items()):
            groups.setdefault(settings.get(setting, ""), []).append(name)
        if len(groups) > 1:
            found[setting] = list(groups.values())
    return found if len(releases) == 1 else {}  # each release compares other settings


def _affects_clients(condition: Condition) -> bool:
    return condition.severity == CRITICAL or bool(kind_of(condition).blocks)


def _verdict_risks(verdict: Verdict) -> list[_Risk]:
    """The first condition that contradicts "any one machine may fail", if there is one."""
    for condition in verdict.conditions:
        if kind_of(condition) in _LACKING_REDUNDANCY or _affects_clients(condition):
            return [_Risk([], f"`zapfs admin check` reports {condition.code}")]
    return []


def _voting_risks(view: MachinesView) -> Iterator[_Risk]:
    voters = view.roster.voters
    if len(voters) < VOTING_NODES:
        missing = VOTING_NODES - sum(machine.is_full for machine in view.roster.machines)
        advice = f"join {missing} more" if missing > 0 else "two other machines take over copies once both are running"
        if lost := [machine.name for machine in view.roster.machines if machine.is_lost]:
            advice = f"replace {' and '.join(lost)} with `zapfs node token --replace NAME`"
        yield _Risk(voters, f"only one machine has the database and a manager ({advice})")
        return
    managers = [machine for machine in voters if view.is_manager_up(machine)]
    if not managers:  # this one has only just started
        yield _Risk([], "the state of the managers is not known yet")
    elif 2 * (len(managers) - 1) <= max(len(voters), len(view.state.managers)):
        yield _Risk(managers, f"{len(managers)} of {len(voters)} managers are running")
    synced = [machine for machine in voters if view.is_synced(machine)]
    if len(synced) < len(voters):
        yield _Risk(synced, f"{len(synced)} of {len(voters)} database members are synced")
    elif outdated := view.outdated_gateways():
        known = {member for machine in outdated for member in view.report_of(machine).gateway_members}
        names = ", ".join(machine.name for machine in outdated)
        needed = [machine for machine in voters if machine.database in known]
        yield _Risk(needed, f"the gateways of {names} do not know all database members yet")
    elif view.roster.restarts.is_whole_turn and view.roster.named(turn := view.roster.restarts.turn) in voters:
        yield _Risk([machine for machine in voters if machine.name != turn], f"{turn} is restarting")


def _gateway_risks(view: MachinesView) -> Iterator[_Risk]:
    ready = [machine for machine in view.roster.machines if view.is_gateway_ready(machine)]
    if len(ready) < 2 and len(view.roster.voters) >= VOTING_NODES:
        yield _Risk(ready, "only one gateway is ready" if ready else "no gateway is ready")


def _port_risks(view: MachinesView) -> Iterator[_Risk]:
    """Connections that are already open keep working, but a failover needs new ones."""
    for target, _, ports in blockages(view):
        if ports & SERVING_PORTS and (target.vote or not target.is_new):
            yield _Risk([], f"new connections to {target.name} are blocked")


def _why_outdated(view: MachinesView, machine: Machine) -> str:
    reason = machine.vote and why_too_old(view, machine)
    return reason and f"once its database member stops, {machine.name} cannot rejoin: {reason}"


def _blockage_row(blockage: Blockage) -> JsonObject:
    condition = blockage.condition()
    return {
        "machine": blockage.target.name,
        "sources": [source.name for source in blockage.sources],
        "ports": sorted(blockage.ports),
        "message": condition.message,
        "remedy": condition.remedy,
    }


def _row(view: MachinesView, machine: Machine) -> JsonObject:
    devices = view.devices_of(machine)
    failed = view.failed_devices(machine)
    roles: dict[str, bool] = {}
    if machine.vote:
        roles |= {"manager": view.is_manager_up(machine), "database": view.is_synced(machine)}
    if machine.is_full:
        roles["gateway"] = view.is_gateway_ready(machine)
    if devices or (machine.devices and not machine.is_leaving):
        roles["file host"] = view.is_file_host_up(machine)
    host = view.state.placement.nodes.get(machine.file_host)
    check = view.check_of(machine) or MachineCheck()
    problem = view.report_of(machine).problem if view.is_up(machine) else ""
    return {
        "name": machine.name,
        "address": machine.address,
        "zone": host.zone if host else machine.zone,
        "state": _state(view, machine, is_healthy=all(roles.values()) and not failed),
        "voting": machine.vote in (VOTING, RESIGNING),
        "storage_only": not machine.is_full,
        "roles": [{"role": role, "up": is_up} for role, is_up in roles.items()],
        "file_host": machine.file_host,
        "devices": [
            {"number": device.number, "state": "down" if device.number in failed else device.state}
            for device in devices
        ],
        "release": view.report_of(machine).release,
        "mariadb": check.mariadb,
        "pending_restart": check.pending_restart,
        "hidden_devices": list(check.hidden_devices),
        "settings_version": view.report_of(machine).settings_version,
        "overrides": list(view.report_of(machine).overrides),
        "problem": problem or _why_outdated(view, machine),
    }


def _state(view: MachinesView, machine: Machine, *, is_healthy: bool) -> str:
    if machine.is_leaving:
        return "leaving"
    if view.roster.restarts.turn == machine.name:
        return "restarting"
    if machine.name not in view.state.machine_reports:
        return "joining"
    if not view.is_up(machine):
        return "down" if view.health or view.probed else "unknown"
    return "up" if is_healthy else "degraded"
