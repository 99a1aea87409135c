"""A signature survives the changes of proxies that keep a request's meaning, and no others."""

import pytest

from app.core.auth import sigv4
from app.core.errors import S3Error
from tests.support.signing import CREDENTIALS, HOST, NOW, SECRET, request

ALL_THREE = {"content-length": "0", "expect": "100-continue", "accept-encoding": "identity"}


@pytest.fixture(params=["header", "streaming", "presigned"])
def verify(request):
    """Signs a request with some headers, and verifies it with others in their place."""
    return lambda signed, received, **options: _verify(request.param, signed, received, **options)


def _verify(kind, signed, received, secret=SECRET, target="/bucket/key"):
    headers = {"host": HOST, **signed}
    if kind == "presigned":
        target = sigv4.presign(CREDENTIALS, "PUT", target, headers, NOW, 60)
    else:
        payload = sigv4.AwsChunkedFraming.SIGNED.value if kind == "streaming" else sigv4.UNSIGNED_PAYLOAD
        headers = sigv4.sign(CREDENTIALS, "PUT", target, headers, NOW, payload)
    kept = {name: value for name, value in headers.items() if name not in signed}
    arrived = request("PUT", target, kept | received)
    sigv4.verify_signature(sigv4.parse_signature(arrived), arrived, secret, NOW)


@pytest.mark.parametrize(
    ("signed", "received"),
    [
        ({"content-length": "0"}, {}),
        ({"expect": "100-continue", "content-length": "5"}, {"content-length": "5"}),
        ({"accept-encoding": "identity"}, {"accept-encoding": "gzip, br"}),
        ({"accept-encoding": "gzip"}, {"accept-encoding": "gzip, br"}),
        ({"accept-encoding": "identity"}, {}),
        (ALL_THREE, {"accept-encoding": "gzip"}),
        (ALL_THREE | {"accept-encoding": "zstd"}, {"accept-encoding": "zstd"}),
    ],
)
def test_changed_transfer_headers_are_accepted(verify, signed, received):
    verify(signed, received)


@pytest.mark.parametrize(
    ("signed", "received", "named"),
    [
        ({"content-length": "0"}, {"content-length": "5"}, ""),
        ({"content-length": "0"}, {"transfer-encoding": "chunked"}, "content-length"),
        ({"content-length": "5"}, {}, ""),
        ({"content-length": "5"}, {"content-length": "0"}, ""),
        (ALL_THREE | {"range": "bytes=0-1"}, {"range": "bytes=0-9"}, ""),
        (ALL_THREE | {"if-match": "a", "x-amz-meta-a": "b"}, {}, "if-match, x-amz-meta-a"),
    ],
)
def test_other_changes_are_rejected_and_absent_headers_are_named(verify, signed, received, named):
    with pytest.raises(S3Error, match="SignatureDoesNotMatch") as raised:
        verify(signed, received)
    assert raised.value.message.partition("lacks these signed headers: ")[2].partition(".")[0] == named


def test_a_wrong_signature_costs_a_bounded_number_of_attempts(verify, monkeypatch):
    attempts = []
    signature_of = sigv4.signature_of
    monkeypatch.setattr(sigv4, "signature_of", lambda key, text: attempts.append(text) or signature_of(key, text))
    absent = {f"x-absent-{number}": "1" for number in range(200)}
    with pytest.raises(S3Error) as raised:
        verify(ALL_THREE | absent, {"accept-encoding": "br"}, secret="wrong", target="/bucket/%61?b=%62&a")
    assert len(attempts) == 1 + 3 * 4  # the client's, and three targets with four forms of the headers
    assert len(raised.value.message) < 1000
