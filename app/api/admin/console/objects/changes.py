"""Deletes, copies and moves selected objects. A confirmation page precedes the job that does the work."""

from typing import Any, Final, NamedTuple
from urllib.parse import quote

from flask import request

from app.api.admin.console.objects import jobs, names
from app.api.admin.console.objects.index import list_address, versioning
from app.api.admin.console.objects.jobs import Job
from app.api.admin.console.objects.listings import Place, list_objects, list_versions
from app.api.admin.console.objects.selections import Selection
from app.api.admin.console.texts import say, texts_below
from app.api.admin.console.visit import ApiError, Visit

_BUCKETS_OFFERED: Final = 200


def ask_before_deleting(visit: Visit, bucket: str) -> Any:
    """The page that says what will be deleted. Its script counts what is in folders."""
    selection = _chosen(bucket)
    return visit.page(
        "objects/delete.html",
        bucket=bucket,
        selection=selection,
        found=_sum(page for page in selection._replace(folders=()).pages(visit)),
        versioning=versioning(visit, bucket),
        back=list_address(bucket, selection.prefix),
        names=names,
        texts=texts_below("objects.script"),
    )


def count_folder(visit: Visit, bucket: str) -> Any:
    """A few pages of a folder, counted: {objects, bytes, mark}. With `versions`, all versions."""
    place, mark = Place(bucket, request.args.get("prefix", "")), request.args.get("mark", "")
    objects = size = 0
    for _ in range(5):
        page = (list_versions if "versions" in request.args else list_objects)(visit, place, mark)
        objects, size, mark = objects + len(page.found), size + sum(each.size for each in page.found), page.mark
        if not mark:
            break
    return {"objects": objects, "bytes": size, "mark": mark}


def delete(visit: Visit, bucket: str) -> Any:
    """Delete the selection; with `erase` in the form, all versions of it."""
    return _run(visit, _chosen(bucket), "erase" if "erase" in request.form else "delete")


def undelete(visit: Visit, bucket: str) -> Any:
    """Delete the markers that hide the deleted objects of the selection."""
    return _run(visit, _chosen(bucket), "undelete")


def ask_where_to_copy(visit: Visit, bucket: str) -> Any:
    """The form with the new place of what was chosen."""
    selection = _chosen(bucket)
    return _copy_form(visit, selection, bucket, selection.single or selection.prefix)


class _Destination(NamedTuple):
    """Where a selection is copied to: `to` replaces `base` at the start of each key."""

    bucket: str
    to: str
    base: str


def _destination(selection: Selection) -> _Destination:
    """A single object or folder gets the name in the field `to`. Several go into the folder `to`, and so does a single
    object if `to` ends with a slash."""
    bucket, to = request.form.get("bucket", "").strip() or selection.bucket, request.form.get("to", "")
    one = selection.single
    if one and not one.endswith("/"):
        if not to.endswith("/"):
            return _Destination(bucket, to, one)
        return _Destination(bucket, ("" if to == "/" else to) + one.rpartition("/")[2], one)
    if to == "/" and not one:
        to = ""
    return _Destination(bucket, f"{to}/" if to and not to.endswith("/") else to, one or selection.prefix)


def copy(visit: Visit, bucket: str) -> Any:
    """Copy or move the selection."""
    selection = _chosen(bucket)
    target, to, base = _destination(selection)
    if (selection.single and not to) or (target == bucket and to.startswith(tuple(selection.folders))):
        error = say("objects.copying.into_itself") if to else say("objects.copying.no_name")
        return _copy_form(visit, selection, target, to, error)
    action = "move" if request.form.get("do") == "move" else "copy"
    choices = {"overwrite": "replace" in request.form, "defaults": "defaults" in request.form}
    return _run(visit, selection, action, target_bucket=target, base=base, to=to, **choices)


def _chosen(bucket: str) -> Selection:
    selection = Selection.of_form(bucket)
    if not selection.keys and not selection.folders:
        raise ApiError(400, "Nothing", say("objects.nothing_chosen"))
    return selection


def _sum(pages: Any) -> tuple[int, int]:
    """(objects, bytes)."""
    sizes = [each.size for page in pages for each in page]
    return len(sizes), sum(sizes)


def _copy_form(visit: Visit, selection: Selection, target: str, to: str, error: str = "") -> Any:
    try:
        buckets = [each["Name"] for each in visit.s3.list_buckets(MaxBuckets=_BUCKETS_OFFERED)["Buckets"]]
    except Exception as refused:
        if getattr(refused, "response", None) is None:
            raise
        buckets = []  # the person may know the name all the same
    return visit.page(
        "objects/copy.html",
        bucket=selection.bucket,
        selection=selection,
        buckets=buckets,
        target=target,
        to=to,
        error=error,
        back=list_address(selection.bucket, selection.prefix),
        names=names,
    )


def _run(visit: Visit, selection: Selection, action: str, **options: object) -> Any:
    chosen = {"bucket": selection.bucket, "keys": [*selection.keys], "prefixes": [*selection.folders]}
    job = jobs.start(visit, action, chosen | options)
    if job.ended and not job.failed and not job.error:
        return visit.go(list_address(selection.bucket, selection.prefix), f"objects_{action}")
    return visit.go(_job_address(job, selection.prefix))


def _job_address(job: Job, prefix: str) -> str:
    return f"/console/buckets/{job.bucket}/job?id={job.id}" + (f"&prefix={quote(prefix, safe='/')}" if prefix else "")
