"""Gathers the facts from which app/core/health/next_steps.py chooses."""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Final

from app.core.cluster import ClusterState
from app.core.cluster.machines import Machine
from app.core.health import codes
from app.core.health.conditions import Condition
from app.core.health.facts import DiskFacts, Facts, HostFacts, HostState, InstallationKind, Outage
from app.core.limits import CHUNK_BYTES_MAX, HEARTBEAT_SECONDS_MAX
from app.core.placement.cluster_map import DRAINING, IN, REBALANCE, REPAIR, STANDARD, WAITING, Device, DeviceReport
from app.core.placement.upload_room import lacks_room
from app.ports.storage import DEVICE_UP
from app.services.cluster.availability import drives_of, upload_devices
from app.services.cluster.last_copies import Health
from app.services.cluster.moves import DiskPaths, blocking_devices, subject_of

_FRESH_MS: Final = 1000 * HEARTBEAT_SECONDS_MAX // 2  # the roles of a dead machine time out within this of each other


@dataclass(frozen=True, slots=True)
class StatusInputs:
    """What the status has seen. `health`: includes the hosts that a new leader has not heard of for long. `paths`: of
    a server's disks; None in a cluster. `responding`: the machines that a probe has reached."""

    state: ClusterState
    health: Health
    reports: Mapping[int, DeviceReport]
    now_ms: int
    paths: DiskPaths | None = None
    copying_members: tuple[str, ...] = ()
    outage: Outage | None = None
    responding: tuple[str, ...] = ()

    def is_down(self, node_id: str) -> bool:
        return node_id in self.health and not self.health[node_id].up


def facts_of(seen: StatusInputs, conditions: Sequence[Condition] = ()) -> Facts:
    """The `conditions` add what only their sources know: a small disk, a lack of room, or a very recent failure."""
    placement, roster = seen.state.placement, seen.state.roster
    in_cluster = InstallationKind.NODES if roster.revision else InstallationKind.ROLES
    replaced = {number for machine in roster.machines for number in machine.former_devices}
    expected = [
        device
        for number, device in sorted(placement.devices.items())
        if (device.state in (IN, DRAINING) or device.silent) and number not in replaced
    ]
    blocking = blocking_devices(placement, seen.health, seen.reports)
    working = {number for number, report in seen.reports.items() if report.status == DEVICE_UP}
    new = (one for one in placement.devices.values() if one.state == WAITING and not seen.is_down(one.node_id))
    holding = {number for number, report in seen.reports.items() if report.fragments and not placement.pending}
    draining = {one.node_id for one in expected if one.state == DRAINING and one.number in holding}  # although complete
    devices = upload_devices(placement, drives_of(placement, seen.health))
    classes = {name: placement.profiles[number] for name, number in placement.classes.items() if name != STANDARD}
    return Facts(
        in_cluster if seen.paths is None else InstallationKind.SERVER,
        hosts=tuple(_hosts(seen, expected)) if seen.paths is None else (),
        disks=tuple(
            replace(disk, blocks_move=disk.number in blocking.full) for disk in _disks(seen, expected, conditions)
        ),
        new_disks=tuple(one.number for one in new if one.number in working) if seen.paths is None else (),
        is_moving=bool(placement.pending),
        is_growing=any(device.state == IN and device.undo for device in expected),
        can_cancel=blocking.can_cancel,
        is_drain_damaged=any(
            node.up and node.report and node.report.damaged for name, node in seen.health.items() if name in draining
        ),
        is_repair_paused=placement.heal_settings(REPAIR).paused,
        is_rebalance_paused=placement.heal_settings(REBALANCE).paused,
        waits_for_space=any(one.code == codes.REBUILD_WAITS_FOR_SPACE.code for one in conditions),
        full_classes=tuple(name for name, profile in classes.items() if lacks_room(placement, profile, *devices)),
        copying_members=seen.copying_members,
        outage=seen.outage,
    )


def _hosts(seen: StatusInputs, expected: Sequence[Device]) -> Iterator[HostFacts]:
    out = {device.node_id for device in expected if device.silent}
    missing = {one.node_id for one in expected if seen.is_down(one.node_id)} | (out - seen.health.keys())
    if not seen.state.roster.revision:
        yield from (HostFacts(name, HostState.SILENT, (name,), True, name in out) for name in sorted(missing))
    for one in sorted(seen.state.roster.machines, key=lambda machine: machine.name):
        roles = one.manager, one.gateway, one.file_host, one.database
        yield HostFacts(one.name, _state(seen, one), roles, one.file_host in missing, one.file_host in out)


def _state(seen: StatusInputs, machine: Machine) -> HostState:
    if machine.is_lost:
        return HostState.LOST
    if machine.name == seen.state.roster.restarts.turn:
        return HostState.RESTARTING
    if machine.name not in seen.state.machine_reports:
        return HostState.JOINING
    nodes = (seen.health.get(name) for name in (machine.gateway, machine.file_host))
    is_heard = any(node and node.up and seen.now_ms - node.seen_ms < _FRESH_MS for node in nodes)
    return HostState.RUNNING if is_heard or machine.name in seen.responding else HostState.SILENT


def _disks(seen: StatusInputs, expected: Sequence[Device], conditions: Sequence[Condition]) -> Iterator[DiskFacts]:
    machines = {machine.file_host: machine.name for machine in seen.state.roster.machines}
    raised = {(one.code, one.subject) for one in conditions}
    reports = (node.report for node in seen.health.values() if node.up and node.report)
    sent = (one for report in reports for one in report.conditions if one.code == codes.DISK_DOWN.code)
    own_steps = {one.subject: one.remedy for one in sent}
    for device in expected:
        if device.node_id not in seen.health or seen.is_down(device.node_id):
            continue
        name, report = subject_of(device, seen.paths or {}), seen.reports.get(device.number)
        is_down = (codes.DISK_DOWN.code, name) in raised or (report.status != DEVICE_UP if report else device.silent)
        yield DiskFacts(
            name,
            device.number,
            machines.get(device.node_id, device.node_id) if seen.paths is None else "",
            is_down=is_down,
            is_out=device.silent,
            is_full=bool(report and report.bytes_total and not is_down and report.bytes_free < CHUNK_BYTES_MAX),
            is_small=(codes.SMALL_DISK.code, name) in raised,
            is_draining=device.state == DRAINING,
            has_errors=bool(report and report.errors),
            lacks_room=any(
                (kind.code, name) in raised for kind in (codes.REBUILD_WAITS_FOR_SPACE, codes.NO_ROOM_TO_REBUILD)
            ),
            own_step=own_steps.get(name, ""),
        )
