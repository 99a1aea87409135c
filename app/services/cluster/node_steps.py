"""The next steps of conditions in a cluster of `zapfs node`, whose operator handles machines instead of roles."""

from collections.abc import Iterable, Iterator
from dataclasses import replace
from typing import Final

from app.core.cluster import ClusterState
from app.core.cluster.machines import ALONE_REASON, Machine
from app.core.health import codes
from app.core.health.conditions import Condition
from app.core.health.verdict import kind_of

_ROLE_DOWN: Final = (codes.HOST_DOWN, codes.GATEWAY_DOWN, codes.MANAGER_DOWN, codes.DATABASE_MEMBER_DOWN)
_SCHEDULE: Final = "`zapfs node configure --set server_backup_to=DESTINATION`"
_RENEW: Final = "renew it. If it is a shared setting, then repeat `zapfs node configure FILE`"
_DATABASE_DISK: Final = "free space on that machine's system disk, which holds its node directory, or enlarge that disk"
_NODE_LIST: Final = "see `zapfs admin node list`; wait for machines that catch up, and start or join missing ones"
_AWAIT_MACHINES: Final = (codes.LAYOUT_DEGRADED, codes.SINGLE_POINT_OF_FAILURE, codes.REDUNDANCY_CRITICAL)
_TEMPORARY: Final = (*_AWAIT_MACHINES, codes.REDUNDANCY_REDUCED)
_STEPS: Final = {
    codes.BACKUP_NOT_SCHEDULED: f"run the `zapfs node configure FILE` that the restore printed, or else {_SCHEDULE}",
    codes.BACKUP_OUTDATED: f"run `zapfs backup create DESTINATION`, or schedule backups with {_SCHEDULE}",
    codes.NO_BACKUP: f"run `zapfs backup create DESTINATION` with another server, or schedule backups with {_SCHEDULE}",
    codes.DATABASE_NOT_BACKED_UP: (
        "schedule a metadata-only backup with "
        "`zapfs node configure --set server_backup_to=DESTINATION --set server_backup_metadata_only=true`"
    ),
    codes.CERTIFICATE_EXPIRED: f"{_RENEW}. Also check the clock",
    codes.CERTIFICATE_EXPIRING: _RENEW,
    codes.DATABASE_DISK_NEARLY_FULL: _DATABASE_DISK,
    codes.KEY_TOKEN_EXPIRING: _RENEW,
    codes.SINGLE_POINT_OF_FAILURE: _NODE_LIST,
    codes.DUPLICATE_HOST: "stop the copy. To use it, erase its disks, and run `zapfs node join` with a new token",
}


def with_node_steps(conditions: Iterable[Condition], state: ClusterState) -> Iterator[Condition]:
    """The conditions of separate roles stay as they are."""
    for condition in conditions:
        step = _step(condition, state) if state.roster.revision else ""
        yield replace(condition, remedy=step) if step else condition


def with_own_steps(conditions: Iterable[Condition]) -> Iterator[Condition]:
    """For the conditions of a node's own process, which do not depend on the other machines."""
    for condition in conditions:
        kind = kind_of(condition)
        is_replaced = kind in _STEPS and condition.remedy == kind.remedy
        yield replace(condition, remedy=_STEPS[kind]) if is_replaced else condition


def _step(condition: Condition, state: ClusterState) -> str:
    roster = state.roster
    kind = kind_of(condition)
    lost = " and ".join(machine.name for machine in roster.machines if machine.is_lost)
    machine = next((one for one in roster.machines if condition.subject in _roles(one)), None)
    if machine and machine.is_lost:  # it must not be started
        return f"run `zapfs node token --replace {machine.name}`, and join a new machine with it"
    if kind is codes.GC_PAUSED and ALONE_REASON in condition.message:
        first = f"replace {lost}" if lost else "wait until `zapfs admin node list` says that any one machine may fail"
        return f"first {first}, and run `zapfs fsck`; then run `zapfs admin gc resume`"
    if condition.remedy != kind.remedy:
        return ""
    if kind is codes.SINGLE_POINT_OF_FAILURE and condition.subject == "backup":
        return f"run {_SCHEDULE}"
    if lost and kind in _AWAIT_MACHINES:
        return f"replace {lost}: for each, run `zapfs node token --replace NAME`, and join a new machine with it"
    if kind in _TEMPORARY and (waiting := _waiting_step(state)):
        return waiting
    if machine and kind in _ROLE_DOWN:
        return _role_step(state, machine, is_database=kind is codes.DATABASE_MEMBER_DOWN)
    return _STEPS.get(kind, "")


def _role_step(state: ClusterState, machine: Machine, *, is_database: bool) -> str:
    """A member that copies the database does not respond for a long time, although its machine is up."""
    name = machine.name
    if name == state.roster.restarts.turn:
        return _restart_step(name)
    if name not in state.machine_reports:
        return _join_step(name)
    if is_database:
        return f"run `zapfs database members`, which shows whether {name} is off or catching up. Do not stop a machine"
    return (
        f"start the machine {name} if it is off, and otherwise run `journalctl -u zapfs-node` there. Do not stop "
        f"another machine. If it is lost, replace it with `zapfs node token --replace {name}`"
    )


def _waiting_step(state: ClusterState) -> str:
    """Empty unless a machine restarts or joins."""
    if turn := state.roster.restarts.turn:
        return _restart_step(turn)
    return next((_join_step(one.name) for one in state.roster.machines if one.name not in state.machine_reports), "")


def _restart_step(name: str) -> str:
    return f"wait for the restart of {name}, and do not stop another machine; see `zapfs admin node list`"


def _join_step(name: str) -> str:
    return f"wait until {name} has joined; `journalctl -u zapfs-node` there shows its progress"


def _roles(machine: Machine) -> tuple[str, ...]:
    return machine.manager, machine.gateway, machine.file_host, machine.database
