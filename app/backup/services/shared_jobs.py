"""The backup jobs of a cluster: one gateway at a time runs one, and every gateway can show and cancel it."""

import json
from collections.abc import Callable
from contextlib import suppress
from typing import Any, Final

import gevent
from gevent.event import Event

from app.backup.services.jobs import DONE, FAILED, RUNNING, BackupJob, BackupJobs
from app.core.errors import Conflict, StoreError
from app.core.limits import JOBS_REMEMBERED
from app.ports.metadata import MetadataStore
from app.runtime.telemetry.tolerated import warn_on_error
from app.services.context import ClockAndIds
from app.services.leases import Lease
from app.services.lookups import read_note

JOBS_NOTE: Final = "backup/jobs"
"""JSON: the latest jobs, newest first. Only the holder of the lease writes it."""
_CANCEL_NOTE: Final = "backup/cancel"  # the id of a job
_LEASE_MS: Final = 60_000
_PUBLISH_SECONDS: Final = 1.0
_TURNS_WAITED: Final = 2
_FIELDS: Final = "job_id", "kind", "destination", "started_ms", "state", "finished_ms", "error", "result", "waiting"
_PROGRESS_FIELDS: Final = "phase", "done_bytes", "total_bytes"


class SharedBackupJobs(BackupJobs):
    """Methods raise StoreError."""

    def __init__(
        self,
        store: MetadataStore,
        node_id: str,
        sources: ClockAndIds,
        on_end: Callable[[BackupJob], object],
        on_bug: Callable[[Exception], object],
    ) -> None:
        super().__init__(sources, on_end, on_bug)
        self._store = store
        self._node_id = node_id
        self._lease = Lease(store, "backup", node_id, sources.now_ms, _LEASE_MS)
        self._turns = "", 0

    def latest(self) -> list[BackupJob]:
        """The jobs of all gateways, newest first."""
        jobs = {each["job_id"]: self._decode(each) for each in self._published()}
        self._await_release()
        jobs |= {job.job_id: job for job in self.recent}
        return sorted(jobs.values(), key=lambda job: (job.state != RUNNING, -job.started_ms))[:JOBS_REMEMBERED]

    def is_own_turn(self) -> bool:
        """The gateway whose job succeeded goes first, because it has the caches. One whose job failed goes last."""
        for last in self.latest()[:1]:
            self._turns = last.job_id, self._turns[1] + 1 if self._turns[0] == last.job_id else 0
            if last.state == RUNNING:
                self._turns = "", 0
                return False
            return (last.node == self._node_id) == (last.state == DONE) or self._turns[1] >= _TURNS_WAITED
        return True

    def start(self, kind: str, destination: str, work: Callable[[BackupJob], object]) -> BackupJob:
        """Raises Conflict while any gateway runs a job."""
        if self.running is None:
            self._await_release()
            if not self._lease.take():
                raise Conflict("another gateway is using the backups; `zapfs backup status` shows its progress")
        job = super().start(kind, destination, work)
        job.node = self._node_id
        return job

    def cancel(self, wait_s: float | None) -> bool:
        """Stop the job of any gateway. A shutdown stops only the local one."""
        if self.running is not None or self.is_closed:
            return super().cancel(wait_s)
        for _ in range(1 + int((wait_s or 0) / _PUBLISH_SECONDS)):
            if not (running := [job for job in self.latest() if job.state == RUNNING]):
                return True
            self._store.note_put(_CANCEL_NOTE, running[0].job_id.encode())
            gevent.sleep(_PUBLISH_SECONDS)
        return False

    def _await_release(self) -> None:
        """A caller that has seen the end of a job can start the next one on any gateway."""
        if self.running is None and self._greenlet not in (None, gevent.getcurrent()):
            self._greenlet.join()

    def _run(self, job: BackupJob, work: Callable[[BackupJob], object]) -> None:
        done = Event()
        publisher = gevent.spawn(self._keep_publishing, job, done)
        try:
            super()._run(job, work)
        finally:
            done.set()
            publisher.get()
            with warn_on_error("backup result not published", StoreError):  # others show the job as interrupted
                if self._publish(job) and self.running is None:
                    self._lease.release()

    def _keep_publishing(self, job: BackupJob, done: Event) -> None:
        while not done.is_set():
            with suppress(StoreError):  # the lock at the destination keeps two backups apart meanwhile
                self._publish(job)
                if read_note(self._store, _CANCEL_NOTE, bytes.decode, "") == job.job_id:
                    job.is_cancelled = True
            done.wait(_PUBLISH_SECONDS)

    def _publish(self, job: BackupJob) -> bool:
        if not self._lease.hold():
            return False
        others = [each for each in self._published() if each["job_id"] != job.job_id]
        own = {name: getattr(job, name) for name in _FIELDS}
        own |= {name: getattr(job.progress, name) for name in _PROGRESS_FIELDS}
        own |= {"node": self._node_id, "created_ms": job.created_ms, "published_ms": self._sources.now_ms()}
        self._store.note_put(JOBS_NOTE, json.dumps([own, *others][:JOBS_REMEMBERED]).encode())
        return True

    def _published(self) -> list[dict[str, Any]]:
        return read_note(self._store, JOBS_NOTE, json.loads, [])

    def _decode(self, fields: dict[str, Any]) -> BackupJob:
        job = BackupJob(now_ms=self._sources.now_ms, node=fields["node"], **{name: fields[name] for name in _FIELDS})
        job.created_ms = fields.get("created_ms", 0)  # release 0.6.0 does not publish it
        for name in _PROGRESS_FIELDS:
            setattr(job.progress, name, fields[name])
        is_silent = abs(self._sources.now_ms() - fields["published_ms"]) > _LEASE_MS
        if job.state == RUNNING and (is_silent or job.node == self._node_id):
            job.state, job.error = FAILED, f"{job.node} stopped before it reported the result"
        return job
