"""What presigned URLs carry in their query: the optional headers, and what is ignored."""

from typing import Any
from urllib.error import HTTPError
from urllib.request import Request, urlopen

import pytest
from botocore.config import Config

from tests.support.payloads import code_of
from tests.support.server import Server
from tests.support.wire.connection import Answer, RawClient

EMPTY_CRC32 = "x-amz-checksum-crc32=AAAAAA%3D%3D&x-amz-sdk-checksum-algorithm=CRC32"
"""What the JavaScript SDK signs into every URL for an upload."""


def use(raw: RawClient, method: str, target: str, body: bytes = b"", signed: dict[str, str] | None = None) -> Answer:
    """Ask by a URL signed by version 4 with the headers `signed`, of which none is sent."""
    with raw.connect() as connection:
        host = {"host": connection.authority}
        made = raw.signer.presign(method, target, host | (signed or {}))
        connection.send_head(method, made, host | {"content-length": str(len(body))})
        connection.send_tolerant(body)
        return connection.answer(method)


def put(url: str, body: bytes) -> int:
    """Upload with no header but those every client sends, not even a type."""
    request = Request(url, body, {"Content-Type": ""}, method="PUT")
    with urlopen(request) as response:
        return int(response.status)


def test_a_url_of_the_javascript_sdk_takes_any_content(server: Server, s3: Any, bucket: str) -> None:
    raw, named = server.raw(), "x-amz-meta-a=b&x-amz-tagging=a%3Db%26c%3Dd"
    assert use(raw, "PUT", f"/{bucket}/k?{EMPTY_CRC32}&x-id=PutObject&{named}", b"any").status == 200
    head = s3.head_object(Bucket=bucket, Key="k", ChecksumMode="ENABLED")
    assert (head["Metadata"], "ChecksumCRC32" in head) == ({"a": "b"}, False)
    assert len(s3.get_object_tagging(Bucket=bucket, Key="k")["TagSet"]) == 2
    upload = s3.create_multipart_upload(Bucket=bucket, Key="p")["UploadId"]
    part = use(raw, "PUT", f"/{bucket}/p?partNumber=1&uploadId={upload}&{EMPTY_CRC32}&x-id=UploadPart", b"part")
    parts = [{"PartNumber": 1, "ETag": part.headers["etag"]}]
    s3.complete_multipart_upload(Bucket=bucket, Key="p", UploadId=upload, MultipartUpload={"Parts": parts})
    assert s3.get_object(Bucket=bucket, Key="p")["Body"].read() == b"part"


def test_the_checksum_of_a_document_counts(server: Server, s3: Any, bucket: str) -> None:
    s3.put_object(Bucket=bucket, Key="k", Body=b"x")
    document = b"<Delete><Object><Key>k</Key></Object></Delete>"
    assert use(server.raw(), "POST", f"/{bucket}?delete&{EMPTY_CRC32}", document).code == "BadDigest"
    s3.head_object(Bucket=bucket, Key="k")


def test_a_checksum_signed_as_a_header_counts(server: Server, bucket: str) -> None:
    signed = {"x-amz-checksum-crc32": "AAAAAA=="}
    target = f"/{bucket}/k?x-amz-checksum-crc32=AAAAAA%3D%3D"
    assert use(server.raw(), "PUT", target, b"any", signed).code == "BadDigest"
    assert use(server.raw(), "PUT", target, b"", signed).status == 200


def test_conditions_in_a_signed_query_count(server: Server, bucket: str) -> None:
    raw = server.raw()
    assert use(raw, "PUT", f"/{bucket}/k?If-None-Match=%2A", b"1").status == 200
    assert use(raw, "PUT", f"/{bucket}/k?If-None-Match=%2A", b"2").status == 412
    assert use(raw, "PUT", f"/{bucket}/k?if-match=%22a%22", b"2").status == 412
    assert use(raw, "DELETE", f"/{bucket}/k?If-Match=a").status == 412
    assert use(raw, "GET", f"/{bucket}/k?If-Match=a").status == 412
    assert use(raw, "GET", f"/{bucket}/k").body == b"1"


@pytest.mark.parametrize("version", ["s3", "s3v4"])
def test_boto3_s_urls_carry_metadata_or_ask_for_it(server: Server, bucket: str, version: str) -> None:
    client = server.client(config=Config(signature_version=version))
    asked = {"Bucket": bucket, "Key": "k", "Metadata": {"a": "1"}, "Tagging": "location=here"}
    url = client.generate_presigned_url("put_object", Params=asked)
    if version == "s3":
        assert put(url, b"x") == 200
        assert client.head_object(Bucket=bucket, Key="k")["Metadata"] == {"a": "1"}
    else:
        with pytest.raises(OSError, match="403"):  # version 4 names them as headers, and has them nowhere else
            put(url, b"x")
        with pytest.raises(client.exceptions.ClientError) as caught:
            client.head_object(Bucket=bucket, Key="k")
        assert code_of(caught) == ("404", 404)


def test_anonymous_links_accept_any_query_except_response_overrides(
    public: Server, client: Any, public_bucket: str
) -> None:
    client.put_object(Bucket=public_bucket, Key="img.png", Body=b"image")
    for query in ("1418795063", "download", "v=2&w", "list-type=2&_=1"):
        with urlopen(f"{public.endpoint}/{public_bucket}/img.png?{query}") as response:
            assert response.read() == b"image", query
    with urlopen(f"{public.endpoint}/{public_bucket}?no-such-thing") as response:
        assert b"<Key>img.png</Key>" in response.read()
    for query, code in (("response-content-type=text/html", b"InvalidRequest"), ("policy", b"NotImplemented")):
        with pytest.raises(HTTPError) as caught:
            urlopen(f"{public.endpoint}/{public_bucket}/img.png?{query}")
        assert code in caught.value.read()
