"""The check for leaked descriptors in tests/support/descriptors.py."""

import subprocess
import sys

import pytest

from tests.support.server import ROOT

_TESTS = """
import gc

kept = []

def test_opens_a_file():
    gc.disable()
    cycle = [open(__file__)]
    cycle.append(cycle)
    {ending}

def test_freezes_all_objects():
    gc.freeze()
"""
_OPTION = "def pytest_addoption(parser):\n    parser.addoption('--suite', default='quick')\n"


@pytest.mark.system
@pytest.mark.parametrize(("ending", "is_leak"), [("pass", False), ("kept.append(cycle)", True)])
def test_only_a_file_that_is_still_referenced_is_a_leak(tmp_path, ending, is_leak):
    (tmp_path / "conftest.py").write_text(_OPTION + "import tests.support.descriptors as d\nd._CLOSING_SECONDS = 0.1\n")
    (tmp_path / "test_files.py").write_text(_TESTS.format(ending=ending))
    command = [
        sys.executable,
        "-m",
        "pytest",
        "-c",
        "/dev/null",
        "-p",
        "no:cacheprovider",
        "-p",
        "tests.support.descriptors",
    ]
    done = subprocess.run([*command, tmp_path], cwd=ROOT, capture_output=True, text=True, check=False)
    assert (done.returncode, "left file descriptors open" in done.stdout) == (int(is_leak), is_leak), done.stdout
