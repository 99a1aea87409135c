"""Sphinx's configuration for `make docs`, which builds the manual's site from docs/ and the changelog.

The pages are plain Markdown. The navigation comes from the index, and the redirects from docs/redirects.toml.
"""

import json
import posixpath
import re
import tomllib
from html import escape
from pathlib import Path
from typing import Any, Final

_PROJECT: Final = tomllib.loads((Path(__file__).resolve().parents[2] / "pyproject.toml").read_text())["project"]
_REDIRECT: Final = """\
<!doctype html>
<meta charset="utf-8">
<title>ZapFS</title>
<script>location.replace({sections}[location.hash] ?? (location.hash ? {page} + location.hash : {start}))</script>
<a href="{link}">This page has moved.</a>
"""

project = "ZapFS"
release = _PROJECT["version"]
root_doc = "docs/README"
extensions = ["myst_parser"]
myst_heading_anchors = 4
smartquotes = False  # they would turn the dashes of an option into one
suppress_warnings = ["misc.highlighting_failure"]  # output and examples with omissions
html_theme = "furo"
html_title = f"ZapFS {release}"
html_show_copyright = False
html_copy_source = False
html_use_index = False


def _add_navigation(_: Any, name: str, source: list[str]) -> None:
    """Each section of the index becomes a group of the sidebar, with the pages that it is the first to link."""
    if name != root_doc:
        return
    listed: list[str] = []
    for title, text in re.findall(r"^## (.*)\n((?:(?!## ).*\n)*)", source[0], re.MULTILINE):
        pages = [page for page in dict.fromkeys(re.findall(r"\]\(([\w./-]+)\.md", text)) if page not in listed]
        listed += pages
        source[0] += "\n".join(["\n```{toctree}", ":hidden:", f":caption: {title}", *pages, "```\n"])


def _write_redirects(app: Any, error: Exception | None) -> None:
    if error is not None:
        return
    table = tomllib.loads(Path(app.srcdir, "docs/redirects.toml").read_text())
    for old, new in {**table, "index.md": f"{root_doc}.md"}.items():
        if "#" in old:
            continue
        start = _link(old, new)
        sections = {key.removeprefix(old): _link(old, table[key]) for key in table if key.startswith(f"{old}#")}
        values = {"sections": sections, "page": start.partition("#")[0], "start": start}
        path = Path(app.outdir, old).with_suffix(".html")
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(_REDIRECT.format(link=escape(start), **{key: json.dumps(values[key]) for key in values}))


def _link(origin: str, target: str) -> str:
    return posixpath.relpath(target.replace(".md", ".html"), posixpath.dirname(origin) or ".")


def setup(app: Any) -> None:
    """Called by Sphinx."""
    app.connect("source-read", _add_navigation)
    app.connect("build-finished", _write_redirects)
