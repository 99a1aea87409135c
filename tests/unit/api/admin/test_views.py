"""Merged pages list every entry of every node once, newest first."""

import json
import random
from types import SimpleNamespace

import pytest

from app.api.admin.live import AuditSource, audit_endpoint
from app.api.admin.routing.views import Responses, find_view
from app.core.model import iso_time
from app.runtime.telemetry.audit import search_audit_file

NODES = ("a", "b", "c")


def all_pages(path: str, field: str, limit: int, page_of) -> list[list[dict]]:
    pages, query = [], {"limit": str(limit)}
    for _ in range(200):
        merged = find_view(path).merge(Responses({node: page_of(node, query) for node in NODES}, query))
        pages.append(merged[field])
        if not merged["older"]:
            return pages
        query = query | {"older": merged["older"]}
    raise AssertionError("the pages do not end")


@pytest.mark.parametrize("older_node", ["", "b"])
@pytest.mark.parametrize("limit", [1, 3, 100])
def test_audit_pages_have_every_line_once(tmp_path, limit, older_node):
    owners = random.Random(limit).choices(NODES, (8, 3, 1), k=40)
    for node in NODES:
        lines = [{"time": iso_time(1000 * (n + 1)), "action": n} for n, owner in enumerate(owners) if owner == node]
        (tmp_path / node).write_text("".join(json.dumps(line, separators=(",", ":")) + "\n" for line in lines))

    def page_of(node, query):
        source = AuditSource(node, "file", lambda *search: search_audit_file(tmp_path / node, *search))
        page = audit_endpoint(source).handler(SimpleNamespace(query=query))
        return page.model_dump(exclude={"places"} if node == older_node else set())

    pages = all_pages("/v1/audit", "lines", limit, page_of)
    found = [(line["action"], line["node"]) for page in pages for line in page]
    assert sorted(found) == list(enumerate(owners))
    if not older_node:
        assert found == sorted(found, reverse=True)
        assert max(map(len, pages)) <= limit


@pytest.mark.parametrize("limit", [1, 3, 100])
def test_lines_of_an_audit_file_that_nodes_share_are_listed_once(tmp_path, limit):
    lines = [{"time": iso_time(1000 * (number // 2 + 1)), "action": number} for number in range(10)]
    (tmp_path / "audit").write_text("".join(json.dumps(line, separators=(",", ":")) + "\n" for line in lines))

    def page_of(node, query):
        source = AuditSource(node, "file", lambda *search: search_audit_file(tmp_path / "audit", *search))
        return audit_endpoint(source).handler(SimpleNamespace(query=query)).model_dump()

    pages = all_pages("/v1/audit", "lines", limit, page_of)
    assert [line["action"] for page in pages for line in page] == list(range(9, -1, -1))


@pytest.mark.parametrize("limit", [1, 3, 100])
def test_request_pages_have_every_request_once_in_order(limit):
    owners = dict(enumerate(random.Random(limit).choices(NODES, (8, 3, 1), k=40), 1))

    def page_of(node, query):
        times = [time for time in reversed(owners) if owners[time] == node and time < int(query.get("older", 99))]
        older = str(times[limit - 1]) if len(times) > limit else ""
        return {"requests": [{"time_ms": time} for time in times[:limit]], "older": older, "searched_since": ""}

    pages = all_pages("/v1/requests", "requests", limit, page_of)
    assert [request["time_ms"] for page in pages for request in page] == list(reversed(owners))
    assert max(map(len, pages)) <= limit


def test_histories_are_added_up_by_time():
    def history(times):
        counts = {"requests": [2] * len(times), "latencies": [[1, 1]] * len(times)}
        fixed = {"covered_s": [5.0] * len(times), "free_bytes": [9] * len(times)}
        return {"node": "x", "step_s": 5, "times": times, "operations": {"read": counts}, **fixed}

    merged = find_view("/v1/history").merge(Responses({"a": history([0, 5]), "b": history([5, 10])}, {}))
    assert (merged["times"], merged["covered_s"], merged["free_bytes"]) == ([0, 5, 10], [5.0] * 3, [9] * 3)
    assert merged["operations"]["read"] == {"requests": [2, 4, 2], "latencies": [[1, 1], [2, 2], [1, 1]]}
