"""Encryption over every service: schemes, keys that are rotated or disabled, copies, parts, renames."""

import hashlib
import json
from base64 import b64encode
from dataclasses import replace

import pytest

from app.core import limits
from app.core.checksums import NOTHING_DECLARED
from app.core.cluster.state import DEFAULT_KMS_ALIAS, DELETED, DISABLED, PENDING_DELETION, SSE_S3_KEY
from app.core.errors import Corrupt, S3Error
from app.core.model import Bucket
from app.core.s3.encryption import (
    COPY_SOURCE_KEY_PREFIX,
    CUSTOMER_KEY_PREFIX,
    ENCRYPTION_GRAMMAR,
    parse_encryption_headers,
)
from app.core.s3.headers import NO_WRITE_OPTIONS
from app.core.s3.multipart import RequestedPart
from app.services.context import ANONYMOUS_CALLER, ObjectRef, RequestFacts, UploadBody
from app.services.s3.buckets import NewBucket
from app.services.s3.copy import CopyRequest, RenameRequest
from app.services.s3.multipart import UploadTarget
from app.services.s3.objects import ReadSelection
from tests.support.in_process_server import BytesBody, InProcessServer, noise

SSE = "x-amz-server-side-encryption"
S3, KMS = {SSE: "AES256"}, {SSE: "aws:kms", SSE + "-aws-kms-key-id": "named"}
DATA = noise(300_000)


def customer(key, prefix=CUSTOMER_KEY_PREFIX):
    digest = b64encode(hashlib.md5(key).digest()).decode()
    return {prefix + "algorithm": "AES256", prefix + "key": b64encode(key).decode(), prefix + "key-md5": digest}


C, OTHER_C = customer(b"c" * 32), customer(b"o" * 32)
SCHEMES = pytest.mark.parametrize("headers", [S3, KMS, C], ids=["SSE-S3", "SSE-KMS", "SSE-C"])


@pytest.fixture
def zapfs(tmp_path):
    made = InProcessServer(tmp_path)
    made.buckets.create(made.call(), "bucket", NewBucket())
    yield made
    made.close()


def call(zapfs, headers=(), secure=True):
    return zapfs.call()._replace(facts=RequestFacts(headers=dict(headers), secure=secure))


def put(zapfs, headers, data=DATA, key=b"key", **facts):
    asked = NO_WRITE_OPTIONS._replace(encryption=parse_encryption_headers(headers))
    incoming = UploadBody(BytesBody(data), NOTHING_DECLARED)
    return zapfs.objects.put(call(zapfs, headers, **facts), ObjectRef("bucket", key), asked, incoming).version


def get(zapfs, headers=(), key=b"key", span=None):
    read = zapfs.objects.get(call(zapfs, headers), ObjectRef("bucket", key), ReadSelection(span=lambda size: span))
    try:
        return b"".join(bytes(piece) for piece in read.pieces)
    finally:
        read.pieces.close()


def refusal(action):
    with pytest.raises(S3Error) as caught:
        action()
    return caught.value.code


def keys_of(headers):
    return {name: value for name, value in headers.items() if name.startswith(CUSTOMER_KEY_PREFIX)}


def configure(zapfs, inner):
    document = ENCRYPTION_GRAMMAR.canonical(
        f"<ServerSideEncryptionConfiguration><Rule>{inner}</Rule></ServerSideEncryptionConfiguration>".encode()
    )
    bucket = zapfs.store.bucket_get("bucket")

    def amend(current: Bucket) -> Bucket:
        return replace(current, configs={"encryption": document})

    zapfs.store.bucket_amend(bucket.bucket_id, amend)


@SCHEMES
@pytest.mark.parametrize("size", [0, 5, limits.INLINE_BYTES_MAX, 300_000, 8 * limits.MIB])
def test_an_object_is_read_back_whole_and_by_ranges(zapfs, headers, size):
    data = noise(size)
    version = put(zapfs, headers, data)
    assert get(zapfs, keys_of(headers)) == data
    if size > 10:
        assert get(zapfs, keys_of(headers), span=(size - 7, 5)) == data[-7:-2]
    is_md5 = version.etag == hashlib.md5(data).hexdigest()
    assert is_md5 == (headers is S3)
    zapfs.check()


def test_the_default_of_the_bucket_holds_for_writes_that_ask_for_nothing(zapfs):
    named = "<SSEAlgorithm>aws:kms</SSEAlgorithm><KMSMasterKeyID>named</KMSMasterKeyID>"
    by_default = f"<ApplyServerSideEncryptionByDefault>{named}</ApplyServerSideEncryptionByDefault>"
    configure(zapfs, by_default + "<BucketKeyEnabled>true</BucketKeyEnabled>")
    found = put(zapfs, {}).attributes.encryption
    assert (found.scheme, found.key_id.rpartition("/")[2], found.bucket_key) == ("aws:kms", "named", True)
    assert put(zapfs, S3).attributes.encryption.scheme == "AES256"
    default = put(zapfs, {SSE: "aws:kms:dsse"}).attributes.encryption
    assert default.key_id.endswith("key/default")
    assert get(zapfs) == DATA


def test_a_bucket_may_block_customers_keys(zapfs):
    blocked = "<BlockedEncryptionTypes><EncryptionType>SSE-C</EncryptionType></BlockedEncryptionTypes>"
    configure(zapfs, blocked)
    assert refusal(lambda: put(zapfs, C)) == "AccessDenied"
    assert put(zapfs, {}).attributes.encryption is None


def test_every_read_requires_matching_customer_key(zapfs):
    put(zapfs, C)
    target = ObjectRef("bucket", b"key")
    for headers, code in (({}, "InvalidRequest"), (OTHER_C, "AccessDenied")):
        assert refusal(lambda headers=headers: get(zapfs, headers)) == code
        head = lambda headers=headers: zapfs.objects.head(call(zapfs, headers), target, ReadSelection())  # noqa: E731
        assert refusal(head) == code
    put(zapfs, S3)
    assert refusal(lambda: get(zapfs, C)) == "InvalidRequest"
    put(zapfs, {})
    assert refusal(lambda: get(zapfs, C)) == "InvalidRequest"


def test_customer_key_requires_secure_connection(zapfs):
    assert refusal(lambda: put(zapfs, C, secure=False)) == "InvalidRequest"


def test_anonymous_caller_cannot_use_kms_key_of_public_object(zapfs):
    statement = {"Effect": "Allow", "Principal": "*", "Action": "s3:*Object", "Resource": "arn:aws:s3:::bucket/*"}
    policy = json.dumps({"Version": "2012-10-17", "Statement": [statement]}).encode()
    bucket_id = zapfs.store.bucket_get("bucket").bucket_id
    zapfs.store.bucket_amend(bucket_id, lambda bucket: replace(bucket, configs={"policy": policy}))
    put(zapfs, {}, key=b"clear")
    put(zapfs, {"x-amz-server-side-encryption": "AES256"}, key=b"server")
    put(zapfs, {"x-amz-server-side-encryption": "aws:kms"}, key=b"kms")
    nobody = call(zapfs)._replace(caller=ANONYMOUS_CALLER)
    for key in (b"clear", b"server"):
        zapfs.objects.get(nobody, ObjectRef("bucket", key), ReadSelection()).pieces.close()
    assert refusal(lambda: zapfs.objects.get(nobody, ObjectRef("bucket", b"kms"), ReadSelection())) == "AccessDenied"


def test_rotated_key_decrypts_old_data_and_encrypts_with_newest_version(zapfs):
    before = put(zapfs, KMS, key=b"before").attributes.encryption.wrapped
    accounts = zapfs.accounts
    accounts.set_keys(accounts.key(SSE_S3_KEY), accounts.key("named", versions=2))
    after = put(zapfs, KMS, key=b"after").attributes.encryption.wrapped
    assert get(zapfs, key=b"before") == get(zapfs, key=b"after") == DATA
    assert (before[1:5], after[1:5]) == (bytes(4), b"\0\0\0\x01")


@pytest.mark.parametrize(
    ("state", "code"),
    [(DISABLED, "KMS.DisabledException"), (PENDING_DELETION, "KMS.KMSInvalidStateException")],
)
def test_a_key_that_is_off_neither_writes_nor_reads(zapfs, state, code):
    put(zapfs, KMS)
    accounts = zapfs.accounts
    accounts.set_keys(accounts.key(SSE_S3_KEY), replace(accounts.key("named"), state=state))
    assert refusal(lambda: put(zapfs, KMS)) == code
    assert refusal(lambda: get(zapfs)) == code
    zapfs.objects.head(call(zapfs), ObjectRef("bucket", b"key"), ReadSelection())


@pytest.mark.parametrize("state", [DISABLED, DELETED])
def test_an_upload_whose_key_is_off_replaces_no_object(zapfs, state):
    put(zapfs, {})
    target, accounts = ObjectRef("bucket", b"key"), zapfs.accounts
    asked = NO_WRITE_OPTIONS._replace(encryption=parse_encryption_headers(KMS))
    to = UploadTarget(target, zapfs.multipart.create(call(zapfs), target, asked, "", "").upload_id.hex())
    part, _ = zapfs.multipart.upload_part(call(zapfs), to, 1, UploadBody(BytesBody(b"new"), NOTHING_DECLARED))
    accounts.set_keys(accounts.key(SSE_S3_KEY), replace(accounts.key("named"), state=state))
    assert refusal(lambda: zapfs.multipart.complete(call(zapfs), to, [RequestedPart(1, part.etag)])).startswith("KMS.")
    assert get(zapfs) == DATA


@pytest.mark.parametrize("name", ["unknown", "alias/unknown", SSE_S3_KEY])
def test_unknown_key_is_not_found(zapfs, name):
    headers = {SSE: "aws:kms", SSE + "-aws-kms-key-id": name}
    assert refusal(lambda: put(zapfs, headers)) == "KMS.NotFoundException"


def test_key_is_found_by_arn_and_alias(zapfs):
    arn = zapfs.accounts.key("named").arn
    for name in (arn, DEFAULT_KMS_ALIAS):
        put(zapfs, {SSE: "aws:kms", SSE + "-aws-kms-key-id": name})
        assert get(zapfs) == DATA


def test_a_data_key_moved_to_another_object_does_not_open(zapfs):
    one, two = put(zapfs, S3, key=b"one"), put(zapfs, S3, key=b"two")
    moved = replace(two.attributes, encryption=one.attributes.encryption)
    with pytest.raises(Corrupt):
        zapfs.sealing.open_data_key(call(zapfs), two._replace(attributes=moved))


@pytest.mark.parametrize("source", [{}, S3, KMS, C], ids=["clear", "SSE-S3", "SSE-KMS", "SSE-C"])
@pytest.mark.parametrize("target", [{}, S3, KMS, OTHER_C], ids=["clear", "SSE-S3", "SSE-KMS", "SSE-C"])
def test_copy_uses_requested_encryption_regardless_of_source(zapfs, source, target):
    put(zapfs, source, key=b"source")
    headers = dict(target) | (customer(b"c" * 32, COPY_SOURCE_KEY_PREFIX) if source is C else {})
    request = CopyRequest(
        ObjectRef("bucket", b"source"), ReadSelection(), ObjectRef("bucket", b"copy"),
        NO_WRITE_OPTIONS._replace(encryption=parse_encryption_headers(headers)),
    )  # fmt: skip
    copied = zapfs.copying.copy(call(zapfs, headers), request).version
    assert (copied.attributes.encryption is None) == (not target)
    assert get(zapfs, keys_of(target), b"copy") == DATA
    zapfs.check()


ITSELF = CopyRequest(ObjectRef("bucket", b"key"), ReadSelection(), ObjectRef("bucket", b"key"))


def test_a_copy_onto_itself_is_a_change_where_the_bucket_encrypts_or_the_default_is_another(zapfs):
    put(zapfs, KMS)
    assert zapfs.copying.copy(call(zapfs), ITSELF).version.attributes.encryption is None
    assert refusal(lambda: zapfs.copying.copy(call(zapfs), ITSELF)) == "InvalidRequest"
    put(zapfs, S3)
    assert refusal(lambda: zapfs.copying.copy(call(zapfs), ITSELF)) == "InvalidRequest"
    configure(
        zapfs,
        "<ApplyServerSideEncryptionByDefault><SSEAlgorithm>AES256</SSEAlgorithm></ApplyServerSideEncryptionByDefault>",
    )
    for _ in range(2):
        assert zapfs.copying.copy(call(zapfs), ITSELF).version.attributes.encryption.scheme == "AES256"
    assert get(zapfs) == DATA


def test_a_copy_of_an_object_under_a_customers_key_needs_that_key(zapfs):
    put(zapfs, C, key=b"source")
    request = CopyRequest(ObjectRef("bucket", b"source"), ReadSelection(), ObjectRef("bucket", b"copy"))
    assert refusal(lambda: zapfs.copying.copy(call(zapfs, C), request)) == "InvalidRequest"


@pytest.mark.parametrize("headers", [S3, KMS], ids=["SSE-S3", "SSE-KMS"])
def test_a_renamed_object_opens_under_its_new_key(zapfs, headers):
    put(zapfs, headers)
    zapfs.renaming.rename(call(zapfs), RenameRequest(ObjectRef("bucket", b"new"), b"key"))
    assert get(zapfs, key=b"new") == DATA
    zapfs.check()


def test_an_object_under_a_customers_key_cannot_be_renamed(zapfs):
    put(zapfs, C)
    request = RenameRequest(ObjectRef("bucket", b"new"), b"key")
    assert refusal(lambda: zapfs.renaming.rename(call(zapfs, C), request)) == "InvalidRequest"


def refuse_part(zapfs, addressed, headers):
    asking, incoming = call(zapfs, headers), UploadBody(BytesBody(b"x"), NOTHING_DECLARED)
    assert refusal(lambda: zapfs.multipart.upload_part(asking, addressed, 4, incoming)) == "InvalidRequest"


def begun_with_a_customers_key(zapfs, algorithm, kind):
    target = ObjectRef("bucket", b"key")
    asked = NO_WRITE_OPTIONS._replace(encryption=parse_encryption_headers(C))
    upload = zapfs.multipart.create(call(zapfs, C), target, asked, algorithm, kind)
    addressed = UploadTarget(target, upload.upload_id.hex())
    part = zapfs.multipart.upload_part(call(zapfs, C), addressed, 1, UploadBody(BytesBody(DATA), NOTHING_DECLARED)).part
    return addressed, [RequestedPart(1, part.etag)]


def test_a_completion_brings_a_customers_key_only_where_the_upload_has_a_checksum(zapfs):
    addressed, chosen = begun_with_a_customers_key(zapfs, "CRC32", "FULL_OBJECT")
    for wrong in ({}, OTHER_C):
        asking = call(zapfs, wrong)
        assert refusal(lambda asking=asking: zapfs.multipart.complete(asking, addressed, chosen)) == "InvalidRequest"
    zapfs.multipart.complete(call(zapfs, C), addressed, chosen)
    addressed, chosen = begun_with_a_customers_key(zapfs, "", "")
    assert refusal(lambda: zapfs.multipart.complete(call(zapfs, OTHER_C), addressed, chosen)) == "InvalidRequest"
    zapfs.multipart.complete(call(zapfs), addressed, chosen)
    assert get(zapfs, C) == DATA


@SCHEMES
def test_parts_are_sealed_under_their_uploads_data_key(zapfs, headers):
    own, target = keys_of(headers), ObjectRef("bucket", b"big")
    asked = NO_WRITE_OPTIONS._replace(encryption=parse_encryption_headers(headers))
    upload = zapfs.multipart.create(call(zapfs, headers), target, asked, "", "")
    addressed = UploadTarget(target, upload.upload_id.hex())
    parts = [noise(8 * limits.MIB, 1), noise(5 * limits.MIB + 3, 2), noise(7, 3)]
    chosen = []
    for number, data in enumerate(parts, 1):
        incoming = UploadBody(BytesBody(data), NOTHING_DECLARED)
        part = zapfs.multipart.upload_part(call(zapfs, own), addressed, number, incoming).part
        chosen.append(RequestedPart(number, part.etag))
    for wrong in ({}, OTHER_C) if own else ():
        refuse_part(zapfs, addressed, wrong)
    zapfs.multipart.complete(call(zapfs, own), addressed, chosen, None)
    whole = b"".join(parts)
    assert get(zapfs, own, b"big") == whole
    edge = len(parts[0]) - 3
    assert get(zapfs, own, b"big", (edge, 6)) == whole[edge : edge + 6]
    read = zapfs.objects.get(call(zapfs, own), target, ReadSelection(part_number=2))
    assert b"".join(bytes(piece) for piece in read.pieces) == parts[1]
    read.pieces.close()
    zapfs.check()
