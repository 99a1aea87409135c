"""The Monitoring section: traffic charts, recent requests, the audit log, background tasks and storage usage."""

from collections import defaultdict
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Final, NamedTuple
from urllib.parse import urlencode

from flask import request

from app.api.console import formats
from app.api.console.charts import SIZES, Chart, Scale, Span, draw, space_shares, usage_charts
from app.api.console.context import ApiError, ConsoleContext
from app.api.console.texts import say
from app.runtime.telemetry.activity import LATENCY_BOUNDS_S, latency

# The overview.


_RANGES: Final = {"5m": 300, "1h": 3_600, "24h": 86_400, "7d": 7 * 86_400}
"""Seconds by the name that the address has."""
_LINES: Final = {"read": "reads", "write": "writes", "delete": "writes", "list": "others", "other": "others"}
_COUNTS: Final = ("requests", "refused", "failed", "received_bytes", "sent_bytes")


@dataclass(slots=True)
class _Point:
    """What all nodes did in the same time. `rates`: a second, by name. `classes`: requests by latency class."""

    rates: dict[str, float] = field(default_factory=lambda: defaultdict(float))
    classes: list[int] = field(default_factory=lambda: [0] * (len(LATENCY_BOUNDS_S) + 1))


class _Activity(NamedTuple):
    """The request activity in a time range. `total`: counts of the whole range. `classes`: its latencies."""

    step_s: int
    points: Mapping[int, _Point]
    total: Mapping[str, int]
    classes: Sequence[int]


def is_visible(console: ConsoleContext) -> bool:
    """Whether the person may see a page of this section."""
    return any(
        console.may(action) for action in ("GetHistory", "ListRequests", "SearchAuditLog", "ListWork", "GetUsage")
    )


def show_overview(console: ConsoleContext) -> Any:
    """Charts. A script asks for this page again to move them."""
    if not console.may("GetHistory"):
        return console.go("/console/live/requests")
    last = request.args.get("last", "")
    last = last if last in _RANGES else "5m"
    history = console.admin_view(f"/v1/history?last={last}")
    activity = _activity_of(history)
    return console.page(
        "live/overview.html",
        ranges=_RANGES,
        last=last,
        charts=_draw_all(activity, console.parts.now_ms() / 1000, last),
        total=activity.total,
        half=_took(latency(activity.classes, 0.5)),
        most=_took(latency(activity.classes, 0.99)),
        moving=last == "5m",
        nodes=len(history["nodes"]),
        waiting=_waiting(history.get("waiting", ())),
    )


def _waiting(nodes: Sequence[Mapping[str, Any]]) -> Mapping[str, Any] | None:
    """The sums over the nodes, and what limits the one with the most waiting uploads. None before 0.6.0."""
    if not nodes:
        return None
    sums = {name: sum(node.get(name, 0) for node in nodes) for name in ("uploads", "refused", "downloads", "deletions")}
    return {**sums, "resource": max(nodes, key=lambda node: node["uploads"])["resource"]}


def last_hour(console: ConsoleContext) -> Mapping[str, Any]:
    """For the overview: the `total` counts of all nodes, and the `chart` of their requests."""
    activity = _activity_of(console.admin_view("/v1/history?last=1h"))
    return {"total": activity.total, "chart": _draw_all(activity, console.parts.now_ms() / 1000, "1h")[0]}


def _activity_of(history: Mapping[str, Any]) -> _Activity:
    points: dict[int, _Point] = defaultdict(_Point)
    total: dict[str, int] = dict.fromkeys(_COUNTS, 0)
    for number, (at_s, covered_s) in enumerate(zip(history["times"], history["covered_s"], strict=True)):
        point = points[at_s]
        for kind, counts in history["operations"].items():
            for name in _COUNTS:
                total[name] += counts[name][number]
                point.rates[name] += counts[name][number] / covered_s
            point.rates[_LINES[kind]] += counts["requests"][number] / covered_s
            point.classes = [sum(both) for both in zip(point.classes, counts["latencies"][number], strict=True)]
    classes = [sum(counts) for counts in zip(*(point.classes for point in points.values()), strict=True)]
    return _Activity(history["step_s"], dict(points), total, classes)


def _draw_all(activity: _Activity, now_s: float, last: str) -> list[Chart]:
    times, points = list(activity.points), activity.points.values()
    span = Span(now_s - _RANGES[last], now_s, activity.step_s)

    def rates(*names: str) -> dict[str, Sequence[float | None]]:
        return {say(f"live.line.{name}"): [point.rates[name] for point in points] for name in names}

    shares = {say("live.line.half"): 0.5, say("live.line.most"): 0.99}
    latencies = {name: [latency(point.classes, share) for point in points] for name, share in shares.items()}
    return [
        draw("requests", span, times, rates("reads", "writes", "others"), Scale(_rate)),
        draw("bytes", span, times, rates("sent_bytes", "received_bytes"), SIZES),
        draw("errors", span, times, rates("failed", "refused"), Scale(_rate)),
        draw("latency", span, times, latencies, Scale(_took)),
    ]


_STORAGE_RANGES: Final = ("24h", "7d", "30d", "400d")


def show_storage(console: ConsoleContext) -> Any:
    """What all buckets together held over time."""
    last = request.args.get("last", "")
    last = last if last in _STORAGE_RANGES else "30d"
    charts = usage_charts(console.admin("GET", f"/v1/usage?last={last}"))
    space = _space(console)
    return console.page(
        "live/storage.html", ranges=_STORAGE_RANGES, last=last, charts=charts, savings=_savings(console), space=space
    )


def _space(console: ConsoleContext) -> Mapping[str, Any] | None:
    """None if the person may not see it, or the gateway runs an earlier release; empty until it is measured."""
    try:
        status = console.admin("GET", "/v1/gc")
    except ApiError as error:
        if error.status not in (403, 404):
            raise
        return None
    if "space" not in status:
        return None
    return {**status["space"], "shares": space_shares(status["space"])} if status["space"] else {}


def _savings(console: ConsoleContext) -> str:
    """A sentence; "" if the person may not see them, or the gateway runs an earlier release."""
    try:
        savings = console.admin("GET", "/v1/savings")["savings"]
    except ApiError as error:
        if error.status not in (403, 404):
            raise
        return ""
    if savings is None:
        return say("live.savings_unknown")
    sizes = {name: formats.size(savings[f"{name}_bytes"]) for name in ("object", "deduplication", "compression")}
    return say("live.savings_estimated", **sizes) if savings["estimated"] else say("live.savings", **sizes)


def _rate(value: float | None) -> str:
    return formats.number(None if value is None else round(value, 0 if value >= 100 else 1 if value >= 1 else 2))


def _took(seconds: float | None) -> str:
    """A short duration: 3.2 ms."""
    if seconds is None:
        return formats.NOTHING
    value, unit = (seconds * 1000, "ms") if seconds < 1 else (seconds, "s")
    return f"{value:.{0 if value >= 100 else 1}f} {unit}"


def _names_for(console: ConsoleContext) -> Callable[[str], str]:
    """Makes names of ARNs: "maria". Callers of other accounts have the account's number too."""

    def name(arn: str) -> str:
        parts = arn.split(":", 5)
        if len(parts) < 6:
            return arn or say("live.anonymous")
        kind, _, path = parts[5].partition("/")
        short = path.partition("/")[0] if kind == "assumed-role" else path.rpartition("/")[2] or kind
        return short if parts[4] == console.caller.account_id else f"{short} ({parts[4]})"

    return name


# Single requests.


_STAGES: Final = ("receive", "seal", "chunk_put", "commit", "list", "read", "send", "admission")
_REST: Final = "rest"
_LISTED_MAX: Final = 50
_FILTERS: Final = ("bucket", "operation", "caller", "status", "slower")


class StageBar(NamedTuple):
    """A stage of a request in its bar. `begin`, `width`: percent of the whole time. `place`: for its colour."""

    name: str
    took: str
    begin: float
    width: float
    place: int


def show_requests(console: ConsoleContext) -> Any:
    """Recent requests of all nodes: failed ones, slow ones, or those that a form asks for."""
    given = {name: request.args.get(name, "").strip() for name in _FILTERS}
    order = request.args.get("order", "newest")
    older = request.args.get("older", "")
    asked = {name: value for name, value in {**given, "order": order, "older": older}.items() if value}
    page = console.admin_view(f"/v1/requests?{urlencode({**asked, 'limit': _LISTED_MAX})}")
    older = f"?{urlencode(asked | {'older': page['older']})}" if page["older"] and order != "slowest" else ""
    return console.page(
        "live/requests.html",
        requests=[(one, _parts(one), _took(one["seconds"])) for one in page["requests"]],
        who=_names_for(console),
        given=given,
        order=order,
        older=older,
        stages=(*_STAGES, _REST),
        searched=page["searched_since"],
    )


def _parts(trace: Mapping[str, Any]) -> list[StageBar]:
    """The stages of a request one after the other, then the time in none of them."""
    whole = max(trace["seconds"], sum(trace["stages"].values()), 1e-9)
    rest = whole - sum(trace["stages"].values())
    parts: list[StageBar] = []
    begin = 0.0
    for name, seconds in [*trace["stages"].items(), (_REST, rest)]:
        width = seconds / whole * 100
        known = name if name in _STAGES else _REST
        place = len(_STAGES) if known == _REST else _STAGES.index(known)
        parts.append(StageBar(say(f"live.stage.{known}"), _took(seconds), round(begin, 2), round(width, 2), place))
        begin += width
    return parts


# The audit log.


_SINCE: Final = {"": 0, "1h": 3_600, "24h": 86_400, "7d": 7 * 86_400, "30d": 30 * 86_400}


def show_audit(console: ConsoleContext) -> Any:
    """The audit logs of all nodes, searched."""
    given = {name: request.args.get(name, "").strip() for name in ("caller", "action", "resource", "status", "since")}
    reading = "reading" in request.args
    asked = {name: value for name, value in given.items() if value and name != "since"}
    if seconds := _SINCE.get(given["since"], 0):
        asked["since"] = str(console.parts.now_ms() - seconds * 1000)
    asked |= {} if reading else {"changes": "true"}
    place = {"older": request.args["older"]} if request.args.get("older") else {}
    page = console.admin_view(f"/v1/audit?{urlencode({**asked, **place, 'limit': _LISTED_MAX})}")
    older = page["older"]
    again = {name: value for name, value in given.items() if value} | ({"reading": "on"} if reading else {})
    return console.page(
        "live/audit.html",
        lines=page["lines"],
        kept=page["kept"],
        several=len(page["nodes"]) > 1,
        given=given,
        reading=reading,
        spans=_SINCE,
        who=_names_for(console),
        searched=page["searched_since"],
        older=f"?{urlencode(again | {'older': older})}" if older else "",
    )


# Background work.


def show_work(console: ConsoleContext) -> Any:
    """What the tasks of each node did last."""
    return console.page("live/work.html", tasks=console.admin_view("/v1/work")["tasks"], took=_took)
