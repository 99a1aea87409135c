"""Every page of the manual is in its index, and links between pages lead to existing sections."""

import re
from pathlib import Path

from tests.tidy.source import ROOT, name_of

INDEX = ROOT / "docs/README.md"
PAGES = sorted((ROOT / "docs").rglob("*.md"))


def anchors(page: Path) -> set[str]:
    """Return the explicit anchors of a page, and those that GitHub derives from its headings."""
    text = page.read_text()
    headings = re.findall(r"^#+ (.*)", text, re.MULTILINE)
    derived = {re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-") for heading in headings}
    return derived | set(re.findall(r'<a id="([^"]+)"', text))


def test_index_links_to_every_page():
    linked = {INDEX.parent / target for target in re.findall(r"\]\(([^)#]+)", INDEX.read_text())}
    assert [name_of(page) for page in PAGES if page not in linked and page != INDEX] == []


def test_every_linked_section_exists():
    broken = [
        f"{name_of(page)}: {target}#{anchor}"
        for page in [ROOT / "README.md", ROOT / "CHANGELOG.md", *PAGES]
        for target, anchor in re.findall(r"\]\(([\w./-]*)#([^)]+)\)", page.read_text())
        if anchor not in anchors(page.parent / target if target else page)
    ]
    assert broken == []
