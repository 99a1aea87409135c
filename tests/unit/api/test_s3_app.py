"""The S3 application: authentication first, one response for every outcome, one record for every response."""

from dataclasses import dataclass, field
from io import BytesIO

import gevent
import pytest

from app.api.s3.app import S3Application
from app.api.s3.request import HandlerTable
from app.api.wsgi import PROBE_AGENT, InputBody, Response
from app.core import limits
from app.core.cluster import AccessKey, Account, build_state
from app.core.errors import (
    Conflict,
    Corrupt,
    DataUnavailable,
    Full,
    Missing,
    OutcomeUnknown,
    Overloaded,
    S3Error,
    Unavailable,
)
from app.core.s3.xml import DECLARATION
from app.runtime.tasks import ThreadPool
from app.services.auth.authentication import Authenticator, CredentialStore
from app.services.context import ANONYMOUS_CALLER, ClockAndIds
from tests.support import signing


class OneAccount:
    """A cluster state that never changes."""

    def state(self):
        keys = (AccessKey(signing.ACCESS_KEY, b""),)
        account = Account("1" * 12, "c" * 64, "root", "", 0, keys, root=True)
        return build_state(1, [account], (), {})


@dataclass
class Seen:
    """The output of the application: the response, the record of it, the bugs reported."""

    status: str = ""
    headers: dict[str, str] = field(default_factory=dict)
    body: bytes = b""
    records: list = field(default_factory=list)
    bugs: list = field(default_factory=list)


@pytest.fixture
def ask():
    """Send a request through an application whose handlers all are `handler`."""
    offload = ThreadPool(1)
    access = Authenticator(CredentialStore(OneAccount(), lambda access_key, sealed: signing.SECRET), offload)

    def send(
        handler,
        method="GET",
        target="/bucket/key",
        sign=True,
        spans=True,
        agent="test",
        *,
        body=None,
        extra=(),
        seen=None,
    ):
        seen = seen or Seen()
        sources = ClockAndIds(lambda: int(signing.NOW * 1000), lambda: bytes(range(16)))
        names = ("GetObject", "HeadObject", "PutObject", "CopyObject", "ListObjects")
        bugs = seen.bugs
        application = S3Application(
            HandlerTable(dict.fromkeys(names, handler)),
            access,
            sources,
            seen.records.append,
            lambda i, e: bugs.append((i, e)),
        )
        headers = signing.signed(method, target).headers if sign else {"host": signing.HOST}
        headers |= {"user-agent": agent, **dict(extra)}
        environ = {
            "REQUEST_METHOD": method,
            "RAW_URI": target,
            "REMOTE_ADDR": "192.0.2.1",
            "zapfs.headers": headers,
            "zapfs.body": body or InputBody(None, 0),
        } | ({"zapfs.spans": True} if spans else {})

        def start_response(status, headers):
            seen.status, seen.headers = status, dict(headers)

        pieces = application(environ, start_response)
        try:
            seen.body = b"".join(bytes(piece) for piece in pieces)
        finally:
            if hasattr(pieces, "close"):
                pieces.close()
        return seen

    yield send
    offload.close()


def failing(error):
    def handler(request):
        raise error

    return handler


def test_response_has_ids_and_log_record_has_no_secret(ask):
    seen = ask(lambda request: Response(200, [("ETag", "x")], (b"body",), 4))
    assert (seen.status, seen.body) == ("200 OK", b"body")
    assert seen.headers["x-amz-request-id"] == "08090A0B0C0D0E0F"
    assert seen.headers["x-amz-id-2"]
    assert (seen.headers["Server"], seen.headers["Content-Length"]) == ("ZapFS", "4")
    (record,) = seen.records
    assert (record.operation, record.bucket, record.status, record.bytes_out) == ("GetObject", "bucket", 200, 4)
    assert (record.access_key_id, record.remote) == (signing.ACCESS_KEY, "192.0.2.1")
    assert record.key == b"key"  # for who may see traces; no line of the log has it
    assert signing.SECRET not in repr(record)


@pytest.mark.parametrize("length", [7, None])
def test_record_counts_received_bytes_with_or_without_declared_length(ask, length):
    def handler(request):
        return Response(200, [("x-taken", str(request.http.body.receive(memoryview(bytearray(5)))))])

    seen = ask(handler, "PUT", body=InputBody(BytesIO(b"content"), length))
    assert (seen.headers["x-taken"], seen.records[0].bytes_in) == ("5", 5)


def test_unsigned_request_is_anonymous(ask):
    def handler(request):
        assert request.call.caller is ANONYMOUS_CALLER
        raise S3Error("AccessDenied", reason="nobody")

    seen = ask(handler, sign=False)
    assert (seen.status, seen.records[0].reason, seen.records[0].access_key_id) == ("403 Forbidden", "nobody", "")
    assert seen.bugs == []


def test_bad_signature_takes_precedence_over_other_errors(ask):
    for target in ("/bucket/key", "/bucket?no-such", "/bucket/%zz", "/bucket?session", "//x"):
        query = "&" if "?" in target else "?"
        target += query + "AWSAccessKeyId=AKIDNOBODY&Signature=AAAA&Expires=99999999999"
        seen = ask(failing(AssertionError("no handler may run")), "GET", target, sign=False)
        assert seen.records[0].code in ("InvalidAccessKeyId", "AccessDenied"), target


def test_authenticated_caller_gets_specific_error(ask):
    seen = ask(failing(AssertionError("no handler may run")), "GET", "/bucket?session")
    assert seen.records[0].code == "NotImplemented"
    assert b"CreateSession" in seen.body


def test_policies_receive_request_context(ask):
    facts = []

    def handler(request):
        facts.append(request.call.facts)
        raise S3Error("AccessDenied")

    ask(handler, target="/bucket/key?versionId=null")
    ask(handler, sign=False)
    signed, unsigned = facts
    assert (signed.remote, signed.secure) == ("192.0.2.1", False)
    assert (signed.auth_type, signed.signature_version) == ("REST-HEADER", "AWS4-HMAC-SHA256")
    assert (unsigned.auth_type, unsigned.signature_version, unsigned.signature_age_ms) == ("", "", None)


def test_the_details_of_a_request_bear_no_signature(ask):
    target = "/bucket/key?versionId=null&X-Amz-Signature=abc&x-amz-security-token=def&Signature=ghi"
    seen = ask(failing(AssertionError("no handler may run")), target=target, sign=False)
    details = seen.records[0].details()
    assert not any(secret in details.target for secret in ("abc", "def", "ghi"))


@pytest.mark.parametrize(
    ("error", "status", "code", "is_bug"),
    [
        (S3Error("NoSuchKey", fields={"Key": "k"}), 404, "NoSuchKey", False),
        (Overloaded("busy"), 503, "SlowDown", False),
        (Unavailable("the database does not answer"), 503, "ServiceUnavailable", False),
        (DataUnavailable("chunk lost"), 503, "ServiceUnavailable", False),
        (OutcomeUnknown("cut off"), 503, "ServiceUnavailable", False),
        (Conflict("changed"), 409, "OperationAborted", False),
        (Full("disk"), 507, "InsufficientStorage", False),
        (Corrupt("bad"), 503, "ServiceUnavailable", False),
        (Missing("gone"), 500, "InternalError", True),
        (ZeroDivisionError("secret detail"), 500, "InternalError", True),
    ],
)
def test_every_failure_has_a_response_and_only_bugs_are_reported(ask, error, status, code, is_bug):
    seen = ask(failing(error))
    assert (int(seen.status[:3]), seen.records[0].code) == (status, code)
    assert f"<Code>{code}</Code>".encode() in seen.body
    assert b"<RequestId>08090A0B0C0D0E0F</RequestId>" in seen.body
    assert b"secret detail" not in seen.body
    assert [found for _, found in seen.bugs] == ([error] if is_bug else [])
    assert ("Retry-After" in seen.headers) == (status == 503)


def test_a_refusal_of_head_and_not_modified_have_no_body(ask):
    seen = ask(failing(S3Error("NoSuchKey")), "HEAD")
    assert (seen.status, seen.body) == ("404 Not Found", b"")
    seen = ask(failing(S3Error("NotModified", headers={"ETag": '"e"'})))
    assert (seen.status, seen.body, seen.headers["ETag"]) == ("304 Not Modified", b"", '"e"')
    assert "Content-Length" not in seen.headers


@pytest.mark.parametrize("spans", [True, False])
def test_streamed_response_is_counted_and_closed_once(ask, spans):
    closed = []
    pieces = iter([b"ab", memoryview(b"cde")])
    seen = ask(lambda request: Response(200, [], pieces, 5, lambda: closed.append(1)), spans=spans)
    assert (seen.body, closed) == (b"abcde", [1])
    assert [record.bytes_out for record in seen.records] == [5]


@pytest.mark.parametrize(("kind", "is_reported"), [(Corrupt, False), (KeyError, True), (DataUnavailable, False)])
def test_a_stream_that_breaks_is_closed_and_reported_if_unexpected(ask, kind, is_reported):
    closed, seen = [], Seen()

    def pieces():
        yield b"ab"
        raise kind("a block is bad")

    def handler(request):
        return Response(200, [], pieces(), 5, lambda: closed.append(1))

    with pytest.raises(kind):
        ask(handler, seen=seen)
    assert (closed, len(seen.bugs)) == ([1], is_reported)
    assert [record.reason for record in seen.records] == [f"interrupted while streaming: {kind.__name__}"]


def test_internal_probe_is_served_and_not_logged(ask):
    seen = ask(None, target="/", sign=False, agent=PROBE_AGENT)
    assert (seen.status[:3], seen.records) == ("204", [])


@pytest.mark.parametrize(("target", "agent"), [("/", "test"), ("/bucket/key", PROBE_AGENT)])
def test_all_other_requests_are_logged(ask, target, agent):
    seen = ask(lambda request: Response(200), target=target, sign=False, agent=agent)
    assert [record.remote for record in seen.records] == ["192.0.2.1"]


def copy(ask, handler):
    return ask(handler, "PUT", sign=False, extra={"x-amz-copy-source": "bucket/source"})


def take_long():
    """Several turns of the event loop: after a stall, one long sleep could end before a shorter timeout."""
    for _ in range(5):
        gevent.sleep(0.01)


def test_slow_copy_starts_response_before_client_timeout(ask, monkeypatch):
    monkeypatch.setattr(limits, "RESPONSE_SILENCE_SECONDS_MAX", 0.01)
    document = f"{DECLARATION}<CopyObjectResult/>".encode()

    def handler(request):
        take_long()
        return Response(200, [("ETag", "x")], (document,), len(document))

    seen = copy(ask, handler)
    assert (seen.status, seen.headers["Content-Type"]) == ("200 OK", "application/xml")
    assert "Content-Length" not in seen.headers
    begun, blanks, result = seen.body.partition(b"\n\n")
    assert (begun, blanks, result.strip()) == (DECLARATION.strip().encode(), b"\n\n", b"<CopyObjectResult/>")
    assert [(record.operation, record.bytes_out) for record in seen.records] == [("CopyObject", len(seen.body))]


def test_late_copy_failure_is_reported_in_response_body(ask, monkeypatch):
    monkeypatch.setattr(limits, "RESPONSE_SILENCE_SECONDS_MAX", 0.01)

    def handler(request):
        take_long()
        raise Overloaded("busy")

    seen = copy(ask, handler)
    assert seen.status == "200 OK"
    assert seen.body.count(DECLARATION.strip().encode()) == 1
    assert b"<Error><Code>SlowDown</Code>" in seen.body
    assert [(record.status, record.code) for record in seen.records] == [(200, "SlowDown")]


def test_fast_copy_gets_ordinary_response(ask):
    seen = copy(ask, failing(S3Error("NoSuchKey")))
    assert (seen.status[:3], seen.records[0].code) == ("404", "NoSuchKey")


@pytest.mark.parametrize("target", ["/minio/health/live", "/minio/admin/v3/info"])
def test_without_minio_compatibility_its_paths_are_keys_and_errors_name_the_setting(ask, target):
    def missing(request):
        raise S3Error("NoSuchBucket")

    assert ask(lambda request: Response(200, [], (request.operation.key,)), target=target).body == target[7:].encode()
    seen = ask(missing, target=target)
    assert seen.status.startswith("404")
    assert b"minio_compatibility" in seen.body
    assert b"minio_compatibility" not in ask(missing, target="/minio/cat.jpg").body
