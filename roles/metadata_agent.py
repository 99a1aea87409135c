"""Builds the agent process of a gateway: follows the managers, runs background work, serves the admin API for buckets.

Gateways share one database. Leases in it let one gateway at a time do each kind of background work.
"""

import time
from collections.abc import Callable, Iterator
from functools import partial
from typing import TYPE_CHECKING, Final

from app.adapters.cluster.client import RemoteCluster
from app.adapters.kms.local import Sealer
from app.adapters.metadata.store import SqlStore
from app.adapters.read_sockets import NodeReadTracker
from app.adapters.shared_counters import OldestReads
from app.api.admin import buckets
from app.api.admin.app import AdminApi, AdminAuthenticator, admin_application
from app.backup.procedures.server_backups import ServerBackups
from app.backup.procedures.source import BackupProcess, MetadataSource
from app.backup.services.scheduler import BackupScheduler
from app.core import limits
from app.core.cluster import ClusterState
from app.core.cluster.state import FINALIZED
from app.core.errors import Corrupt
from app.core.health import codes
from app.core.health.conditions import Condition
from app.core.health.verdict import DEVICES
from app.operations.clock import CLOCK_AND_IDS, now_ms
from app.operations.database import gateway_database
from app.operations.node.credentials import command_submitter
from app.operations.node.data_dir import DataDir
from app.ports.nodes import GATEWAY
from app.ports.storage import ChunkStore
from app.services.background.shared_reads import ClusterReadTracker
from app.services.cluster import census_exchange
from app.services.cluster.admin import ClusterStatus
from app.services.cluster.availability import quorum_conditions
from app.services.cluster.database_binding import DatabaseBinding
from app.services.cluster.outdated_state import StateGuard
from app.services.cluster.rollout import Releases, nodes_below
from app.services.healing.redundancy import BucketRedundancyChecker, ClusterView
from app.services.isolation import IsolatedRemotes, is_isolated
from app.services.key_harm import scan_key_harm
from app.services.storage.storage_classes import BucketProfiles, ProfileSelector
from roles.admin import admin_api, key_scans, live, node_health, routing
from roles.admin.readiness import Readiness
from roles.control import cluster_client, control_plane, outdated_state, rate_limits
from roles.control.cluster_client import follow_managers
from roles.control.key_services import background_encryption, build_key_services
from roles.control.replaced_states import ReplacedStates
from roles.control.sealing import build_sealer, viewer_seal
from roles.jobs import agent_components, background, backup_schedules, declared_endpoints, upgrade, uploads
from roles.jobs.replication import remotes_and_own_store
from roles.jobs.transfers import BackgroundDeps
from roles.node.components import Component, endpoints_of
from roles.node.gateway_heartbeat import GatewayHeartbeat
from roles.node.inherited_config import InheritedConfig
from roles.node.process import Application, WorkerProcess, Wsgi
from roles.storage import cluster_stores, conversion, declared_buckets, savings, space
from roles.storage.census import CensusStores, NodeCensus
from roles.storage.database_binding import start_binding, watch_shards

if TYPE_CHECKING:
    from app.services.cluster.availability import Availability

_THREADS: Final = 4  # garbage collection, writing the control state, and two that rewrite data


def build(config: InheritedConfig) -> Application:
    """The operations application of this process. Raises StoreError when a store cannot be opened."""
    settings = config.settings
    running = WorkerProcess(config, _THREADS)
    mirror = cluster_client.state_mirror(running)
    cluster = follow_managers(running, mirror=mirror)
    control_plane.serve_commands(running, cluster, cluster.read_barrier)
    heartbeat = GatewayHeartbeat(running, cluster, mirror)
    serve_checks = _start_machine_checks(running, cluster, heartbeat)
    store, verified = gateway_database.open_verified(settings, cluster.state)
    running.at_end(store.close)
    guard = outdated_state.guard_agent(running, verified, cluster, mirror)
    opened = cluster_stores.open_cluster_stores(running, cluster.state, cluster.health)
    database = start_binding(running, store, verified, cluster, partial(cluster_client.fetch_health, cluster))
    rate_limits.count_gateways(running, cluster)
    sealer = build_sealer(running)
    deps = _background_deps(running, store, opened.chunks, cluster, sealer)
    process = BackupProcess(settings, running.log, running.offload, config.master_keys, cluster.read_barrier)
    source = MetadataSource(process, store, cluster, sealer)
    backups = ServerBackups(source, opened.chunks, deps.remotes)
    if settings.server_backup_to and not settings.database_backup_to:
        heartbeat.watch_backups(backups.record)
    _start_database_backups(running, deps, sealer, heartbeat)
    authenticator = admin_api.build_authenticator(running, cluster, sealer)
    authenticator.admit = guard.admit
    health = node_health.registry(running, cluster, _readiness(running, deps, sealer, database, guard).conditions)
    deps = deps._replace(conditions=partial(node_health.recent_conditions, health))
    meter = savings.start(running, store, opened.chunks)
    gc = background.garbage_collector(running, store, opened.chunks, _track_reads(running, store))
    abandoned = uploads.start_expiry(running, store)
    space_meter = space.start(running, store, opened.chunks, space.Meters(meter, gc.counting, abandoned))
    usage = live.start_usage(running, store)

    def view() -> ClusterView:
        return ClusterView(cluster.state().placement, frozenset(), cluster.health())

    conversion.start(running, command_submitter(cluster, CLOCK_AND_IDS), store, opened.chunks, view)
    components = [
        _control_state(cluster),
        cluster_client.watch_agreement(running),
        ReplacedStates(running, cluster).component,
        *_start_census(running, deps, cluster, heartbeat),
        conversion.start_relinking(running, store, opened.chunks),
        *_start_shards(running, deps, cluster, heartbeat, database),
        Component("database disks", conditions=heartbeat.database_conditions),
        agent_components.start_collection(running, deps, gc, database, space_meter),
        space.component(space_meter),
        uploads.component(abandoned),
        live.usage_component(usage),
        backup_schedules.start_backups(running, backups, source, deps),
        *agent_components.start(running, deps, sealer, meter, partial(is_isolated, store)),
        _start_upgrade(running, store, cluster),
    ]
    endpoints = [
        *endpoints_of(components),
        *buckets.bucket_profile_endpoints(BucketProfiles(store, lambda: cluster.state().placement)),
        *buckets.redundancy_endpoints(BucketRedundancyChecker(store, opened.hosts.device, view)),
        *declared_endpoints.build(settings, deps, sealer, authenticator, cluster.read_barrier, database.require_bound),
        *live.s3_node_endpoints(running, cluster, store, opened.chunks, usage, *(one.gauges for one in components)),
    ]
    api = AdminApi(node_health.publish(running, health, components), endpoints)
    heartbeat.savings = lambda: meter.last
    heartbeat.used_space = lambda: space_meter.last.summary if space_meter.last else None
    heartbeat.watch(partial(health.verdict, limits.HEALTH_REUSE_SECONDS))
    application = _application(running, cluster, authenticator, sealer, api, store)
    return Application(serve_checks(application), running, viewer_seal(sealer))


def _start_machine_checks(
    running: WorkerProcess, cluster: RemoteCluster, heartbeat: GatewayHeartbeat
) -> Callable[[Wsgi], Wsgi]:
    """Under `zapfs node`. Returns a function that adds their route to an application."""
    if not running.config.settings.node_dir:
        return lambda application: application
    from roles.admin.machine_checks import MachineChecks  # other installations do not load it

    checks = MachineChecks(running, cluster)
    heartbeat.machine_check = checks.report
    return checks.serve_beside


def _background_deps(
    running: WorkerProcess, store: SqlStore, chunks: ChunkStore, cluster: RemoteCluster, sealer: Sealer
) -> BackgroundDeps:
    services = build_key_services(running, cluster.state)
    encryption = background_encryption(running.config.settings, sealer, cluster.state, services)
    profiles = ProfileSelector(lambda: cluster.state().placement, lambda: cluster.state().tiers)
    remotes, own = remotes_and_own_store(running, cluster, sealer)
    isolated = IsolatedRemotes(remotes, store)
    return BackgroundDeps(
        store, chunks, cluster, encryption, isolated, own, profiles, sealer, cluster.read_barrier, services
    )


def _readiness(
    running: WorkerProcess, deps: BackgroundDeps, sealer: Sealer, database: DatabaseBinding, guard: StateGuard
) -> Readiness:
    uncreated = declared_buckets.start(running, deps.store, deps.cluster)

    def preconditions() -> Iterator[Condition]:
        yield from guard.conditions()
        yield from _membership_conditions(deps.cluster.state(), sealer)
        yield from codes.DATABASE_UNAVAILABLE.each([database.unbound_reason()])
        yield from codes.BUCKET_NOT_CREATED.each([uncreated()])

    return Readiness(running.config, deps.store, preconditions, partial(node_health.worker_activity, running))


def _control_state(cluster: RemoteCluster) -> Component:
    status = ClusterStatus(cluster, cluster, now_ms)

    def conditions() -> Iterator[Condition]:
        yield from cluster_client.connection_conditions(cluster)
        yield from status.layout_conditions()
        yield from quorum_conditions(cluster.state().placement, cluster_client.current_health(cluster), is_cluster=True)

    return Component(DEVICES, (), partial(cluster_client.control_state_gauges, cluster), conditions)


def _start_upgrade(running: WorkerProcess, store: SqlStore, cluster: RemoteCluster) -> Component:
    def older_nodes() -> Releases:
        health = cluster_client.fetch_health(cluster)
        return nodes_below(FINALIZED, cluster.state().placement, health, cluster.manager_releases())

    return upgrade.start(running, command_submitter(cluster, CLOCK_AND_IDS), store, older_nodes, cluster.read_barrier)


def _start_census(
    running: WorkerProcess, deps: BackgroundDeps, cluster: RemoteCluster, heartbeat: GatewayHeartbeat
) -> list[Component]:
    def is_responsible() -> bool:
        """With an outdated control state or the wrong master key, a gateway would take keys and devices for lost."""
        is_able = heartbeat.is_ready and cluster.is_current()
        return is_able and census_exchange.is_responsible(running.config.settings.node_id, cluster.health())

    census = NodeCensus(running, CensusStores(deps.store, deps.chunks, cluster, deps.sealing), is_responsible)
    census.start(lambda: census_exchange.evidence_of(cluster.state().placement, cluster.health()))
    heartbeat.census = census.report
    return census.components(cluster.is_current)


def _start_shards(
    running: WorkerProcess,
    deps: BackgroundDeps,
    cluster: RemoteCluster,
    heartbeat: GatewayHeartbeat,
    database: DatabaseBinding,
) -> list[Component]:
    def is_responsible() -> bool:
        return census_exchange.is_responsible(running.config.settings.node_id, cluster.health())

    heartbeat.shards = deps.store.by_shard
    heartbeat.shard_reports = database.shards.reports
    return watch_shards(running, database.shards, deps.store, is_responsible)


def _start_database_backups(
    running: WorkerProcess, deps: BackgroundDeps, sealer: Sealer, heartbeat: GatewayHeartbeat
) -> None:
    settings, state = running.config.settings, deps.cluster.state
    if not (settings.metadata_url and settings.database_backup_to):
        return
    from app.backup.procedures.database_backups import DatabaseBackupDeps, DatabaseBackups

    remembered = gateway_database.RememberedMark(settings)
    own = DatabaseBackupDeps(
        deps.store,
        sealer,
        deps.remotes,
        running.offload.call,
        lambda: remembered.expected(state()),
        settings.node_id,
        lambda text: running.log.write("warning", "database backup needs attention", reason=text),
        lambda text: running.log.write("info", "database backup finished", reason=text),
    )
    backups = DatabaseBackups(settings, own)
    heartbeat.watch_backups(backups.record)
    interval_s = settings.database_backup_interval_s
    pause_s = min(interval_s, limits.BACKUP_RETRY_SECONDS)
    scheduler = BackupScheduler(backups, now_ms, time.monotonic, check_s=pause_s, retry_s=pause_s)
    running.run_job("database backup", min(interval_s, limits.DATABASE_BACKUP_CHECK_SECONDS), scheduler.step)


def _application(
    running: WorkerProcess,
    cluster: RemoteCluster,
    authenticator: AdminAuthenticator,
    sealer: Sealer,
    api: AdminApi,
    store: SqlStore,
) -> Wsgi:
    report = partial(running.log.failure, "operations request failed")
    flask = admin_application(authenticator, api, report)
    routing.add(flask, running, cluster, sealer, GATEWAY)
    key_scans.serve(flask, sealer, partial(scan_key_harm, store, now_ms))
    settings = running.config.settings
    if settings.minio_compatibility:
        from roles.admin.minio import cluster_devices, serve_availability  # most gateways do not need it

        def devices() -> "Availability":
            return cluster_devices(cluster.state().placement, cluster_client.current_health(cluster), settings.node_id)

        serve_availability(flask, sealer, api.probed.verdict, devices)
    return flask.wsgi_app


def _track_reads(running: WorkerProcess, store: SqlStore) -> ClusterReadTracker:
    """Report the reads of this gateway to the one that collects garbage."""
    settings = running.config.settings
    directory = DataDir(settings.data_dir).reads
    oldest = OldestReads(directory)
    reads = ClusterReadTracker(store, NodeReadTracker(directory), settings.node_id, CLOCK_AND_IDS, time.monotonic)
    running.run_every("reads", limits.SHARED_READS_SECONDS, lambda: reads.publish(oldest.oldest_ms())).run_now()
    running.run_every("read holds", limits.SHARED_READS_SECONDS, reads.answer)
    return reads


def _membership_conditions(state: ClusterState, sealer: Sealer) -> Iterator[Condition]:
    """Report why this gateway cannot serve with a control state. That of an earlier run is enough without managers."""
    if not state.cluster_id:
        yield codes.NOT_JOINED("the control state is not known yet: no manager has responded")
    root = next((account for account in state.accounts.values() if account.root), None)
    try:
        for key in root.keys if root else ():
            sealer.unseal(key.access_key, key.sealed_secret)
    except Corrupt:
        yield codes.MASTER_KEY_MISMATCH()
        return
    if not state.placement.profiles:
        yield codes.NOT_JOINED(
            "no device has been added to the cluster yet (zapfs admin cluster add-devices --waiting)"
        )
