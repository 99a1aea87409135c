"""A generated section of docs/reference/compatibility.md says which actions of IAM's service model work.

To regenerate it: `.venv/bin/python -m tests.unit.test_iam_coverage`.
"""

import textwrap
from collections.abc import Iterable

import botocore.session

from app.api.iam.app import SUPPORTED_ACTIONS, UNSUPPORTED_ACTIONS
from tests.support.generated_section import with_section
from tests.support.server import ROOT

PAGE = ROOT / "docs/reference/compatibility.md"
NAMES = frozenset(botocore.session.get_session().get_service_model("iam").operation_names)
SUBJECTS = {
    "OpenIDConnect": "OIDC providers",
    "AccessKey": "access keys",
    "Role": "roles",
    "Group": "groups",
    "User": "users",
    "Polic": "managed policies",
    "": "other",
}
"""An action belongs to the first subject that its name contains."""
NOTES = (
    "GetAccessKeyLastUsed returns the key's owner and its last use on any node. ListAccountAliases and "
    "ListInstanceProfilesForRole always return an empty list."
)


def _paragraph(text: str) -> str:
    return textwrap.fill(text, 120)


def _rows(names: Iterable[str]) -> list[str]:
    by_subject: dict[str, list[str]] = {subject: [] for subject in SUBJECTS.values()}
    for name in sorted(names):
        by_subject[next(subject for word, subject in SUBJECTS.items() if word in name)].append(name)
    return [f"| {subject} | {', '.join(actions)} |" for subject, actions in by_subject.items()]


def section() -> str:
    """The section with its heading."""
    parts = [
        "## IAM actions",
        "This section is generated from `app/api/iam/app.py` and botocore's service model. "
        "A test checks that it is current.",
        f"These {len(SUPPORTED_ACTIONS)} of the {len(NAMES)} actions are supported, and behave as on AWS:",
        "\n".join(["| subject | actions |", "|---|---|", *_rows(SUPPORTED_ACTIONS)]),
        _paragraph(NOTES),
        _paragraph(
            f"The other {len(UNSUPPORTED_ACTIONS)} return 501 `NotImplemented`, with a message that names the action: "
            f"{', '.join(sorted(UNSUPPORTED_ACTIONS))}."
        ),
    ]
    return "\n\n".join(parts) + "\n"


def test_every_action_of_the_service_model_is_classified_once() -> None:
    assert not SUPPORTED_ACTIONS.keys() & UNSUPPORTED_ACTIONS
    assert SUPPORTED_ACTIONS.keys() | UNSUPPORTED_ACTIONS == NAMES


def test_iam_coverage_section_is_current() -> None:
    assert PAGE.read_text() == with_section(PAGE.read_text(), section())


def test_summary_of_the_page_has_the_current_counts() -> None:
    assert f"| IAM | {len(SUPPORTED_ACTIONS)} of {len(NAMES)} | | {len(UNSUPPORTED_ACTIONS)} |" in PAGE.read_text()


def test_generated_section_replaces_only_its_predecessor() -> None:
    page = "# Page\n\n## One\n\nold\n\n### Part\n\nold\n\n## Two\n\nkept\n"
    assert with_section(page, "## One\n\nnew\n") == "# Page\n\n## One\n\nnew\n\n## Two\n\nkept\n"
    assert with_section(page, "## Two\n\nnew\n") == page.replace("kept", "new")
    assert with_section(page, "## Three\n") == f"{page}\n## Three\n"
    assert with_section("", "## One\n") == "## One\n"


if __name__ == "__main__":
    PAGE.write_text(with_section(PAGE.read_text(), section()))
