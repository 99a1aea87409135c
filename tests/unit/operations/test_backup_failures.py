"""Server backups that fail or hang, and how the status reports a server that cannot serve."""

import fcntl
import os
import subprocess
import sys
from contextlib import closing
from types import SimpleNamespace
from typing import Any

import pytest
from gevent.event import Event

from app.adapters.metadata.store import SqliteStore
from app.backup.procedures.destinations import DestinationAccess
from app.backup.procedures.schedule_state import ScheduleState
from app.backup.procedures.server_backups import ServerBackups
from app.backup.procedures.sessions import lock_holder
from app.backup.services.jobs import BackupJobs
from app.backup.stores.file_process import FileProcesses
from app.backup.stores.watchdog import CallWatchdog
from app.config.settings import Settings
from app.core import limits
from app.core.backup_destination import parse_destination
from app.core.errors import Conflict, Missing, Unavailable
from app.core.health import codes
from app.core.health.verdict import joined, judge
from app.core.partitions import UNSHARDED
from app.operations.clock import CLOCK_AND_IDS
from app.services.cluster.disk_status import server_status
from migrations.run import migrate_sqlite
from roles.admin.readiness import Readiness
from tests.support.stopped_server import Machine

DAY_S = 86_400


@pytest.fixture
def store(tmp_path):
    migrate_sqlite(tmp_path / "zapfs.db")
    with closing(SqliteStore(tmp_path / "zapfs.db")) as opened:
        yield opened


def test_failure_is_retried_and_damage_is_repaired_before_the_next_interval_after_a_restart(store):
    ScheduleState(store, "/b").record_failure("incomplete", 1_000)
    state, retry_ms = ScheduleState(store, "/b"), 1_000 + limits.BACKUP_RETRY_SECONDS * 1000
    assert joined(state.conditions()) == "the last server backup failed: incomplete"
    assert [state.timing(DAY_S, 500).is_due(at_ms) for at_ms in (retry_ms - 1, retry_ms)] == [False, True]
    assert not any(ScheduleState(store, "/other").conditions())
    state.record_success()
    assert not ScheduleState(store, "/b").timing(DAY_S, 500).is_due(retry_ms)
    state.record_damage()
    assert ScheduleState(store, "/b").timing(DAY_S, 500).is_due(retry_ms)
    state.record_lasting_failure("nothing was pruned")
    assert any(state.conditions())
    assert not state.timing(DAY_S, 500).is_due(retry_ms)


def test_backup_without_progress_is_a_warning(store, monkeypatch):
    settings, running = (
        SimpleNamespace(server_backup_to="", cluster_secret=b""),
        SimpleNamespace(log=SimpleNamespace(write=print)),
    )
    source: Any = SimpleNamespace(settings=settings, store=store, running=running)
    backups = ServerBackups(source, source, source)
    backups.jobs = BackupJobs(CLOCK_AND_IDS, bool, print)
    released = Event()
    backups.jobs.start("backup", "/b", lambda _: released.wait())
    assert joined(backups.conditions()) == ""
    monkeypatch.setattr(limits, "BACKUP_STALL_SECONDS", 0)
    assert "/b has made no progress" in joined(backups.conditions())
    assert not backups.jobs.cancel(0)
    released.set()
    assert backups.jobs.cancel(None)


def test_child_process_holds_no_lock_of_the_server_and_is_killed_when_it_hangs(tmp_path):
    lock, processes = os.open(tmp_path / "lock", os.O_CREAT | os.O_RDWR), FileProcesses()
    os.set_inheritable(lock, True)
    fcntl.flock(lock, fcntl.LOCK_EX)
    with processes.started(str(tmp_path)) as files, (tmp_path / "lock").open() as again:
        assert files.open([], [], False, 0)
        os.close(lock)
        fcntl.flock(again, fcntl.LOCK_EX | fcntl.LOCK_NB)
        with pytest.raises(Missing):
            files.read("absent")
        os.mkfifo(tmp_path / "pipe")
        with pytest.raises(Unavailable, match="/b does not respond"):
            CallWatchdog("/b", 0.1).call(files.read, "pipe")
    with processes.started(str(tmp_path)) as files:  # refused while the first one is alive
        assert files.open([], [], False, 0)
        for data in (b"", b"line\n" * 500_000):
            files.write("folder/file", data)
            assert (files.read("folder/file"), list(files.scan("folder"))) == (data, [("folder/file", len(data))])


@pytest.mark.parametrize(("free_blocks", "cause"), [(0, "is full"), (1 << 20, "disk I/O error")])
def test_status_and_readiness_name_why_the_database_cannot_be_written(tmp_path, monkeypatch, free_blocks, cause):
    def fail(*_: object) -> None:
        raise Unavailable("SQLITE_IOERR_SHMSIZE: disk I/O error")

    monkeypatch.setattr(
        os, "statvfs", lambda _: SimpleNamespace(f_bavail=free_blocks, f_frsize=4096, f_files=0, f_blocks=1 << 20)
    )
    config: Any = SimpleNamespace(settings=Settings(data_dir=tmp_path), s3_port=0)
    failing: Any = SimpleNamespace(lease_take=fail, by_shard=lambda: {UNSHARDED: failing})
    verdict = judge([*Readiness(config, failing, list).conditions(), codes.GC_PAUSED("paused")])
    status = server_status(verdict, {})
    assert cause in status["unready"]
    assert str(tmp_path) in status["unready"]
    assert status["warnings"][not free_blocks :] == ["paused"]
    assert ("database_disk_full" in verdict.codes) == (not free_blocks)


def test_front_process_does_not_wait_for_a_process_outside_its_group():
    script = (
        "import subprocess; from app.cli.serve.supervisor import _reap_all\n"
        "hung = subprocess.Popen(['cat'], stdin=subprocess.PIPE, process_group=0)\n"
        "worker = subprocess.Popen(['sleep', '0.2'])\n"
        "_reap_all(float('inf'))\n"
        "import os; assert not os.path.exists(f'/proc/{worker.pid}')"
    )
    subprocess.run([sys.executable, "-c", script], check=True, timeout=60)


def test_destination_in_the_configured_data_directory_is_refused_after_a_failover(tmp_path, monkeypatch):
    machine = Machine(tmp_path / "four", monkeypatch, "abcd")
    machine.run("one")
    machine.lose("data")
    machine.run("failed over")
    assert machine.in_use.data_dir != machine.settings.data_dir
    unused: Any = None
    destination = parse_destination(str(machine.settings.data_dir / "inside"))
    with (
        pytest.raises(Conflict, match="which is part of the data to back up"),
        DestinationAccess(machine.in_use, unused).open(destination, CallWatchdog("", 30), unused, create=True),
    ):
        pass


def test_start_of_the_child_process_does_not_count_against_a_short_time_limit(tmp_path, monkeypatch):
    python = tmp_path / "slow-python"
    python.write_text(f'#!/bin/sh\nsleep 1.5\nexec "{sys.executable}" "$@"\n')
    python.chmod(0o700)
    monkeypatch.setattr(sys, "executable", str(python))
    unused: Any = None
    access = DestinationAccess(Settings(data_dir=tmp_path / "data"), unused)
    destination = parse_destination(str(tmp_path / "absent"))
    with access.open(destination, CallWatchdog("/b", 1), unused, create=False) as repository:
        assert repository is None


def test_a_server_with_a_new_host_name_recognizes_the_lock_of_its_interrupted_backup(tmp_path, monkeypatch):
    with lock_holder(tmp_path) as interrupted:
        monkeypatch.setattr("socket.gethostname", lambda: "new")
        with lock_holder(tmp_path) as holder:
            assert holder == interrupted
    with lock_holder(tmp_path) as holder:
        assert holder.startswith("new:")
