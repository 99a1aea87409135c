"""Behind the proxies of docs/reference/tls.md S3 is the same: signatures, odd keys, large bodies, and who the client
is."""

import base64
import contextlib
import hashlib
import io
import json
import os
import urllib.request
import zlib

import pytest
from boto3.s3.transfer import TransferConfig

from tests.support.proxies import running
from tests.support.server import Server, sdk_client, temporary_directory
from tests.support.wire import framing
from tests.support.wire.signer import Credentials
from tests.support.wire.tls import TlsClient

KEYS = Credentials("AKIAPROXYPROXYPROXY0", "proxy-secret-proxy-secret-proxy-secret-0")
MIB = 1024 * 1024
ODD_KEYS = (
    "a b+c%d",
    "100%/%2F/%252F",
    "double//slash///end/",
    "dots/./and/../here",
    "ünï/çode/🐘",
    "quote'\"(*)!$&=;:@,?#[]{}|\\^~`<>",
    "/leading",
)
CLIENT = "127.0.0.7"  # the proxy connects from 127.0.0.1


@pytest.fixture(scope="module")
def server():
    """A server for which SSE-C needs TLS, as in production."""
    with temporary_directory() as root:
        trusted = {"ZAPFS_TRUSTED_PROXIES": "127.0.0.1/32"}
        with Server(root / "data", credentials=KEYS, environment=trusted) as started:
            yield started


@pytest.fixture(scope="module", params=["nginx", "haproxy", "caddy", "traefik"])
def proxy(request, server, tmp_path_factory):
    with running(request.param, server, tmp_path_factory.mktemp(request.param)) as started:
        yield started


@pytest.fixture(scope="module")
def bucket(proxy, s3):
    name = f"through-{proxy.port}"
    s3.create_bucket(Bucket=name)
    return name


@pytest.fixture(scope="module")
def s3(proxy):
    return sdk_client(
        "s3",
        endpoint_url=proxy.endpoint,
        region_name="us-east-1",
        aws_access_key_id=KEYS.access_key,
        aws_secret_access_key=KEYS.secret_key,
        verify=str(proxy.authority.path),
    )


@pytest.fixture
def raw(proxy):
    return TlsClient("localhost", proxy.port, KEYS, source=CLIENT, context=proxy.authority.context())


@pytest.mark.parametrize("key", ODD_KEYS)
def test_keys_arrive_as_they_are(s3, bucket, proxy, key):
    body = key.encode()
    s3.put_object(Bucket=bucket, Key=key, Body=body, Metadata={"under_score": "kept"})
    found = s3.get_object(Bucket=bucket, Key=key)
    assert found["Body"].read() == body
    assert {name.lower(): value for name, value in found["Metadata"].items()} == {"under_score": "kept"}
    assert key in [entry["Key"] for entry in s3.list_objects_v2(Bucket=bucket, Prefix=key)["Contents"]]
    url = s3.generate_presigned_url("get_object", Params={"Bucket": bucket, "Key": key})
    with urllib.request.urlopen(url, context=proxy.authority.context()) as response:
        assert response.read() == body
    s3.delete_object(Bucket=bucket, Key=key)


def test_a_multipart_upload_and_a_range_of_it(s3, bucket):
    data = os.urandom(12 * MIB)
    parts = TransferConfig(multipart_threshold=MIB, multipart_chunksize=5 * MIB)
    s3.upload_fileobj(io.BytesIO(data), bucket, "parts", Config=parts)
    assert s3.get_object(Bucket=bucket, Key="parts")["Body"].read() == data
    found = s3.get_object(Bucket=bucket, Key="parts", Range="bytes=5242879-5242980")
    assert found["Body"].read() == data[5_242_879:5_242_981]


def test_the_largest_body_is_not_stored_by_the_proxy(raw):
    """The server refuses it when little of it was sent, so the proxy has passed that on at once. Caddy gives no
    response while it waits for more of a body."""
    target = "/no-such-bucket/large"
    with raw.connect() as connection:
        connection.send_head("PUT", target, raw.head("PUT", target) | {"content-length": str(5 * 1024 * MIB)})
        for _ in range(100):
            connection.sock.settimeout(20)
            connection.send_tolerant(bytes(65_536))
            connection.sock.settimeout(0.1)
            with contextlib.suppress(TimeoutError):
                connection.buffer += connection.sock.recv(65_536)
                break
        assert connection.answer("PUT").code == "NoSuchBucket"


@pytest.mark.parametrize("expect", [{}, {"expect": "100-continue"}], ids=["plain", "signed expect"])
@pytest.mark.parametrize("kind", [framing.SIGNED, framing.SIGNED_TRAILER])
def test_signed_chunks_arrive_whole(raw, bucket, kind, expect):
    target, pieces = f"/{bucket}/chunks", [os.urandom(65_536), b"hello"]
    data = b"".join(pieces)
    headers = {"content-encoding": "aws-chunked", "x-amz-decoded-content-length": str(len(data)), **expect}
    trailers = None
    if kind == framing.SIGNED_TRAILER:
        headers["x-amz-trailer"] = "x-amz-checksum-crc32"
        trailers = {"x-amz-checksum-crc32": base64.b64encode(zlib.crc32(data).to_bytes(4)).decode()}
    head = raw.head("PUT", target, headers, kind)
    body = framing.signed_frames(raw.signer, head, pieces, trailers)
    with raw.connect() as connection:
        connection.send_head("PUT", target, head | {"content-length": str(len(body))})
        if expect:
            assert connection.interim() == 100
        connection.send(body)
        response = connection.answer("PUT")
    assert response.status == 200, response.body
    assert raw.call("GET", target).body == data


def test_a_client_that_waits_for_100_continue_gets_it(raw, bucket):
    target = f"/{bucket}/expects"
    with raw.connect() as connection:
        connection.send_head("PUT", target, raw.head("PUT", target) | {"content-length": "5", "expect": "100-continue"})
        assert connection.interim() == 100
        connection.send(b"hello")
        assert connection.answer("PUT").status == 200


def signed_request(raw, method, target, headers, *, presigned):
    """The target and the headers of a request whose signature covers all of `headers`."""
    if not presigned:
        return target, raw.head(method, target, headers)
    headers = {"host": raw.head(method, target)["host"], **headers}
    return raw.signer.presign(method, target, headers), headers


@pytest.mark.parametrize("presigned", [False, True])
def test_signed_headers_that_proxies_remove_are_restored(raw, bucket, presigned):
    target = f"/{bucket}/restored"
    expecting = {"content-length": "5", "expect": "100-continue"}
    with raw.connect() as connection:
        connection.send_head("PUT", *signed_request(raw, "PUT", target, expecting, presigned=presigned))
        assert connection.interim() == 100
        connection.send(b"hello")
        assert connection.answer("PUT").status == 200
        for method, status in (("GET", 200), ("HEAD", 200), ("DELETE", 204), ("PUT", 200)):
            empty = {"content-length": "0", "accept-encoding": "identity"}
            sent, headers = signed_request(raw, method, target, empty, presigned=presigned)
            connection.send_head(method, sent, headers | {"accept-encoding": "gzip, br"})  # as after a CDN
            assert connection.answer(method).status == status, method


@pytest.mark.parametrize("presigned", [False, True])
@pytest.mark.parametrize(
    ("framed_by", "body"),
    [({"content-length": "5"}, b"hello"), ({"transfer-encoding": "chunked"}, b"5\r\nhello\r\n0\r\n\r\n")],
    ids=["length", "chunked"],
)
def test_a_body_added_to_a_request_signed_with_length_0_is_rejected(raw, bucket, presigned, framed_by, body):
    target, headers = signed_request(raw, "PUT", f"/{bucket}/added", {"content-length": "0"}, presigned=presigned)
    del headers["content-length"]
    with raw.connect() as connection:
        connection.send_head("PUT", target, headers | framed_by)
        connection.send_tolerant(body)
        assert connection.answer("PUT").code == "SignatureDoesNotMatch"
    assert raw.call("HEAD", f"/{bucket}/added").status == 404


def test_an_absent_signed_header_is_named(raw, bucket):
    head = raw.head("GET", f"/{bucket}", {"keep-alive": "timeout=5"})
    del head["keep-alive"]
    with raw.connect() as connection:
        connection.send_head("GET", f"/{bucket}", head)
        assert b"lacks these signed headers: keep-alive." in connection.answer("GET").body


def test_the_client_s_address_and_its_use_of_tls_are_known(raw, bucket, server):
    response = raw.call("PUT", f"/{bucket}/sealed", b"secret", customer_key())
    assert response.status == 200, response.body
    text = server.admin("request", response.headers["x-amz-request-id"], "--json")
    assert json.loads(text)["remote"] == CLIENT


def customer_key():
    """The headers of SSE-C, which is refused without TLS."""
    key = os.urandom(32)
    return {
        "x-amz-server-side-encryption-customer-algorithm": "AES256",
        "x-amz-server-side-encryption-customer-key": base64.b64encode(key).decode(),
        "x-amz-server-side-encryption-customer-key-md5": base64.b64encode(hashlib.md5(key).digest()).decode(),
    }
