"""Endpoints for current activity: history, recent requests, the audit log, and background work.

Each node reports on itself, and routing/views.py merges the responses of a cluster.
Manual: docs/reference/monitoring.md
"""

import re
from collections.abc import Callable, Mapping, Sequence
from datetime import UTC, datetime
from typing import Any, Final, NamedTuple

from app.api.admin.buckets import account_filter
from app.api.admin.endpoints import NODE_QUERY, SYSTEM_SCOPE, AdminRequest, Endpoint, Shape, ViewShape
from app.api.admin.system import RequestShape, request_shape
from app.core.errors import S3Error
from app.core.limits import ADMIN_PAGE, ADMIN_PAGE_MAX, HISTORY_SECONDS_MAX
from app.core.model import BucketId, iso_time, iso_time_or_empty
from app.runtime.telemetry.activity import COLUMNS, COUNTS, KINDS, LATENCY_BOUNDS_S
from app.runtime.telemetry.audit import AuditFilter, AuditPage
from app.runtime.telemetry.history import Step
from app.runtime.telemetry.traces import TraceFilter
from app.runtime.telemetry.work import TaskRecord
from app.services.admission.overload import Waiting
from app.services.auth.simulator import RequestTraces
from app.services.limits import BucketSummaries

# What the query parameters have in common.


_STATUS: Final = re.compile(r"[1-5](xx|[0-9]{2})|error")
_TIME_MS: Final = re.compile(r"[0-9]{1,15}")
_MS_MAX: Final = 253_402_300_799_000  # the end of the year 9999


def _parse_count(request: AdminRequest, name: str, default: int, largest: int) -> int:
    text = request.query.get(name, "") or str(default)
    if not (text.isascii() and text.isdigit() and len(text) <= len(str(largest)) and 1 <= int(text) <= largest):
        raise S3Error("InvalidRequest", f"{name} must be 1..{largest}.")
    return int(text)


_UNITS_S: Final = {"": 1, "s": 1, "m": 60, "h": 3_600, "d": 86_400}


def _parse_span(request: AdminRequest, default_s: int) -> int:
    """Seconds of the parameter `last`."""
    text = request.query.get("last", "")
    parts = re.fullmatch(r"([0-9]{1,9})([smhd]?)", text)
    seconds = int(parts[1]) * _UNITS_S[parts[2]] if parts else 0 if text else default_s
    if not 1 <= seconds <= HISTORY_SECONDS_MAX:
        raise S3Error("InvalidRequest", f"last must be a time such as 90, 5m, 24h or 7d, up to {_DAYS_MAX}d.")
    return seconds


def _parse_time(request: AdminRequest, name: str) -> int:
    """Milliseconds since 1970; 0 if the parameter is missing."""
    text = request.query.get(name, "")
    if not text:
        return 0
    if _TIME_MS.fullmatch(text) and int(text) <= _MS_MAX:
        return int(text)
    try:
        found = datetime.fromisoformat(text)
        return max(0, int((found if found.tzinfo else found.replace(tzinfo=UTC)).timestamp() * 1000))
    except (ValueError, OverflowError):
        raise S3Error(
            "InvalidRequest", f"{name} must be a time such as 2026-01-31T08:00:00Z, or milliseconds since 1970."
        ) from None


def _parse_status(request: AdminRequest) -> str:
    text = request.query.get("status", "")
    if text and not _STATUS.fullmatch(text):
        raise S3Error("InvalidRequest", "status must be a status such as 404, a class such as 5xx, or error.")
    return text


def _parse_flag(request: AdminRequest, name: str) -> bool:
    text = request.query.get(name, "")
    if text not in ("", "true", "false"):
        raise S3Error("InvalidRequest", f"{name} must be true or false.")
    return text == "true"


_DAYS_MAX: Final = HISTORY_SECONDS_MAX // _UNITS_S["d"]
_LIMIT: Final = f"entries per page, 1..{ADMIN_PAGE_MAX}"
_OLDER: Final = "continuation marker: `older` from the previous page"
_STATUS_TEXT: Final = "404, 5xx, or error for every status from 400 up"
_TIME_TEXT: Final = "a time such as 2026-01-31T08:00:00Z, or milliseconds since 1970"


# History.


class ActivityShape(Shape):
    """Requests of one kind of operation, with one number for each step of the history. `refused`: 4xx responses.
    `failed`: 5xx responses. `seconds`: total duration. `latencies`: the number of requests in each latency class."""

    requests: list[int]
    refused: list[int]
    failed: list[int]
    received_bytes: list[int]
    sent_bytes: list[int]
    seconds: list[float]
    latencies: list[list[int]]


class WaitingShape(Shape):
    """The uploads that are waiting for their turn at one node. `resource`: what limits them: disks, network, database,
    processors or memory; "" while none waits. `refused`: those that got SlowDown since the node was started.
    `downloads`: those that wait for memory. `deletions`: those that wait for the database."""

    node: str
    uploads: int
    resource: str
    refused: int
    downloads: int = 0
    deletions: int = 0


class HistoryShape(ViewShape):
    """The activity in steps of `step_s` seconds, oldest first. Steps without records are omitted. `times`:
    the start of each step, in seconds since 1970. `covered_s`: the seconds counted in each step, fewer in the newest.
    `free_bytes`: free disk space at the end of the step. `latency_bounds_s`: the upper bound of each latency class in
    seconds; one more class counts slower requests. `operations`: by kind: read, write, list, delete, other. `node`:
    "" for the sum of several nodes. `waiting`: the present state of each node."""

    node: str
    step_s: int
    times: list[int]
    covered_s: list[float]
    free_bytes: list[int]
    latency_bounds_s: list[float]
    operations: dict[str, ActivityShape]
    waiting: list[WaitingShape]


class UsageStepShape(Shape):
    """Usage at the end of a step, including all versions and parts. `time`: the start of the step."""

    time: str
    objects: int
    bytes: int


class UsageShape(Shape):
    """Usage over time, in steps of `step_s` seconds, oldest first."""

    step_s: int
    steps: list[UsageStepShape]


ReadHistory = Callable[[float], tuple[int, Sequence[Step]]]
"""(seconds) -> the length of a step, and the steps of the last `seconds`."""
ReadUsage = Callable[[BucketId, float], tuple[int, Sequence[Step]]]
"""The same for a bucket, or b"" for all together."""


def history_endpoints(
    node: str, activity: ReadHistory, usage: ReadUsage, buckets: BucketSummaries, waiting: Callable[[], Waiting]
) -> list[Endpoint]:
    """Nodes that serve S3 have them."""

    def get_history(request: AdminRequest) -> HistoryShape:
        return _history_shape(node, *activity(_parse_span(request, 300)), waiting())

    def get_usage(request: AdminRequest) -> UsageShape:
        return _usage_shape(*usage(b"", _parse_span(request, 86_400)))

    def get_bucket_usage(request: AdminRequest) -> UsageShape:
        found = buckets.bucket(account_filter(request), request.path_parameters["bucket"])
        step_s, steps = usage(found.bucket.bucket_id, _parse_span(request, 86_400))
        held = found.usage.objects, found.usage.total_bytes
        now = Step(request.call.now_ms // 1000 // step_s * step_s, held)
        return _usage_shape(step_s, [*(step for step in steps if step.at_s < now.at_s), now])

    reach = {"last": f"period: seconds, or 5m, 24h, 7d, up to {_DAYS_MAX}d. Longer periods have a lower resolution"}
    return [
        Endpoint(
            "GET",
            "/history",
            "GetHistory",
            "Get the requests, errors, bytes and latencies over time.",
            get_history,
            SYSTEM_SCOPE,
            response=HistoryShape,
            query=reach | NODE_QUERY,
        ),
        Endpoint(
            "GET",
            "/usage",
            "GetUsage",
            "Get the total objects and bytes of all buckets over time.",
            get_usage,
            SYSTEM_SCOPE,
            response=UsageShape,
            query=reach,
        ),
        Endpoint(
            "GET",
            "/buckets/{bucket}/usage",
            "GetBucketUsage",
            "Get the objects and bytes of a bucket over time.",
            get_bucket_usage,
            response=UsageShape,
            query=reach,
        ),
    ]


def _history_shape(node: str, step_s: int, steps: Sequence[Step], waiting: Waiting) -> HistoryShape:
    covered, *columns, free = zip(*(step.values for step in steps), strict=True) if steps else [()] * (len(COLUMNS) + 2)
    by_name = dict(zip(COLUMNS, columns, strict=True))
    classes = range(len(LATENCY_BOUNDS_S) + 1)
    return HistoryShape(
        node=node,
        step_s=step_s,
        times=[step.at_s for step in steps],
        covered_s=[round(seconds, 3) for seconds in covered],
        free_bytes=[int(value) for value in free],
        latency_bounds_s=list(LATENCY_BOUNDS_S),
        waiting=[WaitingShape(node=node, **waiting._asdict())],
        operations={
            kind: ActivityShape(
                **{name: _numbers(name, by_name[f"{kind}.{name}"]) for name in COUNTS},
                latencies=[
                    [int(count) for count in counts]
                    for counts in zip(*(by_name[f"{kind}.{number}"] for number in classes), strict=True)
                ],
            )
            for kind in KINDS
        },
    )


def _numbers(name: str, values: Sequence[float]) -> list[Any]:
    return [round(value, 6) if name == "seconds" else int(value) for value in values]


def _usage_shape(step_s: int, steps: Sequence[Step]) -> UsageShape:
    shapes = [
        UsageStepShape(time=iso_time(step.at_s * 1000), objects=int(step.values[0]), bytes=int(step.values[1]))
        for step in steps
    ]
    return UsageShape(step_s=step_s, steps=shapes)


# Recent requests.


class RequestsShape(ViewShape):
    """Matching requests, newest or slowest first. `older`: the value of `older` for the next page, "" if there is none.
    `searched_since`: all requests since this time were searched, "" if there were none."""

    requests: list[RequestShape]
    older: str
    searched_since: str


_ORDERS: Final = ("", "newest", "slowest")


def request_list_endpoint(requests: RequestTraces) -> Endpoint:
    """Nodes with S3 workers serve it, each for its own requests."""

    def list_requests(request: AdminRequest) -> RequestsShape:
        query = request.query
        if query.get("order", "") not in _ORDERS:
            raise S3Error("InvalidRequest", "order must be newest or slowest.")
        before = [time for time in (_parse_time(request, "before"), _parse_time(request, "older")) if time]
        texts = {name: query.get(name, "") for name in ("bucket", "prefix", "operation", "caller")}
        wanted = TraceFilter(
            **texts, status=_parse_status(request), slower_s=_parse_seconds(request), before_ms=min(before, default=0)
        )
        page = requests.list(
            request.call.caller,
            request.account if "account" in query else "",
            wanted,
            _parse_count(request, "limit", ADMIN_PAGE, ADMIN_PAGE_MAX),
            slowest=query.get("order") == "slowest",
        )
        return RequestsShape(
            requests=[request_shape(trace) for trace in page.traces],
            older=str(page.searched_ms) if page.more else "",
            searched_since=iso_time_or_empty(page.searched_ms),
        )

    return Endpoint(
        "GET",
        "/requests",
        "ListRequests",
        "List recent requests, with the duration of each stage.",
        list_requests,
        response=RequestsShape,
        query={
            "bucket": "name of the bucket",
            "prefix": "prefix of the object key",
            "operation": "such as GetObject",
            "status": _STATUS_TEXT,
            "caller": "a substring of the caller's ARN, or the access key",
            "slower": "only requests that took at least this many seconds, such as 0.5",
            "before": _TIME_TEXT,
            "order": "newest (default), or slowest among the requests that were searched",
            "limit": _LIMIT,
            "older": _OLDER,
            **NODE_QUERY,
        },
    )


def _parse_seconds(request: AdminRequest) -> float:
    text = request.query.get("slower", "")
    if text and not re.fullmatch(r"[0-9]{1,9}(\.[0-9]{1,9})?", text):
        raise S3Error("InvalidRequest", "slower must be a number of seconds, such as 0.5.")
    return float(text or 0)


# The audit log.


class AuditShape(ViewShape):
    """Audit log entries, newest first, with the fields listed in docs/reference/monitoring.md. `kept`: file (all
    entries) or changes (only the newest changes, without the setting audit_file). `older`: the value of `older` for the
    next page, "" if there is none; an empty page can have a next page. `searched_since`: the time of the oldest entry
    that was searched. `places`: used between nodes to merge their pages."""

    kept: str
    lines: list[dict[str, Any]]
    older: str
    searched_since: str
    places: list[str]


class AuditSource(NamedTuple):
    """Access to the audit log of one node.

    `kept`: see AuditShape. `search`: (filter, number, place) -> see search_audit_file.
    """

    node: str
    kept: str
    search: Callable[[AuditFilter, int, str], AuditPage]


_PLACE: Final = re.compile(r"(?:^|,)([^,]*)/([0-9]{1,20}\.[0-9]{1,18})(?=,|$)")
"""The name of a node, and a place in its log."""
NEWEST_PLACE: Final = "0.0"
"""The place of a node none of whose lines were on the earlier pages."""


def parse_places(older: str) -> dict[str, str]:
    """The places in a continuation marker, by node."""
    return dict(_PLACE.findall(older))


def _parse_audit_filter(request: AdminRequest) -> AuditFilter:
    return AuditFilter(
        **{name: request.query.get(name, "") for name in ("caller", "action", "resource")},
        status=_parse_status(request),
        changes=_parse_flag(request, "changes"),
        since_ms=_parse_time(request, "since"),
        before_ms=_parse_time(request, "before"),
    )


def audit_endpoint(source: AuditSource) -> Endpoint:
    """Each node searches its own file."""

    def search(request: AdminRequest) -> AuditShape:
        query = request.query
        wanted = _parse_audit_filter(request)
        count, older = _parse_count(request, "limit", ADMIN_PAGE, ADMIN_PAGE_MAX), query.get("older", "")
        places = parse_places(older)
        if older and not places:
            raise S3Error("InvalidRequest", "older must be the value that the previous page returned.")
        if older and source.node not in places:  # other nodes have older lines, this one has none
            return AuditShape(kept=source.kept, lines=[], older="", searched_since="", places=[])
        place = places.get(source.node, NEWEST_PLACE)
        try:
            page = source.search(wanted, count, "" if place == NEWEST_PLACE else place)
        except ValueError as error:
            raise S3Error("InvalidRequest", str(error)) from None
        lines = [{name: value for name, value in line.items() if name != "time_ms"} for line in page.lines]
        return AuditShape(
            kept=source.kept,
            lines=lines,
            places=list(page.places),
            older=f"{source.node}/{page.older}" if page.older else "",
            searched_since=iso_time_or_empty(page.searched_ms),
        )

    return Endpoint(
        "GET",
        "/audit",
        "SearchAuditLog",
        "Search the audit log.",
        search,
        SYSTEM_SCOPE,
        response=AuditShape,
        query={
            "caller": "a substring of the ARN, account id, access key or address",
            "action": "a substring of the action, such as CreateUser",
            "resource": "a substring of the resource's ARN",
            "status": _STATUS_TEXT,
            "changes": "true to omit read-only actions",
            "since": _TIME_TEXT,
            "before": _TIME_TEXT,
            "limit": _LIMIT,
            "older": _OLDER,
            **NODE_QUERY,
        },
    )


# Background work.


class TaskShape(Shape):
    """A task that a node repeats every `interval_s` seconds. `about`: its description. `runs`, `failures`: counts since
    startup. `last`: the start of the latest run, "" before the first. `seconds`: its duration. `error`: why it failed,
    "" if it succeeded. `failed`: the time of the last failure, "" for none. `last_error`: the reason for that failure.
    Failures of individual buckets or targets count too. `counts`: pending and completed work."""

    node: str
    name: str
    about: str
    interval_s: float
    runs: int
    failures: int
    running: bool
    last: str
    seconds: float
    error: str
    failed: str
    last_error: str
    counts: dict[str, float]


class WorkShape(ViewShape):
    """The background tasks of each node's own process, sorted by node and name. S3 workers run separate tasks, whose
    failures appear in the log and the metrics. `node`: "" for several nodes."""

    node: str
    tasks: list[TaskShape]


class WorkSource(NamedTuple):
    """Access to the status of background tasks.

    `tasks`: of this process, by name. `about`: what a task does, "" for one that is shown only while it fails.
    `counts`: name of a task -> its numbers by name.
    """

    tasks: Mapping[str, TaskRecord]
    about: Callable[[str], str]
    counts: Callable[[], Mapping[str, Mapping[str, float]]]


def work_endpoint(node: str, source: WorkSource) -> Endpoint:
    """Every process with an admin API has it."""

    def list_work(_: AdminRequest) -> WorkShape:
        counts = source.counts()
        named = [(source.about(name), task) for name, task in sorted(source.tasks.items())]
        return WorkShape(
            node=node,
            tasks=[
                _task_shape(node, task, about, counts.get(task.name, {}))
                for about, task in named
                if about or task.error
            ],
        )

    return Endpoint(
        "GET",
        "/work",
        "ListWork",
        "List background tasks, with the last result, failures and backlog of each.",
        list_work,
        SYSTEM_SCOPE,
        response=WorkShape,
        query=NODE_QUERY,
    )


def _task_shape(node: str, task: TaskRecord, about: str, counts: Mapping[str, float]) -> TaskShape:
    return TaskShape(
        node=node,
        name=task.name,
        about=about,
        interval_s=task.interval_s,
        runs=task.runs,
        failures=task.failures,
        running=task.running,
        last=iso_time_or_empty(task.begun_ms),
        seconds=task.seconds,
        error=task.error,
        failed=iso_time_or_empty(task.failed_ms),
        last_error=task.last_error,
        counts=dict(counts),
    )
