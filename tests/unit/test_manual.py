"""An installation can show every page that a message, condition or alert of any release cites."""

import pydoc
import re
import subprocess
import sys

import pytest

from app.cli import main
from app.runtime import manual
from tests.chaos.upgrade import releases
from tests.support.server import ROOT


def is_shown(citation: str) -> bool:
    place = manual.find_page(citation)
    if place is None or ("#" in citation and not place.anchor):
        return False
    return not place.anchor or manual.section_of(manual.read_page(place.page), place.anchor) is not None


def test_every_citation_of_the_product_names_an_existing_page_and_section():
    texts = (".py", ".toml", ".html", ".yml", ".yaml", ".txt", ".service", ".j2", "")
    paths = [path for folder in ("app", "roles", "ansible", "deploy") for path in (ROOT / folder).rglob("*")]
    read = [path.read_text() for path in paths if path.is_file() and path.suffix in texts]
    cited = {citation for text in read for citation in manual.CITATION.findall(text)}
    assert len(cited) > 30
    assert [each for each in cited if str(manual.find_page(each)) != each or not is_shown(each)] == []


def test_every_redirect_leads_from_a_removed_place_to_an_existing_one():
    assert [old for old in manual.redirects() if old in manual.files()] == []
    assert [new for new in manual.redirects().values() if str(manual.find_page(new)) != new or not is_shown(new)] == []


@pytest.mark.system
@pytest.mark.parametrize("commit", releases.COMMITS.values(), ids=releases.COMMITS)
def test_pages_of_a_release_and_the_sections_that_it_cites_are_found(commit):
    def git(*words):
        return subprocess.check_output(["git", *words], cwd=ROOT, text=True).split()

    pages = [name for name in git("ls-tree", "-r", "--name-only", commit, "docs") if name.endswith(".md")]
    cited = git("grep", "-hoIE", r"docs/[a-z/-]+\.md(#[a-z0-9-]+)?", commit, "app", "roles", "ansible", "deploy")
    assert sorted({each for each in (*pages, *cited) if not is_shown(each)}) == []


@pytest.mark.parametrize(
    ("name", "place"),
    [
        ("backup", "docs/guide/backup.md"),
        ("Reference/Backup", "docs/reference/backup.md"),
        ("docs/backup.md", "docs/reference/backup.md"),
        (" (docs/reference/recovery.md#previews).", "docs/reference/recovery.md#previews"),
        ("quotas", "docs/reference/managing-storage.md#quotas-and-rate-limits"),
        ("docs/search.md#limits", "docs/reference/using.md#limits-of-a-search"),
        ("../reference/tls.md#behind-a-proxy", "docs/reference/tls.md#behind-a-proxy"),
        ("health.md#conditions", "docs/reference/health.md#conditions"),
        ("health.md#unknown", "docs/guide/health.md#unknown"),
        ("changelog", "CHANGELOG.md"),
    ],
)
def test_short_former_and_copied_names_find_their_page(name, place):
    assert str(manual.find_page(name)) == place


@pytest.mark.parametrize("name", ["", "../LICENSE", "docs/../README.md", "/etc/passwd", "docs/redirects.toml"])
def test_files_outside_the_manual_are_not_found(name):
    assert manual.find_page(name) is None


def test_section_ends_at_the_next_heading_of_its_level_and_comments_are_no_headings():
    text = "# Page\n## One\n```sh\n# comment\n```\n### Below\ntext\n## One\nlast"
    assert manual.section_of(text, "one") == "## One\n```sh\n# comment\n```\n### Below\ntext"
    assert manual.section_of(text, "one-1") == "## One\nlast"
    assert manual.section_of(text, "comment") is None


def test_command_prints_a_section_or_a_page_whose_links_it_accepts(capsys):
    assert main(["man", "docs/recovery.md#previews"]) == 0
    assert re.findall(r"(?m)^#{1,2} .*", capsys.readouterr().out) == ["## Previews"]
    for page in ("index", "guide/backup", "internals/architecture"):
        assert main(["man", page]) == 0
        links = re.findall(r"\]\(([^)]+\.md[^)]*)\)", capsys.readouterr().out)
        assert links
        assert [link for link in links if not is_shown(link)] == []


def test_a_section_of_the_index_is_shown(capsys):
    assert main(["man", "index#guide"]) == 0
    assert re.findall(r"(?m)^#{1,2} .*", capsys.readouterr().out) == ["## Guide"]


def test_a_missing_section_is_reported_inside_the_pager_or_else_on_stderr(capsys, monkeypatch):
    notice = "docs/guide/backup.md has no section 'absent'; showing the whole page"
    assert main(["man", "guide/backup#absent"]) == 0
    redirected = capsys.readouterr()
    assert (redirected.err, notice in redirected.out) == (f"zapfs: {notice}\n", False)
    paged: list[str] = []
    monkeypatch.setattr(pydoc, "pager", paged.append)
    monkeypatch.setattr(sys.stdout, "isatty", lambda: True)
    assert main(["man", "guide/backup#absent"]) == 0
    assert paged == [f"zapfs: {notice}\n\n{redirected.out}"]


def test_help_explains_how_to_name_a_section(capsys):
    with pytest.raises(SystemExit):
        main(["man", "--help"])
    assert "#SECTION" in capsys.readouterr().out


def test_unknown_page_is_refused_with_a_similar_name(capsys):
    assert main(["man", "recovry"]) == 2
    assert "(did you mean reference/recovery?)" in capsys.readouterr().err
