"""Everything that is installed is pinned: no package that moves by itself changes what the tests find.

Only the wheel declares ranges, because it is installed into other projects.
"""

import re
import tomllib
from importlib.metadata import distribution

import pytest
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

from tests.qualify.lowest import declared_dependencies, lowest_pin
from tests.tidy.source import ROOT

FILES = ("requirements.txt", "tests/requirements-quick.txt", "tests/requirements.txt")
LINES = {name: (ROOT / name).read_text().splitlines() for name in FILES}


def pinned(file):
    """Canonical names of what a requirements file pins exactly."""
    found = [re.match(r"([\w.-]+)==[\w.]+$", line.strip()) for line in LINES[file]]
    return {canonicalize_name(match[1]) for match in found if match}


def needed(names):
    """These and everything they need on this machine, as the installed packages say."""
    seen, waiting = set(), [(name, ("",)) for name in names]
    while waiting:
        name, extras = waiting.pop()
        if name in seen:
            continue
        seen.add(name)
        for text in distribution(name).requires or ():
            each = Requirement(text)
            if each.marker is None or any(each.marker.evaluate({"extra": extra}) for extra in extras):
                waiting.append((canonicalize_name(each.name), ("", *each.extras)))
    return seen


def test_every_line_of_the_requirements_is_an_exact_pin():
    lines = [line.strip() for file in LINES.values() for line in file]
    loose = [line for line in lines if line and not line.startswith(("#", "-r ")) and "==" not in line]
    assert loose == []


def test_all_server_dependencies_are_pinned():
    assert needed(pinned("requirements.txt")) - pinned("requirements.txt") == set()


@pytest.mark.parametrize("files", [FILES[:2], pytest.param(FILES, marks=pytest.mark.system)], ids=["quick", "all"])
def test_all_test_dependencies_are_pinned(files):
    everything = set().union(*map(pinned, files))
    assert needed(everything) - everything == set()


@pytest.mark.system
def test_extras_are_pinned_as_in_the_tests_and_have_their_reason():
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    reasons = (ROOT / "docs/internals/architecture.md").read_text()
    for extra, pins in project["optional-dependencies"].items():
        assert f"| `{extra}` |" in reasons
        assert [pin for pin in pins if pin not in LINES["tests/requirements.txt"]] == []
        names = {canonicalize_name(pin.partition("==")[0]) for pin in pins}
        assert needed(names) - pinned("requirements.txt") - names == set()


def test_wheel_accepts_the_pins_and_has_a_lower_bound_for_each_dependency():
    pins = dict(line.split("==") for line in LINES["requirements.txt"] if "==" in line)
    declared = declared_dependencies()
    assert [str(dependency) for dependency in declared if pins[dependency.name] not in dependency.specifier] == []
    direct = (ROOT / "requirements.txt").read_text().partition("# What those need")[0]
    assert set(re.findall(r"^(\S+)==", direct, re.MULTILINE)) <= {
        lowest_pin(dependency).partition("==")[0] for dependency in declared
    }


def test_wheel_installs_every_pinned_package():
    declared = {canonicalize_name(dependency.name) for dependency in declared_dependencies()}
    assert pinned("requirements.txt") - needed(declared) == set()


def test_wheel_pins_exactly_the_libraries_whose_private_members_are_used():
    table = (ROOT / "docs/internals/architecture.md").read_text().partition("### Private APIs")[2]
    private = set(re.findall(r"^\| ([\w-]+) \|", table, re.MULTILINE))
    declared = declared_dependencies()
    exact = {dependency.name for dependency in declared if "==" in str(dependency.specifier)}
    assert exact == private & {dependency.name for dependency in declared}


@pytest.mark.parametrize("file", ["Makefile", "deploy/docker/Dockerfile"])
def test_wheelhouse_and_images_are_built_with_the_pins(file):
    commands = [line for line in (ROOT / file).read_text().replace("\\\n", " ").splitlines() if "'.[" in line]
    assert commands
    assert [command for command in commands if "--constraint requirements.txt" not in command] == []


def test_build_dependencies_are_pinned():
    requires = tomllib.loads((ROOT / "pyproject.toml").read_text())["build-system"]["requires"]
    assert [each for each in requires if "==" not in each] == []
