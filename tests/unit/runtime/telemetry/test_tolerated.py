"""Warnings about errors that the caller survives: their content, and that they cannot flood the log."""

import json
import subprocess
import sys
from types import SimpleNamespace

import pytest

from app.core.limits import WARNING_EVENTS_MAX, WARNING_REPEAT_SECONDS, WARNING_VARIANTS_MAX
from app.runtime.telemetry import tolerated
from app.runtime.telemetry.log import Log
from app.runtime.telemetry.tolerated import Warnings, send_warnings_to, warn_on_error


@pytest.fixture
def process(monkeypatch, tmp_path):
    """The clock of the warnings, and a function that returns all records."""
    with (tmp_path / "log").open("wb") as file:
        log = Log("info", lambda: 0, file.fileno())

        def records() -> list[dict]:
            log.flush()
            return [json.loads(line) for line in (tmp_path / "log").read_text().splitlines()]

        state = SimpleNamespace(now=0.0, records=records)
        monkeypatch.setattr(tolerated, "_warnings", Warnings(lambda: state.now))
        send_warnings_to(log)
        yield state


def fail(event: str = "cannot write", **fields) -> None:
    with warn_on_error(event, ValueError, OSError, **fields):
        raise OSError("no space")


def test_listed_error_is_logged_with_its_cause_and_fields(process):
    fail(path="/disk1")
    assert process.records() == [
        {"time": 0, "level": "warning", "event": "cannot write", "reason": "OSError: no space", "path": "/disk1"}
    ]


def test_other_errors_are_raised(process):
    with pytest.raises(KeyError), warn_on_error("cannot write", OSError):
        raise KeyError
    assert process.records() == []


def test_same_warning_is_repeated_only_after_the_interval(process):
    for process.now in (0, 1, WARNING_REPEAT_SECONDS - 1):
        fail(path="/disk1")
    fail(path="/disk2")
    process.now = WARNING_REPEAT_SECONDS
    fail(path="/disk1")
    assert [record["path"] for record in process.records()] == ["/disk1", "/disk2", "/disk1"]


def test_varying_fields_neither_flood_the_log_nor_hide_other_events(process):
    for number in range(1_000):
        fail(key=str(number))
    fail("cannot read")
    events = [record["event"] for record in process.records()]
    assert events == ["cannot write"] * WARNING_VARIANTS_MAX + ["cannot read"]


def test_varying_events_take_bounded_memory(process):
    for number in range(3 * WARNING_EVENTS_MAX):
        fail(str(number))
    assert len(tolerated._warnings._intervals) <= WARNING_EVENTS_MAX


def test_command_without_a_log_warns_on_standard_error_and_loads_no_gevent():
    program = (
        "import sys\n"
        "from app.runtime.telemetry.tolerated import warn_on_error\n"
        "with warn_on_error('cannot write', OSError, path='/disk1'): raise OSError('no space')\n"
        "assert 'gevent' not in sys.modules"
    )
    result = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True)
    assert result.stderr == "cannot write, path /disk1: OSError: no space\n"
