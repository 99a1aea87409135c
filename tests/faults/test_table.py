"""The table matches the source, and its runner tells caught faults from missed ones."""

import re

import pytest

from tests.faults.__main__ import check
from tests.faults.table import Fault, all_faults
from tests.faults.trial import Trial
from tests.support.server import ROOT


@pytest.mark.parametrize("fault", all_faults(), ids=lambda fault: fault.title)
def test_fault_applies_to_the_source_and_names_an_existing_test(fault):
    source = (ROOT / fault.file).read_text()
    assert fault.faulty(source) != source
    compile(fault.faulty(source), fault.file, "exec")
    file, *_, name = fault.test.partition("[")[0].split("::")
    assert re.search(rf"def {name}\(", (ROOT / file).read_text())


PROJECT = {
    "guard.py": "def allows(age):\n    return 0 <= age < 10\n",
    "pytest.ini": "[pytest]\naddopts = -q\n",
    "conftest.py": """
def pytest_addoption(parser):
    parser.addoption("--suite")

def pytest_collection_modifyitems(config, items):
    items[:] = [item for item in items if ("slow" in item.name) == (config.getoption("suite") == "system")]
""",
    "tests/gate.txt": "tests/test_guard.py::test_slow_check_in_the_gate # and no other\n",
    "tests/test_guard.py": """
from guard import allows

def test_ten_is_too_old(): assert not allows(10)
def test_slow_check_in_the_gate(): assert not allows(10)
def test_slow_check_outside_the_gate(): assert not allows(10)
def test_that_always_fails_here(): assert allows(10)
""",
}


@pytest.fixture
def trial(tmp_path, monkeypatch):
    monkeypatch.setenv("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1")
    monkeypatch.setenv("PYTEST_PLUGINS", "xdist.plugin")
    (tmp_path / "tests").mkdir()
    for name, text in PROJECT.items():
        (tmp_path / name).write_text(text)
    return Trial(tmp_path)


def fault(name, old, new, test):
    return Fault("guard", name, "guard.py", old, new, f"tests/test_guard.py::{test}")


@pytest.mark.system
def test_only_a_failure_of_a_test_in_the_gate_catches_a_fault(trial, tmp_path, capsys):
    faults = [
        fault("quick", "< 10", "< 11", "test_ten_is_too_old"),
        fault("system", "< 10", "< 11", "test_slow_check_in_the_gate"),
        fault("outside", "< 10", "< 11", "test_slow_check_outside_the_gate"),
        fault("unnoticed", "0 <= age", "1 <= age", "test_ten_is_too_old"),
        fault("misspelled", "< 10", "< limit", "test_ten_is_too_old"),
    ]
    assert check(trial, faults) == 1
    verdicts = [line.split()[0] for line in capsys.readouterr().out.splitlines()]
    assert verdicts == ["caught", "caught", "MISSED", "MISSED", "MISSED", "2"]
    assert (tmp_path / "guard.py").read_text() == PROJECT["guard.py"]
    assert check(trial, faults[:1]) == 0


@pytest.mark.system
def test_a_test_that_always_fails_catches_no_fault(trial, capsys):
    assert check(trial, [fault("any", "0 <= age", "1 <= age", "test_that_always_fails_here")]) == 1
    assert "fail without any fault" in capsys.readouterr().out
