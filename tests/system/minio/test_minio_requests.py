"""Requests that MinIO accepts and AWS rejects, and the calls of MinIO's Python SDK, against both servers."""

import io
import json
import subprocess
from base64 import b64encode
from datetime import UTC, datetime
from hashlib import md5

import pytest
import urllib3
from botocore.auth import S3SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials
from minio.commonconfig import ComposeSource, CopySource, Tags
from minio.deleteobjects import DeleteObject
from minio.error import S3Error
from minio.lifecycleconfig import Expiration, LifecycleConfig, Rule
from minio.retention import Retention
from minio.signer import post_presign_v4

from tests.support.minio.minio_server import ROOT_KEYS
from tests.support.minio.parity import assert_same_outcomes, running_pair

B, LOCKED = "python", "python-locked"


@pytest.fixture(scope="module")
def pair(tmp_path_factory):
    with running_pair(tmp_path_factory.mktemp("requests")) as both:
        for side in both[:2]:
            s3 = side.boto3()
            s3.create_bucket(Bucket="raw")
            for key in ("p+q", "p q", "open/k"):
                s3.put_object(Bucket="raw", Key=key, Body=key)
            statement = {
                "Effect": "Allow",
                "Principal": "*",
                "Action": "s3:GetObject",
                "Resource": "arn:aws:s3:::raw/open/*",
            }
            s3.put_bucket_policy(Bucket="raw", Policy=json.dumps({"Version": "2012-10-17", "Statement": [statement]}))
        yield both


def send(side, method, target, body=b"", **headers):
    """A signed request. Underscores in the names of headers stand for hyphens."""
    named = {name.replace("_", "-"): value for name, value in headers.items()}
    named |= {"content-md5": b64encode(md5(body).digest()).decode()} if body else {}
    request = AWSRequest(method, side.endpoint + target, named, body)
    S3SigV4Auth(Credentials(ROOT_KEYS.access_key, ROOT_KEYS.secret_key), "s3", "us-east-1").add_auth(request)
    return urllib3.request(method, request.url, body=body, headers=dict(request.headers))


def sdk_outcomes(side):
    c, tags, versions, outcomes = side.sdk(), Tags(), [], {}
    tags["a"] = "b"
    put = lambda key, body, bucket=B: c.put_object(bucket, key, io.BytesIO(body), -1, part_size=5 << 20)  # noqa: E731
    names = lambda: [each.object_name for each in c.list_objects(B, recursive=True)]  # noqa: E731
    rule = Rule(status="Enabled", rule_id="a", expiration=Expiration(days=9))
    retention = Retention("GOVERNANCE", datetime(2099, 1, 1, tzinfo=UTC))
    calls = {
        "make bucket": lambda: c.make_bucket(B),
        "make bucket again": lambda: c.make_bucket(B),
        "put odd keys": lambda: ([put(key, key.encode()).etag for key in ("p+q", "p q", "z/ü&%.txt")], names()),
        "range": lambda: c.get_object(B, "p+q", 1, 2).data,
        "missing key": lambda: c.stat_object(B, "none"),
        "copy a key with a plus": lambda: c.copy_object(B, "copy", CopySource(B, "p+q")).etag,
        "multipart": lambda: put("large", bytes(6 << 20)).etag,
        "compose": lambda: c.compose_object(B, "both", [ComposeSource(B, "large"), ComposeSource(B, "p+q")]).etag,
        "object tags": lambda: c.set_object_tags(B, "copy", tags) or c.get_object_tags(B, "copy"),
        "bucket tags": lambda: c.set_bucket_tags(B, tags) or c.get_bucket_tags(B),
        "lifecycle": lambda: c.set_bucket_lifecycle(B, LifecycleConfig([rule])),
        "lifecycle again": lambda: c.set_bucket_lifecycle(B, c.get_bucket_lifecycle(B)),
        "presigned get": lambda: urllib3.request("GET", c.presigned_get_object(B, "p+q")).data,
        "locked bucket": lambda: c.make_bucket(LOCKED, object_lock=True) or c.get_bucket_versioning(LOCKED).status,
        "versions": lambda: versions.append(put("k", b"one", LOCKED).version_id),
        "retention": lambda: c.set_object_retention(LOCKED, "k", retention) or c.get_object_retention(LOCKED, "k").mode,
        "remove a retained version": lambda: c.remove_object(LOCKED, "k", versions[0]),
        "remove a bucket with objects": lambda: c.remove_bucket(B),
        "remove listed objects": lambda: (list(c.remove_objects(B, map(DeleteObject, names()))), names()),
        "remove bucket": lambda: c.remove_bucket(B) or c.bucket_exists(B),
    }
    for name, call in calls.items():
        try:
            outcomes[name] = str(call())
        except S3Error as error:
            outcomes[name] = f"error {error.code}"
    return outcomes


def test_python_sdk_has_the_same_outcomes(pair):
    assert_same_outcomes(sdk_outcomes(pair.minio), sdk_outcomes(pair.zapfs))


def test_plus_in_a_copy_source_is_literal_and_an_empty_version_is_absent(pair):
    def script(side):
        send(side, "PUT", "/raw/copy", x_amz_copy_source="raw/p+q?versionId=")
        return send(side, "GET", "/raw/copy?versionId=").data

    assert pair.same(script) == b"p+q"


def test_deletion_with_an_empty_version_keeps_the_null_version_and_similar_keys(pair):
    def script(side):
        s3 = side.boto3()
        s3.create_bucket(Bucket="warehouse--table-s3")
        for key in ("a\rb", "a\nb"):
            s3.put_object(Bucket="warehouse--table-s3", Key=key)
        s3.put_bucket_versioning(Bucket="warehouse--table-s3", VersioningConfiguration={"Status": "Enabled"})
        s3.delete_objects(Bucket="warehouse--table-s3", Delete={"Objects": [{"Key": "a\rb", "VersionId": ""}]})
        listed = s3.list_object_versions(Bucket="warehouse--table-s3")
        return len(listed["Versions"]), [marker["Key"] for marker in listed["DeleteMarkers"]]

    assert pair.same(script) == (2, ["a\rb"])


def test_variations_of_documents_are_accepted_unless_they_could_widen_a_rule(pair):
    def script(side):
        upload = f"uploadId={side.boto3().create_multipart_upload(Bucket='raw', Key='parts')['UploadId']}"
        etag = send(side, "PUT", f"/raw/parts?partNumber=1&{upload}", b"x").headers["etag"]
        part = f"<PartNumber>1</PartNumber><ETag>{etag}</ETag><Size>1</Size><LastModified>x</LastModified>"
        document = f"<CompleteMultipartUpload><Part>{part}</Part></CompleteMultipartUpload>".encode()
        tags = b"<Tagging><TagSet><Tag><Key>a</Key><Value>b</Value></Tag></TagSet></Tagging>"
        return send(side, "POST", f"/raw/parts?{upload}", document).status, send(
            side, "PUT", "/raw?tagging", tags
        ).status

    assert pair.same(script) == (200, 200)
    for mistake in ("<filter><Prefix>a</Prefix></filter>", "<Filter><prefix>a</prefix></Filter>"):
        rule = f"<Rule>{mistake}<Status>Enabled</Status><Expiration><Days>1</Days></Expiration></Rule>"
        response = send(
            pair.zapfs, "PUT", "/raw?lifecycle", f"<LifecycleConfiguration>{rule}</LifecycleConfiguration>".encode()
        )
        assert b"MalformedXML" in response.data
        assert f"unexpected element {'filter' if '<filter>' in mistake else 'prefix'}".encode() in response.data


def test_namespace_without_its_slash_and_any_root_of_a_part_list_are_accepted(pair):
    namespace = 'xmlns="http://s3.amazonaws.com/doc/2006-03-01"'

    def script(side):
        s3 = side.boto3()
        upload = f"uploadId={s3.create_multipart_upload(Bucket='raw', Key='lenient')['UploadId']}"
        etag = send(side, "PUT", f"/raw/lenient?partNumber=1&{upload}", b"x").headers["etag"]
        parts = f"<Parts><Part><PartNumber>1</PartNumber><ETag>{etag}</ETag></Part></Parts>"
        send(side, "POST", f"/raw/lenient?{upload}", parts.encode())
        tags = f"<Tagging {namespace}><TagSet><Tag><Key>a</Key><Value>b</Value></Tag></TagSet></Tagging>"
        send(side, "PUT", "/raw/lenient?tagging", tags.encode())
        stored = send(side, "GET", "/raw/lenient").data, s3.get_object_tagging(Bucket="raw", Key="lenient")["TagSet"]
        send(side, "POST", "/raw?delete", f"<Delete {namespace}><Object><Key>lenient</Key></Object></Delete>".encode())
        return *stored, send(side, "GET", "/raw/lenient").status

    assert pair.same(script) == (b"x", [{"Key": "a", "Value": "b"}], 404)
    other_root = f"<Keep {namespace}><Object><Key>p+q</Key></Object></Keep>"
    assert b"MalformedXML" in send(pair.zapfs, "POST", "/raw?delete", other_root.encode()).data


@pytest.mark.parametrize("path", ["/minio/index.html", "/minio/", "/login", "/browser/raw/open"])
def test_pages_of_minios_console_lead_to_the_console(pair, path):
    first = urllib3.request("GET", pair.server.console + path, redirect=False)
    assert (first.status, first.headers["location"]) == (302, "/console/")


def test_unsigned_header_is_dropped_or_refused_and_never_takes_effect(pair):
    def upload(side, bucket, headers):
        return urllib3.request("PUT", side.sdk().presigned_put_object(bucket, "up"), body=b"up", headers=headers).status

    harmless = {"x-amz-acl": "public-read", "x-amz-cf-id": "edge"}
    assert pair.same(lambda side: upload(side, "raw", harmless)) == 200
    for header in ({"x-amz-copy-source": "raw/p+q"}, {"x-amz-tagging": "a=b"}, {"x-amz-meta-a": "b"}):
        assert upload(pair.zapfs, "raw", harmless | header) == 403
    pair.zapfs.boto3().create_bucket(Bucket="acls", ObjectOwnership="ObjectWriter")
    assert upload(pair.zapfs, "acls", harmless) == 200
    assert urllib3.request("GET", f"{pair.zapfs.endpoint}/acls/up").status == 403
    send(pair.zapfs, "PUT", "/acls/up", x_amz_acl="public-read")
    assert urllib3.request("GET", f"{pair.zapfs.endpoint}/acls/up").status == 200


def test_every_etag_condition_is_evaluated(pair):
    etag = f'"{md5(b"p q").hexdigest()}"'
    conditions = [{"if_match": "*"}, {"if_none_match": '"abc"'}, {"if_none_match": etag}]
    conditions += [{"if_match": etag, "if_none_match": "*"}]
    statuses = pair.same(lambda side: [send(side, "PUT", "/raw/p%20q", b"p q", **each).status for each in conditions])
    assert statuses == [200, 200, 412, 412]
    assert send(pair.zapfs, "PUT", "/raw/absent", b"x", if_match="*").status == 404


def test_visitor_can_ask_for_a_download_and_learns_of_missing_public_keys(pair):
    def statuses(side, *targets):
        return [urllib3.request("GET", f"{side.endpoint}/raw/{target}").status for target in targets]

    targets = ("open/k?response-content-disposition=attachment", "open/none", "none")
    assert pair.same(lambda side: statuses(side, *targets)) == [200, 404, 403]
    assert statuses(
        pair.zapfs, "open/k?response-content-type=text/html", "open/k?response-content-disposition=inline"
    ) == [400, 400]


def test_curl_needs_no_hash_and_no_length_without_a_body(pair):
    def script(side):
        curl = [
            "curl",
            "-s",
            "--aws-sigv4",
            "aws:amz:us-east-1:s3",
            "-u",
            f"{ROOT_KEYS.access_key}:{ROOT_KEYS.secret_key}",
        ]
        return [
            subprocess.check_output([*curl, "-w%{http_code}", "-X", method, f"{side.endpoint}/raw/empty"])
            for method in ("PUT", "GET")
        ]

    assert pair.same(script) == [b"200", b"200"]


def test_form_policy_with_an_offset_and_a_decimal_size_is_enforced(pair):
    def post(side, expiration, content):
        now = datetime.now(UTC)
        fields = {"key": "form", "x-amz-algorithm": "AWS4-HMAC-SHA256", "x-amz-date": f"{now:%Y%m%dT%H%M%SZ}"}
        fields["x-amz-credential"] = f"{ROOT_KEYS.access_key}/{now:%Y%m%d}/us-east-1/s3/aws4_request"
        conditions = [{"bucket": "raw"}, ["content-length-range", 0, 3.0], *({name: fields[name]} for name in fields)]
        policy = b64encode(json.dumps({"expiration": expiration, "conditions": conditions}).encode()).decode()
        fields |= {"policy": policy, "x-amz-signature": post_presign_v4(policy, ROOT_KEYS.secret_key, now, "us-east-1")}
        return urllib3.request("POST", f"{side.endpoint}/raw", fields=fields | {"file": ("f", content)}).status

    cases = [
        (f"{year}-01-01T00:00:00+00:00", content) for year, content in ((2099, b"abc"), (2099, b"abcd"), (2020, b"a"))
    ]
    assert pair.same(lambda side: [post(side, *case) for case in cases]) == [204, 400, 403]


def test_assume_role_without_a_role_accepts_session_tags(pair):
    request = {"RoleArn": "arn:minio:iam:::role/any", "RoleSessionName": "any", "Tags": [{"Key": "a", "Value": "b"}]}
    assert pair.same(lambda side: "Credentials" in side.boto3(service="sts").assume_role(**request))
