"""The table of conditions in docs/reference/health.md is generated, and may not go stale.

To regenerate it: `.venv/bin/python -m tests.unit.test_condition_table`.
"""

import re

from app.core.health.codes import KINDS
from app.core.health.conditions import READINESS, READS, WRITES, ConditionKind
from tests.support.server import ROOT

PAGE = ROOT / "docs/reference/health.md"
HEAD = "| code | severity | summary | next step |\n|---|---|---|---|\n"
TABLE = re.compile(rf"{re.escape(HEAD)}(?:\|.*\n)*")


def sentence(text: str) -> str:
    """With links to the pages that it names. The name of a setting keeps its case."""
    text = re.sub(r"docs/reference/([\w-]+)\.md", lambda page: f"[{page[1].replace('-', ' ')}]({page[1]}.md)", text)
    return f"{text}." if "_" in text.split()[0] else f"{text[0].upper()}{text[1:]}."


def severity(kind: ConditionKind) -> str:
    blocked = " and ".join(name for flag, name in ((READS, "reads"), (WRITES, "writes")) if flag in kind.blocks)
    effect = "not ready" if READINESS in kind.blocks else blocked and f"blocks {blocked}"
    return ", ".join(word for word in (kind.severity, "routine" if kind.is_routine else "", effect) if word)


def page() -> str:
    rows = (
        f"| `{kind.code}` | {severity(kind)} | {sentence(kind.summary)} | {sentence(kind.remedy)} |\n"
        for kind in KINDS.values()
    )
    before, after = TABLE.split(PAGE.read_text())
    return f"{before}{HEAD}{''.join(rows)}{after}"


def test_table_of_conditions_is_current() -> None:
    assert PAGE.read_text() == page()


def test_details_name_existing_codes_in_the_order_of_the_table() -> None:
    details = PAGE.read_text().partition("### Thresholds and details")[2]
    codes = re.findall(r"^\| `(\w+)` \|", details, re.MULTILINE)
    assert codes
    assert codes == [code for code in KINDS if code in codes]


if __name__ == "__main__":
    PAGE.write_text(page())
