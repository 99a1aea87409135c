"""The redundancy of the database and the control state. Without them, the fragments on the disks are unusable."""

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import asdict, dataclass
from typing import Any, Final
from urllib.parse import urlsplit

from app.core.backup_destination import FIRST_BACKUP_STEP, WAITING
from app.core.cluster import ClusterState
from app.core.health import codes
from app.core.health.conditions import Condition
from app.core.health.database_space import FULL_SYMPTOM
from app.core.health.verdict import line_of
from app.core.metadata_copies import MetadataCopies, Remains
from app.core.placement.cluster_map import NodeHealth, NodeReport
from app.core.placement.database_report import (
    DONOR,
    EXCLUDED,
    JOINING,
    SYNCED,
    UNKNOWN,
    BackupReport,
    DatabaseMember,
    DatabaseReport,
    ShardReport,
)
from app.services.cluster.shard_status import shard_conditions, shard_risk, shards_of_cluster

COMPONENTS: Final = ("database", "gateway", "manager", "backup")
"""What can be a single point of failure in a cluster."""
_WAIT_FOR_COPY: Final = "wait, and stop no member; `zapfs database members` shows the progress"
_MAKE_ROOM: Final = "free some space on that disk, or add a disk"
_OMITTED_IF_EMPTY: Final = ("shards", "nearly_full_standbys", "standby_remains")
_LAG_MAX: Final = 1_000  # transactions, as in the alert rule
_OVERDUE_MS_MIN: Final = 60_000  # beyond two intervals, for the delays of the schedule and the heartbeats


@dataclass(frozen=True, slots=True)
class MetadataStatus:
    """The status and redundancy of the metadata database.

    - `database`: its directory or address; "" while no gateway has reported it.
    - `standbys`: `path` and `state` of each, on a single machine.
    - `losses_survived`: disks of a single machine, or hosts of a cluster, that may fail without the loss of metadata.
    - `problems`: what does not work now. `serving`: False when these keep every gateway from serving.
    - `single_points_of_failure`: what has no second copy.
    - `set_aside`, `verified_ms`, `standby_failure`: as in MetadataCopies.
    - `nearly_full_standbys`, `standby_remains`: as in StandbySpace.

    In a cluster only:
    - `replication`, `members`: as in DatabaseReport. A single server is not listed as a member.
    - `replicas`: hosts of the database that may fail.
    - `backup`: None while no gateway reports on backups.
    - `warnings`: members and backups that need attention, although the database works.
    - `single_components`: the one of COMPONENTS that each of `single_points_of_failure` concerns.
    - `shards`: as in DatabaseReport.
    """

    database: str
    losses_survived: int
    standbys: tuple[Mapping[str, str], ...] = ()
    problems: tuple[str, ...] = ()
    serving: bool = True
    single_points_of_failure: tuple[str, ...] = ()
    set_aside: tuple[str, ...] = ()
    verified_ms: int = 0
    replication: str = ""
    members: tuple[DatabaseMember, ...] = ()
    backup: BackupReport | None = None
    warnings: tuple[str, ...] = ()
    single_components: tuple[str, ...] = ()
    standby_failure: str = ""
    replicas: int = 0
    shards: tuple[ShardReport, ...] = ()
    nearly_full_standbys: tuple[str, ...] = ()
    standby_remains: tuple[Remains, ...] = ()

    def as_json(self) -> dict[str, Any]:
        """For the admin API."""
        fields = {name: value for name, value in asdict(self).items() if value or name not in _OMITTED_IF_EMPTY}
        return {name: list(value) if isinstance(value, tuple) else value for name, value in fields.items()}


def metadata_of_server(copies: MetadataCopies) -> MetadataStatus:
    """The status of the database of `zapfs server`, whose standbys have the control state too."""
    risk = "; ".join(filter(None, (codes.NO_STANDBY.summary, copies.standby_failure)))
    return MetadataStatus(
        copies.path,
        copies.losses_survived,
        tuple({"path": standby.path, "state": standby.state} for standby in copies.standbys),
        problems=(copies.problem,) if copies.problem else (),
        single_points_of_failure=() if copies.losses_survived else (risk,),
        set_aside=copies.set_aside,
        verified_ms=copies.verified_ms,
        standby_failure=copies.standby_failure,
        nearly_full_standbys=copies.standby_space.nearly_full,
        standby_remains=copies.standby_space.remains,
    )


def metadata_of_cluster(
    state: ClusterState, health: Mapping[str, NodeHealth], now_ms: int, *, is_serving: bool | None = None
) -> MetadataStatus:
    """By the heartbeats of the gateways that are up. Replicas that no gateway has reported are not counted.
    `is_serving`: whether a gateway serves, if there is better evidence than the heartbeats.

    Every manager has the whole control state, so it outlives all of their hosts but one."""
    known = [(one.up, one.report) for one in health.values() if one.report and one.report.role == "metadata"]
    gateways = [report for is_up, report in known if is_up]
    informed = [report for report in gateways if report.database]
    worst = min([one for one in informed if not one.unready] or informed, key=_safety, default=None)
    observed = (worst.database_report if worst else None) or DatabaseReport()
    members = observed.members if observed.replication or len(observed.members) > 1 else ()
    backup = _backup(gateways)
    by_reason: dict[str, list[str]] = {}
    for report in gateways:
        if report.unready:
            by_reason.setdefault(report.unready, []).append(report.node_id)
    if known and not gateways:
        by_reason["no gateway is reachable"] = [report.node_id for _, report in known]
    if is_serving is None:
        is_serving = not known or any(not report.unready for report in gateways)
    manager_hosts = Counter(address.rpartition(":")[0] or node_id for node_id, address in state.managers.items())
    shards = shards_of_cluster(gateways)
    database_risk = shard_risk(shards) or _database_risk(worst)
    risks = database_risk, _gateway_risk(gateways), _manager_risk(manager_hosts), _backup_risk(backup, observed)
    if known and not gateways:  # unknown is not safe
        risks = risks[0], "no gateway is reachable", risks[2], "no gateway reports the database's backups"
    singles = {component: risk for component, risk in zip(COMPONENTS, risks, strict=True) if risk}
    return MetadataStatus(
        ", ".join(sorted({report.database for report in informed})),
        min(worst.database_replicas if worst else 0, max(0, len(manager_hosts) - 1)),
        problems=tuple(f"{', '.join(sorted(names))} cannot serve: {why}" for why, names in sorted(by_reason.items())),
        serving=is_serving,
        single_points_of_failure=tuple(singles.values()),
        replication=observed.replication,
        members=members,
        backup=backup,
        warnings=tuple(map(line_of, _database_conditions(members, backup, now_ms))),
        single_components=tuple(singles),
        replicas=worst.database_replicas if worst else 0,
        shards=shards,
    )


def _safety(report: NodeReport) -> tuple[int, int, str]:
    """Gateways observe at different moments and over different networks. The status shows the worst view."""
    members = report.database_report.members if report.database_report else ()
    return report.database_replicas, sum(member.state == SYNCED for member in members), report.node_id


def _backup(gateways: Iterable[NodeReport]) -> BackupReport | None:
    """A gateway that cannot read the database repeats what it read last, so ready ones come first."""
    reports = [(not one.unready, one.database_report.backup) for one in gateways if one.database_report]
    if not reports:
        return None
    return max(reports, key=lambda one: (bool(one[1].destination), one[0], one[1].last_ms or 0, one[1].error))[1]


def _database_risk(report: NodeReport | None) -> str:
    if report is None:
        return "no gateway has reported the database's replicas, so it may be a single point of failure"
    if report.database_replicas:
        return ""
    observed = report.database_report or DatabaseReport()
    if report.database_report and not observed.members:
        return f"{report.node_id} has no recent observation of the database, so it may be a single point of failure"
    if len(observed.members) < 2:
        return "the database has no synchronous replica, so it is a single point of failure"
    synced = [member for member in observed.members if member.state == SYNCED]
    for host, count in Counter(member.host for member in synced).most_common(1):
        if count > 1:
            return f"{count} database members run on the host {host}, so that host is a single point of failure"
    return f"synced database members: {len(synced)} of {len(observed.members)}, too few to tolerate a host failure"


def _gateway_risk(gateways: Sequence[NodeReport]) -> str:
    ready = [report for report in gateways if not report.unready]
    hosts = {_host_of(report) for report in ready}
    if len(ready) == 1:
        return f"{ready[0].node_id} is the only gateway that serves, so it is a single point of failure"
    return f"all gateways run on the host {hosts.pop()}, so it is a single point of failure" if len(hosts) == 1 else ""


def _host_of(gateway: NodeReport) -> str:
    try:
        return urlsplit(gateway.admin_url or gateway.s3_url).hostname or gateway.node_id
    except ValueError:
        return gateway.node_id


def _manager_risk(hosts: Counter[str]) -> str:
    if hosts.total() == 1:
        return "there is only one manager, so the control state has a single point of failure"
    for host, count in hosts.most_common(1):
        if 2 * count >= hosts.total():
            return f"the managers lose their majority if the host {host} fails, so it is a single point of failure"
    return ""


def _backup_risk(backup: BackupReport | None, observed: DatabaseReport) -> str:
    if backup is None:
        return ""
    if not backup.destination:
        return "the database has no scheduled backup: set server_backup_to on the gateways"
    if backup.last_ms is None:
        return "no gateway could read the time of the last database backup, so there may be none"
    if not backup.last_ms:
        return f"the database has no verified backup at {backup.destination}"
    if backup.host and {member.host for member in observed.members if member.host} == {backup.host}:
        return f"the database and its backups are on the same host, {backup.host}"
    return ""


def server_metadata_conditions(status: MetadataStatus, *, needs_standby: bool) -> Iterator[Condition]:
    """The conditions of a server's database. It needs a standby if the object data survives the loss of a disk."""
    yield from codes.DATABASE_PROBLEM.each(status.problems)
    if status.set_aside:
        yield codes.FILES_SET_ASIDE()
    yield from map(_remains_condition, status.standby_remains)
    for path in status.nearly_full_standbys:
        message = f"the disk of the standby in {path} is nearly full, and no other disk has room for it"
        yield codes.DATABASE_DISK_NEARLY_FULL(message, subject=path, remedy=_MAKE_ROOM)
    kind = codes.NO_STANDBY if needs_standby else codes.SINGLE_POINT_OF_FAILURE
    remedy = "correct this error; the server keeps trying to create a standby" if status.standby_failure else ""
    yield from (kind(risk, subject="database", remedy=remedy) for risk in status.single_points_of_failure)


def _remains_condition(remains: Remains) -> Condition:
    delete = f"if `zapfs fsck` finds the database intact, delete {', '.join(remains.folders)}"
    if remains.problem:
        message = f"the former standby in {remains.path} is kept, because it {remains.problem}"
        remedy = f"check that disk, and move the copy elsewhere if you may need it; {delete}"
    else:
        message = f"the standby in {remains.path} is outdated, and a new one does not fit beside it"
        remedy = f"{_MAKE_ROOM}; or, {delete}" if remains.is_in_the_way else _MAKE_ROOM
    return codes.FILES_SET_ASIDE(message, subject=remains.path, remedy=remedy)


def cluster_metadata_conditions(status: MetadataStatus, now_ms: int, *, is_probed: bool = False) -> Iterator[Condition]:
    """The conditions of a cluster's gateways, database and control state. `is_probed`: `status.serving` is the result
    of a probe, so it needs no report."""
    if not status.serving:
        yield codes.NO_GATEWAY()
    elif not (status.database or is_probed):
        yield codes.DATABASE_UNKNOWN()
    yield from shard_conditions(status.shards)
    yield from codes.GATEWAY_UNREADY.each(status.problems)
    yield from _database_conditions(status.members, status.backup, now_ms)
    awaits_backup = status.backup and status.backup.destination and not status.backup.last_ms
    for component, risk in zip(status.single_components, status.single_points_of_failure, strict=True):
        step = FIRST_BACKUP_STEP if component == "backup" and awaits_backup else ""
        yield codes.SINGLE_POINT_OF_FAILURE(risk, subject=component, remedy=step)


def _database_conditions(
    members: Sequence[DatabaseMember], backup: BackupReport | None, now_ms: int
) -> Iterator[Condition]:
    for member in members:
        if member.state == EXCLUDED and member.symptom == FULL_SYMPTOM:
            message = f"the disk of database member {member.address} is full, so the member is excluded"
            yield codes.DATABASE_MEMBER_FULL(message, subject=member.address)
        elif member.state == EXCLUDED:
            message = f"the machine of database member {member.address} is excluded: {member.detail}"
            yield codes.MACHINE_EXCLUDED(message, subject=member.address)
        elif member.state not in (SYNCED, UNKNOWN):
            state = ("a donor" if member.state == DONOR else member.state) + (
                f": {member.detail}" if member.detail else ""
            )
            step = _WAIT_FOR_COPY if member.state in (DONOR, JOINING) else ""
            message = f"database member {member.address} is {state}"
            yield codes.DATABASE_MEMBER_DOWN(message, subject=member.address, remedy=step)
        elif (member.lag or 0) > _LAG_MAX:
            message = f"database member {member.address} is {member.lag} transactions behind"
            yield codes.DATABASE_LAGGING(message, subject=member.address)
    if backup is not None and backup.error.startswith(WAITING):
        yield codes.DATABASE_BACKUP_FAILED(f"the database backup is {backup.error}", remedy="check the destination")
    elif backup is not None and backup.error:
        yield codes.DATABASE_BACKUP_FAILED(f"the last database backup failed: {backup.error}")
    if backup is not None and backup.last_ms and now_ms - backup.last_ms > 2_000 * backup.interval_s + _OVERDUE_MS_MIN:
        minutes = (now_ms - backup.last_ms) // 60_000
        yield codes.DATABASE_BACKUP_FAILED(f"the database backup is overdue: the newest one is {minutes} minutes old")
