"""The installed manual, for any signed-in user. A page's address ends with its path, so its relative links work."""

from functools import lru_cache
from typing import Any, Final

from flask import send_from_directory
from markupsafe import Markup

from app.api.console.context import ApiError, ConsoleContext
from app.api.console.texts import say
from app.runtime import manual

_CACHED_PAGES: Final = 4  # the longest page has about 200 kB of HTML


def show_index(console: ConsoleContext) -> Any:
    return console.go(f"/console/manual/{manual.INDEX}")


def show_page(console: ConsoleContext, name: str) -> Any:
    """A page or a picture. Other names of a page, such as those of earlier releases, are redirected."""
    if name not in manual.files():
        place = manual.find_page(name)
        if place is None:
            raise ApiError(404, "NoSuchPage", say("site.no_such_page", path=name[:200]))
        return console.go(f"/console/manual/{place}")
    if not name.endswith(".md"):
        return send_from_directory(manual.ROOT, name)
    title, body = _render(name)
    return console.page("manual.html", title=title, body=body)


@lru_cache(_CACHED_PAGES)
def _render(page: str) -> tuple[str, Markup]:
    from markdown_it import MarkdownIt  # few processes need it

    text = manual.read_page(page)
    anchors = {heading.line: heading.anchor for heading in manual.headings(text)}
    markdown = MarkdownIt("commonmark").enable("table")
    tokens = markdown.parse(text)
    for token in tokens:
        if token.type == "heading_open" and token.map and token.map[0] in anchors:
            token.attrSet("id", anchors[token.map[0]])
    html = markdown.renderer.render(tokens, markdown.options, {})
    # Wide tables and commands scroll, also by keyboard.
    html = html.replace("<table>", '<div class="scroll" tabindex="0"><table>').replace("</table>", "</table></div>")
    html = html.replace("<pre>", '<pre tabindex="0">')
    return text.partition("\n")[0].removeprefix("# "), Markup(html)  # noqa: S704 -- our own files
