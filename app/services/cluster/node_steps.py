"""The commands of `zapfs node` in the remedies about backups, certificates and settings.

Those about redundancy, availability and space are chosen in app/core/health/next_steps.py.
"""

from collections.abc import Iterable, Iterator
from dataclasses import replace
from typing import Final

from app.core.cluster import ClusterState
from app.core.cluster.machines import ALONE_REASON
from app.core.health import codes
from app.core.health.conditions import Condition
from app.core.health.verdict import kind_of

_SCHEDULE: Final = "`zapfs node configure --set server_backup_to=DESTINATION`"
_RENEW: Final = "renew it. If it is a shared setting, then repeat `zapfs node configure FILE`"
_DATABASE_DISK: Final = "free space on that machine's system disk, which holds its node directory, or enlarge that disk"
_NODE_LIST: Final = "see `zapfs admin node list`; wait for machines that catch up, and start or join missing ones"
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
    if not state.roster.revision:
        yield from conditions
        return
    lost = " and ".join(machine.name for machine in state.roster.machines if machine.is_lost)
    first = f"replace {lost}" if lost else "wait until `zapfs admin node list` says that any one machine may fail"
    for condition in with_own_steps(conditions):
        if condition.code == codes.GC_PAUSED.code and ALONE_REASON in condition.message:
            yield replace(condition, remedy=f"first {first}, and run `zapfs fsck`; then run `zapfs admin gc resume`")
        else:
            yield condition


def with_own_steps(conditions: Iterable[Condition]) -> Iterator[Condition]:
    """For the conditions that do not depend on the other machines. A specific remedy of the source stays."""
    for condition in conditions:
        kind = kind_of(condition)
        is_backup = kind is codes.SINGLE_POINT_OF_FAILURE and condition.subject == "backup"
        step = f"run {_SCHEDULE}" if is_backup else _STEPS.get(kind)
        yield replace(condition, remedy=step) if step and condition.remedy == kind.remedy else condition
