"""Each row of the table "What is survived" in docs/STABILITY.md names a test that exists."""

import re

import pytest

from tests.tidy.source import ROOT, functions

FUNCTION = re.compile(r"(tests/[\w/]+/test_\w+\.py)::(test_\w+)")
COMMAND = re.compile(r"python -m (tests(?:\.\w+)+)((?: [\w-]+)*)")


def rows() -> list[str]:
    section = (ROOT / "docs/STABILITY.md").read_text().partition("\n## What is survived\n")[2].partition("\n## ")[0]
    return [line for line in section.splitlines() if line.startswith("|")][2:]


def named_tests(row: str) -> list[str]:
    return re.findall(r"`([^`]+)`", row.rstrip("| ").rpartition("|")[2])


def is_command(module: str, arguments: list[str]) -> bool:
    """The module can be run, and its source has each argument as a string."""
    path = ROOT / module.replace(".", "/")
    main = path / "__main__.py" if path.is_dir() else path.with_suffix(".py")
    source = main.read_text() if main.is_file() else ""
    return all(f'"{word}"' in source for word in ("__main__", *arguments))


def exists(test: str) -> bool:
    if match := FUNCTION.fullmatch(test):
        path = ROOT / match[1]
        return path.is_file() and match[2] in dict(functions(path))
    if match := COMMAND.fullmatch(test):
        return is_command(match[1], match[2].split())
    return False


def test_every_promise_names_a_test():
    assert rows(), "the table is missing"
    assert [row for row in rows() if not named_tests(row)] == []


def test_every_named_test_exists():
    assert [test for row in rows() for test in named_tests(row) if not exists(test)] == []


@pytest.mark.parametrize(
    "test",
    [
        "tests/chaos/test_absent.py::test_absent",
        "tests/chaos/test_crash.py::test_absent",
        "tests/chaos/test_crash.py",
        "python -m tests.chaos.absent",
        "python -m tests.chaos",
        "python -m tests.chaos.ledger",
        "python -m tests.chaos.nodes --scenario absent",
    ],
)
def test_a_name_that_runs_no_test_is_noticed(test):
    assert not exists(test)
