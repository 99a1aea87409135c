"""/health, /ready and /metrics, and an application that serves nothing else.

A file host has no admin API. Must not import Flask or pydantic, which would add 12 MiB to its agent process.
"""

import hmac
import json
from collections.abc import Callable, Iterable
from http import HTTPStatus
from typing import Any, Final, NamedTuple

from app.core.errors import S3Error, StoreError

_TEXT: Final = "text/plain"
_UNAUTHORIZED: Final = "A file host cannot verify signatures. Send the setting metrics_token as a bearer token."


class MetricsAccess(NamedTuple):
    """Who may read /metrics without a signature: holders of `token` ("" for none), or everybody if `open`."""

    token: str = ""
    open: bool = False

    def allows(self, authorization: str) -> bool:
        """Whether a request with this Authorization header may read /metrics."""
        given, expected = authorization.encode("latin-1", "replace"), f"Bearer {self.token}".encode()
        return self.open or (bool(self.token) and hmac.compare_digest(given, expected))


class Probes(NamedTuple):
    """What /ready and /metrics answer with.

    `unready()`: why the server cannot serve, "" when it can. `exposition()`: the metrics' text and content type.
    `remark()`: a warning to show although the server is ready, or "".
    """

    unready: Callable[[], str]
    exposition: Callable[[], tuple[bytes, str]]
    remark: Callable[[], str] = str

    def readiness(self) -> tuple[int, str]:
        """Status and body of /ready."""
        reason = self.unready()
        text = reason or "; ".join(filter(None, ("ready", self.remark())))
        return 503 if reason else 200, f"{text}\n"


class _Response(NamedTuple):
    status: int
    content: bytes
    content_type: str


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
            response = self._respond(method, environ["PATH_INFO"], environ.get("HTTP_AUTHORIZATION", ""))
        except StoreError as error:
            response = _error(503, type(error).__name__, str(error))
        except Exception as error:  # noqa: BLE001 -- the end of a request
            self._report(error)
            response = _error(500, "InternalError", "Internal error. The server log has the traceback.")
        headers = [("Content-Type", response.content_type), ("Content-Length", str(len(response.content)))]
        if response.status == 401:  # RFC 6750, 3.1
            headers.append(("WWW-Authenticate", 'Bearer error="invalid_token"'))
        start_response(f"{response.status} {HTTPStatus(response.status).phrase}", headers)
        return [] if method == "HEAD" else [response.content]

    def _respond(self, method: str, path: str, authorization: str) -> _Response:
        if path not in ("/health", "/ready", "/metrics"):
            return _error(404, "NoSuchPath", "The admin API has no such path.")
        if method not in ("GET", "HEAD"):
            return _error(405, "MethodNotAllowed", "This path does not support this method.")
        if path == "/metrics":
            return self._metrics(authorization)
        status, text = self._probes.readiness() if path == "/ready" else (200, "up\n")
        return _Response(status, text.encode(), _TEXT)

    def _metrics(self, authorization: str) -> _Response:
        if self._access.allows(authorization):
            return _Response(200, *self._probes.exposition())
        if authorization.lower().startswith("bearer "):
            refusal = S3Error("InvalidBearerToken", "The bearer token does not match the setting metrics_token.")
        else:
            refusal = S3Error("AccessDenied", _UNAUTHORIZED)
        return _error(refusal.status, refusal.code, refusal.message)


def _error(status: int, code: str, message: str) -> _Response:
    return _Response(status, f"{json.dumps({'error': code, 'message': message})}\n".encode(), "application/json")
