"""`make docs` builds a site that has search and the redirects, and works without a network."""

import functools
import os
import re
import shutil
import subprocess
from pathlib import Path

import pytest
from playwright.sync_api import expect

from app.runtime import manual
from tests.support.server import ROOT


def make_docs(tree: Path) -> subprocess.CompletedProcess[str]:
    """Run the target on the manual in `tree`, with the generator that `make test-system` has installed."""
    (tree / "deploy").symlink_to(ROOT / "deploy")
    sphinx = ROOT / ".venv/docs/bin/sphinx-build"
    command = ["make", "-f", ROOT / "Makefile", "docs", f"SPHINX={sphinx}", f"--old-file={sphinx}"]
    return subprocess.run(command, cwd=tree, env=os.environ | {"MAKEFLAGS": ""}, capture_output=True, text=True)


@pytest.fixture(scope="module")
def site(tmp_path_factory) -> Path:
    tree = tmp_path_factory.mktemp("site")
    shutil.copytree(ROOT / "docs", tree / "docs")
    shutil.copy(ROOT / "CHANGELOG.md", tree)
    done = make_docs(tree)
    assert done.returncode == 0, done.stderr
    return tree / "build/site"


@pytest.fixture
def page(browser):
    with browser.new_context(offline=True) as context:
        yield context.new_page()


@pytest.mark.timeout(900)
def test_search_finds_a_chapter_of_the_guide(site, page):
    page.goto((site / "index.html").as_uri())
    page.get_by_role("searchbox").or_(page.get_by_role("textbox", name="Search")).fill("drill")
    page.keyboard.press("Enter")
    expect(page.locator("#search-results a[href*='guide/backup.html']").first).to_be_visible(timeout=60_000)


@pytest.mark.timeout(900)
def test_every_link_of_the_table_is_redirected_to_an_existing_section(site, page):
    read = functools.cache(lambda name: (site / name).read_text())
    for old in [*manual.redirects(), "docs/recovery.md#previews"]:
        place = manual.find_page(old)
        target = place.page.replace(".md", ".html")
        assert not place.anchor or f'id="{place.anchor}"' in read(target), old
        if "#" in old or place.anchor:
            page.goto(f"{site.as_uri()}/{old.replace('.md', '.html')}", wait_until="commit")
            page.wait_for_url(f"{site.as_uri()}/{str(place).replace('.md', '.html')}")
        else:
            link = re.search('href="(.*?)"', read(old.replace(".md", ".html")))[1]
            assert ((site / old).parent / link).resolve() == site / target


@pytest.mark.parametrize("link", ["missing.md", "other.md#missing"])
def test_broken_link_fails_the_build(tmp_path, link):
    (tmp_path / "docs").mkdir()
    (tmp_path / "docs/README.md").write_text("# Index\n\n## Pages\n\n[Other](other.md), [Changes](../CHANGELOG.md)\n")
    (tmp_path / "docs" / "other.md").write_text(f"# Other\n\n[Broken]({link})\n")
    (tmp_path / "docs/redirects.toml").touch()
    (tmp_path / "CHANGELOG.md").write_text("# Changes\n")
    done = make_docs(tmp_path)
    assert done.returncode != 0
    assert re.findall(r"(\w+\.md):\d+: WARNING", done.stderr) == ["other.md"]
