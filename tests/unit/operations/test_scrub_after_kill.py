"""The state that a killed worker leaves behind is not reported as database damage, and does not hide damage."""

import sqlite3
from contextlib import closing
from pathlib import Path

import pytest

from app.adapters.standby.copy_check import compare_standby, describe_damage, verify_database
from app.adapters.standby.wal_frames import PAGE_BYTES
from tests.support.stopped_server import Machine, flip_text


@pytest.fixture
def machine(tmp_path, monkeypatch):
    machine = Machine(tmp_path, monkeypatch, "abcd")
    machine.start()
    machine.put("old")
    return machine


@pytest.mark.parametrize("index", [None, b"", bytes(3), bytes(32_768)], ids=["absent", "empty", "truncated", "zeroed"])
def test_pages_are_verified_while_the_wal_index_is_rebuilt(machine, index):
    """The first connection rebuilds the index without the commit lock."""
    database = machine.directory.database
    with machine.killed():
        machine.put("new")
    if index is not None:
        Path(f"{database}-shm").write_bytes(index)
    assert verify_database(database) == ""

    flip_text(Path(f"{database}-wal"), b"document of new")
    assert verify_database(database) == describe_damage(1)


def test_pages_removed_by_an_unrecorded_commit_are_not_damaged(machine):
    """One worker is killed after it commits a vacuum, and the checkpoint of another truncates the file."""
    database = machine.directory.database
    with machine.store() as store:
        store.note_put("test/deleted", b"d" * 30 * PAGE_BYTES)
        store.note_put("test/moved", b"m" * 10 * PAGE_BYTES)
        store.note_put("test/deleted", None)
    size = database.stat().st_size
    with closing(sqlite3.connect(database)) as db:
        db.execute("SELECT 1 FROM note").fetchall()  # keeps the log open
        machine.put("recorded")
        db.executescript("PRAGMA incremental_vacuum; PRAGMA wal_checkpoint(PASSIVE)")
        assert database.stat().st_size < size
        standby = machine.place(machine.standbys()[0]).root
        assert (verify_database(database), compare_standby(database, standby)) == ("", "")

        flip_text(database, b"CREATE TABLE")
        assert verify_database(database) == describe_damage(1)
