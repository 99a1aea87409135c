"""Reads stored policies of any kind without a request."""

import json
from contextlib import suppress
from functools import lru_cache

from app.core.errors import S3Error
from app.core.limits import DOCUMENTS_PARSED_MAX
from app.core.policy.document import BUCKET_POLICY, IDENTITY_POLICY, TRUST_POLICY, Policy, parse_policy


def parse_any(text: str) -> Policy | None:
    """An identity, bucket or trust policy; None for an invalid one."""
    for kind in (IDENTITY_POLICY, BUCKET_POLICY, TRUST_POLICY):
        with suppress(S3Error):
            return parse_policy(text, kind)
    return None


@lru_cache(DOCUMENTS_PARSED_MAX)
def denials_of(text: str) -> str:
    """An identity policy with only its Deny statements; "" if it has none. An invalid one denies all, and is kept."""
    try:
        statements = parse_policy(text, IDENTITY_POLICY).statements
        document = json.loads(text)
    except (S3Error, ValueError):
        return text
    written = document["Statement"] if isinstance(document["Statement"], list) else [document["Statement"]]
    denials = [written[statement.index] for statement in statements if not statement.allows]
    return json.dumps({**document, "Statement": denials}, ensure_ascii=False) if denials else ""
