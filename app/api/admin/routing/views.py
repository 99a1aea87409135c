"""The endpoints whose data is spread over the nodes, and how their responses are merged.

Responses are merged as JSON, because those of an older release lack fields.
"""

import heapq
import re
from collections.abc import Callable, Collection, Mapping, Sequence
from typing import Any, Final, NamedTuple

from app.api.admin.live import NEWEST_PLACE, parse_places
from app.core.limits import ADMIN_PAGE
from app.core.model import iso_time
from app.ports.nodes import GATEWAY, MANAGER

Json = dict[str, Any]


class Responses(NamedTuple):
    """The input of a merge."""

    by_node: Mapping[str, Json]  # the successful responses, at least one
    query: Mapping[str, str]  # of the request; the nodes have validated it
    unreachable: Collection[str] = ()

    @property
    def limit(self) -> int:
        return int(self.query.get("limit") or ADMIN_PAGE)

    @property
    def only_node(self) -> str:
        """The field `node`: empty if several nodes responded."""
        return next(iter(self.by_node)) if len(self.by_node) == 1 else ""


class View(NamedTuple):
    """An endpoint that asks several nodes."""

    kinds: tuple[str, ...]  # of the nodes that have data
    merge: Callable[[Responses], Json] | None  # None if one node has the whole result
    needs_all: bool = False  # an incomplete result is dangerous, so a caller must ask for it with partial=true


def _key_use(responses: Responses) -> Json:
    uses = sorted(
        (time, node, key) for node, found in responses.by_node.items() for key, time in found["last_used"].items()
    )
    return {
        "last_used": {key: time for time, _, key in uses},
        "last_used_on": {key: node for _, node, key in uses},
    }


def _work(responses: Responses) -> Json:
    tasks = [{**task, "node": node} for node, found in responses.by_node.items() for task in found["tasks"]]
    return {"node": responses.only_node, "tasks": tasks}


def _history(responses: Responses) -> Json:
    """The steps of all nodes begin at the same times."""
    histories = list(responses.by_node.values())
    steps: dict[int, list[tuple[Json, int]]] = {}
    for history in histories:
        for number, time in enumerate(history["times"]):
            steps.setdefault(time, []).append((history, number))
    times = sorted(steps)

    def column(name: str, choose: Callable[[list[Any]], Any]) -> list[Any]:
        return [choose([history[name][number] for history, number in steps[time]]) for time in times]

    def total(kind: str, name: str, time: int) -> Any:
        values = [history["operations"][kind][name][number] for history, number in steps[time]]
        return [sum(counts) for counts in zip(*values, strict=True)] if name == "latencies" else round(sum(values), 6)

    return histories[0] | {
        "node": responses.only_node,
        "times": times,
        "covered_s": column("covered_s", max),
        "free_bytes": column("free_bytes", min),
        "waiting": [node for history in histories for node in history.get("waiting", ())],  # since 0.6.0
        "operations": {
            kind: {name: [total(kind, name, time) for time in times] for name in columns}
            for kind, columns in histories[0]["operations"].items()
        },
    }


def _searched_since(pages: Collection[Json]) -> str:
    """The time from which all nodes have searched."""
    unfinished = [page["searched_since"] for page in pages if page["older"]]
    return max(unfinished) if unfinished else min(filter(None, (page["searched_since"] for page in pages)), default="")


def _requests(responses: Responses) -> Json:
    """A page ends with all requests of one millisecond, as that of a single node does."""
    pages = responses.by_node.values()
    found = [request for page in pages for request in page["requests"]]
    reached_ms = max((int(page["older"]) for page in pages if page["older"]), default=0)
    if responses.query.get("order") == "slowest":
        found = sorted(found, key=lambda request: -request["seconds"])[: responses.limit]
    else:
        found.sort(key=lambda request: -request["time_ms"])
        if len(found) > responses.limit:
            reached_ms = max(reached_ms, found[responses.limit - 1]["time_ms"])
        found = [request for request in found if request["time_ms"] >= reached_ms]
    searched_since = iso_time(reached_ms) if reached_ms else _searched_since(pages)
    return {"requests": found, "older": str(reached_ms or ""), "searched_since": searched_since}


def _audit(responses: Responses) -> Json:
    """Each node continues behind its last line on this page."""
    pages = responses.by_node
    shown = _newest_lines(pages, responses.limit)
    before = parse_places(responses.query.get("older", ""))
    markers = []
    for node, page in pages.items():
        taken = sum(name == node for name, _ in shown)
        if taken == len(page["lines"]):
            markers += [page["older"]] if page["older"] else []
        else:
            markers.append(f"{node}/{page['places'][taken - 1] if taken else before.get(node, NEWEST_PLACE)}")
    if markers:
        markers += [f"{node}/{before[node]}" for node in responses.unreachable if node in before]
    is_cut = len(shown) < sum(len(page["lines"]) for page in pages.values())
    searched_since = _searched_since(pages.values())
    return {
        "kept": "changes" if any(page["kept"] == "changes" for page in pages.values()) else "file",
        "lines": [{**line, "node": line.get("node") or node} for node, line in _without_shared(shown)],
        "places": [],
        "older": ",".join(markers),
        "searched_since": max(searched_since, shown[-1][1]["time"]) if is_cut and shown else searched_since,
    }


def _newest_lines(pages: Mapping[str, Json], limit: int) -> list[tuple[str, Json]]:
    """(node, line), newest first, down to the time that every node has reached."""
    reached = max((page["searched_since"] for page in pages.values() if page["older"]), default="")
    logs = ([(node, line) for line in page["lines"]] for node, page in pages.items())
    shown: list[tuple[str, Json]] = []
    texts: set[str] = set()
    ended: set[str] = set()
    is_full = False
    for node, line in heapq.merge(*logs, key=lambda pair: str(pair[1]["time"]), reverse=True):
        is_full = is_full or len(texts) >= limit or line["time"] < reached
        is_repeated = node not in ended and repr(line) in texts
        if not is_full or is_repeated or "places" not in pages[node]:  # 0.4.0 cannot continue in the middle of its page
            shown.append((node, line))
            texts.add(repr(line))
        else:
            ended.add(node)
    return shown


def _without_shared(shown: list[tuple[str, Json]]) -> list[tuple[str, Json]]:
    """The roles of one machine may have the same `audit_file`, and then return the same lines."""
    first_nodes: dict[str, str] = {}
    return [(node, line) for node, line in shown if first_nodes.setdefault(repr(line), node) == node]


def merge_openapi(own: Json, other: Json) -> Json:
    """The OpenAPI documents of a manager and a gateway as one."""
    paths = {
        path: other["paths"].get(path, {}) | own["paths"].get(path, {})
        for path in sorted(own["paths"] | other["paths"])
    }
    schemas = dict(sorted((other["components"]["schemas"] | own["components"]["schemas"]).items()))
    return own | {"paths": paths, "components": own["components"] | {"schemas": schemas}}


_VIEWS: Final[Mapping[str, View]] = {
    "/v1/audit": View((MANAGER, GATEWAY), _audit),
    "/v1/history": View((GATEWAY,), _history),
    "/v1/iam/access-keys/last-used": View((MANAGER, GATEWAY), _key_use, needs_all=True),
    "/v1/requests": View((GATEWAY,), _requests),
    "/v1/requests/[^/]+": View((GATEWAY,), None),
    "/v1/work": View((MANAGER, GATEWAY), _work),
}
OWN_PATHS: Final[Sequence[str]] = ("/v1/config", "/v1/openapi.json")
"""Every node serves these too, about itself. No other endpoint may exist on both kinds of node."""


def find_view(path: str) -> View | None:
    """The view that a GET of this path requests."""
    return next((view for pattern, view in _VIEWS.items() if re.fullmatch(pattern, path)), None)
