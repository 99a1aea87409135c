"""Headers borne by a query."""

import pytest

from app.core.auth.query_headers import merge_query_headers, merge_upload_headers
from app.core.errors import S3Error

MOMENT = "Fri, 24 May 2013 00:00:00 GMT"
HEADERS = {"host": "h", "x-amz-acl": "private"}


@pytest.mark.parametrize(
    ("query", "name", "value"),
    [
        ("x-amz-storage-class=STANDARD", "x-amz-storage-class", "STANDARD"),
        ("X-Amz-Expected-Bucket-Owner=123", "x-amz-expected-bucket-owner", "123"),
        ("prefix=a&x%2Damz%2Dmeta-a=b", "x-amz-meta-a", "b"),
        ("x-amz-meta-a=one+two%2B", "x-amz-meta-a", "one two+"),
        ("x-amz-meta-a=%C3%A9", "x-amz-meta-a", "\xc3\xa9"),
        ("x-amz-meta-a", "x-amz-meta-a", ""),
        ("x-amz-acl=private", "x-amz-acl", "private"),
        ("If-None-Match=%2A", "if-none-match", "*"),
        ("x-id=PutObject&if-match=%22a%22", "if-match", '"a"'),
        ("If-Unmodified-Since=Fri,%2024%20May%202013%2000:00:00%20GMT", "if-unmodified-since", MOMENT),
        ("Range=bytes%3D0-1", "range", "bytes=0-1"),
        ("x-amz-checksum-algorithm=SHA256", "x-amz-checksum-algorithm", "SHA256"),
        ("x-amz-checksum-mode=ENABLED", "x-amz-checksum-mode", "ENABLED"),
    ],
)
def test_a_parameter_stands_for_its_header(query: str, name: str, value: str) -> None:
    assert merge_query_headers(HEADERS, query) == HEADERS | {name: value}


@pytest.mark.parametrize(
    "query",
    [
        "",
        "acl",
        "prefix=x-amz-acl",
        "x-id=GetObject",
        "X-Amz-Date=1&X-Amz-Signature=2",
        "Content-Type=text%2Fhtml&cache-control=no-store&Content-MD5=x",
    ],
)
def test_signature_and_other_parameters_do_not_become_headers(query: str) -> None:
    assert merge_query_headers(HEADERS, query) is HEADERS


@pytest.mark.parametrize(
    ("signed", "counted"), [("host", {}), ("host%3Bx-amz-checksum-crc32", {"x-amz-checksum-crc32": "AAAAAA=="})]
)
def test_an_upload_s_checksum_counts_only_where_it_was_signed_as_a_header(signed: str, counted: dict[str, str]) -> None:
    query = f"X-Amz-SignedHeaders={signed}&X-Amz-Checksum-Crc32=AAAAAA%3D%3D&x-amz-sdk-checksum-algorithm=CRC32"
    meant = merge_query_headers(HEADERS, query)
    assert meant == HEADERS | {"x-amz-checksum-crc32": "AAAAAA==", "x-amz-sdk-checksum-algorithm": "CRC32"}
    assert merge_upload_headers(meant, HEADERS, query) == HEADERS | counted
    assert merge_upload_headers(meant, meant, query) is meant


@pytest.mark.parametrize(
    "query",
    [
        "x-amz-acl=public-read",
        "x-amz-meta-a=1&X-Amz-Meta-A=2",
        "x-amz-meta-a=1%0D%0Aevil:%202",
        "x-amz-meta-a=%00",
        "x-amz-meta-a%0D%0Ab=1",
        "x-amz-meta-%C3%A9=1",
        "x-amz-meta-a%3Ab=1",
        "If-None-Match=%0A",
    ],
)
def test_conflicting_or_invalid_query_header_is_rejected(query: str) -> None:
    with pytest.raises(S3Error) as caught:
        merge_query_headers(HEADERS, query)
    assert caught.value.code == "InvalidArgument"
