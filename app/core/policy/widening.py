"""Finds the buckets to which a change of policy statements may give more access.

Statements are compared by their text, so a rewritten statement counts as new. The result errs only towards too many.
"""

import json
import re
from collections.abc import Iterable, Iterator
from itertools import product
from typing import Final, NamedTuple

from app.core.policy.anonymous_access import Statement, as_list

ANY_BUCKET: Final = "*"
_ONE_BUCKET: Final = re.compile(r"arn:aws:s3:::([a-z0-9.-]+)(?:/.*)?")


class _Rule(NamedTuple):
    """One action of a statement on one resource."""

    allows: bool
    action: str
    resource: str
    terms: str  # the principal, conditions and other elements, as JSON

    @property
    def bucket(self) -> str:
        """Administrative actions ignore the resource."""
        named = _ONE_BUCKET.fullmatch(self.resource)
        return named[1] if named and self.action.startswith("s3:") else ANY_BUCKET


def statements_of(document: object) -> list[Statement]:
    """The statements of a parsed policy; none for {}. Raises ValueError for another structure."""
    if isinstance(document, dict) and (not document or "Statement" in document):
        statements = as_list(document.get("Statement") or [])
        if all(isinstance(statement, dict) for statement in statements):
            return statements
    raise ValueError('is not a policy: it must be a JSON object with a list "Statement"')


def widened_buckets(before: Iterable[Statement], after: Iterable[Statement]) -> set[str]:
    """The buckets of new Allow rules and of removed Deny rules; ANY_BUCKET for a rule that is not limited to one."""
    old = set(_rules(before))
    new = set(_rules(after))
    return {rule.bucket for rule in old ^ new if rule.allows == (rule in new)}


def _rules(statements: Iterable[Statement]) -> Iterator[_Rule]:
    for statement in statements:
        rest = {name: value for name, value in statement.items() if name not in ("Sid", "Action", "Resource") and value}
        if rest.get("Principal") in ("*", {"AWS": "*"}):
            rest["Principal"] = {"AWS": ["*"]}
        actions = as_list(statement.get("Action") or "*")
        resources = as_list(statement.get("Resource") or "*")
        for action, resource, terms in product(actions, resources, _by_prefix(rest)):
            yield _Rule(rest.get("Effect") != "Deny", str(action), str(resource), json.dumps(terms, sort_keys=True))


def _by_prefix(terms: Statement) -> list[Statement]:
    """MinIO's client merges the statements that allow listing different prefixes."""
    match terms.get("Condition"):
        case {"StringEquals": {"s3:prefix": prefixes, **keys}, **operators} if prefixes and not (keys or operators):
            return [terms | {"Condition": {"StringEquals": {"s3:prefix": prefix}}} for prefix in as_list(prefixes)]
    return [terms]
