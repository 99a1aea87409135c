"""The snapshots and schedules of a bucket, and the page that locks, clones or deletes one snapshot."""

from datetime import UTC, datetime
from typing import Any, Final
from urllib.parse import urlencode

from flask import request

from app.api.console.buckets.bucket_fields import of_bucket
from app.api.console.context import ApiError, ConsoleContext
from app.api.console.jobs import job_address
from app.api.console.objects.index import versioning
from app.api.console.objects.jobs import submit
from app.api.console.operations.forms import chosen_action, if_permitted, refusals_shown_on, step, text
from app.api.console.texts import say

_ROWS: Final = 50
PRESETS: Final = {"1h": "2d", "1d": "30d", "7d": "182d"}
"""The suggested schedules: how long the snapshots of each interval are kept. The API reports no unit above days."""


def address(bucket: str, name: str = "", prefix: str = "") -> str:
    """The list of a bucket's snapshots or, with `name`, the objects of one."""
    path = f"/console/buckets{step(bucket)}/snapshots" + (step(name) if name else "")
    return f"{path}?{urlencode({'prefix': prefix})}" if prefix else path


def listing(console: ConsoleContext, bucket: str) -> Any:
    """The response of ListSnapshots, newest first, and with `locked` for each. Raises ApiError."""
    response, now_ms = console.admin("GET", f"/v1/buckets/{bucket}/snapshots"), console.parts.now_ms()
    for each in response["snapshots"]:
        until = each["locked_until"]
        each["locked"] = bool(until) and datetime.fromisoformat(until).timestamp() * 1000 > now_ms
    response["snapshots"].reverse()
    return response


def named(snapshots: Any, name: str) -> Any:
    """One snapshot of a `listing`. Raises ApiError."""
    for each in snapshots["snapshots"]:
        if each["name"] == name:
            return each
    raise ApiError(404, "NoSuchSnapshot", say("snapshots.missing", name=name[:100]))


def _default_name(console: ConsoleContext) -> str:
    return f"{datetime.fromtimestamp(console.parts.now_ms() / 1000, UTC):manual-%Y%m%d-%H%M%S}"


@of_bucket
def show_snapshots(console: ConsoleContext, bucket: str) -> Any:
    """In the address: `page`, from 0, and `prefix`, the folder at which the snapshots open."""
    found, page = listing(console, bucket), max(0, request.args.get("page", 0, int))
    schedules = if_permitted(console, f"/v1/buckets/{bucket}/snapshot-schedules")
    return console.page(
        "snapshots/list.html",
        bucket=bucket,
        prefix=request.args.get("prefix", ""),
        snapshots=found["snapshots"][page * _ROWS : (page + 1) * _ROWS],
        count=len(found["snapshots"]),
        held=found["held_bytes"],
        page=page,
        more=len(found["snapshots"]) > (page + 1) * _ROWS,
        schedules=None if schedules is None else schedules["schedules"],
        presets=PRESETS,
        suggestion=_default_name(console),
        versioned=console.may("RestoreBucket", bucket=bucket) and versioning(console, bucket) == "Enabled",
    )


@of_bucket
@refusals_shown_on(show_snapshots)
def change_snapshots(console: ConsoleContext, bucket: str) -> Any:
    """Take or delete a snapshot, or set or delete a schedule."""
    action = chosen_action("create", "delete", "preset", "schedule", "unschedule")
    snapshots, schedules = f"/v1/buckets/{bucket}/snapshots", f"/v1/buckets/{bucket}/snapshot-schedules"
    if action == "create":
        console.admin(
            "POST", snapshots, {"name": text("name") or _default_name(console), "keep": text("expiry") or None}
        )
    elif action == "delete":
        console.admin("DELETE", snapshots + step(text("which")))
    elif action == "unschedule":
        console.admin("DELETE", schedules + step(text("which")))
    elif action == "preset":
        console.admin("PUT", schedules + step(text("which")), {"keep": PRESETS.get(text("which"), "")})
    else:
        console.admin(
            "PUT", schedules + step(text("every")), {"keep": text("keep"), "locked": "locked" in request.form}
        )
    said = "snapshot_schedule" if action == "preset" else f"snapshot_{action}"
    return console.go(address(bucket, prefix=request.args.get("prefix", "")), said)


@of_bucket
def show_snapshot(console: ConsoleContext, bucket: str, name: str) -> Any:
    """The properties of a snapshot, and its forms."""
    snapshot = named(listing(console, bucket), name)
    return console.page(
        "snapshots/manage.html", bucket=bucket, snapshot=snapshot, prefix=request.args.get("prefix", "")
    )


@of_bucket
@refusals_shown_on(show_snapshot)
def change_snapshot(console: ConsoleContext, bucket: str, name: str) -> Any:
    """Lock, clone or delete."""
    action, path = chosen_action("lock", "clone", "delete"), f"/v1/buckets/{bucket}/snapshots{step(name)}"
    if action == "clone":
        wanted = {"snapshot": name, "target_bucket": text("target")}
        return console.go(job_address(submit(console, f"/v1/buckets/{bucket}/clone", wanted)))
    if action == "lock":
        console.admin("PUT", f"{path}/lock", {"duration": text("duration")})
        return console.go(f"{address(bucket, name)}/manage", "snapshot_lock")
    console.admin("DELETE", path)
    return console.go(address(bucket), "snapshot_delete")
