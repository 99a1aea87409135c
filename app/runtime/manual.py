"""Finds the pages of the manual, which every installation includes as Markdown.

A page is named by its path in the source tree, such as docs/guide/backup.md. That is how messages cite it.
"""

import re
import tomllib
from collections.abc import Iterator, Mapping
from functools import cache
from pathlib import Path
from typing import Final, NamedTuple

ROOT: Final = Path(__file__).resolve().parents[2]
INDEX: Final = "docs/README.md"
CITATION: Final = re.compile(r"\bdocs/[\w/-]+\.md(?:#[\w-]+)?")
_FOLDERS: Final = ("", "docs/guide/", "docs/reference/", "docs/internals/", "docs/")
"""Where a short name is searched, in this order."""


class ManualPlace(NamedTuple):
    """A page, and the anchor of one of its sections; "" for the whole page."""

    page: str
    anchor: str = ""

    def __str__(self) -> str:
        return f"{self.page}#{self.anchor}" if self.anchor else self.page


class ManualHeading(NamedTuple):
    """A heading of a page. `line` counts from 0, and `level` is 1 for the title."""

    line: int
    level: int
    anchor: str


@cache
def files() -> frozenset[str]:
    """The pages and the pictures."""
    found = (path for path in (ROOT / "docs").rglob("*") if path.suffix in (".md", ".png", ".svg"))
    return frozenset({"CHANGELOG.md", *(path.relative_to(ROOT).as_posix() for path in found)})


@cache
def redirects() -> Mapping[str, str]:
    """The pages and sections of earlier releases, and where they are now."""
    return tomllib.loads((ROOT / "docs/redirects.toml").read_text(encoding="utf-8"))


def find_page(name: str) -> ManualPlace | None:
    """The place that a message of any release cites, or that a short name such as `backup` or `guide/backup` means.

    If several pages have that name, the section decides. Letter case, the ../ of a link, and punctuation that was
    copied with the name are ignored."""
    page, _, anchor = name.strip().strip("()`'\".,;:").lstrip("./").lower().partition("#")
    page = f"{page.removesuffix('.md')}.md"
    places = [place for folder in _FOLDERS if (place := _place_at(folder + page, anchor))]
    with_section = (place for place in places if anchor and _has_section(place.page, place.anchor))
    return next(with_section, places[0] if places else None)


def _place_at(path: str, anchor: str) -> ManualPlace | None:
    known = {each.lower(): each for each in files()}
    if moved := redirects().get(f"{path}#{anchor}"):
        return ManualPlace(*moved.split("#"))
    if path in known:
        return ManualPlace(known[path], anchor)
    if moved := redirects().get(path):
        place = ManualPlace(*moved.split("#"))
        return place._replace(anchor=anchor) if _has_section(place.page, anchor) else place
    return None


def _has_section(page: str, anchor: str) -> bool:
    return any(heading.anchor == anchor for heading in headings(read_page(page)))


def read_page(page: str) -> str:
    """The text of one of `files()`. Raises OSError."""
    return (ROOT / page).read_text(encoding="utf-8")


def headings(text: str) -> Iterator[ManualHeading]:
    """The headings of a page, with the anchors that GitHub gives them."""
    anchors: list[str] = []
    is_code = False
    for number, line in enumerate(text.splitlines()):
        if line.lstrip().startswith("```"):
            is_code = not is_code
        elif not is_code and (found := re.fullmatch(r"(#+) (.*)", line)):
            anchor = re.sub(r"[^\w -]", "", found[2].lower()).replace(" ", "-")
            repeated = anchors.count(anchor)
            anchors.append(anchor)
            yield ManualHeading(number, len(found[1]), f"{anchor}-{repeated}" if repeated else anchor)


def section_of(text: str, anchor: str) -> str | None:
    """A section with its subsections; None if the page has no such section."""
    found = list(headings(text))
    first = next((heading for heading in found if heading.anchor == anchor), None)
    if first is None:
        return None
    end = next((each.line for each in found if each.line > first.line and each.level <= first.level), None)
    return "\n".join(text.splitlines()[first.line : end])
