"""Builds the worker that moves versions to and from tiers, and the admin operations of tiers."""

from collections.abc import Mapping
from functools import partial
from typing import Final

import gevent

from app.api.admin.tiers import tier_endpoints
from app.core.s3.lifecycle import LifecycleClock
from app.core.s3.tiers import MOVE_QUEUE, OBJECT_QUEUE, RESTORE_QUEUE
from app.operations.clock import CLOCK_AND_IDS
from app.operations.node import credentials
from app.services import events
from app.services.background.lifecycle import StorageClassTransitions
from app.services.background.pending_work import PendingWork
from app.services.census.tier_watch import CHECK_SECONDS, TierWatch
from app.services.tiering.admin import TierAdmin
from app.services.tiering.remote_objects import TierObjects
from app.services.tiering.worker import TierSettings as WorkerSettings
from app.services.tiering.worker import TierStores, TierWorker
from roles.jobs.transfers import BackgroundDeps, Transfers
from roles.node.components import Component
from roles.node.process import WorkerProcess

_SECONDS: Final = 1.0
_COUNT_SECONDS: Final = 15.0


def start(
    running: WorkerProcess,
    deps: BackgroundDeps,
    transfers: Transfers,
    transitions: StorageClassTransitions,
    holder: str,
    pending: PendingWork,
) -> Component:
    """Start moving, restoring and deleting."""
    objects = TierObjects(transfers.reader, transfers.remotes, CLOCK_AND_IDS.new_id, gevent.sleep)
    worker = TierWorker(
        deps.store,
        CLOCK_AND_IDS,
        TierStores(transfers.reader, transfers.writer, objects, deps.profiles, transitions, deps.sealing),
        WorkerSettings(
            holder,
            LifecycleClock(running.config.settings.lifecycle_day_s * 1000),
            events.system_event_tasks,
            running.failure_reporter("tiers", "tier task failed"),
        ),
    )
    signal = pending.signal([MOVE_QUEUE, RESTORE_QUEUE, OBJECT_QUEUE])
    signal.run_now = running.run_job("tiers", _SECONDS, lambda: worker.step(has_tasks=signal.is_raised())).run_now
    running.at_end(worker.close)
    running.run_every_until_idle("tiers emptied", _COUNT_SECONDS, worker.empty)
    running.run_every("tier counts", _COUNT_SECONDS, worker.count)
    submitter = credentials.command_submitter(deps.cluster, CLOCK_AND_IDS)
    settings = TierAdmin(submitter, deps.store, transfers.remotes)
    watch = TierWatch(deps.store, deps.profiles.tiers, transfers.remotes, CLOCK_AND_IDS.now_ms)
    running.run_every("tier checks", CHECK_SECONDS, watch.run)
    return Component("tiers", tier_endpoints(settings), partial(_gauges, worker), lambda: watch.conditions)


def _gauges(worker: TierWorker) -> Mapping[str, tuple[str, float]]:
    """Name -> (help, value)."""
    counts = worker.counts
    return {
        "zapfs_tier_moved_total": ("Versions whose data was moved to a tier.", counts.moved),
        "zapfs_tier_moved_bytes_total": ("Bytes moved to tiers.", counts.moved_bytes),
        "zapfs_tier_restored_total": ("Versions restored from a tier.", counts.restored),
        "zapfs_tier_restored_bytes_total": ("Bytes restored from tiers.", counts.restored_bytes),
        "zapfs_tier_failures_total": ("Failed attempts to move, restore or delete data in a tier.", counts.failed),
        "zapfs_tier_waiting": ("Versions waiting to be moved to a tier.", counts.waiting),
    }
