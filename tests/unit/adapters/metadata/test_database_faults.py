"""Errors that must stop the use of a server's database, and a state that must not. Real ones: tests/chaos."""

import errno
import sqlite3
from contextlib import closing, suppress
from pathlib import Path
from unittest.mock import Mock

import pytest

from app.adapters.metadata.sqlite import SqliteDatabase, connect
from app.adapters.standby.link import DAMAGED, DISK_FAILED, read_link
from app.adapters.standby.page_scrub import PageScrub
from app.adapters.standby.page_sums import PageSums
from app.adapters.standby.wal_frames import PAGE_BYTES
from app.core.errors import Corrupt, OutcomeUnknown, Unavailable
from app.operations.database.database_scrub import DatabaseScrub
from tests.support.stopped_server import Machine, flip, flip_text


@pytest.fixture
def machine(tmp_path, monkeypatch):
    made = Machine(tmp_path, monkeypatch)
    made.start()
    return made


def put(db, name):
    db.execute("REPLACE INTO note (name, document) VALUES (?, x'')", (f"test/{name}",))


def test_no_worker_checkpoints_or_commits_after_a_failed_checkpoint_sync(machine, monkeypatch):
    path = machine.directory.database
    one, other = SqliteDatabase(str(path)), SqliteDatabase(str(path))
    one.change(put, "one")
    error = sqlite3.OperationalError("disk I/O error")
    error.sqlite_errorcode = sqlite3.SQLITE_IOERR_FSYNC
    monkeypatch.setattr(one._checkpointer, "_checkpoint", Mock(side_effect=error))
    one._checkpointer._step()
    with suppress(Unavailable):
        one.close()
    other._checkpointer._step()
    assert other._checkpointer._index.committed().backfilled == 0
    with pytest.raises(Unavailable, match="the database disk failed"):
        other.change(put, "two")
    with suppress(Unavailable):
        other.close()
    assert Path(f"{path}-wal").exists()
    machine.start()
    assert machine.names() == ["one"]


def test_page_that_a_partial_checkpoint_skipped_is_not_damage(machine):
    path = machine.directory.database
    with closing(SqliteDatabase(str(path))) as store, closing(connect(path)) as reader, closing(connect(path)) as other:
        store.change(put, "one")
        reader.execute("BEGIN")
        reader.execute("SELECT count(*) FROM note").fetchall()
        put(other, "two")  # as a worker that is killed before it records the checksums
        other.execute("PRAGMA wal_checkpoint(PASSIVE)").fetchall()
        store.change(put, "three")
    assert machine.names() == ["one", "three", "two"]


def test_damage_to_a_checkpointed_page_is_found_although_the_log_has_an_intact_frame(machine):
    path = machine.directory.database
    store = SqliteDatabase(str(path))
    with closing(connect(path)) as reader:
        store.change(put, "one")
        reader.execute("BEGIN")  # keeps the log from restarting
        reader.execute("SELECT count(*) FROM note").fetchall()
        store._checkpointer._step()
        flip_text(path, b"test/one")
        with pytest.raises(OutcomeUnknown, match="does not match its checksum"):
            store.change(put, "two")
    with suppress(Unavailable):
        store.close()


@pytest.mark.parametrize("method", ["read", "read_aside", "change"])
def test_corruption_that_sqlite_reports_causes_one_check_of_the_database(machine, method):
    path = machine.directory.database
    with closing(connect(path)) as db:
        ((page,),) = db.execute("SELECT rootpage FROM sqlite_master WHERE name = 'blob_gc'").fetchall()
    flip(path, (page - 1) * PAGE_BYTES)
    with closing(PageSums(path)) as sums:
        sums.forget(range(page, page + 1))

    def fault_after_query():
        with suppress(Unavailable), closing(SqliteDatabase(str(path))) as store, pytest.raises(Corrupt):
            getattr(store, method)(lambda db: db.execute("SELECT * FROM blob_gc NOT INDEXED").fetchall())
        return read_link(path).fault

    assert fault_after_query() == DAMAGED
    assert "failed its integrity check" in machine.start()
    assert fault_after_query() == ""


@pytest.mark.parametrize(("code", "fault"), [(errno.EIO, DISK_FAILED), (errno.EMFILE, "")])
def test_scrub_stops_commits_only_for_an_error_of_the_disk(machine, monkeypatch, code, fault):
    monkeypatch.setattr(PageScrub, "damaged", Mock(side_effect=OSError(code, "injected")))
    with closing(DatabaseScrub(machine.in_use, "", print)) as scrub, pytest.raises(OSError, match="injected"):
        scrub._step()
    assert read_link(machine.directory.database).fault == fault
