"""Deletes, copies, moves and tags selected objects. A confirmation page precedes the job that does the work."""

from typing import Any, Final, NamedTuple
from urllib.parse import parse_qsl, quote, urlencode

from flask import request

from app.api.console.context import ApiError, ConsoleContext
from app.api.console.objects import jobs, names, searches
from app.api.console.objects.coverage import Coverage, coverage_of
from app.api.console.objects.index import list_address, versioning
from app.api.console.objects.jobs import JobView
from app.api.console.objects.listings import ROWS, ListingScope, list_versions
from app.api.console.objects.selections import Selection
from app.api.console.texts import say, texts_below

_BUCKETS_OFFERED: Final = 200
_REPEATED_FIELDS: Final = ("bucket", "to", "do", "replace", "defaults", "allow")  # besides the selection
_SCATTERED_KEYS_MAX: Final = 50  # the size of each costs a request


def ask_before_deleting(console: ConsoleContext, bucket: str, error: str = "", job: Any = None) -> Any:
    """The page that says what will be deleted. Its script counts what is in folders. `job`: a dry run."""
    selection = _chosen(bucket)
    too_many = selection.nested and len(selection.keys) > _SCATTERED_KEYS_MAX
    found = None if too_many else _sum(selection._replace(folders=()).pages(console))
    state = versioning(console, bucket, denied="Unknown")
    kept = Coverage() if state == "Enabled" else coverage_of(console, selection)
    return _confirmation(
        console, "objects/delete.html", selection, found=found, versioning=state, kept=kept, error=error, job=job
    )


def count_folder(console: ConsoleContext, bucket: str) -> Any:
    """One step of the sum of a folder: {objects, bytes, mark, migrating}. With `versions`, of all versions. With `key`
    instead of `prefix`, of the versions of that key."""
    if "key" in request.args:
        return _count_versions(console, bucket, request.args["key"], request.args.get("mark", ""))
    step = searches.folder_sizes(console, bucket, request.args.get("prefix", ""), request.args.get("mark", ""))
    objects, size, old, old_size = (
        sum(each[name] or 0 for each in step["folders"])
        for name in ("objects", "bytes", "noncurrent_versions", "noncurrent_bytes")
    )
    if "versions" in request.args:
        objects, size = objects + old, size + old_size
    return {"objects": objects, "bytes": size, "mark": step["cursor"], "migrating": step["migrating"]}


def _count_versions(console: ConsoleContext, bucket: str, key: str, mark: str) -> dict[str, Any]:
    page = list_versions(console, ListingScope(bucket, key), mark, ROWS)
    own = [each for each in page.found if each.key == key]
    sizes = [each.size for each in own if not each.deleted]
    following = page.mark if len(own) == len(page.found) else ""  # otherwise longer names follow
    return {"objects": len(sizes), "bytes": sum(sizes), "mark": following, "migrating": False}


def ask_before_emptying(console: ConsoleContext, bucket: str, error: str = "") -> Any:
    """The page on which the user types the name of the bucket."""
    held = bool(list_versions(console, ListingScope(bucket), rows=1).found)
    return console.page("objects/empty.html", bucket=bucket, held=held, error=error)


def empty(console: ConsoleContext, bucket: str) -> Any:
    """Delete all versions of all objects."""
    if request.form.get("name", "").strip() != bucket:
        return ask_before_emptying(console, bucket, say("objects.emptying.wrong_name"))
    return _run(console, Selection(bucket, "", (), [""]), "erase")


def ask_for_tags(console: ConsoleContext, bucket: str, error: str = "") -> Any:
    """The form with the tags to set and to remove."""
    return _confirmation(console, "objects/tag.html", _chosen(bucket), error=error)


def tag(console: ConsoleContext, bucket: str) -> Any:
    """Set and remove tags of the selection."""
    try:
        tags = {key: value or "" for key, value in searches.pairs_of(request.form.get("tags", "")).items()}
    except ValueError as error:
        return ask_for_tags(console, bucket, f"{say('objects.tagging.set')} {error}.")
    removed = [line.strip() for line in request.form.get("remove", "").splitlines() if line.strip()]
    if not tags and not removed:
        return ask_for_tags(console, bucket, say("objects.tagging.nothing"))
    return _run(console, _chosen(bucket), "tag", tags=tags, remove_tags=removed)


def delete(console: ConsoleContext, bucket: str) -> Any:
    """Delete the selection; with `erase` in the form, all versions of it. `restorable`: the page promised that
    versioning keeps the objects. `dry_run`: show the page again, with the report of a dry run."""
    if "dry_run" in request.form:
        operation = "delete-versions" if "erase" in request.form else "delete"
        job = jobs.submit(console, "/v1/jobs", {"operation": operation, "dry_run": True, **_selected(_chosen(bucket))})
        return ask_before_deleting(console, bucket, job=job)
    if "erase" in request.form:
        return _run(console, _chosen(bucket), "erase")
    if "restorable" in request.form and versioning(console, bucket) != "Enabled":
        return ask_before_deleting(console, bucket, say("objects.deleting.versioning_changed"))
    return _run(console, _chosen(bucket), "delete", restorable="restorable" in request.form)


def undelete(console: ConsoleContext, bucket: str) -> Any:
    """Delete the markers that hide the deleted objects of the selection."""
    return _run(console, _chosen(bucket), "undelete")


def ask_where_to_copy(console: ConsoleContext, bucket: str) -> Any:
    """The form with the new place of what was chosen."""
    selection = _chosen(bucket)
    return _copy_form(console, selection, bucket, selection.single or selection.prefix)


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


def copy(console: ConsoleContext, bucket: str) -> Any:
    """Copy or move the selection."""
    selection = _chosen(bucket)
    target, to, base = _destination(selection)
    if (selection.single and not to) or (target == bucket and to.startswith(tuple(selection.folders))):
        error = say("objects.copying.into_itself") if to else say("objects.copying.no_name")
        return _copy_form(console, selection, target, to, error)
    action = "move" if request.form.get("do") == "move" else "copy"
    choices = {"overwrite": "replace" in request.form, "defaults": "defaults" in request.form}
    return _run(console, selection, action, target_bucket=target, base=base, to=to, **choices)


def _chosen(bucket: str) -> Selection:
    selection = Selection.of_form(bucket)
    # A search without conditions matches the whole bucket, which is emptied only after its name was typed.
    if not (searches.conditions_in(selection.search) if selection.matching else selection.keys or selection.folders):
        raise ApiError(400, "Nothing", say("objects.nothing_chosen"))
    return selection


def _sum(pages: Any) -> tuple[int, int]:
    """(objects, bytes)."""
    sizes = [each.size for page in pages for each in page]
    return len(sizes), sum(sizes)


def _copy_form(console: ConsoleContext, selection: Selection, target: str, to: str, error: str = "") -> Any:
    try:
        buckets = [each["Name"] for each in console.s3.list_buckets(MaxBuckets=_BUCKETS_OFFERED)["Buckets"]]
    except Exception as refused:
        if getattr(refused, "response", None) is None:
            raise
        buckets = []  # the person may know the name anyway
    return _confirmation(console, "objects/copy.html", selection, buckets=buckets, target=target, to=to, error=error)


def _confirmation(console: ConsoleContext, template: str, selection: Selection, **values: object) -> Any:
    return console.page(
        template,
        bucket=selection.bucket,
        selection=selection,
        conditions=searches.conditions_in(selection.search),
        back=_origin(selection),
        names=names,
        texts=texts_below("objects.script"),
        **values,
    )


def _origin(selection: Selection) -> str:
    """The address of the page on which the selection was made."""
    if not selection.search:
        return list_address(selection.bucket, selection.prefix)
    query = urlencode([("prefix", selection.prefix), *parse_qsl(selection.search)])
    return f"/console/buckets/{selection.bucket}/search?{query}"


def _selected(selection: Selection) -> dict[str, Any]:
    chosen: dict[str, Any] = {"bucket": selection.bucket, "keys": [*selection.keys], "prefixes": [*selection.folders]}
    if selection.matching:
        wanted = searches.filter_of(searches.conditions_in(selection.search))
        chosen |= {"prefixes": [selection.prefix], "filter": wanted}
    return chosen


def _run(console: ConsoleContext, selection: Selection, action: str, **options: object) -> Any:
    if allowed := request.form.getlist("allow"):  # gateways of 0.3.0 reject the field
        options["allow"] = allowed
    # These keys stay in the selection, because its size decides whether a destination is a name or a folder.
    completed = {names.received(name) for name in request.form.getlist("completed")}
    remaining = selection._replace(keys=[key for key in selection.keys if key not in completed])
    job = jobs.start(console, action, _selected(remaining) | options)
    if not all(each["allowed"] for each in job.harm):
        kept = [(name, value) for name in _REPEATED_FIELDS for value in request.form.getlist(name)]
        kept += [("completed", names.sent(key)) for key in sorted(completed.union(job.completed(remaining.keys)))]
        report = _job_address(job, selection.prefix)
        return _confirmation(console, "objects/consent.html", selection, job=job, kept=kept, report=report)
    is_done = job.ended and not job.failed and not job.error
    address = _origin(selection) if is_done else _job_address(job, selection.prefix)
    recovery = {name: request.form[name] for name in ("restorable", "snapshot") if name in request.form}
    if recovery and action == "delete":
        address += f"{'&' if '?' in address else '?'}{urlencode(recovery)}"
    return console.go(address, f"objects_{action}" if is_done else "")


def _job_address(job: JobView, prefix: str) -> str:
    return f"/console/buckets/{job.bucket}/job?id={job.id}" + (f"&prefix={quote(prefix, safe='/')}" if prefix else "")
