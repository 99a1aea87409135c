"""Headers of encryption: what they ask for, how they contradict each other, and what is reported of it."""

import json
from base64 import b64encode
from hashlib import md5

import pytest

from app.core.errors import S3Error
from app.core.model import Encryption
from app.core.s3.encryption import (
    COPY_SOURCE_KEY_PREFIX,
    CUSTOMER_KEY_PREFIX,
    ENCRYPTION_GRAMMAR,
    DefaultEncryption,
    RequestedEncryption,
    default_encryption,
    encryption_headers,
    parse_customer_key,
    parse_encryption_headers,
    refuse_sse_header_on_read,
)

SSE = "x-amz-server-side-encryption"
KEY = bytes(range(32))
UMLAUT = '{"a":"\\u00fc","b":"1"}'


def customer(key=KEY, prefix=CUSTOMER_KEY_PREFIX, **changed):
    headers = {"algorithm": "AES256", "key": b64encode(key).decode(), "key-md5": b64encode(md5(key).digest()).decode()}
    headers |= {name.replace("_", "-"): value for name, value in changed.items()}
    return {prefix + name: value for name, value in headers.items() if value is not None}


def context(value):
    return b64encode(json.dumps(value).encode()).decode()


def test_a_write_without_such_headers_asks_for_nothing():
    assert parse_encryption_headers({"content-type": "a/b", "x-amz-meta-a": "b"}) is None


@pytest.mark.parametrize(
    ("headers", "asked"),
    [
        ({SSE: "AES256"}, RequestedEncryption("AES256")),
        ({SSE: "aws:kms"}, RequestedEncryption("aws:kms")),
        ({SSE: "aws:kms", SSE + "-aws-kms-key-id": "k"}, RequestedEncryption("aws:kms", "k")),
        (
            {SSE: "aws:kms:dsse", SSE + "-bucket-key-enabled": "TRUE"},
            RequestedEncryption("aws:kms:dsse", bucket_key=True),
        ),
        (
            {SSE: "aws:kms", SSE + "-context": context({"b": "1", "a": "ü"})},
            RequestedEncryption("aws:kms", context=UMLAUT),
        ),
        ({SSE + "-bucket-key-enabled": "false"}, RequestedEncryption("", bucket_key=False)),
    ],
)  # fmt: skip
def test_headers_ask_for_a_scheme(headers, asked):
    request = parse_encryption_headers(headers)
    assert request is not None
    assert request.parse() == asked


@pytest.mark.parametrize(
    ("headers", "code"),
    [
        ({SSE: "aes:kms"}, "InvalidArgument"),
        ({SSE: "AES256", SSE + "-aws-kms-key-id": "k"}, "InvalidArgument"),
        ({SSE + "-aws-kms-key-id": "k"}, "InvalidArgument"),
        ({SSE: "AES256", SSE + "-context": context({})}, "InvalidArgument"),
        ({SSE: "aws:kms", SSE + "-context": "!"}, "InvalidArgument"),
        ({SSE: "aws:kms", SSE + "-context": context(["a"])}, "InvalidArgument"),
        ({SSE: "aws:kms", SSE + "-context": context({"a": 1})}, "InvalidArgument"),
        ({SSE: "aws:kms", SSE + "-context": context({"a": "b" * 9_000})}, "InvalidArgument"),
        ({SSE: "aws:kms", SSE + "-context": "A" * 400_000}, "InvalidArgument"),
        ({SSE: "aws:kms", SSE + "-aws-kms-key-id": "k" * 3_000}, "InvalidArgument"),
        ({SSE + "-bucket-key-enabled": "maybe"}, "InvalidArgument"),
        (customer() | {SSE: "AES256"}, "InvalidArgument"),
        (customer() | {SSE: "aws:kms", SSE + "-aws-kms-key-id": "k"}, "InvalidArgument"),
        (customer(algorithm="AES128"), "InvalidEncryptionAlgorithmError"),
        (customer(algorithm=None), "InvalidArgument"),
        (customer(key_md5=None), "InvalidArgument"),
        ({CUSTOMER_KEY_PREFIX + "algorithm": "AES256"}, "InvalidArgument"),
        (customer(key_md5="AAAAAAAAAAAAAAAAAAAAAA=="), "InvalidArgument"),
        (customer(key=b"short"), "InvalidArgument"),
    ],
)  # fmt: skip
def test_contradictions_are_refused_only_when_they_are_looked_at(headers, code):
    request = parse_encryption_headers(headers)
    assert request is not None
    with pytest.raises(S3Error) as caught:
        request.parse()
    assert caught.value.code == code
    assert caught.value.status == 400


def test_a_customers_key_shows_nowhere():
    headers = customer()
    request = parse_encryption_headers(headers)
    assert request is not None
    secret = headers[CUSTOMER_KEY_PREFIX + "key"]
    found = request.parse().customer
    assert found is not None
    assert found.key == KEY
    for shown in (repr(request), repr(request.parse()), repr(found)):
        assert secret not in shown
        assert repr(KEY) not in shown
    with pytest.raises(S3Error) as caught:
        parse_customer_key(headers | {CUSTOMER_KEY_PREFIX + "key-md5": "AAAA"}, CUSTOMER_KEY_PREFIX)
    assert secret not in f"{caught.value} {caught.value.fields} {caught.value.reason}"


def test_the_key_of_a_copys_source_has_headers_of_its_own():
    headers = customer(prefix=COPY_SOURCE_KEY_PREFIX)
    assert parse_customer_key(headers, CUSTOMER_KEY_PREFIX) is None
    found = parse_customer_key(headers, COPY_SOURCE_KEY_PREFIX)
    assert found is not None
    assert found.key == KEY
    assert parse_encryption_headers(headers) is None


def test_a_read_does_not_say_how_an_object_is_encrypted():
    refuse_sse_header_on_read(customer())
    with pytest.raises(S3Error) as caught:
        refuse_sse_header_on_read({SSE: "AES256"})
    assert (caught.value.code, caught.value.status) == ("InvalidArgument", 400)


def test_response_has_headers_of_its_encryption_scheme():
    assert encryption_headers(None) == []
    assert encryption_headers(Encryption("AES256", b"w")) == [(SSE, "AES256")]
    kms = Encryption("aws:kms", b"w", "arn", context='{"a":"b"}', bucket_key=True)
    headers = dict(encryption_headers(kms))
    assert headers == {SSE: "aws:kms", SSE + "-aws-kms-key-id": "arn", SSE + "-bucket-key-enabled": "true"}
    assert dict(encryption_headers(kms, with_context=True))[SSE + "-context"] == b64encode(b'{"a":"b"}').decode()
    headers = dict(encryption_headers(Encryption("SSE-C", b"w", key_md5="m")))
    assert headers == {CUSTOMER_KEY_PREFIX + "algorithm": "AES256", CUSTOMER_KEY_PREFIX + "key-MD5": "m"}


def configuration(rule):
    return f"<ServerSideEncryptionConfiguration><Rule>{rule}</Rule></ServerSideEncryptionConfiguration>".encode()


def by_default(inner):
    return f"<ApplyServerSideEncryptionByDefault>{inner}</ApplyServerSideEncryptionByDefault>"


@pytest.mark.parametrize(
    ("rule", "default"),
    [
        (by_default("<SSEAlgorithm>AES256</SSEAlgorithm>"), DefaultEncryption("AES256")),
        (
            by_default("<SSEAlgorithm>aws:kms</SSEAlgorithm><KMSMasterKeyID>k</KMSMasterKeyID>")
            + "<BucketKeyEnabled>true</BucketKeyEnabled>",
            DefaultEncryption("aws:kms", "k", True),
        ),
        (
            "<BlockedEncryptionTypes><EncryptionType>SSE-C</EncryptionType></BlockedEncryptionTypes>",
            DefaultEncryption(blocks_customer_keys=True),
        ),
        (
            "<BlockedEncryptionTypes><EncryptionType>NONE</EncryptionType></BlockedEncryptionTypes>",
            DefaultEncryption(),
        ),
    ],
)
def test_a_buckets_configuration_is_read_back_as_its_rule(rule, default):
    assert default_encryption(ENCRYPTION_GRAMMAR.canonical(configuration(rule))) == default


@pytest.mark.parametrize(
    ("document", "code"),
    [
        (configuration(by_default("<SSEAlgorithm>aws:fsx</SSEAlgorithm>")), "MalformedXML"),
        (configuration(by_default("")), "MalformedXML"),
        (configuration("<Unknown/>"), "MalformedXML"),
        (b"<ServerSideEncryptionConfiguration/>", "MalformedXML"),
        (
            configuration(by_default("<SSEAlgorithm>AES256</SSEAlgorithm><KMSMasterKeyID>k</KMSMasterKeyID>")),
            "InvalidArgument",
        ),
    ],
)
def test_impossible_configuration_is_rejected(document, code):
    with pytest.raises(S3Error) as caught:
        ENCRYPTION_GRAMMAR.parse(document)
    assert caught.value.code == code
