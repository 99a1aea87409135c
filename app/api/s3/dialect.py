"""The rules by which S3 servers read requests differently. These are AWS's; minio_requests.py has MinIO's."""

from collections.abc import Mapping
from typing import Final

from app.api.wsgi import Headers, Request
from app.core.auth.sigv4 import SignedRequest
from app.core.errors import S3Error
from app.core.s3 import conditions
from app.core.s3.buckets import check_bucket_name
from app.ports.metadata import VersionCheck


class RequestRules:
    """Every method may raise S3Error."""

    reports_default_checksum = True
    """Whether a completed upload returns a checksum that the client did not send."""

    def received(self, request: Request) -> Request:
        """The request as it is parsed and authenticated."""
        return request

    def signed(self, signed: SignedRequest, request: Request) -> SignedRequest:
        """The values that the signature must cover."""
        return signed

    def document(self, operation: str, document: bytes) -> bytes:
        """A verified XML document in the form that AWS accepts."""
        return document

    def form_policy(self, encoded: str) -> str:
        """A verified policy of an HTML form in the form that AWS accepts."""
        return encoded

    def write_check(self, headers: Mapping[str, str]) -> VersionCheck | None:
        """The precondition of a write."""
        return conditions.write_check(headers)

    def needs_signature(self, name: str, value: str) -> bool:
        """Whether a parameter of a read is refused for an anonymous caller."""
        return name.startswith("response-")

    def error_message(self, error: S3Error) -> str:
        """The message in an error document."""
        return error.message

    def error_headers(self, error: S3Error) -> Headers:
        """Further headers of an error that has no body."""
        return []

    def check_bucket_name(self, name: str) -> None:
        check_bucket_name(name)


AWS_RULES: Final = RequestRules()
