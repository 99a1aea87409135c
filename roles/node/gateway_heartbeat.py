"""The heartbeat of a gateway: where it serves, whether it can, and how safe its database is."""

from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from dataclasses import replace
from functools import cached_property
from time import monotonic
from typing import TYPE_CHECKING, Final

from app.adapters.cluster.client import RemoteCluster
from app.adapters.cluster.local import StateFileMirror
from app.backup.rules.database_backups import BackupRecord
from app.config.settings import Settings
from app.core import limits
from app.core.callbacks import empty_tuple
from app.core.health import codes
from app.core.health.census_report import CensusReport
from app.core.health.conditions import Condition
from app.core.health.verdict import Verdict, joined, judge, kind_of
from app.core.model import iso_extended
from app.core.partitions import UNSHARDED, Shard
from app.core.placement.cluster_map import NodeReport
from app.core.placement.database_report import (
    SYNCED,
    UNKNOWN,
    BackupReport,
    DatabaseMember,
    DatabaseReport,
    ShardReport,
)
from app.core.placement.machine_check import MachineCheck
from app.core.placement.savings import Savings
from app.core.sick_members import LASTING_LOSS, describe_link
from app.core.space.report import SpaceSummary
from app.operations.clock import now_ms
from app.operations.database.excluded_machines import ExcludedMachines
from app.operations.database.member_space import MemberSpace
from app.operations.node.data_dir import DataDir
from app.operations.storage import stores
from app.services.cluster.conditions import for_heartbeat
from app.services.cluster.confirmations import has_other_rights
from roles.node.gateway_urls import OwnUrls
from roles.node.process import WorkerProcess

if TYPE_CHECKING:
    from app.adapters.metadata.mysql_replicas import Observation, ShardObservers

_WITHOUT_DATABASE = (
    codes.DATABASE_UNAVAILABLE,
    codes.NOT_JOINED,
    codes.MASTER_KEY_MISMATCH,
    codes.CONTROL_STATE_OUTDATED,
)

_CHECK_CAPACITY: Final = "if the link is at its capacity, reduce its traffic or enlarge it; otherwise repair it"


class GatewayHeartbeat:
    """Starts at once. The checks run in tasks of their own, so that a database that hangs delays no heartbeat."""

    def __init__(self, running: WorkerProcess, cluster: RemoteCluster, mirror: StateFileMirror) -> None:
        self._running = running
        self._mirror = mirror
        self._cluster = cluster
        self._urls = OwnUrls(running.config)
        self._verdict = judge([codes.NOT_JOINED("it is starting")])
        self._database = ""
        self._replicas = 0
        self._observed = DatabaseReport()
        self._observed_s = float("-inf")
        self._bad_links: Mapping[str, Mapping[str, str]] = {}
        self._alone: Mapping[str, int] = {}
        self._admits_old_gateways = False
        self._backup = _configured_backup(running.config.settings)
        self.space = MemberSpace(DataDir(running.config.settings.data_dir), monotonic)
        self._excluded = ExcludedMachines(DataDir(running.config.settings.data_dir).excluded_machines, monotonic)
        self.savings: Callable[[], Savings | None] = lambda: None
        self.used_space: Callable[[], SpaceSummary | None] = lambda: None
        self.census: Callable[[], CensusReport] = CensusReport
        self.machine_check: Callable[[], MachineCheck | None] = lambda: None
        self.shards: Callable[[], Collection[Shard]] = lambda: (UNSHARDED,)
        self.shard_reports: Callable[[], Sequence[ShardReport]] = empty_tuple
        self._by_shard: Mapping[str, Observation] = {}
        self._confirmed = mirror.saved()
        self._task = running.run_every("heartbeat", limits.HEARTBEAT_SECONDS, self._beat)
        mirror.on_saved = self._confirm_change

    @property
    def is_ready(self) -> bool:
        return self._verdict.ready

    def watch(self, verdict: Callable[[], Verdict]) -> None:
        """Report the database and the gateway's health from now on."""

        def check() -> None:
            self._verdict = verdict()

        self._running.run_every("readiness", limits.HEARTBEAT_SECONDS, check).run_now()
        self._running.run_every("replicas", limits.DATABASE_OBSERVE_SECONDS, self._observe_database).run_now()
        self._running.run_every("old gateways", limits.HEARTBEAT_SECONDS, self._shut_out_old_gateways)

    def watch_backups(self, record: Callable[[], BackupRecord]) -> None:
        """Report the scheduled database backups. While `record()` fails, the last known backup keeps growing older."""

        def read() -> None:
            found, most = record(), limits.NODE_NAME_CHARS_MAX
            self._backup = replace(
                self._backup, last_ms=max(0, found.last_ms), error=found.error[:most], host=found.host[:most]
            )

        self._running.run_job("database backup status", limits.DATABASE_OBSERVE_SECONDS, read).run_now()

    def database_conditions(self) -> Iterator[Condition]:
        """Of the members' disks and of the links between them."""
        yield from self.space.conditions()
        for member, links in self._bad_links.items():
            faults = " and a ".join(describe_link(peer, symptom) for peer, symptom in sorted(links.items()))
            remedy = _CHECK_CAPACITY if set(links.values()) == {LASTING_LOSS} else ""
            yield codes.DATABASE_LINK_BAD(f"database member {member} has a {faults}", subject=member, remedy=remedy)
        for member, since_s in self._alone.items():
            message = f"the writes since {iso_extended(since_s)} are only on the disk of database member {member}"
            yield codes.DATABASE_ON_ONE_DISK(message, subject=member)

    def _confirm_change(self) -> None:
        """The command that changed the rights waits for this heartbeat."""
        saved = self._mirror.saved()
        if has_other_rights(self._confirmed, saved):
            self._task.run_now()
        self._confirmed = saved

    @cached_property
    def _observer(self) -> "ShardObservers":
        from app.adapters.metadata.mysql_replicas import ShardObservers  # 11 MiB that SQLite does not need

        observer = ShardObservers(monotonic)
        self._running.at_end(observer.close)
        return observer

    def _observe_database(self) -> None:
        settings, began_s = self._running.config.settings, monotonic()
        if not settings.metadata_url:
            self._database = f"SQLite on {settings.node_id}"
            self._observed = DatabaseReport(members=(DatabaseMember(settings.node_id, SYNCED, is_writer=True),))
            self._observed_s = began_s
            return
        address = stores.database_address(settings)
        observed = self._observer.observe(address, self.shards())
        self._by_shard = {shard.name: _as_declared(found, settings) for shard, found in observed.items()}
        weakest = min(self._by_shard.values(), key=lambda found: (found.replicas, _writer(found) is not None))
        replication, members, replicas, disks, self._bad_links, self._alone, self._admits_old_gateways = weakest
        self._database, self._replicas = str(address), replicas
        self._observed, self._observed_s = DatabaseReport(replication, members), began_s
        self.space.record(disks, len(members))
        self._excluded.record(members)

    def _shut_out_old_gateways(self) -> None:
        """That is how the members learn of the finalization. A gateway that is not ready may have a wrong database."""
        if self._admits_old_gateways and self.is_ready and self._cluster.state().is_finalized:
            stores.shut_out_old_gateways(self._running.config.settings)
            self._admits_old_gateways = False

    def _beat(self) -> None:
        settings, verdict = self._running.config.settings, self._verdict
        overdue = joined(each for each in verdict.conditions if kind_of(each) is codes.SNAPSHOTS_OVERDUE)
        is_recent = monotonic() - self._observed_s <= limits.DATABASE_OBSERVATION_SECONDS_MAX
        by_shard = self._by_shard if is_recent else {}
        shards = tuple(_with_servers(shard, by_shard.get(shard.name)) for shard in self.shard_reports())
        observed = replace(self._observed if is_recent else DatabaseReport(), backup=self._backup, shards=shards)
        is_recent &= all(shard.name in by_shard for shard in shards)  # the new shards of a Reshard may have no replicas
        epoch, address = self._cluster.state().placement.current.epoch, settings.advertise or str(settings.s3_bind)
        report = NodeReport(settings.node_id, "metadata", now_ms(), epoch, address, **self._urls.find()._asdict())
        self._cluster.send_heartbeat(
            replace(
                report,
                directory=bool(settings.ldap_url),
                node_tls=settings.node_tls,
                zone=settings.zone,
                unready=verdict.unready[: limits.NODE_NAME_CHARS_MAX],
                database=self._database[: limits.NODE_NAME_CHARS_MAX],
                database_replicas=self._replicas if is_recent else 0,
                database_report=observed,
                uses_database=not any(kind_of(each) in _WITHOUT_DATABASE for each in verdict.conditions),
                savings=self.savings(),
                space=self.used_space(),
                census=self.census(),
                machine=self.machine_check(),
                control_version=self._mirror.saved().version,
                snapshot_warning=overdue[: limits.NODE_NAME_CHARS_MAX],  # for managers before 0.4.0
                conditions=for_heartbeat(verdict, settings.node_id),
            )
        )


def _as_declared(observed: "Observation", settings: Settings) -> "Observation":
    """With the setting metadata_replicas, while all members work."""
    if settings.metadata_replicas and all(member.state in (SYNCED, UNKNOWN) for member in observed.members):
        return observed._replace(replicas=settings.metadata_replicas)
    return observed


def _writer(observed: "Observation") -> DatabaseMember | None:
    return next((member for member in observed.members if member.is_writer), None)


def _with_servers(shard: ShardReport, observed: "Observation | None") -> ShardReport:
    if observed is None or (writer := _writer(observed)) is None:
        return shard
    return replace(shard, host=writer.host, replicas=observed.replicas)


def _configured_backup(settings: Settings) -> BackupReport:
    if not settings.database_backup_to:
        name = settings.server_backup_to[: limits.NODE_NAME_CHARS_MAX]
        return BackupReport(name, settings.server_backup_interval_s) if name else BackupReport()
    report = BackupReport(
        settings.database_backup_to[: limits.NODE_NAME_CHARS_MAX], settings.database_backup_interval_s
    )
    if settings.metadata_url:
        return report
    return replace(
        report, last_ms=0, error="database_backup_to requires metadata_url; for SQLite, use server_backup_to"
    )
