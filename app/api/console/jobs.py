"""The list of jobs and the page of one job. Manual: docs/reference/jobs.md"""

from collections.abc import Mapping, Sequence
from typing import Any, Final
from urllib.parse import quote, urlencode

from flask import request

from app.api.console.context import ApiError, ConsoleContext
from app.api.console.objects import names
from app.api.console.objects.index import list_address
from app.api.console.operations.forms import refusals_shown_on, text
from app.api.console.texts import say

_ROWS: Final = 25  # finished jobs after which no further page is read
_UNFINISHED_MAX: Final = 64  # all that one account can have
_PAGES_MAX: Final = 10  # a page of the API can consist of jobs that the user may not see


def show_jobs(console: ConsoleContext) -> Any:
    """The jobs that the user may see: the unfinished ones, then a page of finished ones."""
    found, following = list[Mapping[str, Any]](), request.args.get("after", "")
    for _ in range(_PAGES_MAX):
        page = console.admin("GET", f"/v1/jobs?{urlencode({'after': following})}")
        found, following = found + page["jobs"], page["next"]
        if not following or len(found) >= _ROWS:
            break
    unfinished = [job for job in found if not job["finished"]]
    shown = unfinished[:_UNFINISHED_MAX] + [job for job in found if job["finished"]]
    return console.page("jobs/list.html", jobs=shown, omitted=len(found) - len(shown), following=following)


@refusals_shown_on(show_jobs)
def cancel_job(console: ConsoleContext) -> Any:
    """Cancel a job of the list."""
    console.admin("POST", f"/v1/jobs/{_find(console, text('which'))['id']}/cancel")
    return console.go("/console/jobs", "job_cancelled")


def show_job(console: ConsoleContext, bucket: str) -> Any:
    """The progress and the report. In the address: `prefix`, the folder to return to, and `key` and `folder`, the
    selection of a restore, to which its undo is limited. The API does not report the selection."""
    job = _find(console, request.args.get("id", ""), bucket)
    prefix = request.args.get("prefix", "")
    changed = job["target_bucket"] if job["operation"] in ("clone", "backup-restore") else bucket
    selected = [(field, value) for field in ("key", "folder") for value in request.args.getlist(field)]
    return console.page(
        "jobs/job.html",
        job=job,
        prefix=prefix,
        selected=selected,
        back="/console/buckets"
        if bucket == "*" or not console.rights.may_open(changed, prefix)
        else list_address(changed, prefix),
        names=names,
    )


def stop_job(console: ConsoleContext, bucket: str) -> Any:
    """Cancel a job on its own page."""
    job = _find(console, request.args.get("id", ""), bucket)
    console.admin("POST", f"/v1/jobs/{job['id']}/cancel")
    return console.go(job_address(job, [pair for pair in request.args.items(multi=True) if pair[0] != "id"]))


def job_address(job: Mapping[str, Any], more: Sequence[tuple[str, str]] = ()) -> str:
    """The page of a job. `more`: see `show_job`."""
    return f"/console/buckets/{job['bucket']}/job?{urlencode([('id', job['id']), *more], quote_via=quote)}"


def _find(console: ConsoleContext, job_id: str, bucket: str = "") -> Any:
    try:
        job = console.admin("GET", f"/v1/jobs/{job_id}") if job_id.isascii() and job_id.isalnum() else None
    except ApiError as error:
        if error.code != "NoSuchEntity":
            raise
        job = None
    if job is None or bucket not in ("", job["bucket"]):
        raise ApiError(404, "NoSuchJob", say("jobs.missing"))
    return job
