"""Builds the agent process of a gateway: follows the managers, runs background work, serves the admin API for buckets.

Gateways share one database. Leases in it let one gateway at a time do each kind of background work.
"""

from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Final

from app.adapters.cluster.client import RemoteCluster
from app.adapters.kms.local import Sealer
from app.adapters.metadata.store import SqlStore
from app.adapters.shared_counters import FileReadTracker
from app.api.admin import buckets
from app.api.admin.app import AdminApi, AdminAuthenticator, admin_application
from app.api.admin.cluster_database import cluster_database_endpoints
from app.api.admin.garbage_collection import garbage_collection_endpoints
from app.api.admin.probes import Probes
from app.api.admin.savings import savings_endpoint
from app.core import limits
from app.core.cluster import ClusterState
from app.core.errors import Corrupt
from app.operations.clock import CLOCK_AND_IDS, now_ms
from app.operations.database import gateway_database
from app.operations.node.data_dir import DataDir
from app.ports.storage import ChunkStore
from app.runtime.telemetry.metrics import Readings
from app.services.background.garbage_collection import (
    ClusterReadTracker,
    GarbageCollector,
    GcReport,
)
from app.services.cluster.admin import ClusterStatus
from app.services.healing.redundancy import BucketRedundancyChecker, ClusterView
from app.services.storage.storage_classes import BucketProfiles, ProfileSelector
from roles.admin import admin_api, live, node_metrics
from roles.admin.admin_api import Readiness
from roles.control import cluster_client, control_plane, rate_limits
from roles.control.cluster_client import follow_managers
from roles.control.key_services import background_encryption, build_key_services
from roles.control.sealing import build_sealer, viewer_seal
from roles.jobs import background, declared_endpoints, snapshots
from roles.jobs.replication import remotes_and_own_store
from roles.jobs.transfers import BackgroundDeps
from roles.node.gateway_heartbeat import GatewayHeartbeat
from roles.node.inherited_config import InheritedConfig
from roles.node.process import Application, WorkerProcess
from roles.storage import cluster_stores, declared_buckets, savings
from roles.storage.database_binding import start_binding

if TYPE_CHECKING:
    from app.services.cluster.availability import Availability

_THREADS: Final = 4  # garbage collection, writing the control state, and two that rewrite data


def build(config: InheritedConfig) -> Application:
    """The operations application of this process. Raises StoreError when a store cannot be opened."""
    settings = config.settings
    running = WorkerProcess(config, _THREADS)
    cluster = follow_managers(running)
    control_plane.serve_commands(running, cluster)
    heartbeat = GatewayHeartbeat(running, cluster)
    store, verified = gateway_database.open_verified(settings, cluster.state)
    running.at_end(store.close)
    opened = cluster_stores.open_cluster_stores(running, lambda: cluster.state().placement, cluster.health)
    gc = _garbage_collector(running, store, opened.chunks)
    database = start_binding(running, verified, cluster)

    def collect(hurry: bool = False) -> GcReport:
        database.require_bound()
        return gc.run(hurry=hurry)

    running.run_every_until_idle("gc", settings.gc_interval_s, lambda: collect().more)
    running.run_every("counts", limits.COUNT_SECONDS, gc.counting.run).run_now()
    rate_limits.count_gateways(running, cluster)
    sealer = build_sealer(running)
    deps = _background_deps(running, store, opened.chunks, cluster, sealer)
    work = snapshots.start_beside(background.start(running, deps), running, deps, sealer)
    _start_database_backups(running, deps, sealer, heartbeat)

    unready = _readiness(running, deps, sealer, database.unbound_reason).reason
    authenticator = admin_api.build_authenticator(running, cluster, sealer)
    heartbeat.watch(unready)
    meter = savings.start(running, store, opened.chunks)
    preparations = cluster.read_barrier, database.require_bound
    heartbeat.savings, heartbeat.snapshot_warning = lambda: meter.last, work.snapshot_warning
    parts: list[Callable[[], Readings]] = [*_gauges(gc, cluster), work.gauges, partial(savings.gauges, meter)]
    view = lambda: ClusterView(cluster.state().placement, frozenset(), cluster.health())  # noqa: E731 -- asked each time
    api = AdminApi(
        Probes(unready, node_metrics.exposition(running, unready, *parts), _readiness_warnings(cluster, gc)),
        [
            *garbage_collection_endpoints(gc, collect),
            *cluster_database_endpoints(database),
            *work.endpoints,
            savings_endpoint(meter.current),
            *admin_api.diagnostic_endpoints(running, cluster, store),
            *buckets.bucket_profile_endpoints(BucketProfiles(store, lambda: cluster.state().placement)),
            *buckets.redundancy_endpoints(BucketRedundancyChecker(store, opened.hosts.device, view)),
            *admin_api.bucket_summary_endpoints(store, cluster, work.sweep),
            *declared_endpoints.build(settings, deps, sealer, authenticator, *preparations),
            *admin_api.settings_endpoints(settings),
            *live.s3_node_endpoints(running, cluster, store, opened.chunks, *parts),
        ],
    )
    return _application(running, cluster, authenticator, sealer, api)


def _background_deps(
    running: WorkerProcess, store: SqlStore, chunks: ChunkStore, cluster: RemoteCluster, sealer: Sealer
) -> BackgroundDeps:
    encryption = background_encryption(sealer, cluster.state, build_key_services(running, cluster.state))
    profiles = ProfileSelector(lambda: cluster.state().placement, lambda: cluster.state().tiers)
    others = remotes_and_own_store(running, cluster, sealer)
    return BackgroundDeps(store, chunks, cluster, encryption, *others, profiles)


def _readiness(running: WorkerProcess, deps: BackgroundDeps, sealer: Sealer, unbound: Callable[[], str]) -> Readiness:
    uncreated = declared_buckets.start(running, deps.store, deps.cluster)

    def reason() -> str:
        return _not_ready_reason(deps.cluster.state(), sealer) or unbound() or uncreated()

    return Readiness(running.config, deps.store, reason)


def _start_database_backups(
    running: WorkerProcess, deps: BackgroundDeps, sealer: Sealer, heartbeat: GatewayHeartbeat
) -> None:
    settings, state = running.config.settings, deps.cluster.state
    if not (settings.metadata_url and settings.database_backup_to):
        return
    from app.operations.backup.database_backups import DatabaseBackupDeps, DatabaseBackups, DatabaseBackupSchedule

    remembered = gateway_database.RememberedMark(settings)
    own = DatabaseBackupDeps(
        deps.store, sealer, deps.remotes, running.offload.call, lambda: remembered.expected(state()), settings.node_id
    )
    backups = DatabaseBackups(settings, own)
    heartbeat.watch_backups(backups.record)
    schedule = DatabaseBackupSchedule(backups, settings, running.log)
    look_s = min(settings.database_backup_interval_s, limits.DATABASE_BACKUP_LOOK_SECONDS)

    def step() -> None:
        if state().database_id:
            schedule.step()

    running.run_job("database backup", look_s, step)


def _application(
    running: WorkerProcess, cluster: RemoteCluster, authenticator: AdminAuthenticator, sealer: Sealer, api: AdminApi
) -> Application:
    report = partial(running.log.failure, "operations request failed")
    flask = admin_application(authenticator, api, report)
    settings = running.config.settings
    if settings.minio_compatibility:
        from roles.admin.minio import cluster_devices, serve_availability  # most gateways do not need it

        def devices() -> "Availability":
            # Without managers the last heartbeats say nothing about the present.
            health = {} if cluster_client.cut_off_warning(cluster) else cluster.health()
            return cluster_devices(cluster.state().placement, health, settings.node_id)

        serve_availability(flask, sealer, api.probed.unready, devices)
    return Application(flask.wsgi_app, running, viewer_seal(sealer))


def _gauges(gc: GarbageCollector, cluster: RemoteCluster) -> tuple[Callable[[], Readings], ...]:
    """What the metrics tell of garbage collection and the control state."""
    return partial(background.garbage_collection_gauges, gc), partial(cluster_client.control_state_gauges, cluster)


def _garbage_collector(running: WorkerProcess, store: SqlStore, chunks: ChunkStore) -> GarbageCollector:
    """Each gateway publishes its oldest running read; nothing that any gateway may still read is collected."""
    settings = running.config.settings
    reads = ClusterReadTracker(
        store, FileReadTracker(DataDir(settings.data_dir).reads), settings.node_id, CLOCK_AND_IDS
    )
    running.run_every("reads", limits.SHARED_READS_SECONDS, reads.publish_to_gateways)
    return background.garbage_collector(running, store, chunks, reads)


def _readiness_warnings(cluster: RemoteCluster, gc: GarbageCollector) -> Callable[[], str]:
    """Warnings about a gateway that is ready."""
    status = ClusterStatus(cluster, cluster, now_ms)
    return lambda: "; ".join(filter(None, (cluster_client.cut_off_warning(cluster), *status.warnings(), gc.warning())))


def _not_ready_reason(state: ClusterState, sealer: Sealer) -> str:
    """Why this gateway is not ready; "" when it is. The control state of an earlier run is enough without managers."""
    if not state.cluster_id:
        return "the control state is not known yet: no manager has responded"
    root = next((account for account in state.accounts.values() if account.root), None)
    try:
        for key in root.keys if root else ():
            sealer.unseal(key.access_key, key.sealed_secret)
    except Corrupt:
        return "iam_master_key differs from the managers' key, so signatures cannot be verified"
    if not state.placement.profiles:
        return "no device has been added to the cluster yet (zapfs admin cluster add-devices --waiting)"
    return ""
