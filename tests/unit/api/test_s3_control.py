"""S3 Control's tagging calls: how they are distinguished from S3's, signed, and allowed by permissions of their own."""

from collections.abc import Iterator
from pathlib import Path

import pytest
from botocore.auth import SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials

from app.core.auth import sigv4
from app.core.auth.sigv4 import SignedRequest
from app.core.errors import S3Error
from app.core.s3 import control
from app.core.s3.operations import parse_operation
from app.services.context import Caller
from app.services.s3.buckets import BucketResource, BucketTags, NewBucket
from tests.support.identity.authorization import statement, user
from tests.support.in_process_server import OTHER, OWNER, InProcessServer

HEADERS = {"host": "111111111111.s3.test", "x-amz-account-id": "111111111111"}
PATH = "/v20180820/tags/arn%3Aaws%3As3%3A%3A%3Abucket"
BUCKET = BucketResource("bucket", OWNER.account_id)


@pytest.mark.parametrize(
    "path", [PATH, "/v20180820/tags/arn:aws:s3:::bucket", "/v20180820/tags/arn:aws-cn:s3:::bucket"]
)
@pytest.mark.parametrize(
    ("method", "name"), [("GET", "ListTagsForResource"), ("POST", "TagResource"), ("DELETE", "UntagResource")]
)
def test_resource_is_identified_by_arn_for_any_host(path: str, method: str, name: str) -> None:
    found = parse_operation(method, path, HEADERS, ("s3.test",))
    assert (found.name, found.bucket, found.key) == (name, "bucket", b"")


def test_a_bucket_may_be_called_like_the_version_of_that_api() -> None:
    found = parse_operation("GET", PATH, {"host": "s3.test"}, ())
    assert (found.name, found.bucket, found.key) == ("GetObject", "v20180820", b"tags/arn:aws:s3:::bucket")


@pytest.mark.parametrize(
    ("method", "path", "code"),
    [
        ("PUT", PATH, "MethodNotAllowed"),
        ("GET", "/v20180820/tags/bucket", "InvalidRequest"),
        ("GET", "/v20180820/tags/arn:aws:s3:::bucket/key", "NotImplemented"),
        ("GET", "/v20180820/tags/arn:aws:s3:us-east-1:111111111111:accesspoint/a", "NotImplemented"),
        ("GET", "/v20180820/configuration/publicAccessBlock", "NotImplemented"),
    ],
)
def test_unsupported_request_is_rejected_with_specific_code(method: str, path: str, code: str) -> None:
    with pytest.raises(S3Error) as caught:
        parse_operation(method, path, HEADERS, ())
    assert caught.value.code == code


def test_keys_to_remove_are_named_one_by_one() -> None:
    assert control.parse_tag_keys("tagKeys=a&x-id=1&tagKeys=b%20c&tagKeys=d+e") == ["a", "b c", "d e"]
    with pytest.raises(S3Error, match="tagKeys"):
        control.parse_tag_keys("x-id=1")


@pytest.mark.parametrize("service", ["s3", "s3control"])
def test_a_path_that_was_escaped_twice_is_signed_as_well(service: str) -> None:
    """As by clients that take S3 Control for a service like others: botocore's general signer does it so."""
    secret = "s" * 40
    made = AWSRequest(
        "GET",
        f"http://s3.test{PATH}",
        headers={"x-amz-account-id": "1" * 12, "x-amz-content-sha256": "UNSIGNED-PAYLOAD"},
    )
    SigV4Auth(Credentials("AK", secret), service, "us-east-1").add_auth(made)
    headers = {name.lower(): value for name, value in made.headers.items()} | {"host": "s3.test"}
    request = SignedRequest("GET", PATH, "", headers, of_control=True)
    claim = sigv4.parse_signature(request)
    assert claim is not None
    sigv4.verify_signature(claim, request, secret, claim.time_s)
    with pytest.raises(S3Error, match="SignatureDoesNotMatch"):
        sigv4.verify_signature(claim, request._replace(of_control=False), secret, claim.time_s)


# --- the use cases


@pytest.fixture
def zapfs(tmp_path: Path) -> Iterator[InProcessServer]:
    made = InProcessServer(tmp_path)
    made.buckets.create(made.call(), "bucket", NewBucket(tags={"a": "1"}))
    yield made
    made.close()


def refused(zapfs: InProcessServer, caller: Caller, *deed: object) -> str:
    tags = BucketTags(zapfs.store, zapfs.guard)
    with pytest.raises(S3Error) as caught:
        getattr(tags, str(deed[0]))(zapfs.call(caller), BUCKET, *deed[1:])
    assert caught.value.code == "AccessDenied"
    return caught.value.message


def test_tags_are_added_and_removed_one_by_one(zapfs: InProcessServer) -> None:
    tags, call = BucketTags(zapfs.store, zapfs.guard), zapfs.call()
    tags.add(call, BUCKET, {"b": "2"})
    tags.add(call, BUCKET, {"a": "3"})
    assert tags.get(call, BUCKET) == {"a": "3", "b": "2"}
    tags.remove(call, BUCKET, ["b", "never there"])
    assert tags.get(call, BUCKET) == {"a": "3"}
    tags.remove(call, BUCKET, ["a"])
    assert tags.get(call, BUCKET) == {}
    assert "tagging" not in zapfs.store.bucket_get("bucket").configs
    tags.add(call, BUCKET, {str(number): "" for number in range(50)})
    with pytest.raises(S3Error) as caught:
        tags.add(call, BUCKET, {"one": "more"})
    assert caught.value.code == "BadRequest"


def test_each_deed_has_its_permission_and_its_refusal_names_it(zapfs: InProcessServer) -> None:
    """Terraform falls back to S3's own tagging calls by these words."""
    caller = user(OWNER, statement("Allow", "s3:*BucketTagging"))
    assert "is not authorized to perform: s3:ListTagsForResource" in refused(zapfs, caller, "get")
    assert "is not authorized to perform: s3:TagResource" in refused(zapfs, caller, "add", {"b": "2"})
    assert "is not authorized to perform: s3:UntagResource" in refused(zapfs, caller, "remove", ["a"])
    caller = user(OWNER, statement("Allow", "s3:CreateBucket"))
    with pytest.raises(S3Error) as caught:
        zapfs.buckets.create(zapfs.call(caller), "other", NewBucket(tags={"a": "1"}))
    assert "is not authorized to perform: s3:TagResource" in caught.value.message
    zapfs.buckets.create(zapfs.call(caller), "other", NewBucket())


def test_policies_can_test_request_tags(zapfs: InProcessServer) -> None:
    asks = {
        "StringEquals": {"aws:RequestTag/team": "blue"},
        "ForAllValues:StringEquals": {"aws:TagKeys": ["team", "x"]},
    }
    caller = user(OWNER, statement("Allow", ["s3:TagResource", "s3:CreateBucket"], Condition=asks))
    tags = BucketTags(zapfs.store, zapfs.guard)
    tags.add(zapfs.call(caller), BUCKET, {"team": "blue"})
    zapfs.buckets.create(zapfs.call(caller), "new", NewBucket(tags={"team": "blue", "x": ""}))
    refused(zapfs, caller, "add", {"team": "red"})
    refused(zapfs, caller, "add", {"team": "blue", "y": ""})
    with pytest.raises(S3Error, match="AccessDenied"):
        zapfs.buckets.create(zapfs.call(caller), "newer", NewBucket())


def test_the_account_is_the_owners_or_the_callers_own(zapfs: InProcessServer) -> None:
    tags = BucketTags(zapfs.store, zapfs.guard)
    assert tags.get(zapfs.call(), BUCKET) == {"a": "1"}
    with pytest.raises(S3Error, match="AccessDenied"):
        tags.get(zapfs.call(), BucketResource("bucket", OTHER.account_id))
    with pytest.raises(S3Error, match="AccessDenied"):
        tags.get(zapfs.call(OTHER), BUCKET)
