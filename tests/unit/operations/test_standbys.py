"""Standbys of a running server that fail, hang or are damaged, and damage of the database that must not reach them."""

import errno
import itertools
import json
import os
import threading
import time
from contextlib import closing
from pathlib import Path

import pytest

from app.adapters.cluster.local import StateFileFollower, StateFileWriter
from app.adapters.metadata.sqlite import connect
from app.adapters.metadata.store import SqliteStore
from app.adapters.standby import files, log_copy, records
from app.adapters.standby.files import CONTROL_STATE
from app.adapters.standby.link import DAMAGED, DISK_FAILED, ENDING, CopyLink, read_link
from app.adapters.standby.wal_frames import page_offset
from app.backup.procedures import checkpoint_restore
from app.core.cluster import Limits, Scope, SetLimits
from app.core.errors import Corrupt, OutcomeUnknown, Unavailable
from app.operations.database import standbys
from app.operations.database.database_scrub import DatabaseScrub
from app.operations.database.standby_upkeep import StandbyPlacement, StandbyUpkeep
from app.operations.node import server_places
from app.operations.node.credentials import root_account
from app.operations.storage.database_status import metadata_copies
from app.runtime.stalls import BlockCounters, Completions
from app.runtime.tasks import Throttle
from app.runtime.telemetry import tolerated
from app.services.cluster.metadata_status import metadata_of_server, server_metadata_conditions
from tests.support.failed_lookups import fail_lookups
from tests.support.stopped_server import Machine, contents, flip, flip_text

pytestmark = pytest.mark.system

UNLIMITED = Throttle(lambda: 1 << 40, time.monotonic, time.sleep)


class Lines(list):
    """A log."""

    def write(self, level, event, reason):
        self.append(f"{event}: {reason}")


@pytest.fixture
def machine(tmp_path, monkeypatch) -> Machine:
    """Started, with standbys on `a` and `b` that have `one` in their files."""
    made = Machine(tmp_path, monkeypatch, "abcd")
    made.run("one")
    made.start()
    assert made.standbys() == ["a", "b"]
    return made


def recorded(machine: Machine, disk: str) -> list[str]:
    """The disks with a standby, as the record on this one says."""
    record = records.read_record(machine.place(disk).root).record
    return sorted(record.path_of(place).parent.name for place in record.standbys)


def upkeep(machine: Machine) -> Lines:
    log = Lines()
    StandbyUpkeep(machine.in_use, log).step(UNLIMITED)
    return log


def place_standbys(machine: Machine) -> Lines:
    log = Lines()
    placement = StandbyPlacement(machine.in_use, log)
    for _ in range(3):
        placement.step(UNLIMITED)
    return log


def names_after_failover(machine: Machine, survivor: str) -> list[str]:
    machine.lose("data", *(set(machine.standbys()) - {survivor}))
    machine.start()
    return machine.names()


def full(*_: object, **__: object) -> int:
    raise OSError(errno.ENOSPC, "full")


def test_a_commit_is_acknowledged_once_it_is_on_record_that_the_full_standbys_lack_it(machine, monkeypatch):
    with machine.store() as store:
        store.note_put("test/two", b"")
        monkeypatch.setattr(os, "pwritev", full)
        store.note_put("test/three", b"")
        assert machine.standbys() == recorded(machine, "data") == recorded(machine, "c") == []
        assert metadata_copies(machine.in_use).losses_survived == 0
    assert machine.names() == ["one", "three", "two"]


def standby_conditions(machine: Machine) -> list:
    return list(server_metadata_conditions(metadata_of_server(metadata_copies(machine.in_use)), needs_standby=True))


def test_the_log_and_the_status_say_why_standbys_were_dropped_and_not_created(machine, monkeypatch, caplog):
    monkeypatch.setattr(tolerated, "_warnings", tolerated.Warnings())
    machine.directory.run.mkdir(exist_ok=True)
    with machine.store() as store, monkeypatch.context() as failing:
        failing.setattr(os, "pwritev", full)
        store.note_put("test/two", b"")
        assert f"standby dropped, path {machine.place('a').root}: OSError: [Errno 28] full" in caplog.text
        (condition,) = standby_conditions(machine)
        assert ("was dropped: [Errno 28] full" in condition.message, "disk" in condition.remedy) == (True, False)
        with pytest.raises(Unavailable, match="Errno 28"):
            place_standbys(machine)
        assert "no standby could be created" in standby_conditions(machine)[0].message
    place_standbys(machine)
    assert (standby_conditions(machine), metadata_copies(machine.in_use).standby_failure) == ([], "")


@pytest.mark.parametrize("number", [errno.ENOSYS, errno.EOPNOTSUPP, errno.EINVAL])
def test_standbys_are_synced_separately_if_the_kernel_rejects_the_flag_for_it(machine, monkeypatch, number):
    write, sync = os.pwritev, os.fdatasync
    unsynced = set()

    def without_flags(fd, buffers, offset, flags=0):
        if flags:
            raise OSError(number, os.strerror(number))
        unsynced.add(fd)
        return write(fd, buffers, offset)

    monkeypatch.setattr(log_copy, "_DSYNC", 2)  # also with a Python that lacks the flag
    with machine.store() as store, monkeypatch.context() as old_kernel:
        old_kernel.setattr(os, "pwritev", without_flags)
        old_kernel.setattr(os, "fdatasync", lambda fd: (sync(fd), unsynced.discard(fd)))
        for name in ("two", "three"):
            store.note_put(f"test/{name}", b"")
            assert (machine.standbys(), unsynced) == (["a", "b"], set())
    assert names_after_failover(machine, "b") == ["one", "three", "two"]


def test_a_record_is_replaced_without_allocating_a_new_file(machine):
    names = [machine.directory.root / name for name in ("server.json", "server.json.spare")]
    before = {path.stat().st_ino for path in names}
    for _ in range(3):
        records.change_record(machine.directory.root, lambda record: record)
        assert {path.stat().st_ino for path in names} == before


def test_a_standby_that_hangs_is_ended_and_touches_no_newer_one_when_it_wakes_up(machine, monkeypatch):
    write, ready, woke = os.pwritev, threading.Event(), threading.Event()

    def hanging(fd, *arguments) -> int:
        if not os.readlink(f"/proc/self/fd/{fd}").startswith(str(machine.root / "a")):
            return write(fd, *arguments)
        ready.wait()
        try:
            return write(fd, *arguments)
        finally:
            woke.set()

    monkeypatch.setattr(log_copy, "COPY_SECONDS_MAX", 1.0)
    with machine.store() as store:
        monkeypatch.setattr(os, "pwritev", hanging)
        store.note_put("test/two", b"")
        assert "a" not in recorded(machine, "c")
        monkeypatch.setattr(os, "pwritev", write)
        place_standbys(machine)
        before = contents(machine.root / "a/server/metadata")
        ready.set()
        assert woke.wait(10)
        assert contents(machine.root / "a/server/metadata") == before


def test_a_standby_whose_disk_completes_other_writes_is_kept(machine, monkeypatch):
    write, readings, is_turn = log_copy._Copier._write, itertools.count(), threading.Event()

    def read(_) -> Completions:
        writes = next(readings)
        if writes == 6:  # after three times the limit
            is_turn.set()
        return Completions(0, writes)

    monkeypatch.setattr(log_copy, "COPY_SECONDS_MAX", 0.3)
    monkeypatch.setattr(BlockCounters, "read", read)
    monkeypatch.setattr(log_copy._Copier, "_write", lambda *arguments: is_turn.wait(30) and write(*arguments))
    machine.put("two")
    assert machine.standbys() == ["a", "b"]


def test_the_end_of_a_standby_is_completed_by_the_next_process(machine):
    with closing(CopyLink(machine.directory.database)) as link:
        link.write(link.read().with_standby(link.read().standbys[0]._replace(phase=ENDING)))
    machine.put("two")
    assert machine.standbys() == recorded(machine, "c") == ["b"]


@pytest.mark.parametrize("how", ["commit", "close"])
def test_the_commit_of_a_killed_process_is_copied_before_the_log_restarts(machine, how):
    with machine.store() as store:
        store.note_put("test/two", b"")
        with closing(connect(machine.directory.database)) as killed:
            killed.execute("INSERT INTO note (name, document) VALUES ('test/killed', randomblob(20000))")
            killed.execute("PRAGMA wal_checkpoint(PASSIVE)").fetchall()
        if how == "commit":
            store.note_put("test/three", b"")
    assert names_after_failover(machine, "a") == ["killed", "one", *(["three"] * (how == "commit")), "two"]


def test_a_standby_that_lacks_only_an_unacknowledged_commit_is_continued(machine, monkeypatch):
    with machine.killed(), machine.store() as store, monkeypatch.context() as patched:
        store.note_put("test/two", b"")
        patched.setattr(log_copy.LogCopy, "ship", lambda *_: None)
        store.note_put("test/unacknowledged", b"")
    inode = machine.place("a").database.stat().st_ino
    assert machine.start() == ""
    assert machine.place("a").database.stat().st_ino == inode
    assert names_after_failover(machine, "a") == ["one", "two", "unacknowledged"]


def test_nothing_more_is_committed_on_a_disk_that_failed_to_sync(machine, monkeypatch):
    with machine.store() as store:
        with monkeypatch.context() as patched:
            patched.setattr(os, "fdatasync", full)
            with pytest.raises(OutcomeUnknown, match="the database disk failed"):
                store.note_put("test/two", b"")
        with pytest.raises(Unavailable, match="the server must be restarted") as later:
            store.note_put("test/three", b"")
        assert not isinstance(later.value, OutcomeUnknown)
        with closing(CopyLink(machine.directory.database)) as link:
            assert link.read().fault == DISK_FAILED
            link.write(link.read()._replace(fault=""))


@pytest.mark.parametrize("where", ["file", "log"])
def test_a_commit_on_top_of_a_damaged_page_is_not_acknowledged_and_reaches_no_standby(machine, where):
    database = machine.directory.database
    with machine.killed():
        if where == "log":
            machine.put("two")
        flip_text(database if where == "file" else Path(f"{database}-wal"), b"document of one")
        store = SqliteStore(database)
        with pytest.raises(OutcomeUnknown, match="does not match its checksum"):
            store.note_put("test/three", b"")
        with pytest.raises(Unavailable):
            store.close()
    assert read_link(database).fault == DAMAGED
    assert "failing over" in machine.start()
    assert machine.names() == ["one", *(["two"] * (where == "log"))]
    with machine.store() as store:
        assert store.note_get("test/one") == b"document of one"


def test_a_damaged_database_does_not_replace_an_outdated_standby(machine):
    standbys.end_standby(machine.directory, 1)
    flip_text(machine.directory.database, b"document of one")
    with pytest.raises(Corrupt, match="the database is damaged"):
        place_standbys(machine)
    assert machine.standbys() == ["b"]
    assert any(b"document of one" in data for data in contents(machine.root / "a/server").values())


DAMAGE = {
    "gone": lambda place: place.root.parent.rename(place.root.parent.with_suffix(".taken")),
    "database deleted": lambda place: place.database.unlink(),
    "database flipped": lambda place: flip_text(place.database, b"document of one"),
    "log flipped": lambda place: flip(place.database.with_name("current.log"), page_offset(1) + 9),
    "log head flipped": lambda place: flip(place.database.with_name("current.log"), 26),
    "log deleted": lambda place: place.database.with_name("current.log").unlink(),
    "state emptied": lambda place: (place.cluster / "state").write_bytes(b""),
}


@pytest.mark.parametrize("how", DAMAGE)
def test_a_damaged_standby_stops_counting_and_is_replaced(machine, how):
    with machine.killed():
        machine.put("two", "three")
        assert upkeep(machine) == []
        DAMAGE[how](machine.place("a"))
        assert [line.partition(":")[0] for line in upkeep(machine)] == ["standby failed"]
        assert machine.standbys() == recorded(machine, "d") == ["b"]
        place_standbys(machine)
        machine.put("four")
    (new,) = set(machine.standbys()) - {"b"}
    if how == "gone":
        machine.bring_back("a")  # with its outdated standby
    assert names_after_failover(machine, new) == ["four", "one", "three", "two"]


def test_a_finished_log_with_a_flipped_bit_is_not_applied(machine):
    machine.put("two")
    machine.put("three")
    (log,) = machine.place("a").database.parent.glob("0*.log")
    flip_text(log, b"document of two")
    before = machine.place("a").database.read_bytes()
    assert "does not match its checksum" in upkeep(machine)[0]
    assert machine.place("a").database.read_bytes() == before
    assert machine.standbys() == ["b"]


@pytest.mark.parametrize("how", ["deleted", "emptied", "flipped"])
def test_damage_to_the_master_key_is_not_copied_and_is_undone_at_the_stop(machine, how):
    path = machine.directory.secrets / "master.key"
    key, scrub = path.read_bytes(), DatabaseScrub(machine.in_use, "", bool)
    with machine.store():
        scrub.start()
        scrub.halt()
        {
            "deleted": path.unlink,
            "emptied": lambda: path.write_bytes(b""),
            "flipped": lambda: path.write_bytes((b"B" if key.startswith(b"A") else b"A") + key[1:]),
        }[how]()
        scrub._step()
        scrub._write_report()
    assert "master.key is missing or lacks a key" in metadata_copies(machine.in_use).problem
    assert upkeep(machine) == []
    assert [(machine.place(disk).secrets / "master.key").read_bytes() for disk in "ab"] == [key, key]
    scrub.rescue()
    scrub.close()
    assert path.read_bytes() == key


def test_deleted_credentials_leave_the_standbys_and_a_damaged_key_there_is_repaired(machine):
    shown, key = machine.directory.secrets / "root-credentials", machine.place("a").secrets / "master.key"
    shown.write_text("secret")
    upkeep(machine)
    assert (machine.place("b").secrets / shown.name).read_text() == "secret"
    shown.unlink()
    key.write_bytes(b"")
    assert upkeep(machine) == []
    assert not (machine.place("b").secrets / shown.name).exists()
    assert key.read_bytes() == (machine.directory.secrets / "master.key").read_bytes()


def test_a_secret_that_cannot_be_looked_up_stays_in_the_standbys(machine, monkeypatch):
    shown = machine.directory.secrets / "root-credentials"
    shown.write_text("secret")
    upkeep(machine)
    monkeypatch.setattr(files.ServerFiles, "_changes", lambda *_: [])  # the disk fails after this step
    fail_lookups(monkeypatch, shown)
    with closing(standbys.server_files(machine.in_use, files.SECRETS)) as copies:
        copies.copy_changes()
    assert [(machine.place(name).secrets / shown.name).read_text() for name in "ab"] == ["secret"] * 2
    assert len(read_link(machine.directory.database).standbys) == 2


def writer_of(machine: Machine) -> "closing[StateFileWriter]":
    copy = server_places.copied_files(machine.in_use, CONTROL_STATE)
    return closing(StateFileWriter(machine.directory.cluster, copy=copy))


def change(writer: StateFileWriter, number: int) -> None:
    writer.submit(SetLimits(f"id-{number}", Scope("all"), Limits(objects=number + 1)))


def test_the_control_state_is_in_each_standby_before_a_change_is_acknowledged(machine):
    with writer_of(machine) as writer:
        for number in range(4):
            change(writer, number)
            assert [StateFileFollower(machine.place(disk).cluster).state() for disk in "ab"] == [writer.state()] * 2


@pytest.mark.parametrize("name", ["state", "state.journal"])
@pytest.mark.parametrize("how", ["deleted", "emptied", "flipped", "older"])
def test_damage_to_the_control_state_is_repaired_from_memory_and_not_copied(machine, name, how):
    path = machine.directory.cluster / name
    older = path.read_bytes()
    with writer_of(machine) as writer:
        change(writer, 0)
    with writer_of(machine) as writer:
        change(writer, 1)
        assert not writer.repair()
        damage = {"emptied": b"", "flipped": path.read_bytes()[:-2] + b"~\n", "older": older}
        for then in (writer.repair, lambda: change(writer, 2)):
            path.unlink() if how == "deleted" else path.write_bytes(damage[how])
            then()
            for disk in ("data", "a", "b"):
                assert StateFileFollower(machine.place(disk).cluster).state() == writer.state()


def test_a_control_state_that_cannot_be_copied_ends_the_standbys_first(machine, monkeypatch):
    with writer_of(machine) as writer:
        monkeypatch.setattr(files, "write_durably", full)
        change(writer, 0)
        assert machine.standbys() == recorded(machine, "c") == []


def test_a_place_with_the_disk_of_another_server_is_not_written(machine):
    place = machine.place("c").root
    found = records.read_record(place)
    records.write_record(place, "another", found.record)
    before = json.loads((place / records.RECORD_FILE).read_text())
    records.change_record(machine.directory.root, lambda record: record)
    assert json.loads((place / records.RECORD_FILE).read_text()) == before


@pytest.mark.parametrize("reader", ["start", "checkpoint restore"])
def test_last_change_of_the_control_state_is_found_after_a_power_failure(tmp_path, monkeypatch, reader):
    (machine := Machine(tmp_path, monkeypatch)).start()
    with writer_of(machine) as writer:
        change(writer, 0)
        header = (machine.directory.cluster / "state.journal").read_bytes()[:32]
        change(writer, 1)
        saved, state = machine.save("data/cluster"), writer.state()
    with (saved / "state.journal").open("r+b") as journal:
        journal.write(header)  # it is updated after the sync
    machine.put_back("data/cluster", saved)
    if reader == "start":
        assert machine.start() == ""
    else:
        root, root_id = machine.directory.root, root_account(state).canonical_id
        assert checkpoint_restore._surviving_states([root], root_id, None) == [(state, root)]
