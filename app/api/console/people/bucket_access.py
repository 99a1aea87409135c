"""Creates an application user with a policy for one bucket and an access key, in one step."""

import re
from hashlib import sha256
from typing import Any, Final, NamedTuple

from botocore.exceptions import ClientError
from flask import request

from app.api.console.context import ApiError, ConsoleContext
from app.api.console.people.index import SUGGESTED_MAX, People, iam, people_of, steps

READ: Final = "read"
WRITE: Final = "write"
RESTORE: Final = "restore"
_OF_BUCKET: Final[dict[str, tuple[str, ...]]] = {
    READ: ("s3:ListBucket", "s3:GetBucketLocation"),
    WRITE: ("s3:ListBucket", "s3:GetBucketLocation", "s3:ListBucketMultipartUploads"),
}
_OF_OBJECTS: Final[dict[str, tuple[str, ...]]] = {
    READ: ("s3:GetObject",),
    WRITE: (
        "s3:GetObject",
        "s3:PutObject",
        "s3:DeleteObject",
        "s3:AbortMultipartUpload",
        "s3:ListMultipartUploadParts",
    ),
}
"""Level of access -> actions, as programs such as rclone and backup tools need them."""
# Without s3:DeleteObjectVersion, so that a stolen key cannot destroy what it could restore.
_OF_BUCKET[RESTORE] = (*_OF_BUCKET[WRITE], "s3:ListBucketVersions", "s3:GetBucketVersioning")
_OF_OBJECTS[RESTORE] = (
    *_OF_OBJECTS[WRITE],
    *("s3:GetObjectVersion", "s3:GetObjectTagging", "s3:GetObjectVersionTagging", "s3:PutObjectTagging"),
)
_OF_SNAPSHOTS: Final = ("admin:ListSnapshots", "admin:ReadSnapshot", "admin:DiffSnapshots", "admin:RestoreBucket")


def bucket_access(bucket: str, level: str, folder: str = "") -> dict[str, Any]:
    """A policy for a level of access to a bucket, or to a folder that ends with a slash. Raises ApiError."""
    if level not in _OF_BUCKET or not bucket:
        raise ApiError(400, "InvalidRequest", "A bucket and an access level are required.")
    keys = re.sub(r"\$\{[^}]*\}|([*?])", lambda found: f"${{{found[1]}}}" if found[1] else found[0], folder) + "*"
    whole, objects = f"arn:aws:s3:::{bucket}", f"arn:aws:s3:::{bucket}/{keys}"
    listings = [action for action in _OF_BUCKET[level] if folder and action.startswith("s3:List")]
    statements: list[dict[str, Any]] = [
        {"Action": [action for action in _OF_BUCKET[level] if action not in listings], "Resource": whole},
        {"Action": list(_OF_OBJECTS[level]), "Resource": objects},
    ]
    if listings:
        statements.append({"Action": listings, "Resource": whole, "Condition": {"StringLike": {"s3:prefix": keys}}})
    if level != READ:  # rclone sends "x-amz-acl: private" with every upload
        private = {"StringEquals": {"s3:x-amz-acl": "private"}}
        statements.append({"Action": "s3:PutObjectAcl", "Resource": objects, "Condition": private})
    if level == RESTORE:
        own = f"arn:aws:zapfs:::buckets/{bucket}"
        statements.append({"Action": list(_OF_SNAPSHOTS), "Resource": [own, f"{own}/snapshots/*"]})
    return {"Version": "2012-10-17", "Statement": [{"Effect": "Allow", **each} for each in statements]}


def posted_access() -> tuple[str, dict[str, Any]]:
    """The name and the document of the policy that the form describes. Raises ApiError."""
    bucket, level = request.form["bucket"].strip(), request.form.get("level", READ)
    folder = request.form.get("folder", "").strip().removesuffix("/*").strip("/")
    suffix = f"-{sha256(folder.encode()).hexdigest()[:8]}" if folder else ""  # a name cannot contain every folder
    return f"{bucket}-{level}{suffix}", bucket_access(bucket, level, folder and f"{folder}/")


def level_of(action: str) -> str:
    """The lowest level that allows an action, "" for none."""
    return next((level for level in (READ, WRITE) if action in (*_OF_BUCKET[level], *_OF_OBJECTS[level])), "")


def bucket_names(people: People) -> list[str]:
    """Buckets to choose from: none of another account, and none for a person who may not list them."""
    if people.account:
        return []
    try:
        return [bucket["Name"] for bucket in people.console.s3.list_buckets()["Buckets"][:SUGGESTED_MAX]]
    except ClientError:
        return []


class _Made(NamedTuple):
    """What was made before a step failed: it can be taken back."""

    user: str = ""
    error: str = ""


def show_program(console: ConsoleContext, made: _Made = _Made()) -> Any:  # noqa: B008 -- a value that cannot change
    """The form. `bucket` in the address fills it in."""
    people = people_of(console)
    values = {name: request.values.get(name, "") for name in ("name", "bucket", "level")}
    return people.page("program.html", values=values, buckets=bucket_names(people), made=made)


def create_program(console: ConsoleContext) -> Any:
    """Make the user with its policy and key, and show the key. After a failure, say what was made."""
    people, name = people_of(console), request.form["name"].strip()
    path, user = iam("users", name), ""
    try:
        policy, document = posted_access()
        people.ask("POST", "/v1/iam/users", {"username": name})
        user = name
        people.ask("PUT", path + steps("inline-policies", policy), {"document": document})
        key = people.ask("POST", f"{path}/access-keys")
    except ApiError as refused:
        return show_program(console, _Made(user, refused.message))
    return people.page("key.html", key=key, holder=name, kind="users", bucket=request.form["bucket"].strip())
