"""Restores a selection from a snapshot or to a time. The page of a dry run precedes the restore."""

from typing import Any, Final

from flask import request

from app.api.console.buckets.bucket_fields import of_bucket
from app.api.console.context import ApiError, ConsoleContext
from app.api.console.jobs import job_address
from app.api.console.objects import names
from app.api.console.objects.jobs import submit
from app.api.console.objects.selections import Selection
from app.api.console.operations.forms import text
from app.api.console.snapshots.index import address
from app.api.console.texts import say

_ADDRESS_CHARS_MAX: Final = 3_500  # proxies reject request lines of more than 4 to 8 KiB


@of_bucket
def preview(console: ConsoleContext, bucket: str) -> Any:
    """Start a dry run, and show its report with the button that restores."""
    selection = _selection(bucket)
    # Restoring a key that the snapshot lacks means deleting it. `switch`: the button that inverts the option.
    has_added = "added" in request.form
    delete_newer = has_added or ("delete_newer" in request.form) != ("switch" in request.form)
    return console.page(
        "snapshots/restore.html",
        bucket=bucket,
        selection=selection,
        job=_submit(console, selection, delete_newer=delete_newer, dry_run=True),
        delete_newer=delete_newer,
        has_added=has_added,
        source={name: text(name) for name in ("snapshot", "time")},
        back=address(bucket, text("snapshot"), selection.prefix),
        names=names,
    )


@of_bucket
def restore(console: ConsoleContext, bucket: str) -> Any:
    """Start the restore. Its page offers to undo it, for which the address carries the selection if it fits.
    `no_deletions`: the dry run showed none, so objects that were created since then are kept."""
    selection = _selection(bucket)
    delete_newer = "delete_newer" in request.form and "no_deletions" not in request.form
    job = _submit(console, selection, delete_newer=delete_newer, dry_run=False)
    folder = [("prefix", selection.prefix)]
    whole = job_address(job, folder + selection.fields()[1:])
    return console.go(whole if len(whole) <= _ADDRESS_CHARS_MAX else job_address(job, folder))


def _selection(bucket: str) -> Selection:
    """The field `below` is a prefix as the user typed it, and `added` a key that the snapshot lacks. An empty selection
    is rejected, because the API would restore the whole bucket."""
    if "below" in request.form:
        return Selection(bucket, "", [], [request.form["below"]])
    selection = Selection.of_form(bucket)
    added = [selection.prefix + names.received(name) for name in request.form.getlist("added")]
    selection = selection._replace(keys=[*selection.keys, *added])
    if not selection.keys and not selection.folders:
        raise ApiError(400, "Nothing", say("snapshots.restore.nothing_selected"))
    return selection


def _submit(console: ConsoleContext, selection: Selection, *, delete_newer: bool, dry_run: bool) -> Any:
    wanted = {
        "snapshot": text("snapshot"),
        "time": text("time"),
        "keys": [*selection.keys],
        "prefixes": [*selection.folders],
        "delete_newer": delete_newer,
        "dry_run": dry_run,
    }
    if allowed := request.form.getlist("allow"):  # gateways of 0.3.0 reject the field
        wanted["allow"] = allowed
    return submit(console, f"/v1/buckets/{selection.bucket}/restore", wanted)
