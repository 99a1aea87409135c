"""Bucket policies that clients put while `minio_compatibility` is on.

The policy is stored translated, so that it grants the same on every node, and after the setting is turned off. The
client's text is stored beside it, because `mc anonymous` reads a policy back, edits it and puts it again.
"""

import json
from hashlib import sha256
from typing import Any, Final

from app.core.errors import S3Error
from app.core.policy import minio
from app.core.policy.conditions import PolicyCondition, parse_operator, parse_pattern
from app.core.policy.document import BUCKET_POLICY, S3_ACTIONS, malformed_policy, parse_policy
from app.core.typed_text import parse_json

_MINIO_ACTIONS: Final = ("s3:headbucket",)
_EVERYONE: Final = ("*", {"AWS": "*"}, {"AWS": ["*"]})


def effective_policy(text: str, replaced: bytes = b"") -> str:
    """The policy that has, under AWS's rules, the effect that `text` has at MinIO: statements for everyone apply to
    anonymous requests only. Raises MalformedPolicy, also if part of the policy has no equivalent.

    MinIO has no principals other than everyone. A policy that names one was therefore written for AWS's rules, and
    only its grants to everyone are narrowed. The same holds if `replaced`, the policy in effect, has a Deny that binds
    everyone: `mc anonymous` puts such a statement back, and must not weaken it.
    """
    try:
        document = parse_json(text)
    except ValueError as error:
        raise malformed_policy(f"The policy {error}") from None
    found = document.get("Statement") if isinstance(document, dict) else None
    statements: list[Any] = found if isinstance(found, list) else [found]
    if not statements or not all(isinstance(statement, dict) for statement in statements):
        return text  # the parser of policies names the fault
    keeps_denials = _denies_everyone(replaced) or any(each.get("Principal") not in _EVERYONE for each in statements)
    kept: list[minio.Json] = []
    for_everyone: list[minio.Json] = []
    for statement in statements:
        is_minios = statement.get("Principal") in _EVERYONE and (
            statement.get("Effect") == "Allow" or not keeps_denials
        )
        (for_everyone if is_minios else kept).append(statement)
    if not for_everyone:
        return text
    return minio.policy_text([*kept, *_translate({**document, "Statement": for_everyone})])


def _denies_everyone(stored: bytes) -> bool:
    """Whether a stored policy has a Deny for everyone that is not limited to anonymous requests."""
    try:
        statements = parse_policy(stored.decode(), BUCKET_POLICY).statements if stored else ()
    except (S3Error, UnicodeDecodeError):
        return True  # unknown; an unreadable policy must remain replaceable
    return any(
        not each.allows and each.audience and each.audience.everybody and not any(map(_is_anonymous, each.conditions))
        for each in statements
    )


def _is_anonymous(condition: PolicyCondition) -> bool:
    wanted = parse_operator("StringEquals"), "aws:principaltype", ("Anonymous",)
    return (condition.operator, condition.key.lower(), condition.values) == wanted


def _translate(document: dict[str, Any]) -> list[minio.Json]:
    statements, losses = minio.translate_bucket_policy(document)
    if losses:
        raise malformed_policy(
            f"With minio_compatibility, statements for everyone follow MinIO's rules, and this policy cannot be "
            f"translated: {losses[0].partition(';')[0]}"
        )
    for source in document["Statement"]:
        named = source.get("Action") or source.get("NotAction")
        for action in named if isinstance(named, list) else [named]:
            if not any(map(parse_pattern(str(action).lower()).matches, (*S3_ACTIONS, *_MINIO_ACTIONS))):
                raise malformed_policy("Policy has invalid action", value=str(action))
        if not minio.translate_bucket_policy({"Statement": [source]}).statements:
            raise malformed_policy(f"Action does not apply to any resource(s) in statement: {json.dumps(named)[:200]}")
    return statements


def original_document(text: bytes, stored_policy: bytes) -> bytes:
    """The client's text as it is stored."""
    return sha256(stored_policy).hexdigest().encode() + text


def original_text(document: bytes, stored_policy: bytes) -> bytes | None:
    """The client's text of this policy. None if there is none, or if it belongs to a policy that was replaced."""
    digest = original_document(b"", stored_policy)
    return document.removeprefix(digest) if document.startswith(digest) else None
