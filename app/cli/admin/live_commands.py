"""The monitoring commands of `zapfs admin`: history, usage, requests, audit and work."""

from collections.abc import Mapping
from typing import Any, Final

from app.cli.admin.spec import AdminCommand, unreachable_nodes
from app.cli.output import Row, format_size, format_table, format_time
from app.runtime.telemetry.activity import latency

_LINES_MAX: Final = 30  # of a history; a longer one has several steps in a line


def _next_page(response: Row) -> list[str]:
    return [f"next page: --older {response['older']}"] if response["older"] else []


def _node_column(response: Row, entry: Row) -> Row:
    """Only a cluster has it."""
    return {"node": entry["node"]} if response.get("nodes") else {}


def _seconds(value: float | None) -> str:
    return "-" if value is None else f"{value * 1000:.1f} ms" if value < 1 else f"{value:.1f} s"


def _history(response: Row) -> list[str]:
    """A line for each time, over all kinds of operations."""
    times, kinds = response["times"], response["operations"].values()
    together = -(-len(times) // _LINES_MAX) or 1
    rows = []
    for first in range(0, len(times), together):
        steps = range(first, min(first + together, len(times)))
        total = {
            name: sum(kind[name][step] for kind in kinds for step in steps)
            for name in ("requests", "refused", "failed", "received_bytes", "sent_bytes")
        }
        classes = [
            sum(counts) for counts in zip(*(kind["latencies"][step] for kind in kinds for step in steps), strict=True)
        ]
        covered_s = sum(response["covered_s"][step] for step in steps) or 1
        rows.append(
            {
                "time": format_time(times[first] * 1000),
                "requests/s": f"{total['requests'] / covered_s:.1f}",
                "refused": total["refused"],
                "failed": total["failed"],
                "in/s": format_size(int(total["received_bytes"] / covered_s)),
                "out/s": format_size(int(total["sent_bytes"] / covered_s)),
                "median": _seconds(latency(classes, 0.5)),
                "p99": _seconds(latency(classes, 0.99)),
            }
        )
    return format_table(rows)


def _requests(response: Row) -> list[str]:
    rows = [
        {
            "time": one["time"],
            **_node_column(response, one),
            "request": one["request_id"],
            "status": one["status"],
            "duration": _seconds(one["seconds"]),
            "operation": one["operation"],
            "resource": f"{one['bucket']}/{one['key']}" if one["key"] else one["bucket"],
            "caller": one["arn"],
            "stages": " ".join(f"{name}={_seconds(spent)}" for name, spent in one["stages"].items()),
        }
        for one in response["requests"]
    ]
    return [*format_table(rows), *_next_page(response)]


def _audit(response: Row) -> list[str]:
    names = ("time", "action", "status", "code", "resource", "arn", "remote", "person")
    rows = [
        {name: str(line.get(name, "")) for name in names}
        | {**_node_column(response, line), "parameters": _parameters(line)}
        for line in response["lines"]
    ]
    recorder = "Some nodes record" if len(response.get("nodes", ())) > 1 else "This node records"
    partly = (
        [f"{recorder} only changes. Set audit_file to record all administrative requests."]
        if response["kept"] == "changes"
        else []
    )
    return [*format_table(rows), *_next_page(response), *partly]


def _parameters(line: Row) -> str:
    """Their beginning; --json prints all."""
    text = " ".join(f"{name}={value}" for name, value in line.get("parameters", {}).items() if value)
    return text if len(text) <= 120 else f"{text[:117]}..."


def _work(response: Row) -> list[str]:
    names = ("name", "last", "seconds", "runs", "failures", "counts", "error", "failed", "last_error")
    rows = [{**task, "counts": _whole(task["counts"])} for task in response["tasks"]]
    return format_table(rows, ("node", *names) if response.get("nodes") else names)


def _whole(counts: Mapping[str, float]) -> dict[str, Any]:
    return {name: int(count) for name, count in counts.items()}


def _usage(response: Row) -> list[str]:
    return format_table(response["steps"])


_LAST: Final = ("last",)
_REQUEST_FILTERS: Final = (
    "bucket", "prefix", "operation", "status", "caller", "slower", "before", "order", "limit", "older", "node",
)  # fmt: skip
_AUDIT_FILTERS: Final = ("caller", "action", "resource", "status", "since", "before", "limit", "older", "node")

HISTORY: Final = AdminCommand(
    "show requests, errors, traffic and latency over time",
    "GET",
    "/v1/history",
    options=(*_LAST, "node"),
    query=(*_LAST, "node"),
    failure=unreachable_nodes,
    shown=_history,
)
USAGE: Final = AdminCommand(
    "show the object count and size of all buckets over time",
    "GET",
    "/v1/usage",
    options=_LAST,
    query=_LAST,
    shown=_usage,
)
BUCKET_USAGE: Final = AdminCommand(
    "show the object count and size of a bucket over time",
    "GET",
    "/v1/buckets/{bucket}/usage",
    ("bucket",),
    options=_LAST,
    query=_LAST,
    shown=_usage,
)
WORK: Final = AdminCommand(
    "show the last run and the backlog of each background task",
    "GET",
    "/v1/work",
    options=("node",),
    query=("node",),
    shown=_work,
    failure=unreachable_nodes,
)
REQUESTS_COMMANDS: Final[Mapping[str, AdminCommand]] = {
    "list": AdminCommand(
        "list recent requests, newest or slowest first, with the duration of each stage",
        "GET",
        "/v1/requests",
        options=_REQUEST_FILTERS,
        query=_REQUEST_FILTERS,
        account=True,
        shown=_requests,
        failure=unreachable_nodes,
    )
}
AUDIT_COMMANDS: Final[Mapping[str, AdminCommand]] = {
    "search": AdminCommand(
        "search the audit log, newest entries first",
        "GET",
        "/v1/audit",
        options=(*_AUDIT_FILTERS, "changes!"),
        query=(*_AUDIT_FILTERS, "changes"),
        shown=_audit,
        failure=unreachable_nodes,
    )
}
