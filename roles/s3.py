"""Builds the S3 application of a worker, for `zapfs server` and for gateways, which differ in their stores."""

import os
from collections.abc import Callable
from functools import cache, partial
from typing import NamedTuple

from app.adapters.cluster.local import CommandSocketClient, StateFileFollower
from app.adapters.kms.local import Sealer, SessionTokens
from app.api.iam import app
from app.api.iam.app import QueryApplication
from app.api.iam.request import IamUseCases
from app.api.iam.sts import StsActions
from app.api.s3.app import Middleware, MinioApis, S3Application, S3UseCases, operation_handlers
from app.api.s3.request import HandlerTable, RequestRecord
from app.api.s3.site_link import AcceptCall
from app.api.s3.website import CorsHandler, WebsiteServer
from app.config.settings import Settings
from app.core import limits
from app.core.callbacks import always_false, do_nothing
from app.core.cluster.restrictions import Restrictions
from app.core.s3.lifecycle import LifecycleClock
from app.core.s3.operations import LISTEN
from app.operations.clock import CLOCK_AND_IDS, trusted_now_ms
from app.operations.node import credentials
from app.operations.node.data_dir import DataDir
from app.operations.storage import stores
from app.ports.cluster import Cluster
from app.ports.metadata import MetadataStore
from app.ports.remotes import Remotes
from app.ports.storage import ChunkStore
from app.runtime.buffers import BufferPool
from app.runtime.read_memory import limit_reads
from app.runtime.spill import SpillDirectory
from app.runtime.telemetry import metrics
from app.runtime.telemetry.traces import TraceWriter
from app.services.auth.acls import AclResolver, BucketAccess, BucketConfigEditor, BucketPolicies, ObjectAcls
from app.services.auth.authentication import (
    AccountDirectory,
    Authenticator,
    CredentialStore,
    LoginThrottle,
    SessionTokenReader,
)
from app.services.auth.authorization import Authorizer
from app.services.auth.principals import PrincipalTranslator
from app.services.auth.snapshot_view import bucket_of_alias
from app.services.background.access_logs import AccessLogWriter
from app.services.iam.directory_login import DirectoryLogin
from app.services.iam.directory_names import DirectoryNames
from app.services.iam.external_users import ExternalUsers
from app.services.iam.iam import Accounts, Iam
from app.services.iam.policy_review import bucket_policies
from app.services.iam.sts import SecurityTokenService, SessionIssuer
from app.services.iam.web_login import WebIdentityLogin
from app.services.kms import Keyring
from app.services.limits import Quotas
from app.services.replication.config import ReplicationSettings
from app.services.replication.receiver import Replicas
from app.services.s3.buckets import BucketConfigs, Buckets, BucketTags, Listing
from app.services.s3.copy import ObjectAppender, ObjectCopier, ObjectRenamer
from app.services.s3.multipart import MultipartUploads
from app.services.s3.objects import NewObjectBuilder, ObjectDeleter, Objects
from app.services.s3.tags_and_locks import ObjectLocks, ObjectTags
from app.services.storage.encryption import ObjectEncryption
from app.services.storage.reader import ObjectReader
from app.services.storage.storage_classes import ProfileSelector
from app.services.storage.writer import ObjectWriter
from app.services.tiering.restore import ObjectRestorer
from roles.admin import key_use
from roles.admin.auditing import AuditLog, audit_log
from roles.control import admission, rate_limits
from roles.control.identity_providers import build_directory, build_issuers, directory_roles
from roles.control.key_services import build_key_services
from roles.control.sealing import build_sealer, viewer_seal
from roles.jobs import background, uploads
from roles.jobs.read_through import CopierDeps, reading_through
from roles.jobs.transfers import build_reader, report_reads
from roles.node.clock import clock_guard
from roles.node.inherited_config import InheritedConfig, has_committer
from roles.node.process import Application, WorkerProcess
from roles.storage import declared_buckets
from roles.storage.server_storage import open_storage

RemotesOf = Callable[[], Remotes]


class S3Deps(NamedTuple):
    """The dependencies of the S3 application. The caller that opened the stores closes them."""

    cluster: CommandSocketClient
    store: MetadataStore
    chunks: ChunkStore
    admit: Callable[[], None] = do_nothing  # raises S3Error while the control state of a gateway is outdated
    is_network_slower: Callable[[], bool] = always_false  # than the devices, for recent writes


def follow_control_state(running: WorkerProcess, poll_s: float = limits.CLUSTER_POLL_SECONDS) -> CommandSocketClient:
    """Read the control state that another process of this node writes to disk; changes are submitted to that process.
    Raises StoreError."""
    directory = DataDir(running.config.settings.data_dir).cluster
    cluster = CommandSocketClient(directory, StateFileFollower(directory, running.offload.call))
    running.run_every("cluster", poll_s, cluster.refresh)
    return cluster


def build_application(running: WorkerProcess, deps: S3Deps) -> Application:
    """The S3 application of this process."""
    settings = running.config.settings
    cluster, store = deps.cluster, deps.store
    clock_guard(running, store, saves=False)
    declared_buckets.start(running, store, cluster)
    sealer = build_sealer(running, cluster.refresh)
    tokens = SessionTokens(sealer)
    sessions = SessionTokenReader(tokens.open, trusted_now_ms, cluster.wait_for_version)
    callers = CredentialStore(cluster, sealer.unseal, sessions)
    authenticator = Authenticator(callers, running.offload)
    encryption = _encryption(running, cluster, sealer)
    naming = PrincipalTranslator(cluster, cluster.catch_up)
    remotes, profiles = _remotes(cluster, sealer), _profiles(cluster, waits=False)
    copying = CopierDeps(store, deps.chunks, AccountDirectory(cluster), encryption, profiles)
    second_site = _second_site(running, deps, sealer, remotes)
    store = reading_through(running, copying, remotes, cluster.catch_up)
    deps = deps._replace(store=store)
    table, logs = _handler_table(running, deps, encryption, naming, remotes)
    domains = settings.website_domain
    websites = WebsiteServer(domains, table.handlers, authenticator, store.bucket_get) if domains else None
    submitter = credentials.command_submitter(cluster, CLOCK_AND_IDS)
    iam = app.iam_service(
        IamUseCases(Iam(submitter, naming), Accounts(submitter, sealer.seal), key_use.last_used(running, sealer))
    )
    query = QueryApplication([iam, sts_actions(settings, cluster, tokens, store).service()], authenticator, deps.admit)
    application = S3Application(
        table,
        authenticator,
        CLOCK_AND_IDS,
        RequestObserver(running, logs, audit_log(running, cluster), cluster).observe,
        lambda request_id, error: running.log.failure("request failed", error, request_id=request_id),
        Middleware(
            settings.s3_domain,
            websites,
            query,
            rate_limits.build_rate_limiter(running, cluster),
            cluster.follow,
            _minio_apis(running, deps, sealer, callers),
            partial(bucket_of_alias, store),
            deps.admit,
            lambda: cluster.state().site.require_writable(),
            second_site,
        ),
    )
    # Flask's routing would cost more than S3's own work.
    return Application(application, running, viewer_seal(sealer))


def _encryption(running: WorkerProcess, cluster: CommandSocketClient, sealer: Sealer) -> ObjectEncryption:
    settings = running.config.settings
    services = build_key_services(running, cluster.state)
    keyring = Keyring(
        cluster.state, sealer.open_material, cluster.catch_up, services, Restrictions(settings.kms_key_accounts)
    )
    return ObjectEncryption(keyring, os.urandom, over_http=settings.sse_c_over_http or settings.dev)


def _second_site(running: WorkerProcess, deps: S3Deps, sealer: Sealer, remotes: RemotesOf) -> AcceptCall:
    @cache
    def server() -> AcceptCall:
        from roles.jobs.site_services import build_link_server  # most servers do not need it

        reader = ObjectReader(deps.store, deps.chunks, CLOCK_AND_IDS, remotes)
        return build_link_server(running, deps.cluster, deps.store, deps.chunks, sealer, reader).accept

    def accept(name: str, token: str) -> Callable[[bytes], bytes]:
        deps.admit()
        return server()(name, token)

    return accept


def _minio_apis(running: WorkerProcess, deps: S3Deps, sealer: Sealer, callers: CredentialStore) -> MinioApis | None:
    if not running.config.settings.minio_compatibility:
        return None
    from roles.admin import minio  # most servers do not need it

    return minio.build_application(running, deps.cluster, deps.store, sealer, callers)


def _default_origins(running: WorkerProcess) -> tuple[str, ...]:
    settings = running.config.settings
    return settings.cors_origins if settings.minio_compatibility else ()


def _handler_table(
    running: WorkerProcess, deps: S3Deps, sealing: ObjectEncryption, naming: PrincipalTranslator, remotes: RemotesOf
) -> tuple[HandlerTable, AccessLogWriter]:
    """The handler of every S3 operation, and the writer of access logs."""
    settings = running.config.settings
    cluster, store, chunks, *_ = deps
    directory = AccountDirectory(cluster)
    guard, ownership = Authorizer(store, directory, store), AclResolver(directory)
    defaults = declared_buckets.bucket_defaults(settings)
    profiles = _profiles(cluster)
    quotas = Quotas(store, cluster.state, metrics.count_limited)
    builder = NewObjectBuilder(guard, ownership, sealing, settings.storage_classes, profiles, quotas)
    blobs = _object_writer(running, deps)
    reading = build_reader(running, store, chunks, remotes)
    report_reads(running, reading, "reads")
    objects = Objects(store, blobs, reading, guard, builder, settings.inline_bytes)
    copying = ObjectCopier(objects, blobs, reading, guard, builder)
    use_cases = S3UseCases(
        guard=guard,
        buckets=Buckets(store, guard, ownership, CLOCK_AND_IDS, defaults),
        objects=objects,
        deleting=ObjectDeleter(store, guard, CLOCK_AND_IDS),
        appends=ObjectAppender(store, blobs, objects, guard, builder),
        renaming=ObjectRenamer(objects, blobs, reading, guard, sealing),
        copying=copying,
        multipart=MultipartUploads(blobs, guard, builder, copying, uploads.start_marks(running, store)),
        listing=Listing(store, guard),
        configs=BucketConfigs(store, guard),
        acting=background.rule_config_deps(settings, store, guard, profiles, cluster),
        tagging=ObjectTags(store, guard),
        resource_tags=BucketTags(store, guard),
        locks=ObjectLocks(store, guard),
        restoring=ObjectRestorer(store, objects, reading, LifecycleClock(settings.lifecycle_day_s * 1000)),
        crossing=CorsHandler(store.bucket_get, default_origins=_default_origins(running)),
        directory=directory,
        bucket_access=BucketAccess(BucketConfigEditor(store, guard), ownership),
        bucket_policies=BucketPolicies(BucketConfigEditor(store, guard), guard, naming),
        object_acls=ObjectAcls(store, guard, ownership),
        replicas=Replicas(store, guard, directory, cluster.state),
        replication=ReplicationSettings(store, guard, cluster.state, remotes, cluster.catch_up),
        region=settings.region,
        regions=settings.regions,
    )
    logs = background.start_access_logs(running, store, objects, directory)
    return _handlers(running, deps, use_cases), logs


def _object_writer(running: WorkerProcess, deps: S3Deps) -> ObjectWriter:
    settings = running.config.settings
    spill = SpillDirectory(DataDir(settings.data_dir).run)
    running.at_end(spill.close)
    buffers = BufferPool(
        settings.buffer_pool_bytes,
        idle_bytes_max=settings.worker_budget.idle_buffer_bytes,
        wait_seconds_max=limits.ADMITTED_WAIT_SECONDS_MAX,
        spill_directory=spill,
    )
    turns = admission.build_admission(running, buffers, deps.is_network_slower)
    return ObjectWriter(deps.store, deps.chunks, buffers, running.offload, CLOCK_AND_IDS, turns)


def _handlers(running: WorkerProcess, deps: S3Deps, use_cases: S3UseCases) -> HandlerTable:
    handlers, cors_headers = operation_handlers(use_cases), use_cases.crossing.response_headers
    if not running.config.settings.minio_compatibility:
        return HandlerTable(handlers, cors_headers)
    from app.api.s3.minio_dialect import MinioDialect  # most servers do not need them
    from app.api.s3.minio_requests import MINIO_RULES
    from app.api.s3.watching import WatchDeps, WatchHandlers

    def is_stopping() -> bool:
        return running.is_stopping()  # replaced after the application is built

    def follow_state() -> None:
        deps.cluster.follow()
        deps.admit()

    store = deps.store
    watching = WatchDeps(store, use_cases.guard, CLOCK_AND_IDS, use_cases.acting.extensions, follow_state, is_stopping)
    handlers = MinioDialect(store).around(handlers | {LISTEN: WatchHandlers(watching).listen})
    return HandlerTable(handlers, cors_headers, MINIO_RULES)


def _profiles(cluster: CommandSocketClient, *, waits: bool = True) -> ProfileSelector:
    """Build the profile selector. `waits`: for a storage class that was added a moment ago, which requests may name."""
    catch_up = cluster.catch_up if waits else do_nothing
    return ProfileSelector(lambda: cluster.state().placement, lambda: cluster.state().tiers, catch_up)


def _remotes(cluster: Cluster, sealer: Sealer) -> RemotesOf:
    @cache
    def remotes() -> Remotes:
        from app.operations.remotes import remote_clients  # here, because of the memory of what it loads

        return remote_clients(cluster, sealer)

    return remotes


class RequestObserver:
    """Records every finished request: log, metrics, trace, audit log, and the access log of its bucket."""

    def __init__(self, running: WorkerProcess, logs: AccessLogWriter, auditing: AuditLog, cluster: Cluster) -> None:
        settings = running.config.settings
        self._state = cluster.state
        self._log = running.log
        self._logs = logs
        self._wanted = running.log.wants("info")
        self._audit = auditing.record_request
        self._note_key = key_use.start(running)
        self._traces: TraceWriter | None = None
        if settings.request_traces:
            self._traces = TraceWriter(DataDir(settings.data_dir).traces, settings.node_id)
            running.run_flush("traces", limits.LOG_FLUSH_SECONDS, self._traces.flush, self._traces)
            running.at_end(self._traces.flush)

    def observe(self, record: RequestRecord) -> None:
        """Record a finished request."""
        metrics.count_request(
            record.operation, record.status, record.bytes_in, record.bytes_out, record.seconds, record.stages
        )
        if self._wanted or record.status >= 500:
            self._log.request("error" if record.status >= 500 else "info", record)
        now_ms = CLOCK_AND_IDS.now_ms()
        if self._traces is not None:
            self._traces.add(record, now_ms)
        self._note_key(record.caller.long_term_key, now_ms)
        self._audit(record)
        if record.bucket and not self._state().site.is_read_only:
            background.log_access(self._logs, record)


# --- temporary credentials (STS)


def sts_actions(settings: Settings, cluster: Cluster, tokens: SessionTokens, store: MetadataStore) -> StsActions:
    """The actions of STS."""
    made = credentials.generator()
    issuing = SessionIssuer(cluster, tokens.seal, CLOCK_AND_IDS, made)
    users = ExternalUsers(credentials.command_submitter(cluster, CLOCK_AND_IDS))
    throttle = LoginThrottle(CLOCK_AND_IDS.now_ms)
    names = DirectoryNames(cluster.state, partial(bucket_policies, store))
    return StsActions(
        SecurityTokenService(cluster, issuing),
        WebIdentityLogin(users, issuing, cache(lambda: build_issuers(settings)), settings.oidc_policy_claim),
        DirectoryLogin(users, issuing, build_directory(settings), directory_roles(settings), throttle, names),
        minio=settings.minio_compatibility,
    )


# --- worker of `zapfs server`


def build(config: InheritedConfig) -> Application:
    """The S3 application of this process. Raises StoreError when a store cannot be opened."""
    running = WorkerProcess(config, config.settings.worker_budget.offload_threads)
    limit_reads(config.settings.worker_budget)
    cluster = follow_control_state(running)
    if config.settings.metadata_url:
        from app.operations.database import gateway_database  # most servers do not need it

        store, _ = gateway_database.open_verified(config.settings, cluster.state)
    else:
        sharing_workers = config.settings.workers if has_committer(config.settings) else 0
        store = stores.open_metadata(config.settings, sharing_workers=sharing_workers)
    running.at_end(store.close)
    chunks = open_storage(running, cluster).chunks
    return build_application(running, S3Deps(cluster, store, chunks))
