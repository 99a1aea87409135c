"""Runs the handlers of bucket operations without HTTP, for a caller whom another API has authenticated."""

from collections.abc import Mapping
from typing import Any, cast

from app.api.s3.request import Handler, S3Request
from app.api.wsgi import Request
from app.core.errors import S3Error
from app.core.s3.operations import Operation
from app.services.context import RequestContext


class _LocalRequest(S3Request):
    """Its `http.body` is the whole body, as bytes."""

    def document(self, bytes_max: int, checksum_is_of_body: bool = True) -> bytes:
        """See S3Request."""
        body = cast(bytes, self.http.body)
        if len(body) > bytes_max:
            raise S3Error("MaxMessageLengthExceeded", f"The document is longer than {bytes_max} bytes.")
        return body


def call_locally(
    handlers: Mapping[str, Handler], call: RequestContext, operation: str, bucket: str, body: bytes, query: str = ""
) -> tuple[bytes, Mapping[str, str]]:
    """The body and the headers of the response. The request's headers are those of `call.facts`. Raises S3Error and
    StoreError."""
    unused: Any = None
    blank: Any = dict.fromkeys(Request._fields)
    http = Request(
        **{**blank, "headers": call.facts.headers, "body": body, "remote": call.facts.remote, "target": f"?{query}"}
    )
    response = handlers[operation](_LocalRequest(http, Operation(operation, bucket, b"", {}), call, unused, unused))
    return b"".join(cast(tuple[bytes, ...], response.pieces)), dict(response.headers)


def handlers_of(group: object) -> dict[str, Handler]:
    """The public methods of a class of handlers, by operation: `put_bucket_policy` handles PutBucketPolicy."""
    names = (name for name in vars(type(group)) if not name.startswith("_"))
    return {name.title().replace("_", ""): getattr(group, name) for name in names}
