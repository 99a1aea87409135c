"""The console's texts: each that a page asks for exists, each that exists is asked for, none stands in a template."""

import re
from pathlib import Path

import pytest

from app.api.console import texts

FOLDER = Path(texts.__file__).parents[1]
TEMPLATES = sorted((FOLDER / "templates").rglob("*.html"))
SOURCES = [*TEMPLATES, *FOLDER.rglob("*.py"), *(FOLDER / "static").rglob("*.js")]
WHOLE = re.compile(r"""say\(\s*["']([\w.]+)["']\s*[,)]""")
BEGUN = re.compile(r"""(?:say\(\s*f?|texts_below\(\s*)["']([\w.]+?)\.?(?:["']\s*[~)]|\{)""")


def test_every_used_text_exists():
    asked = {(path.name, key) for path in SOURCES for key in WHOLE.findall(path.read_text())}
    assert {each for each in asked if each[1] not in texts.texts()} == set()


def test_every_text_is_used():
    source = "\n".join(path.read_text() for path in SOURCES)
    whole, begun = set(WHOLE.findall(source)), (*BEGUN.findall(source), "done")
    unused = [key for key in texts.texts() if key not in whole and not key.startswith(tuple(f"{b}." for b in begun))]
    assert unused == []


@pytest.mark.parametrize("path", TEMPLATES, ids=lambda path: path.name)
def test_templates_have_no_text_of_their_own(path: Path):
    text = re.sub(r"(?s)\{#.*?#\}|\{%.*?%\}|\{\{.*?\}\}|<!.*?>|<[^>]*>|&\w+;", "\n", path.read_text())
    assert re.findall(r"[^\W\d_]{3,}", text.replace("UTC", "")) == []


def test_names_in_texts_are_filled_in():
    assert texts.say("site.signed_in_as", name="<b>") == "Signed in as <b>"
