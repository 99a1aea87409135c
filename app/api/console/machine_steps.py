"""Changes to disks and hosts, in two steps: a preview of the effect on redundancy and capacity, then the change."""

from collections.abc import Mapping
from typing import Any, Final, NamedTuple

from flask import request
from werkzeug.datastructures import MultiDict
from werkzeug.wrappers import Response

from app.api.console.context import ApiError, ConsoleContext
from app.api.console.machines import redundancy_level, tabs
from app.api.console.texts import say

_OF_CLUSTER: Final = ("add", "drain", "remove", "replace")
_OF_MACHINE: Final = ("disk-add", "disk-replace", "disk-remove")

_GIVING_UP: Final = ("remove", "replace", "disk-replace")
_TAKING_AWAY: Final = ("drain", "remove", "disk-remove")


class LayoutStep(NamedTuple):
    """A change. `what`: its name in addresses and texts. `path`, `body`: of the request to the admin API. `subjects`:
    the names of what changes."""

    what: str
    path: str
    body: Mapping[str, Any]
    subjects: list[str]


def show_step(console: ConsoleContext) -> Response:
    """What a change would mean, with the button that makes it. A change that is refused says why."""
    step = _step(request.args)
    missing, waiting = _missing(step), []
    if step.what == "replace":
        waiting = [one for one in console.admin("GET", "/v1/cluster/devices")["devices"] if one["state"] == "waiting"]
    preview, refusal = None, ""
    if not missing:
        try:
            preview = console.admin("POST", step.path, {**step.body, "dry_run": True})
        except ApiError as error:
            if error.status == 403:
                raise
            refusal = error.message or error.code
    level = redundancy_level(console) if preview and step.what in _TAKING_AWAY else "full"
    return console.page(
        "machines/step.html",
        tabs=tabs(console),
        step=step,
        fields=list(request.args.items(multi=True)),
        preview=preview,
        refusal=refusal,
        offers_loss=step.what in _GIVING_UP and "--lost" in refusal,
        missing=missing,
        level=level,
        waiting=waiting,
        candidates=console.admin("GET", "/v1/disks/candidates")["candidates"] if missing == "path" else [],
    )


def make_step(console: ConsoleContext) -> Response:
    """Make the change. The overview shows its progress."""
    step = _step(request.form)
    console.admin("POST", step.path, step.body)
    return console.go("/console/machines", f"machines_{step.what.replace('-', '_')}")


def _missing(step: LayoutStep) -> str:
    """What the person has to choose first: "path", "by", or "" for nothing."""
    if step.what == "disk-add" and not step.body["paths"]:
        return "path"
    return "by" if step.what == "replace" and not step.body["by"] else ""


def _step(given: "MultiDict[str, str]") -> LayoutStep:
    """The step that an address or a form describes. Raises ApiError."""
    what = given.get("what", "")
    lost = {"lost": True} if given.get("lost") and what in _GIVING_UP else {}
    if what in _OF_MACHINE:
        path = given.get("path", "").strip()
        body: dict[str, Any] = {"paths": [path] if path else []} if what == "disk-add" else {"path": path}
        return LayoutStep(what, f"/v1/disks/{what.removeprefix('disk-')}", body | lost, [path])
    if what == "cancel":
        return LayoutStep(what, "/v1/cluster/cancel-change", {"dry_run": False}, [])
    if what not in _OF_CLUSTER:
        raise ApiError(404, "NoSuchPage", say("machines.form_too_old"))
    numbers = {name: [int(one) for one in given.getlist(name) if one.isdecimal()] for name in ("device", "by")}
    hosts = given.getlist("host")
    body = {"devices": numbers["device"], "nodes": hosts}
    subjects = [*hosts, *(say("machines.disk_number", number=number) for number in numbers["device"])]
    if what == "replace":
        body["by"] = numbers["by"]
    if what == "add" and not subjects:
        body["waiting"], subjects = True, [say("machines.all_waiting")]
    return LayoutStep(what, f"/v1/cluster/{what}", body | lost, subjects)
