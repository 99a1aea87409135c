"""Chooses keys that stand for all keys below a prefix, when a permission must be checked before the keys are known."""

import re
from collections.abc import Iterable
from typing import Final

from app.core.policy.document import Policy

_FROM_WILDCARD: Final = re.compile(r"[*?].*", re.DOTALL)


def example_keys(policies: Iterable[Policy], prefix: str) -> list[str]:
    """Two keys below the prefix, and others that match the resources which the policies deny or exclude there.

    A wildcard is kept as a literal character, since it matches itself. Statements that depend on an object's tags, and
    resources with variables, may be missed.
    """
    keys = [prefix + "*", prefix + "**"]  # of two lengths, because "?" matches the first
    for statement in (statement for policy in policies for statement in policy.statements):
        if statement.allows is statement.negation.resource:
            for resource in statement.resources or ():
                path = resource.text.split(":", 5)[-1]
                for pattern in (path.partition("/")[2], path):  # a wildcard in the bucket's name can span the slash
                    keys += [pattern, *(prefix + rest for rest in _FROM_WILDCARD.findall(pattern))]
    return [key for key in dict.fromkeys(keys) if key and key.startswith(prefix)]
