"""Every page of the manual is in its index, links lead to existing sections, and the guide stays short."""

import re
from pathlib import Path

from app.runtime.manual import headings
from tests.tidy.source import ROOT, name_of

INDEX = ROOT / "docs/README.md"
PAGES = sorted((ROOT / "docs").rglob("*.md"))
GUIDE_WORDS_MAX = 25_000


def anchors(page: Path) -> set[str]:
    return {heading.anchor for heading in headings(page.read_text())}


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


def test_manual_links_only_to_files_that_are_installed_with_it():
    outside = [
        f"{name_of(page)}: {target}"
        for page in [ROOT / "CHANGELOG.md", *PAGES]
        for target in re.findall(r"\]\(([\w./-]+)[#)]", page.read_text())
        if (page.parent / target).resolve().relative_to(ROOT).parts[0] not in ("docs", "CHANGELOG.md")
    ]
    assert outside == []


def test_each_chapter_of_the_guide_leads_to_the_next():
    chapters = re.findall(r"(?m)^\d+\. \[(.*)\]\(guide/(.*)\)", INDEX.read_text())
    texts = [(ROOT / "docs/guide" / page).read_text() for _, page in chapters]
    assert [text.partition("\n")[0] for text in texts] == [f"# {title}" for title, _ in chapters]
    assert [text.splitlines()[-1] for text in texts[:-1]] == [
        f"Next: [{title}]({page})." for title, page in chapters[1:]
    ]


def test_guide_can_be_read_in_an_evening():
    assert sum(len(page.read_text().split()) for page in (ROOT / "docs/guide").glob("*.md")) <= GUIDE_WORDS_MAX
