"""Submits, shows and cancels jobs. Manual: docs/reference/jobs.md"""

import re
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import replace
from typing import Any, Final, NamedTuple

from app.core import limits
from app.core.cluster import ClusterState
from app.core.errors import CommandRefused, Corrupt, Missing, S3Error
from app.core.model import Bucket, Versioning, iso_basic, iso_time
from app.core.s3.buckets import check_bucket_name
from app.core.s3.headers import check_tags
from app.core.s3.listing import ScanBudget
from app.core.s3.versions import MIGRATION_CONFIG
from app.core.search import NUMBER_MAX
from app.core.snapshot_model import ORIGIN_RESTORE, Snapshot
from app.core.snapshot_rules import ALIAS_SUFFIX, snapshot_arn
from app.services.auth.authorization import AuthorizationRequest, evaluate, require_allowed, require_snapshot_read
from app.services.context import RequestContext
from app.services.deferred.submitters import owner_of, submitter_of
from app.services.jobs.object_services import ObjectServices
from app.services.jobs.queue import KEPT_MS, UNFINISHED_MAX, JobQueue, QueuedJob
from app.services.jobs.records import (
    CANCELLED,
    CLONE,
    COPY,
    DELETE,
    DELETE_VERSIONS,
    MOVE,
    REPAIR,
    RESTORE,
    TAG,
    UNDELETE,
    JobDefinition,
    JobRequest,
    JobStatus,
)
from app.services.jobs.restores import authorize_restore
from app.services.jobs.sources import KeySelection, authorize_listing
from app.services.s3.buckets import Buckets, NewBucket
from app.services.snapshots.admin import Snapshots

UNFINISHED_OF_USER_MAX: Final = 16
UNFINISHED_OF_ACCOUNT_MAX: Final = 64
_LISTED_MAX: Final = 100  # finished jobs examined for one page
_POLL_SECONDS: Final = 0.05, 0.5  # of a request that waits: the first pause, and the longest
_JOB_ID: Final = re.compile("[0-9a-f]{32}")


class JobsDeps(NamedTuple):
    """The dependencies of job administration.

    `wake()`: makes this process look for due jobs at once. `pause(seconds)`: sleeps.
    """

    services: ObjectServices
    buckets: Buckets
    snapshots: Snapshots
    state: Callable[[], ClusterState]
    wake: Callable[[], object]
    pause: Callable[[float], object]


class Jobs:
    """Every change is durable on return. Raises S3Error and CommandRefused; StoreError passes through."""

    def __init__(self, queue: JobQueue, deps: JobsDeps) -> None:
        self._queue = queue
        self._deps = deps
        self._store = deps.services.store
        self._guard = deps.services.guard
        self._sources = deps.services.sources

    def submit(self, call: RequestContext, request: JobRequest) -> JobStatus:
        """Queue a job. A restore takes its undo snapshot, and a clone creates its bucket, before this returns."""
        _check_request(request)
        self._deps.state().site.require_writable()
        call = call.at(self._sources.date())
        if request.filter.get("modified_max_ms", NUMBER_MAX) < NUMBER_MAX and not call.date.is_trusted:
            raise CommandRefused("ClockJumped", f"A job cannot select objects by their age: {call.date.doubt}.")
        job_id, submitter = self._sources.new_id().hex(), submitter_of(call, self._deps.state())
        job = JobDefinition(request, submitter, self._sources.now_ms(), "")
        self._require_room(job)
        job = (self._prepare_backup_job if request.destination else self._prepare)(call, job_id, job)
        status = JobStatus(
            job_id,
            request.operation,
            request.bucket,
            submitter.account_id,
            submitter.owner,
            submitter.arn,
            job.created_ms,
            request.target_bucket,
            request.snapshot or job.request.backup,
            job.undo_snapshot,
            request.dry_run,
        )
        self._queue.add(job, status)
        self._deps.wake()
        return replace(status, request=request)

    def backup_contents(self, call: RequestContext, query: Mapping[str, Any]) -> dict[str, Any]:
        """A page of what can be restored from a backup. `query`: the fields of ContentsQuery."""
        return self._deps.services.backups().contents(call, query)

    def _prepare_backup_job(self, call: RequestContext, job_id: str, job: JobDefinition) -> JobDefinition:
        services = self._deps.services
        if job.request.operation == REPAIR:
            return services.backups().prepare_repair(call, job, services)
        accounts = frozenset(account.canonical_id for account in self._deps.state().accounts.values())
        job, existing = services.backups().prepare_restore(call, job, services, self._deps.buckets, accounts)
        return job if existing is None else self._with_undo(call, job_id, job, existing)

    def _prepare(self, call: RequestContext, job_id: str, job: JobDefinition) -> JobDefinition:
        request, bucket = job.request, self._guard.bucket_get(job.request.bucket)
        job = replace(job, bucket_id=bucket.bucket_id.hex())
        self._authorize(call, request, bucket)
        if request.operation in (RESTORE, CLONE):
            job = self._prepare_restore(call, job, bucket)
        if request.operation in (COPY, MOVE):
            job = replace(job, target_bucket_id=self._guard.bucket_get(request.target_bucket).bucket_id.hex())
        if request.overwrite or (request.operation in (DELETE, DELETE_VERSIONS) and not request.dry_run):
            job = self._with_epoch(job)
        if request.operation == RESTORE or request.keep_undo_ms:
            job = self._with_undo(call, job_id, job, bucket)
        return job

    def _authorize(self, call: RequestContext, request: JobRequest, bucket: Bucket) -> None:
        """Reject at once a job that could not even list its keys. Each key is authorized when its turn comes."""
        is_restore = request.operation in (RESTORE, CLONE)
        if is_restore:
            authorize_restore(call, bucket, request)
        lists_versions = request.operation in (DELETE_VERSIONS, UNDELETE) or (is_restore and not request.snapshot)
        for keys in KeySelection(request.keys, request.prefixes).ranges:
            if keys.prefix is not None or is_restore or lists_versions or request.dry_run:
                action = "s3:ListBucketVersions" if lists_versions else "s3:ListBucket"
                authorize_listing(call, self._guard, bucket.name, action, keys)

    def _require_room(self, job: JobDefinition) -> None:
        unfinished = [each.status for each in self._queue.unfinished()]
        of_account = [each for each in unfinished if each.account_id == job.submitter.account_id]
        of_user = [each for each in of_account if each.owner == job.submitter.owner]
        for scope, jobs, most in (
            ("You have", of_user, UNFINISHED_OF_USER_MAX),
            ("The account has", of_account, UNFINISHED_OF_ACCOUNT_MAX),
            ("The system has", unfinished, UNFINISHED_MAX),
        ):
            if len(jobs) >= most:
                text = f"{scope} {most} unfinished jobs, which is the limit. Wait for one to finish, or cancel one."
                raise CommandRefused("LimitExceeded", text)

    def _prepare_restore(self, call: RequestContext, job: JobDefinition, bucket: Bucket) -> JobDefinition:
        request, snapshots = job.request, self._deps.snapshots
        source = snapshots.find(bucket, request.snapshot) if request.snapshot else None
        if source is None:
            _check_time(request, bucket, job.created_ms)
        self._require_matches(request, bucket, source)
        job = replace(job, snapshot_id="" if source is None else source.snapshot_id.hex())
        if request.operation == CLONE:
            check_bucket_name(request.target_bucket)
            clone = self._deps.buckets.create(call, request.target_bucket, NewBucket(bucket.region), bucket.bucket_id)
            return replace(job, target_bucket_id=clone.bucket_id.hex())
        return job

    def _with_epoch(self, job: JobDefinition) -> JobDefinition:
        """A migration commits old objects at any time, so during one only modification times are compared."""
        bucket = self._guard.bucket_get(job.request.target_bucket or job.request.bucket)
        if MIGRATION_CONFIG in bucket.configs:
            return job
        try:
            return replace(job, epoch=self._store.epoch_begin(bucket.bucket_id))
        except Missing:
            raise S3Error("NoSuchBucket", fields={"BucketName": bucket.name}) from None

    def _with_undo(self, call: RequestContext, job_id: str, job: JobDefinition, bucket: Bucket) -> JobDefinition:
        """The snapshot holds the data of the whole bucket, so it expires unless the caller may take snapshots."""
        name = f"undo-{iso_basic(job.created_ms / 1000)[:-1].replace('T', '-')}-{job_id[-6:]}"
        creation = AuthorizationRequest("admin:CreateSnapshot", snapshot_arn(bucket.name, name), call.caller.account_id)
        if job.request.keep_undo_ms:
            require_snapshot_read(call, bucket, name)
            require_allowed(call, creation)
        if job.request.dry_run:
            return job
        keep_ms = job.request.keep_undo_ms or (0 if evaluate(call, creation).allowed else KEPT_MS)
        undo = self._deps.snapshots.create(bucket, name, keep_ms, origin=ORIGIN_RESTORE)
        return replace(job, undo_snapshot=name, undo_snapshot_id=undo.snapshot_id.hex())

    def _require_matches(self, request: JobRequest, bucket: Bucket, source: Snapshot | None) -> None:
        """A mistyped key or prefix would otherwise look like one that needs no restore."""
        for keys in KeySelection(request.keys, request.prefixes).ranges:
            if not keys.start or (source and self._may_contain(source, keys.start, keys.stop)):
                continue
            may_be_live = source is None or request.delete_newer
            if not may_be_live or not self._store.versions_scan(bucket.bucket_id, keys.start, None, keys.stop, 1):
                place = "bucket" if source is None else "snapshot"
                named = f"{'the key' if keys.prefix is None else 'a key that begins with'} {keys.start.decode()}"
                raise S3Error("NoSuchKey", f"The {place} does not contain {named}.")

    def _may_contain(self, snapshot: Snapshot, start: bytes, stop: bytes | None) -> bool:
        """False only if the range is known to be empty. A long search is left to the job."""
        budget = ScanBudget()
        return bool(self._store.snapshot_scan(snapshot, start, True, stop, 1, budget)) or budget.stopped_at is not None

    def get(self, call: RequestContext, job_id: str, wait_s: float = 0.0) -> JobStatus:
        """The status, once the job has finished or after about `wait_s`."""
        status, (pause_s, pause_s_max) = self._find(call, job_id, "GetJob"), _POLL_SECONDS
        while wait_s > 0 and not status.is_finished:
            self._deps.pause(min(pause_s, wait_s))
            wait_s, pause_s = wait_s - pause_s, min(1.5 * pause_s, pause_s_max)
            status = self._queue.status(job_id)
        return self._with_request(status)

    def _with_request(self, status: JobStatus) -> JobStatus:
        """A job whose definition cannot be read still has a status, which names that error."""
        with suppress(Missing, Corrupt):  # the runner records this error in the status
            return replace(status, request=self._queue.definition(status.job_id).request)
        return status

    def page(self, call: RequestContext, after: str, *, finished: bool = True) -> tuple[list[JobStatus], str]:
        """The jobs that the caller may see, and the next `after`, "" at the end. The first page begins with all
        unfinished jobs; each kind is newest first."""
        if after and not _JOB_ID.fullmatch(after):
            raise CommandRefused("InvalidInput", "after must be the value of `next` in the previous response")
        jobs = {} if after else {job.status.job_id: job.status for job in self._queue.unfinished()}
        older, following = self._queue.finished(after, _LISTED_MAX) if finished else ([], "")
        jobs |= {status.job_id: status for status in older}
        return [status for status in jobs.values() if self._may(call, status, "ListJobs")], following

    def cancel(self, call: RequestContext, job_id: str) -> JobStatus:
        """Stop a job within seconds; its changes remain. A finished job is returned as it is."""
        self._find(call, job_id, "CancelJob")
        now_ms = self._sources.now_ms()

        def cancel(job: QueuedJob) -> QueuedJob:
            status = replace(job.status, cancelling=True)
            if status.holder or status.interrupted:  # a worker stops it, and cleans up
                return job._replace(status=status)
            return job._replace(status=replace(status, state=CANCELLED, finished_ms=now_ms))

        with suppress(Missing):
            return self._with_request(self._queue.amend(job_id, cancel))
        return self._with_request(self._queue.status(job_id))

    def _find(self, call: RequestContext, job_id: str, action: str) -> JobStatus:
        with suppress(Missing):
            if _JOB_ID.fullmatch(job_id) and self._may(call, status := self._queue.status(job_id), action):
                return status
        text = (
            f"You have no job with the ID {job_id[:64]}. Finished jobs expire; `zapfs admin job list` shows the others."
        )
        raise CommandRefused("NoSuchEntity", text)

    def _may(self, call: RequestContext, status: JobStatus, action: str) -> bool:
        """The submitter may; so may those of its account or of the operator's whose policies allow the action."""
        caller, state = call.caller, self._deps.state()
        if caller.account_id == status.account_id:
            if owner_of(caller, state) == status.owner:
                return True
        elif not state.accounts[state.by_account_id[caller.account_id]].root:
            return False
        resource = "arn:aws:zapfs:::jobs" + ("" if action == "ListJobs" else f"/{status.job_id}")
        return evaluate(call, AuthorizationRequest(f"admin:{action}", resource, status.account_id)).allowed


def _check_request(request: JobRequest) -> None:
    if request.bucket.endswith(ALIAS_SUFFIX) or request.target_bucket.endswith(ALIAS_SUFFIX):
        raise _invalid("A job cannot use the alias of a snapshot. Restore or clone the snapshot instead.")
    names = (*request.keys, *request.prefixes)
    if not names:
        raise _invalid("Specify at least one key or prefix. The empty prefix selects the whole bucket.")
    if "" in request.keys or any(len(name.encode()) > limits.KEY_BYTES_MAX for name in (*names, request.to)):
        raise _invalid(f"A key has 1 to {limits.KEY_BYTES_MAX} bytes, and a prefix at most as many.")
    if request.operation == TAG:
        check_tags(request.tags.items())
        if not request.tags and not request.remove_tags:
            raise _invalid("Specify at least one tag to set or to remove.")
        if len(request.tags) > limits.OBJECT_TAGS_MAX or not request.tags.keys().isdisjoint(request.remove_tags):
            raise _invalid(f"Set at most {limits.OBJECT_TAGS_MAX} tags, and do not both set and remove a tag.")
    if request.operation in (COPY, MOVE):
        if not all(name.startswith(request.base) for name in names):
            raise _invalid(f"Every key and prefix must begin with the base, {request.base}.")
        if (request.bucket, request.base) == (request.target_bucket, request.to):
            raise _invalid("The source and the destination are the same. Specify another bucket or prefix.")


def _check_time(request: JobRequest, bucket: Bucket, now_ms: int) -> None:
    if bucket.versioning is not Versioning.ENABLED:
        text = (
            f"Restoring to a point in time requires versioning, which is not enabled on {bucket.name}. Use a snapshot."
        )
        raise CommandRefused("InvalidBucketState", text)
    if MIGRATION_CONFIG in bucket.configs:
        text = f"The bucket {bucket.name} is being migrated, so it cannot be restored. Finish the migration first."
        raise CommandRefused("InvalidBucketState", text)
    if not bucket.created_ms - 1000 <= request.at_ms < now_ms:
        raise _invalid(
            f"The time must be in the past, and after the bucket's creation at {iso_time(bucket.created_ms)}."
        )


def _invalid(message: str) -> CommandRefused:
    return CommandRefused("InvalidInput", message)
