"""Translates the policy of a source bucket into a local policy with the same effect."""

from collections.abc import Mapping
from typing import Any

from app.core.policy import minio
from app.core.policy.document import malformed_policy
from app.core.typed_text import parse_json
from app.ports.remotes import RemoteRefusal, RemoteStore


def policy_for_this_server(remote: RemoteStore, response: Mapping[str, Any]) -> tuple[str, list[str]]:
    """The text ("" for no policy) and the permissions that it loses. `response`: of GetBucketPolicy. Raises
    MalformedPolicy, Unavailable."""
    if not _is_minio(remote, response):
        return response["Policy"], []
    try:
        document = parse_json(response["Policy"])
    except ValueError as error:
        raise malformed_policy(f"The policy {error}") from None
    statements, losses = minio.translate_bucket_policy(document)
    return minio.policy_text(statements) if statements else "", losses


def _is_minio(remote: RemoteStore, response: Mapping[str, Any]) -> bool:
    if response.get("ResponseMetadata", {}).get("HTTPHeaders", {}).get("server", "").lower().startswith("minio"):
        return True
    try:  # a proxy may have replaced the Server header
        return bool(remote.call("list_buckets").get("Owner", {}).get("ID") == minio.OWNER_ID)
    except RemoteRefusal:
        return False
