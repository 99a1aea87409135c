"""A section of a manual page that a program writes, while the rest of the page is written by hand."""

import re


def with_section(page: str, section: str) -> str:
    """The page, with `section` in place of the section that has the same `##` heading, or else at its end."""
    heading = section.partition("\n")[0]
    assert heading.startswith("## "), heading
    old = re.search(rf"^{re.escape(heading)}\n.*?(?=\n^## |\Z)", page, re.MULTILINE | re.DOTALL)
    if old is None:
        return f"{page}\n{section}" if page else section
    return page[: old.start()] + section + page[old.end() :]
