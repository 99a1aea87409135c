"""Endpoints of durable jobs, among them restores and clones. Manual: docs/reference/jobs.md"""

import math
from collections.abc import Callable, Mapping
from dataclasses import asdict
from typing import TYPE_CHECKING, Any, Final, Literal

from pydantic import Field

from app.api.admin.endpoints import AdminRequest, Endpoint, Shape
from app.api.admin.harm import HarmShape, allowed_kinds, harm_shapes
from app.api.admin.search import FilterShape, search_filter
from app.api.admin.snapshots import duration_ms
from app.core.errors import CommandRefused
from app.core.model import iso_time_or_empty
from app.core.typed_text import parse_time_ms
from app.services.jobs.records import (
    CLONE,
    COPY,
    DELETE,
    DELETE_VERSIONS,
    MOVE,
    RESTORE,
    TAG,
    UNDELETE,
    JobRequest,
    JobStatus,
    KeyReport,
    restore_arn,
)

if TYPE_CHECKING:
    from app.services.jobs.admin import Jobs

NAMES_MAX: Final = 10_000  # keys, and prefixes, of one job
RATE_MAX: Final = 1_000_000  # keys per second
_SHOWN_MAX: Final = 100  # keys, and prefixes, in a report
_WAIT_SECONDS_MAX: Final = 30
_OPTIONS: Final = {
    **dict.fromkeys(("target_bucket", "base", "to", "overwrite", "defaults"), (COPY, MOVE)),
    **dict.fromkeys(("tags", "remove_tags"), (TAG,)),
    **dict.fromkeys(("restorable", "keep_undo"), (DELETE,)),
    "dry_run": (DELETE, DELETE_VERSIONS, UNDELETE),
    "allow": (UNDELETE, MOVE),
    "filter": (DELETE, COPY, MOVE, TAG),
}
"""The operations that have each option."""
_OWN_JOBS: Final = "no permission for the caller's own jobs, and an Allow for those of others"


class NewJobShape(Shape):
    """A job on `keys` and on all keys that begin with one of `prefixes`; the empty prefix selects the whole bucket.
    `rate`: keys per second, 0 for no limit. `filter`: only the objects below the prefixes that a search finds.

    For copy and move: `to` replaces `base` at the start of each key, in `target_bucket` (default: the same bucket).
    `overwrite`: replace existing objects. `defaults`: use the encryption, storage class, ACL and lock of the target
    bucket instead of the source's. For tag: `tags` are set, `remove_tags` are removed, and other tags remain.
    For delete: `restorable` skips each key whose deletion would be permanent, because versioning is not enabled.
    `keep_undo`: first take a snapshot that expires after this time, such as "1d". `dry_run`, for deletions and
    undelete: only report the changes. `allow`, for undelete and move: the accepted kinds of harm.
    """

    operation: Literal["delete", "delete-versions", "undelete", "copy", "move", "tag"]
    bucket: str = Field(max_length=255)
    keys: list[str] = Field([], max_length=NAMES_MAX)
    prefixes: list[str] = Field([], max_length=NAMES_MAX)
    rate: int = Field(0, ge=0, le=RATE_MAX)
    target_bucket: str = Field("", max_length=255)
    base: str = ""
    to: str = ""
    overwrite: bool = False
    defaults: bool = False
    tags: dict[str, str] = Field({}, max_length=50)
    remove_tags: list[str] = Field([], max_length=50)
    filter: FilterShape | None = None
    restorable: bool = False
    keep_undo: str | None = None
    dry_run: bool = False
    allow: list[str] = Field([])


class BucketRestoreShape(Shape):
    """A restore from `snapshot`, or to `time` (RFC 3339) in a versioned bucket. Without `keys` and `prefixes`, it
    covers the whole bucket. `delete_newer`: delete the keys that did not exist then. `dry_run`: only count and report
    the changes. `rate`: keys per second, 0 for no limit. `allow`: the accepted kinds of harm."""

    snapshot: str = Field("", max_length=255)
    time: str = Field("", max_length=64)
    keys: list[str] = Field([], max_length=NAMES_MAX)
    prefixes: list[str] = Field([], max_length=NAMES_MAX)
    delete_newer: bool = False
    allow: list[str] = Field([])
    dry_run: bool = False
    rate: int = Field(0, ge=0, le=RATE_MAX)


class CloneShape(Shape):
    """A clone of `snapshot` as the new bucket `target_bucket`. `rate`: keys per second, 0 for no limit."""

    snapshot: str = Field(min_length=1, max_length=255)
    target_bucket: str = Field(max_length=255)
    rate: int = Field(0, ge=0, le=RATE_MAX)


class KeyOutcomeShape(Shape):
    """What happened to a key, and why if it was skipped or failed."""

    key: str
    outcome: str
    reason: str


class JobSummaryShape(Shape):
    """A job. `state`: queued, running, succeeded, incomplete (some keys were skipped or failed), failed or cancelled.
    `total`: keys to process, null until they have been counted. `counts`: processed keys by outcome. `undo_snapshot`:
    the bucket before a restore. `error`: why the job failed or is waiting. `finished`: "" until it has finished.
    `snapshot`: the snapshot or backup that is restored. `bucket`: "*" for a repair of all known losses."""

    id: str
    operation: str
    bucket: str
    target_bucket: str
    snapshot: str
    undo_snapshot: str
    dry_run: bool
    submitter: str
    state: str
    cancelling: bool
    created: str
    finished: str
    total: int | None
    processed: int
    counts: dict[str, int]
    error: str


class JobReportShape(JobSummaryShape):
    """A job with its report. `problems`: the first 100 keys that were skipped, failed or have a warning. `changes`:
    the first 100 changes of a dry run. `harm`: a key fails if its harm is not allowed. `verifying`: a restore has made
    its changes, and reads the objects that needed none. `keys`, `prefixes`: the first 100 of each that were
    selected."""

    problems: list[KeyOutcomeShape]
    changes: list[KeyOutcomeShape]
    harm: list[HarmShape]
    verifying: bool
    keys: list[str]
    prefixes: list[str]


class JobsShape(Shape):
    """Unfinished jobs, then finished ones, each newest first. `next`: the `after` of the next page, "" at the end."""

    jobs: list[JobSummaryShape]
    next: str


def job_endpoints(jobs: Callable[[], "Jobs"]) -> list[Endpoint]:
    """Nodes with the metadata database serve them. `jobs()` loads the service."""

    def create(request: AdminRequest) -> JobReportShape:
        return job_report(jobs().submit(request.call, _job_request(request.body)))

    def listed(request: AdminRequest) -> JobsShape:
        query = request.query
        unfinished = _flag(query, "unfinished")
        found, following = jobs().page(request.call, query.get("after", ""), finished=not unfinished)
        found = [job for job in found if query.get("bucket", "") in ("", job.bucket, job.target_bucket)]
        return JobsShape(jobs=[JobSummaryShape(**_summary(job)) for job in found], next=following)

    def get(request: AdminRequest) -> JobReportShape:
        return job_report(jobs().get(request.call, request.path_parameters["job"], _wait_s(request.query)))

    def cancel(request: AdminRequest) -> JobReportShape:
        return job_report(jobs().cancel(request.call, request.path_parameters["job"]))

    per_key = "the S3 permissions of the same requests for each key"
    filters = {
        "bucket": "only jobs on this bucket",
        "unfinished": "true: no finished jobs",
        "after": "`next` of a page",
    }
    wait = {"wait": f"seconds to wait for the job to finish, at most {_WAIT_SECONDS_MAX}"}
    # The console deletes, copies and moves through jobs, also for users whose policies deny admin:*.
    own: dict[str, Any] = {"s3_permissions": _OWN_JOBS, "deniable": False}
    creating: dict[str, Any] = {
        "body": NewJobShape,
        "response": JobReportShape,
        "status": 201,
        "s3_permissions": per_key,
        "deniable": False,
    }
    creating["resource"] = _job_resource
    return [
        Endpoint("POST", "/jobs", "CreateJob", "Delete, undelete, copy, move or tag many objects.", create, **creating),
        Endpoint("GET", "/jobs", "ListJobs", "List jobs.", listed, response=JobsShape, query=filters, **own),
        Endpoint(
            "GET", "/jobs/{job}", "GetJob", "Get a job and its report.", get, response=JobReportShape, query=wait, **own
        ),
        Endpoint("POST", "/jobs/{job}/cancel", "CancelJob", "Stop a job.", cancel, response=JobReportShape, **own),
        *_restore_endpoints(jobs),
    ]


def _job_resource(_: str, __: Mapping[str, str], body: Any) -> str:
    """It shows the reader of the audit log which bucket was changed, and how."""
    return "*" if body is None else f"arn:aws:zapfs:::buckets/{body.bucket}/jobs/{body.operation}"


def _restore_endpoints(jobs: Callable[[], "Jobs"]) -> list[Endpoint]:
    def restore(request: AdminRequest) -> JobReportShape:
        return job_report(
            jobs().submit(request.call, _restore_request(request.path_parameters["bucket"], request.body))
        )

    def clone(request: AdminRequest) -> JobReportShape:
        bucket, options = request.path_parameters["bucket"], request.body.model_dump()
        return job_report(jobs().submit(request.call, JobRequest(CLONE, bucket, prefixes=("",), **options)))

    def resource(_: str, path_parameters: Mapping[str, str], body: Any) -> str:
        return restore_arn(path_parameters["bucket"], "" if body is None else body.snapshot)

    common: dict[str, Any] = {"response": JobReportShape, "status": 201, "resource": resource}
    restoring = "Start a job that restores objects from a snapshot or to a point in time."
    cloning = "Start a job that clones a snapshot into a new bucket."
    return [
        Endpoint(
            "POST", "/buckets/{bucket}/restore", "RestoreBucket", restoring, restore, body=BucketRestoreShape, **common
        ),
        Endpoint("POST", "/buckets/{bucket}/clone", "CloneSnapshot", cloning, clone, body=CloneShape, **common),
    ]


def _job_request(body: NewJobShape) -> JobRequest:
    for option, operations in _OPTIONS.items():
        if getattr(body, option) and body.operation not in operations:
            raise CommandRefused(
                "InvalidInput", f"{option} applies only to {', '.join(operations)}, not to {body.operation}"
            )
    fields: dict[str, Any] = {name: tuple(value) if isinstance(value, list) else value for name, value in body}
    if body.operation in (COPY, MOVE):
        fields["target_bucket"] = body.target_bucket or body.bucket
    if body.filter is not None and body.keys:
        raise CommandRefused("InvalidInput", "filter applies only to prefixes, not to single keys")
    fields["filter"] = {} if body.filter is None else asdict(search_filter(body.filter))
    fields["allow"] = allowed_kinds(body.allow)
    fields["keep_undo_ms"] = duration_ms("keep_undo", fields.pop("keep_undo"))
    return JobRequest(**fields)


def _restore_request(bucket: str, body: BucketRestoreShape) -> JobRequest:
    if bool(body.snapshot) == bool(body.time):
        raise CommandRefused("InvalidInput", "Specify either a snapshot or a time.")
    return JobRequest(
        RESTORE,
        bucket,
        tuple(body.keys),
        tuple(body.prefixes) if body.keys or body.prefixes else ("",),
        body.rate,
        snapshot=body.snapshot,
        at_ms=_time_ms(body.time) if body.time else 0,
        delete_newer=body.delete_newer,
        dry_run=body.dry_run,
        allow=allowed_kinds(body.allow),
    )


def _time_ms(text: str) -> int:
    try:
        return parse_time_ms(text)
    except ValueError as error:
        raise CommandRefused("InvalidInput", f"The time {error}.") from error


def _flag(query: Mapping[str, str], name: str) -> bool:
    text = query.get(name, "false").lower()
    if text not in ("true", "false"):
        raise CommandRefused("InvalidInput", f"{name} must be true or false")
    return text == "true"


def _wait_s(query: Mapping[str, str]) -> float:
    try:
        seconds = float(query.get("wait", 0))
    except ValueError:
        seconds = math.nan
    if not 0 <= seconds <= _WAIT_SECONDS_MAX:
        raise CommandRefused("InvalidInput", f"wait must be 0 to {_WAIT_SECONDS_MAX} seconds")
    return seconds


def _summary(job: JobStatus) -> dict[str, Any]:
    same = ("operation", "bucket", "target_bucket", "snapshot", "undo_snapshot", "dry_run", "state", "error")
    processed = sum(job.counts.values())  # it includes keys that were written after the count
    return {name: getattr(job, name) for name in same} | {
        "id": job.job_id,
        "submitter": job.arn,
        "cancelling": job.cancelling and not job.is_finished,
        "created": iso_time_or_empty(job.created_ms),
        "finished": iso_time_or_empty(job.finished_ms),
        "total": max(job.total, processed) if job.counted else None,
        "processed": processed,
        "counts": dict(job.counts),
    }


def job_report(job: JobStatus) -> JobReportShape:
    """The response for one job."""
    return JobReportShape(
        **_summary(job),
        problems=_outcomes(job.problems),
        changes=_outcomes(job.changes),
        harm=harm_shapes(job.harm),
        verifying=job.is_verifying,
        keys=list(job.request.keys[:_SHOWN_MAX]) if job.request else [],
        prefixes=list(job.request.prefixes[:_SHOWN_MAX]) if job.request else [],
    )


def _outcomes(reports: tuple[KeyReport, ...]) -> list[KeyOutcomeShape]:
    return [KeyOutcomeShape(**report._asdict()) for report in reports]
