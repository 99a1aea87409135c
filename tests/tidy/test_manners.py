"""Manners a linter does not know: clocks and chance come from outside, bounds are used, promises are kept."""

import ast
import re
import subprocess
import tomllib
from collections import Counter
from importlib import import_module

from app.runtime.manual import redirects
from tests.tidy import exemptions
from tests.tidy.source import ROOT, files, files_of_tests, imported, name_of, nodes

CLOCKS_AND_CHANCE = {
    "time.time",
    "time.time_ns",
    "time.monotonic",
    "time.perf_counter",
    "random",
    "secrets",
    "uuid.uuid1",
    "uuid.uuid4",
    "os.urandom",
}
RARE_NAMES = r"\bos\.(RWF_|MFD_|memfd_create|copy_file_range|pidfd_open|P_PIDFD)|\bsocket\.TCP_NOTSENT_LOWAT"
WORDS_OF_SKIPPING = {"skip", "skipif", "importorskip", "xfail"}


def reads_chance_or_clock(path):
    """Names of clocks and sources of randomness a file reaches for."""
    found = {name for name in imported(path) if name in CLOCKS_AND_CHANCE}
    for node in nodes(path):
        if isinstance(node, ast.Attribute) and isinstance(node.value, ast.Name):
            dotted = f"{node.value.id}.{node.attr}"
            if dotted in CLOCKS_AND_CHANCE or dotted in ("datetime.now", "datetime.utcnow"):
                found.add(dotted)
    return found


def test_the_core_the_services_and_the_adapters_are_handed_the_time_and_randomness():
    wrong = []
    backup = ("app/backup/rules", "app/backup/services", "app/backup/stores")
    for path in files():
        name = name_of(path)
        if not name.startswith(("app/core", "app/services", "app/adapters", "app/ports", *backup)):
            continue
        found = reads_chance_or_clock(path)
        allowed, _ = exemptions.CLOCKS.get(name, (frozenset(), ""))
        if not found <= allowed:
            wrong.append(f"{name}: {', '.join(sorted(found))}")
    assert wrong == []


def test_no_exemption_for_a_clock_is_left_over():
    assert [n for n, (allowed, _) in exemptions.CLOCKS.items() if not allowed <= reads_chance_or_clock(ROOT / n)] == []


def test_names_missing_in_conda_forge_and_uv_pythons_are_guarded():
    assert [name_of(path) for path in files() if re.search(RARE_NAMES, path.read_text())] == []


def test_no_lookup_of_a_file_takes_an_error_for_absence():
    """Since Python 3.14, these methods of Path return False on a disk that has failed. Use app.runtime.presence."""
    found = {
        (name_of(path), ast.unparse(node.value))
        for path in files()
        for node in nodes(path)
        if isinstance(node, ast.Attribute)
        and node.attr in ("exists", "is_dir", "is_file", "is_symlink")
        and ast.unparse(node.value) != "os.path"
    }
    assert found == exemptions.NOT_PATHS


def test_the_program_that_reads_an_index_runs_without_the_package():
    assert [name for name in imported(ROOT / "app/adapters/storage/index_walk.py") if name.startswith("app")] == []


def test_this_python_has_every_name_that_depends_on_its_build():
    """The qualification runs this with conda-forge's Python, which finds the names that RARE_NAMES lacks."""
    modules = {name: import_module(name) for name in ("errno", "fcntl", "mmap", "os", "resource", "select", "socket")}
    missing = [
        f"{name_of(path)}: {node.value.id}.{node.attr}"
        for path in files()
        for known in [modules.keys() & imported(path)]
        for node in nodes(path)
        if isinstance(node, ast.Attribute) and isinstance(node.value, ast.Name) and node.value.id in known
        if not hasattr(modules[node.value.id], node.attr)
    ]
    assert missing == []


def test_every_bound_is_used():
    bounds = (ROOT / "app/core/limits.py").read_text()
    names = re.findall(r"^([A-Z][A-Z0-9_]+):", bounds, re.MULTILINE)
    words = Counter(word for path in files() for word in re.findall(r"\b[A-Z][A-Z0-9_]+\b", path.read_text()))
    assert [name for name in names if words[name] < 2] == []


def test_every_requirement_is_pinned_exactly():
    for file in ("requirements.txt", "tests/requirements-quick.txt", "tests/requirements.txt"):
        for line in (ROOT / file).read_text().splitlines():
            if line and not line.startswith(("#", "-r ")):
                assert re.fullmatch(r"[A-Za-z0-9_.-]+==[A-Za-z0-9_.]+", line), f"{file}: {line}"


def test_every_requirement_of_the_server_has_its_reason():
    reasons = (ROOT / "docs/internals/architecture.md").read_text().lower()
    own = (ROOT / "requirements.txt").read_text().partition("# What those need")[0]
    names = [line.partition("==")[0].lower() for line in own.splitlines() if "==" in line]
    assert [name for name in names if f"`{name}`" not in reasons] == []


def test_every_make_command_of_the_documents_is_a_target():
    makefile = (ROOT / "Makefile").read_text()
    targets = set(re.findall(r"^([a-z0-9-]+):", makefile, re.MULTILINE))
    for document in [ROOT / "README.md", ROOT / "CHANGELOG.md", *(ROOT / "docs").rglob("*.md")]:
        # Only inside code, where a command is meant to be typed.
        code = re.findall(r"```.*?```|`[^`\n]+`", document.read_text(), re.DOTALL)
        used = {word for piece in code for word in re.findall(r"(?:^|[`;&])\s*make ([a-z0-9-]+)", piece, re.M)}
        assert used <= targets, f"{document.name}: {used - targets}"


def test_every_file_a_document_links_to_is_there():
    for document in [ROOT / "README.md", ROOT / "CHANGELOG.md", *(ROOT / "docs").rglob("*.md")]:
        for target in re.findall(r"\]\(([^)#\s]+)", document.read_text()):
            if "://" not in target:
                assert (document.parent / target).exists(), f"{document.name}: {target}"


def test_every_file_a_document_names_is_there():
    for document in [ROOT / "README.md", *(ROOT / "docs").rglob("*.md")]:
        named = re.findall(r"`((?:app|roles|migrations|tests|deploy)/[\w/.-]+)`", document.read_text())
        assert [name for name in named if not (ROOT / name).exists()] == [], document.name


def test_every_document_the_code_names_is_there():
    units = [ROOT / "Makefile", *(ROOT / "deploy").rglob("*.service")]
    for path in [*files(), *files_of_tests(), *units]:
        named = re.findall(r"\bdocs/[\w/-]+\.md", path.read_text())
        former = redirects() if path.is_relative_to(ROOT / "tests") else ()  # tests use the names of earlier releases
        assert [name for name in named if not (ROOT / name).exists() and name not in former] == [], name_of(path)


def test_no_test_is_skipped_or_expected_to_fail_without_a_reason():
    found = {
        name_of(path)
        for path in files_of_tests()
        if any(word in path.read_text() for word in WORDS_OF_SKIPPING)
        for node in nodes(path)
        if isinstance(node, ast.Attribute) and node.attr in WORDS_OF_SKIPPING
    }
    assert found == set(exemptions.SKIPS)


def test_package_version_is_in_changelog():
    version = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["version"]
    headings = re.findall(r"^## \[([^\]]+)\]", (ROOT / "CHANGELOG.md").read_text(), re.MULTILINE)
    assert version in headings


def test_make_without_target_lists_targets():
    shown = subprocess.run(["make"], cwd=ROOT, capture_output=True, text=True, check=True).stdout
    for word in ("install", "run", "test", "test-gate", "test-system", "lint", "bench", "s3-tests", "clean"):
        assert f"make {word}" in shown
