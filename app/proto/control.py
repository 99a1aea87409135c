"""The control service: node reports as protobuf messages and back, and the service's methods.

Fields have the same names and order in the messages and in core.placement.cluster_map.
"""

from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, fields, replace
from functools import cache
from importlib.metadata import version
from typing import Any, Final, NamedTuple

from app.core.cluster.state import FORMATS
from app.core.health.census_report import CensusReport
from app.core.health.conditions import Condition
from app.core.limits import CONTROL_PROTOCOL
from app.core.placement.cluster_map import (
    DeviceReport,
    HealingProgress,
    NodeHealth,
    NodeRelease,
    NodeReport,
    RedundancyCounts,
)
from app.core.placement.database_report import (
    BackupReport,
    BucketObjects,
    DatabaseMember,
    DatabaseReport,
    ShardReport,
    ShardSize,
)
from app.core.placement.dependence import Dependence
from app.core.placement.machine_check import BlockedPorts, MachineCheck
from app.core.placement.savings import Savings
from app.core.space.report import SpaceSummary
from app.proto import control_pb2 as pb


@cache
def own_release() -> NodeRelease:
    """The release of this program."""
    return NodeRelease(version("zapfs"), FORMATS)


def header_message(cluster_id: str, node_id: str) -> pb.Header:
    """The header of every message of this node."""
    release, formats, _ = own_release()
    return pb.Header(
        protocol=CONTROL_PROTOCOL, cluster_id=cluster_id, node_id=node_id, release=release, formats=formats
    )


def release_value(message: pb.Header | pb.NodeHealth) -> NodeRelease:
    """The release in a header, or in a node's health."""
    return NodeRelease(message.release, message.formats, message.zone if isinstance(message, pb.Header) else "")


def report_message(report: NodeReport) -> pb.NodeReport:
    """The report as a message. Raises ValueError when a number is negative or needs more than 64 bits."""
    return pb.NodeReport(**_plain(report))


def _plain(value: Any) -> Any:
    """As `dataclasses.asdict`, which is several times as slow, because it copies every number and text."""
    if value is None or isinstance(value, str | int | float | bytes):
        return value
    if isinstance(value, tuple | list):
        return [_plain(item) for item in value]
    if isinstance(value, Mapping):
        return {name: _plain(item) for name, item in value.items()}
    return {name: _plain(getattr(value, name)) for name in value.__dataclass_fields__}


def report_value(message: pb.NodeReport) -> NodeReport:
    """The inverse of `report_message`."""
    return NodeReport(
        message.node_id,
        message.role,
        message.sent_ms,
        message.epoch,
        message.address,
        tuple(
            DeviceReport(
                device.number,
                device.status,
                device.bytes_total,
                device.bytes_free,
                device.fragments,
                device.errors,
                device.recovery,
                device.disk,
                device.is_disk_certain,
                device.start_id,
            )
            for device in message.devices
        ),
        {profile: _counts_value(counts) for profile, counts in message.ledger.items()},
        tuple(
            HealingProgress(work.kind, work.done, work.waiting, work.bytes_per_s, work.errors) for work in message.work
        ),
        message.s3_url,
        message.admin_url,
        message.certificate,
        message.directory,
        message.unready,
        message.database,
        message.database_replicas,
        node_tls=message.node_tls,
        snapshot_warning=message.snapshot_warning,
        conditions=tuple(map(_condition_value, message.conditions)),
        database_report=_database_value(message.database_report) if message.HasField("database_report") else None,
        census=_census_value(message.census) if message.HasField("census") else None,
        uses_database=message.uses_database,
        zone=message.zone,
        control_version=message.control_version,
        damaged=tuple(message.damaged),
        savings=_savings_value(message.savings) if message.HasField("savings") else None,
        space=_space_value(message.space) if message.HasField("space") else None,
        machine=_machine_value(message.machine) if message.HasField("machine") else None,
    )


def _machine_value(message: pb.MachineCheck) -> MachineCheck:
    blocked = tuple(BlockedPorts(one.machine, tuple(one.ports)) for one in message.blocked)
    hidden = tuple(message.hidden_devices)
    return MachineCheck(message.mariadb, message.pending_restart, tuple(message.reached), blocked, hidden)


def _counts_value(counts: pb.LedgerReport) -> RedundancyCounts:
    return RedundancyCounts(
        counts.full,
        counts.reduced,
        counts.critical,
        counts.lost,
        counts.unswept,
        counts.verified_ms,
        counts.unreadable,
        counts.hosts_survived if counts.HasField("hosts_survived") else None,
        counts.disks_survived if counts.HasField("disks_survived") else None,
        counts.zones_survived if counts.HasField("zones_survived") else None,
        dependence=_dependence_value(counts.dependence) if counts.HasField("dependence") else None,
    )


def _dependence_value(message: pb.Dependence) -> Dependence:
    return Dependence(
        tuple(message.down),
        message.hosts_survived if message.HasField("hosts_survived") else None,
        message.zones_survived if message.HasField("zones_survived") else None,
        tuple(message.needed_hosts),
    )


def _condition_value(message: pb.Condition) -> Condition:
    return Condition(message.code, message.severity, message.subject, message.message, message.remedy)


def _census_value(message: pb.CensusReport) -> CensusReport:
    values = {field.name: getattr(message, field.name) for field in fields(CensusReport)}
    return CensusReport(**values | {"behind": tuple(message.behind)})


def _space_value(message: pb.SpaceSummary) -> SpaceSummary:
    return SpaceSummary(*(getattr(message, field.name) for field in fields(SpaceSummary)))


def _savings_value(message: pb.Savings) -> Savings:
    return Savings(
        message.object_bytes,
        message.deduplication_bytes,
        message.compression_bytes,
        message.estimated,
        message.measured_ms,
    )


def _database_value(message: pb.DatabaseReport) -> DatabaseReport:
    members = tuple(
        DatabaseMember(
            one.address,
            one.state,
            one.host,
            one.is_writer,
            one.votes,
            one.lag if one.HasField("lag") else None,
            one.detail,
            zone=one.zone,
            symptom=one.symptom,
            machine=one.machine,
            version=one.version,
        )
        for one in message.members
    )
    backup = message.backup
    last_ms = backup.last_ms if backup.HasField("last_ms") else None
    return DatabaseReport(
        message.replication,
        members,
        BackupReport(backup.destination, backup.interval_s, last_ms, backup.error, backup.host),
        tuple(map(_shard_value, message.shards)),
    )


def _shard_value(message: pb.ShardReport) -> ShardReport:
    size = None
    if message.HasField("size"):
        sent = message.size
        largest = tuple(BucketObjects(bucket.name, bucket.objects) for bucket in sent.largest)
        size = ShardSize(sent.bytes, sent.buckets, sent.objects, largest, sent.measured_ms)
    replicas = message.replicas if message.HasField("replicas") else None
    return ShardReport(message.name, message.state, message.detail, size, message.host, replicas)


def health_message(health: NodeHealth) -> pb.NodeHealth:
    """A node's health; `report` is unset when the node has sent none."""
    report = None if health.report is None else report_message(health.report)
    release, formats, _ = health.release
    return pb.NodeHealth(
        node_id=health.node_id, up=health.up, seen_ms=health.seen_ms, report=report, release=release, formats=formats
    )


class _Entry(NamedTuple):
    """A node's newest health, and the revision at which it last changed in more than its times."""

    health: NodeHealth
    message: pb.NodeHealth
    revision: int


class HealthMessages:
    """Builds heartbeat replies. The message of a node is made once, and not for every node that asks."""

    def __init__(self, new_series: Callable[[], bytes]) -> None:
        """Start a series of revisions. `new_series` returns a value that no other manager or run has used."""
        self._new_series = new_series
        self._series = new_series()
        self._revision = 0
        self._entries: dict[str, _Entry] = {}

    def reply(self, healths: Iterable[NodeHealth], known: pb.HealthRevision) -> pb.HeartbeatReply:
        """A reply without its header: the nodes that changed since `known`, or all if that is of another series."""
        before = self._entries
        self._entries = {health.node_id: self._updated(before.get(health.node_id), health) for health in healths}
        if before.keys() - self._entries.keys():  # a partial reply cannot remove a node
            self._series = self._new_series()
        is_partial = known.series == self._series
        since = known.number if is_partial else 0
        return pb.HeartbeatReply(
            nodes=[entry.message for entry in self._entries.values() if entry.revision > since],
            revision=pb.HealthRevision(series=self._series, number=self._revision),
            is_partial=is_partial,
        )

    def _updated(self, entry: _Entry | None, health: NodeHealth) -> _Entry:
        if entry is not None and (entry.health is health or entry.health == health):
            return entry
        if entry is not None and _without_times(entry.health) == _without_times(health):
            return _Entry(health, health_message(health), entry.revision)
        self._revision += 1
        return _Entry(health, health_message(health), self._revision)


def _without_times(health: NodeHealth) -> NodeHealth:
    """The time of the last heartbeat matters once a node is down."""
    if not health.up:
        return health
    return replace(health, seen_ms=0, report=health.report and replace(health.report, sent_ms=0))


def health_values(reply: pb.HeartbeatReply) -> Mapping[str, NodeHealth]:
    """The nodes' health by node id."""
    return {
        node.node_id: NodeHealth(
            node.node_id,
            node.up,
            node.seen_ms,
            report_value(node.report) if node.HasField("report") else None,
            release_value(node),
        )
        for node in reply.nodes
    }


# Methods of the control service, for its server and its clients.

SERVICE: Final = "zapfs.control.Control"


@dataclass(frozen=True, slots=True)
class RpcMethod:
    """A method of the control protocol.

    `request`, `reply`: message classes. `streams`: the server sends a stream of replies.
    """

    name: str
    request: type[Any]
    reply: type[Any]
    streams: bool = False

    @property
    def path(self) -> str:
        return f"/{SERVICE}/{self.name}"


PROPOSE: Final = RpcMethod("Propose", pb.ProposeRequest, pb.ProposeReply)
WATCH: Final = RpcMethod("Watch", pb.WatchRequest, pb.WatchEvent, streams=True)
HEARTBEAT: Final = RpcMethod("Heartbeat", pb.HeartbeatRequest, pb.HeartbeatReply)
READ_BARRIER: Final = RpcMethod("ReadBarrier", pb.BarrierRequest, pb.BarrierReply)
STATUS: Final = RpcMethod("Status", pb.StatusRequest, pb.StatusReply)
CHANGE_MEMBERS: Final = RpcMethod("ChangeMembers", pb.ChangeRequest, pb.StatusReply)
OFFER: Final = RpcMethod("Offer", pb.OfferRequest, pb.OfferReply)
LIST_OFFERS: Final = RpcMethod("ListOffers", pb.StatusRequest, pb.OfferedState, streams=True)
METHODS: Final[Mapping[str, RpcMethod]] = {
    method.name: method
    for method in (PROPOSE, WATCH, HEARTBEAT, READ_BARRIER, STATUS, CHANGE_MEMBERS, OFFER, LIST_OFFERS)
}
LEADER_METADATA_KEY: Final = "zapfs-leader"
"""Trailing metadata in the refusal of a manager that is not the leader: the leader's gRPC address."""
