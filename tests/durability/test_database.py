"""A server has synced each commit to its database and standbys, and each step of a start, failover or repair."""

import os
import shutil
import sqlite3
from contextlib import closing
from pathlib import Path

import pytest

from app.adapters.cluster.state_journal import bridging_journal
from app.adapters.metadata.store import SqliteStore
from app.adapters.standby import inspection, log_copy, records, witness, writeback
from app.adapters.standby.file_copy import FileCopy, create_folder
from app.adapters.standby.files import SECRETS, ServerFiles
from app.adapters.standby.log_files import LogFiles
from app.adapters.standby.page_sums import PageSums, SumsHead
from app.adapters.standby.set_aside import set_aside
from app.adapters.standby.wal_frames import LOG_HEAD_BYTES, PAGE_BYTES
from app.cli import database_commands
from app.core.callbacks import do_nothing
from app.core.errors import StoreError
from app.core.lineage import Witness
from app.operations.database import database_recovery, database_scrub, state_files
from app.operations.database.database_scrub import HeldFiles
from app.operations.node.data_dir import DataDir
from migrations.run import migrate_sqlite
from tests.support.stopped_server import Machine, flip_text
from tests.support.storage.durability import SERVER_FILES

COMMITTING = ["data/position", "data/metadata/*.sums", "data/metadata/*.link"]  # rebuilt from the log, or may be behind
ACCEPTING = SERVER_FILES | {"volatile": ["*.sums", *SERVER_FILES["volatile"]]}  # they count only until a reboot


@pytest.fixture
def machine(tmp_path, monkeypatch):
    """Started, with a standby on `a`."""
    made = Machine(tmp_path, monkeypatch, "ab")
    made.start()
    assert made.standbys() == ["a"]
    return made


def test_migration_is_durable(durable, tmp_path):
    with durable("run.migrate_sqlite", leftovers=["*-wal"]):
        migrate_sqlite(tmp_path / "zapfs.db")


def test_migration_while_the_database_is_open_is_durable(durable, tmp_path):
    """No checkpoint at its end syncs the log then."""
    (scripts := tmp_path / "migrations").mkdir()
    (scripts / "0001_first.sql").write_text("-- dialect: sqlite\nCREATE TABLE one (a);\n")
    migrate_sqlite(tmp_path / "zapfs.db", scripts)
    (scripts / "0002_second.sql").write_text("-- dialect: sqlite\nCREATE TABLE two (a);\n")
    with closing(sqlite3.connect(tmp_path / "zapfs.db")) as reader:
        reader.execute("SELECT * FROM one").fetchall()
        with durable():
            assert migrate_sqlite(tmp_path / "zapfs.db", scripts) == 2


def test_commit_on_one_disk_is_durable(durable, tmp_path, monkeypatch):
    machine = Machine(tmp_path, monkeypatch)
    machine.start()
    with machine.store() as store:
        for name in ("first", "second"):
            with durable(volatile=COMMITTING):
                store.note_put(name, b"document")


def test_commit_without_a_server_is_durable(durable, tmp_path):
    migrate_sqlite(tmp_path / "zapfs.db")
    with closing(SqliteStore(tmp_path / "zapfs.db")) as store, durable():
        store.note_put("name", b"document")


@pytest.mark.parametrize("has_flag", [True, False], ids=["rwf_dsync", "fdatasync"])
def test_commit_with_a_standby_is_durable(durable, machine, monkeypatch, has_flag):
    if not has_flag:
        monkeypatch.setattr(log_copy, "_DSYNC", 0)
    with machine.store() as store:
        with durable("LogFiles.begin", volatile=COMMITTING):
            store.note_put("first", b"document")
        with durable("LogCopy._copy", "_Copier._write", "_Copier.copy", volatile=COMMITTING):
            store.note_put("second", b"document")
    assert machine.standbys() == ["a"]


def test_commit_on_a_damaged_page_is_invalidated(durable, machine):
    machine.put("one")
    flip_text(machine.directory.database, b"document of one")
    with closing(sqlite3.connect(machine.directory.database)) as keeper:  # of the log
        keeper.execute("SELECT 1 FROM note").fetchall()
        with durable("SumsRecorder.record", volatile=COMMITTING), pytest.raises(StoreError):
            machine.put("two")


def test_standby_applies_its_logs_and_reuses_one(durable, machine):
    machine.put("one")
    machine.put("two")
    machine.put("three")
    folder = machine.place("a").database.parent
    order = [("zapfs.db", "*.log"), ("*.sums", "*.log"), ("zapfs.db", "*.sums")]
    with closing(LogFiles(folder)) as logs, durable("LogFiles._write_pages", "LogFiles._remove", apart=order):
        logs.apply(logs.finished())
    with durable("LogFiles._clear_spare"), closing(LogFiles(folder)) as logs:
        logs.begin(9, 1, 0)
    assert (folder / "current.log").read_bytes().startswith(bytes(LOG_HEAD_BYTES))


def test_head_of_the_checksums_follows_their_entries(durable, tmp_path):
    (path := tmp_path / "zapfs.db.sums").touch()
    with closing(PageSums(tmp_path / "zapfs.db")) as sums, durable("PageSums.write_head") as disk:
        sums.put({1: 7})
        entries = path.read_bytes()
        sums.write_head(SumsHead(pages=1))
    assert entries in disk.versions(path)


@pytest.mark.parametrize("devices", ["", "ab"], ids=["one_disk", "standby"])
def test_first_start_is_durable(durable, tmp_path, monkeypatch, devices):
    machine = Machine(tmp_path, monkeypatch, devices)
    order = [("data/metadata/zapfs.db", "*.sums"), ("incomplete", "server.json"), ("data/secrets", "cluster/state")]
    with durable(
        "data_dir.create_directories",
        "database_run._create_database",
        "CopyLink.sync",
        "database_run.write_link",
        **SERVER_FILES,
        apart=order,
    ):
        machine.start()


def test_new_standby_is_durable(durable, machine):
    shutil.rmtree(machine.place("a").root)
    with durable(
        *("seeding.seed_standby", "file_copy.create_folder", "FileCopy.finish", "server_places.claim_place"),
        **SERVER_FILES,
    ):
        machine.start()
    assert machine.standbys()


def test_resumed_copy_of_the_database_is_durable(durable, tmp_path):
    """A hash must never describe a block that the copy lacks."""
    folder, block = tmp_path / "metadata", 16 * PAGE_BYTES
    with durable():
        create_folder(folder)
    with closing(FileCopy(folder, do_nothing)) as copy:
        copy.append(memoryview(b"1" * 3 * block), {})
    with durable(leftovers=["metadata.incomplete"]):
        create_folder(folder)
    with (
        closing(FileCopy(folder, do_nothing)) as copy,
        durable("FileCopy.append", "FileCopy._keep_hashes", apart=[("incomplete", "zapfs.db")]),
    ):
        copy.append(memoryview(b"2" * block), {})
        copy.finish()


def test_start_after_a_kill_is_durable(durable, machine):
    with machine.killed():
        machine.put("one")
    with durable("LogFiles.add_finished", "LogFiles.settle", "writeback._rewrite_differences", **SERVER_FILES):
        machine.start()


@pytest.mark.parametrize("has_failed", [False, True])
def test_log_of_a_killed_server_is_synced_before_it_is_trusted(durable, machine, monkeypatch, has_failed):
    """After a failed writeback, only the pages that are written again need a sync."""
    with machine.killed():
        machine.put("one")
    data = (log := Path(f"{machine.directory.database}-wal")).read_bytes()
    log.write_bytes(b"")
    if has_failed:
        monkeypatch.setattr(writeback, "_flush", lambda _: False)
    with durable("writeback._rewrite_differences"):
        log.write_bytes(data)
        writeback.reconcile_cache(machine.directory.database, had_fault=False)


def test_logs_for_a_standby_that_is_behind_are_durable(durable, machine):
    folder = machine.place("a").database.parent
    with closing(LogFiles(folder)) as logs:
        with machine.store() as store:
            store.note_put("name", b"")
            with closing(PageSums(machine.directory.database)) as sums, durable():
                logs.add_finished(Path(f"{machine.directory.database}-wal"), sums.head())
        with durable():
            logs.settle()


def test_failover_is_durable(durable, machine):
    machine.put("one")
    machine.lose("data")
    with durable(**SERVER_FILES):
        machine.start(failed=machine.directory.root)
    assert machine.names() == ["one"]


def test_control_state_on_a_standby_is_durable(durable, machine):
    machine.set_limit(1)
    with machine.control_writer():
        pass
    with durable("files._append", "files._write", volatile=["data/cluster/state.journal", "data/position"]):
        machine.set_limit(2, 3)
    assert machine.limit(machine.place("a").root) == 3


def test_deleted_secret_is_deleted_on_a_standby(durable, machine):
    (secret := machine.directory.secrets / "extra").write_text("secret")
    directory = machine.directory
    with closing(
        ServerFiles(directory.root, directory.database, (SECRETS,), bridging_journal, lambda *_: True)
    ) as files:
        with durable():
            files.copy_changes()
        assert (machine.place("a").secrets / "extra").exists()
        secret.unlink()
        with durable():
            files.copy_changes()
    assert not (machine.place("a").secrets / "extra").exists()


def test_witness_is_durable(durable, tmp_path):
    for position in (1, 2):
        with durable("witness.write_evidence"):
            witness.write_evidence(tmp_path, witness.Evidence(Witness("id", "run", position)))
    with durable("database_scrub._sync"):
        witness.note_commit(fd := witness.open_witness(tmp_path), Witness("id", "run", 3))
        os.close(fd)
        database_scrub._sync(tmp_path / witness.WITNESS_FILE)


def test_server_record_is_durable(durable, tmp_path):
    for server in ("first", "second"):
        with durable("records.write_record", "records._overwrite", volatile=["*.spare", "*.replaced"]):
            records.write_record(tmp_path, "place", records.ServerRecord(server, 1, {}, "place", ()))


def test_files_that_are_set_aside_are_durable(durable, tmp_path):
    (tmp_path / "cluster").mkdir()
    for name in ("cluster/state", "file"):
        (tmp_path / name).write_text(name)
        with durable("set_aside.set_aside", "set_aside.new_folder"):
            set_aside(tmp_path, [name], 0)


def test_files_that_are_restored_from_a_standby_are_durable(durable, tmp_path):
    with durable():
        state_files.restore_files(tmp_path, {"cluster/state": b"state"})


def test_deleted_database_is_rescued(durable, tmp_path):
    directory = DataDir(tmp_path)
    directory.database.parent.mkdir()
    directory.database.write_text("pages")
    with closing(HeldFiles(directory)) as held:
        held.hold()
        shutil.rmtree(directory.database.parent)
        with durable("HeldFiles.rescue"):
            held.rescue(do_nothing)


def test_change_counter_is_restored(durable, machine):
    machine.stop()
    with machine.directory.database.open("r+b") as file:
        counter = (int.from_bytes(os.pread(file.fileno(), 4, 24)) + 1).to_bytes(4)
        for offset in (24, 92):
            os.pwrite(file.fileno(), counter, offset)
    with durable("inspection._restore_change_counter"):
        inspection._restore_change_counter(machine.directory.database)


def test_accepted_copy_of_the_database_is_durable(durable, machine, tmp_path):
    with machine.killed():
        machine.put("one")
    source = machine.save("data")
    with durable("database_commands._copy_database", **ACCEPTING):
        assert machine.accept(source) == 0


def test_copy_of_a_database_appears_when_it_is_complete(durable, tmp_path):
    (tmp_path / "zapfs.db").write_text("pages")
    with durable():
        database_commands._copy_database(tmp_path / "zapfs.db", tmp_path / "metadata/zapfs.db")


def test_original_of_an_accepted_database_is_kept_before_its_log_is_applied(durable, machine):
    with machine.killed():
        machine.put("one")
    with durable("database_recovery._keep_log", **ACCEPTING, apart=[("set-aside", "data/metadata/zapfs.db")]):
        database_recovery.accept_database(machine.settings, "reason", do_nothing)
