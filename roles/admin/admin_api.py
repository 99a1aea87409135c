"""Builds what the admin APIs of all roles have in common: authentication, backups, limits, diagnostics."""

import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any, Final

import gevent

from app.adapters.kms.local import Sealer, SessionTokens
from app.api.admin import buckets, iam, live, system
from app.api.admin.app import AdminAuthenticator, AdminCallRecord
from app.api.admin.endpoints import Endpoint
from app.api.admin.external import own_key_endpoints
from app.api.admin.identity_import import import_endpoints
from app.api.admin.own_access import own_access_endpoints
from app.api.admin.probes import MetricsAccess
from app.api.admin.remotes import remote_endpoints
from app.backup.rules.retention import Retention
from app.backup.services.scheduler import BackupScheduler
from app.config.settings import OLD_NAMES, SETTINGS, Settings
from app.core import limits
from app.core.callbacks import empty_tuple
from app.core.errors import Unavailable
from app.core.health.conditions import Condition
from app.core.limits import BACKUP_CHECK_SECONDS
from app.core.model import iso_time_or_empty
from app.core.s3.event_targets import without_secrets
from app.operations.clock import CLOCK_AND_IDS, now_ms, trusted_now_ms
from app.operations.node.data_dir import DataDir
from app.ports.cluster import Cluster, ManagerRegistry, Survivors
from app.ports.metadata import MetadataStore
from app.ports.remotes import Remotes
from app.runtime.telemetry import traces
from app.runtime.telemetry.key_use import read_key_use
from app.services.auth.access_preview import AccessPreviewer
from app.services.auth.authentication import AccountDirectory, BearerTokens, CredentialStore
from app.services.auth.authorization import Authorizer
from app.services.auth.own_access import OwnAccess
from app.services.auth.simulator import PolicySimulator, RequestTraces
from app.services.background.lifecycle import LifecycleSweeper
from app.services.background.lifecycle_preview import LifecyclePreviewer
from app.services.context import CommandSubmitter, RequestContext
from app.services.limits import BucketSummaries, LimitSettings
from app.services.remotes import RemoteSettings
from app.services.tiering.admin import try_changed_remote
from roles.admin import key_use
from roles.admin.auditing import audit_log
from roles.admin.sessions import session_reader
from roles.control import control_plane
from roles.node.components import Component
from roles.node.process import WorkerProcess

if TYPE_CHECKING:
    from app.backup.procedures.control_backups import ControlBackups

if TYPE_CHECKING:
    from app.services.iam.identity_import import IdentityImport
    from app.services.iam.own_keys import OwnKeys

_MASKED = "********"


def build_authenticator(running: WorkerProcess, cluster: Cluster, sealer: Sealer) -> AdminAuthenticator:
    """Authenticates callers by access key, session or bearer token, and writes the audit log."""
    settings, audit, note_key = running.config.settings, audit_log(running, cluster), key_use.start(running)

    def record_call(call: AdminCallRecord) -> None:
        audit.record_admin_call(call)
        note_key(call.context.caller.long_term_key, call.context.now_ms)

    return AdminAuthenticator(
        cluster,
        CredentialStore(cluster, sealer.unseal, session_reader(cluster, SessionTokens(sealer))),
        CLOCK_AND_IDS,
        scraping=MetricsAccess(settings.metrics_token, settings.dev),
        record_call=record_call,
        bearers=_bearer_tokens(sealer),
    )


def bearer_token_endpoints(cluster: Cluster, sealer: Sealer) -> list[Endpoint]:
    """For managers. They create bearer tokens, which every node accepts."""
    return iam.token_endpoints(_bearer_tokens(sealer), CredentialStore(cluster, sealer.unseal))


def settings_endpoints(settings: Settings) -> list[Endpoint]:
    """The settings a process was started with, secrets masked; renamed ones under their old names too."""
    plain = settings.plain() | {"data_dir": str(settings.data_dir.absolute())}
    secrets = {name for name in plain if SETTINGS[name].metadata["secret"]}
    shown = {**plain, **{name: _MASKED if plain[name] else "" for name in secrets}}
    shown["notification_targets"] = [without_secrets(each, _MASKED) for each in settings.notification_targets]
    return system.configuration_endpoints(shown | {old: shown[new] for old, new in OLD_NAMES.items() if new in shown})


def _own_key_endpoints(submitter: CommandSubmitter, sealer: Sealer) -> list[Endpoint]:
    """The keys that external users create for themselves."""

    def keys_of(call: RequestContext) -> "OwnKeys":
        from app.services.iam.identity_import import Sealing  # most servers do not need them
        from app.services.iam.own_keys import OwnKeys

        return OwnKeys(submitter, Sealing(sealer.seal, sealer.unseal), call)

    return own_key_endpoints(keys_of)


def _bearer_tokens(sealer: Sealer) -> BearerTokens:
    box = sealer.box("bearer token")
    return BearerTokens(box.seal, box.open, trusted_now_ms)


# --- backup, restore and the master key


_AGE: Final = "zapfs_backup_age_seconds"
_INTERVAL: Final = "zapfs_backup_interval_seconds"
_FAILURES: Final = "zapfs_backup_failures_total"


def start_backups(
    running: WorkerProcess,
    submitter: CommandSubmitter,
    sealer: Sealer,
    leads: Callable[[], bool] = lambda: True,
    store: MetadataStore | None = None,
    survivors: Callable[[], Sequence[Survivors]] = empty_tuple,
) -> Component:
    """Start scheduled backups, and build the endpoints. `leads`: whether this process makes the scheduled backups.
    `survivors`: see Backups. `store`: None on a manager, which cannot recognize a bucket of its own cluster."""
    settings = running.config.settings
    key = control_plane.master_key_rotation(submitter, sealer)
    backups = control_plane.control_state_backups(submitter, sealer, key, partial(_owns_buckets, store), survivors)

    def make() -> tuple[int, bytes]:
        version = submitter.cluster.state().version
        return version, running.offload.call(backups.make)

    scheduled = _schedule(running, make, leads, store) if settings.backup_dir or settings.backup_bucket else []

    def gauges() -> dict[str, tuple[str, float]]:
        if not scheduled:
            return {}
        oldest = min(backup.timing().last_ms for backup in scheduled)
        age = (now_ms() - oldest) / 1000 if oldest else float("inf")
        return {
            _AGE: ("Seconds since the newest backup on the target that is furthest behind.", age),
            _INTERVAL: ("Seconds between scheduled backups.", settings.backup_interval_s),
            _FAILURES: ("Scheduled backups that failed.", sum(backup.failures for backup in scheduled)),
        }

    def conditions() -> list[Condition]:
        return [condition for one in scheduled for condition in one.conditions()]

    endpoints = system.backup_endpoints(
        backups, lambda: [one.status() for one in scheduled], settings.backup_interval_s
    )
    return Component("control state backups", [*endpoints, *system.master_key_endpoints(key)], gauges, conditions)


def _owns_buckets(store: MetadataStore | None, owner: str) -> bool:
    return store is not None and bool(store.buckets_scan(owner, "", "", 1))


def _schedule(
    running: WorkerProcess,
    make: Callable[[], tuple[int, bytes]],
    leads: Callable[[], bool],
    store: MetadataStore | None,
) -> list["ControlBackups"]:
    from app.backup.procedures.control_backups import ControlBackups, ControlSource, ControlTarget
    from app.backup.procedures.destinations import BucketLogin  # most managers need neither

    settings = running.config.settings
    targets = []
    if settings.backup_dir is not None:
        targets.append(ControlTarget.of_directory(settings.backup_dir, running.offload.call))
    if settings.backup_bucket:
        targets.append(ControlTarget.of_bucket(settings.backup_bucket, BucketLogin.of(settings), running.offload.call))
    source = ControlSource(make, leads, store)
    retention = Retention(settings.backup_keep, settings.backup_keep_days, 0)
    scheduled = [ControlBackups(target, source, settings.backup_interval_s, retention) for target in targets]
    for number, kind in enumerate(scheduled):
        scheduler = BackupScheduler(kind, now_ms, time.monotonic)
        every_s = min(BACKUP_CHECK_SECONDS, settings.backup_interval_s)
        running.run_every(f"backup {number}", every_s, scheduler.step).run_now()
    return scheduled


def leadership_check(registry: ManagerRegistry, node_id: str) -> Callable[[], bool]:
    """Asks whether a manager is the leader; False while no manager responds."""

    def leads() -> bool:
        with suppress(Unavailable):  # the status reports a cluster without a leader
            return registry.managers().leader == node_id
        return False

    return leads


# --- explanations of access decisions


def diagnostic_endpoints(running: WorkerProcess, cluster: Cluster, store: MetadataStore) -> list[Endpoint]:
    """For nodes that serve S3: simulation, and details of recent requests."""
    directory = DataDir(running.config.settings.data_dir).traces

    def find(request_id: str) -> Mapping[str, Any] | None:
        """Workers write traces a moment after their responses."""
        found = running.offload.call(traces.find_trace, directory, request_id)
        if found is None:
            gevent.sleep(4 * limits.LOG_FLUSH_SECONDS)
            found = running.offload.call(traces.find_trace, directory, request_id)
        return found

    def list_traces(wanted: traces.TraceFilter, count: int, slowest: bool) -> traces.TracePage:
        return running.offload.call(partial(traces.list_traces, directory, wanted, count, slowest=slowest))

    known = RequestTraces(cluster, find, list_traces)
    return [
        *system.simulation_endpoints(PolicySimulator(cluster, CLOCK_AND_IDS, store)),
        *system.request_endpoints(known),
        live.request_list_endpoint(known),
        key_use_endpoint(running, cluster),
    ]


def key_use_endpoint(running: WorkerProcess, cluster: Cluster) -> Endpoint:
    """For every process with an admin API. In a cluster, the router merges the responses of all nodes."""
    path = DataDir(running.config.settings.data_dir).key_use

    def used(account: str) -> dict[str, str]:
        holders = cluster.state().by_access_key
        found = running.offload.call(read_key_use, path)
        return {
            key: iso_time_or_empty(at_ms)
            for key, at_ms in found.items()
            if key in holders and holders[key].account == account
        }

    return iam.key_use_endpoint(used)


# --- limits


def command_endpoints(submitter: CommandSubmitter, sealer: Sealer, remotes: Remotes) -> list[Endpoint]:
    """For processes that submit commands: limits, remotes, and the import of users and policies of other stores."""

    def identities() -> "IdentityImport":
        from app.services.iam.identity_import import IdentityImport, Sealing  # most servers do not need it

        return IdentityImport(submitter, CLOCK_AND_IDS, Sealing(sealer.seal, sealer.unseal))

    return [
        *buckets.limit_endpoints(LimitSettings(submitter)),
        *remote_endpoints(RemoteSettings(submitter, sealer.seal, remotes, try_changed_remote)),
        *_own_key_endpoints(submitter, sealer),
        *import_endpoints(identities, remotes),
    ]


def bucket_summary_endpoints(store: MetadataStore, cluster: Cluster, sweeper: LifecycleSweeper) -> list[Endpoint]:
    """For processes that have the metadata database: buckets with their usage, and previews of their settings."""
    overview, simulator = BucketSummaries(store, cluster), PolicySimulator(cluster, CLOCK_AND_IDS, store)
    lifecycle, access = LifecyclePreviewer(sweeper, CLOCK_AND_IDS), AccessPreviewer(cluster, simulator)
    guard = Authorizer(store, AccountDirectory(cluster))
    return [
        *buckets.bucket_endpoints(overview),
        *buckets.preview_endpoints(overview, lifecycle, access, guard),
        *own_access_endpoints(OwnAccess(store, guard.directory)),
    ]
