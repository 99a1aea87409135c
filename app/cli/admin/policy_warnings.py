"""Warns about the policies in a request that use keys without a value."""

import json
from collections.abc import Iterator, Mapping


def policy_warnings(content: object, name: str = "") -> Iterator[str]:
    """One line for each finding in the documents of a request body. `name`: of the entry that contains `content`."""
    if isinstance(content, Mapping | str) and "Statement" in content:
        from app.core.policy.absent_keys import absent_keys  # few commands send a policy

        text = content if isinstance(content, str) else json.dumps(content)
        yield from (f"{name}, {line}" if name else line for line in absent_keys(text))
    elif isinstance(content, Mapping):
        for value in content.values():
            yield from policy_warnings(value, str(content.get("name", name)))
    elif isinstance(content, list):
        for value in content:
            yield from policy_warnings(value, name)
