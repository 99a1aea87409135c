"""Parameters that are rejected, and requests as other clients than boto3 write them."""

import base64
import hashlib
import re
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from urllib.parse import quote, unquote_plus

import pytest
from botocore import xform_name
from botocore.exceptions import ClientError

from tests.support.s3_parameters import IMPLEMENTED, MODEL, REJECTED_REQUESTS
from tests.support.wire.connection import EMPTY_SHA256


@pytest.fixture(scope="module")
def locked(s3):
    s3.create_bucket(Bucket="parameters", ObjectLockEnabledForBucket=True)
    s3.put_object(Bucket="parameters", Key="k", Body=b"text")
    return "parameters"


def refusal(call, **arguments):
    with pytest.raises(ClientError) as raised:
        call(**arguments)
    return raised.value.response


def send_document(server, method, target, text):
    digest = base64.b64encode(hashlib.md5(text.encode()).digest()).decode()
    return server.raw().call(method, target, text.encode(), {"content-md5": digest})


@pytest.mark.parametrize("name", REJECTED_REQUESTS)
def test_a_rejected_parameter_is_501(s3, locked, name):
    operation, arguments = REJECTED_REQUESTS[name]
    place = {"Bucket": locked, "Key": "k", "CopySource": f"{locked}/k"}
    required = {
        member: place[member]
        for member in MODEL.operation_model(operation).input_shape.required_members
        if member in place
    }
    assert refusal(getattr(s3, xform_name(operation)), **required, **arguments)["Error"]["Code"] == "NotImplemented"
    assert len(s3.list_object_versions(Bucket=locked, Prefix="k")["Versions"]) == 1


def test_every_operation_checks_the_expected_owner(server, s3, locked):
    upload = s3.create_multipart_upload(Bucket=locked, Key="k")["UploadId"]
    query = {"Id": "id=a", "UploadId": f"uploadId={upload}", "PartNumber": "partNumber=1"}
    extra = {"CopySource": f"{locked}/k", "ObjectAttributes": "ETag"}
    bodies = {
        "PutObjectTagging": "<Tagging><TagSet/></Tagging>",
        "PutObjectRetention": "<Retention/>",
        "PutObjectLegalHold": "<LegalHold><Status>ON</Status></LegalHold>",
    }
    codes = {}
    for operation in (name.partition(".")[0] for name in IMPLEMENTED if name.endswith(".ExpectedBucketOwner")):
        model = MODEL.operation_model(operation)
        shape, headers = model.input_shape, {"x-amz-expected-bucket-owner": "9" * 12}
        headers |= {shape.members[name].serialization["name"]: extra[name] for name in extra.keys() & shape.members}
        path, _, fixed = model.http["requestUri"].replace("/{Bucket}", "").replace("{Key+}", "k").partition("?")
        parameters = "&".join(filter(None, [fixed, *(query[name] for name in shape.required_members if name in query)]))
        target = f"/{locked}{path}?{parameters}".removesuffix("?")
        codes[operation] = (
            server.raw().call(model.http["method"], target, bodies.get(operation, "").encode(), headers).status
        )
    assert {operation: status for operation, status in codes.items() if status != 403} == {}


@pytest.mark.parametrize("name", ["x-amz-object-lock-future", "x-amz-server-side-encryption-future", "x-amz-if-future"])
@pytest.mark.parametrize("method", ["PUT", "DELETE"])
def test_an_unknown_header_for_protection_is_501(server, locked, method, name):
    assert server.raw().call(method, f"/{locked}/k", headers={name: "1"}).status == 501


def test_values_that_ask_for_nothing_are_accepted(s3, locked):
    s3.create_bucket(Bucket="global-namespace", BucketNamespace="global")
    for nothing in ("OFF", "off", ""):
        s3.put_object(Bucket=locked, Key="off", ObjectLockEventHold=nothing)
    s3.copy_object(Bucket=locked, Key="off", CopySource=f"{locked}/k", AnnotationDirective="EXCLUDE")
    assert s3.list_object_annotations(Bucket=locked, Key="k")["AnnotationCount"] == 0


@pytest.mark.parametrize("prefix", ["c++/", "t=10%3A00/", "100%/", "a b/", "ü/"])
def test_a_client_that_decodes_the_prefix_of_a_listing_gets_it_back(server, bucket, prefix):
    body = server.raw().call("GET", f"/{bucket}?encoding-type=url&prefix={quote(prefix, '')}").body.decode()
    (shown,) = re.findall("<Prefix>(.*?)</Prefix>", body)
    assert unquote_plus(shown) == prefix
    assert not re.search("%(?![0-9A-F]{2})", shown)


@pytest.mark.parametrize("name", ["acl", "storage-class", "security-token", "grant-read", "metadata-directive"])
def test_an_empty_optional_header_is_absent(server, s3, bucket, name):
    s3.put_object(Bucket=bucket, Key="a")
    headers = {f"x-amz-{name}": ""}
    assert server.raw().call("PUT", f"/{bucket}/b", b"text", headers).status == 200
    assert server.raw().call("PUT", f"/{bucket}/c", b"", headers | {"x-amz-copy-source": f"{bucket}/a"}).status == 200


@pytest.mark.parametrize("name", ["copy-source", "server-side-encryption", "object-lock-mode", "write-offset-bytes"])
def test_an_empty_header_that_changes_a_write_is_400(server, locked, name):
    assert server.raw().call("PUT", f"/{locked}/k", b"", {f"x-amz-{name}": ""}).status == 400


def test_a_signature_may_name_the_empty_region(server, locked):
    assert replace(server.raw(), region="").call("GET", f"/{locked}/k").body == b"text"


@pytest.mark.parametrize(("sent", "status"), [(EMPTY_SHA256, 200), ("UNSIGNED-PAYLOAD", 403)])
def test_the_payload_hash_is_verified_without_being_a_signed_header(server, locked, sent, status):
    client, stamp = server.raw(), datetime.now(UTC).strftime("%Y%m%dT%H%M%SZ")
    with client.connect() as connection:
        canonical = (
            f"GET\n/{locked}/k\n\nhost:{connection.authority}\nx-amz-date:{stamp}\n\nhost;x-amz-date\n{EMPTY_SHA256}"
        )
        signature = client.signer.signature(stamp, hashlib.sha256(canonical.encode()).hexdigest())
        credential = f"{client.credentials.access_key}/{client.signer.scope(stamp[:8])}"
        authorization = (
            f"AWS4-HMAC-SHA256 Credential={credential}, SignedHeaders=host;x-amz-date, Signature={signature}"
        )
        headers = {"host": connection.authority, "x-amz-date": stamp, "x-amz-content-sha256": sent}
        connection.send_head("GET", f"/{locked}/k", headers | {"authorization": authorization})
        assert connection.answer().status == status


@pytest.mark.parametrize("root", ["CompletedMultipartUpload", "MultipartUpload"])
def test_a_completion_may_have_another_root_and_an_empty_checksum(server, s3, bucket, root):
    upload = s3.create_multipart_upload(Bucket=bucket, Key="k")["UploadId"]
    etag = s3.upload_part(Bucket=bucket, Key="k", UploadId=upload, PartNumber=1, Body=b"text")["ETag"]
    text = f"<{root}><Part><PartNumber>1</PartNumber><ETag>{etag}</ETag><ChecksumCRC32/></Part></{root}>"
    assert send_document(server, "POST", f"/{bucket}/k?uploadId={upload}", text).status == 200
    assert s3.get_object(Bucket=bucket, Key="k")["Body"].read() == b"text"


def test_other_documents_may_be_named_after_their_type(server, s3, locked):
    s3.put_object(Bucket=locked, Key="named")
    for target, root, content in (
        ("/named?legal-hold", "ObjectLockLegalHold", "<Status>ON</Status>"),
        (
            "/named?retention",
            "ObjectLockRetention",
            "<Mode>GOVERNANCE</Mode><RetainUntilDate>9999-12-31T23:59:59.999Z</RetainUntilDate>",
        ),
        (
            "?lifecycle",
            "BucketLifecycleConfiguration",
            "<Rule><Filter/><Status>Disabled</Status><Expiration><Days>9</Days></Expiration></Rule>",
        ),
    ):
        assert send_document(server, "PUT", f"/{locked}{target}", f"<{root}>{content}</{root}>").status == 200
    head = s3.head_object(Bucket=locked, Key="named")
    assert (head["ObjectLockLegalHoldStatus"], head["ObjectLockRetainUntilDate"].year) == ("ON", 9999)
    assert send_document(server, "PUT", f"/{locked}/named?retention", "<LegalHold/>").code == "MalformedXML"


def test_a_tag_may_lack_its_value(server, s3, bucket):
    text = "<Tagging><TagSet><Tag><Key>a</Key></Tag></TagSet></Tagging>"
    assert send_document(server, "PUT", f"/{bucket}?tagging", text).status == 204
    assert s3.get_bucket_tagging(Bucket=bucket)["TagSet"] == [{"Key": "a", "Value": ""}]


def test_responses_name_the_region_and_the_arn_of_a_bucket(server, s3):
    arn = "arn:aws:s3:::with-arn"
    assert s3.create_bucket(Bucket="with-arn")["BucketArn"] == s3.head_bucket(Bucket="with-arn")["BucketArn"] == arn
    assert s3.list_buckets(Prefix="with-arn")["Buckets"][0]["BucketArn"] == arn
    for query in ("", "?list-type=2"):
        assert server.raw().call("GET", f"/with-arn{query}").headers["x-amz-bucket-region"] == "us-east-1"
    with server.raw().connect() as connection:
        connection.send_head("HEAD", "/with-arn", {"host": connection.authority})
        response = connection.answer("HEAD")
    assert (response.status, response.headers["x-amz-bucket-region"]) == (403, "us-east-1")


def test_creating_an_existing_bucket_promises_no_lock(s3, bucket, locked):
    error = refusal(s3.create_bucket, Bucket=bucket, ObjectLockEnabledForBucket=True)["Error"]
    assert error["Code"] == "BucketAlreadyOwnedByYou"
    s3.create_bucket(Bucket=locked, ObjectLockEnabledForBucket=True)


@pytest.mark.parametrize("value", ["1", "yes", "Enabled"])
def test_a_misspelt_request_for_object_lock_creates_no_bucket(server, value):
    raw = server.raw()
    assert raw.call("PUT", "/misspelt", headers={"x-amz-bucket-object-lock-enabled": value}).code == "InvalidArgument"
    assert raw.call("HEAD", "/misspelt").status == 404


def test_a_copy_onto_itself_names_the_null_version_where_versioning_is_suspended(s3, bucket):
    copy = {"Bucket": bucket, "Key": "k", "CopySource": f"{bucket}/k", "MetadataDirective": "REPLACE"}
    s3.put_object(Bucket=bucket, Key="k")
    assert "VersionId" not in s3.copy_object(**copy)
    s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Suspended"})
    assert s3.copy_object(**copy)["VersionId"] == "null"


def test_an_upload_is_aborted_only_if_its_time_matches(s3, bucket):
    upload = {"Bucket": bucket, "Key": "k", "UploadId": s3.create_multipart_upload(Bucket=bucket, Key="k")["UploadId"]}
    listing = s3.list_multipart_uploads(Bucket=bucket)
    assert (listing["NextKeyMarker"], listing["NextUploadIdMarker"]) == ("k", upload["UploadId"])
    initiated = listing["Uploads"][0]["Initiated"]
    error = refusal(s3.abort_multipart_upload, **upload, IfMatchInitiatedTime=initiated - timedelta(hours=1))["Error"]
    assert error["Code"] == "PreconditionFailed"
    s3.abort_multipart_upload(**upload, IfMatchInitiatedTime=initiated)
    assert "Uploads" not in s3.list_multipart_uploads(Bucket=bucket)


def test_a_rename_from_bucket_and_key_names_the_valid_forms(s3, bucket):
    s3.put_object(Bucket=bucket, Key="a")
    error = refusal(s3.rename_object, Bucket=bucket, Key="b", RenameSource=f"{bucket}/a")["Error"]
    assert "/BUCKET/KEY" in error["Message"]
