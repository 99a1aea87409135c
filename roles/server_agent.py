"""Builds the manager process of `zapfs server`: admin API, control state, garbage collection, background work."""

from collections.abc import Callable, Sequence
from functools import partial

from flask import Flask

from app.adapters.cluster.local import StateFileWriter
from app.adapters.kms.local import Sealer
from app.adapters.metadata.store import SqlStore
from app.adapters.shared_counters import FileReadTracker
from app.adapters.standby.files import CONTROL_STATE
from app.api.admin import permissions, system
from app.api.admin.app import AdminApi, AdminAuthenticator, admin_application
from app.api.admin.cluster_database import cluster_database_endpoints
from app.api.admin.endpoints import Endpoint
from app.api.admin.garbage_collection import garbage_collection_endpoints
from app.api.admin.iam import account_endpoints, identity_endpoints
from app.api.admin.probes import Probes
from app.api.admin.savings import savings_endpoint
from app.core import limits
from app.core.cluster.key_deletion import key_deletion_warning
from app.operations.backup.source import BackupProcess, MetadataSource
from app.operations.clock import CLOCK_AND_IDS
from app.operations.database import gateway_database
from app.operations.node import credentials
from app.operations.node.data_dir import DataDir
from app.operations.node.server_places import copied_files
from app.operations.storage import last_check, stores
from app.ports.metadata import MetadataStore
from app.ports.storage import ChunkStore
from app.services.background.garbage_collection import GarbageCollector
from app.services.background.savings import SavingsMeter
from app.services.backup.chunks import HeldReads
from app.services.backup.isolation import IsolatedRemotes, is_isolated
from app.services.cluster.admin import paused_repair_warning
from app.services.cluster.database_binding import DatabaseBinding
from app.services.context import CommandSubmitter
from app.services.iam.iam import Accounts, Iam
from app.services.kms import KmsKeys
from app.services.storage.storage_classes import ProfileSelector
from roles.admin import admin_api, console, live, node_metrics
from roles.admin.admin_api import Readiness
from roles.admin.console import ConsoleDeps
from roles.admin.nodes import nodes_of_server
from roles.control import control_plane
from roles.control.key_services import background_encryption, build_key_services
from roles.control.sealing import build_sealer
from roles.jobs import background, backup_schedules, declared_endpoints, snapshots
from roles.jobs.replication import remotes_and_own_store
from roles.jobs.transfers import BackgroundDeps
from roles.node import state_files
from roles.node.inherited_config import InheritedConfig
from roles.node.process import Application, WorkerProcess
from roles.storage import declared_buckets, manager_disks, savings
from roles.storage.database_binding import start_binding
from roles.storage.server_notices import ServerNotices
from roles.storage.server_storage import open_storage

_THREADS = 2  # one collects garbage while the other writes the control state


def build(config: InheritedConfig) -> Application:
    """The admin application of this process. Raises StoreError when a store cannot be opened."""
    settings, directory = config.settings, DataDir(config.settings.data_dir)
    running = WorkerProcess(config, _THREADS)
    sealer = build_sealer(running)
    cluster = _open_control_state(running)
    store, binding = _open_database(running, cluster)
    storage = open_storage(running, cluster)
    chunks, reads = storage.chunks, HeldReads(FileReadTracker(directory.reads))
    gc, key_services = _collect_garbage(running, store, chunks, reads), build_key_services(running, cluster.state)
    encryption = background_encryption(sealer, cluster.state, key_services)
    profiles = ProfileSelector(lambda: cluster.state().placement, lambda: cluster.state().tiers)
    remotes, own = remotes_and_own_store(running, cluster, sealer)
    deps = BackgroundDeps(store, chunks, cluster, encryption, IsolatedRemotes(remotes, store), own, profiles)
    work = snapshots.start_beside(background.start(running, deps, partial(is_isolated, store)), running, deps, sealer)
    process = BackupProcess(settings, running.log, running.offload, config.master_keys)
    copies = backup_schedules.start(running, MetadataSource(process, store, cluster, sealer), storage, reads, remotes)

    authenticator = admin_api.build_authenticator(running, cluster, sealer)
    submitter = credentials.command_submitter(cluster, CLOCK_AND_IDS)
    kms_keys = KmsKeys(submitter, sealer.seal_material, settings.region, key_services)
    backups = _start_backups(running, submitter, sealer, store)
    readiness, meter = _readiness(running, store, cluster, binding), savings.start(running, store, chunks)
    notices = _notices(running, readiness, cluster, meter, (gc.warning, copies.warning, work.snapshot_warning))
    disks = manager_disks.start(running, submitter, store, storage, notices)
    parts = partial(background.garbage_collection_gauges, gc), work.gauges, backups.gauges, copies.gauges, disks.gauges
    warning = lambda: "; ".join(filter(None, (disks.warning(), *notices.warnings())))  # noqa: E731
    metrics = node_metrics.exposition(running, readiness.reason, *parts, partial(savings.gauges, meter))
    api = AdminApi(
        Probes(readiness.reason, metrics, warning),
        [
            *_identity_endpoints(submitter, sealer, kms_keys, store),
            *garbage_collection_endpoints(gc, gc.run),
            *([] if binding is None else cluster_database_endpoints(binding)),
            *work.endpoints,
            savings_endpoint(meter.current),
            *admin_api.diagnostic_endpoints(running, cluster, store),
            *disks.endpoints,
            *backups.endpoints,
            *copies.endpoints,
            *admin_api.command_endpoints(submitter, sealer, remotes),
            *admin_api.bucket_summary_endpoints(store, cluster, work.sweep),
            *declared_endpoints.build(settings, deps, sealer, authenticator, binding.require_bound if binding else str),
            *admin_api.settings_endpoints(settings),
            *admin_api.bearer_token_endpoints(cluster, sealer),
            *live.s3_node_endpoints(running, cluster, store, chunks, *parts),
        ],
    )
    flask = _with_console(running, api, authenticator, cluster, sealer)
    _serve_availability(flask, running, sealer, readiness, cluster, disks)
    return Application(flask.wsgi_app, running)


def _with_console(
    running: WorkerProcess, api: AdminApi, authenticator: AdminAuthenticator, cluster: StateFileWriter, sealer: Sealer
) -> Flask:
    flask = admin_application(authenticator, api, lambda error: running.log.failure("admin request failed", error))
    nodes = nodes_of_server(running.config)
    console.add(flask, running, ConsoleDeps(cluster, sealer, authenticator, api.endpoints, nodes))
    return flask


def _serve_availability(
    flask: Flask,
    running: WorkerProcess,
    sealer: Sealer,
    readiness: Readiness,
    cluster: StateFileWriter,
    disks: manager_disks.DiskParts,
) -> None:
    if running.config.settings.minio_compatibility:
        from roles.admin.minio import serve_availability, server_devices  # most servers do not need it

        reserve_bytes = running.config.settings.disk_reserve_bytes
        serve_availability(
            flask,
            sealer,
            readiness.reason,
            lambda: server_devices(cluster.state().placement, disks.health(), disks.only_disk(), reserve_bytes),
        )


def _start_backups(
    running: WorkerProcess, submitter: CommandSubmitter, sealer: Sealer, store: MetadataStore
) -> admin_api.BackupParts:
    owns = partial(_owns_buckets, store)
    return admin_api.start_backups(running, submitter, sealer, lambda: not is_isolated(store), owns)


def _readiness(
    running: WorkerProcess, store: MetadataStore, cluster: StateFileWriter, binding: DatabaseBinding | None
) -> Readiness:
    unbound = str if binding is None else binding.unbound_reason
    uncreated = declared_buckets.start(running, store, cluster)
    return Readiness(running.config, store, lambda: unbound() or uncreated())


def _notices(
    running: WorkerProcess,
    readiness: Readiness,
    cluster: StateFileWriter,
    meter: SavingsMeter,
    warnings: Sequence[Callable[[], str]],
) -> ServerNotices:
    def deletions() -> str:
        return key_deletion_warning(cluster.state(), CLOCK_AND_IDS.now_ms())

    def paused() -> str:
        return paused_repair_warning(cluster.state().placement)

    unreadable = partial(last_check.warning, running.config.settings.data_dir)
    every: list[Callable[[], str]] = [readiness.space_warning, unreadable, *warnings, deletions, paused]
    return ServerNotices(readiness.reason, every, meter.current)


def _identity_endpoints(
    submitter: CommandSubmitter, sealer: Sealer, kms_keys: KmsKeys, store: MetadataStore
) -> list[Endpoint]:
    accounts, iam = Accounts(submitter, sealer.seal, store), Iam(submitter)
    return [
        *account_endpoints(accounts, iam),
        *identity_endpoints(iam, accounts),
        *permissions.permission_endpoints(iam),
        *system.kms_endpoints(kms_keys),
    ]


def _collect_garbage(
    running: WorkerProcess, store: MetadataStore, chunks: ChunkStore, reads: HeldReads
) -> GarbageCollector:
    settings = running.config.settings
    gc = background.garbage_collector(running, store, chunks, reads)
    running.run_every_until_idle("gc", settings.gc_interval_s, lambda: gc.run().more)
    running.run_every("counts", limits.COUNT_SECONDS, gc.counting.run).run_now()
    return gc


def _open_control_state(running: WorkerProcess) -> StateFileWriter:
    settings = running.config.settings
    copy = copied_files(settings, CONTROL_STATE)
    cluster = StateFileWriter(DataDir(settings.data_dir).cluster, running.offload.call, copy=copy)
    running.at_end(cluster.close)
    state_files.start_verification(running, cluster.repair)
    control_plane.serve_commands(running, cluster)
    return cluster


def _open_database(running: WorkerProcess, cluster: StateFileWriter) -> tuple[SqlStore, DatabaseBinding | None]:
    """MySQL or MariaDB is bound and verified as in a cluster. The front process has verified an SQLite database."""
    settings = running.config.settings
    if not settings.metadata_url:
        store = stores.open_metadata(settings)
        running.at_end(store.close)
        return store, None
    store, verified = gateway_database.open_verified(settings, cluster.state)
    running.at_end(store.close)  # first, so that it runs after the binding's last use of the store
    return store, start_binding(running, verified, cluster)


def _owns_buckets(store: MetadataStore, owner: str) -> bool:
    return bool(store.buckets_scan(owner, "", "", 1))
