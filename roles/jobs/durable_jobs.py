"""Starts durable jobs. Their code is loaded when the first one is submitted or found in the queue."""

from collections.abc import Sequence
from functools import cached_property
from typing import TYPE_CHECKING, Final

from app.api.admin.backup_objects import backup_object_endpoints
from app.api.admin.endpoints import Endpoint
from app.api.admin.jobs import job_endpoints
from app.operations.clock import now_ms
from app.runtime.telemetry.metrics import Readings
from app.services.background.pending_work import PendingWork
from app.services.jobs.queue import JobQueue, expire_jobs
from app.services.jobs.records import QUEUE, JobCounts
from roles.jobs.transfers import BackgroundDeps, Transfers
from roles.node.process import WorkerProcess

if TYPE_CHECKING:
    from app.services.snapshots.admin import Snapshots
    from roles.jobs.job_services import JobServices

_SECONDS: Final = 1.0
_EXPIRY_SECONDS: Final = 600.0


class DurableJobs:
    """The running work, for the admin API and the metrics."""

    def __init__(
        self,
        running: WorkerProcess,
        deps: BackgroundDeps,
        transfers: Transfers,
        snapshots: "Snapshots",
        holder: str,
        pending: PendingWork,
    ) -> None:
        self._parts = running, deps, transfers, snapshots, holder
        self._queue = JobQueue(deps.store)
        self._counts = JobCounts()
        self._unfinished = 0
        self._signal = pending.signal([QUEUE])
        running.run_on_signal("jobs", _SECONDS, self._turn, self._signal)
        running.run_every_until_idle("job expiry", _EXPIRY_SECONDS, lambda: expire_jobs(deps.store, now_ms()))
        self.endpoints: Sequence[Endpoint] = [
            *job_endpoints(lambda: self._services.jobs),
            *backup_object_endpoints(lambda: self._services.jobs, running.config.settings.server_backup_to),
        ]

    @cached_property
    def _services(self) -> "JobServices":
        from roles.jobs.job_services import JobHost, build_job_services

        return build_job_services(JobHost(*self._parts), self._signal.wake, self._counts)

    def _turn(self) -> None:
        self._unfinished = len(self._queue.unfinished())
        if self._unfinished:
            self._services.runner.turn()

    def gauges(self) -> Readings:
        """Name -> (help, value)."""
        counts = self._counts
        return {
            "zapfs_jobs_unfinished": ("Jobs that are queued or running.", self._unfinished),
            "zapfs_jobs_finished_total": ("Jobs that this node finished.", counts.finished),
            "zapfs_jobs_unsuccessful_total": (
                "Jobs that this node finished as failed or incomplete.",
                counts.unsuccessful,
            ),
            "zapfs_job_keys_total": ("Keys that jobs processed on this node.", counts.keys),
            "zapfs_job_key_problems_total": (
                "Keys that jobs on this node skipped or failed to process.",
                counts.problems,
            ),
        }
