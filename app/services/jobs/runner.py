"""Runs jobs: takes the lease of a due job, processes its keys page by page, and saves the progress after each page.

A job first counts its keys, and then changes them. Every save checks in its transaction that the lease is still this
worker's, so a worker that was paused or cut off cannot overwrite the progress of its successor. It also starts no key
after its lease has ended. See docs/internals/jobs.md.
"""

from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import replace
from itertools import chain, groupby
from typing import Final, NamedTuple

import gevent
from gevent.pool import Group

from app.core.cluster import ClusterState
from app.core.cluster.state import SCOPE_ACCOUNT, SCOPE_ALL, SCOPE_BUCKET, Scope
from app.core.errors import (
    Conflict,
    Corrupt,
    DataUnavailable,
    Full,
    LaterRelease,
    Missing,
    RemoteUnavailable,
    S3Error,
    StoreError,
    Unavailable,
)
from app.core.harm import summarize
from app.core.snapshot_model import Snapshot, SnapshotDeleted, SnapshotLocked
from app.services.background.pauses import were_deletions_paused
from app.services.context import Caller, RequestContext, RequestTrace
from app.services.deferred.submitters import request_facts
from app.services.jobs.guards import HarmRefused
from app.services.jobs.object_services import ObjectServices
from app.services.jobs.operations import KeyOutcome, Plan
from app.services.jobs.plans import clean_up, plan_job
from app.services.jobs.queue import JobQueue, QueuedJob
from app.services.jobs.records import (
    CANCELLED,
    CLONE,
    FAILED,
    INCOMPLETE,
    NO_CHANGE,
    REPAIR,
    RESTORE,
    RUNNING,
    SKIPPED,
    SUCCEEDED,
    VERIFIED,
    JobCounts,
    JobDefinition,
    JobFailed,
    JobStatus,
    KeyReport,
    KeySkipped,
    Position,
)
from app.services.jobs.sources import Item
from app.services.jobs.submitters import current_caller, require_unexpired

LEASE_MS: Final = 30_000
PAGE_KEYS: Final = 500  # between two saves
REPORTED_KEYS_MAX: Final = 100  # of a job's problems, and of the changes of a dry run
RETRY_MS: Final = 5_000  # while a store is unavailable or full
_RUNNING_MAX: Final = 4  # jobs of one process
_KEYS_AT_ONCE: Final = 128  # of one job; they share group commits
_TURN_MS: Final = 10_000  # after which a job lets waiting ones run
_RENEW_SECONDS: Final = 2.0  # during a slow page; a cancellation is noticed then
_ATTEMPTS_MAX: Final = 3  # of a key that is changed concurrently, or whose data cannot be read
_STATE_WAIT_MS: Final = 60_000  # for the control state that the submitting node had
_REASON_CHARS_MAX: Final = 500


class RunnerSettings(NamedTuple):
    """The options of the job runner.

    `holder`: this node's name in leases. `pause(seconds)`: sleeps. `failed`: reports an unexpected exception.
    `minio`: the setting minio_compatibility. `finished`: called after the end of a job has been stored.
    """

    holder: str
    pause: Callable[[float], object]
    failed: Callable[[BaseException], object]
    counts: JobCounts
    minio: bool = False
    finished: Callable[[JobDefinition, JobStatus], object] = lambda _job, _status: None


_Results = list[tuple[str, KeyOutcome]]  # by key


class _LeaseLost(Exception):
    """Another worker has the job, or it has finished."""


class JobRunner:
    """One per process."""

    def __init__(
        self,
        queue: JobQueue,
        services: ObjectServices,
        state: Callable[[], ClusterState],
        settings: RunnerSettings,
    ) -> None:
        self.queue = queue
        self.services = services
        self.state = state
        self.sources = services.sources
        self.settings = settings
        self.counts = settings.counts
        self._running: dict[str, gevent.Greenlet] = {}

    def turn(self) -> None:
        """Start due jobs, those that have waited longest first. A job of this node that is not running was interrupted
        by a restart, and is resumed without waiting for its lease to end."""
        now_ms = self.sources.now_ms()
        for job in sorted(self.queue.unfinished(), key=lambda job: (job.due_ms, job.status.job_id)):
            job_id = job.status.job_id
            if len(self._running) < _RUNNING_MAX and job_id not in self._running and self.may_take(job, now_ms):
                self._running[job_id] = gevent.spawn(self._run_and_continue, job_id)

    def may_take(self, job: QueuedJob, now_ms: int) -> bool:
        """A lease that ends too far ahead was dated by a wrong clock."""
        return not now_ms < job.due_ms <= now_ms + 10 * LEASE_MS or job.status.holder == self.settings.holder

    def _run_and_continue(self, job_id: str) -> None:
        try:
            try:
                self.run(job_id)
            finally:
                del self._running[job_id]
            self.turn()
        except (Unavailable, Full):
            return  # the next turn reports it, and resumes the job
        except Exception as error:  # noqa: BLE001 -- the other jobs continue
            self.settings.failed(error)

    def run(self, job_id: str) -> None:
        """Work on a job until it finishes, has to wait, or has had its turn. Does nothing if another node has it."""
        with suppress(_LeaseLost):
            _Attempt(self, job_id).run()

    def close(self) -> None:
        """Interrupt the running jobs. They resume at their last save."""
        gevent.killall(list(self._running.values()))


class _Attempt:
    """The work on one job under one lease."""

    def __init__(self, runner: JobRunner, job_id: str) -> None:
        self._runner = runner
        self._now_ms = runner.sources.now_ms
        self._job_id = job_id
        self._begun_ms = self._renewed_ms = self._now_ms()
        self._caller: tuple[ClusterState, Caller] | None = None
        self._error: Exception | None = None  # ends the current page
        self._finished: Callable[[JobStatus], object] = lambda _: None  # until the definition has been read
        self._status = self._amend(self._claim)

    def _claim(self, job: QueuedJob) -> QueuedJob:
        if not self._runner.may_take(job, self._begun_ms):
            raise _LeaseLost
        status, holder = job.status, self._runner.settings.holder
        interrupted = status.interrupted or bool(status.holder)
        claimed = replace(status, state=RUNNING, holder=holder, claim=status.claim + 1, interrupted=interrupted)
        return QueuedJob(claimed, self._begun_ms + LEASE_MS)

    def _amend(self, amend: Callable[[QueuedJob], QueuedJob]) -> JobStatus:
        try:
            return self._runner.queue.amend(self._job_id, amend)
        except Missing:
            raise _LeaseLost from None

    def _save(self, status: JobStatus, wait_ms: int = LEASE_MS) -> None:
        """Store the status and renew the lease, or give it up if the status has no holder. Raises _LeaseLost."""
        now_ms = self._now_ms()

        def amend(job: QueuedJob) -> QueuedJob:
            if job.status.claim != status.claim:
                raise _LeaseLost
            return QueuedJob(replace(status, cancelling=job.status.cancelling), now_ms + wait_ms)

        self._status, self._renewed_ms = self._amend(amend), now_ms

    def run(self) -> None:
        try:
            self._job = self._runner.queue.definition(self._job_id)
            self._finished = lambda status: self._runner.settings.finished(self._job, status)
            self._facts = request_facts(self._job.submitter)
            self._work()
        except _LeaseLost:
            raise
        except (Unavailable, Full, LaterRelease) as error:
            self._save(replace(self._status, holder="", interrupted=True, error=f"Waiting: {error}"), RETRY_MS)
        except SnapshotDeleted:
            self._finish(FAILED, "A snapshot that the job needs was deleted. The keys processed so far are complete.")
        except (JobFailed, S3Error, StoreError) as error:
            self._finish(FAILED, _reason(error))
        except Exception as error:  # noqa: BLE001 -- a bug must not repeat at every turn
            self._runner.settings.failed(error)
            self._finish(FAILED, "Internal error. The server log has the traceback.")

    def _work(self) -> None:
        if self._status.interrupted:
            clean_up(self._runner.services, self._job_id, self._job)
            self._status = replace(self._status, interrupted=False)
        self._await_control_state()
        self._require_unpaused()
        plan = plan_job(self._runner.services, self._job)
        while not self._status.cancelling:
            if not self._status.counted:
                self._count_page(plan)
            elif not self._change_page(plan):
                self._complete()
                return
            if abs(self._now_ms() - self._begun_ms) >= _TURN_MS:
                self._save(replace(self._status, holder=""), 0)
                return
        self._finish(CANCELLED)

    def _await_control_state(self) -> None:
        """An older state may lack the submitter or its policies. One restored from a backup never catches up."""
        is_behind = self._runner.state().version < self._job.submitter.version
        if is_behind and self._now_ms() < self._job.created_ms + _STATE_WAIT_MS:
            raise Unavailable("this node has not received the latest control state yet")

    def _require_unpaused(self) -> None:
        """Restoring a database pauses lifecycle rules. A job that it brings back may have been cancelled since, or be
        the accident itself. Restores from snapshots, clones and repairs destroy nothing."""
        is_overtaken = were_deletions_paused(self._runner.services.store, self._job.created_ms, self._now_ms())
        if is_overtaken and self._job.request.operation not in (RESTORE, CLONE, REPAIR):
            raise JobFailed(
                "Deletions were paused after the job was submitted, as after restoring a backup. Submit the job "
                "again if it is still needed."
            )

    def _complete(self) -> None:
        unused = self._unused_undo()
        if unused is not None:
            self._status = replace(self._status, undo_snapshot="")
        self._finish(INCOMPLETE if self._status.problem_count else SUCCEEDED)
        if unused is not None:
            with suppress(Missing, SnapshotLocked):
                reached_ms = self._runner.sources.date().reached_since(unused.created_ms)
                self._runner.services.store.snapshot_delete(unused, reached_ms)

    def _unused_undo(self) -> Snapshot | None:
        """The temporary undo snapshot of a job that changed nothing. Earlier attempts may have uncounted changes."""
        if self._job.undo_snapshot_id and self._status.claim == 1 and NO_CHANGE.issuperset(self._status.counts):
            with suppress(Missing):
                undo = self._runner.services.store.snapshot_by_id(bytes.fromhex(self._job.undo_snapshot_id))
                return undo if undo.expires_ms else None
        return None

    def _finish(self, state: str, error: str = "") -> None:
        self._save(replace(self._status, state=state, error=error, holder="", finished_ms=self._now_ms()))
        self._finished(self._status)
        self._runner.counts.finished += 1
        self._runner.counts.unsuccessful += state in (FAILED, INCOMPLETE)

    def _call(self) -> RequestContext:
        """A request of the submitter, with the permissions that it has now. Raises JobFailed."""
        state, now_ms = self._runner.state(), self._now_ms()
        if self._caller is None or self._caller[0] is not state:
            self._caller = state, current_caller(self._job.submitter, state)
        require_unexpired(self._caller[1], now_ms)
        call = RequestContext(self._caller[1], self._job_id, now_ms, RequestTrace(), self._facts)
        return call._replace(minio=self._runner.settings.minio).at(self._runner.sources.date())

    def _count_page(self, plan: Plan) -> None:
        status = self._status
        page = (plan.counted or plan.source).page(self._call(), status.position, 2 * PAGE_KEYS)
        for item in page.items:
            plan.inspect(item)
        total, counted = status.total + len(page.items), page.following is None
        if counted and not total and plan.nothing:
            raise JobFailed(plan.nothing)
        self._save(replace(status, total=total, counted=counted, position=page.following or Position(), error=""))

    def _change_page(self, plan: Plan) -> bool:
        """Returns whether there is more to do."""
        begun_ms, rate = self._now_ms(), self._rate()
        page = plan.source.page(self._call(), self._status.position, min(rate or PAGE_KEYS, PAGE_KEYS))
        reports = self._apply_all(plan, page.items)
        if self._error is None and len(reports) < len(page.items) and not self._status.cancelling:
            raise _LeaseLost
        if not isinstance(self._error, Unavailable | Full):  # otherwise the page is repeated, and counted then
            self._record(reports)
        if self._error is not None:
            raise self._error
        if len(reports) < len(page.items):
            return True
        if page.following is None:
            return False
        self._save(replace(self._status, position=page.following, error=""))
        if rate:
            self._runner.settings.pause(min(1.0, max(0.0, len(reports) / rate - (self._now_ms() - begun_ms) / 1000)))
        return True

    def _rate(self) -> int:
        """Keys per second, 0 for no limit. A job is no way around the request rates of its account and buckets."""
        state, request = self._runner.state(), self._job.request
        scopes = [Scope(SCOPE_ALL), Scope(SCOPE_ACCOUNT, state.by_account_id.get(self._job.submitter.account_id, ""))]
        scopes += [Scope(SCOPE_BUCKET, name) for name in (request.bucket, request.target_bucket) if name]
        return min(
            filter(None, (request.rate, *(state.limits_of(scope).requests_per_s for scope in scopes))), default=0
        )

    def _apply_all(self, plan: Plan, items: list[Item]) -> _Results:
        """Fewer reports than items after a cancellation or an error, or once the lease has ended. One worker
        processes all items of a key, in order."""
        reports: _Results = []
        pending, workers = iter([list(of_key) for _, of_key in groupby(items, lambda item: item.key)]), Group()
        try:
            for _ in items[:_KEYS_AT_ONCE]:
                workers.spawn(self._apply_pending, plan, chain.from_iterable(pending), reports)
            while not workers.join(_RENEW_SECONDS):
                # The workers stop when the lease ends, and the next save reports the cause.
                with suppress(Unavailable, Full):
                    self._save(self._status)
        finally:
            workers.kill()
        return reports

    def _apply_pending(self, plan: Plan, pending: Iterator[Item], reports: _Results) -> None:
        for item in pending:
            if self._status.dry_run or item.matches:
                gevent.sleep(0)  # without a write, nothing else yields to other requests
            if self._error or self._status.cancelling or self._now_ms() >= self._renewed_ms + LEASE_MS:
                return
            try:
                reports.append((item.key.decode(errors="replace"), self._apply(plan, item)))
            except Exception as error:  # noqa: BLE001 -- raised again when the other keys have ended
                self._error = self._error or error

    def _apply(self, plan: Plan, item: Item) -> KeyOutcome:
        """Raises what concerns the whole job."""
        reason = ""
        for attempt in range(_ATTEMPTS_MAX):
            if attempt:
                self._runner.settings.pause(0.1 * attempt)
            try:
                return plan.operation.apply(self._call(), item)
            except KeySkipped as skipped:
                return KeyOutcome(SKIPPED, (), skipped.message[:_REASON_CHARS_MAX])
            except HarmRefused as refused:
                return KeyOutcome(FAILED, refused.harms, refused.message[:_REASON_CHARS_MAX])
            except SnapshotDeleted:
                raise
            except S3Error as error:
                if error.code == "NoSuchBucket":
                    raise JobFailed(f"The bucket {error.fields.get('BucketName', '')} does not exist.") from None
                reason = _reason(error)
                if error.status != 503:
                    break
            except (Conflict, Missing, Corrupt, DataUnavailable, RemoteUnavailable) as error:
                reason = _reason(error)
        return KeyOutcome(FAILED, (), reason)

    def _record(self, results: _Results) -> None:
        status, counts = self._status, self._runner.counts
        reports = [KeyReport(key, each.name, each.reason) for key, each in results if each.name != VERIFIED]
        harms = sorted(harm._replace(examples=(key,)) for key, each in results for harm in each.harms)
        problems = sorted(each for each in reports if each.outcome in (SKIPPED, FAILED))
        warnings = sorted(each for each in reports if each.reason and each.outcome not in (SKIPPED, FAILED))
        listed = sorted((*status.problems, *problems, *warnings), key=lambda one: one.outcome not in (SKIPPED, FAILED))
        changes = sorted(each for each in reports if each.outcome not in NO_CHANGE) if status.dry_run else []
        counts.keys += len(reports)
        counts.problems += len(problems)
        self._status = replace(
            status,
            counts=dict(Counter(status.counts) + Counter(each.outcome for each in reports)),
            problems=tuple(listed[:REPORTED_KEYS_MAX]),  # warnings last, so that they hide no failure
            changes=(*status.changes, *changes)[:REPORTED_KEYS_MAX],
            harm=summarize((*status.harm, *harms)),
        )


def _reason(error: Exception) -> str:
    return (f"{error.code}: {error.message}" if isinstance(error, S3Error) else str(error))[:_REASON_CHARS_MAX]
