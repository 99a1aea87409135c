"""Principals of the caller's own account are written without its ID, so that a file applies to any server."""

from collections.abc import Callable
from typing import Any, Final

_OWN: Final = "arn:aws:iam:::"


def without_account(policy: Any, account_id: str) -> Any:
    """A policy as a declaration has it: `arn:aws:iam:::user/app`."""
    return _replace_prefix(policy, f"arn:aws:iam::{account_id}:", _OWN)


def with_account(policy: Any, account_id: str) -> Any:
    """A policy as the server stores it."""
    return _replace_prefix(policy, _OWN, f"arn:aws:iam::{account_id}:")


def _replace_prefix(policy: Any, old: str, new: str) -> Any:
    """Parts with an invalid structure are kept, for the server to reject."""

    def of_arn(arn: Any) -> Any:
        return new + arn.removeprefix(old) if isinstance(arn, str) and arn.startswith(old) else arn

    def of_principal(principal: Any) -> Any:
        return _change(principal, "AWS", of_arn)

    def of_statement(statement: Any) -> Any:
        return _change(_change(statement, "Principal", of_principal), "NotPrincipal", of_principal)

    return _change(policy, "Statement", of_statement)


def _change(element: Any, key: str, change: Callable[[Any], Any]) -> Any:
    """A copy of a JSON object in which `change` was applied to the value of `key`, or to each item of that list."""
    if not isinstance(element, dict) or key not in element:
        return element
    value = element[key]
    return {**element, key: list(map(change, value)) if isinstance(value, list) else change(value)}
