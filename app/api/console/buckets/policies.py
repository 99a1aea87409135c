"""The bucket policy editor, with a preview of the resulting access."""

import json
from typing import Any, Final

from botocore.exceptions import ClientError
from flask import request

from app.api.console import edits
from app.api.console.buckets.bucket_fields import of_bucket
from app.api.console.buckets.policy_editor import policy_fault
from app.api.console.context import ApiError, ConsoleContext
from app.core.policy.document import BUCKET_POLICY, LATEST
from app.core.typed_text import parse_json

_ALL_KEYS: Final = "arn:aws:s3:::{bucket}/*"
_BUCKET: Final = "arn:aws:s3:::{bucket}"
_ACCOUNT: Final = {"AWS": "111122223333"}
TEMPLATES: Final[dict[str, dict[str, Any]]] = {
    "read_all": {"Principal": "*", "Action": "s3:GetObject", "Resource": _ALL_KEYS},
    "read_folder": {"Principal": "*", "Action": "s3:GetObject", "Resource": "arn:aws:s3:::{bucket}/public/*"},
    "account_reads": {
        "Principal": _ACCOUNT,
        "Action": ["s3:ListBucket", "s3:GetObject"],
        "Resource": [_BUCKET, _ALL_KEYS],
    },
    "account_writes": {
        "Principal": _ACCOUNT,
        "Action": ["s3:ListBucket", "s3:GetObject", "s3:PutObject", "s3:DeleteObject"],
        "Resource": [_BUCKET, _ALL_KEYS],
    },
    "only_https": {
        "Effect": "Deny",
        "Principal": "*",
        "Action": "s3:*",
        "Resource": [_BUCKET, _ALL_KEYS],
        "Condition": {"Bool": {"aws:SecureTransport": "false"}},
    },
    "logs": {
        "Principal": {"Service": "logging.s3.amazonaws.com"},
        "Action": "s3:PutObject",
        "Resource": _ALL_KEYS,
    },
}
"""Statements for frequent wishes; their texts are buckets.policy.add.<name>."""


@of_bucket
def show_policy(console: ConsoleContext, bucket: str) -> Any:
    """The editor with the bucket's policy."""
    text = _current(console, bucket)
    edits.remember(text)
    return _page(console, bucket, text)


@of_bucket
def save_policy(console: ConsoleContext, bucket: str) -> Any:
    """Store the policy, or show the editor again: with a statement added, or with what is wrong."""
    text = edits.posted_text("policy")
    if name := request.form.get("add"):
        return _page(console, bucket, _with_statement(text, name, bucket))
    stored = _current(console, bucket)
    if "check" not in request.form and edits.is_same_text(text, stored):
        return console.go(f"/console/buckets/{bucket}/settings", "bucket_policy_saved")
    if "check" in request.form or (text and policy_fault(text, BUCKET_POLICY, bucket)):
        return _page(console, bucket, text)
    confirmed = "lock_out" in request.form
    try:
        edits.require_unchanged(stored)
    except ApiError as conflict:
        return _page(console, bucket, text, refused=conflict.message)
    try:
        if text:
            console.s3.put_bucket_policy(Bucket=bucket, Policy=text, ConfirmRemoveSelfBucketAccess=confirmed)
        else:
            console.s3.delete_bucket_policy(Bucket=bucket)
    except ClientError as error:
        return _page(console, bucket, text, refused=error.response["Error"]["Message"])
    return console.go(f"/console/buckets/{bucket}/settings", "bucket_policy_saved")


@of_bucket
def preview_policy(console: ConsoleContext, bucket: str) -> Any:
    """The part of the page that shows who could do what, for the policy being typed."""
    return console.page(
        "buckets/access.html", bucket=bucket, found=_preview(console, bucket, edits.posted_text("policy"))
    )


def _page(console: ConsoleContext, bucket: str, text: str, refused: str = "") -> Any:
    return console.page(
        "buckets/policy.html",
        bucket=bucket,
        text=text,
        fault=policy_fault(text, BUCKET_POLICY, bucket) if text else None,
        refused=refused,
        templates=TEMPLATES,
        found=_preview(console, bucket, text),
    )


def _preview(console: ConsoleContext, bucket: str, text: str) -> Any:
    """None for users who may not know it."""
    content = {"policy": text.replace("\r\n", "\n").strip()}
    try:
        return console.admin("POST", f"/v1/buckets/{bucket}/access-preview", content)
    except ApiError as error:
        if error.status != 403:
            raise
        return None


def _current(console: ConsoleContext, bucket: str) -> str:
    """The bucket's policy, spread over lines."""
    try:
        text = str(console.s3.get_bucket_policy(Bucket=bucket)["Policy"])
    except ClientError as error:
        if error.response["Error"]["Code"] != "NoSuchBucketPolicy":
            raise
        return ""
    return text if "\n" in text else _spread(json.loads(text))


def _spread(policy: Any) -> str:
    return json.dumps(policy, indent=2, ensure_ascii=False)


def _with_statement(text: str, name: str, bucket: str) -> str:
    """The policy with one more statement; the text as it is if it is not a policy yet."""
    try:
        policy = parse_json(text or "{}")
    except ValueError:
        return text
    if not isinstance(policy, dict) or name not in TEMPLATES:
        return text
    before = policy.get("Statement", [])
    statement = json.loads(json.dumps({"Effect": "Allow", **TEMPLATES[name]}).replace("{bucket}", bucket))
    statements = [*(before if isinstance(before, list) else [before]), statement]
    return _spread({"Version": policy.get("Version", LATEST), **policy, "Statement": statements})
