"""The check and the recovery of a server's database when files on one disk cannot be looked up."""

import errno
import os
from pathlib import Path

import pytest

from app.cli import database_commands
from app.operations.node import server_places
from tests.support.stopped_server import Machine

pytestmark = pytest.mark.system


@pytest.fixture
def machine(tmp_path, monkeypatch) -> Machine:
    """Stopped, with standbys on `a` and `b`."""
    made = Machine(tmp_path, monkeypatch, "abcd")
    made.start()
    made.put("one")
    made.work()
    made.stop()
    assert made.standbys() == ["a", "b"]
    return made


def fail_lookups(monkeypatch, failed: Path) -> None:
    stat = os.stat

    def lookup(path, **options):
        if str(path).startswith(str(failed)):
            raise OSError(errno.EIO, "Input/output error", str(path))
        return stat(path, **options)

    monkeypatch.setattr(os, "stat", lookup)


def status(machine: Machine, monkeypatch, capsys, failed: Path) -> tuple[int, str]:
    survey = server_places.survey_places(machine.settings)
    fail_lookups(monkeypatch, failed)
    capsys.readouterr()
    return database_commands._status(machine.settings, survey), capsys.readouterr().out


@pytest.mark.parametrize("failed", ["data", "data/metadata", "c/server/metadata"])
def test_the_check_names_the_failed_disk_and_verifies_the_standbys(machine, monkeypatch, capsys, failed):
    (machine.place("a").database.parent / "current.log").touch()
    code, printed = status(machine, monkeypatch, capsys, machine.root / failed)
    problems = [line.split()[1] for line in printed.splitlines() if "cannot be read" in line]
    assert code == 1
    assert {Path(path).relative_to(machine.root).parts[0] for path in problems} == {failed.partition("/")[0]}
    assert all(f"{machine.place(name).root}: page checksums verified" in printed for name in "ab")


def test_a_database_with_an_unreadable_log_is_not_reported_as_outdated(machine, monkeypatch, capsys):
    machine.start()
    with machine.killed():
        machine.put("two", "three")
    _, printed = status(machine, monkeypatch, capsys, Path(f"{machine.directory.database}-wal"))
    assert f"{machine.directory.database} cannot be read" in printed
    assert "older than" not in printed


def test_a_database_is_accepted_although_another_copy_cannot_be_set_aside(machine, monkeypatch, capsys):
    register = server_places.register

    def register_and_fail(*arguments):
        register(*arguments)
        fail_lookups(monkeypatch, machine.place("a").database.parent)

    machine.lose("data")
    monkeypatch.setattr(server_places, "register", register_and_fail)
    assert machine.accept(machine.place("b").root) == 0
    printed = "".join(capsys.readouterr())
    assert f"the copy in {machine.place('a').root} could not be set aside" in printed
    assert "Garbage collection and lifecycle rules are paused" in printed
