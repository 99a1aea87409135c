"""What an access log records of a request's target: nothing a reader of the log could use."""

import pytest

from app.api.s3.request import AccessLogDetails
from app.api.wsgi import InputBody, Request
from app.core.s3.operations import Operation
from app.services.auth.authentication import VERIFIED_ANONYMOUS


@pytest.mark.parametrize(
    ("query", "expected"),
    [
        ("X-Amz-Signature=abc&X-Amz-Expires=9", "X-Amz-Signature=-&X-Amz-Expires=9"),
        ("AWSAccessKeyId=AK&Signature=a%2Fb%3D&Expires=1", "AWSAccessKeyId=AK&Signature=-&Expires=1"),
        ("x-amz-security-token=t", "x-amz-security-token=-"),
        (
            "x-amz-server-side-encryption-customer-key=a2V5&x-amz-server-side-encryption-customer-key-MD5=bQ",
            "x-amz-server-side-encryption-customer-key=-&x-amz-server-side-encryption-customer-key-MD5=-",
        ),
        (
            "x-amz-copy-source-server-side-encryption-customer-key=a2V5",
            "x-amz-copy-source-server-side-encryption-customer-key=-",
        ),
        ("x-amz-server-side-encryption-customer-%6Bey=a2V5", "x-amz-server-side-encryption-customer-%6Bey=-"),
        ("X-Amz-Si%67nature=abc&a=b", "X-Amz-Si%67nature=-&a=b"),
        ("prefix=Signature&x-amz-server-side-encryption-customer-algorithm=AES256",) * 2,
    ],
)
def test_access_log_has_no_signature_or_key(query: str, expected: str) -> None:
    request = Request(
        "GET", f"/bucket/k?{query}", {"referer": f"/page?{query}"}, InputBody(None, 0), "192.0.2.1", False
    )
    details = AccessLogDetails.of(request, Operation("GetObject", "bucket", b"k", {}), VERIFIED_ANONYMOUS, "")
    assert details.target == f"/bucket/k?{expected}"
    assert details.referer == f"/page?{expected}"
