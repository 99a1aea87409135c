"""Translates the policy of a source bucket into a local policy with the same effect."""

from collections.abc import Mapping
from typing import Any

from app.core.policy import minio
from app.core.policy.document import malformed_policy
from app.core.typed_text import parse_json
from app.services.bucket_migration.source_servers import MINIO, is_from


def policy_for_this_server(response: Mapping[str, Any]) -> tuple[str, list[str]]:
    """The text ("" for no policy) and the permissions that it loses. `response`: of GetBucketPolicy. Raises
    MalformedPolicy."""
    if not is_from(response, MINIO):
        return response["Policy"], []
    try:
        document = parse_json(response["Policy"])
    except ValueError as error:
        raise malformed_policy(f"The policy {error}") from None
    statements, losses = minio.translate_bucket_policy(document)
    return minio.policy_text(statements) if statements else "", losses
