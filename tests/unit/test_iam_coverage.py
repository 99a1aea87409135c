"""docs/reference/compatibility.md says which actions of IAM's service model work; it is generated and may not go stale.

To regenerate it: `.venv/bin/python -m tests.unit.test_iam_coverage`.
"""

import botocore.session

from app.api.iam.app import SUPPORTED_ACTIONS, UNSUPPORTED_ACTIONS
from tests.support.server import ROOT

PAGE = ROOT / "docs/reference/compatibility.md"
NAMES = frozenset(botocore.session.get_session().get_service_model("iam").operation_names)
HEAD = """# IAM actions

This page is generated from `app/api/iam/app.py` and botocore's service model. A test checks that it is current.

- **supported**: the action behaves as on AWS.
- rejected: the action returns 501 NotImplemented, with a message that names it.

| action | state |
|---|---|
"""
NOTES = {
    "GetAccessKeyLastUsed": "returns the key's owner and its last use on the responding node",
    "ListAccountAliases": "the list is always empty",
    "ListInstanceProfilesForRole": "the list is always empty",
}


def page() -> str:
    """The whole page."""
    states = {name: "**supported**" if name in SUPPORTED_ACTIONS else "rejected" for name in NAMES}
    rows = [
        f"| {name} | {': '.join(filter(None, (state, NOTES.get(name))))} |" for name, state in sorted(states.items())
    ]
    return (
        HEAD
        + "\n".join(rows)
        + f"\n\n{len(SUPPORTED_ACTIONS)} of {len(NAMES)} are supported, and {len(UNSUPPORTED_ACTIONS)} are rejected.\n"
    )


def test_every_action_of_the_service_model_is_classified_once() -> None:
    assert not SUPPORTED_ACTIONS.keys() & UNSUPPORTED_ACTIONS
    assert SUPPORTED_ACTIONS.keys() | UNSUPPORTED_ACTIONS == NAMES


def test_iam_coverage_page_is_current() -> None:
    assert PAGE.read_text() == page()


if __name__ == "__main__":
    PAGE.write_text(page())
