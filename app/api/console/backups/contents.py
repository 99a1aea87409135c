"""Browses a backup, and restores objects from it. The page of a dry run precedes the restore."""

from typing import Any, Final

from flask import request

from app.api.console.context import ConsoleContext
from app.api.console.jobs import job_address
from app.api.console.objects import names
from app.api.console.objects.jobs import submit
from app.api.console.operations.forms import refusals_shown_on, text

_ROWS: Final = 100
_PLACE: Final = ("destination", "name", "bucket", "prefix")


def show_contents(console: ConsoleContext) -> Any:
    """The buckets of a backup, or the objects of one bucket below a prefix."""
    place, versions = {name: request.values.get(name, "") for name in _PLACE}, "versions" in request.values
    query = {**place, "versions": versions, "after": request.args.get("after", ""), "limit": _ROWS}
    page = console.admin("POST", "/v1/server-backups/contents", query)
    place |= {"name": page["name"]} | ({"versions": "on"} if versions else {})
    return console.page("operations/backup_contents.html", contents=page, place=place, names=names)


@refusals_shown_on(show_contents)
def preview(console: ConsoleContext) -> Any:
    """Start a dry run, and show its report with the button that restores."""
    wanted = _wanted()
    job = submit(console, "/v1/server-backups/restore", wanted | {"dry_run": True})
    kept = (*_PLACE, "versions", "object", "target_bucket", "allow")
    fields = [(name, value) for name in kept for value in dict.fromkeys(request.form.getlist(name))]
    return console.page("operations/backup_restore.html", job=job, wanted=wanted, fields=fields, names=names)


@refusals_shown_on(show_contents)
def restore(console: ConsoleContext) -> Any:
    """Start the restore."""
    return console.go(job_address(submit(console, "/v1/server-backups/restore", _wanted())))


def _wanted() -> dict[str, Any]:
    """The field `object` is VERSION/KEY, from the button of a row. Without it, the whole prefix is restored."""
    wanted: dict[str, Any] = {name: text(name) for name in ("destination", "name", "bucket", "target_bucket")}
    wanted["allow"] = request.form.getlist("allow")
    if "object" not in request.form:
        return wanted | {"prefixes": [request.form.get("prefix", "")], "versions": "versions" in request.form}
    version_id, _, key = request.form["object"].partition("/")
    return wanted | {"keys": [names.received(key)], "version_id": version_id}
