"""The durable jobs of the admin API (docs/jobs.md) that delete, copy or move objects, as the console shows them."""

from collections.abc import Mapping, Sequence
from typing import Any, Final, NamedTuple
from urllib.parse import quote, urlencode

from app.api.admin.console.texts import say
from app.api.admin.console.visit import ApiError, Visit
from app.core.errors import Unavailable

_PATIENCE_SECONDS: Final = 2  # small jobs end before the page is sent
_OPERATIONS: Final = {
    "delete": "delete",
    "erase": "delete-versions",
    "undelete": "undelete",
    "copy": "copy",
    "move": "move",
}
"""By the console's names of actions."""
_ACTIONS: Final = {operation: action for action, operation in _OPERATIONS.items()}
_NOT_DONE: Final = ("skipped", "failed")


class Job(NamedTuple):
    """`action`: its texts are objects.jobs.<action>. `total`: objects to do, 0 if unknown. `done` counts those that
    failed too. `failures`: the first (key, reason). `error`: why it ended before all was done, or is waiting."""

    id: str
    bucket: str
    action: str
    total: int
    done: int
    failed: int
    failures: Sequence[tuple[str, str]]
    error: str
    stopping: bool
    ended: bool

    @classmethod
    def of(cls, job: Mapping[str, Any]) -> "Job":
        """From the JSON of the admin API."""
        return cls(
            job["id"],
            job["bucket"],
            _ACTIONS[job["operation"]],
            job["total"] or 0,
            job["processed"],
            sum(job["counts"].get(outcome, 0) for outcome in _NOT_DONE),
            [(each["key"], each["reason"]) for each in job.get("problems", ())],
            say("objects.jobs.stopped") if job["state"] == "cancelled" else job["error"],
            job["cancelling"],
            bool(job["finished"]),
        )

    @property
    def succeeded(self) -> int:
        """The objects that were done without a failure."""
        return self.done - self.failed

    def told(self) -> dict[str, Any]:
        """What scripts show."""
        return {"done": self.done, "total": self.total, "failed": self.failed, "ended": self.ended}


def start(visit: Visit, action: str, request: Mapping[str, Any]) -> Job:
    """Submit a job, and wait a moment for its end. Raises ApiError, Unavailable."""
    job = visit.admin("POST", "/v1/jobs", {"operation": _OPERATIONS[action], **request})
    try:
        return Job.of(visit.admin("GET", f"{_path(job['id'])}?wait={_PATIENCE_SECONDS}"))
    except (ApiError, Unavailable):
        return Job.of(job)  # it runs all the same, so an error page would invite a second one


def find(visit: Visit, bucket: str, job_id: str) -> Job:
    """A job of the user. Raises ApiError, Unavailable."""
    try:
        job = visit.admin("GET", _path(job_id)) if job_id.isalnum() else None
    except ApiError as error:
        if error.code != "NoSuchEntity":
            raise
        job = None
    if job is None or not _is_shown(visit, bucket, job):
        raise ApiError(404, "NoSuchJob", say("objects.jobs.missing"))
    return Job.of(job)


def stop(visit: Visit, job: Job) -> None:
    """Cancel a job, unless it has ended. Raises ApiError, Unavailable."""
    if not job.ended:
        visit.admin("POST", f"{_path(job.id)}/cancel")


def running(visit: Visit, bucket: str) -> list[Job]:
    """The user's jobs in a bucket that have not ended. They are only a notice on the list of objects, which must also
    work for users whose policies deny the admin API, and with gateways of an older release."""
    try:
        found = visit.admin_all(f"/v1/jobs?{urlencode({'bucket': bucket, 'unfinished': 'true'})}")["jobs"]
    except (ApiError, Unavailable):
        return []
    return [Job.of(job) for job in found if _is_shown(visit, bucket, job)]


def _path(job_id: str) -> str:
    return f"/v1/jobs/{quote(job_id, safe='')}"


def _is_shown(visit: Visit, bucket: str, job: Mapping[str, Any]) -> bool:
    """Administrators also get the jobs of other users, and there are operations without a page."""
    return (job["submitter"], job["bucket"]) == (visit.caller.identity.arn, bucket) and job["operation"] in _ACTIONS
