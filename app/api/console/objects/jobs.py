"""The durable jobs of the admin API (docs/reference/jobs.md) that delete, copy or move objects, as the console shows
them."""

from collections.abc import Mapping, Sequence
from typing import Any, Final, NamedTuple
from urllib.parse import urlencode

from app.api.console.context import ApiError, ConsoleContext
from app.api.console.texts import say
from app.core.errors import Unavailable

_PATIENCE_SECONDS: Final = 2  # small jobs end before the page is sent
_CONSENT_SECONDS: Final = 15  # the response can ask for consent only if the job has found its harm by then
_OPERATIONS: Final = {
    "delete": "delete",
    "erase": "delete-versions",
    "undelete": "undelete",
    "copy": "copy",
    "move": "move",
    "tag": "tag",
}
"""By the console's names of actions."""
_ACTIONS: Final = {operation: action for action, operation in _OPERATIONS.items()}
_NOT_DONE: Final = ("skipped", "failed")


class JobView(NamedTuple):
    """A job as the console displays it.

    `action`: its texts are objects.jobs.<action>. `done` counts the objects that failed too.
    `error`: why it ended before all was done, or is waiting. `problems`: the first keys that were skipped or failed.
    """

    id: str
    bucket: str
    action: str
    done: int
    failed: int
    error: str
    ended: bool
    harm: Sequence[Mapping[str, Any]]
    problems: Sequence[str]

    @classmethod
    def of(cls, job: Mapping[str, Any]) -> "JobView":
        """From the JSON of the admin API."""
        return cls(
            job["id"],
            job["bucket"],
            _ACTIONS[job["operation"]],
            job["processed"],
            sum(job["counts"].get(outcome, 0) for outcome in _NOT_DONE),
            say("jobs.stopped") if job["state"] == "cancelled" else job["error"],
            bool(job["finished"]),
            job.get("harm", ()),
            [each["key"] for each in job.get("problems", ())],
        )

    def completed(self, keys: Sequence[str]) -> list[str]:
        """Those of the job's keys that are known to need no repetition."""
        is_known = self.ended and not self.error and len(self.problems) == self.failed
        return [key for key in keys if key not in self.problems] if is_known else []

    @property
    def succeeded(self) -> int:
        """The objects that were done without a failure."""
        return self.done - self.failed


def submit(console: ConsoleContext, path: str, content: Mapping[str, Any], seconds: int = _PATIENCE_SECONDS) -> Any:
    """Submit a job, and wait a moment for its end. Returns its JSON. Raises ApiError, Unavailable."""
    job = console.admin("POST", path, content)
    try:
        return console.admin("GET", f"/v1/jobs/{job['id']}?wait={seconds}")
    except (ApiError, Unavailable):
        return job  # it runs anyway, so an error page would invite a second one


def start(console: ConsoleContext, action: str, request: Mapping[str, Any]) -> JobView:
    """As `submit`, for an action on objects."""
    may_need_consent = action in ("undelete", "move") and not request.get("prefixes")
    seconds = _CONSENT_SECONDS if may_need_consent else _PATIENCE_SECONDS
    return JobView.of(submit(console, "/v1/jobs", {"operation": _OPERATIONS[action], **request}, seconds))


def running(console: ConsoleContext, bucket: str) -> list[JobView]:
    """The user's jobs in a bucket that have not ended. They are only a notice on the list of objects, which must also
    work for users whose policies deny the admin API, and with gateways of an older release."""
    try:
        found = console.admin_all(f"/v1/jobs?{urlencode({'bucket': bucket, 'unfinished': 'true'})}")["jobs"]
    except (ApiError, Unavailable):
        return []
    return [JobView.of(job) for job in found if _is_shown(console, bucket, job)]


def _is_shown(console: ConsoleContext, bucket: str, job: Mapping[str, Any]) -> bool:
    """Administrators also get the jobs of other users, and there are operations without a page."""
    if job["dry_run"]:
        return False
    return (job["submitter"], job["bucket"]) == (console.caller.identity.arn, bucket) and job["operation"] in _ACTIONS
