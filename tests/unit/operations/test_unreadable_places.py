"""The check and the recovery of a server's database when files on one disk cannot be looked up."""

import errno
import os
import shutil
from argparse import Namespace
from pathlib import Path

import pytest

from app.adapters.metadata.sqlite import open_copy
from app.adapters.standby import inspection
from app.adapters.standby.link import link_path
from app.cli import database_commands
from app.core.errors import Unavailable
from app.operations.node import server_places
from app.operations.node.data_dir import MARKER, CannotStart
from tests.support.failed_lookups import fail_files, fail_lookups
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


def status(machine: Machine, monkeypatch, capsys, failed: Path) -> tuple[int, str]:
    fail_lookups(monkeypatch, failed)
    capsys.readouterr()
    return database_commands.run(Namespace(verb="status"), machine.settings), capsys.readouterr().out


def shut_down(monkeypatch, failed: Path) -> None:
    """As ext4 after a fatal error: lookups succeed from the cache, but no file can be opened."""
    lookups = {name: getattr(os, name) for name in ("stat", "lstat")}
    fail_files(monkeypatch, failed)
    for name, function in lookups.items():
        monkeypatch.setattr(os, name, function)


def standbys_are_verified(machine: Machine, printed: str) -> bool:
    return all(f"{machine.place(name).root}: page checksums verified" in printed for name in "ab")


@pytest.mark.parametrize("failed", ["data", "data/metadata", "data/metadata/zapfs.db.link", "c/server/metadata"])
def test_the_check_names_the_failed_disk_and_verifies_the_standbys(machine, monkeypatch, capsys, failed):
    (machine.place("a").database.parent / "current.log").touch()
    code, printed = status(machine, monkeypatch, capsys, machine.root / failed)
    problems = [line.split()[1] for line in printed.splitlines() if "cannot be read" in line]
    assert code == 1
    assert {Path(path).relative_to(machine.root).parts[0] for path in problems} == {failed.partition("/")[0]}
    assert standbys_are_verified(machine, printed)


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


def test_a_failed_lookup_of_the_marker_is_a_problem(machine, monkeypatch, capsys):
    code, printed = status(machine, monkeypatch, capsys, machine.directory.root / MARKER)
    assert code == 1
    assert printed.startswith(f"directory      {machine.directory.root} cannot be read")


def test_no_commit_bypasses_the_standbys_after_a_failed_lookup(machine, monkeypatch):
    fail_lookups(monkeypatch, machine.directory.database)
    with pytest.raises(Unavailable, match="Input/output error"):
        open_copy(str(machine.directory.database))


def test_an_inspection_reports_a_failed_lookup_of_the_link(machine, monkeypatch):
    fail_lookups(monkeypatch, link_path(machine.directory.database))
    assert inspection.inspect_database(machine.directory.database).problem.startswith("cannot be read")


@pytest.mark.parametrize("step", [inspection.record_log, inspection.fold_log])
def test_a_log_is_not_skipped_after_a_failed_lookup(machine, monkeypatch, step):
    fail_lookups(monkeypatch, f"{machine.directory.database}-wal")
    with pytest.raises(OSError, match="Input/output error"):
        step(machine.directory.database)


def test_no_standby_is_blamed_for_the_commit_lock(machine, capsys):
    lock = Path(f"{machine.directory.database}.commit")
    lock.unlink()
    lock.mkdir()
    assert database_commands.run(Namespace(verb="status"), machine.settings) == 1
    printed = capsys.readouterr().out
    assert [line.split()[1] for line in printed.splitlines() if "cannot be read" in line] == [
        str(machine.directory.root)
    ]
    assert standbys_are_verified(machine, printed)


@pytest.mark.parametrize(("fail", "failed"), [(fail_files, "data"), (fail_files, "data/metadata"), (shut_down, "data")])
def test_a_standby_is_accepted_in_its_place_while_the_disk_of_the_database_fails(machine, monkeypatch, fail, failed):
    standby = machine.place("a")
    with monkeypatch.context() as failure:
        fail(failure, machine.root / failed)
        assert machine.accept(standby.root) == 0
        machine.start()
        assert machine.directory == standby
        machine.put("two")
        machine.stop()
    machine.start()
    assert machine.names() == ["one", "two"]


@pytest.mark.parametrize("name", ["server.json", "position", "devices.json", "secrets/master.key", "lock"])
def test_the_check_reports_the_error_of_each_small_file(machine, monkeypatch, capsys, name):
    failed = machine.directory.root / name
    fail_files(monkeypatch, failed)
    code, printed = status(machine, monkeypatch, capsys, failed)
    assert code == 1
    assert f"Input/output error: '{failed}'" in printed
    assert standbys_are_verified(machine, printed)


def test_a_data_directory_that_responds_too_late_is_a_problem(machine, monkeypatch, capsys):
    read_place = server_places._read_place

    def read_late(path):
        if path == machine.directory.root:
            raise TimeoutError
        return read_place(path)

    monkeypatch.setattr(server_places, "_read_place", read_late)
    assert database_commands.run(Namespace(verb="status"), machine.settings) == 1
    assert f"{machine.directory.root} did not respond" in capsys.readouterr().out


def test_the_files_of_the_standbys_are_checked_while_the_disk_of_the_database_fails(machine, monkeypatch, capsys):
    shutil.rmtree(machine.place("a").cluster)
    (machine.place("b").root / "secrets/master.key").unlink()
    fail_files(monkeypatch, machine.root / "data")
    _, printed = status(machine, monkeypatch, capsys, machine.root / "data")
    assert f"{machine.place('a').root} has a control state that is missing or damaged" in printed
    assert f"{machine.place('b').root} lacks the master key" in printed


@pytest.mark.parametrize("fail", [fail_files, shut_down])
def test_the_command_that_a_refused_start_names_works_while_the_first_disk_fails(machine, monkeypatch, fail):
    fail(monkeypatch, machine.root / "data")
    machine.start()
    machine.put("two")
    machine.work()
    machine.stop()
    machine.lose("b", "c", "d")
    with pytest.raises(CannotStart, match="run `zapfs database accept`"):
        machine.start()
    assert machine.accept() == 0
    machine.start()
    assert machine.names() == ["one", "two"]


def test_an_unreadable_lock_of_one_disk_does_not_prevent_a_start(machine, monkeypatch):
    fail_files(monkeypatch, machine.root / "c/lock")
    machine.start()
    assert machine.names() == ["one"]


def test_a_read_only_file_system_is_not_taken_for_damage(machine, monkeypatch, capsys):
    open_file = os.open

    def open_read_only(path, flags, *arguments, **options):
        if flags & os.O_ACCMODE and Path(path).is_relative_to(machine.directory.root):
            raise OSError(errno.EROFS, "Read-only file system", str(path))
        return open_file(path, flags, *arguments, **options)

    monkeypatch.setattr(os, "open", open_read_only)
    assert database_commands.run(Namespace(verb="status"), machine.settings) == 1
    printed = capsys.readouterr().out
    assert f"{machine.directory.database} cannot be verified on a read-only file system" in printed
    assert "cannot be read" not in printed
    assert standbys_are_verified(machine, printed)
