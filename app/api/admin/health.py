"""Endpoints for the verdict, its silences, and whether hosts can be stopped. Manual: docs/reference/health.md"""

from collections.abc import Callable
from dataclasses import asdict
from typing import Annotated

from pydantic import Field

from app.api.admin.endpoints import SYSTEM_FIELDS, AdminRequest, Endpoint, Shape, UntypedResponse, build_endpoints
from app.core import limits
from app.core.health.verdict import Verdict
from app.services.cluster.silences import Silences
from app.services.cluster.stop_check import StopCheck


class SilencedConditionShape(Shape):
    """A kind of condition. `subject`: only for this disk, node or component."""

    code: Annotated[str, Field(max_length=limits.CONDITION_CHARS_MAX)]
    subject: Annotated[str, Field(max_length=limits.CONDITION_CHARS_MAX)] = ""


class SilenceShape(SilencedConditionShape):
    """An accepted risk. `duration_ms`: 0 if the silence does not expire."""

    reason: Annotated[str, Field(pattern=r"\S", max_length=limits.REASON_CHARS_MAX)]
    duration_ms: Annotated[int, Field(ge=0, le=limits.SILENCE_DAYS_MAX * 86_400_000)] = 0


class StoppingHostsShape(Shape):
    """Node ids, host names or addresses that are to be stopped together. `allow_downtime`: accept an outage that the
    cluster could not avoid even if all its nodes were healthy."""

    hosts: list[str] = Field(min_length=1, max_length=limits.CONTROL_NODES_MAX)
    allow_downtime: bool = False


def health_endpoints(verdict: Callable[[], Verdict], silences: Silences) -> list[Endpoint]:
    """Servers and managers serve them; only their verdict covers the whole installation."""

    def check(_: AdminRequest) -> UntypedResponse:
        return UntypedResponse({**verdict().as_json(), "silences": [asdict(one) for one in silences.active()]})

    def silence(request: AdminRequest) -> UntypedResponse:
        silences.add(request.body.code, request.body.subject, request.body.reason, request.body.duration_ms)
        return check(request)

    def unsilence(request: AdminRequest) -> UntypedResponse:
        silences.remove(request.body.code, request.body.subject)
        return check(request)

    shown, added = "Get the verdict, its conditions, and the silences.", "Exclude a warning or risk from the verdict."
    return build_endpoints(
        SYSTEM_FIELDS,
        ("GET", "/health", "GetHealth", shown, check, None, UntypedResponse),
        ("POST", "/health/silence", "SilenceCondition", added, silence, SilenceShape, UntypedResponse),
        (
            "POST",
            "/health/unsilence",
            "UnsilenceCondition",
            "End a silence.",
            unsilence,
            SilencedConditionShape,
            UntypedResponse,
        ),
    )


def stop_check_endpoints(observe: Callable[[], StopCheck]) -> list[Endpoint]:
    """Managers serve it."""

    def check(request: AdminRequest) -> UntypedResponse:
        observed = observe()
        nodes = observed.resolve(request.body.hosts)
        obstacles = observed.obstacles(request.body.hosts)
        is_ok = all(one.is_inherent and request.body.allow_downtime for one in obstacles)
        return UntypedResponse({"ok": is_ok, "nodes": sorted(nodes), "obstacles": [one._asdict() for one in obstacles]})

    summary = "Check whether reads, writes and administration continue while these hosts are stopped. Changes nothing."
    return build_endpoints(
        SYSTEM_FIELDS,
        ("POST", "/cluster/ok-to-stop", "GetStopCheck", summary, check, StoppingHostsShape, UntypedResponse),
    )
