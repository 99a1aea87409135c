"""Builds the monitoring endpoints of the admin API: history, audit log search and background tasks."""

import time
from collections.abc import Callable, Mapping
from functools import partial
from typing import Any, Final

import gevent

from app.api.admin import live
from app.api.admin.endpoints import Endpoint
from app.api.admin.live import AuditSource, WorkSource
from app.config.settings import Settings
from app.core.limits import ACTIVITY_STEPS, CHANGES_FILE_BYTES, CHANGES_ROTATE_SECONDS, USAGE_SECONDS
from app.operations.node.data_dir import DataDir
from app.ports.cluster import Cluster
from app.ports.metadata import MetadataStore
from app.ports.storage import ChunkStore
from app.runtime.telemetry.activity import ActivityRecorder, open_activity_history
from app.runtime.telemetry.audit import AuditFile, AuditFilter, AuditPage, search_audit_file
from app.runtime.telemetry.metrics import Labels, Readings
from app.services.background.usage_history import UsageHistory
from app.services.limits import BucketSummaries
from roles.control import admission
from roles.node.components import Component
from roles.node.process import WorkerProcess

Gauges = Callable[[], Mapping[str, Any]]
"""Name of a metric -> (help, value)."""

_STEP_S: Final = ACTIVITY_STEPS[0][0]
_RETRY_S: Final = 60  # after a failure, such as on a full disk
_LATE_S: Final = 0.02  # after the end of a step, so that all of it is counted
_PAUSE_S: Final = 0.05  # between two pages of buckets

_ABOUT: Final[Mapping[str, str]] = {
    "gc": "garbage collection: frees the space of deleted objects",
    "lifecycle": "lifecycle rules: expires objects and moves them to other storage classes",
    "abandoned uploads": "measures incomplete multipart uploads, and aborts those that have expired",
    "notifications": "delivers bucket events to their targets",
    "bucket rules": "checks the permissions of replication, inventory, logging and notification rules",
    "inventory": "writes bucket inventories",
    "replication": "sends versions to the destinations of replication rules",
    "tiers": "moves versions to tiers, restores them, and deletes unused objects from tiers",
    "tier checks": "checks that tiers respond, and verifies failed reads from them",
    "clock": "follows confirmations of the date",
    "counters": "watches the counts of failed requests and dropped audit records",
    "migrations": "migrates buckets from other S3 servers",
    "history": "records requests, bytes and latencies for the history",
    "key use": "records when access keys were last used",
    "key services": "refreshes the keys that Vault or AWS KMS hold",
    "key service tokens": "renews the tokens of key services",
    "usage": "records the size of each bucket for the history",
    "savings": "measures the space that deduplication and compression save",
    "space": "measures what occupies the disk space",
    "machine probes": "asks the machines for their state while there is no leader, or no gateway serves",
    "rollout": "performs format upgrades once every node runs the new release",
    "backup": "creates scheduled backups of the control state",
    "checkpoints": "starts scheduled metadata checkpoints",
    "server backups": "starts scheduled server backups",
    "compare": "finds objects with missing copies or fragments",
    "repair": "rebuilds missing copies and fragments",
    "strays": "rebalances data across devices",
    "scrub": "reads all data and verifies its checksums",
    "disk removals": "finishes the removal of disks once they are empty",
    "former disk": "moves objects from the data directory to the disks",
    "audit-file": "writes the audit log to its file",
    "audit-webhook": "sends the audit log to its webhook",
}
_COUNTS: Final[Mapping[str, Mapping[str, str]]] = {
    "gc": {
        "waiting_contents": "zapfs_gc_waiting_contents",
        "waiting_chunks": "zapfs_gc_waiting_blobs",
        "unfinished_uploads": "zapfs_gc_waiting_intents",
    },
    "lifecycle": {
        "acted": "zapfs_lifecycle_acted",
        "skipped": "zapfs_lifecycle_kept",
        "failed": "zapfs_lifecycle_failed",
    },
    "notifications": {
        "waiting": "zapfs_notifications_waiting",
        "delivered": "zapfs_notifications_delivered",
        "failed": "zapfs_notifications_failed",
        "dropped": "zapfs_notifications_dropped",
    },
}
"""Task -> name in the response -> the metric that has it."""


def start_usage(running: WorkerProcess, store: MetadataStore) -> UsageHistory:
    """Record the sizes of the buckets."""
    directory = DataDir(running.config.settings.data_dir).history / "buckets"
    usage = UsageHistory(directory, store, running.offload, time.time, partial(gevent.sleep, _PAUSE_S))
    running.run_every("usage", USAGE_SECONDS, usage.run).run_now()
    return usage


def usage_component(usage: UsageHistory) -> Component:
    """The metrics of the largest buckets."""

    def gauges() -> Readings:
        sizes = {(("bucket", size.name),): size for size in usage.largest()}
        objects: dict[Labels, float] = {labels: size.objects for labels, size in sizes.items()}
        stored: dict[Labels, float] = {labels: size.bytes for labels, size in sizes.items()}
        return {
            "zapfs_bucket_objects": ("Versions and delete markers of one of the largest buckets.", objects),
            "zapfs_bucket_bytes": ("Size of its versions, upload parts and snapshots.", stored),
        }

    return Component("bucket sizes", gauges=gauges)


def s3_node_endpoints(
    running: WorkerProcess,
    cluster: Cluster,
    store: MetadataStore,
    chunks: ChunkStore,
    usage: UsageHistory,
    *gauges: Gauges,
) -> list[Endpoint]:
    """For nodes that serve S3: note what the node does and stores, and build the endpoints that show it."""
    settings = running.config.settings
    directory = DataDir(settings.data_dir)
    history = open_activity_history(directory.history)
    recorder = ActivityRecorder(directory.metrics, history, time.time)

    def record() -> None:
        """Runs at the end of each step, so that no step has the requests of two."""
        running.offload.call(recorder.step, chunks.bytes_free())
        gevent.spawn_later(_STEP_S - time.time() % _STEP_S + _LATE_S, task.run_now)

    task = running.run_every("history", _RETRY_S, record)
    task.run_now()
    running.at_end(lambda: recorder.step(chunks.bytes_free()))
    shown = live.history_endpoints(
        settings.node_id,
        lambda seconds: running.offload.call(history.read, seconds, time.time()),
        usage.read,
        BucketSummaries(store, cluster),
        admission.report_overload(running).waiting,
    )
    return [*shown, *common_endpoints(running, *gauges)]


def common_endpoints(running: WorkerProcess, *gauges: Gauges) -> list[Endpoint]:
    """For every process with an admin API: background work and the audit log."""
    settings = running.config.settings

    def counts() -> dict[str, dict[str, float]]:
        found = {name: value for read in gauges for name, value in read().items()}
        return {
            task: {name: found[metric][1] for name, metric in wanted.items() if metric in found}
            for task, wanted in _COUNTS.items()
        }

    return [
        live.audit_endpoint(_audit_source(running, settings)),
        live.work_endpoint(settings.node_id, WorkSource(running.tasks, _about, counts)),
    ]


def _about(task: str) -> str:
    """What a task does. Scheduled backups are numbered by target."""
    return _ABOUT.get(task.rstrip(" 0123456789"), "")


def _audit_source(running: WorkerProcess, settings: Settings) -> AuditSource:
    """The audit file, or the file of changes that every server keeps without one (roles/admin/auditing.py)."""
    path = settings.audit_file or DataDir(settings.data_dir).changes
    if settings.audit_file is None:
        file = AuditFile(path)
        running.run_every("changes-file", CHANGES_ROTATE_SECONDS, lambda: file.rotate(CHANGES_FILE_BYTES))

    def search(wanted: AuditFilter, count: int, place: str) -> AuditPage:
        return running.offload.call(search_audit_file, path, wanted, count, place)

    return AuditSource(settings.node_id, "changes" if settings.audit_file is None else "file", search)
