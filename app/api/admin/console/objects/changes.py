"""Deletes, copies and moves selected objects. A confirmation page precedes the job that does the work."""

from collections.abc import Callable, Container, Sequence
from functools import partial
from itertools import chain
from typing import Any, Final, NamedTuple
from urllib.parse import quote

import gevent.pool
from flask import request

from app.api.admin.console.objects import jobs, names
from app.api.admin.console.objects.copies import copy_object, delete_each, move_object, rename_object
from app.api.admin.console.objects.index import list_address, versioning
from app.api.admin.console.objects.jobs import Job
from app.api.admin.console.objects.listings import Found, Place, hiding_markers, list_objects, list_versions
from app.api.admin.console.objects.selections import Selection
from app.api.admin.console.texts import say, texts_below
from app.api.admin.console.visit import ApiError, Visit
from app.core.errors import StoreError

_COPIES_AT_ONCE: Final = 4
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
    selection, erase = _chosen(bucket), "erase" in request.form

    def work(job: Job) -> None:
        if not erase:
            _delete(visit, job, bucket, [(key, "") for key in selection.keys])
            selection_of_folders = selection._replace(keys=())
            for page in selection_of_folders.pages(visit):
                _delete(visit, job, bucket, [(each.key, "") for each in page])
            return
        for page in selection.pages_of_versions(visit):
            _delete(visit, job, bucket, [(each.key, each.version) for each in page])

    return _run(visit, selection, "erase" if erase else "delete", work)


def undelete(visit: Visit, bucket: str) -> Any:
    """Delete the markers that hide the deleted objects of the selection."""
    selection = _chosen(bucket)

    def work(job: Job) -> None:
        for key, markers in hiding_markers(selection.pages_of_versions(visit)):
            failures = delete_each(visit, bucket, [(key, marker) for marker in markers])
            job.count(1, failures[:1] if markers else [(key, say("objects.versions.only_markers"))])
        if not job.done:
            raise ApiError(400, "Nothing", say("objects.versions.none_deleted"))

    return _run(visit, selection, "undelete", work)


def ask_where_to_copy(visit: Visit, bucket: str) -> Any:
    """The form with the new place of what was chosen."""
    selection = _chosen(bucket)
    return _copy_form(visit, selection, bucket, selection.single or selection.prefix)


class _Destination(NamedTuple):
    """Where a selection is copied to: `to` replaces the first `cut` characters of each key."""

    bucket: str
    to: str
    cut: int

    def key_of(self, key: str) -> str:
        return self.to + key[self.cut :]

    def is_in(self, selection: Selection, key: str) -> bool:
        """Whether the copy of `key` would itself be selected: it could replace an object that has not been moved yet,
        or be moved a second time."""
        new = self.key_of(key)
        return self.bucket == selection.bucket and (new in selection.keys or new.startswith(tuple(selection.folders)))


def _destination(selection: Selection) -> _Destination:
    """A single object or folder gets the name in the field `to`. Several go into the folder `to`, and so does a single
    object if `to` ends with a slash."""
    bucket, to = request.form.get("bucket", "").strip() or selection.bucket, request.form.get("to", "")
    one = selection.single
    if one and not one.endswith("/"):
        if not to.endswith("/"):
            return _Destination(bucket, to, len(one))
        return _Destination(bucket, ("" if to == "/" else to) + one.rpartition("/")[2], len(one))
    if to == "/" and not one:
        to = ""
    return _Destination(bucket, f"{to}/" if to and not to.endswith("/") else to, len(one or selection.prefix))


def copy(visit: Visit, bucket: str) -> Any:
    """Copy or move the selection."""
    selection = _chosen(bucket)
    destination = _destination(selection)
    target, to, _ = destination
    if (selection.single and not to) or (target == bucket and to.startswith(tuple(selection.folders))):
        error = say("objects.copying.into_itself") if to else say("objects.copying.no_name")
        return _copy_form(visit, selection, target, to, error)
    moves = request.form.get("do") == "move"
    transfer = partial(_transfer, visit, selection, destination, frozenset(request.form), moves)

    def work(job: Job) -> None:
        _refuse_overlap(visit, selection, destination)
        pool = gevent.pool.Pool(_COPIES_AT_ONCE)
        for page in selection.pages(visit):
            for failure in pool.imap_unordered(transfer, page):
                job.count(1, [failure] if failure else [])
        if not job.done:
            raise ApiError(404, "NoSuchKey", say("objects.head.missing"))

    return _run(visit, selection, "move" if moves else "copy", work)


def _refuse_overlap(visit: Visit, selection: Selection, destination: _Destination) -> None:
    """Raises ApiError, before anything is changed, if an object would be copied into the selection."""
    if destination.bucket != selection.bucket:
        return
    chosen = [*selection.keys, *selection.folders]
    folders = [
        folder
        for folder in selection.folders
        if destination.is_in(selection, folder) or any(name.startswith(destination.key_of(folder)) for name in chosen)
    ]
    below = (each.key for page in selection._replace(keys=(), folders=folders).pages(visit) for each in page)
    for key in chain(selection.keys, below):
        if destination.is_in(selection, key):
            raise ApiError(409, "Overlap", _overlap(key, destination))


def _overlap(key: str, destination: _Destination) -> str:
    new = destination.key_of(key)
    if new == key:
        return say("objects.copying.same_place")
    return say("objects.copying.overlap", name=names.shown(key), new=names.shown(new))


def _transfer(
    visit: Visit, selection: Selection, destination: _Destination, checked: Container[str], moves: bool, found: Found
) -> tuple[str, str] | None:
    """Copy or move one object. `checked`: the form's check boxes. Returns (key, reason) if it fails."""
    if destination.is_in(selection, found.key):  # written after the job began
        return found.key, _overlap(found.key, destination)
    bucket, target = selection.bucket, (destination.bucket, destination.key_of(found.key))
    headers, defaults = {} if "replace" in checked else {"if-none-match": "*"}, "defaults" in checked
    try:
        if not moves:
            copy_object(visit, (bucket, found.key, ""), target, headers, defaults=defaults)
        elif destination.bucket == bucket:
            rename_object(visit, bucket, found.key, target[1], "replace" in checked)
        else:
            move_object(visit, (bucket, found.key), found.etag, target, headers, defaults=defaults)
    except ApiError as error:
        if error.status == 412:
            return found.key, say("objects.copying.exists") if headers else say("objects.copying.source_changed")
        return found.key, error.message or error.code
    except StoreError as error:
        return found.key, str(error)
    return None


def show_job(visit: Visit, bucket: str) -> Any:
    """How far a job is."""
    job = jobs.find(visit, bucket, request.args.get("id", ""))
    if request.headers.get("Accept", "").startswith("application/json"):
        return job.told()
    back = list_address(bucket, request.args.get("prefix", ""))
    return visit.page(
        "objects/job.html", bucket=bucket, job=job, back=back, names=names, texts=texts_below("objects.script")
    )


def stop_job(visit: Visit, bucket: str) -> Any:
    """Stop a job before its next step."""
    job = jobs.find(visit, bucket, request.args.get("id", ""))
    job.stopping = True
    return visit.go(_job_address(job, request.args.get("prefix", "")))


def _chosen(bucket: str) -> Selection:
    selection = Selection.of_form(bucket)
    if not selection.keys and not selection.folders:
        raise ApiError(400, "Nothing", say("objects.nothing_chosen"))
    return selection


def _sum(pages: Any) -> tuple[int, int]:
    """(objects, bytes)."""
    sizes = [each.size for page in pages for each in page]
    return len(sizes), sum(sizes)


def _delete(visit: Visit, job: Job, bucket: str, objects: Sequence[tuple[str, str]]) -> None:
    if objects:
        job.count(len(objects), delete_each(visit, bucket, objects))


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


def _run(visit: Visit, selection: Selection, action: str, work: Callable[[Job], None]) -> Any:
    total = request.form.get("total", "")
    job = jobs.start(visit, selection.bucket, action, work, int(total) if total.isdecimal() and len(total) < 16 else 0)
    if job.ended.is_set() and not job.failed and not job.error:
        return visit.go(list_address(selection.bucket, selection.prefix), f"objects_{action}")
    return visit.go(_job_address(job, selection.prefix))


def _job_address(job: Job, prefix: str) -> str:
    return f"/console/buckets/{job.bucket}/job?id={job.id}" + (f"&prefix={quote(prefix, safe='/')}" if prefix else "")
