"""Every input parameter of the supported operations in botocore's model: implemented, harmless or rejected.

A parameter is named OWNER.MEMBER, where the owner is an operation or a structure of an XML document.
s3_parameters.txt lists the implemented ones; add a new parameter there only together with its implementation.
"""

from collections.abc import Iterator, Mapping
from datetime import UTC, datetime
from pathlib import Path
from typing import Any, NamedTuple

import botocore.session

from app.core.s3.operations import SUPPORTED

MODEL = botocore.session.get_session().get_service_model("s3")
IMPLEMENTED = {
    f"{owner}.{member}"
    for line in Path(__file__).with_suffix(".txt").read_text().splitlines()
    for owner, _, members in [line.partition(": ")]
    for member in members.split()
}


class Harmless(NamedTuple):
    names: tuple[str, ...]
    reason: str


def each(owners: str, members: str) -> tuple[str, ...]:
    return tuple(f"{owner}.{member}" for owner in owners.split() for member in members.split())


WRITES = "PutObject CopyObject CreateMultipartUpload"
HARMLESS = (
    Harmless(each("DeleteObject DeleteObjects PutBucketVersioning", "MFA"), "MFA delete cannot be enabled"),
    Harmless(each("PutBucketReplication PutObjectLockConfiguration", "Token"), "enabling object lock needs no token"),
    Harmless(
        each("CopyObject", "AnnotationDirective"), "no object has annotations, so both directives have the same result"
    ),
    Harmless(each("ListObjectAnnotations", "ContinuationToken"), "the list is always empty"),
    Harmless(
        each(f"{WRITES} ServerSideEncryptionRule", "BucketKeyEnabled"),
        "stored and returned; it only saves requests to AWS's KMS",
    ),
    Harmless(
        each("PutBucketNotificationConfiguration", "SkipDestinationValidation"),
        "no test event is sent; the target must be configured in any case",
    ),
    Harmless(each("Grantee Owner", "DisplayName"), "the ID identifies the account"),
    Harmless(each("ReplicationConfiguration", "Role"), "stored; the caller's permissions are checked instead"),
    Harmless(each("Destination", "Account"), "stored; replicas can only be assigned to the destination's owner"),
    Harmless(
        each("Destination", "Metrics ReplicationTime"), "stored; replication always starts immediately and has metrics"
    ),
    Harmless(each("InventoryS3BucketDestination", "AccountId"), "stored; both buckets must have the same owner"),
    Harmless(each("RestoreRequest", "GlacierJobParameters Tier Description"), "restores have only one speed"),
)


class Rejected(NamedTuple):
    """An unsupported feature, and the requests that use it.

    `requests`: parameter -> the operation and the arguments that send it, beside Bucket and Key.
    """

    feature: str
    requests: Mapping[str, tuple[str, Mapping[str, Any]]]


def _replication(**rule: Any) -> tuple[str, Mapping[str, Any]]:
    whole = {"Status": "Enabled", "Priority": 1, "Destination": {"Bucket": "arn:aws:s3:::other"}, **rule}
    configuration = {"Role": "arn:aws:iam::123456789012:role/r", "Rules": [whole]}
    return "PutBucketReplication", {"ReplicationConfiguration": configuration}


def _retention(**more: Any) -> tuple[str, Mapping[str, Any]]:
    retention = {"Mode": "GOVERNANCE", "RetainUntilDate": datetime(2100, 1, 1, tzinfo=UTC), **more}
    return "PutObjectRetention", {"Retention": retention}


_HOLD = {"ObjectLockEventHold": "ON", "ObjectLockEventHoldDurationDays": 7, "ObjectLockEventHoldDurationYears": 7}
_DEFAULT_HOLD = {"DefaultRetention": {"Mode": "GOVERNANCE", "Days": 1, "DefaultEventHold": {"Days": 1}}}
_QUERY = {"InputSerialization": {}, "OutputSerialization": {}, "ExpressionType": "SQL", "Expression": "select 1"}
_SAME_KEY = {"UseSourceMultiRegionKey": {"Status": "Enabled"}}
REJECTED = (
    Rejected(
        "Object Lock event holds; `OFF` is accepted",
        {
            **{
                f"{operation}.{name}": (operation, {name: value})
                for operation in WRITES.split()
                for name, value in _HOLD.items()
            },
            "ObjectLockRetention.EventHold": _retention(EventHold="ON"),
            "ObjectLockRetention.EventHoldDuration": _retention(EventHoldDuration={"Days": 1}),
            "DefaultRetention.DefaultEventHold": (
                "PutObjectLockConfiguration",
                {"ObjectLockConfiguration": {"ObjectLockEnabled": "Enabled", "Rule": _DEFAULT_HOLD}},
            ),
        },
    ),
    Rejected(
        "per-account bucket namespaces; `global` is accepted",
        {"CreateBucket.BucketNamespace": ("CreateBucket", {"BucketNamespace": "account-regional"})},
    ),
    Rejected(
        "directory buckets",
        {
            f"CreateBucketConfiguration.{name}": ("CreateBucket", {"CreateBucketConfiguration": {name: {"Type": kind}}})
            for name, kind in (("Location", "AvailabilityZone"), ("Bucket", "Directory"))
        },
    ),
    Rejected(
        "MFA delete; `Disabled` is accepted",
        {
            "VersioningConfiguration.MFADelete": (
                "PutBucketVersioning",
                {"VersioningConfiguration": {"Status": "Enabled", "MFADelete": "Enabled"}},
            )
        },
    ),
    Rejected(
        "negated filters of replication rules",
        {
            "ReplicationRuleFilter.Not": _replication(Filter={"Not": {"Prefix": "a"}}),
            "ReplicationRuleAndOperator.Not": _replication(Filter={"And": {"Prefix": "a", "Not": {"Prefix": "ab"}}}),
        },
    ),
    Rejected(
        "multi-region KMS keys",
        {
            "EncryptionConfiguration.UseSourceMultiRegionKey": _replication(
                Destination={"Bucket": "arn:aws:s3:::other", "EncryptionConfiguration": _SAME_KEY}
            )
        },
    ),
    Rejected(
        "queries of archived objects",
        {
            f"RestoreRequest.{name}": ("RestoreObject", {"RestoreRequest": {name: value}})
            for name, value in (
                ("Type", "SELECT"),
                ("SelectParameters", _QUERY),
                ("OutputLocation", {"S3": {"BucketName": "other", "Prefix": "p"}}),
            )
        },
    ),
)
HARMLESS_NAMES = {name for entry in HARMLESS for name in entry.names}
REJECTED_REQUESTS = {name: request for entry in REJECTED for name, request in entry.requests.items()}


def parameters_of_model() -> set[str]:
    """The parameters of the supported operations, except those inside a harmless or rejected one."""
    operations = [MODEL.operation_model(name) for name in MODEL.operation_names if name in SUPPORTED]
    return {name for operation in operations for name in _members(operation.name, operation.input_shape)}


def _members(owner: str, shape: Any) -> Iterator[str]:
    for member, inner in shape.members.items():
        name = f"{owner}.{member}"
        yield name
        item = inner.member if inner.type_name == "list" else inner
        if item.type_name == "structure" and name not in HARMLESS_NAMES and name not in REJECTED_REQUESTS:
            yield from _members(item.name, item)
