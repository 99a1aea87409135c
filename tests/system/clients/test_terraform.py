"""Terraform's AWS provider against this server: the calls its source makes for a bucket and its configurations.

The provider itself is not run. What it sends on create, read, update and delete, which errors it takes for "not
configured", and what it compares were read in its source (internal/service/s3 of 6.x) and are replayed with boto3. Two
reads in a row that equal the plan are what `terraform plan` calls "No changes".
"""

import json
import re
from collections.abc import Callable
from typing import Any

import pytest
from botocore.exceptions import ClientError

from tests.support.server import Server, sdk_client

Call = dict[str, Any]


def service(server: Server, name: str, endpoint: str) -> Any:
    """A client of another service, whose calls come to the same port."""
    keys = server.credentials
    return sdk_client(
        name,
        endpoint_url=endpoint,
        region_name="us-east-1",
        aws_access_key_id=keys.access_key,
        aws_secret_access_key=keys.secret_key,
    )


@pytest.fixture(scope="module")
def control(server: Server) -> Any:
    """A client of S3 Control. It puts the account in front of the host's name, which here leads nowhere: the name goes
    into the Host header, as a DNS wildcard would have it arrive."""
    made = service(server, "s3control", f"http://s3.test:{server.s3_port}")

    def connect_here(request: Any, **_: object) -> None:
        request.headers["Host"] = request.url.split("/")[2]
        request.url = re.sub(r"//[^/]+", f"//127.0.0.1:{server.s3_port}", request.url)

    made.meta.events.register("before-send.s3-control.*", connect_here)
    return made


@pytest.fixture(scope="module")
def account(server: Server) -> str:
    """The provider asks for it first."""
    return str(service(server, "sts", server.endpoint).get_caller_identity()["Account"])


def code(call: Callable[..., Any], **arguments: Any) -> str:
    with pytest.raises(ClientError) as caught:
        call(**arguments)
    return str(caught.value.response["Error"]["Code"])


RULES = [
    {
        "ID": "everything",
        "Status": "Enabled",
        "Filter": {},
        "Transitions": [{"Days": 30, "StorageClass": "STANDARD_IA"}],
        "Expiration": {"Days": 90},
    },
    {
        "ID": "uploads",
        "Status": "Enabled",
        "Filter": {"Prefix": ""},
        "AbortIncompleteMultipartUpload": {"DaysAfterInitiation": 7},
    },
    {
        "ID": "tagged",
        "Status": "Disabled",
        "Filter": {"And": {"Prefix": "logs/", "ObjectSizeGreaterThan": 0, "Tags": [{"Key": "keep", "Value": "no"}]}},
        "NoncurrentVersionExpiration": {"NoncurrentDays": 30, "NewerNoncurrentVersions": 3},
    },
    {"ID": "marker", "Status": "Enabled", "Filter": {}, "Expiration": {"ExpiredObjectDeleteMarker": False}},
]
ENCRYPTION = {"Rules": [{"ApplyServerSideEncryptionByDefault": {"SSEAlgorithm": "aws:kms"}, "BucketKeyEnabled": True}]}
BLOCK = {"BlockPublicAcls": True, "BlockPublicPolicy": True, "IgnorePublicAcls": True, "RestrictPublicBuckets": False}
CORS = {"CORSRules": [{"AllowedMethods": ["GET"], "AllowedOrigins": ["https://a.example"], "MaxAgeSeconds": 0}]}
MINIMUM = "TransitionDefaultMinimumObjectSize"


def planned(bucket: str, logs: str) -> dict[str, tuple[str, Call, Call]]:
    """Configuration resources: what their calls are named after, what a put is given, what a read must give back."""
    statement = {
        "Effect": "Deny",
        "Principal": "*",
        "Action": "s3:*",
        "Resource": [f"arn:aws:s3:::{bucket}", f"arn:aws:s3:::{bucket}/*"],
        "Condition": {"Bool": {"aws:SecureTransport": "false"}, "StringEquals": {"aws:PrincipalType": "Anonymous"}},
    }
    policy = json.dumps({"Version": "2012-10-17", "Statement": [statement]})
    target = {"TargetBucket": logs, "TargetPrefix": "log/"}
    return {
        "versioning": ("bucket_versioning", {"VersioningConfiguration": {"Status": "Enabled"}}, {"Status": "Enabled"}),
        "encryption": (
            "bucket_encryption",
            {"ServerSideEncryptionConfiguration": ENCRYPTION},
            {"ServerSideEncryptionConfiguration": ENCRYPTION},
        ),
        "public access block": (
            "public_access_block",
            {"PublicAccessBlockConfiguration": BLOCK},
            {"PublicAccessBlockConfiguration": BLOCK},
        ),
        "policy": ("bucket_policy", {"Policy": policy}, {"Policy": policy}),
        "lifecycle": (
            "bucket_lifecycle_configuration",
            {"LifecycleConfiguration": {"Rules": RULES}, MINIMUM: "all_storage_classes_128K"},
            {"Rules": RULES, MINIMUM: "all_storage_classes_128K"},
        ),
        "ownership": (
            "bucket_ownership_controls",
            {"OwnershipControls": {"Rules": [{"ObjectOwnership": "BucketOwnerPreferred"}]}},
            {"OwnershipControls": {"Rules": [{"ObjectOwnership": "BucketOwnerPreferred"}]}},
        ),
        "cors": ("bucket_cors", {"CORSConfiguration": CORS}, CORS),
        "logging": (
            "bucket_logging",
            {"BucketLoggingStatus": {"LoggingEnabled": target}},
            {"LoggingEnabled": target},
        ),
    }


ABSENT = {
    "bucket_policy": "NoSuchBucketPolicy",
    "bucket_cors": "NoSuchCORSConfiguration",
    "bucket_website": "NoSuchWebsiteConfiguration",
    "bucket_lifecycle_configuration": "NoSuchLifecycleConfiguration",
    "bucket_replication": "ReplicationConfigurationNotFoundError",
    "bucket_encryption": "ServerSideEncryptionConfigurationNotFoundError",
    "object_lock_configuration": "ObjectLockConfigurationNotFoundError",
}
"""What reading a bucket asks of each, and the code it takes for none."""
ALWAYS = ("acl", "versioning", "accelerate_configuration", "request_payment", "logging")


def read(s3: Any, name: str, bucket: str) -> Call:
    found: Call = getattr(s3, f"get_{name}")(Bucket=bucket)
    return {key: value for key, value in found.items() if key != "ResponseMetadata"}


def test_a_plan_after_an_apply_finds_no_changes(s3: Any, control: Any, account: str) -> None:
    bucket, logs, tags = (
        "terraformed",
        "terraformed-logs",
        [{"Key": "Name", "Value": "a b"}, {"Key": "env", "Value": ""}],
    )
    arn = {"AccountId": account, "ResourceArn": f"arn:aws:s3:::{bucket}"}
    for name, wanted in ((bucket, tags), (logs, [])):
        s3.create_bucket(Bucket=name, ACL="private", CreateBucketConfiguration={"Tags": wanted})
    assert s3.head_bucket(Bucket=bucket)["BucketRegion"] == "us-east-1"
    for name, none in ABSENT.items():
        assert code(getattr(s3, f"get_{name}"), Bucket=bucket) == none
    for name in ALWAYS:
        read(s3, f"bucket_{name}", bucket)

    plan = planned(bucket, logs)
    for name, given, _ in plan.values():
        getattr(s3, f"put_{name}")(Bucket=bucket, **given)
    for _ in range(2):
        assert control.list_tags_for_resource(**arn)["Tags"] == tags
        assert {kind: read(s3, name, bucket) for kind, (name, _, _) in plan.items()} == {
            kind: wanted for kind, (_, _, wanted) in plan.items()
        }

    control.untag_resource(**arn, TagKeys=["env"])
    control.tag_resource(**arn, Tags=[{"Key": "Name", "Value": "c"}])
    assert control.list_tags_for_resource(**arn)["Tags"] == [{"Key": "Name", "Value": "c"}]
    assert s3.get_bucket_tagging(Bucket=bucket)["TagSet"] == [{"Key": "Name", "Value": "c"}]
    destroy(s3, bucket)
    s3.delete_bucket(Bucket=logs)
    assert code(control.list_tags_for_resource, **arn) == "NoSuchBucket"


def destroy(s3: Any, bucket: str) -> None:
    """Resources go before their bucket; those that cannot be deleted are put back to nothing."""
    s3.put_bucket_logging(Bucket=bucket, BucketLoggingStatus={})
    s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Suspended"})
    for name in ("encryption", "policy", "lifecycle", "ownership_controls", "cors"):
        getattr(s3, f"delete_bucket_{name}")(Bucket=bucket)
    s3.delete_public_access_block(Bucket=bucket)
    for name, none in ABSENT.items():
        assert code(getattr(s3, f"get_{name}"), Bucket=bucket) == none
    assert code(s3.get_public_access_block, Bucket=bucket) == "NoSuchPublicAccessBlockConfiguration"
    assert code(s3.get_bucket_ownership_controls, Bucket=bucket) == "OwnershipControlsNotFoundError"
    assert read(s3, "bucket_logging", bucket) == {}
    s3.delete_bucket(Bucket=bucket)
    assert code(s3.head_bucket, Bucket=bucket) == "404"


def test_versioning_under_a_lock_stays_in_words_the_provider_knows(s3: Any) -> None:
    s3.create_bucket(Bucket="terraformed-lock", ObjectLockEnabledForBucket=True)
    with pytest.raises(ClientError, match="so the versioning state cannot be changed") as caught:
        s3.put_bucket_versioning(Bucket="terraformed-lock", VersioningConfiguration={"Status": "Suspended"})
    assert caught.value.response["Error"]["Code"] == "InvalidBucketState"
    s3.delete_bucket(Bucket="terraformed-lock")


def test_a_bucket_is_not_created_again_with_tags(s3: Any, bucket: str) -> None:
    """In S3's first region creating again is no error, but tags would be lost without a word."""
    s3.create_bucket(Bucket=bucket)
    s3.create_bucket(Bucket=bucket, CreateBucketConfiguration={"Tags": []})
    again = {"Tags": [{"Key": "a", "Value": "b"}]}
    assert code(s3.create_bucket, Bucket=bucket, CreateBucketConfiguration=again) == "BucketAlreadyOwnedByYou"
