"""Starts background work: lifecycle rules, notifications and inventories; access logs in each S3 worker."""

import time
from collections.abc import Callable, Mapping
from functools import partial
from typing import TYPE_CHECKING, Final

from app.adapters.events.brokers import EventSender
from app.api.s3.buckets import RuleConfigDeps
from app.api.s3.request import RequestRecord
from app.config.settings import Settings
from app.core import limits
from app.core.cluster.restrictions import Restrictions
from app.core.daily_window import parse_window
from app.core.model import Bucket
from app.core.s3.access_log import AccessLogEntry
from app.core.s3.headers import STANDARD
from app.core.s3.lifecycle import DAY_MS, LifecycleClock
from app.core.s3.versions import version_ref_text
from app.operations.clock import CLOCK_AND_IDS, now_ms
from app.ports.cluster import Cluster
from app.ports.metadata import EVENT_QUEUE, MetadataStore
from app.ports.storage import ChunkStore, ReadTracker
from app.runtime.processors import machine_budget
from app.runtime.telemetry import metrics
from app.runtime.telemetry.metrics import Readings
from app.services import events
from app.services.auth.authentication import AccountDirectory
from app.services.auth.authorization import Authorizer
from app.services.background import pending_work
from app.services.background.access_logs import AccessLogWriter, log_stop_reasons
from app.services.background.garbage_collection import GarbageCollector, GcSettings
from app.services.background.inventory import InventoryWriter
from app.services.background.key_deletion import KeyDestroyer
from app.services.background.lifecycle import (
    LifecycleActions,
    LifecycleSettings,
    LifecycleStatus,
    LifecycleSweeper,
    StorageClassTransitions,
)
from app.services.background.pending_work import PendingWork
from app.services.background.rewriting import ChunkRewriter, PacedRewriter
from app.services.deferred.notifications import NotificationAccess
from app.services.deferred.stopped import CHECK_SECONDS, StoppedRules, StopReasons
from app.services.events import DeliverySettings, EventDelivery
from app.services.lookups import pace_scan
from app.services.s3.buckets import RuleConfigs
from app.services.s3.objects import Objects
from app.services.storage.storage_classes import ProfileSelector, TransitionClasses
from roles.jobs.extensions import minio_extensions
from roles.jobs.notification_targets import event_targets
from roles.jobs.transfers import BackgroundDeps, build_transfers
from roles.node.clock import clock_guard
from roles.node.components import Component, unless_read_only
from roles.node.process import WorkerProcess

if TYPE_CHECKING:
    from app.api.admin.endpoints import Endpoint
    from app.services.snapshots.admin import Snapshots

_DELIVERY_SECONDS: Final = 0.5
_DEBUG_TURNS: Final = 4  # checks per shortened day (lifecycle_day_s)


def lifecycle_gauges(sweep: LifecycleSweeper) -> Readings:
    """The counters of lifecycle actions."""
    texts = {
        "zapfs_lifecycle_acted": "Versions and uploads on which lifecycle rules acted.",
        "zapfs_lifecycle_kept": "Lifecycle actions skipped because of a lock or a change.",
        "zapfs_lifecycle_failed": "Lifecycle actions that failed.",
    }
    return metrics.counters(
        {name: (text, sweep.outcomes.get(name.rpartition("_")[2], 0)) for name, text in texts.items()}
    )


def notification_gauges(deliveries: EventDelivery) -> Readings:
    """The counters of event deliveries."""
    counts = deliveries.counts
    return metrics.counters(
        {
            "zapfs_notifications_delivered": ("Events that targets accepted.", counts.delivered),
            "zapfs_notifications_failed": ("Deliveries of events that failed and are retried.", counts.failed),
            "zapfs_notifications_dropped": ("Events that were dropped.", counts.dropped),
        }
    )


def lease_holder(settings: Settings) -> str:
    """The name of this node in leases. It stays the same after a restart."""
    return settings.node_id or "manager"


def start(running: WorkerProcess, deps: BackgroundDeps, is_muted: Callable[[], bool]) -> list[Component]:
    """Start lifecycle rules, notifications, inventories, replication, tiers, migrations and jobs. Notifications stay
    queued while `is_muted()`."""
    from app.api.admin.buckets import lifecycle_endpoints  # here, because S3 workers need this module without them
    from roles.admin.admin_api import bucket_summary_endpoints
    from roles.jobs import bucket_migration as migration
    from roles.jobs import replication, tiers
    from roles.jobs.durable_jobs import DurableJobs
    from roles.jobs.sites import SecondSite

    settings, store = running.config.settings, deps.store
    transitions = _transitions(running, deps)
    lifecycle = _lifecycle(running, deps, transitions)
    running.run_every_until_idle(
        "lifecycle", _check_interval_s(settings), unless_read_only(deps.cluster, lifecycle.turn)
    )
    transfers = build_transfers(running, deps)
    inventories = start_inventories(running, store, transfers.objects, deps.cluster)
    _start_key_deletion(running, deps)
    pending = PendingWork(store, time.monotonic)
    running.run_job("pending work", pending_work.CHECK_SECONDS, pending.check)
    replicating, stopped_routes = replication.start(running, deps, transfers, lease_holder(settings), pending)
    notifying, stopped_events = _start_notifications(running, deps, is_muted, pending)
    checks = {"replication": stopped_routes, "inventory": inventories.stop_reasons, "notification": stopped_events}
    tiering = tiers.start(running, deps, transfers, transitions, lease_holder(settings), pending)
    moving = migration.start(running, deps, lease_holder(settings), [*event_targets(settings)], pending)
    snapshots = snapshot_service(running, deps)
    jobs = DurableJobs(running, deps, transfers, snapshots, lease_holder(settings), pending)
    return [
        Component(
            "lifecycle", lifecycle_endpoints(LifecycleStatus(store, lifecycle)), partial(lifecycle_gauges, lifecycle)
        ),
        Component("buckets", [*bucket_summary_endpoints(store, deps.cluster, lifecycle), *_search_endpoints(deps)]),
        Component("jobs", jobs.endpoints, jobs.gauges),
        notifying,
        _start_rule_checks(running, deps, checks),
        replicating,
        tiering,
        moving,
        *SecondSite(running, deps, transfers, snapshots, lease_holder(settings)).components,
    ]


def _check_interval_s(settings: Settings) -> float:
    """Between two checks for lifecycle rules and inventories that are due."""
    every_s = float(settings.lifecycle_interval_s)
    return min(every_s, settings.lifecycle_day_s / _DEBUG_TURNS) if settings.lifecycle_day_s else every_s


def start_inventories(
    running: WorkerProcess, store: MetadataStore, objects: Objects, cluster: Cluster
) -> InventoryWriter:
    """An inventory that has begun is written without waiting for further checks."""
    settings = running.config.settings
    clock = LifecycleClock(settings.lifecycle_day_s * 1000)
    failed = running.failure_reporter("inventory", "inventory failed")
    inventories = InventoryWriter(store, objects, CLOCK_AND_IDS, lease_holder(settings), clock, failed)
    running.run_every_until_idle("inventory", _check_interval_s(settings), unless_read_only(cluster, inventories.turn))
    return inventories


def _start_rule_checks(running: WorkerProcess, deps: BackgroundDeps, checks: Mapping[str, StopReasons]) -> Component:
    logs = partial(log_stop_reasons, deps.store, AccountDirectory(deps.cluster), running.config.settings.region, now_ms)
    stopped = StoppedRules(deps.store, deps.cluster.state, now_ms, {**checks, "logging": logs})
    running.run_every("bucket rules", CHECK_SECONDS, stopped.run).run_now()
    return Component("bucket rules", conditions=unless_read_only(deps.cluster, lambda: stopped.conditions, ()))


def _start_notifications(
    running: WorkerProcess, deps: BackgroundDeps, is_muted: Callable[[], bool], pending: PendingWork
) -> tuple[Component, StopReasons]:
    settings, store = running.config.settings, deps.store
    targets, restrictions = event_targets(settings), Restrictions(settings.notification_target_accounts)
    access = NotificationAccess(store, AccountDirectory(deps.cluster), targets, restrictions, now_ms)
    deliveries = EventDelivery(
        store,
        CLOCK_AND_IDS,
        DeliverySettings(
            targets,
            settings.region,
            settings.notification_retention_days * DAY_MS,
            settings.minio_compatibility,
            access.denial,
        ),
        EventSender().send,
        lambda reason: running.log.write("warning", "event dropped", reason=reason),
        running.failure_reporter("notifications", "events wait for their target"),
    )

    def deliver() -> None:
        if not is_muted():
            deliveries.run(lease_holder(settings))

    running.run_on_signal("notifications", _DELIVERY_SECONDS, deliver, pending.signal([EVENT_QUEUE]))
    gauges = partial(notification_gauges, deliveries)
    return Component("notifications", gauges=gauges, conditions=deliveries.conditions), access.stop_reasons


def _search_endpoints(deps: BackgroundDeps) -> list["Endpoint"]:
    from app.api.admin.search import search_endpoints
    from app.services.search import Search

    authorizer = Authorizer(deps.store, AccountDirectory(deps.cluster))
    return search_endpoints(Search(deps.store.scans(), authorizer, time.monotonic))


def _start_key_deletion(running: WorkerProcess, deps: BackgroundDeps) -> None:
    def log(key_id: str) -> None:
        running.log.write("warning", "KMS key destroyed", reason=f"the waiting period of {key_id} has ended")

    guard = clock_guard(running, deps.store)
    destroyer = KeyDestroyer(deps.store, deps.cluster, guard, CLOCK_AND_IDS.new_id, log)
    # At once, because the wait of a deletion is measured from when it is first seen.
    running.run_job("key deletion", limits.KMS_DELETION_CHECK_SECONDS, destroyer.run).run_now()


def garbage_collector(
    running: WorkerProcess, store: MetadataStore, chunks: ChunkStore, reads: ReadTracker
) -> GarbageCollector:
    """The garbage collector of this node. The caller runs it."""
    settings = running.config.settings

    def warn(event: str, count: int, reason: str) -> None:
        running.log.write("warning", event, count=count, reason=reason)

    def is_window() -> bool:
        return parse_window(settings.scrub_window).includes(*time.localtime()[3:5])

    grace_ms, quarantine_ms = settings.gc_grace_s * 1000, settings.gc_quarantine_days * DAY_MS
    chosen = GcSettings(lease_holder(settings), grace_ms, quarantine_ms, clock_guard(running, store), warn, is_window)
    return GarbageCollector(store, chunks, reads, CLOCK_AND_IDS, chosen)


def snapshot_service(running: WorkerProcess, deps: BackgroundDeps) -> "Snapshots":
    """Takes and deletes snapshots."""
    from app.services.snapshots.admin import Snapshots  # here, because S3 workers need this module without it

    return Snapshots(deps.store, deps.cluster.state, CLOCK_AND_IDS, clock_guard(running, deps.store).jump_ms)


def garbage_collection_gauges(gc: GarbageCollector) -> Mapping[str, tuple[str, float]]:
    """Name -> (help, value) of garbage collection and storage."""
    status = gc.status()
    safety = status.safety
    return {
        "zapfs_gc_paused": ("1 while garbage collection is paused.", int(safety.paused)),
        "zapfs_gc_too_many_orphans": ("1 while orphaned blobs wait for confirmation.", int(safety.too_many_orphans)),
        "zapfs_gc_quarantined_blobs": (
            "Quarantined blobs that the database does not reference.",
            safety.quarantined_blobs,
        ),
        "zapfs_gc_quarantined_bytes": ("Stored bytes of quarantined blobs.", safety.quarantined_bytes),
        "zapfs_gc_held_bytes": ("Stored bytes of deleted data that a backup needs.", status.held.stored_bytes),
        "zapfs_gc_held_tiered_bytes": ("Bytes of deleted data in tiers that a backup needs.", status.held.tiered_bytes),
        "zapfs_gc_references_without_owner": (
            "Chunk references that belong to no object, a sign of a damaged database.",
            safety.references_without_owner,
        ),
        "zapfs_clock_jump_seconds": ("Unconfirmed jump of the clock, in either direction.", abs(safety.clock_jump_s)),
        "zapfs_lifecycle_paused": ("1 while lifecycle rules are paused.", int(safety.lifecycle_paused)),
        "zapfs_gc_waiting_intents": ("Uploads not committed yet.", status.waiting.intents),
        "zapfs_gc_waiting_contents": (
            "Released object contents that are waiting for garbage collection.",
            status.waiting.outbox,
        ),
        "zapfs_gc_waiting_blobs": (
            "Unreferenced blobs that wait for gc_grace_s or a backup.",
            status.waiting.blobs_waiting,
        ),
        "zapfs_notifications_waiting": ("Events not delivered yet.", gc.counting.events()),
        "zapfs_chunks": ("Chunks in use.", status.waiting.chunks),
        "zapfs_chunk_references": ("References to chunks.", status.waiting.chunk_references),
        "zapfs_chunk_bytes_live": ("Bytes of stored blobs.", status.chunks.bytes_live),
        "zapfs_chunk_bytes_allocated": (
            "Bytes of disk space that the chunk store uses.",
            status.chunks.bytes_allocated,
        ),
        "zapfs_disk_free_bytes": ("Bytes of disk space that can still be written.", status.chunks.bytes_free),
    }


def rule_config_deps(
    settings: Settings, store: MetadataStore, guard: Authorizer, profiles: ProfileSelector, cluster: Cluster
) -> RuleConfigDeps:
    """What the handlers of bucket configurations with background work need."""
    classes = TransitionClasses(settings.storage_classes, profiles)
    restrictions = Restrictions(settings.notification_target_accounts)
    return RuleConfigDeps(
        RuleConfigs(store, guard),
        classes,
        event_targets(settings).keys(),
        minio_extensions(settings, cluster),
        lambda arn, owner: restrictions.allows_target(cluster.state(), arn, owner),
    )


def start_access_logs(
    running: WorkerProcess, store: MetadataStore, objects: Objects, directory: AccountDirectory
) -> AccessLogWriter:
    """Write access logs periodically and at the end of the worker."""
    settings = running.config.settings
    dropped = running.failure_reporter("access-logs", "access log lines dropped")
    logs = AccessLogWriter(store, objects, directory, CLOCK_AND_IDS, settings.region, dropped)
    running.run_every("access-logs", settings.access_log_interval_s, logs.flush)
    running.at_end(logs.flush)
    return logs


def log_access(logs: AccessLogWriter, record: RequestRecord) -> None:
    """Add the lines of a finished request: its own, one for each key of a bulk deletion, and one in the log of a copy's
    source."""
    trace = record.marks
    if (bucket := logs.logged_bucket(record.bucket, trace.bucket)) is not None:
        logs.add(bucket, entry := _access_log_entry(bucket, record))
        for key, version_id, error in trace.deleted:
            line = entry._replace(operation="DeleteObjectsEntry", key=key, version_id=version_id, bytes_sent=0)
            logs.add(bucket, line._replace(status=error.status if error else 204, error=error.code if error else ""))
    if trace.copy_source is None:
        return
    bucket, source = trace.copy_source
    if logs.logged_bucket(bucket.name, bucket) is not None:
        version_id = "" if source.version is None else version_ref_text(source.version)
        line = _access_log_entry(bucket, record)._replace(key=source.key, version_id=version_id, bytes_sent=0)
        logs.add(bucket, line._replace(operation=f"{record.operation}Source"))


def _access_log_entry(bucket: Bucket, record: RequestRecord) -> AccessLogEntry:
    """The access log line of a finished request."""
    details = record.details()
    return AccessLogEntry(
        now_ms(),
        bucket.owner,
        bucket.name,
        record.remote,
        details.requester or details.canonical_id,
        record.request_id,
        record.operation,
        record.method,
        details.key,
        details.target,
        record.status,
        record.code,
        record.bytes_out,
        int(record.seconds * 1000),
        details.referer,
        details.user_agent,
        details.version_id,
        details.host_id,
        details.signature_version,
        details.auth_type,
        details.host,
    )


def _transitions(running: WorkerProcess, deps: BackgroundDeps) -> StorageClassTransitions:
    from roles.storage.conversion import rewrite_throttle  # here, because S3 workers need this module without it

    settings, store = running.config.settings, deps.store
    grace_ms = settings.gc_grace_s * 1000
    rewriter = ChunkRewriter(store, deps.chunks, deps.profiles, running.offload, CLOCK_AND_IDS, grace_ms)
    paced = PacedRewriter(rewriter, rewrite_throttle(settings, deps.cluster.state), time.monotonic)
    classes = TransitionClasses({*settings.storage_classes, STANDARD}, deps.profiles)
    return StorageClassTransitions(store, classes, paced.rewrite, deps.profiles)


def _lifecycle(running: WorkerProcess, deps: BackgroundDeps, transitions: StorageClassTransitions) -> LifecycleSweeper:
    settings, store = running.config.settings, deps.store
    expiring = LifecycleActions(store, CLOCK_AND_IDS, transitions, events.system_event_tasks)
    clock = LifecycleClock(settings.lifecycle_day_s * 1000)
    jump_ms = clock_guard(running, store).jump_ms
    failed = running.failure_reporter("lifecycle", "lifecycle failed")
    bytes_min = settings.lifecycle_transition_bytes_min
    at_once = 1 if machine_budget().is_small else limits.HEAL_AT_ONCE
    pace = LifecycleSettings(lease_holder(settings), clock, bytes_min, pace_scan, jump_ms, failed, at_once)
    return LifecycleSweeper(store, CLOCK_AND_IDS, expiring, pace)
