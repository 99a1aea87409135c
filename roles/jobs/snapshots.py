"""Builds the worker of snapshot schedules, and the admin operations of snapshots."""

from base64 import urlsafe_b64decode, urlsafe_b64encode
from functools import partial
from typing import Final

from app.adapters.kms.local import Sealer
from app.api.admin.snapshots import (
    Cursors,
    diff_endpoint,
    older_gateway_endpoints,
    schedule_endpoints,
    snapshot_endpoints,
    status_endpoints,
)
from app.core.errors import Corrupt
from app.core.snapshot_model import Snapshot
from app.operations.clock import now_ms
from app.runtime.telemetry.metrics import Readings
from app.services.auth.authentication import AccountDirectory
from app.services.auth.authorization import Authorizer
from app.services.background.pauses import read_pause
from app.services.limits import BucketSummaries
from app.services.snapshots.admin import Snapshots
from app.services.snapshots.diff import SnapshotDiff
from app.services.snapshots.gate import forget_gateway, require_upgraded
from app.services.snapshots.schedules import Schedules
from app.services.snapshots.worker import SnapshotWorker, WorkerSettings
from roles.jobs import background
from roles.jobs.transfers import BackgroundDeps
from roles.node.clock import clock_guard
from roles.node.components import Component, unless_read_only
from roles.node.process import WorkerProcess

_SECONDS: Final = 20.0  # well below the shortest interval of a schedule


def start(running: WorkerProcess, deps: BackgroundDeps, sealer: Sealer) -> Component:
    """Start taking scheduled snapshots and deleting expired ones."""
    store, snapshots = deps.store, background.snapshot_service(running, deps)
    worker = _worker(running, deps, snapshots)
    taking = running.run_job("snapshot schedules", _SECONDS, unless_read_only(deps.cluster, worker.take_due))
    running.run_every_until_idle("snapshot expiry", _SECONDS, worker.expire)
    buckets = BucketSummaries(store, deps.cluster)
    diff = SnapshotDiff(store, Authorizer(store, AccountDirectory(deps.cluster)))
    schedules = Schedules(store, lambda: require_upgraded(store, deps.cluster.state()))
    endpoints = [
        *snapshot_endpoints(snapshots, buckets),
        diff_endpoint(snapshots, diff, buckets, _cursors(sealer)),
        *schedule_endpoints(schedules, buckets, taking.run_now),
        *status_endpoints(store.snapshot_latest, worker),
        *older_gateway_endpoints(partial(forget_gateway, store)),
    ]
    return Component(
        "snapshots", endpoints, partial(_gauges, worker), unless_read_only(deps.cluster, worker.conditions, ())
    )


def _worker(running: WorkerProcess, deps: BackgroundDeps, snapshots: Snapshots) -> SnapshotWorker:
    def log(event: str, snapshot: Snapshot) -> None:
        running.log.write("info", event, bucket=snapshot.bucket, reason=snapshot.name)

    settings = running.config.settings
    own = WorkerSettings(
        background.lease_holder(settings),
        now_ms,
        clock_guard(running, deps.store).jump_ms,
        lambda: read_pause(deps.store) is not None,
        log,
        running.failure_reporter("snapshot schedules", "scheduled snapshot failed"),
    )
    return SnapshotWorker(deps.store, snapshots, own)


def _cursors(sealer: Sealer) -> Cursors:
    box = sealer.box("snapshot diff")

    def open_cursor(text: str) -> bytes | None:
        try:
            return box.open(urlsafe_b64decode(text))
        except (Corrupt, ValueError):
            return None

    return Cursors(lambda key: urlsafe_b64encode(box.seal(key)).decode(), open_cursor)


def _gauges(worker: SnapshotWorker) -> Readings:
    return {
        "zapfs_snapshot_schedules": ("Snapshot schedules of all buckets.", worker.schedule_count),
        "zapfs_snapshot_schedules_overdue": (
            "Schedules whose snapshot is over 10 minutes late.",
            worker.overdue_count(),
        ),
        "zapfs_snapshots_scheduled_total": ("Snapshots that this node took by schedule.", worker.taken),
        "zapfs_snapshots_expired_total": ("Expired snapshots that this node deleted.", worker.expired),
    }
