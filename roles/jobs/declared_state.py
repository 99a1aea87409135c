"""Builds what `zapfs admin apply`, `export` and `bucket create` need. Agents import it on first use."""

from collections.abc import Callable, Iterator, Sequence
from functools import partial
from typing import NamedTuple, cast

from app.adapters.kms.local import Sealer
from app.api.admin.app import AdminAuthenticator
from app.api.admin.buckets import bucket_endpoints, limit_endpoints
from app.api.admin.declared.applier import Applier
from app.api.admin.declared.session import ApplyTarget
from app.api.admin.iam import identity_endpoints
from app.api.admin.permissions import permission_endpoints
from app.api.admin.snapshots import schedule_endpoints
from app.api.s3.buckets import (
    BucketHandlers,
    PolicyHandlers,
    PublicAccessHandlers,
    config_handlers,
    rule_config_handlers,
)
from app.api.s3.control import ControlHandlers
from app.api.s3.local_calls import call_locally, handlers_of
from app.api.s3.objects import LockHandlers
from app.api.s3.replicas import ReplicationHandlers
from app.api.s3.request import Handler
from app.config.settings import Settings
from app.core.callbacks import do_nothing
from app.core.errors import Missing
from app.operations.clock import CLOCK_AND_IDS
from app.operations.node import credentials
from app.ports.cluster import Cluster
from app.ports.metadata import MetadataStore
from app.ports.remotes import Remotes
from app.services.auth.acls import AclResolver, BucketAccess, BucketConfigEditor, BucketPolicies
from app.services.auth.authentication import AccountDirectory
from app.services.auth.authorization import Authorizer
from app.services.auth.principals import PrincipalTranslator
from app.services.iam.iam import Accounts, DryRunCluster, Iam
from app.services.limits import BucketSummaries, LimitSettings
from app.services.lookups import all_buckets
from app.services.replication.config import ReplicationSettings
from app.services.s3.buckets import BucketConfigs, Buckets, BucketTags
from app.services.s3.rehearsed_buckets import RehearsedBuckets
from app.services.s3.tags_and_locks import ObjectLocks
from app.services.snapshots.gate import require_upgraded
from app.services.snapshots.schedules import Schedules
from app.services.storage.storage_classes import ProfileSelector
from roles.jobs import background
from roles.storage.declared_buckets import bucket_defaults


class DeclaredDeps(NamedTuple):
    """What a declaration changes. `remotes` are only read, to check the destinations of replication rules."""

    store: MetadataStore
    cluster: Cluster
    remotes: Callable[[], Remotes]


def build_applier(
    settings: Settings,
    deps: DeclaredDeps,
    sealer: Sealer,
    authenticator: AdminAuthenticator,
    preparations: Sequence[Callable[[], object]],
) -> Applier:
    """Build the service that applies declared state. For `preparations`, see declared_endpoints.py."""
    store, cluster = deps.store, deps.cluster

    def gate() -> None:
        require_upgraded(store, cluster.state())

    def real() -> ApplyTarget:
        for prepare in preparations:
            prepare()
        return _target(settings, deps, sealer, gate)

    def rehearsal() -> ApplyTarget:
        copy = cast(MetadataStore, RehearsedBuckets(store))
        return _target(settings, deps._replace(store=copy, cluster=DryRunCluster(cluster.state())), sealer, gate)

    return Applier(real, rehearsal, sealer.unseal, authenticator.record)


def _target(settings: Settings, deps: DeclaredDeps, sealer: Sealer, gate: Callable[[], None]) -> ApplyTarget:
    store, cluster = deps.store, deps.cluster
    submitter = credentials.command_submitter(cluster, CLOCK_AND_IDS)
    iam = Iam(submitter)
    endpoints = [
        *identity_endpoints(iam, Accounts(submitter, sealer.seal)),
        *permission_endpoints(iam),
        *limit_endpoints(LimitSettings(submitter)),
        *bucket_endpoints(BucketSummaries(store, cluster)),
        *schedule_endpoints(Schedules(store, gate), BucketSummaries(store, cluster), do_nothing),
    ]
    return ApplyTarget(
        {endpoint.operation or endpoint.action: endpoint for endpoint in endpoints},
        partial(call_locally, _bucket_handlers(settings, deps)),
        cluster.state,
        partial(_owner_of, store),
        partial(_bucket_names, store),
    )


def _bucket_handlers(settings: Settings, deps: DeclaredDeps) -> dict[str, Handler]:
    store, cluster = deps.store, deps.cluster
    directory = AccountDirectory(cluster)
    guard, ownership = Authorizer(store, directory), AclResolver(directory)
    editor = BucketConfigEditor(store, guard)
    profiles = ProfileSelector(lambda: cluster.state().placement, lambda: cluster.state().tiers)
    buckets = Buckets(store, guard, ownership, CLOCK_AND_IDS, bucket_defaults(settings))
    return {
        **handlers_of(BucketHandlers(buckets, settings.region, settings.regions)),
        **handlers_of(PolicyHandlers(BucketPolicies(editor, guard, PrincipalTranslator(cluster)))),
        **handlers_of(PublicAccessHandlers(BucketAccess(editor, ownership))),
        **handlers_of(LockHandlers(ObjectLocks(store, guard))),
        **config_handlers(BucketConfigs(store, guard)),
        **ControlHandlers(BucketTags(store, guard)).by_operation(),
        **ReplicationHandlers(ReplicationSettings(store, guard, cluster.state, deps.remotes)).by_operation(),
        **rule_config_handlers(background.rule_config_deps(settings, store, guard, profiles, cluster)),
    }


def _owner_of(store: MetadataStore, name: str) -> str | None:
    try:
        return store.bucket_get(name).owner
    except Missing:
        return None


def _bucket_names(store: MetadataStore, owner: str) -> Iterator[str]:
    return (bucket.name for bucket in all_buckets(store, owner))
