"""The requests of the second site on the S3 port: POST with LINK_HEADER, which names the call.

They are neither logged nor counted as S3 requests. Manual: docs/internals/second-site.md.
"""

from collections.abc import Callable
from typing import Final

from app.api.wsgi import Request, Response
from app.core.errors import CommandRefused, Corrupt, Missing, S3Error, StoreError
from app.core.limits import MIB
from app.core.site_changes import LINK_HEADER
from app.runtime.telemetry.tolerated import warn

_BODY_BYTES_MAX: Final = 4 * MIB  # a page of the longest keys

AcceptCall = Callable[[str, str], Callable[[bytes], bytes]]
"""(name of the call, bearer token) -> a function from the request's body to the response's."""


def respond_to_site(accept: AcceptCall, request: Request) -> Response:
    """The body is read only after the token has been accepted. Raises only unexpected exceptions."""
    token = request.headers.get("authorization", "").removeprefix("Bearer ")
    try:
        respond = accept(request.headers[LINK_HEADER], token)
        length = request.body.length
        if length is None or length > _BODY_BYTES_MAX:
            raise S3Error("MaxMessageLengthExceeded")
        body = bytearray(length)
        request.body.receive(memoryview(body))
        return _response(200, respond(bytes(body)))
    except S3Error as error:
        if error.code == "AccessDenied":
            warn("request of a second site refused", error, remote=request.remote)
        return _response(403 if error.code == "AccessDenied" else 503, error.message.encode())
    except CommandRefused as error:
        return _response(503 if error.code == "ConcurrentModification" else 409, error.message.encode())
    except StoreError as error:
        status = 404 if isinstance(error, Missing) else 502 if isinstance(error, Corrupt) else 503
        return _response(status, str(error).encode(errors="replace"))


def _response(status: int, content: bytes) -> Response:
    headers = [(LINK_HEADER, "1"), ("Content-Type", "application/octet-stream")]
    return Response(status, headers, (content,), len(content))
