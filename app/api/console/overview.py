"""The overview page: health, capacity, savings, traffic, jobs, backups, snapshots, remote copies, first steps.

Each panel is loaded on its own. One that the user may not see is omitted, and one that fails shows the cause.
"""

from collections.abc import Callable, Mapping
from typing import Any, Final, NamedTuple

import gevent

from app.api.console import live, machines
from app.api.console.backups.index import with_attempts
from app.api.console.buckets.index import with_counted_objects
from app.api.console.charts import usage_charts
from app.api.console.context import ApiError, ConsoleContext
from app.api.console.operations.replication import routes_of
from app.api.console.texts import say
from app.core.errors import StoreError, Unavailable

_SECONDS_MAX: Final = 8


class OverviewPanel(NamedTuple):
    """The data of one overview panel. `value`: None if `error` says why it is unknown."""

    value: Any = None
    error: str = ""


def is_visible(console: ConsoleContext) -> bool:
    """Whether the user may see the page."""
    return machines.is_visible(console)


def show_overview(console: ConsoleContext) -> Any:
    """The panels are loaded concurrently, so that one unreachable node delays the page only once."""
    if not is_visible(console):
        return console.go("/console/buckets")
    loading = {name: gevent.spawn(_load, read, console) for name, read in _PANELS.items()}
    gevent.joinall(list(loading.values()), _SECONDS_MAX)
    late = OverviewPanel(error=say("overview.late", seconds=_SECONDS_MAX))
    panels = {name: one.get() if one.ready() else late for name, one in loading.items()}
    shown = {name: panel for name, panel in panels.items() if panel is not None}
    return console.page("overview.html", panels=shown, endpoint=_endpoint(console))


def _endpoint(console: ConsoleContext) -> str:
    """Empty without a gateway, when the page is needed most."""
    try:
        return console.parts.s3_url(console.host)
    except Unavailable:
        return ""


def _load(read: Callable[[ConsoleContext], Any], console: ConsoleContext) -> OverviewPanel | None:
    try:
        return OverviewPanel(read(console))
    except ApiError as error:
        return None if error.status == 403 else OverviewPanel(error=error.message or error.code)
    except StoreError as error:
        return OverviewPanel(error=str(error) or type(error).__name__)


def _status(console: ConsoleContext) -> machines.Status:
    """With the space for objects, if the user may see it."""
    status = machines.status(console)
    summary = status.report
    if not console.parts.cluster:
        if not (summary["disks"] and summary["disks"][0]["device_id"]):
            return status
        try:
            summary = console.admin("GET", "/v1/cluster")
        except (ApiError, StoreError):  # the health is still shown, and the raw space is labeled as such
            return status
    devices = summary["devices"]
    return status._replace(
        usable_bytes=devices.get("bytes_usable", 0), usable_free_bytes=devices.get("bytes_usable_free", 0)
    )


def _usage(console: ConsoleContext) -> Mapping[str, Any] | None:
    """The trend, None until there are two measurements. `growth`: bytes between the first and the last."""
    response = console.admin("GET", "/v1/usage?last=30d")
    steps = response["steps"]
    if len(steps) < 2:
        return None
    return {
        "chart": usage_charts(response)[0],
        "growth": steps[-1]["bytes"] - steps[0]["bytes"],
        "since": steps[0]["time"],
    }


def _buckets(console: ConsoleContext) -> Mapping[str, Any]:
    """The totals. `is_counted`: `objects` includes no delete markers."""
    response = console.admin_all("/v1/buckets?count=true")
    buckets = list(map(with_counted_objects, response["buckets"]))
    return {
        "count": len(buckets),
        "partial": bool(response["next"]),
        "is_counted": all(bucket["is_counted"] for bucket in buckets),
        "objects": sum(bucket["objects"] for bucket in buckets),
        "bytes": sum(bucket["bytes"] + bucket["part_bytes"] for bucket in buckets),
    }


def _backup(console: ConsoleContext) -> Mapping[str, Any]:
    """Of the whole server or, in a cluster, of its database. `last_ms`: 0 for none, None if unknown."""
    if not console.parts.cluster:
        return with_attempts(console.admin("GET", "/v1/server-backups"))
    return {"last_ms": None, "destination": "", **(console.admin("GET", "/v1/cluster")["metadata"].get("backup") or {})}


def _replication(console: ConsoleContext) -> Mapping[str, Any] | None:
    """None without rules. `problems`: the destinations that rejected versions, or at which sending fails."""
    routes = [route for route in routes_of(console.admin("GET", "/v1/replication")) if route["active"]]
    if not routes:
        return None
    return {
        "waiting": sum(route["waiting"] for route in routes),
        "lag_s": max(route["lag_s"] for route in routes),
        "problems": [one for one in routes if one["state"] in ("failed", "stalled")],
    }


def _tiers(console: ConsoleContext) -> Mapping[str, Any] | None:
    """None without tiers. `problems`: those that have had an error and have versions left to move."""
    tiers = console.admin("GET", "/v1/tiers")["tiers"]
    if not tiers:
        return None
    return {
        "waiting": sum(tier["waiting"] for tier in tiers),
        "problems": [tier for tier in tiers if tier["error"] and (tier["waiting"] or tier["emptying"])],
    }


_PANELS: Final[Mapping[str, Callable[[ConsoleContext], Any]]] = {
    "status": _status,
    "buckets": _buckets,
    "usage": _usage,
    "savings": lambda console: console.admin("GET", "/v1/savings")["savings"],
    "traffic": live.last_hour,
    "backup": _backup,
    "snapshots": lambda console: console.admin("GET", "/v1/snapshots"),
    "replication": _replication,
    "tiers": _tiers,
    "jobs": lambda console: console.admin("GET", "/v1/jobs?unfinished=true")["jobs"],
}
