"""Creates an application user with a policy for one bucket and an access key, in one step."""

from typing import Any, Final, NamedTuple

from botocore.exceptions import ClientError
from flask import request

from app.api.admin.console.context import ApiError, ConsoleContext
from app.api.admin.console.people.index import SUGGESTED_MAX, People, iam, people_of, steps

READ: Final = "read"
WRITE: Final = "write"
_OF_BUCKET: Final = {
    READ: ("s3:ListBucket", "s3:GetBucketLocation"),
    WRITE: ("s3:ListBucket", "s3:GetBucketLocation", "s3:ListBucketMultipartUploads"),
}
_OF_OBJECTS: Final = {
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


def bucket_access(bucket: str, level: str) -> dict[str, Any]:
    """A policy that allows to read a bucket, or to read and write it. Raises ApiError."""
    if level not in _OF_BUCKET or not bucket:
        raise ApiError(400, "InvalidRequest", "A bucket and an access level are required.")
    objects = f"arn:aws:s3:::{bucket}/*"
    statements: list[dict[str, Any]] = [
        {"Effect": "Allow", "Action": list(_OF_BUCKET[level]), "Resource": f"arn:aws:s3:::{bucket}"},
        {"Effect": "Allow", "Action": list(_OF_OBJECTS[level]), "Resource": objects},
    ]
    if level == WRITE:  # rclone sends "x-amz-acl: private" with every upload
        private = {"StringEquals": {"s3:x-amz-acl": "private"}}
        statements.append({"Effect": "Allow", "Action": "s3:PutObjectAcl", "Resource": objects, "Condition": private})
    return {"Version": "2012-10-17", "Statement": statements}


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
    bucket, level = request.form["bucket"].strip(), request.form.get("level", READ)
    path, user = iam("users", name), ""
    try:
        document = bucket_access(bucket, level)
        people.ask("POST", "/v1/iam/users", {"username": name})
        user = name
        people.ask("PUT", path + steps("inline-policies", f"{bucket}-{level}"), {"document": document})
        key = people.ask("POST", f"{path}/access-keys")
    except ApiError as refused:
        return show_program(console, _Made(user, refused.message))
    return people.page("key.html", key=key, holder=name, kind="users", bucket=bucket)
