"""`zapfs man PAGE` shows a page of the manual."""

import difflib
import pydoc
import re
import sys
from pathlib import PurePath

from app.cli.output import print_error, print_lines
from app.runtime import manual


def show_page(name: str) -> int:
    """Show the page or section, in a pager on a terminal. Returns the exit code."""
    page, mark, anchor = name.partition("#")
    place = manual.find_page(f"{manual.INDEX}{mark}{anchor}" if page == "index" else name)
    if place is None:
        print_error(f"the manual has no page {page!r}{_suggestion(page)}. `zapfs man index` lists the pages")
        return 2
    text = manual.read_page(place.page)
    notice = ""
    if place.anchor:
        section = manual.section_of(text, place.anchor)
        if section is None:
            notice = f"{place.page} has no section {place.anchor!r}; showing the whole page"
        text = section or text
    text = _with_cited_links(text, place.page)
    if sys.stdout.isatty():
        pydoc.pager(f"zapfs: {notice}\n\n{text}" if notice else text)  # the pager would cover standard error
    else:
        if notice:
            print_error(notice)
        print_lines(text.splitlines())
    return 0


def _suggestion(name: str) -> str:
    pages = {PurePath(page).stem: page for page in sorted(manual.files()) if page.endswith(".md")}
    near = difflib.get_close_matches(PurePath(name).stem, pages, 1)
    return f" (did you mean {pages[near[0]].removeprefix('docs/').removesuffix('.md')}?)" if near else ""


def _with_cited_links(text: str, page: str) -> str:
    """Replace the relative links by names that `zapfs man` accepts."""

    def cited(link: re.Match[str]) -> str:
        target = (manual.ROOT / page).parent / link[1] if link[1] else manual.ROOT / page
        return f"]({target.resolve().relative_to(manual.ROOT).as_posix()}"

    return re.sub(r"\]\(([\w./-]+\.md|(?=#))", cited, text)
