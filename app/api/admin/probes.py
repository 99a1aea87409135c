"""/health, /ready and /metrics, and an application that serves nothing else.

A file host has no admin API. Must not import Flask or pydantic, which would add 12 MiB to its agent process.
"""

import hmac
import json
from collections.abc import Callable, Iterable, Sequence
from http import HTTPStatus
from typing import Any, Final, NamedTuple
from urllib.parse import parse_qs, quote

from app.core.error_details import FILE_HOST
from app.core.errors import S3Error, StoreError
from app.core.health.verdict import HEALTH_HEADER, Verdict

CAUGHT_UP: Final = "caught-up"
"""A query parameter of /ready. Earlier releases ignore it, so one probe suits all releases."""
CONDITIONS_HEADER: Final = "X-Zapfs-Conditions"
_TEXT: Final = "text/plain"
_NO_ADMIN_API: Final = (
    "This is a file host, which serves only /health, /ready and /metrics. Send admin commands to the admin port of any "
    "manager or gateway."
)
_UNAUTHORIZED: Final = "A file host cannot verify signatures. Send the setting metrics_token as a bearer token."


class MetricsAccess(NamedTuple):
    """The callers that may read /metrics without a signature: holders of `token` ("" for none), or everybody if
    `open`."""

    token: str = ""
    open: bool = False

    def allows(self, authorization: str) -> bool:
        """Whether a request with this Authorization header may read /metrics."""
        given, expected = authorization.encode("latin-1", "replace"), f"Bearer {self.token}".encode()
        return self.open or (bool(self.token) and hmac.compare_digest(given, expected))


class Probes(NamedTuple):
    """The sources of /ready and /metrics. `exposition()` returns the text of the metrics and its content type.

    `catch_up_obstacle()`: why the node lacks data that belongs on it, None if it lacks none.
    """

    verdict: Callable[[], Verdict]
    exposition: Callable[[], tuple[bytes, str]]
    catch_up_obstacle: Callable[[], str | None] = lambda: None

    def readiness(self, query: str = "") -> tuple[int, str, list[tuple[str, str]]]:
        """Status, body and headers of /ready with this query string."""
        verdict = self.verdict()
        headers = [(HEALTH_HEADER, verdict.state), (CONDITIONS_HEADER, ", ".join(map(quote, verdict.codes)))]
        if verdict.ready and CAUGHT_UP in parse_qs(query, keep_blank_values=True) and (why := self.catch_up_obstacle()):
            return 503, f"catching up: {why}\n", headers
        return 200 if verdict.ready else 503, f"{verdict.public_text}\n", headers


class _Response(NamedTuple):
    status: int
    content: bytes
    content_type: str
    headers: Sequence[tuple[str, str]] = ()


class ProbeApplication:
    """The WSGI application of a file host's operations port. Errors have the form of the admin API's; `report` gets
    unexpected exceptions."""

    def __init__(self, probes: Probes, access: MetricsAccess, report: Callable[[BaseException], None]) -> None:
        self._probes = probes
        self._access = access
        self._report = report

    def __call__(self, environ: dict[str, Any], start_response: Callable[..., Any]) -> Iterable[bytes]:
        method = environ["REQUEST_METHOD"]
        try:
            response = self._respond(method, environ)
        except StoreError as error:
            response = _error(503, type(error).__name__, str(error))
        except Exception as error:  # noqa: BLE001 -- the end of a request
            self._report(error)
            response = _error(500, "InternalError", "Internal error. The server log has the traceback.")
        headers = [("Content-Type", response.content_type), ("Content-Length", str(len(response.content)))]
        headers += response.headers
        if response.status == 401:  # RFC 6750, 3.1
            headers.append(("WWW-Authenticate", 'Bearer error="invalid_token"'))
        start_response(f"{response.status} {HTTPStatus(response.status).phrase}", headers)
        return [] if method == "HEAD" else [response.content]

    def _respond(self, method: str, environ: dict[str, Any]) -> _Response:
        path = environ["PATH_INFO"]
        if path not in ("/health", "/ready", "/metrics"):
            return _error(404, "NoSuchPath", _NO_ADMIN_API, detail=FILE_HOST)
        if method not in ("GET", "HEAD"):
            return _error(405, "MethodNotAllowed", "This path does not support this method.")
        if path == "/metrics":
            return self._metrics(environ.get("HTTP_AUTHORIZATION", ""))
        query = environ.get("QUERY_STRING", "")
        status, text, headers = self._probes.readiness(query) if path == "/ready" else (200, "up\n", [])
        return _Response(status, text.encode(), _TEXT, headers)

    def _metrics(self, authorization: str) -> _Response:
        if self._access.allows(authorization):
            return _Response(200, *self._probes.exposition())
        if authorization.lower().startswith("bearer "):
            refusal = S3Error("InvalidBearerToken", "The bearer token does not match the setting metrics_token.")
        else:
            refusal = S3Error("AccessDenied", _UNAUTHORIZED)
        return _error(refusal.status, refusal.code, refusal.message)


def _error(status: int, code: str, message: str, **more: str) -> _Response:
    document = {"error": code, "message": message, **more}
    return _Response(status, f"{json.dumps(document)}\n".encode(), "application/json")
