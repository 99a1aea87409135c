"""Policies name the caller's own account without its ID, so that a file has the same effect on any server."""

import re
from collections.abc import Callable
from typing import Any, Final

_OWN_ID: Final = "${zapfs:AccountId}"
_ARN_START: Final = r"^(arn:aws:(?:iam|sts|kms):[^:]*:)"


def without_account(policy: Any, account_id: str) -> Any:
    """A policy as a declaration has it: `arn:aws:iam:::user/app`, and a placeholder for the ID elsewhere."""
    in_arn, as_field = re.compile(f"{_ARN_START}{account_id}:"), re.compile(f"(?<![^:]){account_id}(?![^:*])")

    def change(text: str) -> str:
        """The names of buckets and keys are the same on every server, even if they contain the ID."""
        return text if text.startswith("arn:aws:s3:") else as_field.sub(_OWN_ID, in_arn.sub(r"\1:", text))

    return _change_texts(policy, change)


def with_account(policy: Any, account_id: str) -> Any:
    """A policy as the server stores it."""
    own = re.compile(f"{_ARN_START}:")
    return _change_texts(policy, lambda text: own.sub(rf"\g<1>{account_id}:", text).replace(_OWN_ID, account_id))


def _change_texts(element: Any, change: Callable[[str], str]) -> Any:
    """A copy of a JSON value in which `change` was applied to every string that is not a key."""
    if isinstance(element, dict):
        return {key: _change_texts(value, change) for key, value in element.items()}
    if isinstance(element, list):
        return [_change_texts(value, change) for value in element]
    return change(element) if isinstance(element, str) else element
