"""What the S3 port serves under /minio/: the health checks, and the admin API, which is loaded on first use."""

from collections.abc import Callable
from contextlib import suppress
from functools import cache
from typing import Protocol
from urllib.parse import parse_qs

from app.api.iam.app import QueryOutcome
from app.api.minio.paths import health_check_of
from app.api.wsgi import Request, Response
from app.core.errors import Unavailable
from app.core.health.conditions import UNKNOWN
from app.core.health.verdict import HEALTH_HEADER
from app.services.cluster.availability import Availability
from app.services.context import RequestContext


class AdminHandler(Protocol):
    """See admin.py."""

    def answer(self, request: Request, call: RequestContext, note: Callable[[QueryOutcome], None]) -> Response: ...


class MinioApplication:
    """One per worker process. `availability`: the results of the node's checks; raises Unavailable without them."""

    def __init__(self, availability: Callable[[], Availability], load_admin: Callable[[], AdminHandler]) -> None:
        self._availability = availability
        self._admin = cache(load_admin)

    def health(self, request: Request) -> Response | None:
        """The response to a health check, which needs no signature; None for any other request."""
        check = health_check_of(request.target)
        if not check or request.method not in ("GET", "HEAD"):
            return None
        headers = [("Content-Type", "text/plain"), ("Cache-Control", "no-store"), ("Server", "ZapFS")]
        status, text = 200, ""
        if check != "live":
            found = None
            with suppress(Unavailable):  # the response then says that the health is unknown
                found = self._availability()
            status, text = self._check(found, check, request.target.partition("?")[2])
            headers.append((HEALTH_HEADER, found.state if found else UNKNOWN))
        body = f"{text}\n".encode() if text else b""
        return Response(status, headers, (body,) if body and request.method == "GET" else (), len(body))

    def _check(self, found: Availability | None, check: str, query: str) -> tuple[int, str]:
        """The texts are fixed: the reasons name paths and hosts, and this port may be public."""
        if found is None:
            return 503, "not ready: the process that runs the checks does not respond"
        if not found.ready:
            return 503, "not ready: /ready on the admin or operations port has the reason"
        if (check == "cluster" and not found.writable) or (check == "cluster/read" and not found.readable):
            return 503, "too few devices or shards are known to be up: run `zapfs admin check`"
        if check != "ready" and "true" in parse_qs(query).get("maintenance", ()) and not found.replaceable:
            return 412, "no other gateway is ready to serve requests"
        return 200, ""

    def answer(self, request: Request, call: RequestContext, note: Callable[[QueryOutcome], None]) -> Response:
        """The response to any other request for a reserved path. `note` gets the outcome."""
        return self._admin().answer(request, call, note)
