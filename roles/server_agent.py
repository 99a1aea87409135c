"""Builds the manager process of `zapfs server`: admin API, control state, garbage collection, background work."""

from collections.abc import Callable, Iterator, Sequence
from functools import partial
from typing import TYPE_CHECKING

from app.adapters.cluster.local import StateFileWriter
from app.adapters.kms.local import Sealer
from app.adapters.metadata.store import ServerAgentStore, SqlStore
from app.adapters.read_sockets import NodeReadTracker
from app.adapters.standby.files import CONTROL_STATE, ROOT
from app.api.admin import permissions, system
from app.api.admin.app import AdminApi, admin_application
from app.api.admin.endpoints import Endpoint
from app.api.admin.health import health_endpoints
from app.api.admin.iam import account_endpoints, identity_endpoints
from app.api.admin.user_search import user_search_endpoints
from app.backup.procedures.server_backups import ServerBackups
from app.backup.procedures.source import BackupProcess, MetadataSource
from app.core.callbacks import empty_dict, empty_tuple
from app.core.cluster.key_deletion import key_deletion_conditions
from app.core.health import codes
from app.core.health.conditions import Condition
from app.operations.clock import CLOCK_AND_IDS
from app.operations.node import credentials
from app.operations.node.data_dir import DataDir
from app.operations.node.server_places import copied_files
from app.ports.metadata import MetadataStore
from app.services.cluster.silences import Silences
from app.services.context import CommandSubmitter
from app.services.iam.iam import Accounts, Iam
from app.services.isolation import IsolatedRemotes, is_isolated, isolate_copy
from app.services.key_harm import scan_key_harm
from app.services.kms import KmsKeys
from app.services.storage.storage_classes import ProfileSelector
from roles.admin import admin_api, console, live, node_health
from roles.admin.console import ConsoleDeps
from roles.admin.nodes import nodes_of_server
from roles.admin.readiness import Readiness
from roles.control import control_plane
from roles.control.key_services import background_encryption, build_key_services
from roles.control.sealing import build_sealer
from roles.jobs import agent_components, background, backup_schedules, declared_endpoints, upgrade, uploads
from roles.jobs.replication import remotes_and_own_store
from roles.jobs.transfers import BackgroundDeps
from roles.node import state_files
from roles.node.components import Component, endpoints_of
from roles.node.inherited_config import InheritedConfig
from roles.node.process import Application, WorkerProcess
from roles.storage import absent_disks, declared_buckets, manager_disks, savings, space
from roles.storage.census import CensusStores, NodeCensus
from roles.storage.server_storage import open_storage

if TYPE_CHECKING:
    from app.services.cluster.database_binding import DatabaseBinding

_ISOLATION_SECONDS = 1.0
_THREADS = 2  # one collects garbage while the other writes the control state


def build(config: InheritedConfig) -> Application:
    """The admin application of this process. Raises StoreError when a store cannot be opened."""
    settings = config.settings
    running = WorkerProcess(config, _THREADS)
    sealer = build_sealer(running)
    cluster = _open_control_state(running)
    store, binding = _open_database(running, cluster)
    storage = open_storage(running, cluster)
    reads = NodeReadTracker(DataDir(settings.data_dir).reads)
    key_services = build_key_services(running, cluster.state)
    encryption = background_encryption(running.config.settings, sealer, cluster.state, key_services)
    profiles = ProfileSelector(lambda: cluster.state().placement, lambda: cluster.state().tiers)
    remotes, own = remotes_and_own_store(running, cluster, sealer)
    deps = BackgroundDeps(
        store, storage.chunks, cluster, encryption, IsolatedRemotes(remotes, store), own, profiles, sealer
    )
    authenticator = admin_api.build_authenticator(running, cluster, sealer)
    submitter = credentials.command_submitter(cluster, CLOCK_AND_IDS)
    kms_keys = KmsKeys(submitter, sealer.seal_material, settings.region, key_services)
    process = BackupProcess(settings, running.log, running.offload, config.master_keys)
    source = MetadataSource(process, store, cluster, sealer)
    preconditions = partial(_preconditions, binding, declared_buckets.start(running, store, cluster))
    readiness = Readiness(config, store, preconditions, partial(node_health.worker_activity, running))
    health = node_health.registry(running, cluster, readiness.conditions)
    deps = deps._replace(key_services=key_services, conditions=partial(node_health.recent_conditions, health))
    meter = savings.start(running, store, storage.chunks)
    gc = background.garbage_collector(running, store, storage.chunks, reads)
    disk_paths = storage.disks.known if storage.disks else empty_dict
    abandoned = uploads.start_expiry(running, store)
    space_meter = space.start(running, store, storage.chunks, space.Meters(meter, gc.counting, abandoned), disk_paths)
    usage = live.start_usage(running, store)

    census = NodeCensus(
        running, CensusStores(deps.store, deps.chunks, cluster, deps.sealing), is_responsible=lambda: True
    )
    shards = binding.shards.reports if binding else empty_tuple
    sources = manager_disks.StatusSources(health.verdict, meter.current, space_meter.current, census, shards)
    disks, devices = manager_disks.start(running, submitter, store, storage, sources)
    mark_finalized = state_files.start_marking(running, cluster, copied_files(settings, ROOT))
    components = [
        disks,
        *([absent_disks.start(running, store)] if storage.disks and not binding else ()),
        *(_watch_shards(running, binding, store) if binding else ()),
        agent_components.start_collection(running, deps, gc, binding, space_meter),
        space.component(space_meter),
        uploads.component(abandoned),
        live.usage_component(usage),
        *agent_components.start(running, deps, sealer, meter, partial(is_isolated, store)),
        backup_schedules.start_checkpoints(running, source, storage.disks),
        backup_schedules.start_backups(running, ServerBackups(source, storage.chunks, remotes), source, deps),
        admin_api.start_backups(running, submitter, sealer, lambda: not is_isolated(store), store),
        *census.components(),
        upgrade.start(running, submitter, store, empty_dict, mark_finalized),
        Component("health", health_endpoints(health.verdict, Silences(submitter, CLOCK_AND_IDS.now_ms))),
        Component("KMS keys", conditions=lambda: key_deletion_conditions(cluster.state(), CLOCK_AND_IDS.now_ms())),
    ]
    preparations = [binding.require_bound] if binding else []
    endpoints = [
        *_identity_endpoints(submitter, sealer, kms_keys, store),
        *endpoints_of(components),
        *admin_api.command_endpoints(submitter, sealer, remotes),
        *declared_endpoints.build(settings, deps, sealer, authenticator, *preparations),
        *admin_api.bearer_token_endpoints(cluster, sealer),
        *live.s3_node_endpoints(running, cluster, store, storage.chunks, usage, *(one.gauges for one in components)),
    ]
    api = AdminApi(node_health.publish(running, health, components), endpoints)
    flask = admin_application(authenticator, api, partial(running.log.failure, "admin request failed"))
    console.add(flask, running, ConsoleDeps(cluster, sealer, authenticator, endpoints, nodes_of_server(config)))
    if settings.minio_compatibility:
        from roles.admin.minio import serve_availability  # most servers do not need it

        serve_availability(flask, sealer, health.verdict, devices)
    return Application(flask.wsgi_app, running)


def _preconditions(binding: "DatabaseBinding | None", uncreated: Callable[[], str]) -> Iterator[Condition]:
    if binding is not None:
        yield from codes.DATABASE_UNAVAILABLE.each([binding.unbound_reason()])
    yield from codes.BUCKET_NOT_CREATED.each([uncreated()])


def _identity_endpoints(
    submitter: CommandSubmitter, sealer: Sealer, kms_keys: KmsKeys, store: MetadataStore
) -> list[Endpoint]:
    accounts, iam = Accounts(submitter, sealer.seal, store), Iam(submitter)
    return [
        *account_endpoints(accounts, iam),
        *identity_endpoints(iam, accounts),
        *permissions.permission_endpoints(iam),
        *user_search_endpoints(iam),
        *system.kms_endpoints(kms_keys, partial(scan_key_harm, store, CLOCK_AND_IDS.now_ms)),
    ]


def _open_control_state(running: WorkerProcess) -> StateFileWriter:
    settings = running.config.settings
    copy = copied_files(settings, CONTROL_STATE)
    cluster = StateFileWriter(DataDir(settings.data_dir).cluster, running.offload.call, copy=copy)
    running.at_end(cluster.close)
    state_files.start_verification(running, cluster.repair)
    control_plane.serve_commands(running, cluster)
    return cluster


def _open_database(running: WorkerProcess, cluster: StateFileWriter) -> tuple[SqlStore, "DatabaseBinding | None"]:
    """MySQL or MariaDB is bound and verified as in a cluster. The front process has verified an SQLite database."""
    settings = running.config.settings
    if not settings.metadata_url:
        store: SqlStore = ServerAgentStore(DataDir(settings.data_dir).database)
        running.at_end(store.close)
        isolate_copy(store, cluster)
        running.run_every("isolation", _ISOLATION_SECONDS, partial(isolate_copy, store, cluster))
        return store, None
    from app.operations.database import gateway_database  # most servers need neither
    from roles.storage.database_binding import start_binding

    store, verified = gateway_database.open_verified(settings, cluster.state)
    running.at_end(store.close)  # first, so that it runs after the binding's last use of the store
    return store, start_binding(running, store, verified, cluster)


def _watch_shards(running: WorkerProcess, binding: "DatabaseBinding", store: MetadataStore) -> Sequence[Component]:
    from roles.storage.database_binding import watch_shards  # as in _open_database

    return watch_shards(running, binding.shards, store, lambda: True)
