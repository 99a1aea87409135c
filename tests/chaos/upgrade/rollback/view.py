"""Reads everything that clients and administrators have stored, so that two releases can be compared."""

import hashlib
from typing import Any

from botocore.exceptions import ClientError

from tests.chaos.node_cluster import BUCKET as LEDGER_BUCKET
from tests.released.comparing import admin_get
from tests.support.server import Server

CUSTOMER_KEY = {"SSECustomerAlgorithm": "AES256", "SSECustomerKey": "k" * 32}
CHANGING = "changing-"  # background work changes the buckets with this prefix, so they are left out
View = dict[str, Any]

_CONFIGURATIONS = (
    "get_bucket_acl",
    "get_bucket_cors",
    "get_bucket_encryption",
    "get_bucket_lifecycle_configuration",
    "get_bucket_logging",
    "get_bucket_notification_configuration",
    "get_bucket_ownership_controls",
    "get_bucket_policy",
    "get_bucket_replication",
    "get_bucket_tagging",
    "get_bucket_versioning",
    "get_bucket_website",
    "get_object_lock_configuration",
    "get_public_access_block",
    "list_bucket_inventory_configurations",
    "list_bucket_metrics_configurations",
)
_IDENTITIES = {"users": "username", "groups": "name", "roles": "name", "policies": "name"}
_IGNORED_FIELDS = frozenset({"last_used"})
"""Those that change by themselves. Add a field of the admin API that only today's release reports."""


def read_view(server: Server) -> View:
    """Responses by the name of their request."""
    s3, view = server.client(), _identities(server)
    for bucket in (each["Name"] for each in s3.list_buckets()["Buckets"]):
        if not bucket.startswith((CHANGING, LEDGER_BUCKET)):
            view |= {f"{bucket}: {call}": _response(s3, call, Bucket=bucket) for call in _CONFIGURATIONS}
            view |= _versions(s3, bucket) | _uploads(s3, bucket) | _snapshots(server, s3, bucket)
    return view


def _identities(server: Server) -> View:
    view = {path: admin_get(server, f"/v1/{path}") for path in ("accounts", "kms/keys", "iam/oidc-providers")}
    for kind, name in _IDENTITIES.items():
        for each in admin_get(server, f"/v1/iam/{kind}")[kind]:
            view[f"{kind}/{each[name]}"] = admin_get(server, f"/v1/iam/{kind}/{each[name]}")
    return view


def _response(s3: Any, call: str, **arguments: Any) -> Any:
    """The code of the error for what does not exist."""
    try:
        response = getattr(s3, call)(**arguments)
    except ClientError as error:
        if error.response["ResponseMetadata"]["HTTPStatusCode"] != 404:
            raise
        return error.response["Error"]["Code"]
    del response["ResponseMetadata"]
    if "Body" in response:
        response["Body"] = hashlib.sha256(response["Body"].read()).hexdigest()
    return response


def key_for(key: str) -> dict[str, str]:
    """The arguments with which an object can be read."""
    return CUSTOMER_KEY if key.endswith("sse-c") else {}


def _versions(s3: Any, bucket: str) -> View:
    listing = _response(s3, "list_object_versions", Bucket=bucket)
    assert not listing["IsTruncated"]
    view = {f"{bucket}: versions": listing}
    for each in listing.get("Versions", ()):
        version = {"Bucket": bucket, "Key": each["Key"], "VersionId": each["VersionId"]}
        name = "/".join(version.values())
        view[name] = _response(s3, "get_object", **version, **key_for(each["Key"]), ChecksumMode="ENABLED")
        if "TagCount" in view[name]:
            view[f"{name}: tags"] = _response(s3, "get_object_tagging", **version)
        if "-" in each["ETag"]:
            view[f"{name}: parts"] = _response(s3, "get_object_attributes", **version, ObjectAttributes=["ObjectParts"])
    return view


def _uploads(s3: Any, bucket: str) -> View:
    uploads = s3.list_multipart_uploads(Bucket=bucket).get("Uploads", ())
    return {
        f"{bucket}: upload {each['UploadId']}": _response(
            s3, "list_parts", Bucket=bucket, Key=each["Key"], UploadId=each["UploadId"]
        )
        for each in uploads
    }


def _snapshots(server: Server, s3: Any, bucket: str) -> View:
    view = {f"{bucket}: schedules": admin_get(server, f"/v1/buckets/{bucket}/snapshot-schedules")}
    for each in admin_get(server, f"/v1/buckets/{bucket}/snapshots")["snapshots"]:
        if not each["name"].startswith("auto-"):
            keys = [entry["Key"] for entry in s3.list_objects_v2(Bucket=each["alias"]).get("Contents", ())]
            bodies = {key: _response(s3, "get_object", Bucket=each["alias"], Key=key, **key_for(key)) for key in keys}
            view[f"{bucket}: snapshot {each['name']}"] = each["locked_until"], each["expires"], bodies
    return view


def differences(recorded: View, found: View) -> list[str]:
    return [
        f"{name}: was {recorded.get(name)}, is {found.get(name)}"
        for name in sorted(recorded.keys() | found.keys())
        if _comparable(recorded.get(name)) != _comparable(found.get(name))
    ]


def _comparable(value: Any) -> Any:
    if isinstance(value, dict):
        return {name: _comparable(each) for name, each in value.items() if name not in _IGNORED_FIELDS}
    return list(map(_comparable, value)) if isinstance(value, list | tuple) else value
