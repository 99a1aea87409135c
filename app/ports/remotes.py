"""Requests to other S3 servers."""

from collections.abc import Mapping
from typing import Any, Final, Protocol

from app.core.cluster.remotes import Remote

NO_HEADERS: Final[Mapping[str, str]] = {}


class RemoteRefusal(Exception):
    """A remote responded with an error. `code`: S3's, such as NoSuchKey; "404" and the like for a response without a
    body. `status`: of the HTTP response. `region`: of the bucket, if the remote names it."""

    def __init__(self, code: str, status: int, message: str, region: str = "") -> None:
        super().__init__(f"{code}: {message}" if message else code)
        self.code = code
        self.region = region
        self.status = status

    @property
    def is_missing(self) -> bool:
        """Whether the bucket, key or version is not there. Except for HEAD, prefer `is_missing_by_code`."""
        return self.status == 404

    @property
    def is_missing_by_code(self) -> bool:
        """As `is_missing`, with an S3 error code. A proxy that cannot route a request returns 404 without one."""
        return self.is_missing and self.code not in ("", "404", "NotFound")

    @property
    def is_denied(self) -> bool:
        """Whether a permission is missing, as opposed to a wrong key, clock or request. HEAD responses have no code."""
        return self.code in ("AccessDenied", "403")

    @property
    def is_unsupported(self) -> bool:
        """Whether the remote does not implement the operation or one of its parameters."""
        return self.status == 501 or self.code == "NotImplemented"


class RemoteStore(Protocol):
    """One remote. Any number of greenlets may share it."""

    @property
    def remote(self) -> Remote: ...

    def call(self, operation: str, headers: Mapping[str, str] = NO_HEADERS, /, **parameters: Any) -> dict[str, Any]:
        """Send a request and return the response, as the method `operation` of boto3's S3 client does, such as
        `call("head_object", Bucket=…, Key=…)`. `headers`: sent besides, and signed.

        `Body`: bytes, or an object with `read(size)`, for which ContentLength is needed. The `Body` of a response has
        `read(size)` and must be closed. Both keep to the remote's rate. Any other response has its XML or JSON as bytes
        in `Document`.

        A request without a body to read is sent again after a short wait when the remote is busy or does not respond.
        Raises RemoteRefusal, and Unavailable for a remote that does not respond.
        """
        ...

    def open(self, **parameters: str) -> dict[str, Any]:
        """As `call("get_object", …)`, at a third of its cost. Takes Bucket, Key, VersionId, Range, IfMatch,
        ChecksumMode, and Query (an encoded query string, instead of VersionId); the response has ResponseMetadata,
        ContentLength, ETag and Body."""
        ...


class Remotes(Protocol):
    """All remotes, by name."""

    def get(self, name: str) -> RemoteStore:
        """A remote as it is set now. Raises Missing when there is none of this name."""
        ...

    def of(self, remote: Remote) -> RemoteStore:
        """The store of a remote that is not set yet, to try it."""
        ...
