"""Builds the background worker and the admin operations of bucket migration."""

from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from time import monotonic
from typing import Final

import gevent

from app.api.admin.migrations import migration_endpoints
from app.api.admin.remote_buckets import remote_bucket_endpoints
from app.config.settings import Settings
from app.core.errors import Unavailable
from app.core.health import codes
from app.core.health.conditions import Condition
from app.core.s3.migration import MIGRATION_NOTES, TAKEOVER, VOLUME_REMOTE, Migration, Obstacle
from app.operations.clock import CLOCK_AND_IDS
from app.ports.cluster import Cluster
from app.ports.metadata import MetadataStore
from app.runtime.telemetry.metrics import Labels, Readings
from app.services.auth.authentication import AccountDirectory
from app.services.auth.principals import PrincipalTranslator
from app.services.background.pending_work import PendingWork
from app.services.bucket_migration.admin import MigrationParts, Migrations
from app.services.bucket_migration.bucket_setup import AdoptionRules, BucketAdopter
from app.services.bucket_migration.room import BACKGROUND_SHARE, CopyRoom
from app.services.bucket_migration.verify import BucketComparer
from app.services.bucket_migration.worker import MigrationJob, read_progress
from app.services.lookups import read_note
from app.services.placement.usable_space import usable_space
from app.services.s3.buckets import BucketDefaults
from roles.jobs.extensions import minio_extensions
from roles.jobs.read_through import CopierDeps, build_copier, migration_sources
from roles.jobs.transfers import BackgroundDeps
from roles.node.components import Component
from roles.node.process import WorkerProcess

_TURN_SECONDS: Final = 2.0


def start(
    running: WorkerProcess, deps: BackgroundDeps, holder: str, arns: Sequence[str], pending: PendingWork
) -> Component:
    """Start to copy. `holder`: this node's name in leases. `arns`: of notification targets."""
    settings, cluster = running.config.settings, deps.cluster
    space = partial(usable_space, deps.chunks)
    copying = CopierDeps(deps.store, deps.chunks, AccountDirectory(cluster), deps.sealing, deps.profiles)
    copier = build_copier(running, copying, CopyRoom(space, BACKGROUND_SHARE, monotonic, gevent.sleep))
    report = running.failure_reporter("migrations", "migration deferred")

    def failed(_level: str, _event: str, task: str, bucket: str, reason: str) -> None:
        report(f"{task}, bucket {bucket}: {reason}" if bucket else f"{task}: {reason}")

    remotes = migration_sources(running, lambda: deps.remotes)
    job = MigrationJob(deps.store, copier, remotes, CLOCK_AND_IDS, holder, failed)
    signal = pending.signal(notes=[MIGRATION_NOTES])
    running.run_on_signal("migrations", _TURN_SECONDS, job.turn, signal)
    job.request_turn = signal.wake
    if settings.minio_takeover or settings.minio_takeover_from:
        job.request_turn()
    running.at_end(job.stop)
    adopter = build_adopter(settings, cluster, deps.profiles.knows, arns)
    comparer = BucketComparer(deps.store, copier, partial(gevent.sleep, 0))
    parts = MigrationParts(deps.store, cluster.state, remotes, adopter, comparer, CLOCK_AND_IDS, holder, space)
    migrations = Migrations(parts)
    endpoints = [*migration_endpoints(migrations), *remote_bucket_endpoints(deps.remotes)]

    def conditions() -> list[Condition]:
        return [*_conditions(deps.store), *_stalled(migrations)]

    return Component("migrations", endpoints, partial(_gauges, migrations), conditions, is_costly=True)


def build_adopter(
    settings: Settings, cluster: Cluster, has_profile: Callable[[str], bool], arns: Sequence[str]
) -> BucketAdopter:
    """Translates the settings of source buckets. `has_profile`: whether the control state has a storage class."""
    defaults = BucketDefaults(settings.object_ownership, settings.block_public_access, settings.encrypt_by_default)
    classes = {*settings.storage_classes, "STANDARD"}
    rules = AdoptionRules(
        defaults,
        PrincipalTranslator(cluster),
        lambda name: name in classes or has_profile(name),
        arns,
        minio_extensions(settings, cluster),
    )
    return BucketAdopter(rules)


def _conditions(store: MetadataStore) -> list[Condition]:
    """Unlike other migrations, a takeover has no operator who waits for it."""
    with suppress(Unavailable):  # readiness reports it; a damaged note fails this check
        found = read_note(store, MIGRATION_NOTES + TAKEOVER, Migration.parse, None)
        buckets = found.buckets if found and found.remote == VOLUME_REMOTE and found.is_active else ()
        if any(read_progress(store, TAKEOVER, name).obstacle for name in buckets):
            return [codes.TAKEOVER_STALLED()]
    return []


def _stalled(migrations: Migrations) -> list[Condition]:
    """Of the other migrations."""
    with suppress(Unavailable):  # readiness reports it
        names = [
            migration.name
            for migration, progress, *_ in migrations.list_migrations()
            if migration.is_active and migration.remote != VOLUME_REMOTE
            if any(bucket.obstacle for bucket in progress.values())
        ]
        if names:
            return [codes.MIGRATION_STALLED(f"bucket migrations make no progress: {', '.join(names)}")]
    return []


def _gauges(migrations: Migrations) -> Readings:
    """By migration, of those that are not finished."""
    copied: dict[Labels, float] = {}
    size: dict[Labels, float] = {}
    failed: dict[Labels, float] = {}
    waiting: dict[Labels, float] = {}
    stalled: dict[Labels, float] = {}
    for migration, progress, *_ in migrations.list_migrations():
        if migration.state in ("finished", "cancelled"):
            continue
        labels, buckets = (("migration", migration.name),), progress.values()
        copied[labels] = sum(bucket.copied for bucket in buckets)
        size[labels] = sum(bucket.copied_bytes for bucket in buckets)
        failed[labels] = sum(max(bucket.open, bucket.failed) for bucket in buckets)
        waiting[labels] = sum(not bucket.passes for bucket in buckets)
        for obstacle in Obstacle:
            count = sum(bucket.obstacle is obstacle for bucket in buckets)
            stalled[*labels, ("reason", obstacle.name.lower())] = count
    return {
        "zapfs_migration_copied_versions": ("Versions and delete markers copied from another store.", copied),
        "zapfs_migration_copied_bytes": ("Bytes copied from another store.", size),
        "zapfs_migration_failed_keys": ("Keys that could not be copied in the last pass.", failed),
        "zapfs_migration_buckets_waiting": ("Buckets that have not been copied completely yet.", waiting),
        "zapfs_migration_buckets_stalled": ("Buckets whose last pass failed, or that cannot finish.", stalled),
    }
