"""Standbys at real sizes: their locations, merged logs, resumed copies, slow disks, and disks that rest."""

import itertools
import os
import threading
from contextlib import closing
from dataclasses import replace
from pathlib import Path
from unittest.mock import Mock

import gevent
import pytest

from app.adapters.standby import file_copy, log_copy, log_files, page_sums, seeding
from app.adapters.standby.link import read_link
from app.adapters.standby.log_files import LogFiles
from app.adapters.standby.page_scrub import PageScrub
from app.core.errors import Corrupt, Full
from app.operations.database import database_check, database_run, scrub_schedule, standbys
from app.operations.database.database_scrub import DatabaseScrub
from app.operations.database.standby_upkeep import StandbyPlacement, StandbyUpkeep
from app.operations.node import server_places
from app.operations.node.data_dir import InvalidSetting
from tests.scale.checkpoints import apply_logs, source_of
from tests.support.stopped_server import Machine, flip_text

pytestmark = pytest.mark.system


@pytest.fixture
def machine(tmp_path, monkeypatch) -> Machine:
    """Started, with a standby on `a`."""
    made = Machine(tmp_path, monkeypatch, "ab")
    made.start()
    with made.store() as store:
        store.note_put("large", os.urandom(1 << 20))
    return made


def problems(machine: Machine) -> list[str]:
    survey = server_places.survey_places(machine.settings)
    return [
        one.problem for one in database_check.check_server(machine.settings, survey, is_running=False) if one.problem
    ]


def names_after_failover(machine: Machine) -> list[str]:
    assert problems(machine) == []
    machine.lose("data")
    assert "failing over" in machine.start()
    return machine.names()


def start_with(machine: Machine, *names: str) -> str:
    machine.settings = replace(machine.settings, standby_dirs=tuple(str(machine.root / name) for name in names))
    printed = machine.start()
    StandbyPlacement(machine.in_use, Mock()).step(Mock())
    return printed


def test_standby_moves_to_a_standby_directory_takes_over_and_moves_back(machine):
    assert "must exist on a separate disk" in start_with(machine, "ssd")
    assert machine.standbys() == ["a"]
    (machine.root / "ssd").mkdir()
    assert (start_with(machine, "ssd"), machine.standbys()) == ("", ["ssd"])
    assert not machine.place("a").database.exists()
    machine.put("one")
    assert (names_after_failover(machine), machine.directory) == (["one"], machine.place("ssd"))
    machine.bring_back("data")
    start_with(machine, "ssd")
    assert (machine.directory, machine.standbys()) == (machine.place("data"), ["ssd"])
    start_with(machine)
    assert (machine.standbys(), machine.place("ssd").secrets.exists()) == (["a"], False)


def test_device_stands_in_for_an_unmounted_standby_directory(machine):
    (ssd := machine.root / "ssd").mkdir()
    start_with(machine, "ssd")
    machine.lose("ssd")
    ssd.mkdir()
    start_with(machine, "ssd")
    assert (machine.standbys(), list(ssd.iterdir())) == (["a"], [])
    machine.settings = replace(machine.settings, devices=())
    with pytest.raises(InvalidSetting, match="requires `devices`"):
        machine.start()


def crashing_at(number: int, function):
    calls = itertools.count()

    def call(*arguments):
        if next(calls) == number:
            raise KeyboardInterrupt
        return function(*arguments)

    return call


def test_logs_are_merged_into_one_sorted_pass_that_survives_a_crash_at_any_sync(machine, monkeypatch):
    for name in "wxyz":
        machine.put(name)
    saved = machine.save("a/server/metadata")
    for call, number in itertools.product(("fdatasync", "fsync"), range(3)):
        machine.put_back("a/server/metadata", saved)
        with closing(LogFiles(machine.place("a").database.parent)) as logs:
            with monkeypatch.context() as patch:
                patch.setattr(os, call, crashing_at(number, getattr(os, call)))
                patch.setattr(log_files, "write_whole", writes := Mock(wraps=log_files.write_whole))
                with pytest.raises(KeyboardInterrupt):
                    logs.apply(logs.finished())
            offsets = [each.args[2] for each in writes.call_args_list]
            assert offsets == sorted(set(offsets))
            logs.apply(logs.finished())
        assert problems(machine) == []
    assert names_after_failover(machine) == list("wxyz")


def test_standby_with_a_backlog_is_kept_at_a_stop(machine, monkeypatch):
    machine.put("one")
    with monkeypatch.context() as patch:
        patch.setattr(database_run.LogFiles, "apply", Mock(side_effect=TimeoutError))
        machine.stop()
    assert machine.standbys() == ["a"]
    machine.put("while stopped")
    assert names_after_failover(machine) == ["one", "while stopped"]


def test_power_failure_keeps_the_standby_of_a_database_that_a_start_does_not_read_whole(machine, monkeypatch):
    monkeypatch.setattr(page_sums, "START_BYTES", 1024)
    monkeypatch.setattr("app.adapters.standby.inspection.START_PAGES", 16)
    monkeypatch.setattr(standbys, "create_standby", Mock(return_value=None))
    with machine.killed():
        machine.put("one")
    with closing(page_sums.PageSums(machine.directory.database)) as sums:
        sums.write_head(sums.head()._replace(boot=b"another boot"))
        assert (machine.start(), machine.standbys(), sums.entries(range(200, 210))) == ("", ["a"], {})
    assert names_after_failover(machine) == ["one"]


def create_again(machine: Machine, monkeypatch):
    monkeypatch.setattr(seeding, "STEP_PAGES", 32)
    (standby,) = read_link(machine.directory.database).standbys
    standbys.end_standby(machine.directory, standby.attempt)
    target = standbys.StandbyTarget(standby.place, Path(standby.target))
    return lambda spend=bool: standbys.create_standby(machine.in_use, target, spend)


@pytest.mark.parametrize("is_truncated", [False, True])
def test_interrupted_copy_is_resumed_with_the_changes_made_since(machine, monkeypatch, is_truncated):
    create = create_again(machine, monkeypatch)
    with pytest.raises(KeyboardInterrupt):
        create(crashing_at(7, bool))
    for number in range(4):
        machine.put(str(number))
        with monkeypatch.context() as patch:
            patch.setattr(file_copy, "write_whole", crashing_at(number, file_copy.write_whole))
            with pytest.raises(KeyboardInterrupt):
                create()
    if is_truncated:
        os.truncate(machine.place("a").database, 5_000)
    monkeypatch.setattr(file_copy, "write_whole", writes := Mock(wraps=file_copy.write_whole))
    create()
    written = sum(len(each.args[1]) for each in writes.call_args_list)
    assert (written > machine.directory.database.stat().st_size / 2) == is_truncated
    assert names_after_failover(machine) == list("0123")


@pytest.mark.parametrize("wrong", ["file_copy.read_from_disk", "seeding.page_checksum"])
def test_copy_that_was_read_or_written_wrongly_does_not_become_a_standby(machine, monkeypatch, wrong):
    create = create_again(machine, monkeypatch)
    monkeypatch.setattr(f"app.adapters.standby.{wrong}", lambda *_: 0)
    with pytest.raises(Corrupt):
        create()
    assert machine.standbys() == []
    assert (machine.root / "a/server/metadata.previous/zapfs.db").exists()


def test_first_commit_after_an_idle_period_waits_for_a_spin_up(machine, monkeypatch):
    write, touch, timed_out = log_copy._Copier._write, os.utime, threading.Event()
    os.utime(machine.directory.root / "position", (0, 0))
    monkeypatch.setattr(log_copy, "COPY_SECONDS_MAX", 0)
    monkeypatch.setattr(os, "utime", lambda path: touch(path) or timed_out.set())
    monkeypatch.setattr(log_copy._Copier, "_write", lambda *arguments: timed_out.wait() and write(*arguments))
    machine.put("one")
    assert machine.standbys() == ["a"]


def test_idle_disks_are_not_accessed_until_the_daily_burst_or_a_change(machine, monkeypatch):
    monkeypatch.setattr(scrub_schedule, "now_ms", lambda: 0)
    upkeep, accessed, probe = StandbyUpkeep(machine.in_use, Mock()), set(), os.open

    def spy(function):
        def call(path, *arguments, **options):
            name = os.readlink(f"/proc/self/fd/{path}") if isinstance(path, int) else str(path)
            if function is probe and name.endswith("/server.json") and arguments == (os.O_RDONLY | os.O_CLOEXEC,):
                return function(path, *arguments, **options)  # like `stat`, it needs only the cached inode
            if name.startswith((f"{machine.root}/a", f"{machine.root}/b")) or function.__name__.endswith("sync"):
                accessed.add(name)
            return function(path, *arguments, **options)

        return call

    def run(steps: int) -> set[str]:
        accessed.clear()
        for _ in range(steps):
            upkeep.step(Mock())
            StandbyPlacement(machine.in_use, Mock()).step(Mock())
            scrub._step()
            for thread, _ in scrub._spreading.values():
                thread.begin(bool).wait(None)
        return accessed

    for owner, name in ((Path, "open"), *((os, each) for each in ("open", "listdir", "utime", "fsync", "fdatasync"))):
        monkeypatch.setattr(owner, name, spy(getattr(owner, name)))
    with closing(DatabaseScrub(machine.in_use, "", bool)) as scrub:
        scrub._held.hold()
        for day in range(2):
            monkeypatch.setattr(scrub_schedule, "now_ms", lambda day=day: day * 86_400_000)
            assert {str(machine.place(disk).database) for disk in ("data", "a")} <= run(scrub_schedule.ACTIVE_STEPS + 3)
            assert run(3) == set()
        flip_text(machine.place("a").database, b"SQLite format")
        upkeep.step(Mock())
        assert machine.standbys() == []


def test_scrub_continues_at_its_saved_position(machine):
    ended = []
    with closing(PageScrub(machine.directory.database)) as scrub:
        for _ in range(2):
            schedule = scrub_schedule.ScrubSchedule(machine.directory.database, machine.settings.scrub_window)
            assert schedule.step(scrub) == []
            schedule.save()
            ended.append(bool(schedule.verified_ms))
    assert ended == [False, True]


@pytest.mark.parametrize("short", ["data", "a", None])
def test_log_is_freed_while_a_backup_hangs(tmp_path, monkeypatch, short):
    """`short`: the disk on which the new pages would leave less than twice the reserve."""
    limit = 1 << 18
    for module in ("adapters.metadata.sqlite", "backup.stores.live_snapshot", "backup.procedures.source"):
        monkeypatch.setattr(f"app.{module}.WAL_BYTES_MAX", limit)
    monkeypatch.setattr(log_files, "_SPARE_BYTES_MAX", limit)
    monkeypatch.setattr("app.core.limits.PREWRITE_BYTES", 0)  # more than the reduced limit
    (machine := Machine(tmp_path, monkeypatch, "ab")).start()
    log, free = Path(f"{machine.directory.database}-wal"), 2 * machine.settings.disk_reserve_bytes + limit
    with source_of(machine) as source, source.copy(Mock(should_stop=bool), source.running.offload) as copy:
        source.store.note_put("test/during", os.urandom(4 * limit))
        assert (source.store.shrink_step(), log.stat().st_size > 4 * limit) == (0, True)
        with monkeypatch.context() as patch, gevent.Timeout(30):
            patch.setattr(
                "shutil.disk_usage", lambda path: Mock(free=free if Path(path).parent.name == short else 1e15)
            )
            if not short:
                copy.snapshot.close()  # as before object data is copied
            while log.stat().st_size != limit:
                gevent.sleep(0.01)
        if short:
            with pytest.raises(Full, match=f"/{short}/.* enough free space"):
                copy.snapshot.read(4096)
        apply_logs(machine)
        assert max(each.stat().st_size for each in tmp_path.glob("a/server/metadata/*.log")) <= limit
        source.store.note_put("test/later", os.urandom(2 * limit))
    assert names_after_failover(machine) == ["during", "later"]
